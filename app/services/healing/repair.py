"""Restores missing fragments and replaces damaged ones.

A damaged fragment is deleted only when its replacement is in memory. Several nodes may repair a blob at once: all write
the same bytes under the same id. See docs/internals/cluster.md.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Conflict, Corrupt, Full, Missing, StoreError, Unavailable
from app.core.model import BlobId
from app.core.placement.cluster_map import IN, Profile, blob_id_of, profile_number_of
from app.core.placement.move_rule import MoveRule
from app.ports.storage import BlobName
from app.runtime.tasks import Throttle
from app.services.healing.batches import FragmentBatches, RestorePlan
from app.services.healing.redundancy import (
    CRITICAL,
    LOST,
    REDUCED,
    ClusterView,
    DataDeps,
    DeviceErrors,
    FragmentLocations,
    FragmentPlace,
    HealingCounters,
    TimeDeps,
    is_abandoned_write,
)
from app.services.healing.reserve import ReservingWriter, Target
from app.services.placement.fragments import FragmentHolder, collect_fragments, reconstruct

_HANDOFFS_MAX: Final = 4  # tried for one fragment


class RestorePlaces(NamedTuple):
    """Where to write fragments of a blob. Those that can move only `together` are not written after a failure."""

    alone: list[FragmentPlace]
    together: list[FragmentPlace]

    @property
    def in_order(self) -> list[FragmentPlace]:
        return self.alone + self.together


class FragmentRepairer:
    """Writes fragments of incomplete blobs. A call needs memory for one chunk and the fragments made from it.

    The FragmentLocations passed in are updated: written fragments are added, damaged and missing ones removed.
    """

    def __init__(
        self,
        data: DataDeps,
        writer: ReservingWriter,
        throttle: Throttle,
        errors: DeviceErrors,
        counters: HealingCounters,
        clocks: TimeDeps,
    ) -> None:
        self._data = data
        self._batches = FragmentBatches(data, writer, throttle, clocks.monotonic)
        self._writer = writer
        self._throttle = throttle
        self.errors = errors
        self._counters = counters
        self._now_ms = clocks.sources.now_ms
        self._replacing: set[tuple[int, BlobId]] = set()
        self._damaged = _load_damage(data.damage.load())
        self._saved = dict(self._damaged)

    @property
    def damaged(self) -> Mapping[BlobId, str]:
        """Redundancy levels of blobs with a damaged fragment that could not be replaced yet, and that sweeps may
        overlook; the oldest first. At most HEAL_DAMAGED_KEPT_MAX: scrubbing finds the others again."""
        return self._damaged

    def save_damage(self) -> None:
        """Store `damaged` if it has changed, so that a restart does not make the status look healthy."""
        if self._damaged != self._saved:
            saving = dict(self._damaged)
            self._data.damage.store(json.dumps({blob_id.hex(): level for blob_id, level in saving.items()}).encode())
            self._saved = saving

    def forget_damage(self, blob_id: BlobId) -> None:
        """Remove a blob from `damaged`: all of its fragments were verified, or it was deleted."""
        self._damaged.pop(blob_id, None)

    def has_room(self, number: int) -> bool:
        """Whether a home may take its missing fragments."""
        return self._writer.has_room(Target(number))

    def restore_missing(
        self, view: ClusterView, profile: Profile, blob: FragmentLocations, places: RestorePlaces
    ) -> list[FragmentPlace]:
        """Write the fragments that are missing at these places; returns the places where they are verified now.
        Raises no StoreError: failures are counted, and the next sweep tries again."""
        alone = [place for place in places.alone if self.has_room(place[1]) or self._handoffs(view, blob, place[0])]
        places = places._replace(alone=alone)
        if not places.in_order:
            return []
        try:
            made = self._copy_or_reconstruct(view, profile, blob, [index for index, _ in places.in_order])
        except StoreError as error:
            self._counters.errors += 1
            if isinstance(error, Corrupt):
                self._drop_damaged_locations(view, blob)
                is_lost = blob.distinct_fragments < profile.needed and not blob.moved
                if is_lost and is_abandoned_write(blob.blob_id, self._now_ms()):  # sweeps do not count one so young
                    self._note_damaged(blob.blob_id, LOST)
            return []

        def put(place: FragmentPlace) -> bool:
            index, number = place
            return index in made and self._put(view, blob, index, Target(number), made[index])

        if any(index not in made and not blob.where.get(index) for index, _ in places.in_order):
            return list(filter(put, places.in_order))  # the others would wait for ever for a lost fragment
        expected = [place for place in places.alone if place[1] in view.with_room and self.has_room(place[1])]
        done = list(filter(put, places.alone))
        has_failed = any(place not in done for place in expected)
        return done if has_failed else done + list(takewhile(put, places.together))

    def restore_small(self, plan: RestorePlan, blobs: Sequence[FragmentLocations]) -> None:
        """See FragmentBatches.restore. What is still missing afterwards needs `restore_missing`."""
        written = self._batches.restore(plan, blobs)
        self._counters.done += written

    def verify_small(self, fragment_ids: Sequence[BlobId], number: int) -> list[BlobId]:
        """See FragmentBatches.verify. The others need `verify`."""
        return self._batches.verify(fragment_ids, number)

    def verify(
        self, view: ClusterView, profile: Profile, blob: FragmentLocations, places: Iterable[FragmentPlace]
    ) -> bool:
        """Verify these fragments on their devices and replace damaged ones; whether all are intact now."""
        outcomes = [self._verified(view, profile, blob, place) for place in places]
        return all(outcomes)

    def replace_damaged(
        self, view: ClusterView, profile: Profile, blob: FragmentLocations, place: FragmentPlace
    ) -> bool:
        """Replace a fragment that failed its checksum by one rebuilt from others. While too few others are readable,
        the damaged one is kept, since parts of it may be recoverable. False when it was not replaced."""
        index, number = place
        blob.remove_location(index, number)
        name = blob.fragment(index)
        fresh: memoryview | None = None
        if (number, name.blob_id) in self._replacing:
            return False  # another greenlet is replacing it
        self._replacing.add((number, name.blob_id))
        level = REDUCED if blob.distinct_fragments > profile.needed else CRITICAL
        try:
            fresh = self._copy_or_reconstruct(view, profile, blob, [index])[index]
            if self._is_intact(number, name):  # another node replaced it meanwhile
                blob.add_location(index, number)
                return True
            if not all(self._data.device(number).delete_many([name.blob_id])):
                self._note_damaged(blob.blob_id, level)  # in use by a reader; sweeps would count it as intact
                return False
            return self._put(view, blob, index, Target(number, frees=number), fresh)
        except StoreError as error:
            if fresh is None:
                reachable = sum(bool(numbers & view.up) for numbers in blob.where.values())
                is_unreadable = isinstance(error, Corrupt) or reachable < profile.needed
                level = LOST if is_unreadable else CRITICAL
            self._note_damaged(blob.blob_id, level)
            self._failed(number, error, blob.fragment(index).blob_id)
            return False
        finally:
            self._replacing.discard((number, name.blob_id))

    def _verified(self, view: ClusterView, profile: Profile, blob: FragmentLocations, place: FragmentPlace) -> bool:
        index, number = place
        try:
            self._throttle.spend(self._data.device(number).verify(blob.fragment(index).blob_id))
        except Corrupt as error:
            self.errors.note(number, error, blob.fragment(index).blob_id)
            return self.replace_damaged(view, profile, blob, place)
        except Missing:
            blob.remove_location(index, number)
            return bool(self.restore_missing(view, profile, blob, RestorePlaces([place], [])))
        except StoreError as error:
            self._failed(number, error, blob.fragment(index).blob_id)
            return False
        return True

    def _put(self, view: ClusterView, blob: FragmentLocations, index: int, target: Target, data: memoryview) -> bool:
        """Write a fragment and verify it; False on failure. When the device is full, the fragment goes to another one
        until there is space."""
        number = target.number
        try:
            self._store(target, blob.fragment(index), data)
        except Full:
            self._counters.errors += 1
            self._hand_off(view, blob, index, data)
            return False
        except StoreError as error:
            self._failed(number, error, blob.fragment(index).blob_id)
            return False
        blob.add_location(index, number)
        self._counters.done += 1
        return True

    def _store(self, target: Target, name: BlobName, data: memoryview) -> None:
        """Write a fragment and verify it. A device that has an intact fragment of this id already keeps it."""
        number, device = target.number, self._data.device(target.number)
        self._throttle.spend(len(data))
        try:
            self._writer.put(target, name, data)
        except Conflict:
            if not self._is_intact(number, name):
                if not all(device.delete_many([name.blob_id])):
                    raise Unavailable("a damaged fragment is in use by a reader") from None
                self._writer.put(Target(number, frees=number), name, data)
        device.verify(name.blob_id)

    def _is_intact(self, number: int, name: BlobName) -> bool:
        try:
            self._data.device(number).verify(name.blob_id)
        except (Corrupt, Missing):
            return False
        return True

    def _hand_off(self, view: ClusterView, blob: FragmentLocations, index: int, data: memoryview) -> None:
        """Write a fragment whose home is full to a device that has nothing of the blob; it is moved home later."""
        for number in self._handoffs(view, blob, index):
            try:
                self._store(Target(number, is_handoff=True), blob.fragment(index), data)
            except StoreError as error:
                self._failed(number, error, blob.fragment(index).blob_id)
            else:
                blob.add_location(index, number)
                return

    def _handoffs(self, view: ClusterView, blob: FragmentLocations, index: int) -> list[int]:
        """A fragment that a device has already is copied only if that spreads a blob which is too weak."""
        placement, homes = view.placement, view.placement.homes(blob.blob_id)
        candidates = [
            number
            for number in view.handoff_candidates(blob.blob_id, set[int]().union(*blob.where.values(), homes))
            if placement.devices[number].state == IN
            and number in view.with_room
            and self._writer.has_room(Target(number, is_handoff=True))
        ]
        rule = MoveRule(placement, placement.profiles[profile_number_of(blob.blob_id)], homes)
        return rule.handoffs_for(index, blob.where, candidates)[:_HANDOFFS_MAX]

    def _copy_or_reconstruct(
        self, view: ClusterView, profile: Profile, blob: FragmentLocations, wanted: list[int]
    ) -> dict[int, memoryview]:
        """The fragments `wanted`, copied from a device that has them, else rebuilt from others. When too few others are
        readable, only the copied ones; raises Missing, Corrupt or Unavailable when there are none."""
        have: dict[int, memoryview] = {}
        for index in wanted:
            copied = self._copied(view, blob, index)
            if copied is not None:
                have[index] = copied
        rest = [index for index in wanted if index not in have]
        if not rest:
            return have
        sources = [
            FragmentHolder(index, self._data.device(number))
            for index in sorted(blob.where)
            for number in self._nearest(view, blob, index)
        ]
        codec = self._data.codec(profile.data, profile.parity) if profile.erasure else None
        try:
            found = collect_fragments(profile, blob.blob_id, sources)
            self._throttle.spend(sum(map(len, found.values())))
            return have | self._data.offload.call(reconstruct, profile, codec, found, rest)
        except StoreError:
            if have:
                return have
            raise

    def _drop_damaged_locations(self, view: ClusterView, blob: FragmentLocations) -> None:
        """Verify all fragments of a blob that cannot be rebuilt, so that damaged ones no longer count as present."""
        for index in list(blob.where):
            for number in self._nearest(view, blob, index):
                try:
                    self._throttle.spend(self._data.device(number).verify(blob.fragment(index).blob_id))
                except Corrupt as error:
                    self.errors.note(number, error, blob.fragment(index).blob_id)
                    blob.remove_location(index, number)
                except Missing:
                    blob.remove_location(index, number)
                    blob.moved = True
                except StoreError as error:
                    self._failed(number, error, blob.fragment(index).blob_id)

    def _copied(self, view: ClusterView, blob: FragmentLocations, index: int) -> memoryview | None:
        for number in self._nearest(view, blob, index):
            try:
                data = self._data.device(number).read_fragment(blob.fragment(index).blob_id)
            except Corrupt as error:
                self.errors.note(number, error, blob.fragment(index).blob_id)
                blob.remove_location(index, number)
            except Missing:
                blob.remove_location(index, number)
                blob.moved = True
            except StoreError as error:
                self.errors.note(number, error, blob.fragment(index).blob_id)
            else:
                self._throttle.spend(len(data))
                return data
        return None

    def _nearest(self, view: ClusterView, blob: FragmentLocations, index: int) -> list[int]:
        """Devices that have a fragment and are up, this node's own first."""
        numbers = blob.where.get(index, set()) & view.up
        return sorted(numbers, key=lambda number: (number not in view.own, number))

    def _note_damaged(self, blob_id: BlobId, now: str) -> None:
        self._damaged.pop(blob_id, None)
        if len(self._damaged) < limits.HEAL_DAMAGED_KEPT_MAX:
            self._damaged[blob_id] = now

    def _failed(self, number: int, error: StoreError, fragment: BlobId) -> None:
        self._counters.errors += 1
        self.errors.note(number, error, fragment)


def _load_damage(document: bytes) -> dict[BlobId, str]:
    """Nothing if the document is damaged: the scrub finds the blobs again."""
    try:
        found = json.loads(document or b"{}").items()
        return {
            blob_id_of(bytes.fromhex(blob_id)): level
            for blob_id, level in found
            if len(blob_id) == 32 and level in (REDUCED, CRITICAL, LOST)
        }
    except (ValueError, AttributeError):
        return {}
