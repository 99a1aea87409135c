"""Which hosts the incomplete chunks depend on, as file hosts report it for `ok-to-stop`."""

from collections.abc import Set
from dataclasses import dataclass
from typing import Final

NEEDED_HOSTS_MAX: Final = 16  # names in one report, which every node receives


@dataclass(frozen=True, slots=True)
class Dependence:
    """About the chunks of one profile that are not full, including recent ones that are not counted yet.

    `down`: the devices that were down in the comparison; it is outdated once others are. `hosts_survived`,
    `zones_survived`: the fewest failures that such a chunk survives, None without one. `needed_hosts`: each host whose
    loss alone makes one unreadable. It is empty if there is none, and also if they are unknown or too many.
    """

    down: tuple[int, ...] = ()
    hosts_survived: int | None = None
    zones_survived: int | None = None
    needed_hosts: tuple[str, ...] = ()

    def survives(self, hosts: Set[str], zones: Set[str]) -> bool:
        """Whether these chunks are known to stay readable without `hosts`, which are in `zones`."""
        if self.hosts_survived is None or len(hosts) <= self.hosts_survived or len(zones) <= (self.zones_survived or 0):
            return True
        return len(hosts) == 1 and bool(self.needed_hosts) and hosts.isdisjoint(self.needed_hosts)
