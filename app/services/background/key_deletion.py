"""Destroys the material of KMS keys whose waiting period has ended.

The date alone is not sufficient: the manager that schedules a deletion may have a wrong clock, and the clock guard
tolerates jumps that are longer than a waiting period. Each key therefore has a note with the date at which its deletion
was first seen. From then on the wait is measured, as the period of a lock is.

A deletion without consent to harm is suspended if a scan finds an object of the key. The first scan warns the operator
early. The last one follows the waiting period, and finds uploads and renames that raced with the first.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from app.core import limits
from app.core.cluster.commands import DestroyKmsKey, SuspendKmsKeyDestruction
from app.core.cluster.state import PENDING_DESTRUCTION, KmsKey
from app.core.errors import Missing
from app.core.snapshot_model import HolderCursor
from app.core.trusted_date import TrustedDate
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn
from app.services.background.clock_guard import ClockGuard
from app.services.key_harm import needs_key

_NOTE_PREFIX: Final = "kms/deletion/"
_FIRST_SCAN: Final = "/first"
_LAST_SCAN: Final = "/last"
_SEEN: Final = "/seen"
_UNUSED: Final = b"unused"  # the note of a finished scan; until then it has the cursor
_SCAN_PAGES: Final = 100  # for each key and run, which is about 5,000 versions per second
_SHORTEST_WAIT_MS: Final = limits.KMS_DELETION_DAYS_MIN * 86_400_000


class KeyDestroyer:
    """Any number of nodes may run one. `destroyed` is called with the id of each key that this one destroyed."""

    def __init__(
        self,
        store: MetadataStore,
        cluster: Cluster,
        guard: ClockGuard,
        new_id: Callable[[], bytes],
        destroyed: Callable[[str], object],
    ) -> None:
        self._store = store
        self._cluster = cluster
        self._guard = guard
        self._new_id = new_id
        self._destroyed = destroyed
        self._notes: set[str] = set()

    def run(self) -> None:
        """Raises StoreError."""
        keys = self._cluster.state().kms_keys.values()
        pending = {
            f"{_NOTE_PREFIX}{key.key_id}/{key.deletion_ms}": key for key in keys if key.state == PENDING_DESTRUCTION
        }
        for note in self._notes - pending.keys():
            for suffix in ("", _FIRST_SCAN, _LAST_SCAN, _SEEN):
                self._store.note_put(note + suffix, None)
        self._notes = set(pending)
        if not pending:
            return
        self._guard.jump_ms()  # reads the latest confirmation
        date = self._guard.date()
        for note, key in pending.items():
            is_due = date.is_trusted and min(self._reached_ms(note, key, date), date.now_ms) >= key.deletion_ms
            is_allowed = not key.only_if_unused or self._scan(note + (_LAST_SCAN if is_due else _FIRST_SCAN), key)
            if not (is_due and is_allowed):
                continue
            if not self._cluster.submit(DestroyKmsKey(self._new_id().hex(), key.key_id, key.deletion_ms)).error:
                self._destroyed(key.key_id)

    def _scan(self, note: str, key: KmsKey) -> bool:
        """Continue the scan that all nodes share. Returns whether it has finished without finding an object."""
        after: HolderCursor | None = None
        with suppress(Missing, ValueError):
            if (saved := self._store.note_get(note)) == _UNUSED:
                return True
            bucket_id, name, place = json.loads(saved)
            after = (
                bytes.fromhex(bucket_id),
                bytes.fromhex(name),
                place if isinstance(place, int) else bytes.fromhex(place),
            )
        confirm_reads = self._store.begin_reads()
        for _ in range(_SCAN_PAGES):
            page = self._store.holders_walk(after, limits.SWEEP_ROWS)
            if not page:
                break
            take_turn(len(page))
            if any(needs_key(self._store, holder, key.arn) for holder in page):
                self._cluster.submit(SuspendKmsKeyDestruction(self._new_id().hex(), key.key_id, key.deletion_ms))
                return False
            after = page[-1].cursor
        confirm_reads()
        self._store.note_put(note, json.dumps(after, default=bytes.hex).encode() if page else _UNUSED)
        return not page

    def _reached_ms(self, note: str, key: KmsKey, date: TrustedDate) -> int:
        """The date that has certainly been reached. The first call for a deletion starts the measurement."""
        seen_ms, reached_ms = self._dates(note + _SEEN, 2)
        if not 0 < seen_ms <= date.now_ms + limits.CLOCK_BEHIND_MS_MAX:  # or a clock that was ahead has written it
            seen_ms = date.lock_start_ms
            (counted_ms,) = self._dates(note, 1)  # by an earlier release
            # A new deletion waits at least the shortest period, whatever its date.
            reached_ms = min(date.now_ms, counted_ms or key.deletion_ms - _SHORTEST_WAIT_MS)
            self._store.note_put(note + _SEEN, b"%d %d" % (seen_ms, reached_ms))
        return reached_ms + max(0, date.reached_since(seen_ms) - seen_ms)

    def _dates(self, note: str, count: int) -> list[int]:
        """Zeros if the note is absent or damaged, which restarts the wait."""
        try:
            dates = [int(word) for word in self._store.note_get(note).split()]
        except (Missing, ValueError):
            dates = []
        return dates if len(dates) == count else [0] * count
