"""Cluster status: nodes, devices, storage profiles, transitions and healing.

The status combines the control state with the nodes' last heartbeats, so parts of it are some seconds old. A cluster is
reported as healed only when there is no reason against it; the reasons are listed. See docs/reference/cluster.md.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from app.core.callbacks import always_false, empty_dict
from app.core.cluster.key_deletion import key_deletion_conditions
from app.core.health import codes
from app.core.health.causes import explain
from app.core.health.census_report import CensusReport
from app.core.health.conditions import INFO, Condition, steps_of
from app.core.health.facts import Facts
from app.core.health.next_steps import is_only_moving, with_next_steps
from app.core.health.steps import NextStep
from app.core.health.verdict import Verdict, judge
from app.core.limits import HEARTBEAT_SECONDS_MAX
from app.core.metadata_copies import MetadataCopies
from app.core.placement.capacity import Capacity
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    REPAIR,
    STANDARD,
    WAITING,
    Device,
    DeviceReport,
    HealingProgress,
    NodeHealth,
    NodeReport,
    Placement,
    Profile,
    RedundancyCounts,
)
from app.core.placement.database_report import DONOR, JOINING
from app.core.placement.group_assignment import (
    disk_losses_survived,
    host_losses_survived,
)
from app.core.placement.margins import NO_MARGIN, ZONE, Margin, smallest
from app.core.placement.savings import status_field
from app.core.placement.shared_disks import count_unverified, physical_losses_survived
from app.core.placement.upload_room import losses_with_uploads
from app.core.placement.zones import zones_in_service
from app.ports.cluster import Cluster, HeartbeatClient
from app.services.cluster.availability import drives_of, probed_quorum_conditions, quorum_conditions, upload_devices
from app.services.cluster.census_exchange import result_of
from app.services.cluster.conditions import (
    disk_down,
    is_reported_by,
    node_conditions,
    redundancy_conditions,
    repair_conditions,
    space_conditions,
)
from app.services.cluster.database_gauges import database_gauges
from app.services.cluster.last_copies import classes_on_devices
from app.services.cluster.long_outages import weak_object_conditions
from app.services.cluster.metadata_status import (
    MetadataStatus,
    cluster_metadata_conditions,
    metadata_of_cluster,
    metadata_of_server,
    server_metadata_conditions,
)
from app.services.cluster.moves import DiskPaths, blocked_moves, conversion_conditions
from app.services.cluster.node_encryption import node_tls_conditions, node_tls_status
from app.services.cluster.node_steps import with_node_steps
from app.services.cluster.profile_advice import ProfileAdvice
from app.services.cluster.profile_shortfalls import profile_shortfall
from app.services.cluster.redundancy_history import FULL, LEVELS, LOST, UNKNOWN, RedundancyHistory
from app.services.cluster.redundancy_levels import (
    DeviceFacts,
    Redundancy,
    has_unreachable_group,
    layout_margin,
    redundancy_of,
    sum_ledgers,
)
from app.services.cluster.rollout import Releases, describe_mixed, node_releases, release_text
from app.services.cluster.space_status import SpaceStatus
from app.services.cluster.status_facts import StatusInputs, facts_of
from app.services.cluster.transition_status import TransitionStatus
from app.services.cluster.zone_status import (
    NodeZones,
    ZoneSpread,
    component_spreads,
    component_zone_conditions,
    layout_zone_conditions,
    zone_summary,
)

if TYPE_CHECKING:  # a single server never needs these modules
    from app.services.cluster.outage import ProbedMachines

JsonObject = dict[str, Any]
Labels = tuple[tuple[str, str], ...]
_NODE_STATUS = _UP, _DOWN, _UNKNOWN = "up", "down", "unknown"
_UNHEARD_MS_MAX = 1000 * HEARTBEAT_SECONDS_MAX
_EVERYTHING = "all"  # the subject of the history that stands for all profiles
_REDUNDANCY = ("full", "reduced", "critical", "lost", "unswept")


class ClusterStatus:
    """The status of the cluster, as values for JSON and as metrics. Only `verdict` can block."""

    def __init__(
        self,
        cluster: Cluster,
        heartbeats: HeartbeatClient,
        now_ms: Callable[[], int],
        managers: Callable[[], Releases] = empty_dict,
        history: RedundancyHistory | None = None,
        copies: Callable[[], MetadataCopies] | None = None,
    ) -> None:
        """Set the sources of the status.

        `managers`: the releases of the managers, which send no heartbeats. `history`: fed by `observe`.
        `copies`: of the database of a single machine; None in a cluster.
        """
        self._cluster = cluster
        self._heartbeats = heartbeats
        self._now_ms = now_ms
        self._managers = managers
        self._copies = copies
        self.is_converting: Callable[[], bool] = always_false
        """Whether a server's objects from before it had devices may still be only in its data directory."""
        self.verdict: Callable[[], Verdict] = lambda: judge(self.conditions())
        """The verdict that the summary shows. A process replaces it with that of its health registry."""
        self.machines: Callable[[], JsonObject] = empty_dict
        """The fields that the summary has in a cluster that `zapfs node` runs."""
        self.probed: Callable[[], ProbedMachines | None] = lambda: None
        """What a manager of such a cluster has found out by itself during an outage."""
        self.disk_paths: Callable[[], DiskPaths] = empty_dict
        self._space = SpaceStatus(is_cluster=copies is None)
        self._advice = ProfileAdvice(is_cluster=copies is None)
        self._stored: set[int] = set()  # profiles that had chunks when they could last be counted
        self.history = history or RedundancyHistory(now_ms)
        self._transition = TransitionStatus()
        self._waits_for_space = False  # when the conditions were last collected
        self._warned: tuple[Placement | None, list[Condition]] = None, []
        self._stranded: tuple[object, list[str]] = None, []
        self._unheard: dict[str, int] = {}  # file host -> since when the managers' leader has not heard of it
        self._gateways_unheard_ms: int | None = None  # since when it has heard of no gateway
        self._survived: tuple[Placement | None, dict[int, tuple[int, int]]] = None, {}
        self._survived_now: tuple[Placement | None, set[int], dict[int, Margin]] = None, set(), {}
        self._zones_warned: tuple[Placement | None, list[Condition]] = None, []

    def summary(self) -> JsonObject:
        """An overview of everything. `healed`: every placement group was compared and is full, on devices that are
        up, no transition is in flight, and the census confirms that no object is missing."""
        verdict = self.verdict()
        state, health = self._cluster.state(), self._heartbeats.health()
        placement = state.placement
        reasons = [
            *_reasons_not_healed(placement, health),
            *(one.message for one in self._census().conditions() if one.severity != INFO),
            *([codes.CONVERTING.summary] if self.is_converting() else []),
        ]
        releases = node_releases(placement, health, self._managers())
        metadata = self.metadata()
        node_tls = node_tls_status(placement, health)
        *moving, scrub = (_work(placement, health, kind) for kind in ("repair", "rebalance", "scrub"))
        is_stopped = self._is_blocked(placement, health) or bool(self._device_facts(placement, health).down)
        moving = [one | {"eta_s": None} if one["waiting"] and (is_stopped or one["paused"]) else one for one in moving]
        blocked_by = [one.message for one in self._blocked_moves(placement)]
        blocked_by += ["the move of data waits for space"] if self._waits_for_space and not blocked_by else []
        return {
            "cluster_id": state.cluster_id,
            "version": state.version,
            "epoch": placement.current.epoch,
            "healed": not reasons,
            "not_healed_because": reasons,
            "health": verdict.as_json(),
            "warnings": list(dict.fromkeys([*metadata.problems, *verdict.warnings])),
            "metadata": metadata.as_json(),
            "releases": {node_id: release_text(release) for node_id, release in releases.items()},
            "formats": state.written_formats,
            **({} if self._copies else {"node_tls": node_tls, "savings": _newest_savings(health)}),
            **({} if self._copies else {"space": _space(health), "zones": self.zones()}),
            "nodes": {node_id: _node_status(health.get(node_id)) for node_id in sorted({*placement.nodes, *health})},
            "devices": _devices_summed(placement, health) | self.capacity(),
            "conversions": self.conversions(),
            "redundancy": self.redundancy(),
            "transition": self._transition.report(placement, self._now_ms(), blocked_by, moving),
            "profiles": self.profiles(),
            "work": [*moving, scrub],
            **self.machines(),
        }

    def capacity(self) -> JsonObject:
        """The usable capacity, and the fullest device."""
        return Capacity(self._cluster.state().placement, self._heartbeats.health()).summary()

    def conversions(self) -> list[JsonObject]:
        """The latest conversion of each storage class."""
        return [asdict(one) for one in self._cluster.state().placement.conversions]

    def _blocked_moves(self, placement: Placement) -> list[Condition]:
        if not placement.pending:
            return []
        health = self._heartbeats.health()
        return list(blocked_moves(placement, health, reports_by_device(placement, health), self.disk_paths()))

    def _is_blocked(self, placement: Placement, health: Mapping[str, NodeHealth]) -> bool:
        """Whether a device prevents the end of the transition or, without one, cannot take its missing fragments."""
        if self._waits_for_space:
            return True
        if placement.pending:
            return bool(self._blocked_moves(placement))
        return any(drive.up and not drive.takes_data for drive in drives_of(placement, health).values())

    def is_healed(self) -> bool:
        """Whether everything is known to be fully redundant."""
        reasons = _reasons_not_healed(self._cluster.state().placement, self._heartbeats.health())
        return not (any(reasons) or self.is_converting())

    def observe(self, *, is_current: bool = True) -> None:
        """Remember since when the redundancy is not full. To be called every few seconds. Unless the heartbeats are
        current, a missing one says nothing about its node."""
        nodes, health = self._cluster.state().placement.nodes, self._heartbeats.health()
        self._unheard = {
            one: self._unheard.get(one, self._now_ms()) for one in nodes.keys() - health.keys() if is_current
        }
        has_gateway = any(node.report and node.report.role == "metadata" for node in health.values())
        if has_gateway or not is_current:
            self._gateways_unheard_ms = None
        elif self._gateways_unheard_ms is None:
            self._gateways_unheard_ms = self._now_ms()
        self.history.observe({subject: (one.level, one.waiting) for subject, one in self._levels().items()})

    def metadata(self) -> MetadataStatus:
        """Where the database is, whether it works, and how many failures it and the control state survive."""
        if self._copies is not None:
            return metadata_of_server(self._copies())
        state, health = self._cluster.state(), self._heartbeats.health()
        return metadata_of_cluster(state, health, self._now_ms(), is_serving=self._is_serving())

    def _is_serving(self) -> bool | None:
        """None if the heartbeats decide. A new leader knows only the gateways that are running; but a cluster that is
        bound to a database has had one."""
        if probed := self.probed():
            return probed.is_serving
        since_ms = self._gateways_unheard_ms
        is_silent = since_ms is not None and self._now_ms() - since_ms > _UNHEARD_MS_MAX
        return False if is_silent and self._cluster.state().database_id else None

    def redundancy(self) -> JsonObject:
        """Of everything, and of each profile that has chunks or is in force: `level` (redundancy_history.py), since
        when, how much is restored, when that is done; and how many more hosts or disks may fail at once. These numbers
        are 0 unless `may_fail_known`.

        Those of everything include the metadata; `data_hosts_may_fail` and `data_disks_may_fail` do not."""
        placement, health, report = self._cluster.state().placement, self._heartbeats.health(), {}
        for subject, (level, waiting, margin) in self._levels().items():
            hosts, devices, _ = margin or NO_MARGIN
            disks = physical_losses_survived(placement, health, hosts, devices)
            may_fail = {"hosts_may_fail": hosts, "disks_may_fail": disks, "may_fail_known": margin is not None}
            may_fail["devices_may_fail"] = devices  # of the object data, whichever disks they share
            report[subject] = {"level": level, **self.history.progress(subject, level, waiting), **may_fail}
        rows = [
            {
                "number": number,
                "storage_class": one.storage_class,
                "kept_as": one.text,
                **report[str(number)],
            }
            for number, one in sorted(placement.profiles.items())
            if str(number) in report
        ]
        whole, survived = report[_EVERYTHING], self.metadata().losses_survived
        for name in ("hosts_may_fail", "disks_may_fail"):
            whole |= {f"data_{name}": whole[name], name: min(whole[name], survived)}
        return {**whole, "unverified_disks": count_unverified(placement, health), "profiles": rows}

    def zones(self) -> JsonObject:
        """The zones of a cluster, and how many more of them may fail at once."""
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        margin = self._levels()[_EVERYTHING].margin
        reads = margin.zones if margin else None if len(zones_in_service(placement)) > 1 else 0
        devices = upload_devices(placement, drives_of(placement, health))
        in_force = (placement.profiles[number] for number in placement.classes.values())
        writes = min((losses_with_uploads(placement, profile, *devices, ZONE) for profile in in_force), default=0)
        return zone_summary(placement, reads, writes, self._spreads())

    def _spreads(self) -> dict[str, ZoneSpread]:
        return component_spreads(self._cluster.state(), self._heartbeats.health(), self._managers(), self.metadata())

    def _census(self) -> CensusReport:
        found = result_of(self._cluster.state(), self._heartbeats.health())
        return CensusReport() if found is None else found

    def _levels(self) -> dict[str, Redundancy]:
        """By profile number, and for everything, which includes the objects that no device lists."""
        levels, census = self._swept_levels(), self._census()
        if census.loss:
            levels[_EVERYTHING] = Redundancy(LOST, 0, NO_MARGIN)
        elif census.unconfirmed and levels[_EVERYTHING].level == FULL:
            levels[_EVERYTHING] = levels[_EVERYTHING]._replace(level=UNKNOWN)
        is_confirmed = census.basis and not census.unconfirmed
        if not is_confirmed and levels[_EVERYTHING].margin != NO_MARGIN and self._stranded_classes():
            levels[_EVERYTHING] = levels[_EVERYTHING]._replace(margin=None)
        return levels

    def _swept_levels(self) -> dict[str, Redundancy]:
        """As `_levels`, from the reports of the devices alone."""
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        facts, healed = self._device_facts(placement, health), self.is_healed()
        down, found = {device.number for device in facts.down}, {}
        for number, layout in self._losses_survived(placement).items():
            counts = _sum_ledgers(placement, health, number)
            if number not in placement.classes.values() and not any(getattr(counts, name) for name in _REDUNDANCY):
                continue
            if any(getattr(counts, name) for name in _REDUNDANCY[:-1]):
                self._stored.add(number)
            elif healed:
                self._stored.discard(number)
            is_exceeded = number in self._stored and len(down) > layout[1]
            if is_exceeded and has_unreachable_group(placement, placement.profiles[number], down):
                counts = replace(counts, unreadable=max(1, counts.unreadable))
            settled = healed or (facts.reported and not (counts.unswept or placement.previous))
            margin = self._layout_margins(placement, down)[number]
            found[str(number)] = redundancy_of(counts, margin, facts, settled=settled)
        level = min((one.level for one in found.values()), key=LEVELS.index, default=UNKNOWN)
        margins = [NO_MARGIN] if self.is_converting() else [one.margin for one in found.values()]
        least = smallest(margins) if None not in margins or NO_MARGIN in margins else None
        waiting = sum(one.waiting for one in found.values() if (one.level == UNKNOWN) == (level == UNKNOWN))
        level = UNKNOWN if level == FULL and not healed else level
        return {**found, _EVERYTHING: Redundancy(level, 0 if level == LOST else waiting, least)}

    def _silent_hosts(self, health: Mapping[str, NodeHealth]) -> set[str]:
        """The file hosts that were already down when the current leader was elected."""
        now_ms = self._now_ms()
        return {one for one, since_ms in self._unheard.items() if now_ms - since_ms > _UNHEARD_MS_MAX} - health.keys()

    def _with_silent_hosts(self, health: Mapping[str, NodeHealth]) -> dict[str, NodeHealth]:
        return {**{name: NodeHealth(name, False, 0) for name in self._silent_hosts(health)}, **health}

    def _device_facts(self, placement: Placement, health: Mapping[str, NodeHealth]) -> DeviceFacts:
        down = _down_devices(placement, health, self._silent_hosts(health))
        inside = [device for device in placement.devices.values() if device.state == IN]
        current = [one for one in _up_reports(placement, health) if one.epoch == placement.current.epoch]
        heard = {device.number for device in down} | {each.number for one in current for each in one.devices}
        return DeviceFacts(
            down,
            reported=all(device.number in heard for device in inside),
            by_hosts=len({device.node_id for device in inside}) > 1,
            repairing=not (placement.heal_settings(REPAIR).paused or self._is_blocked(placement, health)),
        )

    def _losses_survived(self, placement: Placement) -> dict[int, tuple[int, int]]:
        """(hosts, disks) that may fail while all devices work, by profile. Cheap while the placement does not
        change."""
        if self._survived[0] is not placement:
            found = {
                number: (host_losses_survived(placement, profile), disk_losses_survived(placement, profile))
                for number, profile in placement.profiles.items()
                if number not in placement.retired
            }
            self._survived = placement, found
        return self._survived[1]

    def _layout_margins(self, placement: Placement, down: set[int]) -> dict[int, Margin]:
        """Of full chunks by profile, while these devices are down. Cheap while neither they nor the placement
        change."""
        if self._survived_now[0] is not placement or self._survived_now[1] != down:
            found = {
                number: layout_margin(placement, placement.profiles[number], survived, down)
                for number, survived in self._losses_survived(placement).items()
            }
            self._survived_now = placement, down, found
        return self._survived_now[2]

    def conditions(self, of_disks: Iterable[Condition] = ()) -> Iterator[Condition]:
        """The conditions of the devices, the redundancy and the database; in a cluster also those of all nodes.

        `of_disks`: what a server has found out about its disks."""
        found = [*self._conditions(), *of_disks]
        facts = self.facts(found)
        self._waits_for_space = facts.waits_for_space
        return with_next_steps(with_node_steps(found, self._cluster.state()), facts)

    def next_steps(self) -> list[NextStep]:
        """The chosen steps of all conditions, those of the causes first. A server's disks count as last reported."""
        disks = self.facts().disks if self._copies else ()
        of_disks = [disk_down(disk.name, _DOWN) for disk in disks if disk.is_down]
        of_disks += [codes.DISK_FULL(subject=disk.name) for disk in disks if disk.is_full]
        findings = explain(judge(self.conditions(of_disks)).conditions)
        return list(dict.fromkeys(step for one in findings for step in steps_of(one.condition)))

    def facts(self, conditions: Sequence[Condition] = ()) -> Facts:
        """What decides the next steps. See `facts_of` for `conditions`."""
        state, health, probed = self._cluster.state(), self._heartbeats.health(), self.probed()
        members = () if self._copies else self.metadata().members
        seen = StatusInputs(
            state,
            self._with_silent_hosts(health),
            reports_by_device(state.placement, health),
            self._now_ms(),
            paths=self.disk_paths() if self._copies else None,
            copying_members=tuple(one.address for one in members if one.state in (DONOR, JOINING)),
            outage=probed.outage() if probed else None,
            responding=tuple(one.name for one in state.roster.machines if probed and probed.has_responded(one)),
        )
        return facts_of(seen, conditions)

    def _conditions(self) -> Iterator[Condition]:
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        level, _, margin = self._swept_levels()[_EVERYTHING]
        disks_may_fail = margin.disks if margin else 0
        if not placement.current.epoch:
            yield codes.NO_DEVICES()
        is_rebuilding = self._waits_for_space or any(device.state == OUT for device in placement.devices.values())
        is_moving = bool(placement.pending) and not is_rebuilding and is_only_moving(self.facts())
        yield from redundancy_conditions(level, disks_may_fail, is_moving=is_moving)
        if (probed := self.probed()) and not probed.has_leader:
            yield from probed_quorum_conditions(placement, probed.nodes, probed.intact_hosts)
        else:
            yield from quorum_conditions(placement, self._with_silent_hosts(health), is_cluster=self._copies is None)
        if self._copies is None:  # a server has one host, and lowers its write quorum
            yield from self.layout_conditions()
        if result_of(self._cluster.state(), health) is None:
            yield from self._stranded_conditions()
        yield from repair_conditions(placement)
        yield from self._blocked_moves(placement)
        down = {device.number for device in _down_devices(placement, health, self._silent_hosts(health))}
        yield from self._space.conditions(placement, health, down, self.disk_paths())
        yield from conversion_conditions(placement)
        yield from self._advice.conditions(placement, health)
        if self.is_converting():
            yield codes.CONVERTING()
        if self._copies is None:
            yield from self._cluster_conditions(placement, health)
        else:
            yield from server_metadata_conditions(self.metadata(), needs_standby=disks_may_fail > 0)

    def _cluster_conditions(self, placement: Placement, health: Mapping[str, NodeHealth]) -> Iterator[Condition]:
        now_ms, managers = self._now_ms(), self._managers()
        if probed := self.probed():
            yield from probed.conditions()
        yield from cluster_metadata_conditions(self.metadata(), now_ms, is_probed=probed is not None)
        if self._zones_warned[0] is not placement:
            self._zones_warned = placement, list(layout_zone_conditions(placement))
        yield from self._zones_warned[1]
        yield from weak_object_conditions(self._cluster.state(), health)
        yield from component_zone_conditions(placement, self._spreads())
        yield from node_conditions(placement, self._with_silent_hosts(health), managers, now_ms)
        if found := result_of(self._cluster.state(), health):
            yield from found.conditions()
        yield from codes.MIXED_RELEASES.each([describe_mixed(node_releases(placement, health, managers))])
        yield from node_tls_conditions(node_tls_status(placement, health))
        yield from key_deletion_conditions(self._cluster.state(), now_ms)
        reports = reports_by_device(placement, health)
        for device in _down_devices(placement, health, set()):
            if health[device.node_id].up:
                report = reports[device.number]
                down = disk_down(f"{device.node_id}/device-{device.number}", report.status, report.recovery)
                if not is_reported_by(health[device.node_id], down):
                    yield down
        for drive in drives_of(placement, health).values():
            yield from space_conditions(drive.name, drive.bytes_total, drive.bytes_free)

    def _stranded_classes(self) -> list[str]:
        """Sweeps do not see chunks that exist only on devices that are out; the census does. Cheap within one epoch."""
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        absent = {number for number, device in placement.devices.items() if device.silent}
        if absent:
            absent.update(device.number for device in _down_devices(placement, health, self._silent_hosts(health)))
        inputs = placement.current.epoch, placement.devices, placement.profiles_in_use(), absent
        if self._stranded[0] != inputs:
            self._stranded = inputs, classes_on_devices(placement, absent)
        return self._stranded[1]

    def _stranded_conditions(self) -> Iterator[Condition]:
        """Gateways before 0.4.0 have no census."""
        for name in self._stranded_classes():
            yield codes.OBJECTS_UNCONFIRMED(f"objects of {name} may exist only on unreachable devices", subject=name)

    def layout_conditions(self) -> list[Condition]:
        """Report reduced redundancy of new objects. Cheap while the placement does not change."""
        state = self._cluster.state()
        placement = state.placement
        if self._warned[0] is not placement:
            replaced = {number for machine in state.roster.machines for number in machine.former_devices}
            self._warned = placement, codes.LAYOUT_DEGRADED.each(_layout_shortfalls(placement, replaced))
        return self._warned[1]

    def gauges(self) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
        """Return `summary` as metrics: name -> (help, value, or values by labels)."""
        placement, health, summary = self._cluster.state().placement, self._heartbeats.health(), self.summary()
        nodes, capacity = Counter(summary["nodes"].values()), summary["devices"]
        return {
            "zapfs_cluster_healed": ("1 when every chunk is known to be fully redundant.", float(summary["healed"])),
            **_profile_gauges(placement, summary["profiles"]),
            **safety_gauges(summary["redundancy"]["level"], summary["metadata"]),
            **({} if self._copies else _cluster_gauges(summary, health)),
            **({} if self._copies else database_gauges(self.metadata(), self._now_ms())),
            "zapfs_cluster_groups_to_move": (
                "Placement groups moving to other devices.",
                float(sum(map(len, placement.pending.values()))),
            ),
            "zapfs_cluster_nodes": (
                "File hosts and gateways by status: up, down, unknown.",
                {(("status", status),): float(nodes[status]) for status in _NODE_STATUS},
            ),
            "zapfs_cluster_release": (
                "1 for each node and the release that it runs.",
                {(("node_id", node_id), ("release", text)): 1.0 for node_id, text in summary["releases"].items()},
            ),
            "zapfs_cluster_devices": (
                "Devices by state in the placement and by status.",
                _device_counts(placement, health),
            ),
            "zapfs_cluster_size_bytes": ("Capacity of the devices in service.", float(capacity["bytes_total"])),
            "zapfs_cluster_free_bytes": ("Free bytes on the devices in service.", float(capacity["bytes_free"])),
            **_capacity_gauges(capacity),
            "zapfs_cluster_warnings": ("Warnings in the cluster's status.", float(len(summary["warnings"]))),
            **_work_gauges(summary["work"]),
            "zapfs_cluster_scrubbed_timestamp_seconds": (
                "Time since which all data has been verified; 0 while some data has never been verified.",
                min((r.verified_ms for one in _up_reports(placement, health) for r in one.ledger.values()), default=0)
                / 1000,
            ),
        }

    def nodes(self) -> list[JsonObject]:
        """A row for each file host, and for each gateway with a heartbeat. `up`: None when the managers' leader has
        had no heartbeat of the node yet, as for a moment after each election."""
        placement, health, now_ms = self._cluster.state().placement, self._heartbeats.health(), self._now_ms()
        gateway_zones = NodeZones(self._cluster.state(), health, {}).gateways
        rows = []
        for node_id in sorted({*placement.nodes, *health}):
            node, node_health = placement.nodes.get(node_id), health.get(node_id)
            report = None if node_health is None else node_health.report
            rows.append(
                {
                    "node_id": node_id,
                    "role": "file" if node is not None else "" if report is None else report.role,
                    "up": None if node_health is None else node_health.up,
                    "heard_s_ago": None if node_health is None else max(0, now_ms - node_health.seen_ms) // 1000,
                    "address": node.address if node is not None else "" if report is None else report.address,
                    "zone": gateway_zones.get(node_id, "") if node is None else node.zone,
                    "epoch": None if report is None else report.epoch,
                    "devices": [d.number for d in placement.devices.values() if d.node_id == node_id],
                    "release": release_text(None if node_health is None else node_health.release),
                    "unready": report.unready if report is not None and node_health and node_health.up else "",
                }
            )
        return rows

    def devices(self) -> list[JsonObject]:
        """A row for each device. `groups`: the number of placement groups that it is a home of, over all widths."""
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        reports = reports_by_device(placement, health)
        places = Counter(n for groups in placement.current.maps.values() for homes in groups for n in homes)
        rows = []
        for number, device in sorted(placement.devices.items()):
            report = reports.get(number)
            rows.append(
                {
                    "number": number,
                    "node_id": device.node_id,
                    "state": device.state + (" (silent)" if device.silent else ""),
                    "status": _device_status(device, health, report),
                    "bytes_total": device.capacity_bytes if report is None else report.bytes_total,
                    "bytes_free": None if report is None else report.bytes_free,
                    "filled_percent": None
                    if report is None
                    else _percent(report.bytes_total - report.bytes_free, report.bytes_total),
                    "fragments": None if report is None else report.fragments,
                    "errors": None if report is None else report.errors,
                    "groups": places[number],
                    "device_id": device.device_id,
                }
            )
        return rows

    def profiles(self) -> list[JsonObject]:
        """A row for each profile ever defined, with its blobs by redundancy. `in_force`: new objects of its storage
        class use it."""
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        return [
            {
                "number": number,
                "storage_class": profile.storage_class,
                "in_force": placement.classes.get(profile.storage_class) == number,
                "automatic": placement.automatic and profile.storage_class == "STANDARD",
                "redundancy": profile.text,
                "compression": profile.compression,
                "inline_bytes": profile.inline_bytes,
                **{k: v for k, v in asdict(_sum_ledgers(placement, health, number)).items() if k != "dependence"},
                "retired": number in placement.retired,
            }
            for number, profile in sorted(placement.profiles.items())
        ]

    def profile_suggestions(self) -> JsonObject:
        """The profiles that suit the devices; see ProfileAdvice.report. Not for polling."""
        return self._advice.report(self._cluster.state(), self._heartbeats.health())

    def layout(self) -> JsonObject:
        """The placement maps: the home devices of every group."""
        placement = self._cluster.state().placement
        previous = placement.previous
        return {
            "epoch": placement.current.epoch,
            "groups": placement.groups,
            "maps": {str(width): groups for width, groups in placement.current.maps.items()},
            "previous_epoch": None if previous is None else previous.epoch,
            "previous_maps": {} if previous is None else {str(w): groups for w, groups in previous.maps.items()},
            "pending": {str(width): sorted(groups) for width, groups in placement.pending.items()},
        }


