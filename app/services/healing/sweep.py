"""Sweeps placement groups: the blobs of each group are compared between devices, counted by redundancy, and repaired.

A node sweeps the groups that it leads. Two sweeps run side by side: one only compares, so that the reported redundancy
is soon right, and one repairs. A group is complete in the current epoch when every fragment that exists or can be
rebuilt is on its home device, and was verified there if the epoch moved it. See docs/internals/cluster.md.
"""

import math
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import (
    Profile,
    RedundancyCounts,
    fragment_id,
    group_range,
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
    exposure_of,
    margin_of,
    smallest,
)
from app.core.placement.move_rule import MoveRule
from app.ports.storage import BlobName
from app.runtime.tasks import run_concurrently
from app.services.healing.batches import RestorePlan, in_batches, plan_restore
from app.services.healing.digests import (
    AgreeingBlobs,
    HeldDigests,
    agreeing_blobs,
    devices_to_compare,
    digests_by_group,
)
from app.services.healing.doubts import CONFIRMATION_MS, Doubts
from app.services.healing.handed_off import depends_on_handoffs, may_hide_blobs
from app.services.healing.incomplete import NO_SWEEP, IncompleteBlobs, LastSweep
from app.services.healing.redundancy import (
    CLOCK_SKEW_MS_MAX,
    CRITICAL,
    FULL,
    LOST,
    REDUCED,
    BlobBatch,
    ClusterView,
    DataDeps,
    FragmentLocations,
    FragmentPlace,
    GroupKey,
    TimeDeps,
    every_fragment,
    find_blob,
    fragment_homes,
    is_abandoned_write,
    is_full,
    is_write_in_progress,
    query_device,
    walk_blobs,
)
from app.services.healing.repair import FragmentRepairer, RestorePlaces
from app.services.placement.fragments import home_of

_DIGEST_TRIES: Final = 4
_PREFETCH_MS: Final = 5_000  # digests that were fetched together are used for this long
_UNNAMED: Final = BlobName(b"", b"", b"")
_WRITE_SECONDS: Final = 0.05  # about the time of a write to hard disks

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


class _Prefetched(NamedTuple):
    """The digests for the next comparison of a group."""

    signature: GroupSignature
    until_ms: int
    held: HeldDigests | None  # None if they are unknown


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
    prefetched: _Prefetched | None = None
    uses_handoffs: bool = False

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
            self.groups[key].uses_handoffs |= view.is_handed_off(key)

    def mark_empty_compared(self, view: ClusterView, at_ms: int) -> None:
        """Mark groups of an empty cluster as compared, except those that have to complete a new epoch."""
        for key, state in self.groups.items():
            if state.signature is None and not view.is_pending(key):
                state.signature = group_signature(view, key)
                state.due_ms = at_ms + limits.HEAL_SWEEP_SECONDS * 1000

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


ProfileAndBlob = tuple[Profile, FragmentLocations]


@dataclass(slots=True)
class WalkResult:
    """The result of a walk so far. `has_work`: a later walk may repair more. `is_complete`: nothing found so far
    keeps the group from being complete. `has_young`: a blob is to be counted again soon. `has_loss`: an
    unreadable blob may be needed. `awaited`: homes that have no room; they do not count as `has_work`.
    `uses_handoffs`: as in GroupState."""

    counts: GroupCounts = field(default_factory=GroupCounts)
    doubts: Doubts = field(default_factory=Doubts)
    awaited: set[int] = field(default_factory=set)
    uses_handoffs: bool = False
    has_loss: bool = False
    has_young: bool = False
    lacks_fragments: bool = False
    has_work: bool = False
    is_complete: bool = True


