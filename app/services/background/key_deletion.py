"""Destroys the material of KMS keys whose waiting period has ended.

The date alone is not sufficient: the clock guard tolerates jumps of days, and of weeks across a reboot, which is longer
than a waiting period. Each key therefore has a note with a date that has certainly been reached. Only measured uptime,
or an operator's confirmation of the date, advances it.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster.commands import DestroyKmsKey
from app.core.cluster.state import PENDING_DESTRUCTION, KmsKey
from app.core.errors import Missing
from app.core.garbage_collection import ClockReading
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.services.background.clock_guard import ClockGuard

_NOTE_PREFIX: Final = "kms/deletion/"
_SHORTEST_WAIT_MS: Final = limits.KMS_DELETION_DAYS_MIN * 86_400_000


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
            self._store.note_put(note, None)
            del self._progress[note]
        if not pending:
            return
        now = self._guard.read_clock()
        has_jumped = bool(self._guard.jump_ms())
        for note, key in pending.items():
            reached_ms = self._advance(note, key, now)
            if has_jumped or min(reached_ms, now.date_ms) < key.deletion_ms:
                continue
            if not self._cluster.submit(DestroyKmsKey(self._new_id().hex(), key.key_id, key.deletion_ms)).error:
                self._destroyed(key.key_id)

    def _advance(self, note: str, key: KmsKey, now: ClockReading) -> int:
        """The date that has certainly been reached."""
        known = self._progress.get(note)
        if known is None:
            saved_ms = self._load(note)
            # A deletion that is seen for the first time waits at least the shortest period, whatever the clock says.
            known = _Progress(
                saved_ms or min(now.date_ms, key.deletion_ms - _SHORTEST_WAIT_MS), now.uptime_ms, saved_ms
            )
        reached_ms = max(known.reached_ms + max(0, now.uptime_ms - known.uptime_ms), self._guard.confirmed_ms)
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