def n_hosts(count: int) -> str:
    return f"{count or 'no'} host{'' if count <= 1 else 's'}"


def _layout_shortfalls(placement: Placement, replaced: set[int]) -> Iterator[str]:
    """Report what the layout lacks. `replaced`: the devices of replaced machines, which cannot return."""
    inside = [device for device in placement.devices.values() if device.state == IN]
    hosts = len({device.node_id for device in inside})
    for _, number in sorted(placement.classes.items()):
        yield from filter(None, [profile_shortfall(placement, placement.profiles[number])])
    standard = placement.profile_for(STANDARD)
    if placement.automatic and standard is not None:
        widest = max((p for p in placement.profiles.values() if p.storage_class == STANDARD), key=lambda p: p.width)
        if widest.width > standard.width:
            now, before = standard.text, widest.text
            yield f"new objects of STANDARD are stored as {now} instead of {before}, with {n_hosts(hosts)} in service"
    awaited = (device for device in placement.devices.values() if device.silent and device.number not in replaced)
    silent = len({device.node_id for device in awaited})
    if silent:
        yield (
            f"{n_hosts(silent)} unreachable for too long: the affected devices are marked out until heartbeats resume"
        )


def _labels_of(profile: Profile) -> Labels:
    return ("storage_class", profile.storage_class), ("profile", profile.text)


