"""What a node knows about the placement groups that it leads, and what it reports about them. See sweep.py."""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from app.core import limits
from app.core.model import BlobId
from app.core.placement.cluster_map import (
    RedundancyCounts,
    profile_number_of,
)
from app.core.placement.margins import (
    NO_MARGIN,
    Exposure,
    Margin,
    assumed_exposure,
    assumed_margin,
    combined,
    dependence_of,
    smallest,
)
from app.services.healing.digests import (
    HeldDigests,
)
from app.services.healing.doubts import Doubts
from app.services.healing.incomplete import NO_SWEEP, LastSweep
from app.services.healing.redundancy import (
    CRITICAL,
    FULL,
    LOST,
    REDUCED,
    ClusterView,
    GroupKey,
)

GroupSignature = tuple[object, ...]
"""Everything that the counts of a group depend on, besides its blobs."""


def group_signature(view: ClusterView, key: GroupKey) -> GroupSignature:
    """A value that changes when the group must be compared again."""
    homes, former = view.homes(key), view.former_homes(key)
    asked = frozenset((*homes, *former))
    if former:  # a group completes a new epoch only after every device was asked
        asked = view.serving
    # A reopened device, or a host at a new address, may be an outdated copy of the one that was compared.
    up = {number: view.reopened.get(number) for number in asked & view.up}
    return view.placement.current.epoch, homes, former, up, asked & view.serving, view.addresses


@dataclass(slots=True)
class GroupCounts:
    """The number of blobs of a group, by (profile number, redundancy level). `unreadable` and `margins`: by profile
    number, as in RedundancyCounts. `holders`: the devices on which those margins rely, including handoffs. `absent`:
    former holders that were down. `exposures`: by profile number, also of blobs that are too young to count."""

    blobs: dict[tuple[int, str], int] = field(default_factory=dict)
    unreadable: Counter[int] = field(default_factory=Counter)
    margins: dict[int, Margin | None] = field(default_factory=dict)
    holders: set[int] = field(default_factory=set)
    absent: set[int] = field(default_factory=set)
    exposures: dict[int, Exposure | None] = field(default_factory=dict)

    def add_exposure(self, profile: int, exposure: Exposure) -> None:
        self.exposures[profile] = combined((exposure, self.exposures.get(profile)))

    def add_margin(self, profile: int, margin: Margin) -> None:
        self.margins[profile] = smallest((margin, self.margins.get(profile)))

    def add(self, profile: int, level: str, count: int = 1) -> None:
        self.blobs[profile, level] = self.blobs.get((profile, level), 0) + count

    @property
    def not_full(self) -> int:
        """Blobs that are not full."""
        return sum(count for (_, level), count in self.blobs.items() if level != FULL)

    @property
    def disks_survived(self) -> float:
        """By the weakest blob that is not full."""
        margin = smallest(self.margins.values())
        return margin.disks if margin else math.inf

    @property
    def has_critical(self) -> bool:
        """Whether a blob has no fragment to spare."""
        return any(count > 0 for (_, level), count in self.blobs.items() if level == CRITICAL)


class Prefetched(NamedTuple):
    """The digests for the next comparison of a group."""

    signature: GroupSignature
    until_ms: int
    asked: frozenset[int]
    held: HeldDigests  # without the devices whose digests are unknown


