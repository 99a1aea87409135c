"""Builds the agent process of a file host: registers the host and its devices, sends heartbeats, and repairs data."""

import os
from collections.abc import Callable, Iterator, Mapping, Sized
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Final

from app.adapters.cluster.client import RemoteCluster
from app.adapters.storage.device import IsolatedDevice
from app.api.admin.probes import MetricsAccess, ProbeApplication
from app.config.values import Bind
from app.core import limits
from app.core.cluster.commands import RegisterNode
from app.core.errors import StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import DEVICES, judge
from app.core.placement.cluster_map import DRAINING, IN, Device, NodeReport, Placement
from app.core.placement.machine_check import MachineCheck
from app.operations.clock import new_id, now_ms
from app.operations.storage import local_devices
from app.operations.storage.replaced_disks import forget_added
from app.services.cluster.catch_up import CatchUp
from app.services.cluster.conditions import disk_down, for_heartbeat
from app.services.cluster.recent_health import RecentHealth
from app.services.cluster.succession import SuccessionStep, succession_steps
from app.services.healing.redundancy import ClusterDeps
from roles.admin import node_health
from roles.control.cluster_client import connection_conditions, follow_managers
from roles.control.replaced_states import ReplacedStates
from roles.node.components import Component
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess, Wsgi
from roles.storage import cluster_stores
from roles.storage.down_disks import down_disk_conditions
from roles.storage.host_devices import HostDevices, follow_hung_calls, open_devices
from roles.storage.node_devices import NodeDevices, is_up

_THREADS: Final = 4
_JOIN_SECONDS: Final = 0.5
_REPLACE_SECONDS: Final = 5.0


def build(config: InheritedConfig) -> Application:
    """The application for health checks and metrics. Repair starts once the cluster is known."""
    running = WorkerProcess(config, _THREADS)
    cluster = follow_managers(running)
    host = FileHost(running, cluster)
    running.run_every("join", _JOIN_SECONDS, host.join).is_idle = host.is_registered
    components = [Component(DEVICES, gauges=host.devices.gauges, conditions=host.conditions)]
    probes = node_health.publish(running, node_health.registry(running, cluster, host.readiness), components)
    probes = probes._replace(catch_up_obstacle=host.catch_up.obstacle)
    access = MetricsAccess(config.settings.metrics_token, config.settings.dev)
    report = partial(running.log.failure, "operations request failed")
    application: Wsgi = ProbeApplication(probes, access, report)
    if config.settings.node_dir:
        from roles.admin.machine_checks import MachineChecks  # other installations do not load it

        checks = MachineChecks(running, cluster)
        host.machine_check = checks.report
        application = checks.serve_beside(application)
    return Application(application, running)