def _profile_gauges(
    placement: Placement, rows: list[JsonObject]
) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    chunks: Counter[Labels] = Counter()
    for row in rows:
        for level in _REDUNDANCY[:-1]:
            chunks[*_labels_of(placement.profiles[row["number"]]), ("redundancy", level)] += row[level]
    in_force = [placement.profiles[number] for number in placement.classes.values()]
    return {
        "zapfs_cluster_chunks": ("Chunks by profile and redundancy: full, reduced, critical, lost.", dict(chunks)),
        "zapfs_cluster_groups_to_compare": (
            "Placement groups whose redundancy is not known yet.",
            float(sum(row["unswept"] for row in rows)),
        ),
        "zapfs_cluster_host_losses_survived": (
            "Hosts that can fail simultaneously without losing new objects, by storage class.",
            {_labels_of(profile): float(host_losses_survived(placement, profile)) for profile in in_force},
        ),
    }


def safety_gauges(level: str, metadata: JsonObject) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    """Metrics that every server and manager has. `metadata`: MetadataStatus.as_json."""
    return {
        "zapfs_redundancy": (
            "1 for the level of redundancy that the status shows: full, unknown, reduced, critical, lost.",
            {(("level", name),): float(name == level) for name in LEVELS},
        ),
        "zapfs_metadata_losses_survived": (
            "Disks of a server, or hosts of a cluster, that can fail without losing the database or the control state.",
            float(metadata["losses_survived"]),
        ),
        "zapfs_metadata_problems": (
            "Database problems that the status shows, and reasons why gateways cannot serve requests.",
            float(len(metadata["problems"])),
        ),
    }


