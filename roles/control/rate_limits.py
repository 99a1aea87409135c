"""Builds the rate limiters of S3 workers, which share their counters, and tracks how many gateways share the limits."""

from time import monotonic

from app.adapters.shared_counters import MappedCounters
from app.core import limits
from app.operations.node.data_dir import DataDir
from app.ports.cluster import Cluster, HeartbeatClient
from app.runtime.telemetry import metrics
from app.services.limits import RateLimiter
from roles.node.process import WorkerProcess


def build_rate_limiter(running: WorkerProcess, cluster: Cluster) -> RateLimiter:
    """The rate limiter of a worker."""
    settings = running.config.settings
    tally = MappedCounters(DataDir(settings.data_dir).rates, settings.worker_budget.rate_columns)
    running.at_end(tally.close)
    if tally.alone:
        running.log.write("warning", "rate limits are not shared between workers", reason="no space left on device")
    metrics.expect_limits()
    return RateLimiter(cluster.state, tally, monotonic, metrics.count_limited)


def count_gateways(running: WorkerProcess, cluster: HeartbeatClient) -> None:
    """Inform this gateway's workers how many gateways share the rate limits. Without managers the number stays as it
    was."""
    settings = running.config.settings
    tally = MappedCounters(DataDir(settings.data_dir).rates, settings.worker_budget.rate_columns, counts=False)
    running.at_end(tally.close)

    def step() -> None:
        up = sum(
            one.up and one.report is not None and one.report.role == "metadata" for one in cluster.health().values()
        )
        if up:
            tally.set_gateway_count(up)

    running.run_every("gateways", limits.HEARTBEAT_SECONDS, step)
