"""Builds an S3 worker of a gateway.

It reads the control state that the agent process writes to disk, so it serves without managers too.
"""

from time import monotonic
from typing import Final

from app.operations.database import gateway_database
from app.runtime.read_memory import limit_reads
from app.services.cluster.outdated_state import StateGuard
from roles import s3
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess
from roles.storage import cluster_stores

_POLL_SECONDS: Final = 1.0  # every request reads a new control state first, and the worker has no disks to open


def build(config: InheritedConfig) -> Application:
    """The S3 application of this process. Raises StoreError when a store cannot be opened."""
    running = WorkerProcess(config, config.settings.worker_budget.offload_threads)
    limit_reads(config.settings.worker_budget)
    cluster = s3.follow_control_state(running, _POLL_SECONDS)
    store, database = gateway_database.open_verified(config.settings, cluster.state)
    running.at_end(store.close)
    guard = StateGuard(database, cluster.state, cluster.wait_for_version, monotonic)
    database.restrict(guard.require_current)
    hosts, chunks = cluster_stores.open_cluster_stores(running, cluster.state)
    hosts.borrow_segments()
    deps = s3.S3Deps(cluster, store, chunks, guard.admit, hosts.write_times.is_network_slower)
    return s3.build_application(running, deps)
