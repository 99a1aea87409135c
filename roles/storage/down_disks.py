"""Tells the operator of a `zapfs node` machine why a disk is down, and how to replace it."""

from pathlib import Path
from typing import NamedTuple

from app.adapters.storage.device import IsolatedDevice
from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import StoreError
from app.core.foreign_text import shell_word
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.options import StorageOptions
from app.operations.storage.replaced_disks import check_replacement, device_with_id
from app.ports.storage import DEVICE_DOWN, DEVICE_UP
from app.services.cluster.last_copies import is_given_up


class _Finding(NamedTuple):
    is_replaced: bool
    reason: str


def down_disk_conditions(
    settings: StorageOptions, state: ClusterState, devices: list[IsolatedDevice]
) -> dict[str, Condition]:
    """By device ID. It reads only directories whose last check has responded, but belongs in a native thread."""
    working = [device.root for device in devices if device.health().status == DEVICE_UP]
    found = {}
    for device in filter(_is_down, devices):
        finding = _examine(settings, state, device, working)
        registered = device_with_id(state, device.device_id)
        machine = _machine_name(state, settings.node_id)
        if finding.is_replaced or (registered and not is_given_up(registered)):
            name = settings.node_id + (f"/device-{registered.number}" if registered else f" {device.root}")
            found[device.device_id] = _condition(name, device.root, machine, finding)
        elif not registered and settings.node_id in state.placement.nodes:
            found[device.device_id] = _unused(device.root, machine, finding)
    return found


def _is_down(device: IsolatedDevice) -> bool:
    return device.checked.is_set() and device.health().status == DEVICE_DOWN and not device.health().recovering


def _examine(settings: StorageOptions, state: ClusterState, device: IsolatedDevice, working: list[Path]) -> _Finding:
    if not device.is_absent:
        return _Finding(is_replaced=False, reason=device.health().why)
    try:
        check_replacement(settings, state, device.root, device.device_id, working)
    except (OSError, StoreError) as error:
        return _Finding(is_replaced=False, reason=str(error))
    return _Finding(is_replaced=True, reason="")


def _machine_name(state: ClusterState, node_id: str) -> str:
    return next((machine.name for machine in state.roster.machines if machine.file_host == node_id), node_id)


def _unused(path: Path, machine: str, finding: _Finding) -> Condition:
    """The machine expects a disk at each path of its settings, also after `remove-devices`."""
    message = f"disk {path} is down, and is not a device of the cluster: {finding.reason}"
    remedy = (
        f"if you have removed it, list only the other disks in `devices` in node.toml on {machine}, and run "
        f"`zapfs admin node restart {machine} --wait`. Otherwise check its mount, its cable and `smartctl -a`"
    )
    size = limits.CONDITION_CHARS_MAX
    return codes.DISK_DOWN(message[:size], subject=str(path)[:size], remedy=remedy[:size])


def _condition(name: str, path: Path, machine: str, finding: _Finding) -> Condition:
    step = f"run `zapfs node replace-disk {shell_word(str(path))}` as root on {machine}"
    if finding.is_replaced:
        message = f"disk {name} was replaced: {path} is empty"
        remedy = step
    else:
        message = f"disk {name} is down: {finding.reason}"
        remedy = f"check its mount, its cable and `smartctl -a`. If it has failed, mount an empty disk, and {step}"
    size = limits.CONDITION_CHARS_MAX
    return codes.DISK_DOWN(message[:size], subject=name[:size], remedy=remedy[:size])
