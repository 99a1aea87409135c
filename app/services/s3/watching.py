"""Watchers: clients that receive the events of a bucket, or of all buckets of their account, as a stream.

Events pass through the metadata store, so a watcher sees those of every worker and gateway. Its registration expires
unless it is renewed, so a watcher that died or stalled stops costing anything. A watcher that may have missed an event
ends with an error. Loaded only with `minio_compatibility`.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from app.core import limits
from app.core.errors import Missing, S3Error, StoreError
from app.core.model import Bucket
from app.core.policy.action_keys import listing_keys
from app.core.s3 import minio_events
from app.core.s3.minio_events import Watch, WatchedEvent, watch_queue, watches_of, with_watches
from app.ports.metadata import EVERY_ROW, MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.auth.authorization import Authorizer
from app.services.context import ClockAndIds, RequestContext
from app.services.events import event_origin

_NOTES: Final = watch_queue("")
_RENEW_MS: Final = limits.WATCH_LEASE_MS // 3
_MARGIN_MS: Final = limits.WATCH_LEASE_MS // 6  # for the difference between the clocks of gateways
_ABANDONED_MAX: Final = 100  # notes examined when a watcher starts


def _missed(reason: str) -> S3Error:
    return S3Error("SlowDown", f"Events may have been missed: {reason}. List the objects, and watch again.")


class Watcher:
    """One stream of events. `bucket`: "" for all buckets of the caller's account. Raises S3Error; StoreError from the
    store passes through. Call `close` also after `open` failed."""

    def __init__(
        self, store: MetadataStore, guard: Authorizer, sources: ClockAndIds, bucket: str, watch: Watch
    ) -> None:
        self._store = store
        self._guard = guard
        self._now_ms = sources.now_ms
        self._id = sources.new_id().hex()
        self._queue = watch_queue(self._id)
        self._name = bucket
        self._watch = watch
        self._account = ""  # canonical id; only of a watcher of all buckets
        self._buckets: dict[str, Bucket] = {}  # by id in hex: as last seen, for the last events of a deleted one

    def open(self, call: RequestContext, expected_owner: str = "") -> None:
        """Register. Every request that begins after the return queues its events. Raises NoSuchBucket, AccessDenied,
        InvalidArgument, SlowDown."""
        self._authorize(call, expected_owner)
        self._watch.check()
        self._account = "" if self._name else call.caller.canonical_id
        _remove_abandoned(self._store, self._now_ms())
        self._register(is_first=True)

    def read(self, call: RequestContext) -> list[bytes] | None:
        """The lines of the next events that the caller may see; None if nothing is queued. `call`: with the caller's
        present permissions and the present time."""
        confirm_reads = self._store.begin_reads()
        tasks = self._store.tasks_due(self._queue, EVERY_ROW, limits.DELIVERY_PAGE)
        self._keep_registered()
        if not tasks:
            return None
        if len(tasks) == limits.DELIVERY_PAGE:
            most = limits.WATCH_BACKLOG_MAX
            if self._store.tasks_count(self._queue, most + 1) > most:
                raise _missed(f"the client is more than {most} events behind")
        confirm_reads()
        events = [WatchedEvent(*json.loads(task.body)) for task in tasks]
        for name in {event.bucket for event in events}:
            self._refresh(name)
        lines = [line for event in events if (line := self._line(call, event))]
        self._store.tasks_done(self._queue, [task.task_id for task in tasks])
        return lines

    def check(self, call: RequestContext) -> None:
        """Raises unless the caller may still watch, and the watched bucket is the one at which it registered."""
        bucket = self._authorize(call)
        if self._name and self._id not in watches_of(bucket, 0):
            raise _missed("the bucket was replaced, or the registration was lost")

    def close(self) -> None:
        """Unregister. What cannot be removed now expires."""
        if not self._watch.expires_ms:
            return
        self._watch = self._watch._replace(expires_ms=0)
        with suppress(StoreError):  # the watch and its queue expire
            self._store.note_put(
                self._queue, json.dumps(["", self._watch._replace(expires_ms=self._now_ms())]).encode()
            )
            for bucket in self._watched_buckets():
                if self._id in watches_of(bucket, 0):
                    _set_watch(self._store, bucket, self._id, None, self._now_ms())
            _empty_queue(self._store, self._queue)

    def _authorize(self, call: RequestContext, expected_owner: str = "") -> Bucket:
        keys = listing_keys(self._watch.prefix or None)
        if self._name:
            action = "s3:ListenBucketNotification"
            return self._guard.authorize(call, self._name, action, expected_owner=expected_owner, keys=keys).bucket
        if not call.caller.canonical_id:
            raise S3Error("AccessDenied", reason="anonymous callers have no buckets to watch")
        account = Bucket(b"", "", call.caller.canonical_id, call.now_ms)
        self._guard.require_permission(call, account, "s3:ListenNotification", keys=keys)
        return account

    def _watched_buckets(self) -> list[Bucket]:
        if not self._name:
            return self._store.buckets_scan(self._account, "", "", limits.WATCH_BUCKETS_MAX + 1)
        try:
            return [self._store.bucket_get(self._name)]
        except Missing:
            return []

    def _keep_registered(self) -> None:
        left_ms = self._watch.expires_ms - self._now_ms()
        if left_ms < _MARGIN_MS:
            raise _missed("the client did not read the stream in time")
        if left_ms < limits.WATCH_LEASE_MS - _RENEW_MS:
            self._register(is_first=False)

    def _register(self, *, is_first: bool) -> None:
        """The note comes first: a bucket that is created meanwhile is either found here, or finds the note."""
        before_ms = self._watch.expires_ms
        self._watch = self._watch._replace(expires_ms=self._now_ms() + limits.WATCH_LEASE_MS)
        self._store.note_put(self._queue, json.dumps([self._account, self._watch]).encode())
        buckets = self._watched_buckets()
        if len(buckets) > limits.WATCH_BUCKETS_MAX:
            most = limits.WATCH_BUCKETS_MAX
            raise S3Error("InvalidRequest", f"The account has more than {most} buckets. Watch single buckets.")
        if len(self._buckets) > 2 * limits.WATCH_BUCKETS_MAX:
            self._buckets.clear()
        for bucket in buckets:
            self._buckets[bucket.bucket_id.hex()] = bucket
            is_unwatched = not is_first and self._id not in watches_of(bucket, 0)
            if is_unwatched and self._store.versions_scan(bucket.bucket_id, b"", None, None, 1):
                raise _missed(f"the bucket {bucket.name} was not watched from its creation")
            _set_watch(self._store, bucket, self._id, self._watch, self._now_ms())
        if not is_first and self._now_ms() >= before_ms:
            raise _missed("the registration was not renewed in time")

    def _refresh(self, name: str) -> None:
        with suppress(Missing):
            bucket = self._store.bucket_get(name)
            self._buckets[bucket.bucket_id.hex()] = bucket

    def _line(self, call: RequestContext, event: WatchedEvent) -> bytes:
        """Empty if the caller may not list the key."""
        key = event.key.encode()
        # The policy of a bucket that was deleted before it was seen is unknown; the caller's own policies decide.
        bucket = self._buckets.get(event.bucket_id) or Bucket(b"", event.bucket, self._account, call.now_ms)
        if not self._guard.may_list_key(call, bucket, key, self._watch.prefix.encode() if key else b""):
            return b""
        return event.line(with_metadata=self._guard.is_allowed(call, bucket, "s3:GetObject", key, event.version))


def _set_watch(store: MetadataStore, bucket: Bucket, watch_id: str, watch: Watch | None, now_ms: int) -> None:
    """Register, renew or, with None, unregister. Expired registrations are dropped. Raises SlowDown."""

    def amend(current: Bucket) -> Bucket:
        watches = {name: each for name, each in watches_of(current, now_ms).items() if name != watch_id}
        if watch is not None:
            if len(watches) >= limits.WATCHERS_PER_BUCKET_MAX:
                raise S3Error("SlowDown", f"The bucket {bucket.name} already has {len(watches)} watchers.")
            watches[watch_id] = watch
        return replace(current, configs=with_watches(current.configs, watches))

    with suppress(Missing):
        store.bucket_amend(bucket.bucket_id, amend)


def _empty_queue(store: MetadataStore, queue: str) -> bool:
    """Returns whether the queue is empty now. The work is bounded; a later call continues."""
    for _ in range(2 * limits.WATCH_BACKLOG_MAX // limits.DELIVERY_PAGE):
        tasks = store.tasks_due(queue, EVERY_ROW, limits.DELIVERY_PAGE)
        if not tasks:
            return True
        store.tasks_done(queue, [task.task_id for task in tasks])
    return False


def _remove_abandoned(store: MetadataStore, now_ms: int) -> None:
    """Remove the queues and notes of watchers that ended a while ago."""
    for name, document in store.notes_scan(_NOTES, "", _ABANDONED_MAX):
        if Watch(*json.loads(document)[1]).expires_ms + limits.WATCH_LEASE_MS < now_ms:
            if not _empty_queue(store, name):
                return
            store.note_put(name, None)


def _account_watches(store: MetadataStore, account: str, now_ms: int) -> Iterator[tuple[str, Watch]]:
    """The watchers of all buckets of an account, with their ids."""
    after = ""
    while page := store.notes_scan(_NOTES, after, limits.BUCKETS_PAGE):
        for name, document in page:
            owner, values = json.loads(document)
            if owner == account and Watch(*values).expires_ms > now_ms:
                yield name.removeprefix(_NOTES), Watch(*values)
        after = page[-1][0]


def announce_new_bucket(store: MetadataStore, call: RequestContext, bucket: Bucket) -> None:
    """Register the watchers of all buckets at a new one, and notify them. The bucket exists whether or not this
    succeeds; a watcher that was not registered notices at its next renewal."""
    with warn_on_error("event dropped", StoreError, S3Error, bucket=bucket.name):
        watches = dict(_account_watches(store, bucket.owner, call.now_ms))
        for watch_id, watch in watches.items():
            _set_watch(store, bucket, watch_id, watch, call.now_ms)
        watched = replace(bucket, configs=with_watches(bucket.configs, watches))
        _announce(store, call, watched, minio_events.BUCKET_CREATED)


def announce_deleted_bucket(store: MetadataStore, call: RequestContext, bucket: Bucket) -> None:
    """Notify the watchers of a bucket that it is gone, which it is whether or not this succeeds."""
    with warn_on_error("event dropped", StoreError, bucket=bucket.name):
        _announce(store, call, bucket, minio_events.BUCKET_REMOVED)


def _announce(store: MetadataStore, call: RequestContext, bucket: Bucket, event: str) -> None:
    version = minio_events.placeholder_version(bucket.bucket_id)
    for queue, tasks in minio_events.watch_tasks(bucket, event, event_origin(call), version).items():
        store.tasks_put(queue, tasks, bucket.bucket_id)
