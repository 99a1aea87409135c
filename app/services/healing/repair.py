"""Restores missing fragments, replaces damaged ones, and moves misplaced ones to their home devices.

A damaged fragment is deleted only when its replacement is in memory, and a misplaced one only after its copy was
verified on the home device. Several nodes may repair a blob at once: all write the same bytes under the same id. See
docs/internals/cluster.md.
"""

import json
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from app.core import limits
from app.core.errors import Conflict, Corrupt, Full, Missing, StoreError, Unavailable
from app.core.model import BlobId
from app.core.placement.cluster_map import Profile, blob_id_of, group_range
from app.ports.storage import BlobName
from app.runtime.tasks import Throttle, run_concurrently
from app.services.healing.batches import FragmentBatches, RestorePlan, in_batches
from app.services.healing.redundancy import (
    CRITICAL,
    LOST,
    ClusterDeps,
    ClusterView,
    DataDeps,
    DeviceErrors,
    FragmentLocations,
    FragmentPlace,
    HealingCounters,
    TimeDeps,
    is_abandoned_write,
)
from app.services.placement.fragments import FragmentHolder, collect_fragments, reconstruct


class FragmentRepairer:
    """Writes fragments of incomplete blobs. A call needs memory for one chunk and the fragments made from it.

    The FragmentLocations passed in are updated: written fragments are added, damaged and missing ones removed.
    """

    def __init__(
        self, data: DataDeps, throttle: Throttle, errors: DeviceErrors, counters: HealingCounters, clocks: TimeDeps
    ) -> None:
        self._data = data
        self._batches = FragmentBatches(data, throttle, clocks.monotonic)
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

    def restore_missing(
        self, view: ClusterView, profile: Profile, blob: FragmentLocations, places: Sequence[FragmentPlace]
    ) -> list[FragmentPlace]:
        """Write the fragments that are missing at these places; returns the places where they are verified now.
        Raises no StoreError: failures are counted, and the next sweep tries again."""
        try:
            made = self._copy_or_reconstruct(view, profile, blob, [index for index, _ in places])
        except StoreError as error:
            self._counters.errors += 1
            if isinstance(error, Corrupt):
                self._drop_damaged_locations(view, blob)
                is_lost = blob.distinct_fragments < profile.needed and not blob.moved
                if is_lost and is_abandoned_write(blob.blob_id, self._now_ms()):  # sweeps do not count one so young
                    self._note_damaged(blob.blob_id, LOST)
            return []
        return [place for place in places if place[0] in made and self._put(view, blob, place, made[place[0]])]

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
        try:
            fresh = self._copy_or_reconstruct(view, profile, blob, [index])[index]
            if self._is_intact(number, name):  # another node replaced it meanwhile
                blob.add_location(index, number)
                return True
            if not all(self._data.device(number).delete_many([name.blob_id])):
                return False  # in use by a reader; the next check finds it again
            return self._put(view, blob, place, fresh)
        except StoreError as error:
            if fresh is None:
                reachable = sum(bool(numbers & view.up) for numbers in blob.where.values())
                is_unreadable = isinstance(error, Corrupt) or reachable < profile.needed
                self._note_damaged(blob.blob_id, LOST if is_unreadable else CRITICAL)
            self._failed(number, error)
            return False
        finally:
            self._replacing.discard((number, name.blob_id))

    def _verified(self, view: ClusterView, profile: Profile, blob: FragmentLocations, place: FragmentPlace) -> bool:
        index, number = place
        try:
            self._throttle.spend(self._data.device(number).verify(blob.fragment(index).blob_id))
        except Corrupt as error:
            self.errors.note(number, error)
            return self.replace_damaged(view, profile, blob, place)
        except Missing:
            blob.remove_location(index, number)
            return bool(self.restore_missing(view, profile, blob, [place]))
        except StoreError as error:
            self._failed(number, error)
            return False
        return True

    def _put(self, view: ClusterView, blob: FragmentLocations, place: FragmentPlace, data: memoryview) -> bool:
        """Write a fragment and verify it; False on failure. When the device is full, the fragment goes to another one
        until there is space."""
        index, number = place
        try:
            self._store(number, blob.fragment(index), data)
        except Full:
            self._counters.errors += 1
            self._hand_off(view, blob, index, data)
            return False
        except StoreError as error:
            self._failed(number, error)
            return False
        blob.add_location(index, number)
        self._counters.done += 1
        return True

    def _store(self, number: int, name: BlobName, data: memoryview) -> None:
        """Write a fragment and verify it. A device that has an intact fragment of this id already keeps it."""
        device = self._data.device(number)
        self._throttle.spend(len(data))
        try:
            device.put(name, data)
        except Conflict:
            if not self._is_intact(number, name):
                if not all(device.delete_many([name.blob_id])):
                    raise Unavailable("a damaged fragment is in use by a reader") from None
                device.put(name, data)
        device.verify(name.blob_id)

    def _is_intact(self, number: int, name: BlobName) -> bool:
        try:
            self._data.device(number).verify(name.blob_id)
        except (Corrupt, Missing):
            return False
        return True

    def _hand_off(self, view: ClusterView, blob: FragmentLocations, index: int, data: memoryview) -> None:
        """Write a fragment that no device has to one that has nothing of the blob; its node moves it home later."""
        if blob.where.get(index):
            return
        used = set[int]().union(*blob.where.values(), view.placement.homes(blob.blob_id))
        for number in view.handoff_candidates(blob.blob_id, used)[:4]:
            try:
                self._store(number, blob.fragment(index), data)
            except StoreError as error:
                self._failed(number, error)
            else:
                blob.add_location(index, number)
                return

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
                    self.errors.note(number, error)
                    blob.remove_location(index, number)
                except Missing:
                    blob.remove_location(index, number)
                    blob.moved = True
                except StoreError as error:
                    self._failed(number, error)

    def _copied(self, view: ClusterView, blob: FragmentLocations, index: int) -> memoryview | None:
        for number in self._nearest(view, blob, index):
            try:
                data = self._data.device(number).read_fragment(blob.fragment(index).blob_id)
            except Corrupt as error:
                self.errors.note(number, error)
                blob.remove_location(index, number)
            except Missing:
                blob.remove_location(index, number)
                blob.moved = True
            except StoreError as error:
                self.errors.note(number, error)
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

    def _failed(self, number: int, error: StoreError) -> None:
        self._counters.errors += 1
        self.errors.note(number, error)


