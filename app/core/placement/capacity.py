"""Estimates how full each device is under a layout, and how much object data the layout can hold.

Data is spread evenly over the placement groups, so a device's share of the data is its share of the places in the maps.
The fullest device bounds the capacity, however much space the others have.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence, Set
from functools import partial
from typing import Final, NamedTuple

from app.core.limits import CHUNK_BYTES_MAX
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    STANDARD,
    DeviceReport,
    GroupMap,
    NodeHealth,
    Placement,
    Profile,
)
from app.core.placement.group_assignment import handoffs_of_group, maps_of_data
from app.core.placement.margins import HOST, ZONE, domains_of

FILL_MAX: Final = 0.97  # of a device after a change; the rest absorbs the error of the estimate
ROUNDING: Final = 1.03  # shares are whole groups, so they vary slightly between equivalent layouts
_LIMITING: Final = 1.1  # a device that holds at most this much more than the first full one is named with it
_HANDOFFS_MAX: Final = 64  # working ones that are considered for a group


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


class Bound(NamedTuple):
    """The object data that a layout can hold, and the numbers of the devices that are about full by then."""

    usable_bytes: int
    devices: tuple[int, ...]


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
        failed = {each.number for node in nodes for each in node.devices if each.status == "down"}
        heard = {name for name, node in health.items() if node.up}  # a new manager knows nothing of one that is down
        self._down = failed | {number for number, device in placement.devices.items() if device.node_id not in heard}
        chunks = Counter[int]()
        for node in nodes:
            chunks.update({int(n): one.full + one.reduced + one.critical for n, one in node.ledger.items()})
        counted = {n: float(count) for n, count in chunks.items() if count and n in placement.profiles}
        self._chunks = counted or dict.fromkeys(placement.classes.values(), 1.0)

    @classmethod
    def of_devices(cls, placement: Placement, reports: Sequence[DeviceReport]) -> "Capacity":
        """For a process that has asked the devices instead of the managers. No device counts as down."""
        capacity = cls(placement, {})
        capacity._reports, capacity._down = {each.number: each for each in reports}, set()
        return capacity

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
            number: Fill(number, round(share * chunk_bytes), self.size(target, number))
            for number, share in _loads(target, target.current.maps, chunks).items()
        }

    def overflow(self, target: Placement, converted: str = "") -> Fill | None:
        """The fullest device that a change would fill. A change is not blamed for a device that gets no more data, or
        for a new device that is no fuller than the fullest one was."""
        before, after = self.projected(self._placement), self.projected(target, converted)
        worst = min(1.0, max((one.ratio for one in before.values()), default=0))
        bounds = {n: max(FILL_MAX, ROUNDING * (before[n].ratio if n in before else worst)) for n in after}
        return fullest({number: one for number, one in after.items() if one.ratio > bounds[number]})

    def _usable_bytes(self, target: Placement, profile: Profile, fills: Mapping[int, Fill], failed: Set[int]) -> int:
        """The object data that can be added to `fills` before the first device is full. The working devices also
        receive the share of the `failed` ones."""
        inside = {number for number, device in target.devices.items() if device.state == IN}
        down = inside & failed
        if len(inside - down) < (profile.quorum if len(target.nodes) > 1 else profile.needed):  # a server lowers it
            return 0
        shares = _loads(target, target.current.maps, {profile.number: 1.0})
        for number, share in _handoff_loads(target, profile, down).items():
            shares[number] += share
        return min(self._room(target, profile, shares, fills).values(), default=0)

    def bound(self, target: Placement) -> Bound:
        """For objects of STANDARD on empty devices that all work."""
        profile = target.profile_for(STANDARD)
        if profile is None:
            return Bound(0, ())
        room = self._room(target, profile, _loads(target, target.current.maps, {profile.number: 1.0}), {})
        least = min(room.values(), default=0)
        return Bound(least, tuple(sorted(number for number, each in room.items() if each <= least * _LIMITING)))

    def usable_with(self, profile: Profile, places: Mapping[int, int]) -> int:
        """As `bound`, for a profile whose map gives each device this many places."""
        shares = {number: held / self._placement.groups / profile.needed for number, held in places.items()}
        return min(self._room(self._placement, profile, shares, {}).values(), default=0)

    def expected(self, target: Placement, converted: str = "") -> dict[int, Fill]:
        """As `projected`, but a device keeps what it stores beyond its present share, such as the fragments of full or
        failed devices. That space is not free before they have moved, and they may have nowhere to go."""
        now, measured = self.projected(self._placement), self.measured(IN)
        excess = {number: max(0, one.used - now[number].used) for number, one in measured.items() if number in now}
        fills = now if target is self._placement and not converted else self.projected(target, converted)
        return {number: one._replace(used=one.used + excess.get(number, 0)) for number, one in fills.items()}

    def prediction(self, target: Placement, storage_class: str = STANDARD, converted: str = "") -> dict[str, int]:
        """The usable space, and the free part of it, once all data has moved to the homes of `target`. Devices that
        are down reduce both by the same amount, because the stored data stays where it is."""
        profile = target.profile_for(storage_class)
        if profile is None:
            return {"bytes_usable": 0, "bytes_usable_free": 0}
        usable, fills = partial(self._usable_bytes, target, profile), self.expected(target, converted)
        stored, free = usable({}, set()) - usable(fills, set()), usable(fills, self._down)
        return {"bytes_usable": stored + free, "bytes_usable_free": free}

    def summary(self, storage_class: str = STANDARD) -> dict[str, int | None]:
        """Fields of the status. During a transition, the free space is that which is free both now and after it."""
        most = fullest(self.measured(IN))
        return {
            **self.prediction(self._placement, storage_class),
            "fullest_device": most.number if most else None,
            "fullest_percent": most.percent if most else 0,
        }

    def size(self, placement: Placement, number: int) -> int:
        """The bytes that a device has room for. Without a report, it is assumed to lose the same part to the reserve
        and the file system as the reporting device whose capacity is closest."""
        if report := self._reports.get(number):
            return report.bytes_total
        capacity, devices = placement.devices[number].capacity_bytes, self._placement.devices
        known = [(devices[n].capacity_bytes, one.bytes_total) for n, one in self._reports.items() if n in devices]
        whole, usable = min(known, key=lambda one: (abs(one[0] - capacity), one[1]), default=(1, 1))
        return capacity * usable // whole if usable < whole else capacity

    def _room(
        self, target: Placement, profile: Profile, shares: Mapping[int, float], fills: Mapping[int, Fill]
    ) -> dict[int, int]:
        """The object data that fills each device. A remainder that is smaller than a fragment stays unused."""
        remainder = CHUNK_BYTES_MAX // profile.needed
        free = {n: self.size(target, n) - remainder - (fills[n].used if n in fills else 0) for n in shares}
        return {number: max(0, round(free[number] / share)) for number, share in shares.items()}


def _handoff_loads(placement: Placement, profile: Profile, down: Set[int]) -> dict[int, float]:
    """What other devices receive of one chunk in place of those that are down, as in `_loads`."""
    loads: dict[int, float] = defaultdict(float)
    for group, homes in enumerate(placement.current.maps.get(profile.width, ()) if down else ()):
        if down.isdisjoint(homes):
            continue
        handoffs = handoffs_of_group(placement, profile.width, group, len(down) + _HANDOFFS_MAX)
        spares = [number for number in handoffs if number not in down and placement.devices[number].state == IN]
        places = [home for index in range(profile.width) if (home := homes[index % len(homes)]) not in down]
        while spares and len(places) < profile.width:
            places.append(spare := _least_crowded(placement, spares, places))
            spares.remove(spare)
            loads[spare] += 1 / placement.groups / profile.needed
    return loads


def _least_crowded(placement: Placement, spares: Sequence[int], places: Sequence[int]) -> int:
    """The handoff that an upload takes: see WriteProgress."""
    zones, hosts = (Counter(domains_of(placement, number)[kind] for number in places) for kind in (ZONE, HOST))

    def crowding(number: int) -> tuple[int, int]:
        node_id = placement.devices[number].node_id
        return zones[placement.nodes[node_id].zone], hosts[node_id]

    return min(spares, key=crowding)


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
