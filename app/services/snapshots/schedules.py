"""The snapshot schedules of a bucket, which are one of its configurations. worker.py runs them."""

from collections.abc import Callable
from dataclasses import replace

from app.core.durations import duration_text
from app.core.errors import CommandRefused, Corrupt
from app.core.model import Bucket
from app.core.snapshot_rules import SCHEDULES_CONFIG, Schedule, check_schedules, schedules_document, stored_schedules
from app.ports.metadata import MetadataStore
from app.services.auth.acls import amend_bucket


def schedules_of(bucket: Bucket) -> list[Schedule]:
    """By interval. Raises Corrupt."""
    return stored_schedules(bucket.configs.get(SCHEDULES_CONFIG))


class Schedules:
    """Changes schedules, without a permission check. Existing snapshots keep their expiry and their lock.
    `require_upgraded`: see gate.py. All methods raise CommandRefused, NoSuchBucket and StoreError."""

    def __init__(self, store: MetadataStore, require_upgraded: Callable[[], None]) -> None:
        self._store = store
        self._require_upgraded = require_upgraded

    def put(self, bucket: Bucket, schedule: Schedule) -> None:
        """Add a schedule, or replace the one with its interval; durable on return."""
        self._require_upgraded()

        def amend(current: Bucket) -> Bucket:
            try:
                present = {each.every_ms: each for each in schedules_of(current)}
            except Corrupt:
                present = {}  # setting a schedule is the repair
            since_ms = present.get(schedule.every_ms, schedule).since_ms
            wanted = [*{**present, schedule.every_ms: schedule._replace(since_ms=since_ms)}.values()]
            check_schedules(wanted)
            return _with_schedules(current, wanted)

        amend_bucket(self._store, bucket, amend)

    def delete(self, bucket: Bucket, every_ms: int) -> None:
        """Remove the schedule with this interval; durable on return."""

        def amend(current: Bucket) -> Bucket:
            present = schedules_of(current)
            others = [each for each in present if each.every_ms != every_ms]
            if others == present:
                text = f"The bucket {bucket.name} has no schedule with the interval {duration_text(every_ms)}."
                raise CommandRefused("NoSuchEntity", text)
            return _with_schedules(current, others)

        amend_bucket(self._store, bucket, amend)


def _with_schedules(bucket: Bucket, schedules: list[Schedule]) -> Bucket:
    others = {kind: document for kind, document in bucket.configs.items() if kind != SCHEDULES_CONFIG}
    return replace(bucket, configs={**others, SCHEDULES_CONFIG: schedules_document(schedules)} if schedules else others)
