"""Destroys the material of KMS keys whose waiting period has ended.

The date alone is not sufficient: the clock guard tolerates jumps of days, and of weeks across a reboot, which is longer
than a waiting period. Each key therefore has a note with a date that has certainly been reached. Only measured uptime,
or an operator's confirmation of the date and of the cause of each gap, advances it.

A deletion without consent to harm is suspended if a scan finds an object of the key. The first scan warns the operator
early. The last one follows the waiting period, and finds uploads and renames that raced with the first.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster.commands import DestroyKmsKey, SuspendKmsKeyDestruction
from app.core.cluster.state import PENDING_DESTRUCTION, KmsKey
from app.core.errors import Missing
from app.core.snapshot_model import HolderCursor
from app.core.trusted_date import ClockReading
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn
from app.services.background.clock_guard import ClockGuard
from app.services.key_harm import needs_key

_NOTE_PREFIX: Final = "kms/deletion/"
_FIRST_SCAN: Final = "/first"
_LAST_SCAN: Final = "/last"
_EARLIER_CONFIRMATION: Final = "/confirmed"
_UNUSED: Final = b"unused"  # the note of a finished scan; until then it has the cursor
_SCAN_PAGES: Final = 100  # for each key and run, which is about 5,000 versions per second
_SHORTEST_WAIT_MS: Final = limits.KMS_DELETION_DAYS_MIN * 86_400_000
_LONGEST_WAIT_MS: Final = limits.KMS_DELETION_DAYS_MAX * 86_400_000


class _Progress(NamedTuple):
    """The date that is known to have passed.

    `reached_ms` was certain at this process's `uptime_ms`. `saved_ms`: the date in the note.
    """

    reached_ms: int
    uptime_ms: int
    saved_ms: int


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
        self._progress: dict[str, _Progress] = {}

    def run(self) -> None:
        """Raises StoreError."""
        keys = self._cluster.state().kms_keys.values()
        pending = {
            f"{_NOTE_PREFIX}{key.key_id}/{key.deletion_ms}": key for key in keys if key.state == PENDING_DESTRUCTION
        }
        for note in self._progress.keys() - pending.keys():
            for suffix in ("", _FIRST_SCAN, _LAST_SCAN, _EARLIER_CONFIRMATION):
                self._store.note_put(note + suffix, None)
            del self._progress[note]
        if not pending:
            return
        now = self._guard.read_clock()
        has_jumped = bool(self._guard.jump_ms())
        for note, key in pending.items():
            reached_ms = self._advance(note, key, now)
            is_due = not has_jumped and min(reached_ms, now.date_ms) >= key.deletion_ms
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
        for _ in range(_SCAN_PAGES):
            page = self._store.holders_walk(after, limits.SWEEP_ROWS)
            if not page:
                self._store.note_put(note, _UNUSED)
                return True
            take_turn(len(page))
            if any(needs_key(self._store, holder, key.arn) for holder in page):
                self._cluster.submit(SuspendKmsKeyDestruction(self._new_id().hex(), key.key_id, key.deletion_ms))
                return False
            after = page[-1].cursor
        self._store.note_put(note, json.dumps(after, default=bytes.hex).encode())
        return False

    def _advance(self, note: str, key: KmsKey, now: ClockReading) -> int:
        """The date that has certainly been reached."""
        known = self._progress.get(note)
        if known is None:
            saved_ms = self._load(note)
            if not saved_ms and self._guard.confirmed_ms > key.deletion_ms - _SHORTEST_WAIT_MS:
                # A manager whose clock is behind has scheduled it, so only a later confirmation shortens the wait.
                self._store.note_put(note + _EARLIER_CONFIRMATION, b"%d" % self._guard.confirmed_ms)
            # A deletion that is seen for the first time waits at least the shortest period, whatever the clock says.
            known = _Progress(
                saved_ms or min(now.date_ms, key.deletion_ms - _SHORTEST_WAIT_MS), now.uptime_ms, saved_ms
            )
        reached_ms = known.reached_ms + max(0, now.uptime_ms - known.uptime_ms)
        confirmed_ms = self._guard.confirmed_ms
        passed_ms = confirmed_ms - self._guard.date().past_delay_ms(key.deletion_ms - _LONGEST_WAIT_MS)
        if reached_ms < passed_ms and confirmed_ms != self._load(note + _EARLIER_CONFIRMATION):
            reached_ms = passed_ms
        saved_ms = known.saved_ms
        if reached_ms - saved_ms >= limits.CLOCK_SAVE_MS:
            reached_ms = saved_ms = max(reached_ms, self._load(note))  # another node may have been up for longer
            self._store.note_put(note, str(saved_ms).encode())
        self._progress[note] = _Progress(reached_ms, now.uptime_ms, saved_ms)
        return reached_ms

    def _load(self, note: str) -> int:
        try:
            return int(self._store.note_get(note))
        except (Missing, ValueError):
            return 0