def _cluster_gauges(
    summary: JsonObject, health: Mapping[str, NodeHealth]
) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    unready = sum(bool(one.up and one.report and one.report.unready) for one in health.values())
    return {
        "zapfs_host_losses_survived": (
            "Hosts that can fail simultaneously without losing an object, the database or the control state; 0 while "
            "unknown.",
            float(summary["redundancy"]["hosts_may_fail"]),
        ),
        "zapfs_zone_losses_survived": (
            "Zones that can fail simultaneously, for reads, writes and each component; 0 while unknown.",
            {(("scope", scope),): float(count or 0) for scope, count in summary["zones"]["may_fail"].items()},
        ),
        "zapfs_cluster_gateways_unready": ("Gateways that are up but cannot serve requests.", float(unready)),
    }


def _capacity_gauges(capacity: JsonObject) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    return {
        "zapfs_cluster_usable_bytes": ("Object data that the devices can hold.", float(capacity["bytes_usable"])),
        "zapfs_cluster_usable_free_bytes": (
            "Object data that can be added before the first device is full.",
            float(capacity["bytes_usable_free"]),
        ),
        "zapfs_cluster_fullest_device_ratio": ("Used share of the fullest device.", capacity["fullest_percent"] / 100),
    }


def _work_gauges(rows: list[JsonObject]) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    texts = {
        "waiting": ("waiting", "Fragments waiting for healing, by kind."),
        "bytes_per_s": ("bytes_per_second", "The rate of healing, by kind."),
        "errors": ("errors", "Fragments found damaged or unreadable since the hosts started, by kind of healing."),
    }
    return {
        f"zapfs_cluster_healing_{name}": (text, {(("kind", row["kind"]),): float(row[column]) for row in rows})
        for column, (name, text) in texts.items()
    }


