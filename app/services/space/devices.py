"""Asks every device for the space that it occupies."""

from collections.abc import Mapping

from gevent.pool import Pool

from app.core import limits
from app.core.errors import StoreError
from app.core.placement.cluster_map import Placement
from app.core.space.measurements import DeviceBlocks
from app.ports.storage import MeasuredDevice
from app.services.placement.fragments import PlacementDeps, member_devices


def device_name(placement: Placement, paths: Mapping[str, str], number: int) -> str:
    """The path of a server's disk, or the number and host of a cluster's device. `paths`: path -> device id."""
    device = placement.devices.get(number)
    if device is None:
        return str(number)
    own = (path for path, device_id in paths.items() if device_id == device.device_id)
    return next(own, f"{number} on {device.node_id}")


def measure_devices(deps: PlacementDeps) -> dict[int, DeviceBlocks | None]:
    """By number; None for an unreachable device. One that is out only because its host is silent may return."""
    placement = deps.placement()
    numbers = member_devices(placement)
    spaces = Pool(limits.LOCATE_DEVICES_AT_ONCE).map(lambda number: _measure(deps, number), numbers)
    silent = dict.fromkeys(number for number, device in placement.devices.items() if device.silent)
    return {**silent, **dict(zip(numbers, spaces, strict=True))}


def _measure(deps: PlacementDeps, number: int) -> DeviceBlocks | None:
    try:
        device = deps.device(number) if deps.is_node_up(number) else None
        return device.blocks() if isinstance(device, MeasuredDevice) else None
    except StoreError:  # the report lists the device as unreachable
        return None
