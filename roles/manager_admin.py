"""Builds the admin API of a manager: identities, encryption keys, and the cluster itself.

It is a client of the manager cores. Without a leader it still serves reads from its local state, and rejects writes
with 503.
"""

from collections.abc import Callable, Iterator
from functools import partial
from time import monotonic
from typing import Final

import gevent

from app.adapters.cluster.client import RemoteCluster
from app.adapters.kms.local import Sealer
from app.api.admin import permissions, system
from app.api.admin.app import AdminApi, admin_application
from app.api.admin.cluster import cluster_endpoints, manager_endpoints
from app.api.admin.health import health_endpoints, stop_check_endpoints
from app.api.admin.iam import account_endpoints, identity_endpoints
from app.api.admin.user_search import user_search_endpoints
from app.config.settings import Settings
from app.config.values import Bind
from app.core import limits
from app.core.cluster.state import ROLLBACK_FORMATS
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import DEVICES
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node import credentials
from app.operations.remotes import remote_clients
from app.ports.cluster import Survivors
from app.ports.nodes import MANAGER
from app.services.auth.principals import PrincipalTranslator
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.control_plane import ManagerMembership
from app.services.cluster.manager_succession import ManagerCatchUp
from app.services.cluster.rehearsal import Rehearsal
from app.services.cluster.rollout import Rollout
from app.services.cluster.silences import Silences
from app.services.health import HealthRegistry
from app.services.iam.iam import Accounts, Iam
from app.services.isolation import ISOLATED
from app.services.kms import KmsKeys
from roles.admin import admin_api, console, key_scans, live, node_health, routing
from roles.admin.console import ConsoleDeps
from roles.admin.machines import JoinRoute, ManagedMachines
from roles.admin.nodes import nodes_of_cluster
from roles.control import cluster_client
from roles.control.cluster_client import follow_managers, manager_access
from roles.control.key_services import build_key_services
from roles.control.machine_probes import MachineProbes
from roles.control.observed_nodes import ObservedNodes
from roles.control.replaced_states import ReplacedStates
from roles.control.sealing import build_sealer
from roles.node.components import Component, endpoints_of
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess
from roles.storage import redundancy_file

_HAS_LEADER: Final = "1 while this manager has a leader."
_OFFER_SECONDS: Final = 8.0  # after a start, until every running node has found this manager
_THREADS: Final = 2  # one writes the control state to disk while the other serves requests


def build(config: InheritedConfig) -> Application:
    """The admin application of this process."""
    settings = config.settings
    running = WorkerProcess(config, _THREADS)
    cluster = follow_managers(running, own_grpc_address(settings))
    sealer = build_sealer(running)
    authenticator = admin_api.build_authenticator(running, cluster, sealer)
    joins = JoinRoute()
    api = _admin_api(running, cluster, sealer, joins)
    flask = admin_application(authenticator, api, lambda error: running.log.failure("admin request failed", error))
    joins.add_to(flask)
    routing.add(flask, running, cluster, sealer, MANAGER)
    deps = ConsoleDeps(cluster, sealer, authenticator, api.endpoints, nodes_of_cluster(cluster))
    console.add(flask, running, deps)
    return Application(flask.wsgi_app, running)


def _admin_api(running: WorkerProcess, cluster: RemoteCluster, sealer: Sealer, joins: JoinRoute) -> AdminApi:
    """The endpoints of a manager."""
    settings = running.config.settings
    submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
    leads = admin_api.leadership_check(cluster, settings.node_id)
    backups = _start_backups(running, cluster, sealer, leads)
    accounts, iam = Accounts(submitter, sealer.seal), Iam(submitter, PrincipalTranslator(cluster, cluster.read_barrier))
    kms_keys = KmsKeys(submitter, sealer.seal_material, settings.region, build_key_services(running, cluster.state))
    rollout = Rollout(cluster, cluster, cluster, submitter, monotonic)
    was_leader = partial(cluster.was_leader, settings.node_id)  # as of the last heartbeats that were fetched
    running.run_every("rollout", limits.HEARTBEAT_SECONDS, lambda: rollout.step(_has_old_formats(cluster) and leads()))
    nodes = ObservedNodes(cluster)
    running.run_every("health", limits.HEARTBEAT_SECONDS, nodes.refresh).run_now()
    status = ClusterStatus(cluster, nodes, now_ms, rollout.managers, redundancy_file.open_history(running))
    running.run_every("redundancy", limits.HEARTBEAT_SECONDS, lambda: status.observe(is_current=nodes.is_current()))
    changes = ClusterChanges(submitter, nodes)
    raft = _RaftMetrics(settings)
    running.at_end(raft.core.close)
    catch_up = ManagerCatchUp(raft.core.managers, partial(_acknowledged_version, cluster))
    health = _start_health(running, cluster, nodes, status)
    components = [
        ManagedMachines(running, cluster, nodes, rollout.managers).start(status, sealer, was_leader, joins),
        Component("control state", gauges=partial(cluster_client.control_state_gauges, cluster)),
        Component("managers", manager_endpoints(ManagerMembership(cluster)), raft.gauges),
        Component(
            DEVICES, cluster_endpoints(status, changes, Rehearsal(submitter, nodes)), status.gauges, status.conditions
        ),
        Component("health", health_endpoints(health.verdict, Silences(submitter, now_ms))),
        Component("stop check", stop_check_endpoints(nodes.stop_check)),
        *backups,
    ]
    return AdminApi(
        node_health.publish(running, health, components)._replace(catch_up_obstacle=catch_up.obstacle),
        [
            *account_endpoints(accounts, iam),
            *identity_endpoints(iam, accounts),
            *permissions.permission_endpoints(iam),
            *user_search_endpoints(iam),
            *system.kms_endpoints(kms_keys, key_scans.through_gateways(nodes_of_cluster(cluster), sealer)),
            *endpoints_of(components),
            admin_api.key_use_endpoint(running, cluster),
            *admin_api.command_endpoints(submitter, sealer, remote_clients(cluster, sealer)),
            *admin_api.settings_endpoints(settings),
            *admin_api.bearer_token_endpoints(cluster, sealer),
            *live.common_endpoints(running),
        ],
    )