@dataclass(frozen=True)
class GroupWalk:
    """The parameters of one walk over a group. `began`: its start by the wall clock and by TimeDeps.monotonic_ms.
    `repairs`: blobs are repaired, not only counted. `immediate`: fragments that other nodes are about to move home are
    not waited for. `handoffs`: further devices to list, which the comparison of digests adds."""

    view: ClusterView
    key: GroupKey
    began: tuple[int, int]
    state: GroupState
    repairs: bool
    immediate: bool = False
    handoffs: set[int] = field(default_factory=set)

    @property
    def date_ms(self) -> int:
        return self.began[0]

    @property
    def at_ms(self) -> int:
        return self.began[1]

    @cached_property
    def homes(self) -> tuple[int, ...]:
        return self.view.homes(self.key)

    @cached_property
    def former_homes(self) -> tuple[int, ...]:
        return self.view.former_homes(self.key)

    def devices_to_ask(self) -> list[int]:
        """Devices whose lists are compared: home devices, `handoffs`, and former homes while the group moves. A
        repairing walk of a moving group asks all devices, since the last fragments of a blob may be on any handoff.

        Home devices come last, so that a fragment that moves home meanwhile is found on one of the two.
        """
        near = [n for n in self.view.all_homes(self.key) if n in self.view.up]
        far = self.view.up if self.repairs and self.is_moving() else self.handoffs
        return sorted(far.difference(near)) + near[::-1]

    def is_stray(self, profile: Profile, blob: FragmentLocations) -> bool:
        """Whether only handoffs have a blob, and too little of it to be read. Earlier releases left such fragments of
        deleted blobs. The census finds the objects that are really lost."""
        if self.is_moving() or blob.distinct_fragments >= profile.needed:
            return False
        return all(numbers.isdisjoint(self.homes) for numbers in blob.where.values())

    def is_moving(self) -> bool:
        """Whether the group is moving from former home devices."""
        return bool(self.former_homes)

    def has_left_behind(self, blob: FragmentLocations) -> bool:
        """Whether a fragment is on its former home, and not on its present one."""
        return self.is_moving() and any(
            home_of(self.former_homes, index) in numbers and home_of(self.homes, index) not in numbers
            for index, numbers in blob.where.items()
        )

    def has_devices_down(self) -> bool:
        """Whether a device of the cluster is down. A blob that has fragments only there would be overlooked."""
        return not self.view.serving <= self.view.up

    def awaits_hosts(self, profile: Profile, blob: FragmentLocations) -> bool:
        """Whether hosts that have sent no heartbeat yet, as in the start of a cluster, would make a blob readable."""
        if self.at_ms >= self.state.since_ms + limits.HEAL_EPOCH_SETTLE_SECONDS * 1000:
            return False
        devices = self.view.placement.devices
        unheard = {n for n in self.view.serving.intersection(self.homes) if devices[n].node_id not in self.view.health}
        awaited = sum(home in unheard and not blob.where.get(i) for i, home in fragment_homes(profile, self.homes))
        return blob.distinct_fragments + awaited >= profile.needed

    def is_waiting_for_moves(self) -> bool:
        """Whether fragments on former home devices and handoff devices are still left to their nodes, which move
        them."""
        until_ms = max(self.state.since_ms, self.state.moves_ms) + limits.HEAL_PUSH_WAIT_SECONDS * 1000
        return not self.immediate and self.view.is_pending(self.key) and self.at_ms < until_ms

    def margin_of(self, profile: Profile, blob: FragmentLocations) -> Margin:
        return margin_of(self.view.placement, profile, blob.where, self.homes)

    def exposure_of(self, profile: Profile, blob: FragmentLocations) -> Exposure:
        return exposure_of(self.view.placement, profile, blob.where, self.homes, self.view.up)

    def is_scarce(self, profile: Profile, blob: FragmentLocations) -> bool:
        """Whether one failure could lose the fragments that were found, but not those at the homes that are up."""
        if blob.distinct_fragments <= profile.needed:
            return True
        reachable = {index: (home,) for index, home in fragment_homes(profile, self.homes) if home in self.view.up}
        expected = margin_of(self.view.placement, profile, reachable).at_most(Margin(1, 1, 1))
        return not self.margin_of(profile, blob).covers(expected)

    def verifies_moves(self) -> bool:
        """Whether this walk must read the fragments that have a new home."""
        return self.repairs and self.is_moving() and not self.state.is_verified


