"""Replication status and resynchronization, for operators."""

import math
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import CommandRefused, Missing, S3Error, Unavailable
from app.core.foreign_text import inert, quoted
from app.core.health import codes
from app.core.health.codes import KINDS
from app.core.health.conditions import Condition
from app.core.model import Bucket, iso_time
from app.core.s3.buckets import REPLICATION
from app.core.s3.replication import (
    ACTIVE_CONFIG,
    DIVERGED_KEYS_MAX,
    QUEUE_PREFIX,
    Destination,
    active_rules,
    diverged_queue,
    queue_name,
    rules_of,
)
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, RemoteStore
from app.services.context import ClockAndIds
from app.services.lookups import IdleGate
from app.services.replication.access import ReplicationAccess
from app.services.replication.config import RESYNCS, ROUTES, Resync, Route, start_resync
from app.services.replication.owners import stop_reason
from app.services.replication.routes import RETRIED, STANDINGS, RouteStatistics, failed_since_resync, routes

_BEHIND_MS: Final = 3_600_000  # the wait of a version that is reported
_FAILING_MS: Final = 300_000  # the same while attempts fail
_SHOWN_MAX: Final = 3  # routes in the message of one condition


class Backlog(NamedTuple):
    """What all buckets have waiting. `versions`: of each route, counted up to a limit. `lag_s`: since the oldest was
    written or changed."""

    versions: int = 0
    lag_s: float = 0.0


class RouteStatus(NamedTuple):
    """How the replication of a bucket to one destination does. `waiting`: versions, counted up to a limit. `lag_s`:
    since the oldest of them was written or changed. `resyncing`: older versions are being queued. `error`: the last
    one, at `error_ms`. `active`: a rule sends there now. `stopped`: another account owns the destination, or the
    principal of the rules has lost its access. `diverged`: keys whose current version was deleted permanently since
    the last resync, at least."""

    bucket: str
    destination: str
    active: bool
    waiting: int
    lag_s: int
    completed: int
    failed: int
    failed_since_resync: int
    resyncing: bool
    error: str
    error_ms: int
    stopped: bool
    diverged: int


