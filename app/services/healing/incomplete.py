"""Blobs that writers reported as incomplete and that are not repaired yet, usually because a device is unreachable.

Sweeps do not count blobs that may still be being written, and come back to a group only after a while. So these are
counted here until sweeps do, and tried again as soon as a device returns. While repair is paused, no sweep comes back,
so the blobs that are reported then are counted here until it resumes.
"""

from collections import deque
from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from app.core import limits
from app.core.model import BlobId
from app.core.placement.cluster_map import blob_id_time_ms, profile_number_of
from app.core.placement.margins import Exposure, exposure_of
from app.ports.storage import BlobName
from app.services.healing.redundancy import (
    CRITICAL,
    REDUCED,
    ClusterView,
    FragmentLocations,
    FragmentPlace,
    GroupKey,
    is_write_in_progress,
)

_RETRY_MS = limits.HEAL_RETRY_SECONDS * 1000
_YOUNG_MS = limits.HEAL_WRITE_IN_PROGRESS_SECONDS * 1000
_RECHECK_MS = _YOUNG_MS + 2 * _RETRY_MS  # usually a sweep has counted the blob by then


class LastSweep(NamedTuple):
    """The date at which a group's last sweep began, and whether it may have skipped blobs as too young."""

    date_ms: int
    has_young: bool


NO_SWEEP = LastSweep(0, has_young=True)
SweepOfGroup = Callable[[GroupKey], LastSweep | None]
"""None for a group that this node does not lead."""


class _Kept(NamedTuple):
    places: tuple[FragmentPlace, ...]
    seen_ms: int


class IncompleteBlobs:
    """Bounded: the oldest are left to the sweeps."""

    def __init__(self) -> None:
        self._kept: dict[BlobId, _Kept] = {}
        self._postponed: set[BlobId] = set()
        self._due: deque[BlobId] = deque()
        self._rechecks: deque[tuple[int, BlobId]] = deque(maxlen=limits.HEAL_DAMAGED_KEPT_MAX)
        self._up: frozenset[int] = frozenset()

    def forget(self, blob_id: BlobId) -> None:
        """The blob is complete or gone."""
        self._kept.pop(blob_id, None)
        self._postponed.discard(blob_id)

    def note_not_found(self, view: ClusterView, blob_id: BlobId) -> None:
        """No device that is up has the blob. It is gone, unless a device that had a fragment is down."""
        self._postponed.discard(blob_id)
        kept = self._kept.get(blob_id)
        if kept and all(number in view.up or view.is_out(number) for _, number in kept.places):
            self.forget(blob_id)

    def keep(self, blob: FragmentLocations, now_ms: int, *, is_postponed: bool = False) -> None:
        """The blob is incomplete. `is_postponed`: or damaged, and no repair was tried."""
        if is_postponed:
            self._postponed.add(blob.blob_id)
            self._up = frozenset()  # so it is due at the next `take_due`
        else:
            self._postponed.discard(blob.blob_id)
        places = tuple((index, number) for index, each in blob.where.items() for number in each)
        self._kept[blob.blob_id] = _Kept(places, now_ms)
        while len(self._kept) > limits.HEAL_DAMAGED_KEPT_MAX:
            self.forget(next(iter(self._kept)))

    def note_check(self, view: ClusterView) -> None:
        """A repair was tried, whatever its result."""
        self._up &= view.up  # a device may be up again before the next `take_due`

    def schedule_recheck(self, blob_id: BlobId, now_ms: int, at_ms: int) -> None:
        """The check has left work to the sweeps. If they end while the blob is too young for them, it would stay
        counted until the next regular one, even if it is deleted. A blob is still postponed if no device that has it
        responded. `at_ms`: by the monotonic clock."""
        if blob_id in self._kept and self._is_left_out(blob_id, now_ms):
            self._rechecks.append((at_ms + _RECHECK_MS, blob_id))

    def queue_rechecks(self, view: ClusterView, now_ms: int, at_ms: int, sweeps: SweepOfGroup) -> None:
        """Make those due whose time has come, if they are still counted here."""
        while self._rechecks and self._rechecks[0][0] <= at_ms:
            _, blob_id = self._rechecks.popleft()
            if blob_id in self._kept and self._is_uncounted(view, now_ms, sweeps, blob_id):
                self._due.append(blob_id)

    def take_due(self, up: frozenset[int], limit: int) -> list[BlobId]:
        """At most `limit` blobs to try again. All of them are due when a device is up that was not before."""
        if up - self._up:
            self._due = deque(self._kept)
        self._up = up
        return [self._due.popleft() for _ in range(min(limit, len(self._due)))]

    def _is_left_out(self, blob_id: BlobId, now_ms: int) -> bool:
        """Whether no sweep can have counted it."""
        return blob_id in self._postponed or is_write_in_progress(blob_id, now_ms - _RETRY_MS)

    def _is_uncounted(self, view: ClusterView, now_ms: int, sweeps: SweepOfGroup, blob_id: BlobId) -> bool:
        if self._is_left_out(blob_id, now_ms):
            return True
        key = view.group_key_of(blob_id)
        if key is None or (sweep := sweeps(key)) is None:
            return False
        places, seen_ms = self._kept[blob_id]
        is_at_home = any(number in view.up and number in view.homes(key) for _, number in places)
        if is_at_home and seen_ms < sweep.date_ms and not sweep.has_young:
            return False  # its fragments may have been moved home meanwhile
        return sweep.date_ms - _YOUNG_MS < blob_id_time_ms(blob_id) < now_ms

    def uncounted(self, view: ClusterView, now_ms: int, sweeps: SweepOfGroup) -> dict[BlobId, tuple[str, Exposure]]:
        """The level and the exposure of those that sweeps may not have counted yet. With a long repair, the next
        sweep can be hours away."""
        placement = view.placement

        @cache
        def judge(number: int, homes: tuple[int, ...], places: tuple[FragmentPlace, ...]) -> tuple[str, Exposure]:
            profile, blob = placement.profiles[number], FragmentLocations(BlobName(b"", b"", b""))
            for index, device in places:
                if device in view.up:
                    blob.add_location(index, device)
            is_critical = view.level(profile, homes, blob, all_responded=False) == CRITICAL
            return CRITICAL if is_critical else REDUCED, exposure_of(placement, profile, blob.where, homes, view.up)

        return {
            blob_id: judge(profile_number_of(blob_id), placement.homes(blob_id), places)
            for blob_id, (places, _) in self._kept.items()
            if placement.profile(blob_id) and self._is_uncounted(view, now_ms, sweeps, blob_id)
        }
