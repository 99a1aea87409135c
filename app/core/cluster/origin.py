"""The origin of a restored control state. Each restore begins a new incarnation; see docs/internals/cluster.md."""

from dataclasses import dataclass
from typing import Final, NamedTuple

from app.core.placement.cluster_map import DRAINING, IN, Placement
from app.core.placement.local_disks import NODE_ID


class AwaitedDevice(NamedTuple):
    """A device of the original, and the address of its host; "" for a server, which had no address."""

    device_id: str
    address: str


@dataclass(frozen=True, slots=True)
class Origin:
    """The relation of a restored state to its original.

    `is_copy`: the original may still be running. That ends with a promotion, or once half of the `awaited` devices
    follow these managers.

    `version`, `epoch`: of the newest state of the original that has been merged. `compared_version`: of the newest one
    whose access restrictions were compared by the restore.
    """

    is_copy: bool = False
    awaited: tuple[AwaitedDevice, ...] = ()
    version: int = 0
    epoch: int = 0
    compared_version: int = 0
    restored_ms: int = 0


NO_ORIGIN: Final = Origin()


def awaited_devices(placement: Placement) -> tuple[AwaitedDevice, ...]:
    """The devices in service."""
    is_server = placement.nodes.keys() == {NODE_ID}
    return tuple(
        AwaitedDevice(one.device_id, "" if is_server else placement.nodes[one.node_id].address)
        for _, one in sorted(placement.devices.items())
        if one.state in (IN, DRAINING)
    )
