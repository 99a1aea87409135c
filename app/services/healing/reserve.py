"""Writes all fragments of healing, and stops at the reserve for uploads (app/core/placement/upload_reserve.py).

Heartbeats are seconds old, so the device itself is asked before each write. Other nodes may write to it meanwhile. One
request therefore takes only a small part of the reserve, by which it can exceed the limit.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Full, StoreError
from app.core.placement.cluster_map import DeviceReport, Placement
from app.core.placement.upload_reserve import measured_devices, reserve_bytes, reserve_for_move, upload_level
from app.ports.storage import BlobName
from app.services.healing.redundancy import ClusterDeps, DeviceByNumber

_MEASURED_SECONDS: Final = 5.0  # a refusal holds this long; longer than the free space of a device is cached
_PARTS: Final = 4  # of a reserve; the requests that all nodes begin at the same time take one


class Reserved(Full):
    """The remaining space of a device is reserved for uploads."""


class Target(NamedTuple):
    """A device to write to. `frees`: the device on which as much is deleted at once; the same one if a fragment is
    replaced or exchanged. `is_handoff`: it is not the home, and so never uses the reserve."""

    number: int
    frees: int | None = None
    is_handoff: bool = False


class _Space(NamedTuple):
    """A measurement. `capacity`: the free and the live bytes. `written`: by this process until then. `capacity_s`:
    when that capacity was observed."""

    at_s: float
    size: int
    free: int
    capacity: int
    written: int
    capacity_s: float


class _Reported(NamedTuple):
    """What the heartbeats said."""

    placement: Placement
    at_s: float
    devices: Mapping[int, DeviceReport]


class ReservingWriter:
    """One for each process. It knows that a device has no room only after a write to it was refused."""

    def __init__(self, cluster: ClusterDeps, device: DeviceByNumber, monotonic: Callable[[], float]) -> None:
        self._cluster = cluster
        self._device = device
        self._monotonic = monotonic
        self._spaces: dict[int, _Space] = {}
        self._begun = Counter[int]()  # the bytes of all writes, by device
        self._ended = Counter[int]()
        self._refused: dict[int, int] = {}  # device -> the length of the fragment
        self._reported: _Reported | None = None
        self._level: float | None = None

    def has_room(self, target: Target) -> bool:
        """False if a write would be refused, so that its fragment need not be read. Raises no StoreError."""
        number = target.number
        if number not in self._refused or target.frees == number:
            return True
        length = self._refused[number]
        if not self._is_measured(number):
            self._spaces[number] = self._spaces[number]._replace(at_s=self._monotonic())
            try:
                self._measure(number)
            except StoreError:  # the next write reports it
                self._refused.pop(number, None)
                return True
        if length <= self._room(Target(number, is_handoff=True), length):
            self._refused.pop(number, None)
        return length <= self._room(target, length)

    def put(self, target: Target, name: BlobName, data: memoryview) -> None:
        """As DeviceStore.put, within the device's budget for background work. Also raises Reserved."""
        (error,) = self.put_bulk(target, [(name, data)])
        if error is not None:
            raise error

    def put_bulk(self, target: Target, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """As DeviceStore.put_bulk. The outcome is Reserved from the first fragment on that does not fit."""
        outcomes: list[StoreError | None] = []
        while rest := fragments[len(outcomes) :]:
            lengths = [len(data) for _, data in rest]
            count = len(rest) if target.frees == target.number else self._count_fitting(target, lengths)
            if not count:
                self._refused[target.number] = lengths[0]
                return [*outcomes, *[Reserved("the remaining space is reserved for uploads")] * len(rest)]
            self._begun[target.number] += sum(lengths[:count])
            try:
                outcomes += self._device(target.number).put_bulk(rest[:count])
            finally:
                self._ended[target.number] += sum(lengths[:count])
        return outcomes

    def _count_fitting(self, target: Target, lengths: Sequence[int]) -> int:
        """How many of the fragments the next request may have."""
        self._measure(target.number)
        nodes, size = max(1, len(self._cluster.placement().nodes)), self._spaces[target.number].size
        room = self._room(target, sum(lengths) * nodes)
        share = min(room, size * limits.UPLOAD_RESERVE_PERCENT // 100 // _PARTS) // nodes
        return bisect_right(list(accumulate(lengths)), share) or int(lengths[0] <= room)

    def _is_measured(self, number: int) -> bool:
        return number in self._spaces and self._monotonic() < self._spaces[number].at_s + _MEASURED_SECONDS

    def _measure(self, number: int) -> None:
        """A device counts its live bytes at once, but its free ones only periodically. During writes, the smallest
        recent sum of the two is therefore the right one. Only its heartbeat knows its share of a pool."""
        written, stats = self._ended[number], self._device(number).stats()
        size, capacity = stats.bytes_allocated + stats.bytes_free, stats.bytes_live + stats.bytes_free
        capacity_s = now_s = self._monotonic()
        last = self._spaces.get(number)
        if last and now_s < last.capacity_s + _MEASURED_SECONDS and last.capacity < capacity:
            capacity, capacity_s = last.capacity, last.capacity_s
        if report := self._reports().devices.get(number):
            size = min(size, report.bytes_total)
        free = min(capacity - stats.bytes_live, size - stats.bytes_allocated)
        self._spaces[number] = _Space(now_s, size, free, capacity, written, capacity_s)

    def _room(self, target: Target, wanted: int) -> int:
        """The bytes that may be written. The exceptions to the reserve are computed only if `wanted` needs them."""
        space = self._spaces[target.number]
        free, reserve = space.free - (self._begun[target.number] - space.written), reserve_bytes(space.size)
        if target.is_handoff or wanted <= free - reserve:
            return free - reserve
        placement, _, reports = self._reports()
        if self._level is None:
            self._level = upload_level(placement, reports)
        reserve = reserve_bytes(space.size, self._level)
        if target.frees is not None and target.frees in reports:
            reserve = min(reserve, reserve_for_move(space.size, reports[target.frees]))
        return free - reserve

    def _reports(self) -> _Reported:
        placement, now_s, last = self._cluster.placement(), self._monotonic(), self._reported
        if last is None or last.placement is not placement or now_s >= last.at_s + limits.HEARTBEAT_SECONDS:
            last = self._reported = _Reported(placement, now_s, measured_devices(placement, self._cluster.health()))
            self._level = None
        return last