def _device_counts(placement: Placement, health: Mapping[str, NodeHealth]) -> dict[Labels, float]:
    reports = reports_by_device(placement, health)
    counts = Counter((d.state, _device_status(d, health, reports.get(n))) for n, d in placement.devices.items())
    return {(("state", state), ("status", status)): float(count) for (state, status), count in counts.items()}


def _space(health: Mapping[str, NodeHealth]) -> JsonObject | None:
    """From the gateway that reaches the most devices."""
    measured = [
        node.report.space for _, node in sorted(health.items()) if node.up and node.report and node.report.space
    ]
    return asdict(min(measured, key=lambda space: space.unreachable_devices)) if measured else None


def _newest_savings(health: Mapping[str, NodeHealth]) -> JsonObject | None:
    measured = [node.report.savings for node in health.values() if node.report and node.report.savings]
    return status_field(max(measured, key=lambda savings: savings.measured_ms, default=None))


def _up_reports(placement: Placement, health: Mapping[str, NodeHealth]) -> list[NodeReport]:
    """The newest report of each file host that is up. Groups that a host led before it went down are reported by
    others."""
    return [
        one.report for one in health.values() if one.up and one.report is not None and one.node_id in placement.nodes
    ]


def reports_by_device(placement: Placement, health: Mapping[str, NodeHealth]) -> dict[int, DeviceReport]:
    """A device that was removed from its host's settings is down. That is known once the host omits it from a report
    for an epoch that uses the device."""
    nodes = {node_id: one.report for node_id, one in health.items() if one.report is not None}
    reports = {each.number: each for report in nodes.values() for each in report.devices}
    for number, device in placement.devices.items():
        report = nodes.get(device.node_id)
        if number not in reports and report is not None and _is_home(placement, number, report.epoch):
            reports[number] = DeviceReport(number, _DOWN, 0, 0, 0)
    return reports


