"""Prometheus metrics, summed over all processes of the server by each scrape.

Label values come from closed sets (operations, status classes, stages, tasks), so the number of series is bounded. Each
process adds to memory-mapped files of its own in PROMETHEUS_MULTIPROC_DIR, which the supervisor sets;
a scrape reads them all. The metrics are listed in docs/reference/monitoring.md.
"""

import os
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Histogram, generate_latest, values
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.multiprocess import MultiProcessCollector, mark_process_dead
from prometheus_client.registry import Collector

from app.core.callbacks import do_nothing
from app.core.limits import METRICS_FILE_BYTES
from app.runtime import disk_space
from app.runtime.telemetry.activity import LATENCY_BOUNDS_S, ActivityCounts

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_COUNTER_NAMES: Final[Mapping[str, str]] = {
    "zapfs_lifecycle_acted": "zapfs_lifecycle_actions_total",
    "zapfs_lifecycle_kept": "zapfs_lifecycle_skipped_total",
    "zapfs_lifecycle_failed": "zapfs_lifecycle_failures_total",
    "zapfs_notifications_failed": "zapfs_notification_failures_total",
}
"""Counters of `counters` that are not called as their gauge with `_total`."""

_own = CollectorRegistry()  # never scraped: a scrape reads the files of all processes
_requests = Counter(
    "zapfs_requests", "Completed requests, by operation and status class.", ("operation", "status"), registry=_own
)
_received = Counter("zapfs_received_bytes", "Body bytes received.", ("operation",), registry=_own)
_sent = Counter("zapfs_sent_bytes", "Body bytes sent.", ("operation",), registry=_own)
_seconds = Histogram(
    "zapfs_request_seconds",
    "Request duration, from the request headers to the end of the response.",
    ("operation",),
    buckets=LATENCY_BOUNDS_S,
    registry=_own,
)
_stages = Counter("zapfs_stage_seconds", "Time spent on requests, by stage.", ("stage",), registry=_own)
_failures = Counter("zapfs_task_failures", "Failed runs of background tasks.", ("task",), registry=_own)

_limited = [
    Counter(name, "Requests rejected by quotas and rate limits.", ("scope", "of"), registry=_own)
    for name in ("zapfs_requests_limited", "zapfs_limited")  # the second is the name in earlier releases
]
_refused = Counter(
    "zapfs_requests_refused", "Requests refused under overload, by kind and limit.", ("kind", "resource"), registry=_own
)
_audit_dropped = Counter("zapfs_audit_dropped", "Audit log entries that were dropped.", ("sink",), registry=_own)
_committer_requests = Counter(
    "zapfs_committer_requests", "Writes that workers sent to the committer, by outcome.", ("outcome",), registry=_own
)
_activity = ActivityCounts()


class _Series:
    """Sums over the requests of one operation and status class since the last flush."""

    __slots__ = (
        "_key",
        "_received",
        "_requests",
        "_seconds",
        "_sent",
        "buckets",
        "received",
        "requests",
        "seconds",
        "sent",
    )

    def __init__(self, operation: str, status: int) -> None:
        """Start with empty sums. `status`: the first digit of the HTTP status."""
        self._key = operation, status
        self._requests = _requests.labels(operation, f"{status}xx")
        self._received = _received.labels(operation)
        self._sent = _sent.labels(operation)
        self._seconds = _seconds.labels(operation)
        self._clear()

    def _clear(self) -> None:
        self.requests = self.received = self.sent = 0
        self.seconds = 0.0
        self.buckets = [0] * (len(LATENCY_BOUNDS_S) + 1)

    def flush(self) -> None:
        """Add the sums to the shared files. Buckets of a histogram are filled through private fields: the library has
        no public method for it."""
        if not self.requests:
            return
        self._requests.inc(self.requests)
        self._received.inc(self.received)
        self._sent.inc(self.sent)
        self._seconds._sum.inc(self.seconds)
        for bucket, count in zip(self._seconds._buckets, self.buckets, strict=True):
            if count:
                bucket.inc(count)
        _activity.add(*self._key, (self.requests, self.received, self.sent, self.seconds), self.buckets)
        self._clear()


_series: dict[tuple[str, int], _Series] = {}
_stage_sums: dict[str, float] = {}


class CountedRequests:
    """The requests that wait for `flush`. `on_queued` is called after each."""

    def __init__(self) -> None:
        self.on_queued: Callable[[], object] = do_nothing

    def is_empty(self) -> bool:
        return _activity.is_written() and not any(series.requests for series in _series.values())


counted_requests: Final = CountedRequests()


