"""The MetadataStore on the partitions of a MySQL database, which has one shard or several.

SqlStore sends an operation on a bucket or content to its partition. This module has the others: those that find a
partition, and those that ask all shards and combine the results. A shard that fails is never taken for empty. Its error
is raised, unless the other shards have answered the question. Manual: docs/internals/sharding.md.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import astuple, replace
from itertools import chain
from operator import attrgetter
from typing import Any, Final, Self, TypeVar

import gevent

from app.adapters.metadata import (
    background,
    bucket_names,
    buckets,
    device_queues,
    holds,
    past,
    quarantine,
    references,
    release,
    sites,
    snapshots,
    space,
    totals,
    uploads,
    version_reads,
)
from app.adapters.metadata.confirmed_reads import ConfirmedReads
from app.adapters.metadata.database import SEQ_MAX, BucketResolver, Database, Partitions, ShardResults, SqlSession
from app.adapters.metadata.store import SqlStore
from app.adapters.metadata.task_partitions import QueueKind, is_distributed, queue_kind, task_partition
from app.adapters.metadata.verified import VerifiedDatabase
from app.core import limits
from app.core.backup_holds import BLOB_QUEUE
from app.core.cluster import ClusterState
from app.core.cluster.database import DatabaseMark
from app.core.errors import Missing, StoreError, result_or_error
from app.core.garbage_collection import ExpiredBlob
from app.core.model import (
    BlobId,
    Bucket,
    BucketId,
    ChunkId,
    FoundBlob,
    GcCounts,
    ReferencedBlob,
    RefId,
    Task,
    Usage,
    Version,
)
from app.core.partitions import PARTITIONS, Shard, in_partition, partition_of, shard_column
from app.core.placement.savings import ChunkTotals
from app.core.s3.incomplete_uploads import IncompleteUpload
from app.core.snapshot_model import DataHolder, HolderCursor, Snapshot
from app.core.space.measurements import QueuedBlobs, ReleaseSample
from app.ports.metadata import EVERY_ROW, CountCursor
from app.ports.snapshots import PastCursor
from app.runtime.telemetry.tolerated import warn_on_error

T = TypeVar("T")

_NAME: Final = attrgetter("name")


class ShardedStore(SqlStore):
    """See SqlStore."""

    def __init__(self, partitions: Partitions, namespace: BucketResolver) -> None:
        super().__init__(partitions.database(0), namespace)
        self._partitions = partitions
        self._open: Callable[[int], Database] = partitions.database
        self._databases = {0: self._database}
        self._scope = range(PARTITIONS)
        self._named: dict[str, int] = {}
        self._confirmed_reads = ConfirmedReads(self._database)  # not verified, so that it advances no position

    def verify_against(
        self,
        expected: Callable[[], DatabaseMark],
        monotonic: Callable[[], float],
        first_slot: int,
        state: Callable[[], ClusterState] = ClusterState,
    ) -> VerifiedDatabase:
        verified = VerifiedDatabase(self._database, expected, monotonic, first_slot, state, self._partitions)
        self._database = verified
        self._open = verified.of_partition
        self._databases = {0: verified}
        return verified

    def by_shard(self) -> dict[Shard, Self]:
        listed = self._partitions.listed
        if len(listed) == 1:
            return {listed[0]: self}
        return {shard: self.limited_to(shard.partitions) for shard in listed}

    def begin_reads(self, *, caller_commits: bool = False) -> Callable[[], None]:
        """The replicated database has one shard."""
        return self._confirmed_reads.begin(caller_commits) if self._is_whole() else super().begin_reads()

    def limited_to(self, scope: range) -> Self:
        """A store that asks only the shards with these partitions."""
        store = copy(self)
        store._scope = scope  # noqa: SLF001 - of this class
        return store

    # --- routing
    def _in(self, partition: int) -> Database:
        database = self._databases.get(partition)
        if database is None:
            database = self._databases[partition] = self._open(partition)
        return database

    def _of(self, owner_id: bytes, part_id: bytes = b"") -> Database:
        partition = partition_of(owner_id)
        if part_id and partition_of(part_id) != partition:  # it would work until the two are on different shards
            raise ValueError(f"the id {part_id.hex()} is not of partition {partition}")
        return self._in(partition)

    def _own(self) -> Database:
        """The first partition of this store."""
        return self._in(self._scope.start)

    def _ask(self, query: Callable[..., T], *args: object, scope: range | None = None) -> ShardResults[T]:
        """Run a query on the shards with the partitions `scope`, by default those of this store."""
        return self._partitions.on_each(
            lambda shard: self._in(shard.first).read(_on_whole_shard, query, *args),
            self._scope if scope is None else scope,
        )

    def _read_all(self, query: Callable[..., T], *args: object) -> list[T]:
        return self._ask(query, *args).all()

    def _change_all(self, operation: Callable[..., T], *args: object, scope: range | None = None) -> list[T]:
        """As `_ask`, for an operation that may be repeated."""
        return self._partitions.on_each(
            lambda shard: self._in(shard.first).change(_on_whole_shard, operation, *args),
            self._scope if scope is None else scope,
        ).all()

    def _merged(self, order: Callable[[T], Any] | None, query: Callable[..., list[T]], *args: Any) -> list[T]:
        """A page of all shards. The last argument is its limit."""
        return _first(self._read_all(query, *args), order, args[-1])

    def _is_whole(self) -> bool:
        return len(self._partitions.listed) == 1

    def _of_responding(self, asked: ShardResults[T]) -> list[T]:
        """For a worker that polls for work, so that a shard that is down does not stop the work of the others."""
        if self._is_whole():
            return asked.all()
        with warn_on_error("work of a shard postponed", StoreError):
            asked.all()
        return list(asked.results.values())

    def _find(
        self,
        keys: Collection[bytes],
        query: Callable[..., Mapping[bytes, T]],
        *args: object,
        scope: range | None = None,
    ) -> dict[Shard, Mapping[bytes, T]]:
        """What each shard has of rows that are on at most one. A shard may fail if the others have them all."""
        asked = self._ask(query, *args, scope=scope)
        if asked.errors and not set(keys).issubset(chain(*asked.results.values())):
            asked.all()
        return asked.results

    def _change_where_found(
        self,
        keys: Collection[bytes],
        find: Callable[[SqlSession], Mapping[bytes, object]],
        change: Callable[..., int | None],
        scope: range | None = None,
    ) -> int:
        """Run `change(session, keys)` on each shard with some of these rows; the sum of the results. It is repeated if
        the shards change meanwhile."""
        total = 0
        while keys:
            listed = self._partitions.listed
            found = {listed[0]: keys} if len(listed) == 1 else self._find(keys, find, scope=scope)
            for shard, own in found.items():
                if own:
                    total += self._in(shard.first).change(_on_whole_shard, change, list(own)) or 0
            if listed is self._partitions.listed:
                break
        return total

    def _walk(self, bucket_id: BucketId, limit: int, query: Callable[..., list[T]], after: object) -> list[T]:
        """A page in the order of bucket ids, which is that of the shards, from the shard of this bucket on."""
        while True:
            listed = self._partitions.listed
            found: list[T] = []
            for shard in listed:
                if shard.end > partition_of(bucket_id) and len(found) < limit:
                    found += self._in(shard.first).read(_on_whole_shard, query, after, limit - len(found))
            if listed is self._partitions.listed:
                return found

    # --- buckets
    def bucket_place(self, bucket: Bucket, source_id: BucketId = b"") -> Bucket:
        if source_id:
            partition = self._database.change(bucket_names.assign, bucket.name, partition_of(source_id))
        elif (found := self._database.read(bucket_names.find, bucket.name)) is not None:
            partition = found
        elif self.spreads(not self._is_whole()):
            partition = self._database.change(bucket_names.spread, bucket.name)
        else:
            partition = 0
        return replace(bucket, bucket_id=in_partition(bucket.bucket_id, partition))

    def _insert_bucket(self, bucket: Bucket) -> None:
        if partition_of(bucket.bucket_id):
            self._database.change(bucket_names.require, bucket)
            self._of(bucket.bucket_id).change(buckets.create, bucket)
        else:
            self._database.change(bucket_names.create_in_first, bucket)

    def _register_name(self, bucket: Bucket) -> None:
        self._database.change(sites.register_name, bucket)

    def _read_bucket(self, name: str) -> Bucket:
        partition = self._named.get(name, 0 if self._is_whole() else None)
        if partition is not None and (known := self._in(partition).read(_bucket_if_certain, name)):
            return known
        bucket = self._look_up_bucket(name)
        if len(self._named) >= limits.BUCKET_PARTITIONS_REMEMBERED_MAX:
            self._named.clear()
        self._named[name] = partition_of(bucket.bucket_id)
        return bucket

    def _look_up_bucket(self, name: str) -> Bucket:
        """While the first shard fails or is waited for, the buckets of the others remain available."""
        lookup = gevent.spawn(result_or_error, lambda: self._database.read(bucket_names.find, name))
        lookup.join(limits.SHARD_PROBE_WAIT_SECONDS)
        if not lookup.ready() or isinstance(lookup.value, StoreError):
            for bucket in self._ask(buckets.get, name, scope=_beyond(self._partitions.shard_of(0))).results.values():
                return bucket
        partition = lookup.get()
        if isinstance(partition, StoreError):
            raise partition
        if partition is None:
            raise Missing("the bucket does not exist")
        return self._in(partition).read(buckets.get, name)

    def buckets_count(self, owner: str) -> int:
        return sum(self._read_all(buckets.count_buckets, owner))

    def buckets_scan(self, owner: str, prefix: str, after: str, limit: int) -> list[Bucket]:
        return self._merged(_NAME, buckets.scan, owner, prefix, after, limit)

    def buckets_configured(self, kind: str, after: str, limit: int) -> list[Bucket]:
        return self._merged(_NAME, buckets.scan_configured, kind, after, limit)

    def owner_usage(self, owner: str) -> Usage:
        return Usage(*_sums(self._read_all(buckets.owner_usage, owner)))

    def change_stamp(self) -> int | None:
        stamps = self._partitions.on_each(lambda shard: self._in(shard.first).change_stamp(), self._scope)
        if stamps.errors and stamps.results:
            return None  # the work on the other shards continues
        known = [stamp for stamp in stamps.all() if stamp is not None]
        return sum(known) if known else None

    # --- snapshots
    def buckets_with_snapshots(self, owner: str, limit: int) -> list[str]:
        return self._merged(None, snapshots.bucket_names, owner, limit)

    def snapshot_latest(self) -> Snapshot | None:
        return max(filter(None, self._read_all(snapshots.latest)), key=attrgetter("created_ms"), default=None)

    def snapshots_expired(self, now_ms: int, limit: int) -> list[Snapshot]:
        return self._merged(attrgetter("expires_ms"), snapshots.expired, now_ms, limit)

    # --- chunks
    def chunks_live(self, chunk_ids: Sequence[ChunkId], ref_id: RefId = b"") -> dict[ChunkId, BlobId]:
        return _union(self._find(chunk_ids, references.live_blobs, chunk_ids).values())

    def chunk_replace(self, chunk_id: ChunkId, old: BlobId, new: BlobId, ref_id: RefId = b"") -> BlobId | None:
        if ref_id:
            return super().chunk_replace(chunk_id, old, new, ref_id)
        for partition in _union(self._find([chunk_id], _chunk_partition, chunk_id).values()).values():
            return self._in(partition).change(references.replace_blob, chunk_id, old, new)
        return None

    def chunks_walk(self, after: ChunkId, limit: int) -> list[ReferencedBlob]:
        return self._merged(attrgetter("chunk_id"), background.chunks_walk, after, limit)

    def chunk_references(self, chunk_id: ChunkId, after: RefId, limit: int) -> list[RefId]:
        return self._merged(None, background.chunk_references, chunk_id, after, limit)

    def contents_released(self, ref_ids: Collection[RefId]) -> set[RefId]:
        groups = _grouped(ref_ids, partition_of).items()
        return set[RefId]().union(*(self._in(number).read(holds.contents_released, own) for number, own in groups))

    # --- the deletion queue
    def outbox_step(self, now_ms: int, grace_ms: int, limit: int) -> int:
        return sum(self._change_all(release.outbox_step, now_ms, grace_ms, limit))

    def intents_expire_step(self, now_ms: int, limit: int) -> int:
        return sum(self._change_all(background.intents_expire_step, now_ms, limit))

    def blobs_withdraw_step(self, now_ms: int, limit: int) -> int:
        return sum(self._change_all(background.blobs_withdraw_step, now_ms, limit))

    def blobs_due(self, now_ms: int, limit: int) -> list[BlobId]:
        rows = min(limit, limits.VITESS_ROWS_MAX) if self._partitions.listed[0].name else limit
        pages = _any_available(self._ask(background.blobs_due, now_ms, rows))
        return [blob_id for _, blob_id in _first([list(enumerate(page)) for page in pages], None, limit)]

    def blobs_queued(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        return _union(self._find(blob_ids, holds.blobs_queued, blob_ids).values())

    def _change_queued(
        self, blob_ids: Collection[BlobId], change: Callable[..., int | None], scope: range | None = None
    ) -> int:
        return self._change_where_found(blob_ids, lambda db: holds.blobs_queued(db, list(blob_ids)), change, scope)

    def blobs_removed(self, blob_ids: Sequence[BlobId]) -> None:
        self._change_queued(blob_ids, background.blobs_removed)

    def deletions_hold(self, queue: str, number: int, sizes: Mapping[bytes, int]) -> None:
        """On several shards the total exists first, because a hold without one is never released."""
        if self._is_whole():
            self._database.change(_on_whole_shard, holds.hold, queue, number, sizes)
            if self._is_whole():
                return
        self._database.change(holds.add_to_total, queue, number, 0)

        def postpone(db: SqlSession, keys: Collection[bytes]) -> int:
            return holds.postpone(db, queue, number, {key: sizes[key] for key in keys})

        if queue == BLOB_QUEUE:
            held = self._change_queued(sizes, postpone)
        else:
            groups = _grouped(sizes, partition_of)
            held = sum(self._in(partition).change(postpone, own) for partition, own in groups.items())
        self._database.change(holds.add_to_total, queue, number, held)

    def deletions_release_step(self, queue: str, number: int, limit: int) -> int:
        def on_others(db: SqlSession) -> list[int]:
            db.require_shard()
            return self._change_all(holds.make_due, queue, number, limit, scope=_beyond(db.shard))

        return self._database.change(holds.release_step, queue, number, limit, on_others)

    def deletions_defer(self, by_device: Mapping[int, Mapping[BlobId, int]], now_ms: int) -> None:
        if self._is_whole():
            self._database.change(_on_whole_shard, device_queues.defer, by_device, now_ms)
            if self._is_whole():
                return
        self._database.change(device_queues.add_tasks, by_device, now_ms)
        self._database.change(device_queues.leave_to_tasks, by_device, self._on_queued)

    def deletions_waiting(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        asked = self._ask(device_queues.waiting, blob_ids)
        if asked.errors:
            self.blobs_queued(blob_ids)  # raises unless the other shards have them all
        return list(chain(*asked.results.values()))

    def deletions_finish(self, device: int, blob_ids: Sequence[BlobId]) -> int:
        return self._database.change(device_queues.finish, device, blob_ids, self._on_queued)

    def _on_queued(self, db: SqlSession, change: Callable[..., int], blob_ids: Collection[BlobId]) -> int:
        """device_queues.OnRows, from a transaction of the first shard."""
        if db.shard.is_whole:
            return _on_whole_shard(db, change, blob_ids)
        own = holds.blobs_queued(db, list(blob_ids))
        changed = _on_whole_shard(db, change, list(own))
        return changed + self._change_queued(set(blob_ids).difference(own), change, _beyond(db.shard))

    # --- orphans: a blob is one only if every shard responds, and none names it
    def blobs_classify(self, blobs: Sequence[FoundBlob]) -> tuple[list[FoundBlob], list[BlobId]]:
        return quarantine.classify(blobs, self._read_all(quarantine.blob_states, blobs))

    def quarantine_expired(self, before_ms: int, limit: int) -> list[ExpiredBlob]:
        blobs = self._database.read(quarantine.expired, before_ms, limit)
        return quarantine.with_chunks(blobs, self._read_all(quarantine.chunk_states, blobs)) if blobs else []

    def blobs_queue_orphans(self, claims: Sequence[FoundBlob], not_before_ms: int) -> int:
        """A restored blob may name a reference of another partition than that of its chunk."""
        states = zip(claims, *self._read_all(quarantine.blob_states, claims), strict=True)
        unused = [claim for claim, *found in states if not any(state.is_kept or state.is_queued for state in found)]
        groups = _grouped(unused, lambda claim: partition_of(claim.ref_id))
        queue = background.blobs_queue_orphans
        return sum(self._in(partition).change(queue, own, not_before_ms) for partition, own in groups.items())

    def references_scrub_step(
        self, after: tuple[ChunkId, RefId] | None, limit: int
    ) -> tuple[int, tuple[ChunkId, RefId] | None]:
        """The position is saved, so it names no shard: it is the lowest that any has reached."""
        pages = self._read_all(background.references_scrub_step, after, limit)
        following = min((end for _, end in pages if end is not None), default=None)
        return sum(following is None or link <= following for links, _ in pages for link in links), following

    # --- counts
    def gc_counts(self, most: int = EVERY_ROW) -> GcCounts:
        counts = _sums(map(astuple, self._read_all(background.gc_counts, most)))
        return GcCounts(*(min(most, count) for count in counts))

    def chunk_totals(self) -> ChunkTotals:
        found = self._read_all(totals.read)
        chunks, chunk_bytes, links, content_bytes, complete = _sums(map(astuple, found))
        if complete < len(found):
            return ChunkTotals(chunks, references=links)
        return ChunkTotals(chunks, chunk_bytes, links, content_bytes, is_complete=True)

    def totals_count_step(self, limit: int) -> bool:
        return any(self._change_all(totals.count_step, limit))

    def totals_reset(self) -> None:
        self._change_all(totals.reset)

    def chunks_sample(self, limit: int) -> dict[BlobId, int]:
        if self._is_whole():  # after a split, one half is as good a sample
            return super().chunks_sample(limit)
        return {row.blob_id: row.length for row in self.chunks_walk(b"", limit)}

    def blobs_measure(self, first_ms: int, end_ms: int, most: int) -> QueuedBlobs:
        found = [queued for queued in self._read_all(space.queued_blobs, first_ms, end_ms, most) if queued.blobs]
        if not found:
            return QueuedBlobs()
        counts, earliest, latest, samples = zip(*found, strict=True)
        return QueuedBlobs(min(most, sum(counts)), min(earliest), max(latest), tuple(chain(*samples)))

    def outbox_sample(self, limit: int) -> ReleaseSample:
        objects, chunk_bytes = _sums(self._read_all(space.release_sample, limit))
        return ReleaseSample(min(objects, limit), chunk_bytes * min(objects, limit) // max(1, objects))

    def uploads_walk(self, after: RefId, limit: int) -> list[IncompleteUpload]:
        return self._merged(None, uploads.walk_uploads, after, limit)

    def buckets_objects(self, after: BucketId, limit: int) -> list[tuple[BucketId, str, int]]:
        return self._merged(None, buckets.walk_objects, after, limit)

    def database_server_bytes(self) -> int:
        return sum(self._read_all(space.server_bytes))

    def count_step(self, kind: str, after: CountCursor, limit: int) -> tuple[int, CountCursor | None]:
        """Shard after shard. The position begins with a partition of its shard."""

        def step(db: SqlSession) -> tuple[int, CountCursor | None]:
            count, following = _on_whole_shard(db, background.count_step, kind, after[1:], limit)
            if following is not None:
                return count, (bytes([db.shard.first]), *following)
            return count, (bytes([db.shard.end]),) if db.shard.end < PARTITIONS else None

        return self._in(after[0][0] if after else 0).read(step)

    # --- walks
    def versions_walk(self, after: tuple[BucketId, bytes, int] | None, limit: int) -> list[Version]:
        return self._walk(after[0] if after else b"", limit, version_reads.walk_versions, after)

    def holders_walk(self, after: HolderCursor | None, limit: int) -> list[DataHolder]:
        bucket_id, key, position = after or (b"", b"", SEQ_MAX)
        if isinstance(position, int):
            if live := self.versions_walk((bucket_id, key, position), limit):
                return [DataHolder(version, is_live=True) for version in live]
            bucket_id = key = position = b""
        held = self._walk(bucket_id, limit, past.walk_held, (bucket_id, key, position))
        return [DataHolder(version, is_live=False) for version in held]

    def snapshot_check_step(self, after: PastCursor | None, limit: int) -> tuple[list[Version], PastCursor | None]:
        def step(db: SqlSession) -> tuple[list[Version], PastCursor | None]:
            ownerless, following = _on_whole_shard(db, past.check_step, after, limit)
            if following is None and db.shard.end < PARTITIONS:
                following = bytes([db.shard.end]), b"", 0  # sorts before every bucket of the next shard
            return ownerless, following

        return self._in(after[0][0] if after else 0).read(step)

    # --- queues
    def _read_queue(self, queue: str, query: Callable[..., T], *args: object) -> list[T]:
        if queue_kind(queue) is QueueKind.SINGLE:
            return [self._in(task_partition(queue)).read(query, queue, *args)]
        return self._read_all(query, queue, *args)

    def _change_tasks(self, queue: str, operation: Callable[..., None], items: Mapping[bytes, object]) -> None:
        """Run `operation(session, queue, items)` where these tasks are. `items`: by task id."""

        def change(db: SqlSession, task_ids: Collection[bytes]) -> int:
            operation(db, queue, [items[task_id] for task_id in task_ids])
            return len(task_ids)

        def find(db: SqlSession) -> dict[bytes, Task]:
            return _tasks_by_id(db, queue, list(items))

        if queue_kind(queue) is QueueKind.EVENTS:
            self._change_where_found(items, find, change)
            return
        for partition, task_ids in _grouped(items, lambda task_id: task_partition(queue, task_id)).items():
            self._in(partition).change(change, task_ids)

    def _insert_tasks(self, queue: str, operation: Callable[..., None], tasks: Sequence[Task], partition: int) -> None:
        if queue_kind(queue) is QueueKind.EVENTS:
            groups = {partition: list(tasks)}
        else:
            groups = _grouped(tasks, lambda task: task_partition(queue, task.task_id))
        for number, own in groups.items():
            self._in(number).change(operation, queue, own)

    def tasks_put(self, queue: str, tasks: Sequence[Task], bucket_id: BucketId = b"") -> None:
        self._insert_tasks(queue, background.tasks_put, tasks, partition_of(bucket_id))

    def tasks_add(self, queue: str, tasks: Sequence[Task]) -> None:
        self._insert_tasks(queue, background.tasks_add, tasks, 0)

    def tasks_update(self, queue: str, tasks: Sequence[Task]) -> None:
        self._change_tasks(queue, background.tasks_update, {task.task_id: task for task in tasks})

    def tasks_done(self, queue: str, task_ids: Sequence[bytes]) -> None:
        self._change_tasks(queue, background.tasks_done, {task_id: task_id for task_id in task_ids})

    def tasks_finish(self, queue: str, tasks: Sequence[Task]) -> None:
        self._change_tasks(queue, background.tasks_finish, {task.task_id: task for task in tasks})

    def task_amend(self, queue: str, task_id: bytes, amend: Callable[[Task], Task]) -> Task:
        return self._in(task_partition(queue, task_id)).change(background.task_amend, queue, task_id, amend)

    def tasks_due(self, queue: str, now_ms: int, limit: int, *, is_hint: bool = False) -> list[Task]:
        partition = task_partition(queue)
        scope = range(partition, partition + 1) if queue_kind(queue) is QueueKind.SINGLE else None
        asked = self._ask(background.tasks_due, queue, now_ms, limit, scope=scope)
        pages = self._of_responding(asked) if is_hint else asked.all()
        return _first(pages, attrgetter("due_ms", "task_id"), limit)

    def tasks_get(self, queue: str, task_ids: Sequence[bytes]) -> list[Task]:
        if queue_kind(queue) is QueueKind.EVENTS:
            return list(chain(*self._read_all(background.tasks_get, queue, task_ids)))
        groups = _grouped(task_ids, lambda task_id: task_partition(queue, task_id)).items()
        return [task for number, own in groups for task in self._in(number).read(background.tasks_get, queue, own)]

    def tasks_scan(self, queue: str, after: bytes, limit: int) -> list[Task]:
        return _first(self._read_queue(queue, background.tasks_scan, after, limit), None, limit)

    def tasks_count(self, queue: str, most: int = EVERY_ROW) -> int:
        return min(most, sum(self._read_queue(queue, background.tasks_count, most)))

    def has_tasks(self, prefix: str) -> bool:
        asked = self._ask(background.has_tasks, prefix)
        return any(asked.results.values()) or any(asked.all())

    def prefixes_in_use(
        self, queues: Sequence[str], notes: Sequence[str], *, is_hint: bool = False
    ) -> tuple[set[str], set[str]]:
        def ask(shard: Shard) -> tuple[set[str], set[str]]:
            database = self._partitions.database(shard.first) if is_hint else self._in(shard.first)
            return database.read(_on_whole_shard, background.prefixes_in_use, queues, () if shard.first else notes)

        asked = self._partitions.on_each(ask, None if any(map(is_distributed, queues)) else range(1))
        has_notes = all(shard.first for shard in asked.errors)
        found = self._of_responding(asked) if is_hint and has_notes else asked.all()
        return set[str]().union(*(in_use for in_use, _ in found)), found[0][1]

    def lease_take(self, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        return self._own().change(background.lease_take, name, holder, now_ms, ttl_ms)


def _on_whole_shard(db: SqlSession, operation: Callable[..., T], *args: object) -> T:
    result = operation(db, *args)
    db.require_shard()
    return result


def _beyond(shard: Shard) -> range:
    return range(shard.end, PARTITIONS)


def _bucket_if_certain(db: SqlSession, name: str) -> Bucket | None:
    """None if the bucket may be on another shard: after a restore, its name may have another partition."""
    try:
        return buckets.get(db, name)
    except Missing:
        if not db.shard.is_whole:
            return None
        db.require_shard()
        raise


def _chunk_partition(db: SqlSession, chunk_id: ChunkId) -> dict[ChunkId, int]:
    row = db.execute("SELECT shard FROM chunk WHERE chunk_id = ?", (chunk_id,)).fetchone()
    return {} if row is None else {chunk_id: row[0] // shard_column(1)}


def _tasks_by_id(db: SqlSession, queue: str, task_ids: Sequence[bytes]) -> dict[bytes, Task]:
    return {task.task_id: task for task in background.tasks_get(db, queue, task_ids)}


def _first(pages: Sequence[list[T]], order: Callable[[T], Any] | None, limit: int) -> list[T]:
    return pages[0] if len(pages) == 1 else sorted(chain(*pages), key=order)[:limit]  # type: ignore[type-var, arg-type]


def _any_available(asked: ShardResults[list[T]]) -> list[list[T]]:
    """The work that the responding shards have. Raises only if that would look like no work at all."""
    return list(asked.results.values()) if any(asked.results.values()) else asked.all()


def _sums(rows: Iterable[Iterable[int]]) -> list[int]:
    return [sum(column) for column in zip(*rows, strict=True)]


def _union(found: Iterable[Mapping[bytes, T]]) -> dict[bytes, T]:
    return {key: value for own in found for key, value in own.items()}


def _grouped(items: Iterable[T], partition: Callable[[T], int]) -> dict[int, list[T]]:
    groups = defaultdict[int, list[T]](list)
    for item in items:
        groups[partition(item)].append(item)
    return groups
