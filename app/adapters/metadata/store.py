"""The MetadataStore on SQL: runs each operation of the port as a change or as a read.

The statements are in the modules imported below. How a database runs them is in sqlite.py and mysql.py.
The port, app/ports/metadata.py, says what each operation promises. Manual: docs/internals/metadata.md.
"""

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Self, TypeVar

from app.adapters.metadata import (
    background,
    buckets,
    device_queues,
    holds,
    objects,
    past,
    quarantine,
    recount,
    references,
    release,
    snapshot_reads,
    snapshots,
    space,
    tier_moves,
    tiers,
    totals,
    uploads,
    version_reads,
)
from app.adapters.metadata.buckets import BucketCache
from app.adapters.metadata.committer.client import SharingDatabase
from app.adapters.metadata.database import BucketResolver, Database
from app.adapters.metadata.search import SqlScans
from app.adapters.metadata.sites import SqlSites
from app.adapters.metadata.sqlite import SqliteDatabase
from app.adapters.metadata.verified import VerifiedDatabase
from app.core.callbacks import always_false, do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.database import DatabaseMark
from app.core.errors import Conflict, S3Error, StoreError
from app.core.garbage_collection import ExpiredBlob, QuarantinedBlob, QuarantineTotals
from app.core.limits import COMMIT_PARTS_INLINE_MAX
from app.core.model import (
    BlobId,
    Bucket,
    BucketId,
    ChunkId,
    ContentPage,
    FoundBlob,
    GcCounts,
    ListedObject,
    Part,
    ReferencedBlob,
    RefId,
    Replication,
    Task,
    Upload,
    Usage,
    Version,
    VersionRef,
)
from app.core.partitions import UNSHARDED, Shard, beside
from app.core.placement.savings import ChunkTotals
from app.core.s3.incomplete_uploads import IncompleteUpload
from app.core.s3.listing import ScanBudget
from app.core.site_changes import MARK_CONFIG, RETIRED_CONFIG
from app.core.snapshot_model import DataHolder, DiffPage, HolderCursor, Snapshot
from app.core.space.measurements import QueuedBlobs, ReleaseSample
from app.ports.metadata import (
    EVERY_ROW,
    AbortUpload,
    Amend,
    Announce,
    Append,
    BucketWithCurrent,
    ChunkMove,
    Commit,
    Completion,
    CountCursor,
    DeleteCurrent,
    DeleteVersion,
    Deletion,
    PartCommit,
    ReturnedContent,
    TierChange,
    VersionCheck,
)
from app.ports.snapshots import PastCursor

T = TypeVar("T")


