"""Starts the verification of a MySQL or MariaDB database in an agent process."""

import time
from collections.abc import Callable, Mapping
from functools import partial

import gevent

from app.core import limits
from app.core.health.verdict import SHARDS
from app.core.placement.cluster_map import NodeHealth
from app.operations.clock import CLOCK_AND_IDS
from app.operations.database.gateway_database import RememberedMark
from app.operations.storage import stores
from app.ports.cluster import Cluster
from app.ports.cluster_database import ClusterDatabase
from app.ports.metadata import MetadataStore
from app.services.background.abandoned_uploads import record_minio_store
from app.services.cluster.database_binding import BindingHooks, DatabaseBinding
from app.services.cluster.serving_gateways import ServingGateways
from app.services.cluster.shard_status import shard_conditions, shard_gauges
from app.services.cluster.shard_watch import ShardWatch, TopologyWatch
from roles.node.components import Component
from roles.node.process import WorkerProcess


def start_binding(
    running: WorkerProcess,
    store: MetadataStore,
    database: ClusterDatabase,
    cluster: Cluster,
    fetch_health: Callable[[], Mapping[str, NodeHealth]] | None = None,
) -> DatabaseBinding:
    """For the agent process: bind the database, and keep recording its position. A server has no `fetch_health`."""
    remembered = RememberedMark(running.config.settings)
    hooks = BindingHooks(
        lambda mark: running.offload.call(remembered.write, mark),
        lambda level, event, reason: running.log.write(level, event, reason=reason),
        time.monotonic,
        gevent.sleep,
    )
    if running.config.settings.minio_compatibility:
        hooks = hooks._replace(created=partial(record_minio_store, store, CLOCK_AND_IDS.now_ms()))
    if fetch_health is not None:
        settings = running.config.settings
        address = str(stores.database_address(settings)) if settings.metadata_url else f"SQLite on {settings.node_id}"
        others = ServingGateways(settings.node_id, address, fetch_health, time.monotonic)
        hooks = hooks._replace(other_gateways=others.observe)
    binding = DatabaseBinding(database, cluster, CLOCK_AND_IDS, hooks)
    running.run_every("database", limits.POSITION_REMEMBER_SECONDS, binding.check).run_now()
    running.run_every("database position", limits.POSITION_REMEMBER_SECONDS, binding.record)
    running.at_end(binding.remember_last)
    if database.shards()[0].name:  # Vitess can divide a single shard at any time
        running.run_every("shards", limits.POSITION_REMEMBER_SECONDS, binding.shards.check).run_now()
        running.run_every("shard positions", limits.POSITION_REMEMBER_SECONDS, binding.check_others)
        running.at_end(binding.shards.close)
    return binding


def watch_shards(
    running: WorkerProcess, shards: ShardWatch, store: MetadataStore, is_responsible: Callable[[], bool]
) -> list[Component]:
    """Measure the shards while this node is responsible for that, and watch the service that lists them. No component
    unless the database can have shards."""
    if not next(iter(store.by_shard())).name:
        return []

    def measure() -> None:
        if is_responsible():
            shards.measure(store, CLOCK_AND_IDS.now_ms)

    running.run_every("shard sizes", limits.HEARTBEAT_SECONDS, measure)
    topology = TopologyWatch(lambda: stores.topology_problem(running.config.settings))
    running.run_every("topology service", limits.DATABASE_OBSERVE_SECONDS, topology.check)
    running.conditions.append(topology.conditions)
    return [Component(SHARDS, (), lambda: shard_gauges(shards.reports()), lambda: shard_conditions(shards.reports()))]
