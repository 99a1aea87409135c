"""Queues the existing versions of a bucket for replication, and reports to other jobs which versions are pending."""

import json
from collections.abc import Callable
from typing import Final

from app.core import limits
from app.core.errors import Missing, describe_error
from app.core.model import Bucket, Task, Version
from app.core.s3.replication import (
    FAILED,
    Tasks,
    active_rules,
    deciding_rules,
    is_unreplicated,
    outcome_at,
    queue_name,
    tasks_for,
)
from app.ports.metadata import MetadataStore
from app.services.backoff import Backoff
from app.services.context import ClockAndIds
from app.services.leases import Lease
from app.services.lookups import pace_scan
from app.services.replication.config import RESYNCS, Resync, Route, resync_note
from app.services.replication.routes import routes

_LEASE_MS: Final = 60_000
_PAGES_PER_STEP: Final = 20  # of all buckets together; each gets at least one


def awaits_replication(store: MetadataStore, bucket: Bucket, version: Version) -> bool:
    """Whether a destination may still need the version from this bucket: it is pending, has failed, or a resync has
    queued it or may yet do so. Such a version must not expire or be archived."""
    destinations = [rule.destination for rule in deciding_rules(bucket, version, replicas=True)]
    if not destinations:
        return False
    if is_unreplicated(bucket, version):
        return True
    # The note is read first: it is deleted only after the last task is queued.
    if store.notes_scan(resync_note(bucket.bucket_id), "", 1):
        return True
    queued = tasks_for(bucket, version, destinations, 0, "", whole=True)
    return any(store.tasks_get(queue, [task.task_id for task in tasks]) for queue, tasks in queued.items())


class Resyncing:
    """Queues existing versions, a page at a time. `failed`: called with the reason when a bucket's step fails."""

    def __init__(
        self, store: MetadataStore, sources: ClockAndIds, holder: str, failed: Callable[[str], object]
    ) -> None:
        self._store = store
        self._sources = sources
        self._lease = Lease(store, RESYNCS, holder, sources.now_ms, _LEASE_MS)
        self._failed = failed
        self._backoff = Backoff(sources.now_ms, limits.BACKOFF_MS_FIRST, limits.REPLICATION_REST_MS_MAX)

    def step(self) -> None:
        """Continue with every bucket that has fewer than REPLICATION_RESYNC_AHEAD versions queued."""
        notes = self._store.notes_scan(RESYNCS, "", limits.BUCKETS_PAGE)
        if not notes or not self._lease.take():
            return
        for name, document in notes:
            if self._backoff.is_waiting(name):
                continue
            try:
                self._step(name, document, max(1, _PAGES_PER_STEP // len(notes)))
                self._backoff.succeed(name)
            except Exception as error:  # noqa: BLE001 -- the other buckets continue
                self._backoff.fail(name)
                self._failed(f"{name}: {describe_error(error)}")

    def _step(self, name: str, document: bytes, pages: int) -> None:
        bucket_id = bytes.fromhex(name.removeprefix(RESYNCS))
        own = [route for route in routes(self._store) if route.bucket_id == bucket_id]
        left = Resync(*json.loads(document)) if own else None
        for _ in range(pages):
            if left is None:
                break
            before, left = left, self._queue_some(own, left)
            if left == before:  # its queue is full
                break
        if self._store.note_get(name) == document:  # otherwise a new resync was requested meanwhile
            self._store.note_put(name, None if left is None else json.dumps(left).encode())

    def _queue_some(self, own: list[Route], resync: Resync) -> Resync | None:
        """None once every version was looked at."""
        try:
            bucket = self._store.bucket_get(own[0].bucket)
        except Missing:
            return None
        if bucket.bucket_id != own[0].bucket_id or not active_rules(bucket):
            return None
        ahead = limits.REPLICATION_RESYNC_AHEAD
        if any(
            self._store.tasks_count(queue_name(route.bucket_id, route.destination), ahead) >= ahead for route in own
        ):
            return resync
        start, seq = bytes.fromhex(resync.key), resync.seq or None
        page = self._store.versions_scan(bucket.bucket_id, start, seq, None, limits.REPLICATION_RESYNC_STEP)
        tasks: dict[str, list[Task]] = {}
        for version in page:
            for queue, queued in self._tasks(bucket, version, resync).items():
                tasks.setdefault(queue, []).extend(queued)
        for queue, queued in tasks.items():
            self._store.tasks_put(queue, queued)
        if len(page) < limits.REPLICATION_RESYNC_STEP:
            return None
        pace_scan(len(page))
        return resync._replace(key=page[-1].key.hex(), seq=page[-1].seq)

    def _tasks(self, bucket: Bucket, version: Version, resync: Resync) -> Tasks:
        wanted = [
            rule.destination
            for rule in deciding_rules(bucket, version, replicas=not resync.only_failed)
            if not resync.only_failed or outcome_at(version, rule.destination).startswith(FAILED)
        ]
        return tasks_for(bucket, version, wanted, self._sources.now_ms(), "resync", whole=True)
