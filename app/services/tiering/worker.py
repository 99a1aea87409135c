"""Moves versions to tiers, restores them, and deletes what tiers no longer need.

Three kinds of queues say what is to be done (app/core/s3/tiers.py). A task is done when the version has the state that
it asks for, so that repeating one is harmless. The state changes in one transaction, only if the version is still the
one whose bytes were sent. The lease only avoids double work: no change relies on it, or on what was read before the
change's transaction. See docs/internals/background.md.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

import gevent
from gevent.event import Event
from gevent.pool import Pool

from app.core import limits
from app.core.backup_holds import HELD_MS
from app.core.cluster.remotes import Tier
from app.core.errors import (
    ArchivedAtRemote,
    Conflict,
    Corrupt,
    Missing,
    S3Error,
    StoreError,
    Unavailable,
    describe_error,
)
from app.core.model import FOR_GOOD, Bucket, BucketId, Task, TierState, Version
from app.core.partitions import partition_of
from app.core.s3.headers import STANDARD
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.tiers import (
    EMPTYING_NOTE,
    ERROR_NOTE,
    MOVE_QUEUE,
    NEEDED,
    OBJECT_QUEUE,
    RESTORE_QUEUE,
    SentObject,
    TierTask,
)
from app.core.snapshot_model import HolderCursor
from app.ports.metadata import Announce, MetadataStore, ReturnedContent, TierChange
from app.ports.remotes import RemoteRefusal
from app.services.background.holds import hold_tier_object
from app.services.background.lifecycle import AnnouncementMaker, StorageClassTransitions
from app.services.background.pauses import read_pause
from app.services.backoff import Backoff
from app.services.context import SYSTEM, ClockAndIds, RequestContext, RequestTrace
from app.services.due_tasks import DueTasks
from app.services.leases import Lease
from app.services.lookups import all_buckets
from app.services.replication.resync import awaits_replication
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.outgoing import SourceUnavailable
from app.services.storage.reader import ObjectReader, StoredContent
from app.services.storage.storage_classes import ProfileSelector
from app.services.storage.writer import ObjectWriter
from app.services.tiering.fetching import TierFetcher
from app.services.tiering.object_records import ObjectRecords
from app.services.tiering.remote_objects import TierObjects
from app.services.tiering.trial import TrialFailed

LEASE: Final = "tiers"
LEASE_MS: Final = 120_000
_SOON_MS: Final = 5_000  # the next attempt after a change of the version
_AWAY_MS: Final = 10_000  # without attempts, after a remote did not respond
_NOTED_MS: Final = 2_000  # between two writes of a tier's last error
_WAITING_MS: Final = 60_000  # between two checks of a version that waits for its replication or restore
_Work = Callable[[Task], int | None]
"""Does a task; returns when it has to be done again, None if it is done."""


class TierStores(NamedTuple):
    """Where bytes are read, written and sent. `profiles`: of what is restored. `transitions`: bring versions back.
    `sealing`: opens the keys that verify encrypted data."""

    reader: ObjectReader
    writer: ObjectWriter
    objects: TierObjects
    profiles: ProfileSelector
    transitions: StorageClassTransitions
    sealing: ObjectEncryption


class TierSettings(NamedTuple):
    """The options of the tiering worker.

    `holder`: the name of this process in the lease. `announce`: makes events. `failed`: called with the reason for
    every attempt that failed.
    """

    holder: str
    clock: LifecycleClock
    announce: AnnouncementMaker
    failed: Callable[[str], object]


@dataclass(slots=True)
class TierCounts:
    """Since this process started. `waiting`: versions to be moved, as last counted."""

    moved: int = 0
    moved_bytes: int = 0
    restored: int = 0
    restored_bytes: int = 0
    failed: int = 0
    waiting: int = 0


class _NotNowError(Exception):
    """A task stays as it is: its remote did not respond to another one, or another process works on it by now."""


class _RescheduledError(Exception):
    """A task was changed in its queue, and needs nothing more."""


class _VersionGoneError(Exception):
    """The version of a task was deleted or replaced."""


class TierWorker:
    """Works on the queues of each tier in a greenlet of its own, several versions at once, so that a slow remote delays
    only its own tiers. A lease lets one process at a time do so."""

    def __init__(self, store: MetadataStore, sources: ClockAndIds, stores: TierStores, settings: TierSettings) -> None:
        self._store = store
        self._now_ms = sources.now_ms
        self._stores = stores
        self._settings = settings
        self._lanes: dict[str, gevent.Greenlet] = {}  # by storage class
        self._busy: set[bytes] = set()
        self._due_moves = DueTasks(store)
        self._backoff = Backoff(sources.now_ms, limits.BACKOFF_MS_FIRST, _AWAY_MS)  # of tiers whose queues fail
        self._away_until_ms: dict[str, int] = {}  # remotes that did not respond
        self._noted_ms: dict[str, int] = {}
        self._buckets: dict[BucketId, str] = {}
        self._classes: set[str] = set()
        self._lease = Lease(store, LEASE, settings.holder, sources.now_ms, LEASE_MS)
        self.counts = TierCounts()

    def step(self, *, has_tasks: bool = True) -> None:
        """Start the work of every tier that has due tasks, and renew the lease. The work continues after the return.
        A tier that was removed a moment ago may still have a new version. `has_tasks`: whether any may be queued."""
        self._classes |= self._stores.profiles.tiers().keys()
        self._lanes = {name: lane for name, lane in self._lanes.items() if not lane.ready()}
        due = [name for name in sorted(self._classes - self._lanes.keys()) if has_tasks and self._due(name, 1)]
        if not (due or self._lanes):
            self._leave_to_others()
        elif self._lease.hold():
            self._lanes |= {name: gevent.spawn(self._serve, name) for name in due}

    def _serve(self, storage_class: str) -> None:
        """Work on a tier's tasks until none is due. Restores that are queued meanwhile come first on the next page."""
        pool, finished = Pool(limits.TIER_TASKS_AT_ONCE), Event()
        try:
            while self._lease.hold():
                finished.clear()
                started = False
                # Running tasks are left out now: once they end, their entries in this page are outdated.
                due = [each for each in self._due(storage_class, limits.TIER_PAGE) if each[1].task_id not in self._busy]
                for queue, task, work in due:
                    pool.wait_available()
                    if task.task_id not in self._busy:  # another queue may have a task for the same version
                        self._busy.add(task.task_id)
                        pool.spawn(self._do, storage_class, queue, task, work).rawlink(lambda _: finished.set())
                        started = True
                if not started and not len(pool):
                    break
                if not started:
                    finished.wait(1.0)
            pool.join()
        except Exception as error:  # noqa: BLE001 -- the other tiers continue
            self._backoff.fail(storage_class)
            self._report(storage_class, describe_error(error))
            pool.join()
        finally:
            pool.kill()

    def empty(self) -> bool:
        """Queue the next versions of a tier that is being emptied; whether there is one."""
        for name, document in self._store.notes_scan(EMPTYING_NOTE, "", 1):
            if not self._lease.hold():
                return False
            page = self._store.holders_walk(_read_cursor(document), limits.TIER_PAGE)
            for version, _ in page:
                with suppress(Conflict, Missing):  # it is gone, or is coming back already
                    self._empty_version(name.removeprefix(EMPTYING_NOTE), version)
            self._store.note_put(name, _cursor_document(page[-1].cursor) if page else None)
            return True
        return False

    def _empty_version(self, storage_class: str, version: Version) -> None:
        """Queue a version if it is in the tier. One whose class is no tier's may be there too: see `tier_repair`."""
        if version.attributes.tier is None:
            return
        if version.attributes.storage_class not in self._stores.profiles.tiers():
            version = self._store.tier_repair(version, self._now_ms())
        if version.attributes.storage_class == storage_class:
            self._stores.transitions.queue(version, STANDARD, self._now_ms())

    def wait(self) -> None:
        """Return when everything that was begun has ended."""
        gevent.joinall(list(self._lanes.values()))

    def close(self) -> None:
        """Stop at once. Unfinished tasks are repeated later."""
        gevent.killall(list(self._lanes.values()))

    def count(self) -> None:
        """Count what waits, up to TIER_TASKS_COUNTED of each kind."""
        queues = [MOVE_QUEUE + storage_class for storage_class in self._classes]
        self.counts.waiting = sum(self._store.tasks_count(queue, limits.TIER_TASKS_COUNTED) for queue in queues)

    def _due(self, storage_class: str, limit: int) -> list[tuple[str, Task, _Work]]:
        """Restores come first, as a client waits for them. Nothing is due while the tier's remote is unreachable."""
        now_ms, tier = self._now_ms(), self._stores.profiles.tiers().get(storage_class)
        if self._backoff.is_waiting(storage_class) or (tier and self._away_until_ms.get(tier.remote, 0) > now_ms):
            return []
        works: tuple[tuple[str, _Work], ...] = (
            (RESTORE_QUEUE, partial(self._restore, RESTORE_QUEUE + storage_class)),
            (MOVE_QUEUE, self._move),
            *(() if read_pause(self._store) else ((OBJECT_QUEUE, partial(self._delete, storage_class)),)),
        )
        return [
            (kind + storage_class, task, work)
            for kind, work in works
            for task in self._due_in(kind, storage_class, now_ms, limit)
        ]

    def _due_in(self, kind: str, storage_class: str, now_ms: int, limit: int) -> list[Task]:
        """Only moves never wait for long. The other queues have distant dates on purpose, such as a restore's end."""
        if kind == MOVE_QUEUE:
            return self._due_moves.of(kind + storage_class, now_ms, limit)
        confirm_reads = self._store.begin_reads()
        due = self._store.tasks_due(kind + storage_class, now_ms, limit, is_hint=True)
        if due and kind == OBJECT_QUEUE:
            confirm_reads()
        return due

    def _leave_to_others(self) -> None:
        """Give up the lease while a remote does not respond: another process may reach it."""
        now_ms = self._now_ms()
        if self._lease.is_held and any(until_ms > now_ms for until_ms in self._away_until_ms.values()):
            self._lease.release()

    def _do(self, storage_class: str, queue: str, task: Task, work: _Work) -> None:
        """Do a task, and remove it from its queue unless it has to wait."""
        is_still_due = True
        try:
            with suppress(_RescheduledError):
                self._attempt(storage_class, queue, task, work)
            is_still_due = False
        except _NotNowError:
            pass
        except Exception as error:  # noqa: BLE001 -- reported, and the tier backs off
            self._report(storage_class, f"a task stays queued: {describe_error(error)}")
        finally:
            self._busy.discard(task.task_id)
            if is_still_due:
                self._backoff.fail(storage_class)
            elif not self._backoff.is_waiting(storage_class):
                self._backoff.succeed(storage_class)

    def _attempt(self, storage_class: str, queue: str, task: Task, work: _Work) -> None:
        try:
            again_ms = work(task)
        except (_NotNowError, _RescheduledError):
            raise
        except _VersionGoneError:
            again_ms = None
        except Conflict:
            again_ms = self._now_ms() + _SOON_MS
        except Exception as error:  # noqa: BLE001 -- the other tasks continue
            if isinstance(error, S3Error) and error.code == "SlowDown":  # no memory, or old bytes are being released
                again_ms = self._now_ms() + _SOON_MS
            elif isinstance(error, Missing) and self._is_gone(task):
                again_ms = None
            else:
                self.counts.failed += 1
                self._report(storage_class, f"{self._subject(task)}: {describe_error(error)}")
                self._postpone(queue, task, partial(_next_attempt, now_ms=self._now_ms()))
                return
        if again_ms is not None:
            self._postpone(queue, task, lambda queued: queued._replace(due_ms=again_ms))
        elif queue.startswith(OBJECT_QUEUE):
            self._store.tasks_finish(queue, [task])
        else:
            self._store.tier_task_end(queue, task, self._now_ms())

    def _postpone(self, queue: str, task: Task, later: Callable[[Task], Task]) -> None:
        """Change the task as it is queued now, since a request may have replaced it. An object that has become needed
        or held stays so."""
        with suppress(Missing):
            self._store.task_amend(queue, task.task_id, lambda now: later(now) if now.due_ms < HELD_MS else now)

    def _is_gone(self, task: Task) -> bool:
        """Whether the task is for a version that was deleted or replaced. Missing alone does not prove that: it may
        be about the remote, or about data that was lost."""
        try:
            self._find(TierTask.read(task))
        except _VersionGoneError:
            return True
        except Corrupt:
            return False
        return False

    def _subject(self, task: Task) -> str:
        """The bucket and key of a task, for messages."""
        with suppress(Corrupt):  # it may be the other kind of task
            todo = TierTask.read(task)
            return f"{self._buckets.get(todo.bucket_id, '?')}/{todo.key.decode(errors='replace')}"
        with suppress(Corrupt):  # the message then names the task by its ID
            return f"the remote object of {SentObject.read(task).source}"
        return f"task {task.task_id.hex()}"

    def _report(self, storage_class: str, reason: str) -> None:
        """Log a failure, and keep it for `zapfs admin tier show`."""
        self._settings.failed(f"tier {storage_class}: {reason}")
        now_ms = self._now_ms()
        if now_ms >= self._noted_ms.get(storage_class, 0) + _NOTED_MS:
            self._noted_ms[storage_class] = now_ms
            with suppress(StoreError):  # the failure is logged above
                self._store.note_put(ERROR_NOTE + storage_class, json.dumps([now_ms, reason[:1000]]).encode())

    @contextmanager
    def _talking_to(self, remote: str) -> Iterator[None]:
        """Raises _NotNowError for a remote that did not respond a moment ago."""
        if self._away_until_ms.get(remote, 0) > self._now_ms():
            raise _NotNowError
        try:
            yield
        except Unavailable as error:
            if not isinstance(error, SourceUnavailable | TrialFailed) and not isinstance(
                error.__cause__, RemoteRefusal
            ):
                self._away_until_ms[remote] = self._now_ms() + _AWAY_MS
            raise

    # --- to a tier

    def _move(self, task: Task) -> int | None:
        todo = TierTask.read(task)
        version = self._find(todo)
        state = version.attributes.tier
        wanted = todo.storage_class or version.attributes.storage_class
        tier = self._stores.profiles.tiers().get(wanted)
        if wanted == version.attributes.storage_class and (state is None or state.place is not None):
            return None  # moved already, or restored permanently
        if tier is None:
            if wanted == version.attributes.storage_class:
                self._change(version, wanted, None)  # the tier was removed meanwhile
            return None
        bucket = self._bucket(version)
        if state is not None and state.restoring:
            self._store.tier_repair(version, self._now_ms())  # so that the wait ends
            return self._now_ms() + _WAITING_MS
        if tier.archive and tier.remote_class and awaits_replication(self._store, bucket, version):
            return self._now_ms() + _WAITING_MS  # once there, replication could not read it
        if todo.sent is not None:
            ObjectRecords(self._store, wanted).give_up(todo.sent)  # what an interrupted attempt left
        self._commit_move(bucket, version, tier, self._send(bucket, version, tier))
        self.counts.moved += 1
        self.counts.moved_bytes += version.size
        return None

    def _send(self, bucket: Bucket, version: Version, tier: Tier) -> Task:
        """Make a remote object of a version. Returns its complete record, with the deadline that is stored."""
        records = ObjectRecords(self._store, tier.storage_class)
        begun: SentObject | None = None
        record: Task | None = None

        def remember(sent: SentObject) -> None:
            nonlocal begun, record
            if not self._lease.hold():
                raise _NotNowError
            begun = sent
            record = records.sending(sent, record, self._now_ms())
            with suppress(Missing):  # another process has ended the task
                self._store.task_amend(MOVE_QUEUE + tier.storage_class, version.ref_id, partial(_with_sent, sent))

        try:
            with self._talking_to(tier.remote):
                sent = self._stores.objects.send(version, bucket, tier, remember)
        except BaseException:
            if begun is not None:
                records.give_up(begun)
            raise
        assert record is not None
        return sent.queued(record.due_ms)

    def _commit_move(self, bucket: Bucket, version: Version, tier: Tier, record: Task) -> None:
        """Let the version refer to the object. A restored copy of it stays here. Raises Conflict, Missing.

        The object's record is only changed with the version: a process that took over may have deleted the object.
        """
        sent, old = SentObject.read(record), version.attributes.tier
        state = TierState(tier.archive, tier.hides_size, sent.place, 0, old.restored_ms if old is not None else 0)
        event = "" if version.attributes.storage_class == tier.storage_class else "LifecycleTransition"
        try:
            announce = self._event(bucket, event)
            self._store.tier_change(TierChange(version, tier.storage_class, state, self._now_ms(), announce, record))
        except (Conflict, Missing):
            ObjectRecords(self._store, tier.storage_class).give_up(sent)
            raise

    # --- back from a tier

    def _restore(self, queue: str, task: Task) -> int | None:
        """Restore a version, or remove the restored copy when its days are over."""
        todo = TierTask.read(task)
        version = self._find(todo)
        state = version.attributes.tier
        if state is None:
            return None
        if state.restoring:
            try:
                self._bring_back(version, state, todo)
            except ArchivedAtRemote:
                assert state.place is not None
                self._stores.objects.restore(state.place)
                self._postpone(queue, task, partial(_next_attempt, now_ms=self._now_ms()))
                raise _RescheduledError from None
        elif 0 < state.restored_ms <= self._now_ms():
            if state.place is not None:
                with self._talking_to(state.place.remote):
                    self._stores.objects.require_present(state.place)  # otherwise this is the last copy
            event = self._event(self._bucket(version), "ObjectRestore:Delete")
            self._change(version, version.attributes.storage_class, state._replace(restored_ms=0), event)
        return None

    def _bring_back(self, version: Version, state: TierState, todo: TierTask) -> None:
        bucket = self._bucket(version)
        for content in self._stores.reader.stored_contents(version):
            if not version.attributes.is_here and not self._store.content_is_held(content.ref_id):
                assert state.place is not None
                with self._talking_to(state.place.remote):
                    self._fetch(bucket, version, content)
        event = self._event(bucket, "ObjectRestore:Completed")
        if state.restoring == FOR_GOOD:
            self._change(version, todo.storage_class or STANDARD, None, event)
        else:
            until_ms = self._settings.clock.due_ms(self._now_ms(), state.restoring)
            restored = state._replace(restoring=0, restored_ms=until_ms)
            self._change(version, version.attributes.storage_class, restored, event)
        self.counts.restored += 1
        self.counts.restored_bytes += version.size

    def _fetch(self, bucket: Bucket, version: Version, content: StoredContent) -> None:
        """Store one content of a version here again, as it was."""
        stores = self._stores
        options = stores.profiles.options_for(bucket, version.attributes.storage_class)
        call = RequestContext(SYSTEM, "", self._now_ms(), RequestTrace())
        with TierFetcher(stores.reader, stores.writer, stores.sealing).fetch(
            call, version, content, options
        ) as pending:
            pending.commit(
                lambda written, uploaded, pinned: self._store.content_return(
                    ReturnedContent(version, content.ref_id, written, uploaded, pinned)
                )
            )

    # --- objects that no version needs

    def _delete(self, storage_class: str, task: Task) -> int | None:
        sent = SentObject.read(task)
        if not ObjectRecords(self._store, storage_class).claim(task):
            raise _RescheduledError
        if self._is_needed(sent):
            self._settings.failed(f"the remote object of {sent.source} was due for deletion but is in use: run fsck")
            return NEEDED
        queue = OBJECT_QUEUE + storage_class
        if sent.place.etag and hold_tier_object(self._store, queue, task, sent.size, self._now_ms()):
            raise _RescheduledError
        with self._talking_to(sent.place.remote):
            self._stores.objects.delete(sent)
        return None

    def _is_needed(self, sent: SentObject) -> bool:
        """Whether a snapshot or one of the newest versions of its key refers to the object. One damaged bit turns
        NEEDED into 0."""
        name, _, key = sent.source.partition("/")
        try:
            bucket_id = self._store.bucket_get(name).bucket_id
        except Missing:
            return False
        versions = self._store.versions_scan(bucket_id, key.encode(), None, key.encode() + b"\0", limits.LIST_KEYS_MAX)
        versions += self._store.held_versions(bucket_id, key.encode())
        places = (version.attributes.tier.place for version in versions if version.attributes.tier is not None)
        return any(place is not None and place.object_id == sent.place.object_id for place in places)

    # --- versions

    def _find(self, todo: TierTask) -> Version:
        """The version of a task, even if only snapshots hold it by now. Raises _VersionGoneError."""
        try:
            version = self._store.holder(todo.bucket_id, todo.key, todo.place, todo.ref_id).version
        except Missing:
            raise _VersionGoneError from None
        if version.ref_id != todo.ref_id:
            raise _VersionGoneError
        return version

    def _bucket(self, version: Version) -> Bucket:
        """Raises Missing."""
        if version.bucket_id not in self._buckets:
            partition = partition_of(version.bucket_id)
            own = next(store for shard, store in self._store.by_shard().items() if partition in shard.partitions)
            elsewhere = {known: name for known, name in self._buckets.items() if partition_of(known) != partition}
            self._buckets = elsewhere | {bucket.bucket_id: bucket.name for bucket in all_buckets(own)}
        name = self._buckets.get(version.bucket_id)
        if name is None:
            raise Missing("the bucket was deleted")
        return self._store.bucket_get(name)

    def _change(
        self, version: Version, storage_class: str, tier: TierState | None, event: Announce | None = None
    ) -> None:
        self._store.tier_change(TierChange(version, storage_class, tier, self._now_ms(), event))

    def _event(self, bucket: Bucket, name: str) -> Announce | None:
        return self._settings.announce(bucket, name, self._now_ms()) if name else None


def _cursor_document(cursor: HolderCursor) -> bytes:
    return json.dumps([each if isinstance(each, int) else b64encode(each).decode() for each in cursor]).encode()


def _read_cursor(document: bytes) -> HolderCursor | None:
    if not document:
        return None
    bucket_id, key, position = json.loads(document)
    return b64decode(bucket_id), b64decode(key), position if isinstance(position, int) else b64decode(position)


def _with_sent(sent: SentObject, task: Task) -> Task:
    return TierTask.read(task)._replace(sent=sent).queued(task.due_ms)


def _next_attempt(task: Task, now_ms: int) -> Task:
    """After 10 s, 20 s, 40 s and so on, up to TIER_BACKOFF_MS_MAX. Objects to delete are tried again at that pace."""
    try:
        todo = TierTask.read(task)
    except Corrupt:
        return task._replace(due_ms=now_ms + limits.TIER_BACKOFF_MS_MAX // 6)
    wait_ms = min(10_000 << min(todo.attempts, 20), limits.TIER_BACKOFF_MS_MAX)
    return todo._replace(attempts=todo.attempts + 1).queued(now_ms + wait_ms)