class GroupSweeper:
    """Compares and repairs the blobs of a group, and single blobs."""

    def __init__(
        self, data: DataDeps, repairer: FragmentRepairer, incomplete: IncompleteBlobs, clocks: TimeDeps
    ) -> None:
        """Set up the sweeper. `incomplete` gets the blobs that `check_blob` could not complete."""
        self._data = data
        self._repairer = repairer
        self.has_room = repairer.has_room
        self._incomplete = incomplete
        self._pause = clocks.pause
        self._monotonic_ms = clocks.monotonic_ms
        self._verified: OrderedDict[tuple[int, BlobId, FragmentPlace], None] = OrderedDict()
        self._discarded: OrderedDict[BlobId, None] = OrderedDict()

    def note_discarded(self, blob_id: BlobId) -> None:
        """The blob's writer has given it up, so its remains are deleted instead of being counted and repaired.

        Only this report proves that: with copies, the remains look like a blob that has lost all copies but one.
        """
        self._discarded[blob_id] = None
        while len(self._discarded) > limits.REPAIR_QUEUE_MAX:
            self._discarded.popitem(last=False)

    def walk(self, walk: GroupWalk) -> Iterator[None]:
        """Yields after each page, and may be dropped after any. The group's state is set at the end; before, only its
        counts change as blobs are repaired."""
        found = WalkResult(is_complete=not walk.has_devices_down())
        span = group_range(walk.key[1], walk.view.placement.groups)
        agreeing = self._compare_digests(walk, found)
        for blobs in agreeing or ():
            self._count_agreeing(walk, blobs, found)
        for batch in walk_blobs(self._data.device, walk.devices_to_ask(), span) if agreeing is None else ():
            if batch.silent:
                found.is_complete = False
                found.has_work = found.has_young = found.doubts.is_partial = True
            self._judge_batch(walk, batch, found)
            yield
        if not walk.repairs and walk.is_moving():
            found.is_complete, found.has_work = (
                False,
                True,
            )  # moved fragments must be verified on their new home devices
        state = walk.state
        if found.counts.not_full:
            found.counts.absent = (state.counts.holders | state.counts.absent) - walk.view.up
        awaited = frozenset(found.awaited if walk.repairs and not found.has_work else ())
        state.awaited, state.awaited_ms = awaited, state.awaited_ms if state.awaited else walk.at_ms
        found.has_work |= bool(found.awaited)
        state.counts, state.has_work, state.is_complete = found.counts, found.has_work, found.is_complete
        state.signature, state.lacks_fragments = group_signature(walk.view, walk.key), found.lacks_fragments
        is_untried = not walk.repairs or bool(awaited)
        state.is_urgent = is_untried and found.counts.has_critical
        state.disks_survived = found.counts.disks_survived if is_untried else math.inf
        state.uses_handoffs = found.uses_handoffs or walk.view.is_handed_off(walk.key)
        state.last_sweep = LastSweep(walk.date_ms, found.has_young)
        state.recount_ms = walk.at_ms + limits.HEAL_WRITE_IN_PROGRESS_SECONDS * 1000 if found.has_young else 0
        state.doubts, state.prefetched = found.doubts, None  # digests from before a repair are outdated
        if found.doubts.is_unconfirmed:
            state.recount_ms = walk.at_ms + CONFIRMATION_MS
        again_s = limits.HEAL_RETRY_SECONDS if walk.repairs and found.has_work else limits.HEAL_SWEEP_SECONDS
        state.due_ms = walk.at_ms + (0 if found.has_work and not walk.repairs else again_s * 1000)

    def prefetch(self, view: ClusterView, groups: Mapping[GroupKey, GroupState]) -> None:
        """Fetch the digests for the next comparison of these groups, with one request to each device."""
        asked = {
            key: devices_to_compare(view, key, is_handed_off=state.asks_handoffs(view, key))
            for key, state in groups.items()
        }
        found = digests_by_group(self._data.device, view, asked)
        until_ms = self._monotonic_ms() + _PREFETCH_MS
        for key, state in groups.items():
            state.prefetched = _Prefetched(group_signature(view, key), until_ms, found.get(key))

    def _compare_digests(self, walk: GroupWalk, found: WalkResult) -> list[AgreeingBlobs] | None:
        """None if the group must be listed. Digests also differ during each write, so those of a large group are
        compared several times, unless it is known to need repair."""
        view, key, state = walk.view, walk.key, walk.state
        if walk.verifies_moves():
            return None
        is_handed_off = view.is_handed_off(key)
        numbers = devices_to_compare(view, key, is_handed_off=is_handed_off)
        known = state.prefetched.held if state.prefetched and not walk.repairs else None
        if walk.repairs and walk.is_moving():
            numbers = walk.devices_to_ask()
        elif not is_handed_off and state.asks_handoffs(view, key):
            known = self._digests(walk, devices_to_compare(view, key, is_handed_off=True), known)
            found.uses_handoffs = known is None  # so that they are asked again
            if known is not None and may_hide_blobs(self._data.device, view, key, known):
                walk.handoffs.update(number for number in known if known[number])
                return None
        for _ in range(_DIGEST_TRIES):
            held, known = self._digests(walk, numbers, known), None
            if is_handed_off:
                walk.handoffs.update(number for number in numbers if held is None or held[number])
            if held is None:
                return None
            agreeing = agreeing_blobs(view, key, held, is_handed_off=is_handed_off)
            is_large = any(one.count > limits.HEAL_PAGE_NAMES for each in held.values() for one in each.values())
            reachable = view.up.intersection(walk.homes)
            is_explained = not state.counts.not_full or len(reachable) < len(set(walk.homes))
            if agreeing is not None or not (is_large and is_explained and all(held[home] for home in reachable)):
                return agreeing
            self._pause(_WRITE_SECONDS)
        return None

    def _digests(self, walk: GroupWalk, numbers: Sequence[int], known: HeldDigests | None) -> HeldDigests | None:
        """Those of these devices; None if one is unknown. `known` can lack some, for example since a home is full."""
        if known is not None and known.keys() >= set(numbers):
            return {number: known[number] for number in numbers}
        return digests_by_group(self._data.device, walk.view, {walk.key: numbers}).get(walk.key)

    def _count_agreeing(self, walk: GroupWalk, blobs: AgreeingBlobs, found: WalkResult) -> None:
        """Count them as a listing would. They are readable, so their names do not matter."""
        example = FragmentLocations(_UNNAMED, blobs.where)
        level = walk.view.level(blobs.profile, walk.homes, example, all_responded=False)
        self._count(walk, (blobs.profile, example), level, found, blobs.total)

    def check_blob(self, view: ClusterView, blob_id: BlobId, now_ms: int) -> bool:
        """Repair one blob at once, whichever node leads its group: verify its fragments and restore missing ones.
        Returns False when the blob should be checked again.

        Fragments of an incomplete blob that was just written are not verified: it was reported because it is
        incomplete.
        """
        key = view.group_key_of(blob_id)
        if key is None or blob_id in self._discarded:
            return True
        walk = GroupWalk(view, key, (now_ms, 0), GroupState(0, 0), repairs=True, immediate=True)
        batch = self._find(walk, blob_id)
        is_home_away = any(number not in view.up and not view.is_out(number) for number in walk.homes)
        for blob in batch.blobs:
            profile = view.placement.profiles[profile_number_of(blob_id)]
            answered = self._ask_other_devices(walk, batch, [blob])
            held = _places_held(profile, walk.homes, blob)
            read = len(held) == profile.width or not is_write_in_progress(blob_id, now_ms)
            is_intact = read and self._repairer.verify(view, profile, blob, held)
            if is_intact and (not is_home_away or blob.distinct_fragments >= profile.needed):
                self._repairer.forget_damage(blob.blob_id)
            found = WalkResult()
            self._repair_and_count(walk, batch, (profile, blob), answered, found)
            if found.is_complete:
                self._incomplete.forget(blob_id)
            else:
                self._incomplete.keep(blob, now_ms)
            return not (found.has_work or found.awaited)
        if not batch.silent:
            if not is_home_away:  # otherwise the blob may still exist there
                self._repairer.forget_damage(fragment_id(blob_id, 0))
            self._incomplete.forget(blob_id)
        return not batch.silent

    def postpone_blob(self, view: ClusterView, blob_id: BlobId, now_ms: int) -> None:
        """Only count a reported blob, because repair is paused."""
        key = view.group_key_of(blob_id)
        if key is None or blob_id in self._discarded:
            return
        walk = GroupWalk(view, key, (now_ms, 0), GroupState(0, 0), repairs=False)
        batch = self._find(walk, blob_id)
        for blob in batch.blobs:
            self._ask_other_devices(walk, batch, [blob])
            self._incomplete.keep(blob, now_ms, is_postponed=True)

    def _find(self, walk: GroupWalk, blob_id: BlobId) -> BlobBatch:
        batch = find_blob(self._data.device, walk.devices_to_ask(), blob_id)
        if batch.blobs:
            return batch
        # It was deleted, or all of its fragments are on other devices.
        return find_blob(self._data.device, walk.view.handoff_candidates(blob_id, walk.devices_to_ask()), blob_id)

    def _judge_batch(self, walk: GroupWalk, batch: BlobBatch, found: WalkResult) -> None:
        """Count the blobs of a page, and repair incomplete ones, several at once, when the walk repairs."""
        full, short, young = list[ProfileAndBlob](), list[ProfileAndBlob](), list[ProfileAndBlob]()
        for blob in batch.blobs:
            profile = walk.view.placement.profiles.get(profile_number_of(blob.blob_id))
            if profile is None or profile.width != walk.key[0] or walk.is_stray(profile, blob):
                continue
            if blob.blob_id in self._discarded:
                self._delete_remains(walk, blob, found)
            elif is_full(profile, walk.homes, blob):
                full.append((profile, blob))
                found.counts.add(profile.number, FULL)
            elif not self._is_too_young(walk, blob, found):
                short.append((profile, blob))
            else:
                young.append((profile, blob))
        if walk.is_moving():  # the disk of a young blob may have been replaced
            self._add_young_margins(walk, [one for one in young if one[1].distinct_fragments >= one[0].needed], found)
        self._add_young_exposures(walk, batch, young, found)
        answered = bool(short) and self._ask_other_devices(walk, batch, [blob for _, blob in short])
        found.uses_handoffs |= any(depends_on_handoffs(walk.view, walk.key, blob) for _, blob in (*short, *young))
        self._mark_garbage(short, found)
        if not walk.repairs:
            for profile, blobs in _alike(walk, short):
                level = walk.view.level(profile, walk.homes, blobs[0], all_responded=answered)
                self._count(walk, (profile, blobs[0]), level, found, len(blobs))
            return
        restored, short = self._restore_small(walk, batch, short, answered)
        for profile, _ in restored:
            found.counts.add(profile.number, FULL)
        jobs = [partial(self._repair_and_count, walk, batch, pair, answered, found) for pair in short]
        if walk.verifies_moves():
            jobs += [
                partial(self._verify_moved, walk, pair, found) for pair in self._verify_small(walk, full + restored)
            ]
        run_concurrently(jobs)

    def _delete_remains(self, walk: GroupWalk, blob: FragmentLocations, found: WalkResult) -> None:
        """Complete the deletion that the writer began. Otherwise the group's digests would differ for days."""
        is_deleted = walk.repairs
        for index, numbers in blob.where.items() if walk.repairs else ():
            for number in numbers:
                try:
                    is_deleted &= all(self._data.device(number).delete_many([fragment_id(blob.blob_id, index)]))
                except StoreError:  # the next walk tries again, and the device's health shows a lasting failure
                    is_deleted = False
        found.has_work |= not is_deleted

    def _add_young_margins(self, walk: GroupWalk, young: Sequence[ProfileAndBlob], found: WalkResult) -> None:
        """Devices are listed one after another, so a blob that was written meanwhile is missing from some lists."""
        if scarce := _scarce(walk, [blob for _, blob in young]):
            self._pause(_WRITE_SECONDS)
            for number in walk.devices_to_ask():
                query_device(self._data.device, number, every_fragment(scarce, walk.key[0]))
        has_failed = not walk.view.up.issuperset(walk.former_homes)  # otherwise the write is probably just slow
        for profile, blob in young:
            found.counts.add_margin(profile.number, walk.margin_of(profile, blob))
            if has_failed and walk.view.level(profile, walk.homes, blob, all_responded=False) == CRITICAL:
                found.counts.add(profile.number, CRITICAL)

    def _add_young_exposures(
        self, walk: GroupWalk, batch: BlobBatch, young: Sequence[ProfileAndBlob], found: WalkResult
    ) -> None:
        """A host that has just returned lacks the newest blobs. One below its quorum is still being written."""
        if scarce := _scarce(walk, [blob for _, blob in young]):
            for number in walk.devices_to_ask():  # again, for those that were written during the listing
                query_device(self._data.device, number, every_fragment(scarce, walk.key[0]))
            self._ask_other_devices(walk, batch, scarce)
        may_miss_some = batch.silent or walk.has_devices_down() or walk.is_moving()
        for profile, (blob, *_) in _alike(walk, young):
            is_written = blob.distinct_fragments >= (profile.needed if may_miss_some else profile.quorum)
            if is_written and not is_full(profile, walk.homes, blob):
                found.counts.add_exposure(profile.number, walk.exposure_of(profile, blob))

    def _mark_garbage(self, short: Sequence[ProfileAndBlob], found: WalkResult) -> None:
        """A deletion leaves fragments on a device that is down or being rebuilt. These are no loss. After the first
        blob that may be needed, the rest of the group is not looked up: an outage makes millions unreadable."""
        for profile, blob in short:
            if self._data.is_garbage and not found.has_loss and blob.distinct_fragments < profile.needed:
                blob.is_garbage = self._data.is_garbage(blob.name)
                found.has_loss = not blob.is_garbage

    def _restore_small(
        self, walk: GroupWalk, batch: BlobBatch, short: Sequence[ProfileAndBlob], answered: bool
    ) -> tuple[list[ProfileAndBlob], list[ProfileAndBlob]]:
        """Restore small fragments in batches; returns the blobs that are full now, and the others."""
        jobs = []
        for profile, alike in _alike(walk, short):
            places = _places_to_restore(walk, batch, (profile, alike[0]), self.has_room).in_order
            if places and (plan := plan_restore(walk.view, profile, alike[0], places)):
                jobs += [partial(self._restore_batch, walk, plan, blobs, answered) for blobs in in_batches(alike)]
        run_concurrently(jobs)
        full, rest = list[ProfileAndBlob](), list[ProfileAndBlob]()
        for pair in short:
            (full if is_full(pair[0], walk.homes, pair[1]) else rest).append(pair)
        return full, rest

    def _restore_batch(
        self, walk: GroupWalk, plan: RestorePlan, blobs: Sequence[FragmentLocations], answered: bool
    ) -> None:
        """The blobs are alike."""
        profile = plan.profile
        before = walk.view.level(profile, walk.homes, blobs[0], all_responded=answered)
        self._repairer.restore_small(plan, blobs)
        walk.state.counts.add(profile.number, before, -len(blobs))
        for blob in blobs:
            self._remember(walk, blob, [place for place in plan.targets if blob.is_on_device(*place)])
            walk.state.counts.add(profile.number, walk.view.level(profile, walk.homes, blob, all_responded=answered))

    def _verify_small(self, walk: GroupWalk, full: Sequence[ProfileAndBlob]) -> list[ProfileAndBlob]:
        """Verify small fragments that the epoch moved in batches; returns the blobs with moved fragments to check."""
        moved: dict[FragmentPlace, list[FragmentLocations]] = {}
        unverified = []
        for pair in full:
            places = self._moved_and_unverified(walk, pair)
            unverified += [pair] if places else []
            for place in places:
                moved.setdefault(place, []).append(pair[1])
        for (index, number), alike in moved.items():
            for blobs in in_batches(alike):
                by_id = {fragment_id(blob.blob_id, index): blob for blob in blobs}
                for intact in self._repairer.verify_small(list(by_id), number):
                    self._remember(walk, by_id[intact], [(index, number)])
        return [pair for pair in unverified if self._moved_and_unverified(walk, pair)]

    def _is_too_young(self, walk: GroupWalk, blob: FragmentLocations, found: WalkResult) -> bool:
        """Whether a blob may still be being written; it is then neither counted nor repaired. It keeps the group from
        being complete while its writer may have used the previous epoch, or evidently did: the clocks may differ."""
        if not is_write_in_progress(blob.blob_id, walk.date_ms):
            return False
        found.has_work = found.has_young = True
        unaware_s = limits.HEAL_EPOCH_SETTLE_SECONDS + limits.HEAL_WRITE_IN_PROGRESS_SECONDS
        if walk.at_ms < walk.state.since_ms + unaware_s * 1000 + CLOCK_SKEW_MS_MAX or walk.has_left_behind(blob):
            found.is_complete = False
        return True

    def _ask_other_devices(self, walk: GroupWalk, batch: BlobBatch, blobs: Sequence[FragmentLocations]) -> bool:
        """Ask other devices for the fragments of incomplete blobs; returns whether every device of the cluster
        responded.

        A repairing walk asks the likely handoff devices, since copying a fragment is cheaper than rebuilding it. All
        devices are asked for blobs that seem to survive no failure."""
        others = walk.view.handoff_candidates(blobs[0].blob_id, walk.devices_to_ask())
        answered = not batch.silent and walk.view.serving <= walk.view.up
        width, likely = walk.key[0], others[: walk.key[0]] if walk.repairs else []
        for number in likely:
            answered = query_device(self._data.device, number, every_fragment(blobs, width)) and answered
        scarce = _scarce(walk, blobs)
        for number in others[len(likely) :] if scarce else []:
            answered = query_device(self._data.device, number, every_fragment(scarce, width)) and answered
        # A fragment may have moved home after the home devices were listed, and before the other devices were asked.
        lost = [s for s in blobs if s.distinct_fragments < self._needed(walk, s)]
        for number in walk.devices_to_ask() if lost else []:
            answered = query_device(self._data.device, number, every_fragment(lost, width)) and answered
        return answered

    def _needed(self, walk: GroupWalk, blob: FragmentLocations) -> int:
        return walk.view.placement.profiles[profile_number_of(blob.blob_id)].needed

    def _repair_and_count(
        self, walk: GroupWalk, batch: BlobBatch, pair: ProfileAndBlob, answered: bool, found: WalkResult
    ) -> None:
        """Repair an incomplete blob as far as possible, and count it by its level afterwards."""
        profile, blob = pair
        before = walk.view.level(profile, walk.homes, blob, all_responded=answered)
        places = _places_to_restore(walk, batch, pair, self.has_room) if walk.repairs else RestorePlaces([], [])
        if places.in_order:
            done = self._repairer.restore_missing(walk.view, profile, blob, places)
            self._remember(walk, blob, done)
            walk.state.is_verified &= len(done) == len(places.in_order)  # a fragment may be stored, but not read back
        after = walk.view.level(profile, walk.homes, blob, all_responded=answered and not blob.moved)
        if after != before:
            walk.state.counts.add(profile.number, before, -1)
            walk.state.counts.add(profile.number, after)
        self._count(walk, pair, after, found)
        if walk.verifies_moves():
            self._verify_moved(walk, pair, found)

    def _count(self, walk: GroupWalk, pair: ProfileAndBlob, level: str, found: WalkResult, count: int = 1) -> None:
        """Count a blob, or `count` that are alike."""
        profile, blob = pair
        if not blob.is_garbage and _is_counted(walk, pair, level, found):
            found.counts.add(profile.number, level, count)
            if level != FULL:
                exposure = walk.exposure_of(profile, blob)
                found.counts.add_margin(profile.number, exposure.margin)
                if level != LOST:
                    found.counts.add_exposure(profile.number, exposure)
                found.counts.holders.update(*blob.where.values())
                if not walk.has_devices_down():  # otherwise its old places stay
                    found.has_young |= any(len(each) > 1 for each in blob.where.values())  # it may be moving right now
            if level == CRITICAL and blob.distinct_fragments < profile.needed and not blob.moved:
                if walk.awaits_hosts(profile, blob):
                    found.has_young = True  # so that it is counted again
                else:
                    found.counts.unreadable[profile.number] += count
        self._note_left(walk, pair, level, found)

    def _note_left(self, walk: GroupWalk, pair: ProfileAndBlob, after: str, found: WalkResult) -> None:
        """Note whether the fragments that are still missing keep the group from being complete, and are to be tried
        again.

        Not counted are fragments whose home device is out, since the next epoch gives them another one, and waits for
        this epoch to complete; and fragments of a lost blob that no device has, since nothing can restore them."""
        profile, blob = pair
        left = [
            (index, number)
            for index, number in fragment_homes(profile, walk.homes)
            if not blob.is_on_device(index, number) and not walk.view.is_out(number)
        ]
        if after == LOST:
            left = [place for place in left if blob.where.get(place[0])]
        if left:
            found.is_complete = False
            found.lacks_fragments |= blob.distinct_fragments < profile.width
            homes = walk.view.up.intersection(number for _, number in left)
            with_room = set(filter(self.has_room, homes))
            found.has_work |= bool(with_room)
            found.awaited |= homes - with_room

    def _verify_moved(self, walk: GroupWalk, pair: ProfileAndBlob, found: WalkResult) -> None:
        """Verify the blob's fragments on home devices that the epoch changed, once each; a group is complete only after
        that."""
        profile, blob = pair
        places = self._moved_and_unverified(walk, pair)
        if not places:
            return
        if self._repairer.verify(walk.view, profile, blob, places):
            self._remember(walk, blob, places)
        else:
            found.is_complete, found.has_work = False, True

    def _moved_and_unverified(self, walk: GroupWalk, pair: ProfileAndBlob) -> list[FragmentPlace]:
        profile, blob = pair
        former = walk.former_homes
        return [
            place
            for place in fragment_homes(profile, walk.homes)
            if former[place[0] % len(former)] != place[1]
            and blob.is_on_device(*place)
            and self._memory(walk, blob, place) not in self._verified
        ]

    def _remember(self, walk: GroupWalk, blob: FragmentLocations, places: Iterable[FragmentPlace]) -> None:
        for place in places:
            self._verified[self._memory(walk, blob, place)] = None
        while len(self._verified) > limits.HEAL_VERIFIED_KEPT_MAX:
            self._verified.popitem(last=False)

    def _memory(
        self, walk: GroupWalk, blob: FragmentLocations, place: FragmentPlace
    ) -> tuple[int, BlobId, FragmentPlace]:
        return walk.view.placement.current.epoch, blob.blob_id, place


