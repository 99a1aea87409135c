"""Sweeps placement groups: the blobs of each group are compared between devices, counted by redundancy, and repaired.

A node sweeps the groups that it leads. Two sweeps run side by side: one only compares, so that the reported redundancy
is soon right, and one repairs. A group is complete in the current epoch when every fragment that exists or can be
rebuilt is on its home device, and was verified there if the epoch moved it. See docs/internals/cluster.md.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import (
    Profile,
    fragment_id,
    group_range,
    profile_number_of,
)
from app.core.placement.move_rule import MoveRule
from app.ports.storage import BlobName
from app.runtime.tasks import run_concurrently
from app.services.healing.batches import RestorePlan, in_batches, plan_restore
from app.services.healing.comparison import DigestComparer
from app.services.healing.digests import (
    AgreeingBlobs,
)
from app.services.healing.doubts import CONFIRMATION_MS
from app.services.healing.group_walk import WRITE_SECONDS, GroupWalk, ProfileAndBlob, WalkResult
from app.services.healing.handed_off import depends_on_handoffs
from app.services.healing.incomplete import IncompleteBlobs, LastSweep
from app.services.healing.ledger import GroupState, group_signature
from app.services.healing.redundancy import (
    CLOCK_SKEW_MS_MAX,
    CRITICAL,
    FULL,
    LOST,
    BlobBatch,
    ClusterView,
    DataDeps,
    FragmentLocations,
    FragmentPlace,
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

_UNNAMED: Final = BlobName(b"", b"", b"")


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
        self.comparer = DigestComparer(data.device, clocks)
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
        agreeing = self.comparer.compare(walk, found)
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
        was_handed_off = walk.view.is_handed_off(walk.key) or state.handed_off_ms >= walk.at_ms
        state.uses_handoffs = found.uses_handoffs or was_handed_off
        state.last_sweep = LastSweep(walk.date_ms, found.has_young)
        state.recount_ms = walk.at_ms + limits.HEAL_WRITE_IN_PROGRESS_SECONDS * 1000 if found.has_young else 0
        state.doubts, state.prefetched = found.doubts, None  # digests from before a repair are outdated
        if found.doubts.is_unconfirmed:
            state.recount_ms = walk.at_ms + CONFIRMATION_MS
        again_s = limits.HEAL_RETRY_SECONDS if walk.repairs and found.has_work else limits.HEAL_SWEEP_SECONDS
        state.due_ms = walk.at_ms + (0 if found.has_work and not walk.repairs else again_s * 1000)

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
            self._incomplete.note_not_found(view, blob_id)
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
        others = find_blob(self._data.device, walk.view.handoff_candidates(blob_id, walk.devices_to_ask()), blob_id)
        return BlobBatch(others.blobs, batch.silent | others.silent)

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
            self._pause(WRITE_SECONDS)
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
                exposure = walk.exposure_of(profile, blob)
                found.counts.add_exposure(profile.number, exposure)
                if blob.distinct_fragments == profile.width:  # its write has ended, partly on handoffs
                    found.counts.add_margin(profile.number, exposure.margin)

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