def _load_damage(document: bytes) -> dict[BlobId, str]:
    """Nothing if the document is damaged: the scrub finds the blobs again."""
    try:
        found = json.loads(document or b"{}").items()
        return {
            blob_id_of(bytes.fromhex(blob_id)): level
            for blob_id, level in found
            if len(blob_id) == 32 and level in (CRITICAL, LOST)
        }
    except (ValueError, AttributeError):
        return {}


@dataclass(slots=True)
class _Epoch:
    """The newest epoch known here, and since when, by the monotonic clock."""

    number: int
    since_ms: int


class Rebalancer:
    """Moves fragments that do not belong on this node's devices to their homes.

    Walks over the devices at once when the epoch changes or a device comes up, and else every HEAL_SWEEP_SECONDS. A
    fragment is copied home, verified there, and then deleted here. It is deleted only while no other node can use an
    older placement, by which this device would be the home: see `_is_placement_settled`.
    """

    def __init__(
        self, cluster: ClusterDeps, data: DataDeps, clocks: TimeDeps, throttle: Throttle, errors: DeviceErrors
    ) -> None:
        self._cluster = cluster
        self._data = data
        self._clocks = clocks
        self._throttle = throttle
        self._errors = errors
        self._batches = FragmentBatches(data, throttle, clocks.monotonic)
        self._epoch: _Epoch | None = None
        self._up: frozenset[int] = frozenset()
        self._steps: Iterator[None] | None = None
        self._due_ms = 0
        self._everywhere_ms = 0
        self._left = 0
        self.counters = HealingCounters()

    def step(self) -> bool:
        """Handle one page, of the running walk or of a new one that is due; False when none is."""
        view, at_ms = self._cluster.view(), self._clocks.monotonic_ms()
        self._note_changes(view, at_ms)
        if self._steps is None:
            if at_ms < self._due_ms:
                return False
            self._steps = self._begin_walk(at_ms)
        if next(self._steps, _END) is _END:
            self._end_walk(at_ms)
        return True

    def _note_changes(self, view: ClusterView, at_ms: int) -> None:
        epoch = view.placement.current.epoch
        if self._epoch is None or self._epoch.number != epoch:
            # The running walk chose its groups by the previous epoch.
            self._epoch, self._steps = _Epoch(epoch, at_ms), None
            self._everywhere_ms = self._due_ms = at_ms
        elif view.up - self._up:
            self._due_ms = at_ms
        self._up = view.up

    def _begin_walk(self, at_ms: int) -> Iterator[None]:
        everywhere = at_ms >= self._everywhere_ms
        if everywhere:
            self._everywhere_ms = at_ms + limits.HEAL_STRAY_SCAN_SECONDS * 1000
        self._due_ms = at_ms + limits.HEAL_SWEEP_SECONDS * 1000
        self._left = 0
        return self._walk(everywhere=everywhere)

    def _end_walk(self, at_ms: int) -> None:
        self._steps = None
        self.counters.waiting = self._left
        if self._left:  # home devices are down or full, or the epoch is too new
            self._due_ms = min(self._due_ms, at_ms + limits.HEAL_RETRY_SECONDS * 1000)
            self._everywhere_ms = at_ms

    def _walk(self, *, everywhere: bool) -> Iterator[None]:
        """Yields after each page. A group whose home devices include this one for every width has misplaced fragments
        only from earlier epochs, or from writers with an old placement: such groups are read only with
        `everywhere`."""
        view = self._cluster.view()
        for number in sorted(view.own_active):
            for group in range(view.placement.groups):
                maps = view.placement.current.maps.values()
                if not everywhere and all(number in groups[group] for groups in maps):
                    continue
                yield from self._walk_group(number, group)

    def _walk_group(self, number: int, group: int) -> Iterator[None]:
        after = b""
        while True:
            view = self._cluster.view()
            first, end = group_range(group, view.placement.groups)
            try:
                page = self._data.device(number).list_fragments(first, end, after, limits.HEAL_PAGE_NAMES)
            except StoreError as error:
                self._errors.note(number, error)
                return
            self._send_home(view, number, page)
            if page:
                yield
            if len(page) < limits.HEAL_PAGE_NAMES:
                return
            after = page[-1].blob_id

    def _send_home(self, view: ClusterView, number: int, page: list[BlobName]) -> None:
        """Move the misplaced fragments of a page, several at once."""
        strays: dict[int, list[BlobName]] = {}
        for name in page:
            home = view.home(name.blob_id)
            if home is not None and home != number:
                strays.setdefault(home, []).append(name)
        jobs: list[Callable[[], object]] = []
        for home, names in strays.items():
            if home not in view.up:
                self._left += len(names)
                continue
            try:
                flags = self._data.device(home).has_many([name.blob_id for name in names])
            except StoreError as error:
                self._failed(home, error, len(names))
                continue
            held = {name.blob_id for name, is_held in zip(names, flags, strict=True) if is_held}
            done = set[BlobId]()
            for batch in in_batches(names):
                done.update(self._move_small_home(view, batch, (number, home), held))
            jobs += [
                partial(self._move_home, view, name, (number, home), name.blob_id in held)
                for name in names
                if name.blob_id not in done
            ]
        run_concurrently(jobs)

    def _move_small_home(
        self, view: ClusterView, names: Sequence[BlobName], way: tuple[int, int], held: Container[BlobId]
    ) -> list[BlobId]:
        """As `_move_home`, for a batch; returns the fragments that it dealt with."""
        number, home = way
        sure = self._is_placement_settled(view)
        intact = self._batches.copy([name for name in names if name.blob_id not in held], number, home)
        if not sure:
            self._left += len(intact)
            return intact
        intact += self._batches.verify([name.blob_id for name in names if name.blob_id in held], home)
        now = self._cluster.view()
        leaving = [one for one in intact if now.home(one) == home] if self._is_placement_settled(now) else []
        deleted = 0
        try:
            deleted = sum(self._data.device(number).delete_many(leaving)) if leaving else 0
        except StoreError as error:
            self._failed(number, error, 0)
        self.counters.done += deleted
        self._left += len(intact) - deleted
        return intact

    def _move_home(self, view: ClusterView, name: BlobName, way: tuple[int, int], held: bool) -> None:
        """Copy one fragment home unless it is there (`held`), verify it there, and delete it here when the placement is
        settled."""
        number, home = way
        sure = self._is_placement_settled(view)
        try:
            here, there = self._data.device(number), self._data.device(home)
            if not held:
                data = here.read_fragment(name.blob_id)
                self._throttle.spend(len(data))
                with suppress(Conflict):  # another node wrote it meanwhile; it is verified below
                    there.put(name, data)
            if not sure:
                self._left += 1
                return
            self._throttle.spend(there.verify(name.blob_id))
            now = self._cluster.view()
            if (
                self._is_placement_settled(now)
                and now.home(name.blob_id) == home
                and here.delete_many([name.blob_id])[0]
            ):
                self.counters.done += 1
            else:
                self._left += 1
        except Corrupt:
            self._replace_damaged_copy(name, way)
        except Missing:
            self._left += 1  # deleted meanwhile; the next walk checks again
        except StoreError as error:
            self._failed(home, error, 1)

    def _replace_damaged_copy(self, name: BlobName, way: tuple[int, int]) -> None:
        """Handle a damaged copy: one at home is replaced by that of this device; one here is left to the group's
        leader, which rebuilds the fragment. The next walk verifies it again before it deletes the copy here."""
        number, home = way
        try:
            here, there = self._data.device(number), self._data.device(home)
            data = here.read_fragment(name.blob_id)
            if all(there.delete_many([name.blob_id])):
                there.put(name, data)
        except StoreError as error:
            self._failed(number, error, 1)
        else:
            self._left += 1

    def _is_placement_settled(self, view: ClusterView) -> bool:
        """Whether no other node can still use an older placement: this epoch has been known here for
        HEAL_EPOCH_SETTLE_SECONDS, and a manager confirms that it is the newest."""
        epoch = self._epoch
        settled_ms = limits.HEAL_EPOCH_SETTLE_SECONDS * 1000
        return (
            epoch is not None
            and epoch.number == view.placement.current.epoch
            and self._clocks.monotonic_ms() - epoch.since_ms >= settled_ms
            and self._cluster.is_placement_confirmed()
        )

    def _failed(self, number: int, error: StoreError, left: int) -> None:
        self._errors.note(number, error)
        self.counters.errors += 1
        self._left += left


_END = object()