def _is_home(placement: Placement, number: int, epoch: int) -> bool:
    """Whether the device is a home of a group in a layout that a node at `epoch` knows."""
    layouts = [one for one in (placement.current, placement.previous) if one is not None and one.epoch <= epoch]
    return any(number in homes for one in layouts for groups in one.maps.values() for homes in groups)


def _node_status(health: NodeHealth | None) -> str:
    if health is None:
        return _UNKNOWN  # heartbeats are in the leader's memory only, and a new leader has none yet
    return _UP if health.up else _DOWN


def _device_status(device: Device, health: Mapping[str, NodeHealth], report: DeviceReport | None) -> str:
    status = _node_status(health.get(device.node_id))
    if status != _UP:
        return status
    return _UNKNOWN if report is None else report.status


def _down_devices(placement: Placement, health: Mapping[str, NodeHealth], silent: set[str]) -> list[Device]:
    """Devices that are in and known not to work. `silent`: hosts that a new leader has not heard of for long."""
    reports = reports_by_device(placement, health)
    return [
        device
        for number, device in placement.devices.items()
        if device.state == IN
        and (device.node_id in silent or _device_status(device, health, reports.get(number)) not in (_UP, _UNKNOWN))
    ]


def _percent(part: int, total: int) -> int:
    return part * 100 // max(1, total)