class FileHost:
    """Registration and heartbeats of this host, and repair of its devices."""

    def __init__(self, running: WorkerProcess, cluster: RemoteCluster) -> None:
        self._running = running
        self._cluster = cluster
        self._settings = running.config.settings
        self._opened: dict[str, IsolatedDevice] = {}
        self._paths: HostDevices | None = None
        self._registered: Mapping[str, int] = {}
        self._has_joined = False
        self._serves_as_before = False  # without managers, the registration of an earlier run is enough
        self._healing = False
        self._refused = "this host is not registered yet"
        self._replaced = ReplacedStates(running, cluster)
        self._steps: list[SuccessionStep] = []
        self._down_disks: Mapping[str, Condition] = {}  # by device ID; only under `zapfs node`
        self._started_s = monotonic()
        self.machine_check: Callable[[], MachineCheck | None] = lambda: None
        self.catch_up = CatchUp(self._settings.node_id, monotonic)
        self.devices = NodeDevices(running, self._settings.node_id, self._opened, self._placement)

    def join(self) -> None:
        """Open the devices once the cluster is known, and register them whenever they changed. Raises StoreError while
        they cannot be opened; `readiness` reports why the managers refuse the host."""
        if not self._cluster.state().cluster_id:
            return
        if not self._healing:
            self._paths = open_devices(self._running, self._cluster.state, self._opened)
            self._paths.on_removed = lambda path: self._running.offload.call(forget_added, self._settings, path)
            follow_hung_calls(self._running, self._opened)
            self._start_healing()
        placement = self._placement()
        up = self._working_devices()
        foreign = {one.device_id for one in self._foreign_devices()}
        # A device that was removed while it was down is registered again when it returns.
        kept = (up | {one.device_id for one in placement.devices.values()}) - foreign
        self._registered = {device_id: size for device_id, size in self._registered.items() if device_id in kept}
        known = self._registered_address()
        elsewhere = known is not None and known != self._address()
        if up and (elsewhere or not self._has_joined or up - foreign - self._registered.keys()):
            try:
                self._register({**self._registered, **{one: self._capacity(one) for one in up - foreign}})
            except StoreError as error:
                has_leader = self._cluster.is_current()  # otherwise the error lists the managers, and /ready is public
                self._refused = str(error) if has_leader else "no manager with a leader has registered this host yet"
                self._serves_as_before = not has_leader and known is not None and not elsewhere
                self._has_joined &= not elsewhere

    def is_registered(self) -> bool:
        """Whether the managers know this host at its address, and all its devices work and are registered."""
        up = self._working_devices()
        is_complete = self._is_every_device(up) and up <= self._registered.keys()
        return is_complete and self._has_joined and self._registered_address() == self._address()

    def readiness(self) -> Iterator[Condition]:
        """Report why this host is not ready."""
        if not self._cluster.state().cluster_id:
            yield codes.NOT_JOINED("no manager has responded yet")
        elif not (self._has_joined or self._serves_as_before) and (down := self._down_conditions()):
            yield codes.NOT_JOINED(down[0].message, remedy=down[0].remedy)
        elif not (self._has_joined or self._serves_as_before):
            yield codes.NOT_JOINED(
                next((why for one in self._opened.values() if (why := one.health().why)), self._refused)
            )
        elif not (self.devices.is_any_up() or any(one.is_given_up for one in self._opened.values())):
            yield codes.NO_WORKING_DEVICE()

    def conditions(self) -> Iterator[Condition]:
        """Report a lost connection to the managers, a late scrub, and the devices that do not work."""
        yield from connection_conditions(self._cluster)
        yield from self.devices.conditions(self._settings.node_id)
        yield from self._foreign_conditions()
        yield from self._replaced.conditions
        for device in list(self._opened.values()):
            if not (is_up(device) or device.is_given_up):
                plain = disk_down(str(device.root), device.health().status, device.health().why)
                yield replace(self._down_disks.get(device.device_id, plain), subject=plain.subject)
        for one in self._placement().devices.values():
            is_own = one.node_id == self._settings.node_id and one.state in (IN, DRAINING)
            if is_own and self._healing and one.device_id not in self._opened:
                yield disk_down(f"{one.node_id}/device-{one.number}", "missing")

    # --- within

    def _working_devices(self) -> set[str]:
        """The IDs of the opened devices that are up."""
        return {device_id for device_id, one in self._opened.items() if is_up(one)}

    def _is_every_device(self, device_ids: Sized) -> bool:
        return self._paths is not None and len(device_ids) == self._paths.configured

    def _registered_address(self) -> str | None:
        """The address at which the managers know this host; None if they do not know it."""
        node = self._placement().nodes.get(self._settings.node_id)
        return None if node is None else node.address

    def _examine_down_disks(self) -> None:
        devices = list(self._opened.values())
        if all(map(is_up, devices)):
            self._down_disks = {}
        else:
            state = self._cluster.state()
            self._down_disks = self._running.offload.call(down_disk_conditions, self._settings, state, devices)

    def _down_conditions(self) -> list[Condition]:
        down = (device_id for device_id, device in self._opened.items() if not is_up(device))
        return [self._down_disks[device_id] for device_id in down if device_id in self._down_disks]

    def _foreign_devices(self) -> list[Device]:
        """Disks of other hosts. Only an operator can tell whether they were moved or copied."""
        devices = self._placement().devices.values()
        return [one for one in devices if one.device_id in self._opened and one.node_id != self._settings.node_id]

    def _foreign_conditions(self) -> Iterator[Condition]:
        """ClusterChanges.add finds moved disks by the subjects."""
        name = self._settings.node_id
        for one in self._foreign_devices():
            if is_up(self._opened[one.device_id]):
                yield codes.FOREIGN_DEVICE(
                    f"{name} has the disk of device {one.number}, which belongs to {one.node_id}",
                    subject=f"{name}/device-{one.number}",
                    remedy=codes.FOREIGN_DEVICE.remedy.replace("HOST", str(one.number)),
                )

    def _start_healing(self) -> None:
        running, cluster = self._running, self._cluster
        hosts = cluster_stores.open_device_directory(running, cluster.state, self._opened)
        deps = ClusterDeps(
            placement=self._placement,
            own=self.devices.numbers,
            health=RecentHealth(cluster.health, monotonic).health,
            is_placement_confirmed=cluster.is_current,
            submit=cluster.submit,
            repair_queue=local_devices.repair_queue(self._settings),
        )
        self.devices.start_healing(deps, hosts.device)
        running.run_every("heartbeat", limits.HEARTBEAT_SECONDS, self._beat).run_now()
        if self._settings.replace_devices:
            running.run_every("replace devices", _REPLACE_SECONDS, self._replace_devices)
        if self._settings.node_dir:
            running.run_every("down disks", limits.HEARTBEAT_SECONDS, self._examine_down_disks)
        self._healing = True

    def _beat(self) -> None:
        """A host registers with its first working device. Until then, a recovery keeps it from being marked out, and
        under `zapfs node` it reports why its disks are down."""
        known = self._registered_address()
        is_recovering = any(one.health().recovering for one in self._opened.values())
        is_diskless = bool(self._down_conditions()) and not self.devices.is_any_up()
        if self._has_joined or (known is not None and is_recovering) or (is_diskless and known == self._address()):
            reopened = self.devices.reopened()
            self._cluster.send_heartbeat(self._report())
            if self.devices.reopened() != reopened:  # the response shows that the reported counts are out of date
                self._cluster.send_heartbeat(self._report())
            if self._cluster.is_current():
                self.catch_up.observe(self._placement(), self._cluster.health())

    def _replace_devices(self) -> None:
        """Waits after the start until hosts that stopped at the same time count as down. Raises StoreError."""
        is_settled = monotonic() - self._started_s > limits.HEAL_EPOCH_SETTLE_SECONDS
        is_complete = self._has_joined and self._is_every_device(self._opened)
        if (
            not self._steps
            and is_settled
            and is_complete
            and self._cluster.is_current()
            and self.catch_up.has_contact()
        ):
            state = self._cluster.state()
            self._steps = succession_steps(state, self._cluster.health(), self._settings.node_id, self._opened.keys())
        while self._steps:  # a step whose outcome is unknown is repeated
            step = self._steps[0]
            outcome = self._cluster.submit(step.command(new_id().hex()))
            self._steps = [] if outcome.error else self._steps[1:]
            event = "device replacement refused" if outcome.error else "device replacement"
            self._running.log.write("warning", event, reason=outcome.message or step.description)

    def _report(self) -> NodeReport:
        conditions = (*self.devices.conditions(self._settings.node_id), *self._foreign_conditions())
        conditions = (*conditions, *self._replaced.conditions)
        own = for_heartbeat(judge(node_health.own_conditions(self._running)), self._settings.node_id)
        conditions = (*conditions, *own, *self._down_conditions())[: limits.NODE_CONDITIONS_MAX]
        report = self.devices.report(self._address())
        return replace(report, node_tls=self._settings.node_tls, conditions=conditions, machine=self.machine_check())

    def _address(self) -> str:
        """The address of this host for other nodes."""
        bind = self._settings.blob_bind
        return self._settings.advertise or str(Bind(bind.host, self._running.config.s3_port))

    def _placement(self) -> Placement:
        return self._cluster.state().placement

    def _capacity(self, device_id: str) -> int:
        stats = self._running.offload.call(os.statvfs, self._opened[device_id].root)
        return stats.f_blocks * stats.f_frsize

    def _register(self, capacities: Mapping[str, int]) -> None:
        settings = self._settings
        self._cluster.send_heartbeat(
            self._report()
        )  # fails while another node with the same node_id is up, which must keep its address
        outcome = self._cluster.submit(
            RegisterNode(new_id().hex(), settings.node_id, self._address(), settings.zone, capacities, now_ms())
        )
        if outcome.error:
            raise Unavailable(f"the managers refused to register this node: {outcome.message}")
        self._registered, self._has_joined = capacities, True
