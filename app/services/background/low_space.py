"""Notices that deleted data should be freed at once, because a device is short of space."""

from collections.abc import Callable
from typing import Final

from app.core.limits import BLOB_GRACE_SECONDS, GIB
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore, ChunkStoreStats
from app.services.placement.former_disk import layout_of
from app.services.placement.fragments import member_devices
from app.services.placement.store import stats_of_devices

_FREE_BYTES_ENOUGH: Final = 64 * GIB  # what a fast disk can take during the default grace period
_FREE_SHARE_ENOUGH: Final = 0.25  # of a smaller device
_FREE_SHARE_LAST: Final = 0.05  # the same, if the operator has chosen a longer grace period as a safeguard
_BYTES_PER_MS_MAX: Final = 2_000_000  # no device fills faster
_POLL_MS_MAX: Final = 10_000


class LowSpaceCheck:
    """Asks the devices only while there is garbage, and more often the less free space they have."""

    def __init__(self, store: MetadataStore, chunks: ChunkStore, now_ms: Callable[[], int], grace_ms: int) -> None:
        self._store = store
        self._chunks = chunks
        self._now_ms = now_ms
        self._share = _FREE_SHARE_ENOUGH if grace_ms <= BLOB_GRACE_SECONDS * 1000 else _FREE_SHARE_LAST
        self._enough_ms = range(0)  # the time during which no device can become short of space

    def is_low(self) -> bool:
        """Whether there is garbage, and a device is short of space. Raises StoreError."""
        now_ms = self._now_ms()
        if now_ms in self._enough_ms:
            return False
        waiting = self._store.gc_counts(1)
        if not (waiting.outbox or waiting.blobs_waiting):
            return False
        spare = min((_spare_bytes(stats, self._share) for stats in self._devices()), default=0)
        self._enough_ms = range(now_ms, now_ms + min(_POLL_MS_MAX, spare // _BYTES_PER_MS_MAX))
        return spare < 0

    def _devices(self) -> list[ChunkStoreStats]:
        deps = layout_of(self._chunks)
        if deps is None:
            return [self._chunks.stats()]
        reachable = list(filter(deps.is_node_up, member_devices(deps.placement())))
        return list(stats_of_devices(deps, reachable).values())


def _spare_bytes(stats: ChunkStoreStats, share: float) -> int:
    """Files of other programs do not count toward the size of a device."""
    size = stats.bytes_free + stats.bytes_allocated
    return stats.bytes_free - min(_FREE_BYTES_ENOUGH, int(size * share))