def _sum_ledgers(placement: Placement, health: Mapping[str, NodeHealth], number: int) -> RedundancyCounts:
    """The blobs of profile `number` by redundancy, over all file hosts that are up."""
    counts = [report.ledger.get(str(number), RedundancyCounts()) for report in _up_reports(placement, health)]
    return sum_ledgers(placement, placement.profiles[number], counts)


def _reasons_not_healed(placement: Placement, health: Mapping[str, NodeHealth]) -> Iterator[str]:
    """Why the cluster is not reported as healed, a line for each reason."""
    if not placement.current.epoch:
        yield "no device has been added yet"
    if placement.previous is not None or placement.staged:
        yield "a transition is in progress"
    reports, device_reports = _up_reports(placement, health), reports_by_device(placement, health)
    for node_id in sorted({device.node_id for device in placement.devices.values() if device.state == IN}):
        report = next((one for one in reports if one.node_id == node_id), None)
        if report is None:
            yield f"node {node_id} is {_node_status(health.get(node_id))}"
        elif report.epoch != placement.current.epoch:
            yield f"node {node_id} has not reported epoch {placement.current.epoch} yet"
    for number, device in sorted(placement.devices.items()):
        status = _device_status(device, health, device_reports.get(number))
        is_node_up = _node_status(health.get(device.node_id)) == _UP
        if device.state == IN and is_node_up and status != _UP:
            yield f"device {number} is {status}"
    for number in sorted(placement.profiles):
        ledger = _sum_ledgers(placement, health, number)
        for level in _REDUNDANCY[1:]:
            if count := getattr(ledger, level):
                yield f"profile {number}: {count} {'groups' if level == 'unswept' else 'blobs'} {level}"


