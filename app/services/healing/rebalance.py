"""Moves misplaced fragments to their home devices.

A fragment is copied home and verified there. moves.py decides which ones, and deletes them at their old places. See
docs/internals/cluster.md.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Conflict, Corrupt, Missing, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import DRAINING, blob_id_of, group_range
from app.ports.storage import BlobName, DiskPosition, StoredFragment, in_portions
from app.runtime.tasks import Throttle, run_concurrently
from app.services.healing import bulk
from app.services.healing.batches import FragmentBatches, in_batches
from app.services.healing.digests import count_misplaced, digests_of
from app.services.healing.moves import FragmentMove, SafeMoves
from app.services.healing.redundancy import (
    ClusterDeps,
    ClusterView,
    DataDeps,
    DeviceErrors,
    HealingCounters,
    TimeDeps,
)
from app.services.healing.reserve import ReservingWriter, Target

_LARGE_BLOBS_MAX: Final = 4 * limits.HEAL_AT_ONCE  # copied one by one before their old fragments are deleted together
_REST_FACTOR_MAX: Final = 32  # then walks that wait for a failed device or for space take 3 % of the time


@dataclass(slots=True)
class _Misplaced:
    """The `groups` in which a device may have misplaced fragments. `movable`: how many of its `stored` fragments are
    known to belong on other devices that are up."""

    groups: list[int]
    movable: int = 0
    stored: int = 0


class _Batch(NamedTuple):
    """The moves of each blob, the length of its fragments, and the bytes of those that their homes lack."""

    plans: Sequence[Sequence[FragmentMove]]
    lengths: Mapping[BlobId, int]
    data: Mapping[BlobId, memoryview]


class Rebalancer:
    """Moves fragments that do not belong on this node's devices to their homes.

    Walks over the devices at once when the epoch changes or a device comes up, and else every HEAL_SWEEP_SECONDS.
    """

    def __init__(
        self,
        cluster: ClusterDeps,
        data: DataDeps,
        writer: ReservingWriter,
        clocks: TimeDeps,
        throttle: Throttle,
        errors: DeviceErrors,
    ) -> None:
        self._cluster = cluster
        self._data = data
        self._clocks = clocks
        self._throttle = throttle
        self._errors = errors
        self._batches = FragmentBatches(data, writer, throttle, clocks.monotonic)
        self._writer = writer
        self._moves = SafeMoves(cluster, data.device, writer, clocks, self._failed)
        self._up: frozenset[int] = frozenset()
        self._steps: Iterator[None] | None = None
        self._due_ms: float = 0
        self._retry_ms: float = math.inf  # from then on, room on an awaited device begins a walk
        self._busy_ms = 0  # of the running walk
        self._spent = 0  # the bytes that were handled before it
        self._rest_factor = 1
        self._everywhere_ms = 0
        self._left = 0
        self._capable: dict[int, bool] = {}
        self._damaged: dict[BlobId, int] = {}  # fragment -> device, found by the running walk
        self._stuck: dict[BlobId, int] = {}  # the same, of the last complete walk
        self.counters = HealingCounters()

    def blocking_drains(self) -> dict[BlobId, int]:
        """The fragments that damage keeps from leaving a draining device, each with that device."""
        devices = self._cluster.placement().devices
        draining = {number for number, device in devices.items() if device.state == DRAINING} & self._cluster.own()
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
            self._end_walk(view, at_ms)
        self._busy_ms += self._clocks.monotonic_ms() - at_ms
        return True

    def _note_changes(self, view: ClusterView, at_ms: int) -> None:
        if self._moves.follow_epoch(view):
            self._steps = None  # the running walk chose its groups by the previous epoch
            self._everywhere_ms, self._due_ms, self._rest_factor = at_ms, at_ms, 1
        elif view.up - self._up or self._has_new_room(at_ms):
            self._due_ms, self._rest_factor = at_ms, 1
        self._up = view.up

    def _has_new_room(self, at_ms: int) -> bool:
        return at_ms >= self._retry_ms and any(map(self._writer.has_room, list(self._moves.awaited)))

    def _begin_walk(self, at_ms: int) -> Iterator[None]:
        everywhere = at_ms >= self._everywhere_ms
        if everywhere:
            self._everywhere_ms = at_ms + limits.HEAL_STRAY_SCAN_SECONDS * 1000
        self._due_ms, self._busy_ms, self._spent = math.inf, 0, self._throttle.spent
        self._left, self._capable, self._damaged = 0, {}, {}
        self._retry_ms, self._moves.awaited = math.inf, set()
        return self._walk(everywhere=everywhere)

    def _end_walk(self, view: ClusterView, at_ms: int) -> None:
        self._steps, self._stuck = None, self._damaged
        self.counters.waiting = self._left
        rest_ms, is_in_vain = limits.HEAL_SWEEP_SECONDS * 1000, self._throttle.spent == self._spent
        if self._left:  # home devices are down or full, other fragments must move first, or the epoch is too new
            rest_ms, self._everywhere_ms = limits.HEAL_RETRY_SECONDS * 1000, at_ms
            if is_in_vain:  # at most half of the time
                rest_ms = max(rest_ms, self._busy_ms) * self._rest_factor
        awaits_device = self._left and is_in_vain and (self._moves.awaited or not view.serving <= view.up)
        self._retry_ms = at_ms + max(limits.HEAL_RETRY_SECONDS * 1000, self._busy_ms)
        self._rest_factor = min(2 * self._rest_factor, _REST_FACTOR_MAX) if awaits_device else 1
        self._due_ms = min(self._due_ms, at_ms + rest_ms)

    def _walk(self, *, everywhere: bool) -> Iterator[None]:
        """Yields after each page or batch. Devices with many misplaced fragments are read in disk order, all at once,
        for as long as that makes progress. The others, and whatever that leaves, are listed by group."""
        view = self._cluster.view()
        found = {number: self._misplaced(view, number, everywhere) for number in sorted(view.own_active)}
        self.counters.waiting = max(self.counters.waiting, sum(one.movable for one in found.values()))
        crowded = [number for number, one in found.items() if bulk.is_bulk(one.movable, one.stored)]
        walks = [self._walk_in_disk_order(number, limits.BULK_MEMORY_BYTES // len(crowded)) for number in crowded]
        while any(each is not _END for each in bulk.run_all(partial(next, walk, _END) for walk in walks)):
            yield
        if crowded and not self._moves.is_settled(self._cluster.view()):
            self._left = self.counters.waiting  # the next walk deletes them in disk order
            return
        for number, before in found.items():
            now = self._misplaced(view, number, everywhere) if number in crowded else before
            if now.movable < before.movable and bulk.is_bulk(now.movable, now.stored):
                self._left += now.movable
                continue
            for group in now.groups:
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
            was_settled = self._moves.is_settled(self._cluster.view())
            yield from bulk.pipeline(self._batches_of(number, batch_bytes), self._finish_batch)
            if was_settled or not self._moves.is_settled(self._cluster.view()):
                return

    def _batches_of(self, number: int, batch_bytes: int) -> Iterator[_Batch]:
        position: DiskPosition | None = DiskPosition()
        while position is not None:
            try:
                page, position = self._data.device(number).list_in_disk_order(position, limits.BULK_PAGE_NAMES)
            except StoreError as error:
                self._failed(number, error)
                return
            view, step_bytes = self._cluster.view(), self._throttle.step_bytes(batch_bytes)
            homes = {one for one in view.up - {number} if self._takes_bulk(view, one)}
            strays = [each for each in page if view.home(each.name.blob_id) in homes]
            for portion in list(in_portions(strays, lambda each: each.length, step_bytes)) or [[]]:
                yield from self._read_strays(view, number, portion, step_bytes)

    def _takes_bulk(self, view: ClusterView, number: int) -> bool:
        """False for a host of 0.3.0 or earlier, which cannot verify a whole batch."""
        if number not in self._capable:
            self._capable[number] = bool(digests_of(self._data.device, view, number, [0]))
        return self._capable[number]

    def _read_strays(
        self, view: ClusterView, number: int, strays: Sequence[StoredFragment], batch_bytes: int
    ) -> Iterator[_Batch]:
        """At least one batch. The fragments of a blob have the same length, and those that move together share one."""
        of_blob = {blob_id_of(name.blob_id): length for name, length in strays}
        plans = self._moves.plan(view, number, [each.name for each in strays])
        lengths = {move.name.blob_id: of_blob[blob_id_of(move.name.blob_id)] for moves in plans for move in moves}
        portions = in_portions(plans, lambda moves: len(moves) * lengths[moves[0].name.blob_id], batch_bytes)
        for portion in list(portions) or [[]]:
            wanted: dict[int, dict[BlobId, int]] = defaultdict(dict)
            for name, source, *_ in (move for moves in portion for move in moves if not move.is_held):
                wanted[source][name.blob_id] = lengths[name.blob_id]
            yield _Batch(portion, lengths, bulk.read_fragments(self._data.device, wanted))

    def _finish_batch(self, batch: _Batch) -> None:
        """Fragments that remain are counted by the walk over their groups."""
        self._delete(batch.plans, _copy_in_order(batch.plans, partial(self._write_home, batch)))

    def _write_home(self, batch: _Batch, moves: Sequence[FragmentMove]) -> list[FragmentMove]:
        """As `_copy_home`, for fragments that were read already."""
        _, lengths, data = batch
        is_settled = self._moves.is_settled(self._cluster.view())
        writes: dict[Target, list[tuple[BlobName, memoryview]]] = defaultdict(list)
        copies: dict[int, dict[BlobId, int]] = defaultdict(dict)
        for name, _, home, is_held, frees in moves:
            if name.blob_id in data:
                writes[Target(home, frees)].append((name, data[name.blob_id]))
            if name.blob_id in data or (is_held and is_settled):
                copies[home][name.blob_id] = lengths[name.blob_id]
        written = sum(len(fragment) for each in writes.values() for _, fragment in each)
        self._throttle.spend(written + sum(sum(each.values()) for each in copies.values()))
        bulk.write_fragments(self._writer, writes)
        intact = bulk.verify_fragments(self._data.device, copies)
        return [move for move in moves if move.name.blob_id in intact]

    def _delete(self, plans: Iterable[Sequence[FragmentMove]], verified: Sequence[FragmentMove]) -> list[FragmentMove]:
        deleted = self._moves.delete(verified, {move for moves in plans for move in moves}.difference(verified))
        self.counters.done += len(deleted)
        self.counters.waiting = max(0, self.counters.waiting - len(deleted))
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
        """Move the misplaced fragments of a page: the small ones in batches, and several of the others at once."""
        homes = {name: home for name in page if (home := view.home(name.blob_id)) not in (None, number)}
        plans = self._moves.plan(view, number, [name for name, home in homes.items() if home in view.up])
        if view.serving <= view.up and self._moves.is_settled(view):
            full = {target.number for target in self._moves.awaited}
            for name in homes.keys() - {move.name for moves in plans for move in moves}:
                if homes[name] not in full:
                    self._note_stuck(view, name, number)  # it waits for another fragment
        small = set(_copy_in_order(plans, self._copy_small_home))
        deleted = self._delete(plans, [move for moves in plans if small.issuperset(moves) for move in moves])
        plans = [moves for moves in plans if not small.issuperset(moves)]
        for start in range(0, len(plans), _LARGE_BLOBS_MAX):
            portion = plans[start : start + _LARGE_BLOBS_MAX]
            deleted += self._delete(portion, _copy_in_order(portion, partial(self._copy_each_home, view, small)))
        self._left += len(homes.keys() - {move.name for move in deleted if move.source == number})

    def _copy_small_home(self, moves: Sequence[FragmentMove]) -> list[FragmentMove]:
        """As `_copy_home`, in batches."""
        ways: dict[tuple[int, Target], list[FragmentMove]] = defaultdict(list)
        for move in moves:
            ways[move.source, move.target].append(move)
        intact = set[BlobId]()
        for (source, target), alike in ways.items():
            for batch in in_batches(alike):
                intact.update(self._batches.copy([move.name for move in batch if not move.is_held], source, target))
                intact.update(
                    self._batches.verify([move.name.blob_id for move in batch if move.is_held], target.number)
                )
        return [move for move in moves if move.name.blob_id in intact]

    def _copy_each_home(
        self, view: ClusterView, done: Container[FragmentMove], moves: Sequence[FragmentMove]
    ) -> list[FragmentMove]:
        verified: list[FragmentMove] = []

        def copy(move: FragmentMove) -> None:
            if move in done or self._copy_home(view, move):
                verified.append(move)

        run_concurrently(partial(copy, move) for move in moves)
        return verified

    def _copy_home(self, view: ClusterView, move: FragmentMove) -> bool:
        """Copy one fragment home unless it is there; returns whether it was then read there intact."""
        name = move.name
        if not (move.is_held or self._writer.has_room(move.target)):
            return False
        try:
            here, there = self._data.device(move.source), self._data.device(move.home)
            if not move.is_held:
                data = here.read_fragment(name.blob_id)
                self._throttle.spend(len(data))
                with suppress(Conflict):  # another node wrote it meanwhile; it is verified below
                    self._writer.put(move.target, name, data)
            self._throttle.spend(there.verify(name.blob_id))
        except Corrupt:
            self._replace_damaged_copy(view, move)
        except Missing:
            pass  # deleted meanwhile; the next walk checks again
        except StoreError as error:
            self._failed(move.home, error, name.blob_id)
        else:
            return True
        return False

    def _replace_damaged_copy(self, view: ClusterView, move: FragmentMove) -> None:
        """Handle a damaged copy: one at home is replaced by the misplaced one; a misplaced one is left to the group's
        leader, which rebuilds the fragment. The next walk verifies it again before it deletes the misplaced one."""
        name = move.name
        try:
            here, there = self._data.device(move.source), self._data.device(move.home)
            data = here.read_fragment(name.blob_id)
            if all(there.delete_many([name.blob_id])):
                self._writer.put(Target(move.home, frees=move.home), name, data)
        except StoreError as error:
            self._failed(move.source, error, name.blob_id)
            if isinstance(error, Corrupt):
                self._note_stuck(view, name, move.source)

    def _note_stuck(self, view: ClusterView, name: BlobName, number: int) -> None:
        key = view.group_key_of(name.blob_id)
        is_given_up = key is not None and not view.is_pending(key)  # the leader has rebuilt all that it can
        if is_given_up and len(self._damaged) < limits.HEAL_DAMAGED_KEPT_MAX:
            self._damaged[name.blob_id] = number

    def _failed(self, number: int, error: StoreError, fragment: BlobId | None = None) -> None:
        self._errors.note(number, error, fragment)
        self.counters.errors += 1


def _copy_in_order(
    plans: Iterable[Sequence[FragmentMove]], copy: Callable[[Sequence[FragmentMove]], list[FragmentMove]]
) -> list[FragmentMove]:
    """Copy the fragments of each blob in the order of their homes, and stop at its first failure; returns those that
    are verified. Two nearly full devices could otherwise fill each other with halves of different exchanges."""
    waiting = [sorted(moves, key=lambda move: (not move.is_held, move.home)) for moves in plans]
    verified: list[FragmentMove] = []
    while waiting:
        copied = copy([moves[0] for moves in waiting])
        verified += copied
        done = set(copied)
        waiting = [rest for first, *rest in waiting if rest and (first in done or first.is_held)]
    return verified


_END = object()
