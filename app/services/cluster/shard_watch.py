"""Checks and measures each shard of a database by itself, so that one that hangs delays no news of another.

Runs in the agent process of a gateway or server. Manual: docs/reference/sharding.md.
"""

import heapq
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import gevent

from app.core import limits
from app.core.errors import Overloaded, StoreError, WrongDatabase
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.partitions import Shard
from app.core.placement.database_report import REFUSED, UNKNOWN, UNREACHABLE, UP, BucketObjects, ShardReport, ShardSize
from app.ports.cluster_database import ClusterDatabase
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.runtime.transfer_activity import on_activity


@dataclass(slots=True)
class _Watched:
    """What is known of one shard. Times are monotonic."""

    state: str = UNKNOWN
    detail: str = ""
    check: Any = None  # the greenlet of the latest check
    checking_since_s: float | None = None
    size: ShardSize | None = None
    measure_at_s: float = float("-inf")


class ShardWatch:
    """Does nothing while the database has one shard."""

    def __init__(self, database: ClusterDatabase, monotonic: Callable[[], float]) -> None:
        self._database = database
        self._monotonic = monotonic
        self._watched: dict[Shard, _Watched] = {}

    @property
    def is_sharded(self) -> bool:
        """Whether there are several shards."""
        return len(self._database.shards()) > 1

    def check(self) -> None:
        """Check each shard whose last check has ended. Waits at most SHARD_PROBE_WAIT_SECONDS for the results."""
        started = []
        for shard, watched in self._listed().items():
            if not watched.check:  # also false when it has ended
                watched.checking_since_s = self._monotonic()
                watched.check = gevent.spawn(self._check, shard, watched)
                started.append(watched.check)
        gevent.joinall(started, limits.SHARD_PROBE_WAIT_SECONDS)

    def has_usable(self) -> bool:
        """Whether any shard passed its last check, or passes one now."""
        if not any(report.state == UP for report in self.reports()):
            self.check()
        return any(report.state == UP for report in self.reports())

    def reports(self) -> tuple[ShardReport, ...]:
        """The state of each shard; none if there is only one. Never waits."""
        return tuple(self._report(shard, watched) for shard, watched in self._listed().items())

    def measure(self, store: MetadataStore, now_ms: Callable[[], int]) -> None:
        """Measure the usable shards that have rested long enough since their last measurement."""
        stores = store.by_shard()
        for shard, watched in self._listed().items():
            began_s = self._monotonic()
            if began_s < watched.measure_at_s or self._report(shard, watched).state != UP:
                continue
            with warn_on_error("shard not measured", StoreError):  # the status shows the time of the last measurement
                watched.size = _measure(stores[shard], now_ms())
            rest_s = limits.SHARD_MEASURE_REST_FACTOR * (self._monotonic() - began_s)
            watched.measure_at_s = self._monotonic() + max(limits.SHARD_MEASURE_SECONDS, rest_s)

    def close(self) -> None:
        """End the running checks."""
        gevent.killall([watched.check for watched in self._watched.values() if watched.check])

    def _listed(self) -> dict[Shard, _Watched]:
        shards = self._database.shards() if self.is_sharded else ()
        self._watched = {shard: self._watched.get(shard) or _Watched() for shard in shards}
        return self._watched

    def _check(self, shard: Shard, watched: _Watched) -> None:
        def restart() -> None:
            watched.checking_since_s = self._monotonic()

        try:
            with on_activity(restart):
                self._database.inspect(shard)
        except Overloaded:
            pass  # the shard responds to the other operations of this process, and they check it too
        except StoreError as error:
            watched.state = REFUSED if isinstance(error, WrongDatabase) else UNREACHABLE
            watched.detail = str(error)[: limits.CONDITION_CHARS_MAX]
        else:
            watched.state = UP
            watched.detail = ""
        watched.checking_since_s = None

    def _report(self, shard: Shard, watched: _Watched) -> ShardReport:
        since_s = watched.checking_since_s
        is_silent = since_s is not None and self._monotonic() - since_s > limits.SHARD_SILENT_SECONDS_MAX
        if is_silent and watched.state != UNREACHABLE:
            detail = f"no response within {limits.SHARD_SILENT_SECONDS_MAX:g} s"
            return ShardReport(shard.name, UNREACHABLE, detail, watched.size)
        return ShardReport(shard.name, watched.state, watched.detail, watched.size)


class TopologyWatch:
    """Watches Vitess's topology service, without which requests are served, but no shard can fail over.

    `find_problem()`: "" while the service responds. It raises StoreError if that is unknown.
    """

    def __init__(self, find_problem: Callable[[], str]) -> None:
        self._find_problem = find_problem
        self._problem = ""
        self._is_confirmed = False

    def check(self) -> None:
        """Ask once. A single slow response is not reported."""
        problem = ""
        with warn_on_error("topology service not checked", StoreError):  # the shards' own checks report a lost vtgate
            problem = self._find_problem()
        self._is_confirmed = bool(problem and self._problem)
        self._problem = problem

    def conditions(self) -> list[Condition]:
        """As of the last checks. Never waits."""
        return [codes.TOPOLOGY_UNREACHABLE(self._problem)] if self._is_confirmed else []


def _measure(store: MetadataStore, now_ms: int) -> ShardSize:
    buckets = objects = 0
    largest: list[BucketObjects] = []
    after = b""
    while page := store.buckets_objects(after, limits.SHARD_MEASURE_BUCKETS):
        found = [BucketObjects(name, count) for _, name, count in page if count > 0]
        buckets += len(page)
        objects += sum(bucket.objects for bucket in found)
        largest = heapq.nlargest(limits.SHARD_LARGEST_BUCKETS, [*largest, *found], key=lambda bucket: bucket.objects)
        after = page[-1][0]
    return ShardSize(store.database_server_bytes(), buckets, objects, tuple(largest), now_ms)
