"""Follows the managers in one process of a node, and writes the control state to disk for the other processes."""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from time import monotonic

import gevent

from app.adapters.cluster.client import ManagerAccess, RemoteCluster
from app.adapters.cluster.listed_managers import ask_managers, distinct
from app.adapters.cluster.local import StateFileMirror
from app.config.settings import Settings
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import HEARTBEAT_SECONDS
from app.core.placement.cluster_map import NodeHealth
from app.operations.node.data_dir import DataDir
from roles.control.manager_agreement import CHECK_SECONDS, WATCH_SECONDS, ManagerAgreement
from roles.node import state_files
from roles.node.components import Component
from roles.node.process import WorkerProcess


def control_state_gauges(cluster: RemoteCluster) -> dict[str, tuple[str, float]]:
    """Version of the control state, and how long no manager has confirmed it."""
    return {
        "zapfs_control_version": ("Version of the control state on this node.", float(cluster.state().version)),
        "zapfs_control_unconfirmed_seconds": (
            "Seconds since a manager with a leader confirmed the control state; 0 while one does.",
            cluster.unconfirmed_s(),
        ),
    }


def connection_conditions(cluster: RemoteCluster) -> Iterator[Condition]:
    """Report that the control state of this node may be out of date."""
    if silent_s := int(cluster.unconfirmed_s()):
        yield codes.MANAGERS_UNREACHABLE(
            f"no connection to the managers for {silent_s} s; serving with the last known control state"
        )


def current_health(cluster: RemoteCluster) -> Mapping[str, NodeHealth]:
    """The last heartbeats of all nodes; none without a manager, because they are then out of date."""
    return {} if int(cluster.unconfirmed_s()) else cluster.health()


def fetch_health(cluster: RemoteCluster) -> Mapping[str, NodeHealth]:
    """The heartbeats that the leader has now. Raises Unavailable, without waiting for unreachable managers."""
    if not cluster.is_current():
        raise Unavailable("no manager is reachable")
    return cluster.fetch_health()


def manager_access(settings: Settings, addresses: Iterable[str], cluster_id: str = "") -> ManagerAccess:
    """The credentials with which this node connects to the managers at `addresses`."""
    return ManagerAccess(
        addresses, settings.node_id, settings.cluster_secret, cluster_id, settings.cluster_secret_secondary
    )


def state_mirror(running: WorkerProcess) -> StateFileMirror:
    """The copy of the control state in the data directory, for `follow_managers`."""
    return StateFileMirror(DataDir(running.config.settings.data_dir).cluster, running.offload.call)


def follow_managers(running: WorkerProcess, *first: str, mirror: StateFileMirror | None = None) -> RemoteCluster:
    """Connect to the managers, and write the control state to the data directory whenever it changes.

    `first`: addresses to try before those of the settings."""
    settings, log = running.config.settings, running.log
    mirror = mirror or state_mirror(running)
    saved = mirror.load()
    cluster_id = saved.cluster_id if saved is not None else ""
    access = manager_access(settings, (*first, *settings.managers), cluster_id)
    cluster = RemoteCluster(access, monotonic)
    mirror.start(lambda error: log.write("warning", "control state not written to disk", reason=str(error)))
    agreement = _agreement(settings, (*first, *settings.managers))
    cluster.start(
        mirror.save, lambda line: log.write("warning", "manager connection lost", reason=line), saved, agreement.admit
    )
    running.run_every("manager agreement", CHECK_SECONDS, lambda: agreement.recheck(cluster.state().cluster_id))
    state_files.start_verification(running, mirror.repair)
    state_files.start_marking(running, cluster)
    if settings.node_dir:
        from roles.control.machine_link import MachineLink  # other installations do not load it

        running.run_every("machine", HEARTBEAT_SECONDS, MachineLink(settings, cluster).step)
    running.at_end(mirror.close)
    running.at_end(cluster.close)
    return cluster


def watch_agreement(running: WorkerProcess) -> Component:
    """Report it if the managers in the settings belong to different clusters."""
    agreement = _agreement(running.config.settings, running.config.settings.managers)
    running.run_every("listed managers", WATCH_SECONDS, agreement.watch)
    return Component("listed managers", conditions=agreement.conditions)


def _agreement(settings: Settings, addresses: Iterable[str]) -> ManagerAgreement:
    listed = distinct(addresses)
    ask = partial(ask_managers, manager_access(settings, listed))
    return ManagerAgreement(DataDir(settings.data_dir), len(listed), ask, gevent.sleep)
