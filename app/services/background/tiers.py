"""Moves versions to tiers, restores them, and deletes what tiers no longer need.

Three kinds of queues say what is to be done (app/core/s3/tiers.py). A task is done when the version has the state that
it asks for, so that repeating one is harmless. The state changes in one transaction, only if the version is still the
one whose bytes were sent. See docs/internals/background.md.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from gevent.pool import Pool

from app.core import limits
from app.core.cluster.remotes import Tier
from app.core.errors import Conflict, Corrupt, Missing, RemoteUnavailable, S3Error, StoreError, Unavailable
from app.core.model import FOR_GOOD, Bucket, BucketId, Checksum, Task, TierState, Version
from app.core.s3.headers import STANDARD
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.tiers import EMPTYING_NOTE, MOVE_QUEUE, NEEDED, OBJECT_QUEUE, RESTORE_QUEUE, SentObject, TierTask
from app.ports.metadata import Announce, MetadataStore, ReturnedContent, TierChange
from app.ports.remotes import RemoteRefusal
from app.services.background.lifecycle import AnnouncementMaker, StorageClassTransitions
from app.services.background.pauses import read_pause
from app.services.context import SYSTEM, ClockAndIds, RequestContext, RequestTrace
from app.services.s3.copy import SpanBody
from app.services.storage.reader import ObjectReader, StoredContent
from app.services.storage.storage_classes import ProfileSelector
from app.services.storage.tier_objects import TierObjects, is_archived_there
from app.services.storage.writer import ObjectWriter

LEASE: Final = "tiers"
LEASE_MS: Final = 120_000
_WAIT_SECONDS: Final = 10  # for a free place, before the lease is renewed
_SOON_MS: Final = 5_000  # the next attempt after a change of the version
_AWAY_MS: Final = 10_000  # without attempts, after a remote did not answer
_WHOLE: Final = "FULL_OBJECT"
_Work = Callable[[Task], Task | None]
"""Does a task; returns it when it has to be done later."""


class TierStores(NamedTuple):
    """Where bytes are read, written and sent. `profiles`: of what is restored. `transitions`: bring versions back."""

    reader: ObjectReader
    writer: ObjectWriter
    objects: TierObjects
    profiles: ProfileSelector
    transitions: StorageClassTransitions


class TierSettings(NamedTuple):
    """`holder`: the name of this process in the lease. `announce`: makes events. `failed`: called with the reason for
    every attempt that failed."""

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
    """A task stays as it is: its remote did not answer another one, or another process works on it by now."""


class TierWorker:
    """Does what the queues say, several versions at once. A lease lets one process at a time do so."""

    def __init__(self, store: MetadataStore, sources: ClockAndIds, stores: TierStores, settings: TierSettings) -> None:
        self._store = store
        self._now_ms = sources.now_ms
        self._stores = stores
        self._settings = settings
        self._pool = Pool(limits.TIER_TASKS_AT_ONCE)
        self._busy: set[bytes] = set()
        self._away_until_ms: dict[str, int] = {}  # remotes that did not answer
        self._buckets: dict[BucketId, str] = {}
        self._classes: set[str] = set()
        self._held_until_ms = 0
        self.counts = TierCounts()

    def step(self) -> bool:
        """Begin the next tasks that are due; whether there were any. What takes long goes on after the return."""
        due = [each for each in self._due() if each[1].task_id not in self._busy]
        if not (due or self._busy):
            self._leave_to_others()
            return False
        if not self._hold_lease():
            return False
        for queue, task, work in due:
            if not self._pool.wait_available(_WAIT_SECONDS):
                return False
            self._busy.add(task.task_id)
            self._pool.spawn(self._do, queue, task, work)
        return bool(due)

    def empty(self) -> bool:
        """Queue the next versions of a tier that is being emptied; whether there is one."""
        for name, document in self._store.notes_scan(EMPTYING_NOTE, "", 1):
            if not self._hold_lease():
                return False
            after = None
            if document:
                bucket_id, key, seq = json.loads(document)
                after = b64decode(bucket_id), b64decode(key), seq
            page = self._store.versions_walk(after, limits.TIER_PAGE)
            for version in page:
                if version.attributes.storage_class == name.removeprefix(EMPTYING_NOTE) and version.attributes.tier:
                    with suppress(Conflict, Missing):  # it changed, or is coming back already
                        self._stores.transitions.queue(version, STANDARD, self._now_ms())
            place = (
                [b64encode(page[-1].bucket_id).decode(), b64encode(page[-1].key).decode(), page[-1].seq] if page else []
            )
            self._store.note_put(name, json.dumps(place).encode() if page else None)
            return True
        return False

    def wait(self) -> None:
        """Return when everything that was begun has ended."""
        self._pool.join()

    def count(self) -> None:
        """Count what waits, up to TIER_TASKS_COUNTED of each kind."""
        queues = [MOVE_QUEUE + storage_class for storage_class in self._classes]
        self.counts.waiting = sum(self._store.tasks_count(queue, limits.TIER_TASKS_COUNTED) for queue in queues)

    def _due(self) -> list[tuple[str, Task, _Work]]:
        """Restores come first, as somebody waits for them. What needs a remote that is away does not hold up the rest.
        A tier that was removed a moment ago may still have a new version."""
        now_ms, tiers = self._now_ms(), self._stores.profiles.tiers()
        self._classes |= tiers.keys()
        away = {remote for remote, until_ms in self._away_until_ms.items() if until_ms > now_ms}
        classes = [name for name in sorted(self._classes) if name not in tiers or tiers[name].remote not in away]
        works: tuple[tuple[str, _Work], ...] = (
            (RESTORE_QUEUE, self._restore),
            (MOVE_QUEUE, self._move),
            *(() if read_pause(self._store) else ((OBJECT_QUEUE, self._delete),)),
        )
        return [
            (kind + storage_class, task, work)
            for kind, work in works
            for storage_class in classes
            for task in self._store.tasks_due(kind + storage_class, now_ms, limits.TIER_PAGE)
        ]

    def _hold_lease(self) -> bool:
        """Whether this process has the lease. It is renewed when half of its time is over."""
        now_ms = self._now_ms()
        if now_ms + LEASE_MS // 2 < self._held_until_ms:
            return True
        held = self._store.lease_take(LEASE, self._settings.holder, now_ms, LEASE_MS)
        self._held_until_ms = now_ms + LEASE_MS if held else 0
        return held

    def _leave_to_others(self) -> None:
        """Give up the lease while a remote does not answer: another process may reach it."""
        now_ms = self._now_ms()
        if self._held_until_ms > now_ms and any(until_ms > now_ms for until_ms in self._away_until_ms.values()):
            self._store.lease_take(LEASE, self._settings.holder, now_ms, 0)
            self._held_until_ms = 0

    def _do(self, queue: str, task: Task, work: _Work) -> None:
        """Do a task, and remove it from its queue unless it has to wait."""
        try:
            later = self._attempt(task, work)
            if later is None:
                self._store.tasks_done(queue, [task.task_id])
            elif later is not task:
                self._store.tasks_put(queue, [later])
        except StoreError as error:
            self._settings.failed(f"a task stays queued: {error}")
        finally:
            self._busy.discard(task.task_id)

    def _attempt(self, task: Task, work: _Work) -> Task | None:
        try:
            return work(task)
        except _NotNowError:
            return task
        except Conflict:
            return task._replace(due_ms=self._now_ms() + _SOON_MS)
        except Missing:
            return None  # the version was deleted or replaced
        except (StoreError, S3Error, RemoteRefusal) as error:
            if isinstance(error, S3Error) and error.code == "SlowDown":  # no memory, or old bytes are being released
                return task._replace(due_ms=self._now_ms() + _SOON_MS)
            self.counts.failed += 1
            self._settings.failed(str(error))
            return _next_attempt(task, self._now_ms())

    @contextmanager
    def _talking_to(self, remote: str) -> Iterator[None]:
        """Raises _NotNowError for a remote that did not answer a moment ago."""
        if self._away_until_ms.get(remote, 0) > self._now_ms():
            raise _NotNowError
        try:
            yield
        except Unavailable as error:
            if not isinstance(error.__cause__, RemoteRefusal):
                self._away_until_ms[remote] = self._now_ms() + _AWAY_MS
            raise

    # --- to a tier

    def _move(self, task: Task) -> Task | None:
        todo = TierTask.read(task)
        version = self._find(todo)
        state = version.attributes.tier
        wanted = todo.storage_class or version.attributes.storage_class
        tier = self._stores.profiles.tiers().get(wanted)
        if wanted == version.attributes.storage_class and (state is None or state.place is not None):
            return None  # moved already, or restored for good
        if tier is None:
            if state is not None and state.place is None:
                self._change(version, wanted, None)  # the tier was removed meanwhile
            return None
        queue, begun = OBJECT_QUEUE + wanted, todo.sent
        if begun is not None:
            self._store.tasks_put(queue, [begun.queued(0)])  # what an interrupted attempt left

        def remember(sent: SentObject) -> None:
            nonlocal begun
            if not self._hold_lease():
                raise _NotNowError
            begun = sent
            self._store.tasks_put(queue, [sent.queued(self._now_ms() + limits.TIER_ATTEMPT_MS_MAX)])
            self._store.tasks_put(MOVE_QUEUE + wanted, [todo._replace(sent=sent).queued(task.due_ms)])

        try:
            with self._talking_to(tier.remote):
                bucket = self._bucket(version)
                sent = self._stores.objects.send(version, bucket, tier, remember)
        except BaseException:
            if begun is not None:
                self._store.tasks_put(queue, [begun.queued(0)])
            raise
        self._commit_move(bucket, version, tier, sent)
        self.counts.moved += 1
        self.counts.moved_bytes += version.size
        return None

    def _commit_move(self, bucket: Bucket, version: Version, tier: Tier, sent: SentObject) -> None:
        """Let the version refer to the object. A restored copy of it stays here. Raises Conflict, Missing.

        The object's task is only changed with the version: a process that took over may have deleted the object.
        """
        queue, old = OBJECT_QUEUE + tier.storage_class, version.attributes.tier
        restored_ms = old.restored_ms if old is not None and old.place is None else 0
        state = TierState(tier.archive, tier.hides_size, sent.place, 0, restored_ms)
        event = "" if version.attributes.storage_class == tier.storage_class else "LifecycleTransition"
        try:
            announce = self._event(bucket, event)
            self._store.tier_change(
                TierChange(version, tier.storage_class, state, self._now_ms(), announce, sent.queued(0).body)
            )
        except (Conflict, Missing):
            self._store.tasks_put(queue, [sent.queued(0)])
            raise

    # --- back from a tier

    def _restore(self, task: Task) -> Task | None:
        """Restore a version, or remove the restored copy when its days are over."""
        todo = TierTask.read(task)
        version = self._find(todo)
        state = version.attributes.tier
        if state is None:
            return None
        if state.restoring:
            try:
                return self._bring_back(version, state, todo)
            except RemoteUnavailable as error:
                if state.place is None or not is_archived_there(error):
                    raise
                self._stores.objects.restore(state.place)
                return _next_attempt(task, self._now_ms())
        if state.restored_ms > self._now_ms():
            return task._replace(due_ms=state.restored_ms)
        if state.restored_ms:
            event = self._event(self._bucket(version), "ObjectRestore:Delete")
            self._change(version, version.attributes.storage_class, state._replace(restored_ms=0), event)
        return None

    def _bring_back(self, version: Version, state: TierState, todo: TierTask) -> Task | None:
        bucket = self._bucket(version)
        for content in self._stores.reader.stored_contents(version):
            if not version.attributes.is_here and not self._store.content_is_held(content.ref_id):
                assert state.place is not None
                with self._talking_to(state.place.remote):
                    self._fetch(bucket, version, content)
        event, later = self._event(bucket, "ObjectRestore:Completed"), None
        if state.restoring == FOR_GOOD:
            self._change(version, todo.storage_class or STANDARD, None, event)
        else:
            until_ms = self._settings.clock.due_ms(self._now_ms(), state.restoring)
            restored = state._replace(restoring=0, restored_ms=until_ms)
            self._change(version, version.attributes.storage_class, restored, event)
            later = TierTask.of(version).queued(until_ms)
        self.counts.restored += 1
        self.counts.restored_bytes += version.size
        return later

    def _fetch(self, bucket: Bucket, version: Version, content: StoredContent) -> None:
        """Store one content of a version here again, as it was."""
        stores, encrypted = self._stores, version.attributes.encryption is not None
        call = RequestContext(SYSTEM, "", self._now_ms(), RequestTrace())
        options = stores.profiles.options_for(bucket, version.attributes.storage_class)
        write = stores.writer.write_frames if encrypted else stores.writer.write
        pieces = stores.reader.read_stored(version, content.stored_start, content.stored_size)
        known = None if encrypted or content.checksum is None or content.checksum.kind != _WHOLE else content.checksum
        algorithms = () if known is None else (known.algorithm,)
        with closing(SpanBody(pieces, content.stored_size)) as body, write(call, body, algorithms, options) as pending:
            if known is not None and known != Checksum.of(known.algorithm, pending.digests[known.algorithm]):
                raise Corrupt(f"the remote has other bytes of {version.key!r} than it was sent")
            pending.commit(
                lambda written, uploaded, pinned: self._store.content_return(
                    ReturnedContent(version, content.ref_id, written, uploaded, pinned)
                )
            )

    # --- objects that no version needs

    def _delete(self, task: Task) -> Task | None:
        sent = SentObject.read(task)
        if self._is_needed(sent):
            self._settings.failed(f"the remote object of {sent.source} was due for deletion but is in use: run fsck")
            return task._replace(due_ms=NEEDED)
        with self._talking_to(sent.place.remote):
            self._stores.objects.delete(sent)
        return None

    def _is_needed(self, sent: SentObject) -> bool:
        """Whether one of the newest versions of its key refers to the object. One damaged bit turns NEEDED into 0."""
        name, _, key = sent.source.partition("/")
        try:
            bucket_id = self._store.bucket_get(name).bucket_id
        except Missing:
            return False
        versions = self._store.versions_scan(bucket_id, key.encode(), None, key.encode() + b"\0", limits.LIST_KEYS_MAX)
        places = (version.attributes.tier.place for version in versions if version.attributes.tier is not None)
        return any(place is not None and place.object_id == sent.place.object_id for place in places)

    # --- versions

    def _find(self, todo: TierTask) -> Version:
        """Raises Missing when the version was deleted or replaced."""
        version = self._store.version(todo.bucket_id, todo.key, todo.place)
        if version.ref_id != todo.ref_id:
            raise Missing("the version was replaced")
        return version

    def _bucket(self, version: Version) -> Bucket:
        """Raises Missing."""
        if version.bucket_id not in self._buckets:
            self._buckets, after = {}, ""
            while page := self._store.buckets_scan("", "", after, limits.BUCKETS_PAGE):
                self._buckets |= {bucket.bucket_id: bucket.name for bucket in page}
                after = page[-1].name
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


def _next_attempt(task: Task, now_ms: int) -> Task:
    """After 10 s, 20 s, 40 s and so on, up to TIER_BACKOFF_MS_MAX. Objects to delete are tried again at that pace."""
    try:
        todo = TierTask.read(task)
    except Corrupt:
        return task._replace(due_ms=now_ms + limits.TIER_BACKOFF_MS_MAX // 6)
    wait_ms = min(10_000 << min(todo.attempts, 20), limits.TIER_BACKOFF_MS_MAX)
    return todo._replace(attempts=todo.attempts + 1).queued(now_ms + wait_ms)