class SqlStore:
    """app.ports.metadata.MetadataStore. Used by greenlets of the thread that created it."""

    def __init__(self, database: Database, namespace: BucketResolver) -> None:
        self._database = database
        self._unverified = database
        self._namespace = namespace
        self.is_disk_full: Callable[[], bool] = always_false
        self.spreads: Callable[[bool], bool] = bool  # whether new buckets are, given whether there are several shards

    def verify_against(
        self,
        expected: Callable[[], DatabaseMark],
        monotonic: Callable[[], float],
        first_slot: int,
        state: Callable[[], ClusterState] = ClusterState,
    ) -> VerifiedDatabase:
        """From now on use the database only while it is the cluster's current one. See VerifiedDatabase."""
        self._database = verified = VerifiedDatabase(self._database, expected, monotonic, first_slot, state)
        return verified

    def _of(self, owner_id: bytes, part_id: bytes = b"") -> Database:
        """The database with the rows of a bucket, content or upload. `part_id`: of something that is added to it."""
        return self._database

    def by_shard(self) -> dict[Shard, Self]:
        return {UNSHARDED: self}

    def begin_reads(self, *, caller_commits: bool = False) -> Callable[[], None]:
        return do_nothing

    def scans(self) -> SqlScans:
        return SqlScans(self._of)

    def sites(self) -> SqlSites:
        return SqlSites(self._of, self._read_all, self._register_name, self._namespace.invalidate)

    def _read_all(self, query: Callable[..., T], *args: object) -> list[T]:
        """The result of a query on each shard."""
        return [self._database.read(query, *args)]

    def _register_name(self, bucket: Bucket) -> None:
        """Give the name of a follower's bucket its partition. SQLite has none."""

    def change_stamp(self) -> int | None:
        return self._database.change_stamp()

    # --- buckets
    def bucket_place(self, bucket: Bucket, source_id: BucketId = b"") -> Bucket:
        return replace(bucket, bucket_id=beside(bucket.bucket_id, source_id))

    def bucket_create(self, bucket: Bucket) -> None:
        try:
            # A copy of another bucket's mark would claim that its changes have always been queued.
            configs = {kind: each for kind, each in bucket.configs.items() if kind not in (MARK_CONFIG, RETIRED_CONFIG)}
            self._insert_bucket(replace(bucket, configs=configs))
        finally:
            self._namespace.invalidate()

    def _insert_bucket(self, bucket: Bucket) -> None:
        self._database.change(buckets.create, bucket)

    def bucket_get(self, name: str) -> Bucket:
        return self._namespace.get(name, self._read_bucket)

    def bucket_with_current(self, name: str, key: bytes) -> BucketWithCurrent | None:
        return None

    def bucket_get_cached(self, name: str) -> Bucket:
        return self._namespace.get_cached(name, self._read_bucket)

    def _read_bucket(self, name: str) -> Bucket:
        return self._database.read(buckets.get, name)

    def bucket_amend(self, bucket_id: BucketId, amend: Callable[[Bucket], Bucket]) -> Bucket:
        try:
            return self._of(bucket_id).change(buckets.amend, bucket_id, amend)
        finally:
            self._namespace.invalidate()

    def configs_scan(self, bucket_id: BucketId, kind: str, after: str, limit: int) -> list[tuple[str, bytes]]:
        return self._of(bucket_id).read(buckets.scan_configs, bucket_id, kind, after, limit)

    def config_get(self, bucket_id: BucketId, kind: str, name: str) -> bytes:
        return self._of(bucket_id).read(buckets.get_config, bucket_id, kind, name)

    def config_put(self, bucket_id: BucketId, kind: str, name: str, document: bytes, limit: int) -> None:
        self._of(bucket_id).change(buckets.put_config, bucket_id, kind, name, document, limit)

    def config_delete(self, bucket_id: BucketId, kind: str, name: str) -> None:
        self._of(bucket_id).change(buckets.delete_config, bucket_id, kind, name)

    def bucket_delete(self, bucket_id: BucketId) -> None:
        try:
            self._of(bucket_id).change(buckets.delete, bucket_id)
        finally:
            self._namespace.invalidate()

    def buckets_count(self, owner: str) -> int:
        return self._database.read(buckets.count_buckets, owner)

    def buckets_scan(self, owner: str, prefix: str, after: str, limit: int) -> list[Bucket]:
        return self._database.read(buckets.scan, owner, prefix, after, limit)

    def buckets_configured(self, kind: str, after: str, limit: int) -> list[Bucket]:
        return self._database.read_aside(buckets.scan_configured, kind, after, limit)

    def bucket_usage(self, bucket_id: BucketId) -> Usage:
        return self._of(bucket_id).read(buckets.bucket_usage, bucket_id)

    def owner_usage(self, owner: str) -> Usage:
        return self._database.read(buckets.owner_usage, owner)

    def bucket_recount(self, bucket_id: BucketId) -> Usage:
        return recount.recount_usage(self._of(bucket_id), bucket_id)

    # --- versions
    def current(self, bucket_id: BucketId, key: bytes) -> Version:
        return self._of(bucket_id).read(version_reads.current, bucket_id, key)

    def current_with_content(self, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]:
        return self._of(bucket_id).read(version_reads.current_with_content, bucket_id, key)

    def currents_scan(
        self, bucket_id: BucketId, start: bytes, inclusive: bool, stop: bytes | None, limit: int
    ) -> list[ListedObject]:
        return self._of(bucket_id).read(version_reads.scan_current, bucket_id, start, inclusive, stop, limit)

    def version(self, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version:
        return self._of(bucket_id).read(version_reads.version_at, bucket_id, key, place)

    def version_with_content(
        self, bucket_id: BucketId, key: bytes, place: VersionRef
    ) -> tuple[Version, ContentPage | None]:
        return self._of(bucket_id).read(version_reads.version_at_with_content, bucket_id, key, place)

    def newest(self, bucket_id: BucketId, key: bytes) -> Version:
        return self._of(bucket_id).read(version_reads.newest, bucket_id, key)

    def versions_scan(
        self, bucket_id: BucketId, start: bytes, after_seq: int | None, stop: bytes | None, limit: int
    ) -> list[Version]:
        return self._of(bucket_id).read(version_reads.scan_versions, bucket_id, start, after_seq, stop, limit)

    def content_page(self, ref_id: RefId, page: int) -> ContentPage:
        return self._of(ref_id).read(version_reads.content_page, ref_id, page)

    def _write_object(self, database: Database, operation: Callable[..., T], *args: object) -> T:
        """Run a change of a single key or part. MysqlStore groups these; SQLite groups all changes."""
        return database.change(operation, *args)

    def commit(self, commit: Commit) -> Version:
        return self._write_object(self._of(commit.version.bucket_id, commit.content.ref_id), objects.commit, commit)

    def append(self, appending: Append) -> Version:
        return self._of(appending.bucket_id, appending.content.ref_id).change(objects.append, appending)

    def version_amend(
        self,
        bucket_id: BucketId,
        key: bytes,
        place: VersionRef | None,
        amend: Amend,
        announce: Announce | None = None,
    ) -> Version:
        return self._of(bucket_id).change(objects.version_amend, bucket_id, key, place, amend, announce)

    def replication_amend(
        self, version: Version, amend: Callable[[Replication], Replication], announce: Announce | None = None
    ) -> None:
        self._of(version.bucket_id).change(objects.replication_amend, version, amend, announce)

    def tier_change(self, change: TierChange) -> Version:
        return self._of(change.version.bucket_id).change(tier_moves.tier_change, change)

    def tier_task_end(self, queue: str, task: Task, now_ms: int) -> None:
        self._of(task.task_id).change(tier_moves.task_end, queue, task, now_ms)

    def tier_repair(self, version: Version, now_ms: int) -> Version:
        return self._of(version.bucket_id).change(tier_moves.tier_repair, version, now_ms)

    def content_return(self, returned: ReturnedContent) -> None:
        self._of(returned.version.bucket_id, returned.content.ref_id).change(tier_moves.content_return, returned)

    def content_is_held(self, ref_id: RefId) -> bool:
        return self._of(ref_id).read(tiers.is_content_held, ref_id)

    def delete_current(
        self,
        bucket_id: BucketId,
        key: bytes,
        marker: Version,
        check: VersionCheck | None = None,
        replaced_check: VersionCheck | None = None,
        announce: Announce | None = None,
    ) -> Deletion:
        marker = marker._replace(bucket_id=bucket_id, key=key)
        delete = DeleteCurrent(marker, check, replaced_check, announce)
        return self._write_object(self._of(bucket_id), objects.delete_current, delete)

    def place_marker(
        self, marker: Version, announce: Announce | None = None, replaced_check: VersionCheck | None = None
    ) -> Version:
        return self._of(marker.bucket_id).change(objects.place_marker, marker, announce, replaced_check)

    def delete_version(
        self,
        bucket_id: BucketId,
        key: bytes,
        place: VersionRef,
        check: VersionCheck | None = None,
        announce: Announce | None = None,
        noncurrent: bool = False,
    ) -> Version | None:
        delete = DeleteVersion(key, place, check, announce, noncurrent)
        return self._write_object(self._of(bucket_id), objects.delete_version, bucket_id, delete)

    def delete_many(
        self, bucket_id: BucketId, several: Sequence[DeleteCurrent | DeleteVersion | AbortUpload]
    ) -> list[StoreError | S3Error | None]:
        return self._of(bucket_id).change(objects.delete_many, bucket_id, several)

    # --- snapshots
    def snapshot_take(self, snapshot: Snapshot) -> Snapshot:
        return self._of(snapshot.bucket_id, snapshot.snapshot_id).change(snapshots.take, snapshot)

    def epoch_begin(self, bucket_id: BucketId) -> int:
        return self._of(bucket_id).change(snapshots.begin_epoch, bucket_id)

    def current_before(self, bucket_id: BucketId, key: bytes, epoch: int) -> Version | None:
        return self._of(bucket_id).read(version_reads.current_before, bucket_id, key, epoch)

    def snapshots_list(self, bucket_id: BucketId) -> list[Snapshot]:
        return self._of(bucket_id).read(snapshots.of_bucket, bucket_id)

    def snapshot_get(self, bucket_id: BucketId, name: str) -> Snapshot:
        return self._of(bucket_id).read(snapshots.get, bucket_id, name)

    def snapshot_by_id(self, snapshot_id: bytes) -> Snapshot:
        return self._of(snapshot_id).read(snapshots.by_id, snapshot_id)

    def buckets_with_snapshots(self, owner: str, limit: int) -> list[str]:
        return self._database.read(snapshots.bucket_names, owner, limit)

    def snapshot_latest(self) -> Snapshot | None:
        return self._database.read(snapshots.latest)

    def snapshots_expired(self, now_ms: int, limit: int) -> list[Snapshot]:
        return self._database.read(snapshots.expired, now_ms, limit)

    def snapshot_lock(self, snapshot: Snapshot, until_ms: int) -> Snapshot:
        return self._of(snapshot.bucket_id).change(snapshots.lock, snapshot, until_ms)

    def snapshot_delete(self, snapshot: Snapshot, now_ms: int) -> None:
        self._of(snapshot.bucket_id).change(snapshots.delete, snapshot, now_ms)

    def snapshot_object(self, snapshot: Snapshot, key: bytes) -> tuple[Version, ContentPage | None]:
        return self._of(snapshot.bucket_id).read(snapshot_reads.get_object, snapshot, key)

    def snapshot_scan(
        self,
        snapshot: Snapshot,
        start: bytes,
        inclusive: bool,
        stop: bytes | None,
        limit: int,
        budget: ScanBudget | None = None,
    ) -> list[ListedObject]:
        keys = start if inclusive else start + b"\0", stop
        return snapshot_reads.scan(self._of(snapshot.bucket_id), snapshot, keys, limit, budget)

    def snapshot_versions(
        self, snapshot: Snapshot, start: bytes, stop: bytes | None, limit: int, budget: ScanBudget | None = None
    ) -> list[Version]:
        return snapshot_reads.versions(self._of(snapshot.bucket_id), snapshot, (start, stop), limit, budget)

    def snapshot_diff(
        self, old: Snapshot, new: Snapshot | None, start: bytes, stop: bytes | None, limit: int
    ) -> DiffPage:
        return snapshot_reads.diff(self._of(old.bucket_id), old, new, start, stop, limit)

    def holder(self, bucket_id: BucketId, key: bytes, place: VersionRef, ref_id: RefId) -> DataHolder:
        return self._of(bucket_id).read(version_reads.holder, bucket_id, key, place, ref_id)

    def tier_amend(self, version: Version, amend: Amend, announce: Announce | None = None) -> Version:
        return self._of(version.bucket_id).change(tier_moves.tier_amend, version, amend, announce)

    def holders_walk(self, after: HolderCursor | None, limit: int) -> list[DataHolder]:
        return self._database.read(version_reads.walk_holders, after, limit)

    def held_versions(self, bucket_id: BucketId, key: bytes) -> list[Version]:
        return self._of(bucket_id).read(past.held_of_key, bucket_id, key)

    def snapshot_check_step(self, after: PastCursor | None, limit: int) -> tuple[list[Version], PastCursor | None]:
        return self._database.read(past.check_step, after, limit)

    def snapshot_sweep_step(self, limit: int) -> bool:
        tasks = self.tasks_scan(snapshots.SWEEP_QUEUE, b"", 1)
        for task in tasks:
            self._of(task.task_id).change(snapshots.sweep, task, limit)
        return bool(tasks)

    # --- multipart uploads
    def upload_create(self, upload: Upload) -> None:
        self._of(upload.bucket_id, upload.upload_id).change(uploads.create_upload, upload)

    def upload_get(self, upload_id: RefId) -> Upload:
        return self._of(upload_id).read(uploads.get_upload, upload_id)

    def uploads_scan(
        self, bucket_id: BucketId, start: bytes, after_upload: RefId, stop: bytes | None, limit: int
    ) -> list[Upload]:
        return self._of(bucket_id).read(uploads.scan_uploads, bucket_id, start, after_upload, stop, limit)

    def part_commit(self, commit: PartCommit) -> None:
        self._write_object(self._of(commit.part.upload_id, commit.content.ref_id), uploads.part_commit, commit)

    def parts_scan(self, upload_id: RefId, after_number: int, limit: int) -> list[Part]:
        return self._of(upload_id).read(uploads.parts_scan, upload_id, after_number, limit)

    def part_at(self, upload_id: RefId, offset: int) -> Part:
        return self._of(upload_id).read(uploads.part_at, upload_id, offset)

    def complete_upload(self, completion: Completion) -> Version:
        many_parts = len(completion.parts) > COMMIT_PARTS_INLINE_MAX
        database = self._of(completion.version.bucket_id, completion.version.ref_id)
        change = database.change_aside if many_parts else database.change
        return change(uploads.complete_upload, completion)

    def upload_abort(self, upload_id: RefId) -> None:
        self._of(upload_id).change(uploads.abort_upload, upload_id)

    def uploads_walk(self, after: RefId, limit: int) -> list[IncompleteUpload]:
        return self._database.read_aside(uploads.walk_uploads, after, limit)

    def upload_mark(self, upload_id: RefId, mark: Task) -> None:
        self._of(upload_id).change(uploads.mark_upload, upload_id, mark)

    def upload_expire(self, upload: IncompleteUpload) -> bool:
        return self._of(upload.upload_id).change(uploads.expire_upload, upload)

    # --- intents and chunk references
    def chunks_live(self, chunk_ids: Sequence[ChunkId], ref_id: RefId = b"") -> dict[ChunkId, BlobId]:
        return self._database.read(references.live_blobs, chunk_ids)

    def intent_open(self, ref_id: RefId, expires_ms: int) -> None:
        self._of(ref_id).change(references.intent_open, ref_id, expires_ms)

    def intent_abort(self, ref_id: RefId) -> None:
        self._of(ref_id).change(references.intent_abort, ref_id)

    def pin(self, ref_id: RefId, chunk_ids: Sequence[ChunkId]) -> dict[ChunkId, BlobId]:
        return self._of(ref_id).change(references.pin, ref_id, chunk_ids)

    def publish(self, ref_id: RefId, blobs: Sequence[tuple[ChunkId, BlobId, int]]) -> dict[ChunkId, BlobId]:
        published, complete = self._of(ref_id).change(references.publish, ref_id, blobs)
        if not complete:  # raised after the commit, which queues the unused blobs for removal
            raise Conflict("a chunk's reference was released: the write was aborted")
        return published

    def chunk_replace(self, chunk_id: ChunkId, old: BlobId, new: BlobId, ref_id: RefId = b"") -> BlobId | None:
        return self._of(ref_id).change(references.replace_blob, chunk_id, old, new)

    def inline_replace(self, ref_id: RefId, data: bytes) -> None:
        self._of(ref_id).change(references.replace_inline, ref_id, data)

    def chunk_move(self, move: ChunkMove) -> None:
        self._of(move.ref_id).change(background.chunk_move, move)

    # --- garbage collection
    def outbox_step(self, now_ms: int, grace_ms: int, limit: int) -> int:
        return self._database.change(release.outbox_step, now_ms, grace_ms, limit)

    def intents_expire_step(self, now_ms: int, limit: int) -> int:
        return self._database.change(background.intents_expire_step, now_ms, limit)

    def blobs_due(self, now_ms: int, limit: int) -> list[BlobId]:
        return self._database.read(background.blobs_due, now_ms, limit)

    def blobs_queued(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        return self._database.read(holds.blobs_queued, blob_ids)

    def contents_released(self, ref_ids: Collection[RefId]) -> set[RefId]:
        return self._database.read(holds.contents_released, ref_ids)

    def deletions_hold(self, queue: str, number: int, sizes: Mapping[bytes, int]) -> None:
        self._database.change(holds.hold, queue, number, sizes)

    def deletions_release_step(self, queue: str, number: int, limit: int) -> int:
        return self._database.change(holds.release_step, queue, number, limit)

    def deletions_defer(self, by_device: Mapping[int, Mapping[BlobId, int]], now_ms: int) -> None:
        self._database.change_aside(device_queues.defer, by_device, now_ms)

    def deletions_waiting(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return self._database.read_aside(device_queues.waiting, blob_ids)

    def deletions_finish(self, device: int, blob_ids: Sequence[BlobId]) -> int:
        return self._database.change_aside(device_queues.finish, device, blob_ids)

    def blobs_withdraw_step(self, now_ms: int, limit: int) -> int:
        return self._database.change(background.blobs_withdraw_step, now_ms, limit)

    def blobs_classify(self, blobs: Sequence[FoundBlob]) -> tuple[list[FoundBlob], list[BlobId]]:
        return quarantine.classify(blobs, [self._database.read_aside(quarantine.blob_states, blobs)])

    def quarantine_put(self, blobs: Sequence[QuarantinedBlob], now_ms: int) -> None:
        self._database.change(quarantine.put, blobs, now_ms)

    def quarantine_remove(self, blob_ids: Sequence[BlobId]) -> None:
        self._database.change(quarantine.remove, blob_ids)

    def quarantine_extend(self, blob_ids: Sequence[BlobId], now_ms: int) -> None:
        self._database.change(quarantine.extend, blob_ids, now_ms)

    def quarantine_expired(self, before_ms: int, limit: int) -> list[ExpiredBlob]:
        blobs = self._database.read(quarantine.expired, before_ms, limit)
        return quarantine.with_chunks(blobs, [self._database.read(quarantine.chunk_states, blobs)]) if blobs else []

    def quarantine_totals(self, after_ms: int) -> QuarantineTotals:
        return self._database.read_aside(quarantine.totals, after_ms)

    def blobs_removed(self, blob_ids: Sequence[BlobId]) -> None:
        self._database.change(background.blobs_removed, blob_ids)

    def blobs_queue_orphans(self, claims: Sequence[FoundBlob], not_before_ms: int) -> int:
        return self._database.change(background.blobs_queue_orphans, claims, not_before_ms)

    def references_scrub_step(
        self, after: tuple[ChunkId, RefId] | None, limit: int
    ) -> tuple[int, tuple[ChunkId, RefId] | None]:
        ownerless, following = self._database.read_aside(background.references_scrub_step, after, limit)
        return len(ownerless), following

    def gc_counts(self, most: int = EVERY_ROW) -> GcCounts:
        return self._database.read(background.gc_counts, most)

    def chunk_totals(self) -> ChunkTotals:
        return self._database.read(totals.read)

    def totals_count_step(self, limit: int) -> bool:
        self._database.read_aside(totals.read_ahead, limit)
        return self._database.change(totals.count_step, limit)

    def totals_reset(self) -> None:
        self._database.change(totals.reset)

    def chunks_sample(self, limit: int) -> dict[BlobId, int]:
        return self._database.read_aside(background.chunks_sample, limit)

    def blobs_measure(self, first_ms: int, end_ms: int, most: int) -> QueuedBlobs:
        return self._database.read_aside(space.queued_blobs, first_ms, end_ms, most)

    def outbox_sample(self, limit: int) -> ReleaseSample:
        return self._database.read_aside(space.release_sample, limit)

    def quarantine_oldest_ms(self) -> int:
        return self._database.read(quarantine.oldest_ms)

    def objects_count_step(
        self, bucket_id: BucketId, after: tuple[bytes, int] | None, limit: int
    ) -> tuple[int, tuple[bytes, int] | None]:
        return self._of(bucket_id).read_aside(version_reads.count_objects, bucket_id, after, limit)

    def buckets_objects(self, after: BucketId, limit: int) -> list[tuple[BucketId, str, int]]:
        return self._database.read_aside(buckets.walk_objects, after, limit)

    def database_server_bytes(self) -> int:
        return self._database.read_aside(space.server_bytes)

    def count_step(self, kind: str, after: CountCursor, limit: int) -> tuple[int, CountCursor | None]:
        return self._database.read_aside(background.count_step, kind, after, limit)

    def shrink_step(self) -> int:
        return self._database.shrink_step()

    # --- consistency check
    def versions_walk(self, after: tuple[BucketId, bytes, int] | None, limit: int) -> list[Version]:
        return self._database.read(version_reads.walk_versions, after, limit)

    def chunks_walk(self, after: ChunkId, limit: int) -> list[ReferencedBlob]:
        return self._database.read(background.chunks_walk, after, limit)

    def chunk_references(self, chunk_id: ChunkId, after: RefId, limit: int) -> list[RefId]:
        return self._database.read(background.chunk_references, chunk_id, after, limit)

    # --- queues, notes and leases of background work
    def tasks_put(self, queue: str, tasks: Sequence[Task], bucket_id: BucketId = b"") -> None:
        self._database.change(background.tasks_put, queue, tasks)

    def tasks_update(self, queue: str, tasks: Sequence[Task]) -> None:
        self._database.change(background.tasks_update, queue, tasks)

    def tasks_add(self, queue: str, tasks: Sequence[Task]) -> None:
        self._database.change(background.tasks_add, queue, tasks)

    def tasks_due(self, queue: str, now_ms: int, limit: int, *, is_hint: bool = False) -> list[Task]:
        return self._database.read(background.tasks_due, queue, now_ms, limit)

    def tasks_get(self, queue: str, task_ids: Sequence[bytes]) -> list[Task]:
        return self._database.read(background.tasks_get, queue, task_ids)

    def tasks_scan(self, queue: str, after: bytes, limit: int) -> list[Task]:
        return self._database.read(background.tasks_scan, queue, after, limit)

    def has_tasks(self, prefix: str) -> bool:
        return self._database.read(background.has_tasks, prefix)

    def prefixes_in_use(
        self, queues: Sequence[str], notes: Sequence[str], *, is_hint: bool = False
    ) -> tuple[set[str], set[str]]:
        return (self._unverified if is_hint else self._database).read(background.prefixes_in_use, queues, notes)

    def tasks_done(self, queue: str, task_ids: Sequence[bytes]) -> None:
        self._database.change(background.tasks_done, queue, task_ids)

    def tasks_finish(self, queue: str, tasks: Sequence[Task]) -> None:
        self._database.change(background.tasks_finish, queue, tasks)

    def task_amend(self, queue: str, task_id: bytes, amend: Callable[[Task], Task]) -> Task:
        return self._database.change(background.task_amend, queue, task_id, amend)

    def tasks_count(self, queue: str, most: int = EVERY_ROW) -> int:
        return self._database.read(background.tasks_count, queue, most)

    def note_get(self, name: str) -> bytes:
        return self._database.read(background.note_get, name)

    def notes_get(self, names: Sequence[str]) -> dict[str, bytes]:
        return self._database.read(background.notes_get, names)

    def note_put(self, name: str, document: bytes | None) -> None:
        self._database.change(background.note_put, name, document)

    def notes_scan(self, prefix: str, after: str, limit: int) -> list[tuple[str, bytes]]:
        return self._database.read(background.notes_scan, prefix, after, limit)

    def lease_take(self, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        return self._database.change(background.lease_take, name, holder, now_ms, ttl_ms)

    def close(self) -> None:
        self._database.close()


class _LocalStore(SqlStore):
    """On a database file, whose processes share a bucket cache."""

    def __init__(self, database: Database, path: str) -> None:
        self._bucket_cache = BucketCache(f"{path}.namespace")
        super().__init__(database, self._bucket_cache)

    def close(self) -> None:
        try:
            super().close()
        finally:
            self._bucket_cache.close()


class SqliteStore(_LocalStore):
    """On a migrated SQLite database, shared by any number of processes on one machine. Created after the fork.

    `committer`: the socket of a process that commits the writes of `workers` processes together.
    """

    def __init__(self, path: str | os.PathLike[str], committer: Path | None = None, workers: int = 1) -> None:
        path = os.fspath(path)
        database = SqliteDatabase(path) if committer is None else SharingDatabase(path, committer, workers)
        super().__init__(database, path)


class ServerAgentStore(_LocalStore):
    """The SQLite store of a server's manager process, which is the only process that takes leases."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._sqlite = SqliteDatabase(os.fspath(path))
        super().__init__(self._sqlite, os.fspath(path))

    def lease_take(self, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        """Grant the lease without a commit, which would wake the disks of the standbys.

        It still raises if the database cannot be written, which the readiness check relies on. An empty transaction
        finds recorded faults, and the lease is really written while the commits of any process fail.
        """
        if self._sqlite.is_failing():
            super().lease_take(name, holder, now_ms, ttl_ms)
        else:
            self._sqlite.change(lambda _: None)
        return True
