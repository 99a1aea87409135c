"""Builds the checks that stop a gateway with an outdated control state, and report gateways that lack a change."""

from collections.abc import Callable
from functools import partial
from time import monotonic

import gevent
from flask import Flask

from app.adapters.cluster.client import RemoteCluster
from app.adapters.cluster.local import StateFileMirror
from app.api.admin.confirmations import report_unconfirmed
from app.core import limits
from app.ports.cluster_database import ClusterDatabase
from app.services.cluster.confirmations import GatewayConfirmations
from app.services.cluster.outdated_state import StateGuard, record_version
from roles.node.process import WorkerProcess


def guard_agent(
    running: WorkerProcess, database: ClusterDatabase, cluster: RemoteCluster, mirror: StateFileMirror
) -> StateGuard:
    """Record this gateway's version, and withhold the database from its background work while the state is outdated.

    The state on disk counts, because the workers read that one."""
    guard = StateGuard(database, mirror.saved, partial(_wait_until_saved, mirror), monotonic)
    database.restrict(guard.require_current)

    def step() -> None:
        if cluster.state().database_id:
            record_version(database, guard.check(), mirror.saved(), cluster)

    running.run_every("control version", limits.CONTROL_LAG_CHECK_SECONDS, step).run_now()
    return guard


def _wait_until_saved(mirror: StateFileMirror, version: int) -> None:
    deadline_s = monotonic() + limits.COMMAND_SEEN_SECONDS_MAX
    while mirror.saved().version < version and monotonic() < deadline_s:
        gevent.sleep(limits.COMMAND_SEEN_POLL_SECONDS)


def confirm_changes(
    running: WorkerProcess, flask: Flask, cluster: RemoteCluster, save_gateways: Callable[[], object]
) -> None:
    """Let the admin API name the gateways that lack a change. `save_gateways` runs in the same task."""
    gateways = GatewayConfirmations(cluster.fetch_health, monotonic, gevent.sleep)

    def observe() -> None:
        gateways.observe(cluster.health())
        save_gateways()

    running.run_every("known gateways", limits.HEARTBEAT_SECONDS, observe)
    report_unconfirmed(flask, cluster.state, gateways)
