"""Estimates how full each device is under a layout, and how much object data the layout can hold.

Data is spread evenly over the placement groups, so a device's share of the data is its share of the places in the maps.
The fullest device bounds the capacity, however much space the others have.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Final, NamedTuple

from app.core.placement.cluster_map import DRAINING, IN, STANDARD, DeviceReport, GroupMap, NodeHealth, Placement
from app.core.placement.group_assignment import maps_of_data

FILL_MAX: Final = 0.97  # of a device after a change; the rest absorbs the error of the estimate
_ROUNDING: Final = 1.03  # shares are whole groups, so they vary slightly between equivalent layouts


class Fill(NamedTuple):
    """The bytes that the device with this `number` stores, or would store, and those that it has room for."""

    number: int
    used: int
    size: int

    @property
    def ratio(self) -> float:
        """Above 1 if the data does not fit."""
        return self.used / self.size if self.size else float(max(1, self.used))

    @property
    def percent(self) -> int:
        return min(999, int(100 * self.ratio))


def fullest(fills: Mapping[int, Fill]) -> Fill | None:
    """None without devices."""
    return max(fills.values(), key=lambda one: (one.ratio, -one.number), default=None)


class Capacity:
    """The stored data according to the last reports of the devices, projected onto layouts."""

    def __init__(self, placement: Placement, health: Mapping[str, NodeHealth]) -> None:
        self._placement = placement
        nodes = [one.report for one in sorted(health.values(), key=lambda one: one.up) if one.report]
        self._reports: dict[int, DeviceReport] = {
            each.number: each for node in nodes for each in node.devices if each.bytes_total or each.status == "up"
        }
        chunks = Counter[int]()
        for node in nodes:
            chunks.update({int(n): one.full + one.reduced + one.critical for n, one in node.ledger.items()})
        counted = {n: float(count) for n, count in chunks.items() if count and n in placement.profiles}
        self._chunks = counted or dict.fromkeys(placement.classes.values(), 1.0)

    def measured(self, *states: str) -> dict[int, Fill]:
        """The current fill of the devices in these states, as far as they have reported it."""
        return {
            number: Fill(number, report.bytes_total - report.bytes_free, report.bytes_total)
            for number, device in self._placement.devices.items()
            if device.state in states and (report := self._reports.get(number))
        }

    def projected(self, target: Placement, converted: str = "") -> dict[int, Fill]:
        """The fill of each home device of `target` once all data is at home. The chunks of all profiles are assumed to
        have the same average size. `converted`: a storage class whose chunks all get its profile in `target`."""
        measured = self.measured(IN, DRAINING)
        held = _loads(self._placement, maps_of_data(self._placement), self._chunks)
        load = sum(held.get(number, 0) for number in measured)
        chunk_bytes = sum(one.used for one in measured.values()) / load if load else 0
        chunks: dict[int, float] = defaultdict(float)
        for number, count in self._chunks.items():
            chunks[target.classes[converted] if target.profiles[number].storage_class == converted else number] += count
        return {
            number: Fill(number, round(share * chunk_bytes), self._size(target, number))
            for number, share in _loads(target, target.current.maps, chunks).items()
        }

    def overflow(self, target: Placement, converted: str = "") -> Fill | None:
        """The fullest device that a change would fill. A change is not blamed for a device that gets no more data, or
        for a new device that is no fuller than the fullest one was."""
        before, after = self.projected(self._placement), self.projected(target, converted)
        worst = min(1.0, max((one.ratio for one in before.values()), default=0))
        bounds = {n: max(FILL_MAX, _ROUNDING * (before[n].ratio if n in before else worst)) for n in after}
        return fullest({number: one for number, one in after.items() if one.ratio > bounds[number]})

    def usable_bytes(self, target: Placement, fills: Mapping[int, Fill], storage_class: str = STANDARD) -> int:
        """The object data that can be added to `fills` before the first device is full."""
        profile = target.profile_for(storage_class)
        shares = _loads(target, target.current.maps, {profile.number: 1.0} if profile else {})
        room = ((self._size(target, n) - (fills[n].used if n in fills else 0)) / share for n, share in shares.items())
        return max(0, round(min(room, default=0)))

    def summary(self, storage_class: str = STANDARD) -> dict[str, int | None]:
        """Fields of the status. During a transition, the free space is that which remains after it."""
        placement, measured = self._placement, self.measured(IN)
        fills = self.projected(placement) | ({} if placement.pending else measured)
        most = fullest(measured)
        return {
            "bytes_usable": self.usable_bytes(placement, {}, storage_class),
            "bytes_usable_free": self.usable_bytes(placement, fills, storage_class),
            "fullest_device": most.number if most else None,
            "fullest_percent": most.percent if most else 0,
        }

    def _size(self, placement: Placement, number: int) -> int:
        report = self._reports.get(number)
        return report.bytes_total if report else placement.devices[number].capacity_bytes


def _loads(placement: Placement, maps: Mapping[int, GroupMap], chunks: Mapping[int, float]) -> dict[int, float]:
    """The data of each device, in chunks. `chunks`: their count by profile number."""
    loads: dict[int, float] = defaultdict(float)
    for profile_number, count in chunks.items():
        profile = placement.profiles[profile_number]
        groups = filter(None, maps.get(profile.width, ()))
        places = Counter(homes[index % len(homes)] for homes in groups for index in range(profile.width))
        for number, held in places.items():
            loads[number] += count * held / placement.groups / profile.needed
    return loads