def _has_old_formats(cluster: RemoteCluster) -> bool:
    return cluster.state().formats < ROLLBACK_FORMATS


def _start_health(
    running: WorkerProcess, cluster: RemoteCluster, nodes: ObservedNodes, status: ClusterStatus
) -> HealthRegistry:
    probes = MachineProbes(cluster, nodes, running.config.settings.node_dir, running.config.settings.node_id)
    running.run_every("machine probes", limits.HEARTBEAT_SECONDS, probes.refresh).run_now()
    health = node_health.registry(running, cluster, partial(_readiness, cluster, probes))
    status.probed = probes.recent
    status.verdict = health.verdict
    return health


def _start_backups(
    running: WorkerProcess, cluster: RemoteCluster, sealer: Sealer, leads: Callable[[], bool]
) -> list[Component]:
    """A copy makes no scheduled backups, because it would prune those of its original."""
    submitter, started_s = credentials.command_submitter(cluster, CLOCK_AND_IDS), monotonic()

    def survivors() -> list[Survivors]:
        gevent.sleep(max(0.0, started_s + _OFFER_SECONDS - monotonic()))
        return cluster.survivors()

    def is_responsible() -> bool:
        return not cluster.state().origin.is_copy and leads()

    def conditions() -> list[Condition]:
        return [codes.SERVER_ISOLATED(ISOLATED)] if cluster.state().origin.is_copy else []

    return [
        admin_api.start_backups(running, submitter, sealer, is_responsible, survivors=survivors),
        Component("isolation", conditions=conditions),
        ReplacedStates(running, cluster).component,
    ]


class _RaftMetrics:
    """The status of the managers, as the core on this machine sees it."""

    def __init__(self, settings: Settings) -> None:
        """Create `core`, a client that connects only to the local core, even if it is not the leader."""
        self.core = RemoteCluster(manager_access(settings, [own_grpc_address(settings)]), monotonic)
        self._node_id = settings.node_id

    def gauges(self) -> dict[str, tuple[str, float]]:
        """Name -> (help, value). While the core does not respond, only that there is no leader."""
        try:
            status = self.core.managers(limits.PROBE_SECONDS_MAX)
        except Unavailable:
            return {"zapfs_raft_has_leader": (_HAS_LEADER, 0.0)}
        return {
            "zapfs_raft_has_leader": (_HAS_LEADER, float(bool(status.leader))),
            "zapfs_raft_is_leader": ("1 on the leader.", float(status.leader == self._node_id)),
            "zapfs_raft_members": (
                "Number of voting managers.",
                float(sum(bool(one.raft_address) for one in status.nodes)),
            ),
            "zapfs_raft_entries_behind": ("Log entries that this manager has not applied yet.", float(status.behind)),
        }


def own_grpc_address(settings: Settings) -> str:
    """The address of the manager core on this machine."""
    return str(Bind(settings.grpc_bind.local_host, settings.grpc_bind.port))


def _acknowledged_version(cluster: RemoteCluster) -> int:
    cluster.read_barrier(limits.PROBE_SECONDS_MAX)
    return cluster.state().version


def _readiness(cluster: RemoteCluster, probes: MachineProbes) -> Iterator[Condition]:
    if cluster.is_current():
        if not cluster.state().cluster_id:
            yield codes.NOT_JOINED("the cluster is not bootstrapped yet")
    elif (probed := probes.recent()) and not probed.has_leader:
        yield probed.no_leader()
    else:  # the last heartbeats may be older than the failure
        yield from (codes.NO_LEADER(), codes.READS_UNCONFIRMED(), codes.WRITES_UNCONFIRMED())