def _is_counted(walk: GroupWalk, pair: ProfileAndBlob, level: str, found: WalkResult) -> bool:
    """False for what may be the rest of a failed write or of a deletion."""
    profile, blob = pair
    if blob.distinct_fragments >= profile.needed:
        return True
    if level == LOST and is_abandoned_write(blob.blob_id, walk.date_ms):
        return False
    if found.doubts.is_leftover(blob, walk.view.behind):
        return False
    return level != LOST or found.doubts.confirm(blob.blob_id, walk.state.doubts)


def _alike(walk: GroupWalk, pairs: Iterable[ProfileAndBlob]) -> Iterable[tuple[Profile, list[FragmentLocations]]]:
    """Groups of blobs that are judged the same way. After the loss of a device, nearly all of a page are in one."""
    groups: dict[object, tuple[Profile, list[FragmentLocations]]] = {}
    for profile, blob in pairs:
        where = tuple([(index, *numbers) for index, numbers in blob.where.items()])
        key = profile.number, where, blob.moved, blob.is_garbage, is_abandoned_write(blob.blob_id, walk.date_ms)
        groups.setdefault(key, (profile, []))[1].append(blob)
    return groups.values()


def _scarce(walk: GroupWalk, blobs: Iterable[FragmentLocations]) -> list[FragmentLocations]:
    profiles = walk.view.placement.profiles
    groups = _alike(walk, ((profiles[profile_number_of(blob.blob_id)], blob) for blob in blobs))
    return [blob for profile, alike in groups if walk.is_scarce(profile, alike[0]) for blob in alike]


