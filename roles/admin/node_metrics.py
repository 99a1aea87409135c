"""Builds a node's /metrics response from the metrics of its role and those common to all nodes."""

import os
from collections.abc import Callable
from importlib.metadata import version
from typing import Final

import gevent

from app.core import limits
from app.core.errors import StoreError
from app.core.health.verdict import STATES, Verdict
from app.runtime.telemetry import metrics
from app.runtime.telemetry.metrics import Labels, Readings
from roles.node import inherited_config, tls
from roles.node.process import WorkerProcess

_ROLES: Final = {
    inherited_config.MANAGER: "server",
    inherited_config.MANAGER_ADMIN: "manager",
    inherited_config.GATEWAY_AGENT: "metadata",
    inherited_config.FILE_HOST_AGENT: "file",
}
"""Process -> the command that started its node."""


def exposition(
    running: WorkerProcess, verdict: Callable[[], Verdict], *parts: Callable[[], Readings], has_shards: bool = False
) -> Callable[[], tuple[bytes, str]]:
    """Build the source of /metrics.

    A part whose store is unreachable is left out: the others are needed most then. `has_shards`: the node stays in
    service while a shard hangs, so a part that takes longer than PROBE_SECONDS_MAX is left out too."""
    reads: dict[int, gevent.Greenlet[..., Readings]] = {}

    def read_part(part: Callable[[], Readings]) -> Readings:
        try:
            return part()
        except StoreError as error:
            running.log.write("warning", "metrics left out", reason=f"{type(error).__name__}: {error}")
            return {}

    def read_promptly() -> list[Readings]:
        for number, part in enumerate((*parts, *running.readings)):
            reads[number] = reads.get(number) or gevent.spawn(read_part, part)  # true until it has ended
        started = list(reads.values())
        gevent.joinall(started, limits.PROBE_SECONDS_MAX)
        return [greenlet.get() for greenlet in started if greenlet.ready()]

    def read() -> Readings:
        found = dict(_own_readings(running, verdict()))
        for readings in read_promptly() if has_shards else map(read_part, (*parts, *running.readings)):
            found |= readings
        return found

    gauges = metrics.Gauges(read)
    return lambda: (metrics.exposition(gauges), metrics.CONTENT_TYPE)


def health_gauges(verdict: Verdict) -> Readings:
    """The verdict and its conditions as metrics."""
    states: dict[Labels, float] = {(("state", state),): float(state == verdict.state) for state in STATES}
    conditions: dict[Labels, float] = {
        (("code", one.code), ("severity", one.severity), ("subject", one.subject)): 1.0 for one in verdict.conditions
    }
    return {
        "zapfs_health": ("1 for the verdict of this node: critical, unknown, warning, healthy.", states),
        "zapfs_condition": ("1 for each current health condition.", conditions),
    }


def _own_readings(running: WorkerProcess, verdict: Verdict) -> Readings:
    settings = running.config.settings
    labels = ("role", _ROLES[running.config.role]), ("release", version("zapfs"))
    space = running.offload.call(os.statvfs, settings.data_dir)
    tasks: dict[Labels, float] = {(("task", name),): seconds for name, seconds in running.unfinished_tasks().items()}
    return {
        "zapfs_ready": ("1 while /ready reports that this node is ready.", {labels: float(verdict.ready)}),
        **health_gauges(verdict),
        "zapfs_data_dir_size_bytes": (
            "Size of the file system that contains the data directory.",
            float(space.f_blocks * space.f_frsize),
        ),
        "zapfs_data_dir_free_bytes": (
            "Free bytes in the file system that contains the data directory.",
            float(space.f_bavail * space.f_frsize),
        ),
        "zapfs_task_unfinished_seconds": ("Time for which a background task has had unfinished work.", tasks),
        **tls.gauges(settings),
    }
