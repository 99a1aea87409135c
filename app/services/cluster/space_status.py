"""What waits for space, whether a failed disk could be rebuilt, and which small disk limits the others."""

from collections import Counter
from collections.abc import Iterator, Mapping, Set
from typing import Final

from app.core import limits
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.capacity import Capacity, Fill, fullest
from app.core.placement.cluster_map import IN, SCRUB, STANDARD, Device, Placement
from app.core.placement.upload_reserve import measured_devices, receiving_devices, reserve_bytes, upload_level
from app.services.cluster.last_copies import Health
from app.services.cluster.moves import DiskPaths, device_name, subject_of
from app.services.cluster.rebuilds import Rebuild

_SMALL_FROM_PERCENT: Final = 80  # the fill from which a small disk is reported, before `disk_nearly_full`
_SMALL_FACTOR: Final = 1.25  # it fills this much faster than all disks together


class SpaceStatus:
    """Computes at most three layouts for each change of the devices, however many there are."""

    def __init__(self, *, is_cluster: bool) -> None:
        self._paths: DiskPaths = {}
        self._is_cluster = is_cluster
        self._inputs: object = None
        self._rebuilds: dict[frozenset[int], Rebuild] = {}

    def conditions(self, placement: Placement, health: Health, down: Set[int], paths: DiskPaths) -> Iterator[Condition]:
        """Report the lack of space. `down`: the devices that are in, and known not to work."""
        self._paths = paths
        inputs = placement.current, placement.devices, placement.profiles, placement.classes, not placement.pending
        if self._inputs != (inputs, down):
            self._inputs, self._rebuilds = (inputs, frozenset(down)), self._plan(placement, frozenset(down))
        yield from self._stopped_work(placement, health, down)
        if down:
            yield from self._not_rebuilt(placement, health)
        elif not placement.pending and not any(device.silent for device in placement.devices.values()):
            yield from self._no_room_to_rebuild(placement, health)
        if not placement.pending:
            yield from self._small_disk(placement, health)

    def _plan(self, placement: Placement, down: frozenset[int]) -> dict[frozenset[int], Rebuild]:
        """By the devices that are lost: those that are down, or else each of the hardest to replace."""
        losses = [down] if down else [frozenset([number]) for number in _hardest_to_rebuild(placement)]
        return {lost: Rebuild(placement, lost, down, is_cluster=self._is_cluster) for lost in losses}

    def _not_rebuilt(self, placement: Placement, health: Health) -> Iterator[Condition]:
        for lost, rebuild in self._rebuilds.items():
            refusal = rebuild.refusal(health, self._paths)
            if refusal and refusal.limit:
                device, names = placement.devices[refusal.limit.number], self._names(placement, lost)
                running = {name for name, node in health.items() if node.up}
                is_manual = self._is_cluster and all(placement.devices[one].node_id in running for one in lost)
                outcome = "can only be rebuilt on a new disk" if is_manual else "is not rebuilt on the others"
                yield codes.REBUILD_WAITS_FOR_SPACE(
                    f"the data of {names} {outcome}, because {'otherwise ' * is_manual}{refusal.reason}",
                    subject=subject_of(device, self._paths),
                )

    def _stopped_work(self, placement: Placement, health: Health, down: Set[int]) -> Iterator[Condition]:
        if limit := _stopping_device(placement, health, down):
            device, work = placement.devices[limit.number], "the move of data" if placement.pending else "repair"
            yield codes.REBUILD_WAITS_FOR_SPACE(
                f"{work} has stopped to leave room for uploads: {self._name(device)} is {limit.percent} % full",
                subject=subject_of(device, self._paths),
            )

    def _no_room_to_rebuild(self, placement: Placement, health: Health) -> Iterator[Condition]:
        for (number,), rebuild in self._rebuilds.items():
            if (limit := rebuild.limit(health)) and not rebuild.why_useless(health):
                device = placement.devices[limit.number]
                yield codes.NO_ROOM_TO_REBUILD(
                    f"if {self._name(placement.devices[number])} failed, the others could not rebuild its data: "
                    f"{self._name(device)} would be {limit.percent} % full",
                    subject=subject_of(device, self._paths),
                )
                return

    def _small_disk(self, placement: Placement, health: Health) -> Iterator[Condition]:
        fills = Capacity(placement, health).measured(IN)
        small = _small_disks(placement, fills)
        if not (limit := fullest(small)):
            return
        device, overall = placement.devices[limit.number], _total(fills)
        message = (
            f"{self._name(device)} is too small for its share of the data: it is {limit.percent} % full, and all disks "
            f"together {overall.percent} %. Once it is full, new objects can have less redundancy, or be refused"
        )
        if len(small) > 1:
            message += f". The same applies to {len(small) - 1} more"
        yield codes.SMALL_DISK(message, subject=subject_of(device, self._paths))

    def _names(self, placement: Placement, numbers: Set[int]) -> str:
        """A host stands for all its devices."""
        working = {one.node_id for n, one in placement.devices.items() if one.state == IN and n not in numbers}
        devices = (placement.devices[number] for number in sorted(numbers))
        first, *others = dict.fromkeys(self._name(one) if one.node_id in working else one.node_id for one in devices)
        return f"{first} and {len(others)} more" if len(others) > 1 else " and ".join([first, *others])

    def _name(self, device: Device) -> str:
        return device_name(device, self._paths)