def count_request(
    operation: str, status: int, bytes_in: int, bytes_out: int, seconds: float, stages: Mapping[str, float]
) -> None:
    """Count one completed request; scrapes see it after the next `flush`.

    `operation` and the names of stages must never come from a client: each new one adds a series.
    """
    key = (operation, status // 100)
    series = _series.get(key)
    if series is None:
        series = _series[key] = _Series(*key)
    series.requests += 1
    series.received += bytes_in
    series.sent += bytes_out
    series.seconds += seconds
    series.buckets[bisect_left(LATENCY_BOUNDS_S, seconds)] += 1
    for stage, spent in stages.items():
        _stage_sums[stage] = _stage_sums.get(stage, 0.0) + spent
    counted_requests.on_queued()


def flush() -> None:
    """Make counted requests visible to scrapes. Called about once a second, and at the end of a process."""
    for series in _series.values():
        series.flush()
    for stage, spent in _stage_sums.items():
        _stages.labels(stage).inc(spent)
    _stage_sums.clear()
    _activity.write()


def expect_task(task: str) -> None:
    """Show a background task before its first failure: Prometheus sees no increase in a series that begins at 1."""
    _failures.labels(task)


def count_task_failure(task: str) -> None:
    """Count one failed run of a background task."""
    _failures.labels(task).inc()


def expect_limits() -> None:
    """Show what `count_limited` counts before the first refusal."""
    for counter in _limited:
        for scope in ("account", "bucket", "all"):
            for of in ("bytes", "objects", "requests"):
                counter.labels(scope, of)


def count_limited(scope: str, of: str) -> None:
    """Count one refused request. `scope`: account, bucket or all; `of`: bytes, objects or requests."""
    for counter in _limited:
        counter.labels(scope, of).inc()


def expect_audit_sink(sink: str) -> None:
    """Show the lines that a sink lost before there are any."""
    _audit_dropped.labels(sink)


def count_audit_dropped(sink: str) -> None:
    """Count one line that the audit log lost; `sink`: "file" or "webhook"."""
    _audit_dropped.labels(sink).inc()


def committer_counter(outcomes: Iterable[str]) -> Callable[[str], None]:
    """Show the requests to the committer before there are any; returns the function that counts one."""
    counters = {outcome: _committer_requests.labels(outcome) for outcome in outcomes}
    return lambda outcome: counters[outcome].inc()


def refusal_counter(kind: str, resources: Iterable[str]) -> Callable[[str], None]:
    """Show the requests of a kind that overload refuses before there are any; returns the function that counts one."""
    counters = {resource: _refused.labels(kind, resource) for resource in resources}
    return lambda resource: counters[resource].inc()


def reserve_files(directory: Path) -> bool:
    """Allocate disk space for the metrics files of this process. Called after the fork, before anything is counted.

    The library maps sparse files, and writing to one on a full disk raises SIGBUS. Without enough space this returns
    False, and the process counts in its own memory, which scrapes do not see.
    """
    paths = [directory / f"{kind}_{os.getpid()}.db" for kind in ("counter", "histogram")]
    with suppress(OSError):  # the caller logs that the metrics are incomplete
        if disk_space.free_bytes(directory) >= 8 * METRICS_FILE_BYTES:  # the database needs the last megabytes
            for path in paths:
                with path.open("ab") as file:
                    os.posix_fallocate(file.fileno(), 0, METRICS_FILE_BYTES)
            return True
    values.ValueClass = values.MutexValue
    for path in paths:
        with suppress(OSError):  # a scrape cannot read an empty file
            path.unlink()
    return False


def use_shared_files() -> None:
    """Store this process's values in PROMETHEUS_MULTIPROC_DIR. The library chooses when it is imported, and a process
    that was forked receives the variable later."""
    values.ValueClass = values.get_value_class()  # type: ignore[no-untyped-call]


def forget_process(pid: int) -> None:
    """Remove the gauges of a process that ended. For gunicorn's child_exit hook."""
    mark_process_dead(pid)  # type: ignore[no-untyped-call]


Labels = tuple[tuple[str, str], ...]
"""(name, value) of each label. All series of a metric have the same names in the same order."""

Readings = Mapping[str, tuple[str, float | Mapping[Labels, float]]]
"""Name -> (help, value). The value is a number, or numbers by labels."""


class Gauges(Collector):
    """Values that one process reads at each scrape."""

    def __init__(self, read: Callable[[], Readings]) -> None:
        self._read = read

    def collect(self) -> Iterable[Metric]:
        """One metric per name: a counter when the name ends in `_total`, else a gauge."""
        for name, (text, value) in self._read().items():
            kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            if not isinstance(value, Mapping):
                yield kind(name, text, value)
                continue
            family = kind(name, text, labels=[label for label, _ in next(iter(value), ())])
            for labels, number in value.items():
                family.add_metric([of for _, of in labels], number)
            yield family


def counters(values: Mapping[str, tuple[str, float]]) -> dict[str, tuple[str, float]]:
    """Values that only grow while the process runs, each twice: as the gauge of earlier releases, and as a counter."""
    return {**values, **{_COUNTER_NAMES.get(name, f"{name}_total"): value for name, value in values.items()}}


def _merged(pattern: str) -> Iterable[Metric]:
    """The sums of these files. One is empty while its process starts, or if that was killed then."""
    paths = []
    for path in Path(os.environ["PROMETHEUS_MULTIPROC_DIR"]).glob(pattern):
        with suppress(FileNotFoundError):  # its process has ended
            if path.stat().st_size:
                paths.append(str(path))
    merged: Iterable[Metric] = MultiProcessCollector.merge(paths)  # type: ignore[no-untyped-call]
    return merged


class _AllProcesses(Collector):
    def collect(self) -> Iterable[Metric]:
        return _merged("*.db")


def node_totals() -> tuple[float, float, float]:
    """Of all processes: requests of clients, those with a 5xx that neither a rate limit nor admission control caused,
    and dropped audit records."""
    requests = failed = dropped = 0.0
    for metric in _merged("counter_*.db"):
        for name, labels, value, *_ in metric.samples:
            if name == "zapfs_requests_total" and not labels["operation"].startswith("blob "):
                requests += value
                failed += value * (labels["status"] == "5xx")
            elif name == "zapfs_requests_limited_total":
                failed -= value * (labels["of"] == "requests")
            elif name == "zapfs_requests_refused_total":
                failed -= value
            elif name == "zapfs_audit_dropped_total":
                dropped += value
    return requests, failed, dropped


def exposition(gauges: Gauges) -> bytes:
    """Counters of all processes and the gauges, in Prometheus's text format:
    https://prometheus.io/docs/instrumenting/exposition_formats/"""
    registry = CollectorRegistry()
    registry.register(_AllProcesses())
    registry.register(gauges)
    return generate_latest(registry)
