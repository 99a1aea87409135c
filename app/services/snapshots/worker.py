"""Takes scheduled snapshots and deletes expired ones.

Every node with the database checks the schedules, so each can report an overdue one. Only the holder of the lease acts.
Names derive from the due time, so it is harmless if two nodes do.
"""

import math
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from app.core.durations import duration_text
from app.core.errors import CommandRefused, Missing, S3Error, StoreError, describe_error
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import Bucket
from app.core.snapshot_model import ORIGIN_SCHEDULE, Snapshot, SnapshotLocked
from app.core.snapshot_rules import OVERDUE_MS, SCHEDULES_CONFIG, Schedule
from app.ports.metadata import MetadataStore
from app.services.leases import Lease
from app.services.lookups import IdleGate, configured_buckets
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.schedules import schedules_of

LEASE: Final = "snapshots"
LEASE_MS: Final = 120_000
_EXPIRED_PER_STEP: Final = 100
_CLOCK_JUMPED: Final = "the clock has jumped; see zapfs admin gc status"


class WorkerSettings(NamedTuple):
    """The options of the snapshot worker.

    `holder`: this node in leases. `jump_ms`: see ClockGuard. `is_paused`: garbage collection is, so nothing may
    expire. `done`: gets the event and the snapshot of each change. `failed`: gets the text of each error.
    """

    holder: str
    now_ms: Callable[[], int]
    jump_ms: Callable[[], int]
    is_paused: Callable[[], bool]
    done: Callable[[str, Snapshot], object]
    failed: Callable[[str], object]


class _Next(NamedTuple):
    """The next snapshot of one schedule. `error`: why this node could not take the last one."""

    due_ms: int
    bucket: str
    error: str = ""


class SnapshotWorker:
    """Takes scheduled snapshots and deletes expired ones.

    `taken`, `expired`: the snapshots that this process took and deleted.
    """

    def __init__(self, store: MetadataStore, snapshots: Snapshots, settings: WorkerSettings) -> None:
        self._store = store
        self._snapshots = snapshots
        self._settings = settings
        self._lease = Lease(store, LEASE, settings.holder, settings.now_ms, LEASE_MS)
        self._next: list[_Next] = []
        self._gate = IdleGate(store)
        self.taken = 0
        self.expired = 0
        self._delayed = 0  # expired snapshots whose lock is delayed by unconfirmed downtime

    @property
    def schedule_count(self) -> int:
        """As of the last step."""
        return len(self._next)

    def overdue_count(self) -> int:
        """The schedules whose snapshot is late. It also grows while steps fail or hang."""
        return len(self._overdue())

    def conditions(self) -> Iterator[Condition]:
        """Report overdue schedules."""
        if overdue := self._overdue():
            first, others = min(overdue), len({each.bucket for each in overdue}) - 1
            buckets = first.bucket + (f" and {others} more" if others else "")
            cause = inert(first.error) or "see zapfs admin work"
            yield codes.SNAPSHOTS_OVERDUE(f"scheduled snapshots are overdue for bucket {buckets}: {cause}")

    def _overdue(self) -> list[_Next]:
        before_ms = self._settings.now_ms() - OVERDUE_MS
        return [each for each in self._next if each.due_ms < before_ms]

    def take_due(self) -> None:
        """Check every schedule. The failure of one does not stop the others. Raises StoreError."""
        if self._gate.is_idle(self._settings.now_ms()):
            return
        scheduled = configured_buckets(self._store, SCHEDULES_CONFIG)
        self._next = [each for bucket in scheduled for each in self._run_bucket(bucket)]
        self._gate.rest(min((0 if each.error else each.due_ms for each in self._next), default=math.inf))

    def expire(self) -> bool:
        """Delete some expired snapshots; returns whether more may be waiting. Raises StoreError."""
        settings = self._settings
        date = self._snapshots.date()
        limit = self._delayed + _EXPIRED_PER_STEP
        listed = self._store.snapshots_expired(date.trusted_ms, limit)
        found = [
            each for each in listed if max(each.expires_ms, each.locked_until_ms) <= date.reached_since(each.created_ms)
        ]
        self._delayed = len(listed) - len(found)
        if not found:
            return len(listed) == limit
        if settings.is_paused() or settings.jump_ms() or not self._lease.take():
            return False
        for snapshot in found:
            try:
                self._store.snapshot_delete(snapshot, date.reached_since(snapshot.created_ms))
            except (Missing, SnapshotLocked):
                continue  # deleted or locked meanwhile
            self.expired += 1
            settings.done("snapshot expired", snapshot)
        return len(listed) == limit

    def _run_bucket(self, bucket: Bucket) -> list[_Next]:
        try:
            return [self._run(bucket, schedule) for schedule in schedules_of(bucket)]
        except StoreError as error:
            self._settings.failed(f"{bucket.name}: {describe_error(error)}")
            known = [each.due_ms for each in self._next if each.bucket == bucket.name]
            return [_Next(min(known, default=self._settings.now_ms()), bucket.name, describe_error(error))]

    def _run(self, bucket: Bucket, schedule: Schedule) -> _Next:
        now_ms, error = self._settings.now_ms(), ""
        name = schedule.name_at(now_ms)
        if not self._exists(bucket, name):
            error = self._take(bucket, schedule, name)
            if not self._exists(bucket, name):
                own = (each for each in self._snapshots.of_bucket(bucket) if each.name.startswith(schedule.prefix))
                last_ms = max((each.created_ms for each in own if each.created_ms <= now_ms), default=0)
                return _Next(schedule.due_ms(last_ms), bucket.name, error)
        return _Next(schedule.due_ms(now_ms), bucket.name)

    def _exists(self, bucket: Bucket, name: str) -> bool:
        try:
            self._store.snapshot_get(bucket.bucket_id, name)
        except Missing:
            return False
        return True

    def _take(self, bucket: Bucket, schedule: Schedule, name: str) -> str:
        """Why it failed; "" if it was taken, or is left to another node."""
        if self._settings.jump_ms():  # before the lease, which would be dated by the wrong clock
            return _CLOCK_JUMPED
        if not self._lease.take():
            return ""
        lock_ms = schedule.keep_ms if schedule.locked else 0
        try:
            snapshot = self._snapshots.create(bucket, name, schedule.keep_ms, lock_ms, ORIGIN_SCHEDULE)
        except (CommandRefused, S3Error) as error:
            if error.code not in ("EntityAlreadyExists", "NoSuchBucket"):
                self._settings.failed(f"{bucket.name}, every {duration_text(schedule.every_ms)}: {error.message}")
            return error.message
        self.taken += 1
        self._settings.done("scheduled snapshot taken", snapshot)
        return ""