def _places_held(profile: Profile, homes: Sequence[int], blob: FragmentLocations) -> list[FragmentPlace]:
    return [place for place in fragment_homes(profile, homes) if blob.is_on_device(*place)]


def _places_to_restore(
    walk: GroupWalk, batch: BlobBatch, pair: ProfileAndBlob, has_room: Callable[[int], bool]
) -> RestorePlaces:
    """The missing fragments that can be restored now: their home device is up, and a device has them, or enough others
    exist to rebuild them.

    Fragments on former home devices and handoff devices are moved by their own nodes; a transition gives them time to
    do so."""
    profile, blob = pair
    view, rule = walk.view, MoveRule(walk.view.placement, profile, walk.homes)
    rebuilt, misplaced = [], []
    for index, number in fragment_homes(profile, walk.homes):
        if blob.is_on_device(index, number) or number not in view.up or number in batch.silent:
            continue
        if blob.where.get(index, set()) & view.up:
            misplaced += [] if walk.is_waiting_for_moves() else [index]
        elif blob.distinct_fragments >= profile.needed:
            rebuilt.append(index)
    alone, together = list[int](), list[int]()
    if misplaced:
        with_room = set(filter(has_room, view.with_room.intersection(walk.homes)))
        where = blob.where | {index: {rule.home(index)} for index in rebuilt if rule.home(index) in with_room}
        alone, together = rule.copied_by_repair(where, misplaced, with_room, is_exhaustive=not walk.has_devices_down())
    return RestorePlaces(*([(index, rule.home(index)) for index in each] for each in (rebuilt + alone, together)))
