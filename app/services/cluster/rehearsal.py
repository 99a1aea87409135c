"""Previews how a change of devices or disks affects redundancy and free space.

The change is made in a copy of the control state, by the same code and with the same refusals.
"""

from collections.abc import Callable, Mapping, Sequence, Set
from itertools import count
from typing import Any

from app.core.cluster import ClusterState, Command, Outcome, apply
from app.core.placement.capacity import Capacity, fullest
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    NO_COMPRESSION,
    STANDARD,
    Device,
    Placement,
    Profile,
)
from app.core.placement.group_assignment import (
    disk_losses_survived,
    host_losses_survived,
)
from app.core.placement.shared_disks import physical_losses_survived
from app.core.placement.zones import zone_losses_survived
from app.ports.cluster import Cluster, HeartbeatClient
from app.ports.storage import DeviceHealth, DiskDirectories, PreparedDisk
from app.services.cluster.admin import n_hosts, reports_by_device
from app.services.cluster.changes import ClusterChanges, change_effects
from app.services.cluster.disks import DiskChanges, ReadCopies
from app.services.cluster.last_copies import harm_of_loss, is_given_up, risk_of_loss, working_devices
from app.services.cluster.moves import (
    DiskPaths,
    device_name,
    overflow_text,
    settled,
    unreachable_text,
)
from app.services.cluster.profile_shortfalls import quorum_shortfall
from app.services.cluster.space_warnings import space_warning
from app.services.context import CommandSubmitter

JsonObject = dict[str, Any]