class ReplicationStatus:
    """Reports the status of replication, and starts resyncs. `own_store()`: this store as a remote."""

    def __init__(
        self,
        store: MetadataStore,
        sources: ClockAndIds,
        own_store: Callable[[], RemoteStore],
        access: ReplicationAccess,
    ) -> None:
        self._access = access
        self._store = store
        self._sources = sources
        self._own_store = own_store
        self._gate = IdleGate(store)
        self.backlog = Backlog()
        self.conditions: list[Condition] = []

    def measure(self) -> None:
        """Update `backlog` and `conditions`, and forget the routes of deleted buckets."""
        is_unchanged, has_tasks = self._gate.is_idle(), self._store.has_tasks(QUEUE_PREFIX)
        if is_unchanged and not has_tasks:
            return
        now_ms, versions, oldest_ms = self._sources.now_ms(), 0, self._sources.now_ms()
        found: list[Condition] = []
        for route in list(routes(self._store)):
            queue = queue_name(route.bucket_id, route.destination)
            source = self._source(route)
            if source is None and not self._store.tasks_count(queue, 1):
                self._forget_divergence(route)
                for note in map(route.note_below, (ROUTES, STANDINGS, RETRIED)):
                    self._store.note_put(note, None)
            waiting_ms = now_ms
            for oldest in self._store.tasks_due(queue, now_ms, 1):
                versions += self._store.tasks_count(queue, limits.REPLICATION_COUNT_MAX)
                waiting_ms = oldest.due_ms
            oldest_ms = min(oldest_ms, waiting_ms)
            if source is not None and any(rule.destination == route.destination for rule in active_rules(source)):
                found += self._route_conditions(route, waiting_ms, now_ms)
        self.backlog = Backlog(versions, (now_ms - oldest_ms) / 1000)
        self.conditions = _summarized(found)
        self._gate.rest(0 if has_tasks or versions or found else math.inf)

    def _route_conditions(self, route: Route, waiting_ms: int, now_ms: int) -> Iterator[Condition]:
        """The problems of one route, whose oldest version has waited since `waiting_ms`."""
        name = f"{route.bucket} to {inert(route.destination.arn)}"
        standing = RouteStatistics.read(self._store, route)
        is_failing = standing.error_ms > now_ms - _FAILING_MS
        if now_ms - waiting_ms > (_FAILING_MS if is_failing else _BEHIND_MS):
            cause = f" ({inert(standing.error)})" if is_failing else ""
            yield codes.REPLICATION_BEHIND(f"replication of {name} has waited since {iso_time(waiting_ms)}{cause}")
        if failed := failed_since_resync(self._store, route, standing.failed):
            yield codes.REPLICATION_FAILED(f"replication of {name} has failed for {failed} versions")
        for task in self._store.tasks_scan(diverged_queue(route.bucket_id, route.destination), b"", 1):
            key = quoted(task.body.decode(errors="replace"))
            yield codes.REPLICA_DIFFERS(
                f"permanent deletions of current versions, such as that of {key}, are not replicated from {name}"
            )

    def _forget_divergence(self, route: Route) -> None:
        queue = diverged_queue(route.bucket_id, route.destination)
        if tasks := self._store.tasks_scan(queue, b"", DIVERGED_KEYS_MAX):
            self._store.tasks_done(queue, [task.task_id for task in tasks])

    def _source(self, route: Route) -> Bucket | None:
        """The bucket that a route begins at, None once it was deleted."""
        try:
            bucket = self._store.bucket_get(route.bucket)
        except Missing:
            return None
        return bucket if bucket.bucket_id == route.bucket_id else None

    def status(self, bucket: str = "") -> list[RouteStatus]:
        """Every route, or those of one bucket."""
        now_ms, store, found = self._sources.now_ms(), self._store, []
        resyncing = {name.removeprefix(RESYNCS) for name, _ in store.notes_scan(RESYNCS, "", limits.BUCKETS_PAGE)}
        for route in routes(store):
            if bucket and route.bucket != bucket:
                continue
            source = self._source(route)
            if source is None:
                continue
            queue = queue_name(route.bucket_id, route.destination)
            standing, oldest = RouteStatistics.read(store, route), store.tasks_due(queue, now_ms, 1)
            stopped = self._stop_reason(source, route.destination)
            found.append(
                RouteStatus(
                    bucket=route.bucket,
                    destination=route.destination.arn,
                    active=any(rule.destination == route.destination for rule in active_rules(source)),
                    waiting=store.tasks_count(queue, limits.REPLICATION_COUNT_MAX),
                    lag_s=max(0, now_ms - oldest[0].due_ms) // 1000 if oldest else 0,
                    completed=standing.completed,
                    failed=standing.failed,
                    failed_since_resync=failed_since_resync(store, route, standing.failed),
                    resyncing=route.bucket_id.hex() in resyncing,
                    error=stopped or standing.error,
                    error_ms=now_ms if stopped else standing.error_ms,
                    stopped=bool(stopped),
                    diverged=store.tasks_count(diverged_queue(route.bucket_id, route.destination)),
                )
            )
        return found

    def stop_reasons(self, source: Bucket) -> Iterator[str]:
        """For each destination of a bucket, the permission or quota that its versions wait for, or ""."""
        for to in sorted({rule.destination for rule in active_rules(source)}):
            yield self._stop_reason(source, to)
            for oldest in self._store.tasks_due(queue_name(source.bucket_id, to), self._sources.now_ms(), 1):
                last = RouteStatistics.read(self._store, Route(source.bucket_id, source.name, to))
                if "QuotaExceeded" in last.error and last.error_ms >= oldest.due_ms:
                    yield f"{to.bucket}: {last.error}"

    def _stop_reason(self, source: Bucket, to: Destination) -> str:
        return stop_reason(self._store, source, to) or self._access.stop_reason(source, to)

    def resync(self, name: str, *, only_failed: bool) -> None:
        """Queue every version that the rules of a bucket copy and a destination lacks, or only those that one refused.
        A configuration that an earlier release stored begins to act. Raises CommandRefused."""
        try:
            bucket = self._store.bucket_get(name)
        except Missing:
            raise CommandRefused("NoSuchEntity", f"There is no bucket named {name}.") from None
        if REPLICATION.name not in bucket.configs:
            raise CommandRefused("InvalidInput", f"The bucket {name} has no replication configuration.")
        if ACTIVE_CONFIG not in bucket.configs:
            self._require_own_destinations(bucket)
            self._put_again(name)
        served = {rule.destination for rule in active_rules(bucket)}  # a disabled rule retries nothing
        own = (
            each for each in routes(self._store) if each.bucket_id == bucket.bucket_id and each.destination in served
        )
        # the resync may miss later ones
        failed = {route: RouteStatistics.read(self._store, route).failed for route in own}
        start_resync(self._store, bucket.bucket_id, Resync(only_failed, self._sources.now_ms()))
        for route, count in failed.items():
            self._store.note_put(route.note_below(RETRIED), b"%d" % count)
            self._forget_divergence(route)

    def _require_own_destinations(self, bucket: Bucket) -> None:
        """Inactive rules were never authorized, and starting them as root would bind them to any owner."""
        for rule in rules_of(REPLICATION.grammar.parse_stored(bucket.configs[REPLICATION.name])):
            with suppress(Missing):  # saving the configuration reports it
                to = rule.destination
                if not to.remote and self._store.bucket_get(to.bucket).owner != bucket.owner:
                    text = f"{to.bucket} belongs to another account. Save the replication configuration again."
                    raise CommandRefused("InvalidInput", text)

    def _put_again(self, name: str) -> None:
        """Putting a configuration checks its destinations."""
        try:
            own = self._own_store()
            configuration = own.call("get_bucket_replication", Bucket=name)["ReplicationConfiguration"]
            own.call("put_bucket_replication", Bucket=name, ReplicationConfiguration=configuration)
        except (RemoteRefusal, Unavailable, S3Error) as error:
            raise CommandRefused(
                "InvalidInput", f"The replication configuration of {name} cannot be started: {error}"
            ) from error


def _summarized(conditions: list[Condition]) -> list[Condition]:
    """One condition for each code, because a heartbeat has room for only a few."""
    summary = []
    for code in dict.fromkeys(condition.code for condition in conditions):
        messages = [condition.message for condition in conditions if condition.code == code]
        more = [f"and {len(messages) - _SHOWN_MAX} more"] if len(messages) > _SHOWN_MAX else []
        summary.append(KINDS[code]("; ".join([*messages[:_SHOWN_MAX], *more])))
    return summary
