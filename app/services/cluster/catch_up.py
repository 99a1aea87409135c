"""Decides whether a file host has caught up, so that the next one may stop: `/ready?caught-up` in
docs/reference/health.md."""

from collections.abc import Callable
from typing import Final

from app.core import limits
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    REPAIR,
    WAITING,
    Device,
    Placement,
    Profile,
    RedundancyCounts,
)
from app.core.placement.group_assignment import disk_losses_survived, host_losses_survived
from app.core.placement.zones import zone_losses_survived
from app.services.cluster.last_copies import Health, working_devices

SETTLE_SECONDS: Final = limits.HEAL_WRITE_IN_PROGRESS_SECONDS + limits.HEAL_RETRY_SECONDS
"""After this time, sweeps have counted the last writes that a host missed."""
_NO_CONTACT: Final = "the managers have not acknowledged a recent heartbeat"


class CatchUp:
    """A host that has caught up stays so until it may miss writes again. The failure of another host does not count."""

    def __init__(self, node_id: str, monotonic: Callable[[], float]) -> None:
        self._node_id = node_id
        self._monotonic = monotonic
        self._observed_s = float("-inf")
        self._serving_since_s: float | None = None
        self._obstacle: str | None = _NO_CONTACT

    def obstacle(self) -> str | None:
        """Why the host has not caught up; None if it has."""
        return self._obstacle if self.has_contact() else _NO_CONTACT

    def observe(self, placement: Placement, health: Health) -> None:
        """Call this with the response to each heartbeat."""
        own = _own_obstacle(placement, health, self._node_id)
        if own or not self.has_contact():
            self._serving_since_s = None
            self._obstacle = own or _NO_CONTACT
        self._observed_s = self._monotonic()
        if own or self._obstacle is None:
            return
        if self._serving_since_s is None:
            self._serving_since_s = self._observed_s
        self._obstacle = _data_obstacle(placement, health)
        if not self._obstacle and self._observed_s < self._serving_since_s + SETTLE_SECONDS and _has_data(health):
            self._obstacle = "the most recent writes have not been compared yet"

    def has_contact(self) -> bool:
        """Whether the last observation is recent enough for the managers to count this host as up."""
        return self._monotonic() - self._observed_s <= limits.HEARTBEAT_SECONDS_MAX


def _own_obstacle(placement: Placement, health: Health, node_id: str) -> str | None:
    working = working_devices(health)
    own = [device for device in placement.devices.values() if device.node_id == node_id]
    if not own:
        return "the devices of this host are not registered yet"
    for device in own:
        if device.number not in working and _is_needed(placement, device):
            return (
                f"device {device.number} is missing or down; mount its disk, or give it up with "
                f"`zapfs admin cluster remove-devices {device.number}`"
            )
    for device in own:
        if device.number in working and (device.state == WAITING or device.silent):
            return f"device {device.number} is {device.state}; `zapfs admin cluster add-devices` adds it"
    return None


def _is_needed(placement: Placement, device: Device) -> bool:
    """A drained device may be stopped for good before it is removed."""
    return device.state == IN or (device.state == DRAINING and device.number in placement.mapped_devices())


def _data_obstacle(placement: Placement, health: Health) -> str | None:
    """Drains and additions are no obstacle while the fragments that they move tolerate as many failures as at home."""
    working = working_devices(health)
    needed = [device for device in placement.devices.values() if _is_needed(placement, device)]
    for device in needed:
        if device.number not in working:
            return f"the data cannot be compared with device {device.number} of {device.node_id}, which is not up"
    if any(placement.devices[number].state == OUT for number in placement.mapped_devices() & placement.devices.keys()):
        return "the data of a device that is out is being rebuilt"
    reports = [report for name in {device.node_id for device in needed} if (report := health[name].report)]
    for profile in placement.profiles_in_use():
        for report in reports:
            counts = report.ledger.get(str(profile.number))
            if counts is None or counts.unswept or report.epoch != placement.current.epoch:
                return "the fragments are still being compared"
            if _lacks_redundancy(placement, profile, counts):
                paused = "; repair is paused" if placement.heal_settings(REPAIR).paused else ""
                return f"objects of {profile.storage_class} are still being repaired{paused}"
    return None


def _lacks_redundancy(placement: Placement, profile: Profile, counts: RedundancyCounts) -> bool:
    """Lost chunks do not count, because waiting does not bring them back."""
    if not counts.reduced and not counts.critical:
        return False
    if counts.hosts_survived is None or counts.disks_survived is None:
        return True
    return (
        counts.hosts_survived < host_losses_survived(placement, profile)
        or counts.disks_survived < disk_losses_survived(placement, profile)
        or (counts.zones_survived or 0) < zone_losses_survived(placement, profile)
    )


def _has_data(health: Health) -> bool:
    return any(device.fragments for node in health.values() if node.report for device in node.report.devices)