class Rehearsal:
    """Makes changes in a copy. Each response has what the change itself would return, and:

    - `effects`: what gets worse, in lines for display.
    - `warnings`: those of the effects that a command shows before it makes the change.
    - `redundancy`: a row for new objects of each storage class, and for the stored objects of each profile: `kept_as`
      and how many hosts or disks may fail at once, now and after the change.
    - `space`: bytes that move or are made again, and how full the devices are, now and then.
    - `harm`: what `lost` gives up. Without `lost`, the same harm is the reason for a refusal.

    Raises CommandRefused and StoreError as the change does.
    """

    def __init__(
        self,
        commands: CommandSubmitter,
        heartbeats: HeartbeatClient,
        *,
        wide: bool = True,
        compression: str = NO_COMPRESSION,
    ) -> None:
        """Set up dry runs. For `wide` and `compression`, see ClusterChanges."""
        self._compression = compression
        self._commands = commands
        self._heartbeats = heartbeats
        self._wide = wide

    def devices(self, change: Callable[[ClusterChanges], Mapping[str, Any]]) -> JsonObject:
        """A change of a cluster's devices."""
        copy = _Copy(self._commands.cluster)
        result = change(self._changes_of(copy))
        return {**result, **self._compare(copy, {})}

    def profile(self, storage_class: str, options: Mapping[str, Any]) -> JsonObject:
        """A change of a profile; see ClusterChanges.put_profile."""
        copy = _Copy(self._commands.cluster)
        changes = self._changes_of(copy)
        converts = changes.put_profile(storage_class, options) is not None
        result = self._compare(copy, {}, storage_class, storage_class if converts else "")
        after = copy.state().placement
        if self._wide and (shortfall := quorum_shortfall(after, after.profiles[after.classes[storage_class]])):
            result["effects"].append(shortfall)
        return result | {"warnings": changes.profile_warnings(storage_class)}

    def disks(
        self,
        disks: DiskDirectories,
        change: Callable[[DiskChanges], object],
        copies: ReadCopies | None = None,
    ) -> JsonObject:
        """A change of a single machine's disks. `copies`: as in DiskChanges."""
        copy = _Copy(self._commands.cluster)
        commands, health = self._commands.with_cluster(copy), self._heartbeats.health
        unchanged = _UnchangedDisks(disks)
        change(DiskChanges(commands, unchanged, copies=copies, compression=self._compression, health=health))
        result = self._compare(copy, unchanged.known())
        shared = disks.sharing_warnings([path for path in unchanged.known() if path not in disks.known()])
        return result | {name: [*shared, *result[name]] for name in ("warnings", "effects")}

    def _changes_of(self, copy: "_Copy") -> ClusterChanges:
        commands = self._commands.with_cluster(copy)
        return ClusterChanges(commands, self._heartbeats, wide=self._wide, compression=self._compression)

    def _compare(
        self, copy: "_Copy", paths: DiskPaths, storage_class: str = STANDARD, converted: str = ""
    ) -> JsonObject:
        before, after = self._commands.cluster.state().placement, settled(copy.state().placement)
        capacity = Capacity(before, self._heartbeats.health())
        fills = capacity.projected(after, converted)
        most = fullest(fills)
        space = _space(before, after, capacity, working_devices(self._heartbeats.health()))
        space |= capacity.summary(storage_class)
        space |= {f"{name}_after": size for name, size in capacity.prediction(after, storage_class, converted).items()}
        space["fullest_percent_after"] = most.percent if most else 0
        space["fullest_name_after"] = device_name(after.devices[most.number], paths) if most else ""
        if converted:
            used = sum(one.used for one in fills.values())
            space |= {"bytes_to_move": used, "filled_percent_after": used * 100 // max(1, space["bytes_total_after"])}
        warnings = self._warnings(copy.state().placement, after, paths)
        effects = [*warnings, *change_effects(before, after)]
        if fill := capacity.overflow(after, converted):
            effects.append(overflow_text(after, fill, paths))
        harms = harm_of_loss(before, self._heartbeats.health(), _given_up(before, after))
        risk = risk_of_loss(before, self._heartbeats.health(), _given_up(before, after))
        ledgers = [one.report.ledger for one in self._heartbeats.health().values() if one.report]
        if any(counts.lost or counts.unreadable for ledger in ledgers for counts in ledger.values()):
            effects.append("some objects are unreadable: do not give up a disk that is down if it can be brought back")
        elif risk:
            effects.append(risk)
        stored = {number for one in self._heartbeats.health().values() for number in _stored_profiles(one.report)}
        if converted:  # sweeps may not have counted recent objects yet
            former = {n for n, one in before.profiles.items() if one.storage_class == converted} - set(before.retired)
            stored |= former
            effects += _conversion_effects(before, after, former, converted)
        return {
            "dry_run": True,
            "effects": effects,
            "warnings": warnings,
            "risk_of_loss": risk,
            "harm": [one._replace(allowed=True).to_json() for one in harms],
            "redundancy": self._by_physical_disks(
                _redundancy(before, after, stored & before.profiles.keys(), converted), before, after
            ),
            "space": space,
        }

    def _warnings(self, changed: Placement, after: Placement, paths: DiskPaths) -> list[str]:
        """The placement `changed` becomes `after` once its data has moved."""
        before, health = self._commands.cluster.state().placement, self._heartbeats.health()
        blocked = unreachable_text(changed, health, reports_by_device(before, health), paths)
        return list(filter(None, [space_warning(before, after, health, paths).text, blocked]))

    def _by_physical_disks(self, rows: list[JsonObject], before: Placement, after: Placement) -> list[JsonObject]:
        """A device that no node has reported yet counts as a disk of its own."""
        for row in rows:
            for suffix, placement in (("", before), ("_after", after)):
                margin = row[f"hosts_may_fail{suffix}"], row[f"disks_may_fail{suffix}"]
                row[f"disks_may_fail{suffix}"] = physical_losses_survived(placement, self._heartbeats.health(), *margin)
        return rows


class _Copy:
    """app.ports.cluster.Cluster in memory, from the state of another."""

    def __init__(self, cluster: Cluster) -> None:
        self._state = cluster.state()

    def state(self) -> ClusterState:
        return self._state

    def submit(self, command: Command) -> Outcome:
        self._state, outcome = apply(self._state, command)
        return outcome

    def close(self) -> None: ...


class _UnchangedDisks:
    """DiskDirectories that are only read. New disks get ids that no other disk has."""

    def __init__(self, disks: DiskDirectories) -> None:
        self._disks = disks
        self._new: dict[str, str] = {}
        self._ids = count()

    def known(self) -> Mapping[str, str]:
        return {**self._disks.known(), **self._new}

    def check_new(self, paths: Sequence[str]) -> None:
        self._disks.check_new(paths)

    def sharing_warnings(self, paths: Sequence[str]) -> list[str]:
        return self._disks.sharing_warnings(paths)

    def identify(self, path: str) -> str:
        return self._disks.identify(path)

    def size(self, path: str) -> int:
        return self._disks.size(path)

    def prepare(self, path: str, cluster_id: str) -> PreparedDisk:
        return PreparedDisk(self.identify(path) or f"{next(self._ids):032x}", self.size(path))

    def use(self, disks: Mapping[str, str]) -> None:
        self._new |= disks

    def forget(self, path: str) -> None: ...

    def health(self, device_id: str) -> DeviceHealth:
        return self._disks.health(device_id)


def _given_up(before: Placement, after: Placement) -> list[Device]:
    return [one for n, one in before.devices.items() if n not in after.devices or is_given_up(after.devices[n])]


def _stored_profiles(report: Any) -> set[int]:
    """Numbers of the profiles that chunks on this node have."""
    ledger = {} if report is None else report.ledger
    return {int(number) for number, one in ledger.items() if one.full or one.reduced or one.critical}


def _conversion_effects(before: Placement, after: Placement, former: set[int], converted: str) -> list[str]:
    target, lines = after.profiles[after.classes[converted]], []
    for now in (before.profiles[number] for number in sorted(former - {target.number})):
        line = f"existing objects of {converted}, including locked ones, are converted from {now.text}"
        line += f" to {target.text}"
        if (hosts := host_losses_survived(after, target)) < (hosts_before := host_losses_survived(before, now)):
            line += f", and survive the loss of {n_hosts(hosts)} instead of {hosts_before}"
        elif disk_losses_survived(after, target) < disk_losses_survived(before, now):
            line += ", and survive the loss of fewer disks"
        lines.append(line)
    advice = "back up the control state as soon as the conversion has started"
    return [*lines, f"{advice}: converted objects are unreadable with a backup that lacks their profile"]


def _redundancy(before: Placement, after: Placement, stored: set[int], converted: str) -> list[JsonObject]:
    rows = [
        _row(storage_class, before.profiles[before.classes[storage_class]], after.profiles[number], (before, after))
        | {"objects": "new"}
        for storage_class, number in sorted(after.classes.items())
        if storage_class in before.classes
    ]
    for now in (before.profiles[number] for number in sorted(stored)):
        then = after.profiles[after.classes[converted]] if now.storage_class == converted else now
        rows.append(_row(now.storage_class, now, then, (before, after)) | {"objects": "stored"})
    return rows


def _row(storage_class: str, now: Profile, then: Profile, placements: tuple[Placement, Placement]) -> JsonObject:
    before, after = placements
    return {
        "storage_class": storage_class,
        "kept_as": now.text,
        "kept_as_after": then.text,
        "hosts_may_fail": host_losses_survived(before, now),
        "hosts_may_fail_after": host_losses_survived(after, then),
        "zones_may_fail": zone_losses_survived(before, now),
        "zones_may_fail_after": zone_losses_survived(after, then),
        "disks_may_fail": disk_losses_survived(before, now),
        "disks_may_fail_after": disk_losses_survived(after, then),
    }


def _moved_ratio(before: Placement, after: Placement) -> float:
    """The share of homes that differ, in the map that changes most."""
    ratios = [0.0]
    for width, groups in before.current.maps.items():
        kept = sum(len(set(homes) & set(after.current.homes(width, group))) for group, homes in enumerate(groups))
        ratios.append(1 - kept / max(1, sum(map(len, groups))) if any(groups) else 0.0)
    return max(ratios)


def _space(before: Placement, after: Placement, capacity: Capacity, working: Set[int]) -> JsonObject:
    """By the last reports of the devices; a failed one is assumed to hold its share. The bytes that move are an
    estimate: each device gets data in proportion to its size."""
    used = {number: one.used for number, one in (capacity.projected(before) | capacity.measured(IN, DRAINING)).items()}
    size = {number: capacity.size(each, number) for each in (before, after) for number in each.devices}
    serving = [number for number, device in before.devices.items() if device.state in (IN, DRAINING)]
    staying = {number: size[number] for number, one in after.devices.items() if one.state == IN}
    leaving = {n for n, device in before.devices.items() if device.state == IN} - staying.keys()
    draining = {number for number, device in after.devices.items() if device.state == DRAINING}
    coming = staying.keys() - {n for n, device in before.devices.items() if device.state == IN}
    bytes_used = sum(used.get(number, 0) for number in serving)
    total, total_after = sum(size.get(number, 0) for number in serving), sum(staying.values())
    share = bytes_used * sum(staying[number] for number in coming) // max(1, total_after)
    if not leaving and not coming:
        share = round(bytes_used * _moved_ratio(before, after))
    return {
        "bytes_to_move": sum(used.get(number, 0) for number in leaving) + share,
        "bytes_to_rebuild": sum(used.get(n, 0) for n in leaving if n not in working or n not in draining),
        "bytes_used": bytes_used,
        "bytes_total": total,
        "bytes_total_after": total_after,
        "filled_percent": bytes_used * 100 // max(1, total),
        "filled_percent_after": bytes_used * 100 // max(1, total_after),
    }
