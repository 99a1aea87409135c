"""Connects the components of a process to its health registry, /ready and /metrics."""

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final

from app.api.admin.probes import Probes
from app.core import limits
from app.core.health.conditions import Condition
from app.core.health.verdict import SHARDS
from app.operations.clock import now_ms
from app.operations.storage import minio_watch
from app.ports.cluster import Cluster
from app.runtime import processors
from app.runtime.telemetry import metrics
from app.services.cluster.node_steps import with_own_steps
from app.services.cluster.silences import active_silences
from app.services.health import HealthRegistry, Publisher
from app.services.process_health import SAMPLE_SECONDS, CounterWatch, NodeCounts, task_conditions
from roles.admin import node_metrics
from roles.node.components import Component
from roles.node.process import WorkerProcess

_RECENT_MS: Final = 7_200_000  # for which the failure of a task counts


def registry(running: WorkerProcess, cluster: Cluster, readiness: Publisher) -> HealthRegistry:
    """Create the registry of a process."""
    return HealthRegistry(
        readiness,
        monotonic,
        partial(running.log.failure, "health check failed"),
        lambda: active_silences(cluster.state(), now_ms()),
    )


def recent_conditions(health: HealthRegistry) -> Sequence[Condition]:
    """All conditions of the process. Costly checks that have just passed are not repeated."""
    return health.verdict(limits.HEALTH_REUSE_SECONDS).conditions


def worker_activity(running: WorkerProcess) -> object:
    """A value that changes while the node completes requests or uses up its CPU quota. Raises OSError."""
    return NodeCounts(*running.offload.call(metrics.node_totals)).requests, processors.throttled_periods()


def own_conditions(running: WorkerProcess) -> Iterator[Condition]:
    """Of the node's certificates, counters and background tasks. Never waits."""
    for conditions in running.conditions:
        yield from with_own_steps(conditions()) if running.config.settings.node_dir else conditions()
    for name, seconds in running.unfinished_tasks().items():
        task = running.tasks[name]
        yield from task_conditions(name, seconds, task.last_error if now_ms() - task.failed_ms < _RECENT_MS else "")


def _watch_minio_drives(running: WorkerProcess) -> None:
    settings = running.config.settings
    others = [settings.raft_dir, settings.database_dir, settings.index_dir, *settings.standby_dirs]
    others += (settings.backup_dir, settings.server_backup_to, settings.database_backup_to)  # a URL is no directory
    watch = minio_watch.MinioWatch(settings.data_dir, [Path(path) for path in others if path], settings.node_id)
    running.run_job("MinIO drives", minio_watch.CHECK_SECONDS, watch.step).run_now()
    running.conditions.append(watch.conditions)


def publish(running: WorkerProcess, health: HealthRegistry, components: Sequence[Component]) -> Probes:
    """Register the conditions and metrics of all components."""
    counters = CounterWatch(lambda: NodeCounts(*running.offload.call(metrics.node_totals)))
    running.run_every("counters", SAMPLE_SECONDS, counters.sample)
    running.conditions.append(counters.conditions)
    _watch_minio_drives(running)
    health.add("node", partial(own_conditions, running))
    for component in components:
        if component.conditions is not None:
            health.add(component.name, component.conditions, is_costly=component.is_costly)
    parts = [component.gauges for component in components]
    has_shards = any(component.name == SHARDS for component in components)
    return Probes(health.verdict, node_metrics.exposition(running, health.verdict, *parts, has_shards=has_shards))