@dataclass(slots=True)
class GroupState:
    """The state of a group at the node that leads it.

    `since_ms`: when this process began to lead the group in the current epoch. `due_ms`: when to sweep it next. Both
    by TimeDeps.monotonic_ms. `signature`: of the last comparison, None before the first. `has_work`: a blob can be
    repaired or must be checked again. `is_complete`: the group is complete in the epoch of `signature`.
    `recount_ms`: when blobs that were too young to count are old enough, in case repair is paused; 0 without any.
    `lacks_fragments`: some are on no device, as opposed to misplaced. `is_verified`: see moved_fragments.py.
    `moves_ms`: when a node last reported progress in moving many fragments. `is_urgent`: it has critical blobs, and no
    repair was tried since they were counted; blobs that cannot be repaired must not hold up other groups.
    `disks_survived`: of its weakest blob, under the same proviso.
    `doubts`: about blobs with too few fragments. `uses_handoffs`: a blob depended on them, or a home has been full.
    `handed_off_ms`: when a home was last seen to be full; a walk that began earlier may have missed such blobs.
    `awaited`: the homes without room, if only they keep it from being repaired; `awaited_ms`: since when."""

    since_ms: int
    epoch: int
    signature: GroupSignature | None = None
    counts: GroupCounts = field(default_factory=GroupCounts)
    due_ms: int = 0
    has_work: bool = False
    is_complete: bool = False
    recount_ms: int = 0
    last_sweep: LastSweep = NO_SWEEP
    lacks_fragments: bool = False
    is_verified: bool = False
    moves_ms: int = 0
    is_urgent: bool = False
    disks_survived: float = math.inf
    awaited: frozenset[int] = frozenset()
    awaited_ms: int = 0
    doubts: Doubts = field(default_factory=Doubts)
    prefetched: Prefetched | None = None
    uses_handoffs: bool = False
    handed_off_ms: float = -math.inf

    def asks_handoffs(self, view: ClusterView, key: GroupKey) -> bool:
        """Whether the next comparison needs the digests of all devices. Neither a new leader nor the remaining homes
        can tell what only the handoffs have."""
        return self.uses_handoffs or view.is_handed_off(key) or self.signature != group_signature(view, key)

    def has_digests(self, view: ClusterView, key: GroupKey, at_ms: int) -> bool:
        """Whether `prefetched` is recent, and of the present devices."""
        found = self.prefetched
        return found is not None and at_ms < found.until_ms and found.signature == group_signature(view, key)


