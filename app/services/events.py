"""Event notifications: queued with a change, and delivered later. Tasks to replicate a version are queued with them.

A record is queued in the transaction of its change, and leaves the queue once the target has accepted it. It is
therefore delivered at least once, in no guaranteed order. A target that fails or hangs does not delay others. See
docs/internals/background.md.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import Final, NamedTuple

import gevent
from gevent.pool import Pool

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, Missing, StoreError, describe_error
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import Bucket, Task, Version
from app.core.s3 import notifications, replication
from app.core.s3.inheritance import RENAME, Write
from app.core.s3.notifications import EVENT_BRIDGE_TARGET, EventOrigin, QueuedEvent, is_event_bridge
from app.core.trusted_date import is_pending
from app.ports.metadata import EVENT_QUEUE, Announce, MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.context import ClockAndIds, RequestContext
from app.services.due_tasks import DueTasks
from app.services.leases import Lease

LEASE: Final = "notifications"
LEASE_MS: Final = 120_000
_UNKNOWN_TARGET_MS: Final = 60_000  # between two times when records for an unknown target are left to other nodes
_LEFT_MS: Final = 2_000  # for which nothing is delivered then
_LATE_MS: Final = 900_000  # the wait of a record from which its target is reported
_LATE_SHOWN_MS: Final = 2 * limits.DELIVERY_BACKOFF_MS_MAX  # after the last failed attempt
_RECORD_MS: Final = 1000 * limits.DELIVERY_WAIT_SECONDS / limits.DELIVERY_PAGE  # of a busy target, until it is known
_DELETE_MARKER_CREATED: Final = ":DeleteMarkerCreated"
"""Ending of the event of a deletion by key. It becomes ":Delete" if a version was removed instead."""
DELETED_BY_KEY: Final = "ObjectRemoved" + _DELETE_MARKER_CREATED


class EventTarget(NamedTuple):
    """Where the records for an ARN are sent. `token`: bearer token, "" for none."""

    url: str
    token: str = ""


SendMessage = Callable[[EventTarget, bytes], None]
"""Send a message. Returns once the target has accepted it. Raises StoreError."""


def has_audience(bucket: Bucket) -> bool:
    """Whether the bucket has notification rules or watchers."""
    return notifications.NOTIFICATION_CONFIG in bucket.configs or notifications.WATCH_CONFIG in bucket.configs


def event_origin(call: RequestContext) -> EventOrigin:
    """The request, as its events describe it."""
    principal = call.caller.identity.unique_id or call.caller.canonical_id
    return EventOrigin(call.now_ms, call.request_id, principal, call.facts.remote, call.minio)


def announce_read(store: MetadataStore, call: RequestContext, bucket: Bucket, event: str, version: Version) -> None:
    """Queue an event that changes nothing, such as "ObjectAccessed:Get". It is dropped if the store cannot be written:
    reads must continue on a full disk."""
    announce = _event_tasks(bucket, event, event_origin(call)) if has_audience(bucket) else None
    if announce is not None:
        with warn_on_error("event dropped", StoreError, bucket=bucket.name):
            for queue, tasks in announce(version).items():
                if tasks:
                    store.tasks_put(queue, tasks, bucket.bucket_id)


def with_present_watchers(
    store: MetadataStore, call: RequestContext, bucket: Bucket, begun_ms: int, now_ms: int
) -> tuple[RequestContext, Bucket]:
    """The call and bucket for the events of an upload that is committed now. A watcher that started while the body was
    received must learn of the object, and after the events that preceded the commit."""
    if now_ms - begun_ms < limits.WATCH_REREAD_MS:
        return call, bucket
    try:
        watchers = store.bucket_get(bucket.name).configs.get(notifications.WATCH_CONFIG)
    except Missing:
        return call, bucket  # the commit fails
    configs = {kind: document for kind, document in bucket.configs.items() if kind != notifications.WATCH_CONFIG}
    if watchers is None:
        return call, replace(bucket, configs=configs)
    return call._replace(now_ms=now_ms), replace(bucket, configs={**configs, notifications.WATCH_CONFIG: watchers})


def event_tasks(call: RequestContext, bucket: Bucket, event: str) -> Announce | None:
    """The queue entries for `event`, such as "ObjectCreated:Put", as a function for the store's transaction: its
    records, and the tasks to replicate the version. None when no rule of the bucket matches."""
    configs = bucket.configs
    notify = copy = None
    if has_audience(bucket):
        notify = _event_tasks(bucket, event, event_origin(call))
    if replication.ACTIVE_CONFIG in configs:
        copy = replication.change_tasks(bucket, event, call.now_ms, f"{call.request_id} {event}")
    if notify is None or copy is None:
        return notify or copy
    return lambda version: {**notify(version), **copy(version)}


def write_tasks(call: RequestContext, bucket: Bucket, write: Write) -> Announce | None:
    """As `event_tasks`, for a new version: the event and the replication that `write` has in the table of writes."""
    if write.event:
        return event_tasks(call, bucket, write.event)
    return replication.new_version_tasks(bucket, call.now_ms, write.name) if write.replicates else None


def rename_tasks(call: RequestContext, bucket: Bucket, source_key: bytes) -> Announce:
    """As `event_tasks`, for both keys of a rename."""
    created, removed = write_tasks(call, bucket, RENAME), event_tasks(call, bucket, DELETED_BY_KEY)

    def announce(version: Version) -> Mapping[str, Sequence[Task]]:
        chosen = removed if version.key == source_key else created
        return {} if chosen is None else chosen(version)

    return announce


def system_event_tasks(bucket: Bucket, event: str, now_ms: int) -> Announce | None:
    """As `event_tasks`, for a change made by the server itself, which is not replicated: lifecycle rules act in each
    bucket, as on S3."""
    if not has_audience(bucket):
        return None
    return _event_tasks(bucket, event, EventOrigin(now_ms, "", "s3.amazonaws.com", "s3.amazonaws.com"))


def _event_tasks(bucket: Bucket, event: str, origin: EventOrigin) -> Announce | None:
    is_watched = notifications.WATCH_CONFIG in bucket.configs
    if not is_watched and not notifications.has_matching_rule(bucket, event):
        return None
    if is_watched:
        from app.core.s3.minio_events import watch_tasks  # most servers do not need it

    def announce(version: Version) -> dict[str, list[Task]]:
        actual_event = event
        if event.endswith(_DELETE_MARKER_CREATED) and not version.delete_marker:
            actual_event = event.removesuffix(_DELETE_MARKER_CREATED) + ":Delete"
        tasks = {EVENT_QUEUE: list(notifications.notification_tasks(bucket, actual_event, origin, version))}
        return tasks | watch_tasks(bucket, actual_event, origin, version) if is_watched else tasks

    return announce


class DeliveryCounts(NamedTuple):
    """Numbers of records since this process started."""

    delivered: int = 0
    failed: int = 0
    dropped: int = 0


class DeliverySettings(NamedTuple):
    """The options of event delivery.

    `targets`: by ARN. `region`: the server's. `keep_ms`: how long delivery of a record is attempted before it is
    dropped. `minio`: messages have MinIO's form. `denial(arn, bucket, owner, was_denied)`: why the records of a
    bucket must not be sent now, or "".
    """

    targets: Mapping[str, EventTarget]
    region: str
    keep_ms: int
    minio: bool = False
    denial: Callable[[str, str, str, bool], str] = lambda *_: ""

    def message(self, event: QueuedEvent) -> bytes:
        """The message that targets receive."""
        if not self.minio:
            return event.message(self.region)
        from app.core.s3.minio_events import minio_message  # most servers do not need it

        return minio_message(event.record_in(self.region))

    def target(self, arn: str) -> EventTarget | None:
        """The target of an ARN. Records for EventBridge go to the target of that kind."""
        if arn == EVENT_BRIDGE_TARGET:
            arn = next((target for target in self.targets if is_event_bridge(target)), "")
        return self.targets.get(arn)


class _Outcome(NamedTuple):
    """The result of one delivery attempt.

    `later`: the task for the next attempt, None when no further one is needed.
    """

    task: Task
    later: Task | None


class EventDelivery:
    """Delivers queued records. A lease ensures that one process does so at a time. `dropped` is called with the
    reason for every record given up, `failing` with that of a target that begins to fail.

    Each target is served by a greenlet of its own, so one that hangs delays only its own records.
    """

    def __init__(
        self,
        store: MetadataStore,
        sources: ClockAndIds,
        settings: DeliverySettings,
        send: SendMessage,
        dropped: Callable[[str], object],
        failing: Callable[[str], object] = do_nothing,
    ) -> None:
        self._store = store
        self._sources = sources
        self._settings = settings
        self._due = DueTasks(store)
        self._send = send
        self._dropped = dropped
        self._failing = failing
        self._sending: dict[str, gevent.Greenlet] = {}  # by ARN: targets to which records are being sent
        self._next_attempt_ms: dict[str, int] = {}  # by ARN: the next attempt at targets that failed
        self._record_ms: dict[str, float] = {}  # by ARN: how long the target took for a record lately
        self._planned_ms: dict[str, int] = {}  # by ARN: when the target will have sent what is planned for it
        self._failed: set[str] = set()  # ARNs of targets that took nothing since they failed
        self._late: dict[str, tuple[int, str]] = {}  # by ARN: when a record that had waited long last failed, and why
        self._met_unknown = False  # whether a record was for a target that only another node's settings may have
        self._left_ms = 0  # when the lease was given up for that last
        self.counts = DeliveryCounts()

    def conditions(self) -> Iterator[Condition]:
        """Report the targets that keep failing, while this process attempts them."""
        now_ms = self._sources.now_ms()
        self._late = {arn: late for arn, late in self._late.items() if now_ms - late[0] < _LATE_SHOWN_MS}
        if late := [f"{arn}: {inert(reason)}" for arn, (_, reason) in sorted(self._late.items())]:
            yield codes.EVENTS_UNDELIVERED(f"events wait for their target: {'; '.join(late[:3])}")

    def run(self, holder: str) -> int:
        """Attempt every due record once. Returns the number delivered. Targets that take longer than
        DELIVERY_WAIT_SECONDS continue in the background; their results are collected by the next calls."""
        delivered = self._collect_outcomes()
        lease = Lease(self._store, LEASE, holder, self._sources.now_ms, LEASE_MS)
        for _ in range(limits.DELIVERY_PAGES_MAX):
            now_ms = self._sources.now_ms()
            if is_pending(self._left_ms + _LEFT_MS, now_ms, _LEFT_MS):
                break
            confirm_reads = self._store.begin_reads(caller_commits=True)  # the lease
            due = self._due.of(EVENT_QUEUE, now_ms, limits.DELIVERY_PAGE)
            if not due or not lease.take():
                break
            confirm_reads()
            delivered += self._deliver(due, now_ms)
            if self._met_unknown and now_ms >= self._left_ms + _UNKNOWN_TARGET_MS:
                lease.release()
                self._left_ms = now_ms
        return delivered

    def _authorized(self, due: list[Task]) -> dict[str, list[tuple[Task, QueuedEvent]]]:
        """The records that may be sent, by target. Denied ones are retried like those of a target that fails."""
        tasks_by_target: dict[str, list[tuple[Task, QueuedEvent]]] = {}
        dropped, denied, denial = [], [], cache(self._settings.denial)
        for task in due:
            try:
                delivery = QueuedEvent.decode(task.body)
            except Corrupt:
                self._drop("a queued event cannot be parsed")
                dropped.append(task.task_id)
                continue
            if not (reason := denial(delivery.arn, *delivery.bucket_and_owner, delivery.was_denied)):
                tasks_by_target.setdefault(delivery.arn, []).append((task, delivery))
            elif later := self._retry_task(task, delivery.as_denied(), reason):
                denied.append(later)
            else:
                dropped.append(task.task_id)
        if dropped:
            self._store.tasks_done(EVENT_QUEUE, dropped)
        if denied:
            self._store.tasks_update(EVENT_QUEUE, denied)
        return tasks_by_target

    def _deliver(self, due: list[Task], now_ms: int) -> int:
        tasks_by_target = self._authorized(due)
        self._met_unknown = any(self._settings.target(arn) is None for arn in tasks_by_target)
        wait_ms_max = 2 * limits.DELIVERY_BACKOFF_MS_MAX
        planned = {arn: self._next_attempt_ms.get(arn, 0) for arn in tasks_by_target}
        postponed = {arn: next_ms for arn, next_ms in planned.items() if is_pending(next_ms, now_ms, wait_ms_max)}
        started = {
            arn: gevent.spawn(self._deliver_to_target, arn, share)
            for arn, share in tasks_by_target.items()
            if arn not in self._sending and arn not in postponed
        }
        self._sending.update(started)
        gevent.joinall(list(started.values()), limits.DELIVERY_WAIT_SECONDS)
        delivered = self._collect_outcomes()
        # Records of a busy target are postponed: they would fill the next page, and leave no room for other targets.
        for arn, share in tasks_by_target.items():
            if arn in self._sending:
                free_ms = self._plan(arn, len(share), now_ms)
                postponed[arn] = now_ms + limits.DELIVERY_POSTPONE_MS if arn in started else free_ms
            else:
                self._planned_ms.pop(arn, None)  # it has caught up, or it fails and has its own schedule
        waiting = [
            task._replace(due_ms=due_ms) for arn, due_ms in postponed.items() for task, _ in tasks_by_target[arn]
        ]
        if waiting:
            self._store.tasks_update(EVENT_QUEUE, waiting)
        return delivered

    def _plan(self, arn: str, records: int, now_ms: int) -> int:
        """Plan further records of a target. Returns when it has sent those planned before, if it stays as fast."""
        begin_ms = max(self._planned_ms.get(arn, 0), now_ms)
        self._planned_ms[arn] = begin_ms + int(records * self._record_ms.get(arn, _RECORD_MS))
        return begin_ms

    def _collect_outcomes(self) -> int:
        """Remove or reschedule the records of targets that have finished. Returns the number delivered."""
        finished = [arn for arn, serving in self._sending.items() if serving.ready()]
        outcomes: list[_Outcome] = [outcome for arn in finished for outcome in self._sending.pop(arn).get()]
        done = [task.task_id for task, later in outcomes if later is None]
        again = [later for _, later in outcomes if later is not None]
        if done:
            self._store.tasks_done(EVENT_QUEUE, done)
        if again:
            self._store.tasks_update(EVENT_QUEUE, again)
        return len(done)

    def _deliver_to_target(self, arn: str, tasks: list[tuple[Task, QueuedEvent]]) -> list[_Outcome]:
        """Send one target its records of a page. The first is sent alone: if it fails, the others are rescheduled
        without an attempt."""
        target = self._settings.target(arn)
        self._next_attempt_ms.pop(arn, None)
        reasons = ["" if target is not None else "its target is no longer configured (notification_targets)"]

        def attempt(entry: tuple[Task, QueuedEvent]) -> _Outcome:
            task, delivery = entry
            if target is not None and not reasons[0]:
                try:
                    self._send(target, self._settings.message(delivery))
                    self.counts = self.counts._replace(delivered=self.counts.delivered + 1)
                    self._failed.discard(arn)
                    self._late.pop(arn, None)
                    return _Outcome(task, None)
                except Exception as error:  # noqa: BLE001 -- a broker's library may raise anything; other targets continue
                    reasons[0] = str(error) if isinstance(error, StoreError) else describe_error(error)
                    if arn not in self._failed:
                        self._failed.add(arn)
                        self._failing(f"{arn}: {reasons[0]}")
                    self.counts = self.counts._replace(failed=self.counts.failed + 1)
                    self._next_attempt_ms[arn] = self._sources.now_ms() + _retry_delay_ms(delivery)
            if (now_ms := self._sources.now_ms()) - delivery.first_ms >= _LATE_MS:
                self._late[arn] = now_ms, reasons[0]
            return _Outcome(task, self._retry_task(task, delivery, reasons[0]))

        begun_ms = self._sources.now_ms()
        outcomes = [attempt(tasks[0]), *Pool(limits.DELIVERIES_AT_ONCE).map(attempt, tasks[1:])]
        self._record_ms[arn] = (self._sources.now_ms() - begun_ms) / len(tasks)
        return outcomes

    def _retry_task(self, task: Task, delivery: QueuedEvent, reason: str) -> Task | None:
        """The task for the next attempt, None when the record has been attempted for `keep_ms` and is dropped."""
        now_ms = self._sources.now_ms()
        if self._sources.date().reached_since(delivery.first_ms) - delivery.first_ms >= self._settings.keep_ms:
            self._drop(f"{delivery.arn}: {reason}")
            return None
        tried = delivery._replace(attempts=delivery.attempts + 1)
        return Task(task.task_id, now_ms + _retry_delay_ms(delivery), tried.encode())

    def _drop(self, reason: str) -> None:
        self.counts = self.counts._replace(dropped=self.counts.dropped + 1)
        self._dropped(reason)


def _retry_delay_ms(delivery: QueuedEvent) -> int:
    """Milliseconds until the next attempt: 1 s, 2 s, 4 s and so on, up to DELIVERY_BACKOFF_MS_MAX."""
    return min(1000 << min(delivery.attempts, 20), limits.DELIVERY_BACKOFF_MS_MAX)
