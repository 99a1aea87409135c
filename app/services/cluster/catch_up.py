"""Decides whether a file host has caught up, so that the next one may stop: `/ready?caught-up` in
docs/reference/health.md, and the rolling restart in docs/internals/nodes.md."""

from collections.abc import Callable
from typing import Final

from app.core import limits
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    REBALANCE,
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
RESTART_WAIT_SECONDS_MAX: Final = 600  # below the 20 minutes for which commands wait without a change
_STALLED_SECONDS: Final = 3 * limits.HEAL_RETRY_SECONDS  # without a repaired or moved fragment
_COMPARING: Final = "the fragments are still being compared"
_RECENT_WRITES: Final = "the most recent writes have not been compared yet"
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
            self._obstacle = _RECENT_WRITES

    def has_contact(self) -> bool:
        """Whether the last observation is recent enough for the managers to count this host as up."""
        return self._monotonic() - self._observed_s <= limits.HEARTBEAT_SECONDS_MAX


class RestartWait:
    """The wait after the restart of one machine. Unlike CatchUp, it also ends if the repair cannot proceed, because a
    restart must remain possible with failed or full disks."""

    def __init__(self, node_id: str, monotonic: Callable[[], float]) -> None:
        self._node_id = node_id
        self._monotonic = monotonic
        self._began_s = self._progress_s = monotonic()
        self._done: dict[tuple[str, str], int] = {}

    @property
    def waited_s(self) -> float:
        return self._monotonic() - self._began_s

    def obstacle(self, placement: Placement, health: Health) -> str:
        """What is worth waiting for; "" for nothing. Call this every few seconds."""
        hosts = {device.node_id for device in placement.devices.values() if device.state == IN}
        if len(hosts) < 2 or not _has_data(health):
            return ""
        if self._node_id not in health or not health[self._node_id].up:
            return "its file host sends no heartbeats"
        is_stalled = self._is_stalled(health) or placement.heal_settings(REPAIR).paused
        ledgers = {profile: compared_counts(placement, health, profile) for profile in placement.profiles_in_use()}
        if None in ledgers.values():
            return _COMPARING
        counted = [(profile, counts) for profile, each in ledgers.items() for counts in each or ()]
        if self.waited_s < limits.HEARTBEAT_SECONDS_MAX:  # gateways may not have noticed the return yet
            return _RECENT_WRITES
        own = health[self._node_id].report
        if is_stalled or not (own and any(device.bytes_free >= limits.CHUNK_BYTES_MAX for device in own.devices)):
            return ""
        for profile, counts in counted:
            if _lacks_redundancy(placement, profile, counts):
                return f"objects of {profile.storage_class} are still being repaired"
        # Under load, every comparison finds some writes in progress. Those that the machine missed are counted by then.
        is_unsure = self.waited_s < SETTLE_SECONDS and any(_may_lack_writes(placement, *one) for one in counted)
        return _RECENT_WRITES if is_unsure else ""

    def _is_stalled(self, health: Health) -> bool:
        reports = (node.report for node in health.values() if node.up and node.report)
        done = {(one.node_id, work.kind): work.done for one in reports for work in one.work}
        done = {key: count for key, count in done.items() if key[1] in (REPAIR, REBALANCE)}
        if any(count > self._done.get(key, count) for key, count in done.items()):
            self._progress_s = self._monotonic()
        self._done = done
        return self._monotonic() - self._progress_s >= _STALLED_SECONDS


def down_devices(placement: Placement, health: Health) -> set[int]:
    """The devices in service that a comparison would not ask now."""
    unreported = {name for name, node in health.items() if node.up and node.report is None}
    serving = (device for device in placement.devices.values() if device.state in (IN, DRAINING))
    return {device.number for device in serving if device.node_id not in unreported} - working_devices(health)


def compared_counts(placement: Placement, health: Health, profile: Profile) -> list[RedundancyCounts] | None:
    """The counts of each file host that is up. None until all have compared their groups, in the current epoch and with
    the devices that work now."""
    hosts = {device.node_id for device in placement.devices.values() if device.state in (IN, DRAINING)}
    down, found = down_devices(placement, health), []
    for report in (node.report for name, node in health.items() if name in hosts and node.up):
        counts = report.ledger.get(str(profile.number)) if report and report.epoch == placement.current.epoch else None
        if counts is None or counts.unswept or (counts.dependence and set(counts.dependence.down) != down):
            return None
        found.append(counts)
    return found


def _may_lack_writes(placement: Placement, profile: Profile, counts: RedundancyCounts) -> bool:
    """Whether chunks that are too young to be counted may be incomplete. Release 0.6.0 does not report them."""
    if counts.dependence is None:
        return True
    survived = counts.dependence.hosts_survived
    return survived is not None and survived < host_losses_survived(placement, profile)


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
                return _COMPARING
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
