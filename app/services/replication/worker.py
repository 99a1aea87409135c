"""Schedules the replication tasks that buckets have queued (core/s3/replication.py), in one lane for each remote.

Versions of one key are sent in order, different keys concurrently. A key that fails backs off by itself; so does a
route whose destination is unreachable. A task leaves its queue once the version records the outcome; a crash in
between repeats the task, which is harmless.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final, NamedTuple

import gevent
from gevent.event import Event
from gevent.pool import Pool

from app.core import limits
from app.core.errors import Corrupt, Missing, StoreError, Unavailable, describe_error
from app.core.model import Task
from app.core.s3.replication import QUEUE_PREFIX, Errand, queue_name
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteStore
from app.services.backoff import Backoff
from app.services.context import ClockAndIds
from app.services.due_tasks import DueTasks
from app.services.leases import Lease
from app.services.lookups import IdleGate
from app.services.replication.access import ReplicationAccess
from app.services.replication.config import Route
from app.services.replication.owners import bind_owners
from app.services.replication.resync import Resyncing
from app.services.replication.routes import Standings, routes
from app.services.replication.sender import ReplicaSender, RouteBlocked
from app.services.replication.tasks import ReplicationTasks
from app.services.storage.outgoing import SourceUnavailable

LEASE_MS: Final = 60_000
_SHARE_MIN: Final = 8  # keys of one route in a batch; also the most that are retries

_Key = tuple[Route, bytes]


class ReplicationCounts(NamedTuple):
    """Since this process started."""

    completed: int = 0
    failed: int = 0


class ReplicationDeps(NamedTuple):
    """The dependencies of the replication worker.

    `remote(name)`: "" is this store; raises Missing. `log`: called with the reason for each failure.
    """

    store: MetadataStore
    sender: ReplicaSender
    remote: Callable[[str], RemoteStore]
    sources: ClockAndIds
    holder: str
    log: Callable[[str], object]
    access: ReplicationAccess


class Replicator:
    """One per node. Leases let one node at a time serve each remote."""

    def __init__(self, deps: ReplicationDeps) -> None:
        self._deps = deps
        self._lanes: dict[str, _Lane] = {}
        self._gate = IdleGate(deps.store)
        self._resyncing = Resyncing(deps.store, deps.sources, deps.holder, deps.log)

    @property
    def counts(self) -> ReplicationCounts:
        """Of all lanes."""
        done = [lane.counts for lane in self._lanes.values()]
        return ReplicationCounts(sum(one.completed for one in done), sum(one.failed for one in done))

    def bind_earlier_rules(self) -> None:
        """Bind the local destinations that an earlier release saved, including idle ones, to their owners."""
        store = self._deps.store
        if self._gate.is_idle():
            return
        for name in {route.bucket for route in routes(store) if not route.destination.remote}:
            with suppress(Missing):  # the source was deleted
                bind_owners(store, store.bucket_get(name), self._deps.access.account_id)
        self._gate.rest()

    def turn(self) -> None:
        """Start the lane of every remote that has due tasks."""
        by_remote: dict[str, list[Route]] = {}
        store = self._deps.store
        has_tasks, _ = store.prefixes_in_use((QUEUE_PREFIX,), (), is_hint=True)
        for route in routes(store) if has_tasks else ():
            by_remote.setdefault(route.destination.remote, []).append(route)
        for remote, own in by_remote.items():
            lane = self._lanes.get(remote)
            if lane is None:
                lane = self._lanes[remote] = _Lane(self._deps, remote)
            lane.serve(own)
        self._resyncing.step()

    def settle(self) -> None:
        """Wait until nothing is being sent."""
        for lane in self._lanes.values():
            lane.settle()

    def close(self) -> None:
        """Stop at once. Unfinished tasks are repeated later."""
        for lane in self._lanes.values():
            lane.close()


@dataclass(slots=True)
class _Load:
    """The due versions of one key, oldest first."""

    key: _Key
    errands: list[tuple[Task, Errand]] = field(default_factory=list)


class _Lane:
    """Sends to one remote. `_strikes`: consecutive requests of a route without a response. `_lone_failures`: the
    failures of a key in between which other versions of its route arrived."""

    def __init__(self, deps: ReplicationDeps, remote: str) -> None:
        self._deps = deps
        self._remote = remote
        self._tasks = ReplicationTasks(
            deps.store, deps.sender, deps.sources.now_ms, self._count_refusal, deps.remote, deps.access
        )
        self._due = DueTasks(deps.store)
        self._standings = Standings(deps.store, deps.sources.now_ms)
        self._backoff = Backoff(deps.sources.now_ms, limits.BACKOFF_MS_FIRST, limits.REPLICATION_REST_MS_MAX)
        self._routes: list[Route] = []
        self._serving: gevent.Greenlet | None = None
        self._busy: set[_Key] = set()
        self._finished = Event()
        self._strikes = Counter[Route]()
        self._lone_failures = Counter[_Key]()
        self._failed_since_success: dict[Route, set[_Key]] = {}
        self._lease = Lease(deps.store, f"replication {remote}", deps.holder, deps.sources.now_ms, LEASE_MS)
        self.counts = ReplicationCounts()

    def serve(self, own: list[Route]) -> None:
        """Begin to send, unless the lane is running already."""
        self._routes = own
        if self._serving is None or self._serving.ready():
            self._serving = gevent.spawn(self._run)

    def settle(self) -> None:
        if self._serving is not None:
            self._serving.join()

    def close(self) -> None:
        if self._serving is not None:
            self._serving.kill()

    # --- a run: until no route has a task that may be tried

    def _run(self) -> None:
        if self._backoff.is_waiting(self):
            return
        try:
            if any(self._due_tasks(route, 1) for route in self._awake_routes()) and self._lease.hold():
                self._standings.reset()
                self._send_due(self._deps.remote(self._remote))
            self._backoff.succeed(self)
        except Exception as error:  # noqa: BLE001 -- the other lanes continue, and this one is started again
            self._backoff.fail(self)
            self._deps.log(f"to {self._remote or 'this server'}: {describe_error(error)}")
            with suppress(StoreError):  # the failure is logged above, and the lease expires by itself
                for route in self._routes:
                    self._standings.set_error(route, describe_error(error))
                self._standings.write(now=True)
                self._lease.release()  # another node may reach the remote

    def _send_due(self, remote: RemoteStore) -> None:
        pool, before = Pool(remote.remote.requests), self.counts
        try:
            while self._lease.hold():
                self._finished.clear()
                if not self._start(pool, remote, self._due_loads()):
                    if not self._busy and not self._finished.is_set():
                        break
                    self._finished.wait(1.0)
                self._standings.write()
            pool.join()
        finally:
            pool.kill()
            self._busy.clear()
        if self._lease.hold():
            self._standings.write(now=True)
            if self.counts == before and len(self._awake_routes()) < len(self._routes):
                self._lease.release()  # another node may reach the remote

    def _start(self, pool: Pool, remote: RemoteStore, loads: list[_Load]) -> bool:
        """Whether any load was started. A route that failed gets one request at a time until one succeeds."""
        started = False
        for load in loads:
            route = load.key[0]
            pool.wait_available()
            is_probing = self._backoff.failures(route) and any(key[0] == route for key in self._busy)
            if not self._lease.hold():
                break
            if not is_probing and not self._backoff.is_waiting(route):
                self._busy.add(load.key)
                pool.spawn(self._bring, remote, load)
                started = True
        return started

    def _awake_routes(self) -> list[Route]:
        return [route for route in self._routes if not self._backoff.is_waiting(route)]

    def _due_tasks(self, route: Route, limit: int) -> list[Task]:
        queue = queue_name(route.bucket_id, route.destination)
        return self._due.of(queue, self._deps.sources.now_ms(), limit)

    def _due_loads(self) -> list[_Load]:
        """Due versions by key, from all buckets in turn."""
        awake = self._awake_routes()
        share = max(_SHARE_MIN, limits.REPLICATION_BATCH // max(1, len(awake)))
        by_route = [self._loads_of(route, share) for route in awake]
        return [load for turn in zip_longest(*by_route) for load in turn if load is not None]

    def _loads_of(self, route: Route, share: int) -> list[_Load]:
        """Keys that have not failed come first. Tasks that are running or backing off stay at the head of the queue,
        so more of it is read until others are found."""
        limit = share + len(self._busy)
        while True:
            tasks = self._due_tasks(route, limit)
            loads = self._grouped(route, tasks)
            fresh = [load for load in loads if not self._backoff.failures(load.key)]
            if fresh or len(tasks) < limit or limit >= limits.REPLICATION_LOOKAHEAD:
                retries = [load for load in loads if self._backoff.failures(load.key)]
                return fresh[:share] + sorted(retries, key=lambda load: self._backoff.failures(load.key))[:_SHARE_MIN]
            limit = min(limit * 4, limits.REPLICATION_LOOKAHEAD)

    def _grouped(self, route: Route, tasks: list[Task]) -> list[_Load]:
        """The tasks of keys that may be tried now."""
        found: dict[_Key, _Load] = {}
        for task in tasks:
            try:
                errand = Errand.of(task)
            except Corrupt as error:
                self._count_refusal(route, b"?", f"{error}; run `zapfs admin replication resync {route.bucket}`")
                self._deps.store.tasks_done(queue_name(route.bucket_id, route.destination), [task.task_id])
                continue
            key = route, errand.key
            if key not in self._busy and not self._backoff.is_waiting(key):
                found.setdefault(key, _Load(key)).errands.append((task, errand))
        for load in found.values():
            load.errands.sort(key=lambda pair: pair[1].place)
        return list(found.values())

    # --- the versions of one key

    def _bring(self, remote: RemoteStore, load: _Load) -> None:
        route = load.key[0]
        try:
            for task, errand in load.errands:
                is_last = self._lone_failures[load.key] >= limits.REPLICATION_ATTEMPTS_MAX
                if self._tasks.perform(remote, route, errand, is_last_attempt=is_last):
                    self._count_success(load.key)
                self._deps.store.tasks_finish(queue_name(route.bucket_id, route.destination), [task])
                self._backoff.succeed(load.key)
                del self._lone_failures[load.key]
        except Exception as error:  # noqa: BLE001 -- the other keys continue
            self._back_off(load.key, error)
        finally:
            self._busy.discard(load.key)
            self._finished.set()

    def _count_success(self, key: _Key) -> None:
        route = key[0]
        self.counts = self.counts._replace(completed=self.counts.completed + 1)
        self._standings.add_completed(route)
        self._backoff.succeed(route)
        del self._strikes[route]
        self._lone_failures.update(self._failed_since_success.pop(route, set()) - {key})

    def _count_refusal(self, route: Route, key: bytes, reason: str) -> None:
        name = key.decode("utf-8", "replace")
        self._standings.add_failed(route, f"{name}: {reason}")
        self.counts = self.counts._replace(failed=self.counts.failed + 1)
        self._deps.log(f"{route.bucket}/{name} to {route.destination.arn}: {reason}")

    def _back_off(self, key: _Key, error: Exception) -> None:
        """Only errors of the destination count against the route."""
        route, reason = key[0], f"{key[1].decode('utf-8', 'replace')}: {describe_error(error)}"
        if isinstance(error, RouteBlocked):
            self._backoff.fail(route)
            reason = str(error)
        else:
            self._backoff.fail(key)
        if isinstance(error, Unavailable) and not isinstance(error, SourceUnavailable):
            failed = self._failed_since_success.setdefault(route, set())
            failed.add(key)
            self._strikes[route] += 1
            if self._strikes[route] >= limits.REPLICATION_STRIKES:  # the destination fails, not these keys
                self._backoff.fail(route)
                del self._strikes[route]
                failed.clear()
        self._deps.log(f"{route.bucket} to {route.destination.arn}, will be retried: {reason}")
        with suppress(StoreError):  # the reason is logged above
            self._standings.set_error(route, reason)