def _devices_summed(placement: Placement, health: Mapping[str, NodeHealth]) -> JsonObject:
    states = Counter(device.state for device in placement.devices.values())
    reports = reports_by_device(placement, health)
    serving = [reports[n] for n, d in placement.devices.items() if d.state in (IN, DRAINING) and n in reports]
    total, free = sum(one.bytes_total for one in serving), sum(one.bytes_free for one in serving)
    return {
        **{state: states[state] for state in (IN, WAITING, DRAINING, OUT)},
        "bytes_total": total,
        "bytes_free": free,
        "filled_percent": _percent(total - free, total),
    }


def _work(placement: Placement, health: Mapping[str, NodeHealth], kind: str) -> JsonObject:
    """The progress of one kind of healing, over all nodes. `eta_s` assumes that waiting fragments have the average size
    of stored ones."""
    reports = _up_reports(placement, health)
    progress = [each for report in reports for each in report.work if each.kind == kind]
    total = HealingProgress(
        kind, *(sum(getattr(one, name) for one in progress) for name in ("done", "waiting", "bytes_per_s", "errors"))
    )
    devices = [each for report in reports for each in report.devices]
    stored = sum(each.bytes_total - each.bytes_free for each in devices)
    mean = stored // max(1, sum(each.fragments for each in devices))
    settings = placement.heal_settings(kind)
    eta_s = 0 if not total.waiting else total.waiting * mean // total.bytes_per_s if total.bytes_per_s else None
    return {
        **asdict(total),
        "eta_s": eta_s,
        "limit_bytes_per_s": settings.bytes_per_s or None,
        "paused": settings.paused,
    }