class RedundancyReport:
    """The redundancy of the blobs in all groups that this node leads."""

    def __init__(self) -> None:
        self.groups: dict[GroupKey, GroupState] = {}
        self._signatures: dict[GroupKey, GroupSignature] = {}
        self._view: ClusterView | None = None  # for which those are valid

    def is_current(self, view: ClusterView, key: GroupKey) -> bool:
        """Whether nothing has changed since the group was compared, besides its blobs."""
        if view is not self._view:
            self._follow(view)
        signature = self._signatures.get(key)
        if signature is None:
            signature = self._signatures[key] = group_signature(view, key)
        state = self.groups[key]
        if state.signature is not signature and state.signature == signature:
            state.signature = signature  # every group is tested each second, and to compare the values takes long
        counts = state.counts
        return state.signature is signature and counts.holders <= view.up and counts.absent.isdisjoint(view.up)

    def _follow(self, view: ClusterView) -> None:
        """Forget the signatures if what they depend on has changed."""
        last = self._view
        if last is None or last.placement is not view.placement or (last.up, last.reopened) != (view.up, view.reopened):
            self._signatures = {}
        self._view = view

    def is_healthy(self, view: ClusterView, key: GroupKey) -> bool:
        """Whether the group is known to need no work."""
        return self.is_current(view, key) and not (self.groups[key].has_work or view.is_pending(key))

    def note_progress(self, key: GroupKey, profile: int, before: str, after: str) -> None:
        """Count a blob that was repaired outside a sweep. Only a sweep can remove the last blob of a level."""
        state = self.groups.get(key)
        if state is not None and state.counts.blobs.get((profile, before), 0) > 1:
            state.counts.add(profile, before, -1)
            state.counts.add(profile, after)

    def recount(self, keys: Iterable[GroupKey], at_ms: int) -> None:
        """Compare these groups again."""
        for key in self.groups.keys() & keys:
            self.groups[key].recount_ms = at_ms
            self.groups[key].prefetched = None

    def set_verified(self, keys: Iterable[GroupKey], *, is_verified: bool) -> None:
        """See GroupState."""
        for key in self.groups.keys() & keys:
            self.groups[key].is_verified = is_verified

    def set_led_groups(self, view: ClusterView, keys: Collection[GroupKey], at_ms: int) -> None:
        """Drop groups that this node no longer leads, add new ones, and start groups again after a change of epoch."""
        epoch = view.placement.current.epoch
        led = set(keys)
        for key in [key for key in self.groups if key not in led]:
            del self.groups[key]
        for key in keys:
            state = self.groups.get(key)
            if state is None or state.epoch != epoch:
                counts = GroupCounts() if state is None else state.counts
                self.groups[key] = GroupState(at_ms, epoch, counts=counts)
            if view.is_handed_off(key):
                self.groups[key].uses_handoffs, self.groups[key].handed_off_ms = True, at_ms

    def mark_empty_compared(self, view: ClusterView, at_ms: int) -> None:
        """Mark groups of an empty cluster as compared, except those that have to complete a new epoch."""
        for key, state in self.groups.items():
            if state.signature is None and not view.is_pending(key):
                state.signature = group_signature(view, key)
                state.due_ms = at_ms + limits.HEAL_SWEEP_SECONDS * 1000

    def last_sweep(self, key: GroupKey) -> LastSweep | None:
        """See SweepOfGroup."""
        state = self.groups.get(key)
        return None if state is None else state.last_sweep

    def schedule_retry(self, key: GroupKey | None, at_ms: int) -> None:
        """Sweep a group again after HEAL_RETRY_SECONDS, because a blob could not be repaired. No effect for groups that
        this node does not lead."""
        state = self.groups.get(key) if key is not None else None
        if state is not None:
            state.has_work, state.due_ms = True, at_ms + limits.HEAL_RETRY_SECONDS * 1000
            state.lacks_fragments, state.awaited = True, frozenset()

    @property
    def not_full(self) -> int:
        """The number of blobs that were not full when their group was swept last."""
        return sum(state.counts.not_full for state in self.groups.values() if state.counts.blobs)

    def reports(
        self,
        view: ClusterView,
        damaged: Mapping[BlobId, str],
        young: Mapping[BlobId, tuple[str, Exposure]],
        verified_ms: int,
    ) -> dict[str, RedundancyCounts]:
        """Counts by profile number, as text, for heartbeats. `damaged`: levels of blobs that sweeps count as full
        although a fragment is damaged; every node that found one counts it. `young`: levels and margins of incomplete
        blobs that sweeps do not count yet."""
        unswept: dict[int, int] = {}
        for key in self.groups:
            if not self.is_current(view, key) or self.groups[key].doubts.is_open:
                unswept[key[0]] = unswept.get(key[0], 0) + 1
        uncounted = GroupCounts()
        known = dict(young)
        assumed = {n: assumed_margin(view.placement, one, reduced=True) for n, one in view.placement.profiles.items()}
        exposures = {margin: assumed_exposure(view.placement, margin) for margin in (NO_MARGIN, *assumed.values())}
        for blob_id, level in damaged.items():
            margin = assumed.get(profile_number_of(blob_id), NO_MARGIN) if level == REDUCED else NO_MARGIN
            known[blob_id] = level, exposures[margin]
        for (profile, level, exposure), count in Counter(
            (profile_number_of(one), *known[one]) for one in known
        ).items():
            uncounted.add(profile, level, count)
            uncounted.add_margin(profile, exposure.margin)
            if level != LOST:
                uncounted.add_exposure(profile, exposure)
        groups = [uncounted, *(state.counts for state in self.groups.values() if state.counts.exposures)]
        return {
            str(number): replace(
                self._report(number, uncounted, unswept.get(profile.width, 0), verified_ms),
                dependence=dependence_of(combined(one.exposures.get(number) for one in groups), view.serving - view.up),
            )
            for number, profile in view.placement.profiles.items()
        }

    def _report(self, profile: int, uncounted: GroupCounts, unswept: int, verified_ms: int) -> RedundancyCounts:
        groups = [state.counts for state in self.groups.values()]
        totals = _totals(groups)
        # A blob repaired before it was counted makes a sum one too small, until the sweep of its group ends.
        full, reduced, critical, lost = (
            max(0, totals[profile, level]) + uncounted.blobs.get((profile, level), 0)
            for level in (FULL, REDUCED, CRITICAL, LOST)
        )
        margin = smallest(counts.margins.get(profile) for counts in (*groups, uncounted)) or (None, None, None)
        unreadable = sum(counts.unreadable[profile] for counts in groups if counts.unreadable)
        return RedundancyCounts(full, reduced, critical, lost, unswept, verified_ms, unreadable, *margin)


def _totals(groups: Iterable[GroupCounts]) -> Counter[tuple[int, str]]:
    totals = Counter[tuple[int, str]]()
    for counts in groups:
        for kind, count in counts.blobs.items():
            totals[kind] += count
    return totals
