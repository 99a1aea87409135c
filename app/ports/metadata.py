"""The metadata port: buckets, versions, contents, uploads, chunk references, queues, leases.

Rules for every implementation (the suites in tests/contract check them):
- All changes of one method are one transaction, durable (fsync) on return.
- Reads see every change acknowledged before they began, by any process (strong read-after-write).
- A call blocks only its own greenlet. Methods raise subclasses of StoreError, and what a check passed in raises.
- A bucket's contents, uploads and snapshots must have ids of its partition (app/core/partitions.py). A method that
  concerns several shards is one transaction on each, and raises if a shard that it needs fails.
- Callers pass the time; no method reads a clock.
- Callers pass the `limit` of every page.
- Data that a snapshot needs is released only with the last such snapshot (app/ports/snapshots.py).

docs/internals/storage.md describes the protocol of references and garbage collection.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from app.core.errors import S3Error, StoreError
from app.core.garbage_collection import ExpiredBlob, QuarantinedBlob, QuarantineTotals
from app.core.model import (
    Attributes,
    BlobId,
    Bucket,
    BucketId,
    ChunkEntry,
    ChunkId,
    Content,
    ContentPage,
    FoundBlob,
    GcCounts,
    ListedObject,
    Part,
    ReferencedBlob,
    RefId,
    Replication,
    Task,
    TierState,
    Upload,
    Usage,
    Version,
    VersionRef,
)
from app.core.partitions import Shard
from app.core.placement.savings import ChunkTotals
from app.core.s3.incomplete_uploads import IncompleteUpload
from app.core.space.measurements import QueuedBlobs, ReleaseSample
from app.ports.search import ObjectScans
from app.ports.sites import SiteStore
from app.ports.snapshots import SnapshotStore

VersionCheck = Callable[[Version | None], None]
"""Called inside the transaction with a version (None = there is none). Pure; raises to refuse the change."""
Announce = Callable[[Version], Mapping[str, Sequence[Task]]]
"""The tasks to queue in the same transaction, by queue, for the version it made, changed or removed. Pure. A version
with tasks to replicate it is stored as pending."""
Amend = Callable[[Version], Attributes]
"""The new attributes of a stored version (tags, ACL, lock). Pure; raises to refuse the change."""
EVENT_QUEUE = "events"  # event records for notification targets
CountCursor = tuple[bytes, ...]
"""The position of a count; () = before the first row."""
EVERY_ROW = 2**62


class BucketWithCurrent(NamedTuple):
    """A bucket and one of its keys. `current`: None if it was not read, or does not exist."""

    bucket: Bucket
    current: tuple[Version, ContentPage | None] | None


class Commit(NamedTuple):
    """Make `version` the key's current version.

    `version.version_id` is a new id, `version.seq` the least number that it may get. The bucket's versioning, as the
    transaction sees it, decides: Enabled keeps the id and puts the version on top of the others; Off and Suspended make
    it the null version, which replaces (and releases) an earlier null version at any place in the stack. `check` gets
    the key's current version (None also for a delete marker). `replaced_check` gets the null version about to be
    replaced, if any: object lock. `moved_from`: (key, check) of an object of the same bucket whose current version is
    deleted in the same transaction, as by `delete_current`, with the id and time of `version` for a delete marker.
    `announce` is called for both keys.

    `content`: what this write stored; None for a version made of an upload's parts (`complete_upload`). `uploaded`:
    chunk ids of `content` whose blob this write stored, durable already and not published yet. `pinned`: the write
    opened an intent and pinned its chunks. Then the commit closes the intent, or raises Conflict if garbage
    collection aborted it. Without `pinned`, the commit publishes the chunks in `uploaded`; the others must still be
    live, else it raises Conflict and changes nothing. The same holds for a blob that was collected as an orphan. When
    another write published a blob of the same chunk first, the stored content names that blob; for a content that
    `is_unchecked`, that raises Conflict too.

    `placed`: the version is one of another store. It keeps its id and `seq` and goes to its place in the stack, which
    may be below others. Raises PlaceTaken in a bucket that never had versioning, when the number is taken, and for a
    null version when a newer one is there.

    `site_mark`: the version is one of the primary site, and is written as by SiteStore.write with this encoded mark.
    `check` is not called. Without it, every change of a read-only site's bucket raises ReadOnlySite.
    """

    version: Version
    content: Content
    check: VersionCheck | None = None
    uploaded: frozenset[ChunkId] = frozenset()
    pinned: bool = False
    replaced_check: VersionCheck | None = None
    announce: Announce | None = None
    moved_from: tuple[bytes, VersionCheck | None] | None = None
    placed: bool = False
    site_mark: bytes = b""


class PartCommit(NamedTuple):
    """Store a part; it replaces (and releases) the part of the same number. Other fields as in Commit."""

    part: Part
    content: Content
    uploaded: frozenset[ChunkId] = frozenset()
    pinned: bool = False


class ChunkMove(NamedTuple):
    """Replace the chunk `old`, an entry of page `page` of the content `ref_id`, by `new`, which holds the same bytes.

    `uploaded`: the blob of `new` was written for this move and is durable; otherwise its chunk must still be live.
    When this was the last reference to the old chunk, its blob is removed after `not_before_ms`.
    """

    ref_id: RefId
    page: int
    old: ChunkEntry
    new: ChunkEntry
    uploaded: bool
    not_before_ms: int


class Completion(NamedTuple):
    """Turn an upload into `version`. The version's ref_id is the upload's id. Other fields as in Commit.

    `parts`: the chosen parts in order, each with the `ref_id` and `etag` that the caller read, and its final `start`.
    The same transaction releases the upload's other parts and removes the upload. `deleted_check`: called after
    `check`, with the same version, when the key's object was deleted since the upload began.
    """

    version: Version
    parts: Sequence[Part]
    check: VersionCheck | None = None
    replaced_check: VersionCheck | None = None
    announce: Announce | None = None
    deleted_check: VersionCheck | None = None
    placed: bool = False
    site_mark: bytes = b""


class Append(NamedTuple):
    """Append one content to the key's current version, in place. Only in a bucket without versioning.

    `part`: the new bytes (etag, size, checksum); the store sets number, upload id and start. A version with a single
    content becomes one of parts, with that content as the first. `grow` maps the current version to the new one
    (size, etag, checksum, modified_ms; the store sets ref_id and part_count), and raises to refuse (wrong offset,
    lock). Bytes are only added, so readers of the old version continue. Other fields as in Commit.
    """

    bucket_id: BucketId
    key: bytes
    part: Part
    content: Content
    grow: Callable[[Version | None], Version]
    uploaded: frozenset[ChunkId] = frozenset()
    pinned: bool = False
    announce: Announce | None = None


class TierChange(NamedTuple):
    """Give `version` another storage class and tier. Raises Missing when it is gone, Conflict when it changed.

    The same transaction releases its bytes here if the new tier has them elsewhere; the rows of its parts stay. Of
    objects at remotes it keeps the one that the version refers to from now on; one that it no longer refers to becomes
    due. `sent`: the new object's complete record, with the deadline that its sender stored. Conflict if that has
    changed or is near, and if the version is to be here although some of its bytes are not.
    """

    version: Version
    storage_class: str
    tier: TierState | None
    now_ms: int
    announce: Announce | None = None
    sent: Task | None = None


class ReturnedContent(NamedTuple):
    """Bytes of `version` that come back from a tier: those of its content, or of a part's, which is `ref_id`.

    `content`: what was written of them, under an id of its own. Other fields as in Commit.
    """

    version: Version
    ref_id: RefId
    content: Content
    uploaded: frozenset[ChunkId] = frozenset()
    pinned: bool = False


class DeleteCurrent(NamedTuple):
    """A `delete_current` within `delete_many`."""

    marker: Version
    check: VersionCheck | None = None
    replaced_check: VersionCheck | None = None
    announce: Announce | None = None


class DeleteVersion(NamedTuple):
    """A `delete_version` within `delete_many`."""

    key: bytes
    place: VersionRef
    check: VersionCheck | None = None
    announce: Announce | None = None
    noncurrent: bool = False


class AbortUpload(NamedTuple):
    """An `upload_abort` within `delete_many`."""

    upload_id: RefId


class Deletion(NamedTuple):
    """The result of `delete_current`: the version removed permanently, and the delete marker put on top."""

    removed: Version | None = None
    marker: Version | None = None


class MetadataStore(SnapshotStore, Protocol):
    """The metadata of a cluster. The module docstring has the rules of every method."""

    def scans(self) -> ObjectScans:
        """The scans for search and folder sizes."""

    def sites(self) -> SiteStore:
        """The operations of a primary and its follower."""

    def by_shard(self) -> Mapping[Shard, "MetadataStore"]:
        """For each shard, a store whose sweeps, scans of buckets and leases use only that shard. Notes stay shared."""

    def begin_reads(self, *, caller_commits: bool = False) -> Callable[[], None]:
        """Call it before reads on which something irreversible will rest, and call its result after them.

        That returns once no restart of the replicated database can undo what they saw, and otherwise raises
        Unavailable. It costs a commit there, and nothing on other databases. `caller_commits`: the caller makes a
        change after the reads and before that call, which saves the commit."""

    # --- buckets
    def bucket_place(self, bucket: Bucket, source_id: BucketId = b"") -> Bucket:
        """A new bucket with its id moved to the partition in which it must be created. `source_id`: a bucket whose
        data it will share, if its name has not been in another partition before."""

    def bucket_create(self, bucket: Bucket) -> None:
        """Raises Conflict when any account has a bucket of this name."""

    def bucket_get(self, name: str) -> Bucket:
        """Raises Missing."""

    def bucket_with_current(self, name: str, key: bytes) -> BucketWithCurrent | None:
        """As `bucket_get`, and as `current_with_content` if that needs no further round trip. None if the caller must
        use those two, as for a missing bucket."""

    def bucket_get_cached(self, name: str) -> Bucket:
        """As `bucket_get`, up to BUCKETS_REMEMBERED_SECONDS old. Not for decisions."""

    def bucket_amend(self, bucket_id: BucketId, amend: Callable[[Bucket], Bucket]) -> Bucket:
        """Read, change and write a bucket in one transaction. Only versioning, object lock (which cannot be turned
        off) and configs change. Raises Missing, and what `amend` (pure) raises."""

    def configs_scan(self, bucket_id: BucketId, kind: str, after: str, limit: int) -> list[tuple[str, bytes]]:
        """Named configurations of one kind (analytics, metrics, inventory, intelligent-tiering), by name > `after`."""

    def config_get(self, bucket_id: BucketId, kind: str, name: str) -> bytes:
        """A named configuration. Raises Missing."""

    def config_put(self, bucket_id: BucketId, kind: str, name: str, document: bytes, limit: int) -> None:
        """Raises Conflict when the bucket has `limit` other configurations of this kind, Missing when the bucket is
        gone."""

    def config_delete(self, bucket_id: BucketId, kind: str, name: str) -> None:
        """Raises Missing."""

    def bucket_delete(self, bucket_id: BucketId) -> None:
        """Raises BucketHasSnapshots, Conflict while the bucket has a version or an upload, Missing when there is no
        such bucket."""

    def buckets_count(self, owner: str) -> int:
        """The number of buckets of an account (canonical id). Counts index entries: about 4 ms for 10,000."""
        ...

    def buckets_configured(self, kind: str, after: str, limit: int) -> list[Bucket]:
        """The buckets that have a configuration of this kind, named or not, by name > `after`."""

    def buckets_scan(self, owner: str, prefix: str, after: str, limit: int) -> list[Bucket]:
        """Buckets of `owner` (canonical id; "" = of all accounts) by name > `after` that start with `prefix`."""

    def bucket_usage(self, bucket_id: BucketId) -> Usage:
        """The exact usage of a bucket; zero when there is no such bucket."""
        ...

    def owner_usage(self, owner: str) -> Usage:
        """The usage of all buckets of an account (canonical id)."""
        ...

    def bucket_recount(self, bucket_id: BucketId) -> Usage:
        """As `bucket_usage`, computed from every version, for checks. Takes time proportional to their number, in
        bounded statements. Exact only if the bucket does not change meanwhile."""
        ...

    # --- versions
    def current(self, bucket_id: BucketId, key: bytes) -> Version:
        """The key's current version. Raises Missing."""

    def current_with_content(self, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]:
        """The current version and page 0 of its content (None when it is made of parts), in one read."""

    def currents_scan(
        self, bucket_id: BucketId, start: bytes, inclusive: bool, stop: bytes | None, limit: int
    ) -> list[ListedObject]:
        """Current versions by key in binary order: key >= (or >) `start`, key < `stop` (None = to the end)."""

    def version(self, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version:
        """A version or delete marker; NULL_VERSION_REF means the null version. Raises Missing."""

    def version_with_content(
        self, bucket_id: BucketId, key: bytes, place: VersionRef
    ) -> tuple[Version, ContentPage | None]:
        """As `version`, with page 0 of its content (None for a delete marker, or a version made of parts)."""

    def newest(self, bucket_id: BucketId, key: bytes) -> Version:
        """The newest version of the key, which may be a delete marker. Raises Missing when the key has none."""

    def versions_scan(
        self, bucket_id: BucketId, start: bytes, after_seq: int | None, stop: bytes | None, limit: int
    ) -> list[Version]:
        """Versions and delete markers by (key, newest first), with attributes: those of key `start` with seq <
        `after_seq` (None = all, 0 = none), then those of keys > `start`; keys < `stop`."""

    def version_amend(
        self,
        bucket_id: BucketId,
        key: bytes,
        place: VersionRef | None,
        amend: Amend,
        announce: Announce | None = None,
    ) -> Version:
        """Change a version's tags, ACL, lock or storage class in one transaction; returns the changed version.
        `place` None means the current one. Raises what `amend` raises, and Missing when there is no version or it is
        a delete marker."""

    def replication_amend(
        self, version: Version, amend: Callable[[Replication], Replication], announce: Announce | None = None
    ) -> None:
        """Change the replication state of a version or delete marker in one transaction. Raises Missing."""

    def tier_change(self, change: TierChange) -> Version:
        """See TierChange."""
        ...

    def tier_task_end(self, queue: str, task: Task, now_ms: int) -> None:
        """Remove a move or restore task, unless its version requires one in that queue: see `required_tasks`. That of
        a restored copy becomes due when the copy expires. The version is repaired as by `tier_repair`."""

    def tier_repair(self, version: Version, now_ms: int) -> Version:
        """Queue the tasks that a version requires and lacks, and give it the class of the tier that has its object.
        Releases up to 0.6.0 could lose both. Returns the version as it is now. Raises Missing, Conflict."""
        ...

    def content_return(self, returned: ReturnedContent) -> None:
        """See ReturnedContent. Readers do not see the bytes before the version's tier says that they are here. Raises
        Missing when the version is gone, Conflict when the content is here, or when what left is not released yet."""

    def content_is_held(self, ref_id: RefId) -> bool:
        """Whether a content is here and not released."""
        ...

    def append(self, appending: Append) -> Version:
        """See Append. Raises Conflict in a bucket with versioning or when the intent was aborted, Missing when the
        bucket is gone."""

    def content_page(self, ref_id: RefId, page: int) -> ContentPage:
        """Raises Missing when the page is gone, for example after an overwrite: read the version again."""

    def commit(self, commit: Commit) -> Version:
        """Publish a version; returns it with its `seq`. In a bucket without versioning the replaced content is
        released in the same transaction. Raises Missing when the bucket is gone, Conflict (see Commit), and what the
        checks raise."""

    def delete_current(
        self,
        bucket_id: BucketId,
        key: bytes,
        marker: Version,
        check: VersionCheck | None = None,
        replaced_check: VersionCheck | None = None,
        announce: Announce | None = None,
    ) -> Deletion:
        """Delete a key without naming a version, by the bucket's versioning as the transaction sees it.

        - Off: the current version is removed and its content released.
        - Enabled: `marker` (new version_id, delete_marker) goes on top, even when the key has no version.
        - Suspended: the null version is removed, and `marker` goes on top as the null version.

        `check` gets the current version, `replaced_check` the version about to be removed permanently. Raises Missing
        when the bucket is gone.
        """

    def place_marker(
        self, marker: Version, announce: Announce | None = None, replaced_check: VersionCheck | None = None
    ) -> Version:
        """Add a delete marker of another store, as a `placed` commit does."""
        ...

    def delete_version(
        self,
        bucket_id: BucketId,
        key: bytes,
        place: VersionRef,
        check: VersionCheck | None = None,
        announce: Announce | None = None,
        noncurrent: bool = False,
    ) -> Version | None:
        """Remove one version or delete marker permanently and release its content; None when there is none. The next
        newest version becomes current unless it is a delete marker.

        `check` gets the version (or None). `noncurrent`: raise Conflict when it is the newest of its key. Raises
        Missing when the bucket is gone. The work is bounded, however many versions the key has.
        """

    def delete_many(
        self, bucket_id: BucketId, several: Sequence[DeleteCurrent | DeleteVersion | AbortUpload]
    ) -> list[StoreError | S3Error | None]:
        """Several deletions in one bucket, in order, in one transaction. Returns the error of each, None for success;
        a refused one does not stop the others."""
        ...

    # --- multipart uploads
    def upload_create(self, upload: Upload) -> None:
        """Raises Missing when the bucket is gone."""

    def upload_get(self, upload_id: RefId) -> Upload:
        """Raises Missing when the upload was aborted or completed, or never existed."""

    def uploads_scan(
        self, bucket_id: BucketId, start: bytes, after_upload: RefId, stop: bytes | None, limit: int
    ) -> list[Upload]:
        """Uploads by (key, upload id): those with key > `start`, or key == `start` and upload id > `after_upload`;
        key < `stop`. `after_upload` b"" includes every upload of `start` itself."""

    def part_commit(self, commit: PartCommit) -> None:
        """Raises Missing when the upload is gone, Conflict as `commit`."""

    def parts_scan(self, upload_id: RefId, after_number: int, limit: int) -> list[Part]:
        """Parts by number > `after_number`, of an upload in progress or of a completed version (its ref_id)."""

    def part_at(self, upload_id: RefId, offset: int) -> Part:
        """The part of a completed version that holds byte `offset`. Raises Missing."""

    def complete_upload(self, completion: Completion) -> Version:
        """Raises Conflict when a chosen part changed or is gone, Missing when the upload is gone, and what the checks
        raise."""

    def upload_abort(self, upload_id: RefId) -> None:
        """Remove an upload in progress and release its parts. Raises Missing when it is gone or completed."""

    def uploads_walk(self, after: RefId, limit: int) -> list[IncompleteUpload]:
        """The uploads of all buckets by id > `after`."""

    def upload_mark(self, upload_id: RefId, mark: Task) -> None:
        """Put a task into ACTIVE_UPLOADS, in order with `upload_expire`. Raises Missing when the upload is gone."""

    def upload_expire(self, upload: IncompleteUpload) -> bool:
        """As `upload_abort`, but only if the upload has no mark and its parts are still the same. Returns whether it
        was aborted."""

    # --- intents and chunk references
    def chunks_live(self, chunk_ids: Sequence[ChunkId], ref_id: RefId = b"") -> dict[ChunkId, BlobId]:
        """The blobs of those chunks that are live now. Only a hint: nothing is locked. `ref_id`: of a content of their
        partition; without it, all shards are asked."""

    def intent_open(self, ref_id: RefId, expires_ms: int) -> None:
        """Announce a write that will reference chunks until `expires_ms`."""

    def intent_abort(self, ref_id: RefId) -> None:
        """Release the references of a pinned write. Does nothing when its intent is no longer open."""

    def pin(self, ref_id: RefId, chunk_ids: Sequence[ChunkId]) -> dict[ChunkId, BlobId]:
        """Reference each chunk. Returns the blobs of the live ones, which need no upload."""

    def publish(self, ref_id: RefId, blobs: Sequence[tuple[ChunkId, BlobId, int]]) -> dict[ChunkId, BlobId]:
        """Publish durable blobs, given with the length of their plaintext. Returns the blob that holds each chunk
        now.

        Blobs of this write that lost against another are queued for removal. Raises Conflict, and queues the blobs,
        when the write's reference is gone.
        """

    def chunk_replace(self, chunk_id: ChunkId, old: BlobId, new: BlobId, ref_id: RefId = b"") -> BlobId | None:
        """Store a live chunk in the blob `new`, durable already, instead of `old`, which is queued for removal.
        Manifests keep naming `old`. `ref_id`: as in `chunks_live`.

        Returns the blob that holds the chunk: another one when it was replaced before (then `new` is queued), None
        when the chunk is not live. Raises Conflict when `new` was collected as an orphan.
        """

    def inline_replace(self, ref_id: RefId, data: bytes) -> None:
        """Overwrite the damaged bytes of an inline content with verified ones. Does nothing if it is gone."""

    def chunk_move(self, move: ChunkMove) -> None:
        """Apply a ChunkMove in one transaction. Raises Missing when the content is gone; Conflict when it no longer
        names `old`, or as an unpinned commit does. Then nothing changed."""

    # --- sweeps: each call is one bounded step, safe to repeat and to run concurrently
    def outbox_step(self, now_ms: int, grace_ms: int, limit: int) -> int:
        """Release up to `limit` chunk references of released contents. Returns the references and contents handled; 0
        = done.

        A chunk that loses its last reference loses its row, and its blob is queued until now + grace, in the same
        transaction.
        """

    def intents_expire_step(self, now_ms: int, limit: int) -> int:
        """Abort expired intents. Returns how many."""

    def blobs_due(self, now_ms: int, limit: int) -> list[BlobId]:
        """Queued blobs whose grace period is over, and whose chunk is known and does not name them. While a shard
        fails, those of the others, if they have any."""

    def blobs_queued(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """When each of these blobs is due for deletion, if it is queued."""

    def contents_released(self, ref_ids: Collection[RefId]) -> set[RefId]:
        """Those of these contents and uploads that are queued for release, or whose rows are gone."""

    def deletions_hold(self, queue: str, number: int, sizes: Mapping[bytes, int]) -> None:
        """Postpone queued deletions for a hold, and add their sizes to its total. `queue`: BLOB_QUEUE or that
        of a tier's objects. `sizes`: bytes by id. See app/core/backup_holds.py."""

    def deletions_release_step(self, queue: str, number: int, limit: int) -> int:
        """Make deletions of a hold due again; returns how many. The last step removes the hold's total."""

    def deletions_defer(self, by_device: Mapping[int, Mapping[BlobId, int]], now_ms: int) -> None:
        """Leave queued blobs to the devices that have not deleted them: they are no longer due, and each device gets a
        task. `by_device`: estimated bytes by blob. See app/core/device_queues.py."""

    def deletions_waiting(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Those of these blobs that wait for a device, and whose chunk is known and does not name them."""

    def deletions_finish(self, device: int, blob_ids: Sequence[BlobId]) -> int:
        """Remove tasks of a device, and dequeue the blobs that wait for no other device; returns how many."""

    def blobs_withdraw_step(self, now_ms: int, limit: int) -> int:
        """Remove blobs from the queue that must not be deleted on its word; returns how many, 0 = done. These are due
        blobs that their chunk's row names or that an earlier release queued, and blobs dated by a wrong clock. If they
        are garbage, the orphan scan finds them."""

    def blobs_classify(self, blobs: Sequence[FoundBlob]) -> tuple[list[FoundBlob], list[BlobId]]:
        """The orphans among these blobs that are neither queued nor quarantined, and the quarantined blobs that are no
        orphans. Only a hint: nothing is locked."""

    def quarantine_put(self, blobs: Sequence[QuarantinedBlob], now_ms: int) -> None:
        """Quarantine blobs. One that is there already keeps its time."""

    def quarantine_remove(self, blob_ids: Sequence[BlobId]) -> None:
        """Remove blobs from the quarantine. Others are ignored."""

    def quarantine_extend(self, blob_ids: Sequence[BlobId], now_ms: int) -> None:
        """Begin the quarantine of these blobs again."""

    def quarantine_expired(self, before_ms: int, limit: int) -> list[ExpiredBlob]:
        """Blobs that were quarantined at or before `before_ms`, oldest first."""

    def quarantine_totals(self, after_ms: int) -> QuarantineTotals:
        """The totals of the blobs that were quarantined after `after_ms`. Takes time proportional to their number."""

    def blobs_removed(self, blob_ids: Sequence[BlobId]) -> None:
        """Remove blobs from the queue, after the devices deleted them."""

    def blobs_queue_orphans(self, claims: Sequence[FoundBlob], not_before_ms: int) -> int:
        """Queue the orphans among these blobs; returns how many. An orphan is in no chunk row, not queued yet, and
        its writer holds no reference to the chunk; this is decided under the lock of the chunk row. Callers pass only
        blobs older than ORPHAN_SECONDS_MIN."""

    def references_scrub_step(
        self, after: tuple[ChunkId, RefId] | None, limit: int
    ) -> tuple[int, tuple[ChunkId, RefId] | None]:
        """Count chunk references without an owner (no intent, no content, no outbox row), which only damage leaves.
        Changes nothing. Returns how many, and the next `after` (None = the end)."""

    def gc_counts(self, most: int = EVERY_ROW) -> GcCounts:
        """Rows of each kind, counted up to `most`. Takes time proportional to their number."""
        ...

    def chunk_totals(self) -> ChunkTotals:
        """The counters of chunks. Takes constant time."""

    def totals_count_step(self, limit: int) -> bool:
        """Add about `limit` existing rows to the totals, from a stored position. False when they are complete."""

    def totals_reset(self) -> None:
        """Discard the totals, so that all rows are counted again."""

    def chunks_sample(self, limit: int) -> dict[BlobId, int]:
        """The blobs and lengths of the first live chunks. Chunk ids are hashes, so this is a uniform sample."""

    def blobs_measure(self, first_ms: int, end_ms: int, most: int) -> QueuedBlobs:
        """Count up to `most` queued blobs that are due in [first_ms, end_ms), and sample some thousand of them."""

    def outbox_sample(self, limit: int) -> ReleaseSample:
        """Measure the first `limit` objects that wait for release."""

    def quarantine_oldest_ms(self) -> int:
        """Since when the oldest quarantined blob has waited; 0 without one."""

    def objects_count_step(
        self, bucket_id: BucketId, after: tuple[bytes, int] | None, limit: int
    ) -> tuple[int, tuple[bytes, int] | None]:
        """How many of the next `limit` versions are not delete markers, and the position to continue after; None at the
        start and at the end."""

    def buckets_objects(self, after: BucketId, limit: int) -> list[tuple[BucketId, str, int]]:
        """The id, name and number of objects of the buckets behind `after`, in the order of their ids."""

    def database_server_bytes(self) -> int:
        """The size of the tables and indexes, as a database server estimates it. Not for SQLite."""

    def count_step(self, kind: str, after: CountCursor, limit: int) -> tuple[int, CountCursor | None]:
        """Count up to `limit` rows of one kind (a field of GcCounts, or "events") behind `after`. Returns the count
        and the next `after` (None = the end)."""
        ...

    def is_disk_full(self) -> bool:
        """Whether the remaining space of the database must be kept for deletions. Cheap enough for every upload."""

    def shrink_step(self) -> int:
        """Return free pages of the database's own files to the file system. Returns the bytes freed: 0 where little
        is free, and for database servers, which keep free space for new rows."""

    # --- pages of the consistency check
    def versions_walk(self, after: tuple[BucketId, bytes, int] | None, limit: int) -> list[Version]:
        """Every version of every bucket by (bucket id, key, newest first). `after`: (bucket id, key, seq)."""

    def chunks_walk(self, after: ChunkId, limit: int) -> list[ReferencedBlob]:
        """Every live chunk row by chunk id > `after`."""

    def chunk_references(self, chunk_id: ChunkId, after: RefId, limit: int) -> list[RefId]:
        """The contents and writes that refer to a chunk, by id > `after`."""

    # --- durable queues and notes of background work
    def tasks_put(self, queue: str, tasks: Sequence[Task], bucket_id: BucketId = b"") -> None:
        """Queue tasks. A task replaces a queued one of the same id, which is how a retry is postponed. Events are
        queued in the partition of `bucket_id`, and postponed by `tasks_update`."""

    def tasks_update(self, queue: str, tasks: Sequence[Task]) -> None:
        """Replace those of these tasks that are queued."""

    def tasks_add(self, queue: str, tasks: Sequence[Task]) -> None:
        """Queue tasks, except those whose ids are queued."""

    def tasks_due(self, queue: str, now_ms: int, limit: int, *, is_hint: bool = False) -> list[Task]:
        """Due tasks, the longest waiting first. They stay queued until `tasks_done`.

        `is_hint`: nothing is concluded from the absence of a task, so a shard that fails is left out."""

    def tasks_get(self, queue: str, task_ids: Sequence[bytes]) -> list[Task]:
        """Those of these tasks that are queued."""

    def tasks_scan(self, queue: str, after: bytes, limit: int) -> list[Task]:
        """Queued tasks by id > `after`, due or not."""

    def has_tasks(self, prefix: str) -> bool:
        """Whether any queue whose name starts with `prefix` has a task."""

    def prefixes_in_use(
        self, queues: Sequence[str], notes: Sequence[str], *, is_hint: bool = False
    ) -> tuple[set[str], set[str]]:
        """Those of these prefixes that start the name of a queue with a task, and the name of a note. One statement.

        `is_hint`: the result only wakes jobs, so the database need not be verified as the cluster's, and a shard
        that fails is left out."""

    def tasks_done(self, queue: str, task_ids: Sequence[bytes]) -> None: ...

    def tasks_finish(self, queue: str, tasks: Sequence[Task]) -> None:
        """As `tasks_done`, but a task that was queued again with another body stays."""

    def task_amend(self, queue: str, task_id: bytes, amend: Callable[[Task], Task]) -> Task:
        """Read, change and write a task in one transaction; returns the changed task, which may have an unused id.
        Raises Missing, and what `amend` (pure) raises."""
        ...

    def tasks_count(self, queue: str, most: int = EVERY_ROW) -> int:
        """Queued tasks, due or not, counted up to `most`."""
        ...

    def change_stamp(self) -> int | None:
        """A value that differs after any process has changed buckets, objects or snapshots; None if unknown. Changes of
        notes, queues and garbage may or may not affect it. Comparable only within this process."""

    def note_get(self, name: str) -> bytes:
        """The saved state of a sweep (cursor, status). Raises Missing."""

    def notes_get(self, names: Sequence[str]) -> dict[str, bytes]:
        """Those of a few notes that exist, by name. One statement."""

    def note_put(self, name: str, document: bytes | None) -> None:
        """Save a note; None deletes it."""

    def notes_scan(self, prefix: str, after: str, limit: int) -> list[tuple[str, bytes]]:
        """Notes by name > `after` that start with `prefix`."""

    # --- leases: one sweeper at a time
    def lease_take(self, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        """Take or renew the lease `name` for `ttl_ms` from now; 0 gives it up. False while another holder has it."""

    def close(self) -> None:
        """Finish queued work and release all resources. Later calls raise Unavailable."""