def _places(placement: Placement) -> Counter[int]:
    """The groups of STANDARD in which each device is a home."""
    standard = placement.profile_for(STANDARD)
    groups = placement.current.maps.get(standard.width, ()) if standard else ()
    return Counter(number for homes in groups for number in homes)


def _hardest_to_rebuild(placement: Placement) -> list[int]:
    """The devices whose loss puts the most load on the rest of their host, of their zone, and of all devices."""
    places, hardest = _places(placement), []
    devices = [placement.devices[number] for number in sorted(places)]
    for domain_of in (lambda one: one.node_id, lambda one: placement.nodes[one.node_id].zone, lambda _: ""):
        load, size = Counter[str](), Counter[str]()
        for device in devices:
            load[domain_of(device)] += places[device.number]
            size[domain_of(device)] += device.capacity_bytes
        loads = {
            one.number: load[domain_of(one)] / rest
            for one in devices
            if (rest := size[domain_of(one)] - one.capacity_bytes)
        }
        hardest += [max(loads, key=loads.__getitem__)] if loads else []
    return hardest


def _stopping_device(placement: Placement, health: Health, down: Set[int]) -> Fill | None:
    """The fullest device that cannot take its fragments, once all other repairs and moves have ended."""
    nodes = [node.report for node in health.values() if node.up and node.report]
    if any(work.bytes_per_s for node in nodes for work in node.work if work.kind != SCRUB):
        return None
    reports = measured_devices(placement, health)

    def at_reserve(level: float) -> dict[int, Fill]:
        return {
            number: Fill(number, one.bytes_total - one.bytes_free, one.bytes_total)
            for number, one in reports.items()
            if one.bytes_free - limits.CHUNK_BYTES_MAX < reserve_bytes(one.bytes_total, level)
        }

    is_incomplete = any(counts.reduced or counts.critical for node in nodes for counts in node.ledger.values())
    if not (is_incomplete and at_reserve(1.0)) or (down and not placement.pending):  # then that is the cause
        return None
    stopped = at_reserve(upload_level(placement, reports))
    if not placement.pending:
        return fullest(stopped)
    # A home that stays in its group holds the move up too, if it had no room for some uploads.
    moving = (placement.current.homes(width, group) for width, groups in placement.pending.items() for group in groups)
    candidates = receiving_devices(placement), {number for homes in moving for number in homes}
    return next(filter(None, (fullest({n: stopped[n] for n in each & stopped.keys()}) for each in candidates)), None)


def _small_disks(placement: Placement, fills: Mapping[int, Fill]) -> dict[int, Fill]:
    """Those that are filling up early because the layout gives them more than their share by size."""
    overall = _total(fills)
    full = {n: one for n, one in fills.items() if one.percent >= _SMALL_FROM_PERCENT}
    if not full:
        return {}
    places, largest = _places(placement), max(one.size for one in fills.values())
    load = sum(places[number] for number in fills) / max(1, overall.size)
    return {
        number: one
        for number, one in full.items()
        if one.ratio >= _SMALL_FACTOR * overall.ratio
        and places[number] >= _SMALL_FACTOR * load * one.size
        and one.size * _SMALL_FACTOR <= largest
    }


def _total(fills: Mapping[int, Fill]) -> Fill:
    return Fill(0, sum(one.used for one in fills.values()), sum(one.size for one in fills.values()))
