"""Connects the components of a process to its health registry, /ready and /metrics."""

from collections.abc import Sequence
from functools import partial
from time import monotonic

from app.api.admin.probes import Probes
from app.core.health.verdict import SHARDS
from app.operations.clock import now_ms
from app.ports.cluster import Cluster
from app.services.cluster.silences import active_silences
from app.services.health import HealthRegistry, Publisher
from roles.admin import node_metrics
from roles.node.components import Component
from roles.node.process import WorkerProcess


def registry(running: WorkerProcess, cluster: Cluster, readiness: Publisher) -> HealthRegistry:
    """Create the registry of a process."""
    return HealthRegistry(
        readiness,
        monotonic,
        partial(running.log.failure, "health check failed"),
        lambda: active_silences(cluster.state(), now_ms()),
    )


def publish(running: WorkerProcess, health: HealthRegistry, components: Sequence[Component]) -> Probes:
    """Register the conditions and metrics of all components."""
    for component in components:
        if component.conditions is not None:
            health.add(component.name, component.conditions, is_costly=component.is_costly)
    parts = [component.gauges for component in components]
    has_shards = any(component.name == SHARDS for component in components)
    return Probes(health.verdict, node_metrics.exposition(running, health.verdict, *parts, has_shards=has_shards))
