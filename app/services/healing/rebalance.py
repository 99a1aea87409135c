"""Moves misplaced fragments to their home devices.

A fragment is deleted only after its copy was verified on the home device. See docs/internals/cluster.md.
"""

from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from app.core import limits
from app.core.errors import Conflict, Corrupt, Missing, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import DRAINING, group_range
from app.ports.storage import BlobName, DiskPosition, StoredFragment, in_portions
from app.runtime.tasks import Throttle, run_concurrently
from app.services.healing import bulk
from app.services.healing.batches import FragmentBatches, in_batches
from app.services.healing.bulk import put_fragment
from app.services.healing.digests import count_misplaced, digests_of
from app.services.healing.redundancy import (
    ClusterDeps,
    ClusterView,
    DataDeps,
    DeviceErrors,
    HealingCounters,
    TimeDeps,
)


@dataclass(slots=True)
class _Epoch:
    """The newest epoch known here, and since when, by the monotonic clock."""

    number: int
    since_ms: int


@dataclass(slots=True)
class _Misplaced:
    """The `groups` in which a device may have misplaced fragments. `movable`: how many of its `stored` fragments are
    known to belong on other devices that are up."""

    groups: list[int]
    movable: int = 0
    stored: int = 0


_Moves = tuple[Mapping[int, Sequence[StoredFragment]], Mapping[BlobId, memoryview]]
"""Fragments by their home, and the bytes of those that it lacks."""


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
        self._capable: dict[int, bool] = {}
        self._damaged: dict[BlobId, int] = {}  # fragment -> device, found by the running walk
        self._stuck: dict[BlobId, int] = {}  # the same, of the last complete walk
        self.counters = HealingCounters()

    def blocking_drains(self) -> dict[BlobId, int]:
        """The fragments that can be neither moved nor rebuilt, each with the draining device that keeps it."""
        draining = {n for n, device in self._cluster.placement().devices.items() if device.state == DRAINING}
        return {fragment: number for fragment, number in self._stuck.items() if number in draining}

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
        self._left, self._capable, self._damaged = 0, {}, {}
        return self._walk(everywhere=everywhere)

    def _end_walk(self, at_ms: int) -> None:
        self._steps, self._stuck = None, self._damaged
        self.counters.waiting = self._left
        if self._left:  # home devices are down or full, or the epoch is too new
            self._due_ms = min(self._due_ms, at_ms + limits.HEAL_RETRY_SECONDS * 1000)
            self._everywhere_ms = at_ms

    def _walk(self, *, everywhere: bool) -> Iterator[None]:
        """Yields after each page or batch. Devices with many misplaced fragments are read in disk order, all at once.
        The others, and whatever that leaves, are listed by group."""
        view = self._cluster.view()
        found = {number: self._misplaced(view, number, everywhere) for number in sorted(view.own_active)}
        self.counters.waiting = max(self.counters.waiting, sum(one.movable for one in found.values()))
        crowded = [number for number, one in found.items() if bulk.is_bulk(one.movable, one.stored)]
        walks = [self._walk_in_disk_order(number, limits.BULK_MEMORY_BYTES // len(crowded)) for number in crowded]
        while any(each is not _END for each in bulk.run_all(partial(next, walk, _END) for walk in walks)):
            yield
        if crowded and not self._is_placement_settled(self._cluster.view()):
            self._left = self.counters.waiting  # the next walk deletes them in disk order
            return
        for number, misplaced in found.items():
            for group in (self._misplaced(view, number, everywhere) if number in crowded else misplaced).groups:
                yield from self._walk_group(number, group)

    def _misplaced(self, view: ClusterView, number: int, everywhere: bool) -> _Misplaced:
        """Without digests, a group whose homes include this device for every width is listed only with `everywhere`: it
        has misplaced fragments only from earlier epochs, or from writers with an old placement."""
        found, groups = _Misplaced([]), range(view.placement.groups)
        digests = digests_of(self._data.device, view, number, groups)
        for group in groups:
            if group in digests:
                by_home = count_misplaced(view, number, group, digests[group])
                found.groups += [group] if by_home else []
                found.movable += sum(count for home, count in by_home.items() if home in view.up)
                found.stored += sum(digest.count for digest in digests[group].values())
            elif everywhere or not all(number in homes[group] for homes in view.placement.current.maps.values()):
                found.groups.append(group)
        return found

    def _walk_in_disk_order(self, number: int, batch_bytes: int) -> Iterator[None]:
        """Needs no stored position: fragments that were moved are no longer listed."""
        for _ in range(2):  # again for those that were copied before they could be deleted
            was_settled = self._is_placement_settled(self._cluster.view())
            yield from bulk.pipeline(self._batches_of(number, batch_bytes), partial(self._finish_moves, number))
            if was_settled or not self._is_placement_settled(self._cluster.view()):
                return

    def _batches_of(self, number: int, batch_bytes: int) -> Iterator[_Moves]:
        position: DiskPosition | None = DiskPosition()
        while position is not None:
            try:
                page, position = self._data.device(number).list_in_disk_order(position, limits.BULK_PAGE_NAMES)
            except StoreError as error:
                self._failed(number, error, 0)
                return
            view = self._cluster.view()
            homes = {one for one in view.up - {number} if self._takes_bulk(view, one)}
            strays = [each for each in page if view.home(each.name.blob_id) in homes]
            batches = list(in_portions(strays, lambda each: each.length, self._throttle.step_bytes(batch_bytes)))
            yield from (self._read_strays(view, number, batch) for batch in batches or [[]])

    def _takes_bulk(self, view: ClusterView, number: int) -> bool:
        """False for a host of 0.3.0 or earlier, which cannot verify a whole batch."""
        if number not in self._capable:
            self._capable[number] = bool(digests_of(self._data.device, view, number, [0]))
        return self._capable[number]

    def _read_strays(self, view: ClusterView, number: int, strays: Sequence[StoredFragment]) -> _Moves:
        by_home: dict[int, list[StoredFragment]] = defaultdict(list)
        for each in strays:
            by_home[view.home(each.name.blob_id) or number].append(each)
        absent: set[BlobId] = set()
        for home, fragments in by_home.items():
            ids = [each.name.blob_id for each in fragments]
            try:
                absent.update(
                    one for one, has in zip(ids, self._data.device(home).has_many(ids), strict=True) if not has
                )
            except StoreError as error:
                self._failed(home, error, 0)
        wanted = {name.blob_id: length for name, length in strays if name.blob_id in absent}
        return by_home, bulk.read_fragments(self._data.device, {number: wanted})

    def _finish_moves(self, number: int, moves: _Moves) -> None:
        """As `_move_home`. Fragments that remain are counted by the walk over their groups."""
        (by_home, data), sure = moves, self._is_placement_settled(self._cluster.view())
        writes = {
            home: [(name, data[name.blob_id]) for name, _ in fragments if name.blob_id in data]
            for home, fragments in by_home.items()
        }
        copies = {
            home: {name.blob_id: length for name, length in fragments if sure or name.blob_id in data}
            for home, fragments in by_home.items()
        }
        self._throttle.spend(sum(map(len, data.values())) + sum(sum(each.values()) for each in copies.values()))
        bulk.write_fragments(self._data.device, writes)
        intact = bulk.verify_fragments(self._data.device, copies)
        if sure:
            self._delete_moved(number, {one: home for home, each in copies.items() for one in each if one in intact})

    def _delete_moved(self, number: int, verified_on: Mapping[BlobId, int]) -> int:
        """Delete the fragments that were just verified on the device that is still their home; returns their number."""
        now = self._cluster.view()
        leaving = [one for one, home in verified_on.items() if now.home(one) == home != number]
        if not leaving or not self._is_placement_settled(now):
            return 0
        try:
            deleted = sum(self._data.device(number).delete_bulk(leaving))
        except StoreError as error:
            self._failed(number, error, 0)
            return 0
        self.counters.done += deleted
        self.counters.waiting = max(0, self.counters.waiting - deleted)
        return deleted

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
        deleted = self._delete_moved(number, dict.fromkeys(intact, home))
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
                    put_fragment(there, name, data)
            if sure or not held:
                self._throttle.spend(there.verify(name.blob_id))
            if not sure:
                self._left += 1
                return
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
            self._replace_damaged_copy(view, name, way)
        except Missing:
            self._left += 1  # deleted meanwhile; the next walk checks again
        except StoreError as error:
            self._failed(home, error, 1, name.blob_id)

    def _replace_damaged_copy(self, view: ClusterView, name: BlobName, way: tuple[int, int]) -> None:
        """Handle a damaged copy: one at home is replaced by that of this device; one here is left to the group's
        leader, which rebuilds the fragment. The next walk verifies it again before it deletes the copy here."""
        number, home = way
        try:
            here, there = self._data.device(number), self._data.device(home)
            data = here.read_fragment(name.blob_id)
            if all(there.delete_many([name.blob_id])):
                put_fragment(there, name, data)
        except StoreError as error:
            self._failed(number, error, 1, name.blob_id)
            key = view.group_key_of(name.blob_id)
            is_given_up = key is not None and not view.is_pending(key)  # the leader has rebuilt all that it can
            if isinstance(error, Corrupt) and is_given_up and len(self._damaged) < limits.HEAL_DAMAGED_KEPT_MAX:
                self._damaged[name.blob_id] = number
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

    def _failed(self, number: int, error: StoreError, left: int, fragment: BlobId | None = None) -> None:
        self._errors.note(number, error, fragment)
        self.counters.errors += 1
        self._left += left


_END = object()
