"""Control states with hosts in zones, and the number of zone failures that their maps tolerate, by trying them all."""

from collections.abc import Callable, Collection, Iterable
from itertools import combinations, count

from app.core.cluster import ClusterState, Outcome, apply
from app.core.cluster.commands import FoundCluster, GroupsMoved, RaiseFormats, RegisterNode, SetDeviceState
from app.core.cluster.state import ZONES
from app.core.placement.cluster_map import IN, STANDARD, WAITING, Placement, Profile


class ZonedState:
    """Also serves as app.ports.cluster.Cluster. A host's name begins with the letter of its zone."""

    def __init__(self, formats: int = ZONES, groups: int = 32) -> None:
        self._state = ClusterState()
        self._ids = count(1)
        self.apply(FoundCluster, "c" * 32, groups)
        self.apply(RaiseFormats, formats)

    def state(self) -> ClusterState:
        return self._state

    def submit(self, command) -> Outcome:
        self._state, outcome = apply(self._state, command)
        return outcome

    def apply(self, kind: type, *values: object) -> None:
        assert self.submit(kind(f"test-{next(self._ids)}", *values)) == Outcome()

    @property
    def placement(self) -> Placement:
        return self._state.placement

    @property
    def standard(self) -> Profile:
        return self.placement.profile_for(STANDARD)

    def register(self, zone: str, devices: int = 2, capacity: int = 1 << 40) -> str:
        number = len(self.placement.nodes) + 1
        sizes = {f"{next(self._ids):032x}": capacity for _ in range(devices)}
        self.apply(RegisterNode, f"{zone}{number}", f"10.0.1.{number}:8081", zone, sizes, 1)
        return f"{zone}{number}"

    def add(self, zones: Iterable[str], devices: int = 2) -> "ZonedState":
        """Add a host for each letter, and all that are waiting. The data has moved on return."""
        for zone in zones:
            self.register(zone, devices)
        waiting = tuple(number for number, device in self.placement.devices.items() if device.state == WAITING)
        self.apply(SetDeviceState, waiting, IN)
        self.settle()
        return self

    def numbers_of(self, host: str) -> tuple[int, ...]:
        return tuple(number for number, device in self.placement.devices.items() if device.node_id == host)

    def settle(self) -> None:
        while self.placement.pending:
            width, groups = next(iter(self.placement.pending.items()))
            self.apply(GroupsMoved, self.placement.current.epoch, width, tuple(groups))


def tolerated(placement: Placement, works_without: Callable[[set[int]], bool]) -> int:
    """The most zones that may fail, whichever they are. `works_without` gets the numbers of their devices."""
    zone_of = {number: placement.nodes[device.node_id].zone for number, device in placement.devices.items()}
    zones = sorted(set(zone_of.values()))
    for failures in range(1, len(zones) + 1):
        for lost in combinations(zones, failures):
            if not works_without({number for number, zone in zone_of.items() if zone in lost}):
                return failures - 1
    raise AssertionError("it works without any zone")


def tolerated_by_map(placement: Placement, profile: Profile, down: Collection[int] = ()) -> int:
    def is_readable(lost: set[int]) -> bool:
        absent = {*lost, *down}
        return all(
            sum(homes[index % len(homes)] not in absent for index in range(profile.width)) >= profile.needed
            for homes in placement.current.maps[profile.width]
        )

    return tolerated(placement, is_readable)
