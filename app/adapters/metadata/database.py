"""The SQL layer shared by SQLite and MySQL: sessions, locks, and conversion of rows to values.

A SQLite transaction holds the only write lock (BEGIN IMMEDIATE), so what it has read cannot change. A MySQL transaction
locks rows: whatever a decision depends on must be locked before it is read, in a statement of its own, because a
statement that waited for a lock returns what it saw before the wait. The locking clauses below are comments that only
MySQL and MariaDB execute (`/*! */`).

Manual: docs/internals/metadata.md.
"""

import json
import struct
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, Concatenate, Final, Generic, ParamSpec, Protocol, TypeVar

from app.core.errors import StoreError
from app.core.limits import ATTRIBUTES_SHARED_CHARS_MAX, ATTRIBUTES_SHARED_MAX
from app.core.model import (
    NO_LOCK,
    NOT_REPLICATED,
    Attributes,
    Bucket,
    BucketId,
    Checksum,
    ChunkEntry,
    ContentPage,
    Encryption,
    ObjectLock,
    Part,
    RefId,
    RemoteObject,
    Replication,
    SealOrigin,
    TierState,
    Upload,
    Version,
    Versioning,
)
from app.core.partitions import Shard

P = ParamSpec("P")
T = TypeVar("T")

Values = Sequence[Any] | Mapping[str, Any]

FOR_UPDATE: Final = " /*! FOR UPDATE */"
"""Locks the rows found until the transaction ends. A missing row cannot be locked: see `SqlSession.lock_keys`."""
FOR_SHARE: Final = " /*! LOCK IN SHARE MODE */"
"""Keeps the rows found from changing until the transaction ends. Several transactions may hold this lock."""
SKIP_LOCKED: Final = " /*! FOR UPDATE SKIP LOCKED */"
"""As FOR_UPDATE, but rows locked by other transactions are not found."""


class Result(Protocol):
    """The result of a statement. Reading it may wait for the server; a result that is not read costs no round trip."""

    @property
    def rowcount(self) -> int:
        """The number of rows changed."""

    def fetchone(self) -> Any:
        """The next row, or None."""

    def fetchall(self) -> list[Any]:
        """The remaining rows."""

    def __iter__(self) -> Iterator[Any]:
        """The remaining rows, one by one."""


class SqlSession(Protocol):
    """One transaction, or a connection that only reads. On MySQL, every row that it inserts is in `partition`, which
    may be changed to any other of `shard`."""

    partition: int

    @property
    def shard(self) -> Shard:
        """The shard on which it runs, as last listed."""

    def require_shard(self) -> None:
        """Raises Unavailable unless the earlier statements see all of `shard`. The operation is then repeated on the
        shard that has replaced it. On Vitess, it shares a round trip with the waiting statements."""

    def execute(self, statement: str, values: Values = ..., /) -> Result:
        """Run a statement, with `?` or `:name` for values. Statements take effect in the order of the calls."""

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> object:
        """Run the statement once for each row of values."""

    @property
    def usage_slot(self) -> int:
        """The row of `bucket_usage` this transaction writes to: concurrent transactions write to different ones."""

    def lock_keys(self, bucket_id: BucketId, *keys: bytes) -> None:
        """Lock the versions of these keys until the transaction ends, also of keys that have none.

        Called once in a transaction, before any of the keys is read.
        """


class SeveralChanges(int):
    """The result of an operation that applied the changes of several requests: their number."""


class Database(Protocol):
    """Runs operations: functions that take a session and neither begin nor commit a transaction."""

    def change(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run `operation(session, *args)` in a transaction; its result, once the transaction is durable.

        An exception from the operation undoes it. The operation may run more than once. Raises StoreError when the
        transaction fails.
        """

    def change_aside(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """As `change`, for an operation of thousands of statements. Other greenlets run meanwhile."""

    def read(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run `query(session, *args)` without a transaction: each statement sees everything committed before it."""

    def read_aside(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """As `read`, for a query that reads many thousand rows. Other greenlets run meanwhile."""

    def change_stamp(self) -> int | None:
        """See MetadataStore.change_stamp."""

    def shrink_step(self) -> int:
        """See MetadataStore.shrink_step."""

    def close(self) -> None:
        """Finish running operations. Later calls raise Unavailable."""


class ShardResults(Generic[T]):
    """The outcome of an operation on each of several shards, in their order."""

    def __init__(self, outcomes: Mapping[Shard, T | StoreError]) -> None:
        self.results = {shard: outcome for shard, outcome in outcomes.items() if not isinstance(outcome, StoreError)}
        self.errors = {shard: outcome for shard, outcome in outcomes.items() if isinstance(outcome, StoreError)}

    def all(self) -> list[T]:
        """The results. Raises the error of a shard that failed: such a shard is never taken for empty."""
        for error in self.errors.values():
            raise error
        return list(self.results.values())


class Partitions(Protocol):
    """A MySQL database as its partitions, on one shard or several."""

    @property
    def listed(self) -> tuple[Shard, ...]:
        """The shards as last listed, in order."""

    def shard_of(self, partition: int) -> Shard:
        """The shard of a partition as last listed."""

    def database(self, partition: int) -> Database:
        """Runs operations in a partition, on whichever shard has it. They also see the other partitions there."""

    def on_each(self, work: Callable[[Shard], T], within: range | None = None) -> ShardResults[T]:
        """Call `work` concurrently for all shards, or for those with any of the partitions `within`. If the shards
        change meanwhile, it is called again for the new ones."""


class BucketResolver(Protocol):
    """Finds buckets by name, and may cache them between requests. `read_bucket` reads one from the database."""

    def get(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """The current bucket, with every change that any process has acknowledged."""

    def get_cached(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """The bucket as it was at most BUCKETS_REMEMBERED_SECONDS ago."""

    def invalidate(self) -> None:
        """Called after every change of a bucket, before it is acknowledged."""


# Rows as values, and back.


Row = Sequence[Any]

SEQ_MAX: Final = 2**63 - 1  # seq_down = SEQ_MAX - seq: an ascending scan finds the newest version first
STATE_WANTED: Final = "W"
STATE_LIVE: Final = "L"
INTENT_OPEN: Final = "O"
INTENT_ABORTED: Final = "A"
RELEASED_CONTENT: Final = "C"
RELEASED_PARTS: Final = "P"
_UNREQUESTED_KIND: Final = "UNASKED"
PLAIN_FIELDS: Final = 3  # elements of the attributes' JSON array without ACL, lock and encryption

_ENTRY: Final = struct.Struct(">32s16sI")

BUCKET_COLUMNS: Final = "bucket_id, name, owner, created_ms, region, versioning, object_lock"
VALUE_COLUMNS: Final = (
    "version_id, ref_id, size, etag, modified_ms, owner, storage_class, checksum, part_count, attributes"
)
UPLOAD_COLUMNS: Final = (
    "upload_id, bucket_id, key, owner, initiated_ms, storage_class, attributes, checksum_algorithm, checksum_kind, "
    "initiator"
)
PART_COLUMNS: Final = "number, ref_id, size, etag, modified_ms, checksum, start"
PAGE_COLUMNS: Final = "page, start, more, inline, entries"


def bucket_of(row: Row, configs: Mapping[str, bytes]) -> Bucket:
    """From BUCKET_COLUMNS. `configs`: the bucket's configuration documents by kind."""
    bucket_id, name, owner, created_ms, region, versioning, object_lock = row
    return Bucket(bucket_id, name, owner, created_ms, region, Versioning(versioning), bool(object_lock), configs)


def bucket_row(bucket: Bucket) -> Row:
    """To BUCKET_COLUMNS."""
    return (
        bucket.bucket_id,
        bucket.name,
        bucket.owner,
        bucket.created_ms,
        bucket.region,
        bucket.versioning.value,
        bucket.object_lock,
    )


def version_of(bucket_id: BucketId, key: bytes, seq: int, values: Row, delete_marker: bool = False) -> Version:
    """From VALUE_COLUMNS and the columns of the row's primary key."""
    version_id, ref_id, size, etag, modified_ms, owner, storage_class, checksum, part_count, attributes = values
    return Version(
        bucket_id,
        key,
        version_id,
        seq,
        ref_id,
        size,
        etag,
        modified_ms,
        owner,
        attributes_of(storage_class, attributes),
        None if checksum is None else Checksum.parse(checksum),
        part_count,
        delete_marker,
    )


def version_values(version: Version) -> tuple[Any, ...]:
    """To VALUE_COLUMNS."""
    return (
        version.version_id,
        version.ref_id,
        version.size,
        version.etag,
        version.modified_ms,
        version.owner,
        version.attributes.storage_class,
        None if version.checksum is None else version.checksum.text(),
        version.part_count,
        attributes_text(version.attributes),
    )


def upload_of(row: Row) -> Upload:
    """From UPLOAD_COLUMNS."""
    upload_id, bucket_id, key, owner, initiated_ms, storage_class, attributes, algorithm, kind, initiator = row
    return Upload(
        upload_id,
        bucket_id,
        key,
        owner,
        initiated_ms,
        attributes_of(storage_class, attributes),
        algorithm,
        kind,
        initiator,
    )


def upload_row(upload: Upload) -> Row:
    """To UPLOAD_COLUMNS."""
    return (
        upload.upload_id,
        upload.bucket_id,
        upload.key,
        upload.owner,
        upload.initiated_ms,
        upload.attributes.storage_class,
        attributes_text(upload.attributes),
        upload.checksum_algorithm,
        upload.checksum_kind,
        upload.initiator,
    )


def part_of(upload_id: RefId, row: Row) -> Part:
    """From PART_COLUMNS; a part of an upload in progress starts at 0."""
    number, ref_id, size, etag, modified_ms, text, start = row
    checksum, crc64nvme = (None, "") if text is None else _parse_part_checksums(text)
    return Part(upload_id, number, ref_id, size, etag, modified_ms, checksum, start or 0, crc64nvme)


def _parse_part_checksums(text: str) -> tuple[Checksum | None, str]:
    """From what `part_checksum_text` wrote."""
    algorithm, kind, value = text.split(" ")
    if kind == _UNREQUESTED_KIND:
        return None, value
    kind, _, crc64nvme = kind.partition(":")
    return Checksum(algorithm, value, kind), crc64nvme


def part_checksum_text(part: Part) -> str | None:
    """To `ALGORITHM KIND:CRC64NVME VALUE`, or a CRC64NVME with a kind of its own. NULL without either.

    Gateways of release 0.1.0 read both, because they ignore the kind of a part's checksum.
    """
    if part.checksum is None:
        return f"CRC64NVME {_UNREQUESTED_KIND} {part.crc64nvme}" if part.crc64nvme else None
    kind = f"{part.checksum.kind}:{part.crc64nvme}".rstrip(":")
    return f"{part.checksum.algorithm} {kind} {part.checksum.value}"


def page_of(ref_id: RefId, row: Row) -> ContentPage:
    """From PAGE_COLUMNS."""
    page, start, more, inline, entries = row
    return ContentPage(ref_id, page, start, inline, unpack_entries(entries) if entries else (), bool(more))


def unpack_entries(packed: bytes) -> tuple[ChunkEntry, ...]:
    """From 52 bytes per chunk."""
    return tuple(ChunkEntry(*fields) for fields in _ENTRY.iter_unpack(packed))


def pack_entries(entries: Iterable[ChunkEntry]) -> bytes:
    """To 52 bytes per chunk."""
    return b"".join(_ENTRY.pack(entry.chunk_id, entry.blob_id, entry.length) for entry in entries)


@lru_cache(maxsize=64)
def plain_attributes(storage_class: str) -> Attributes:
    """Attributes with nothing but a storage class. Shared, since they are immutable."""
    return Attributes(storage_class=storage_class)


def attributes_of(storage_class: str, text: str | None) -> Attributes:
    """From the columns `storage_class` and `attributes`. NULL means nothing but the storage class.

    Results for short texts, mostly a content type, are cached: decoding takes as long as the rest of the row.
    """
    if text is None:
        return plain_attributes(storage_class)
    return (_shared if len(text) <= ATTRIBUTES_SHARED_CHARS_MAX else _decoded)(storage_class, text)


def _decoded(storage_class: str, text: str) -> Attributes:
    fields = json.loads(text)
    if len(fields) == PLAIN_FIELDS:
        return Attributes(fields[0], fields[1], storage_class, fields[2])
    headers, metadata, tags, more = fields
    lock, encryption = ObjectLock(*more.get("lock", NO_LOCK)), more.get("encryption")
    return Attributes(
        headers,
        metadata,
        storage_class,
        tags,
        more.get("acl", ""),
        lock._replace(hold_off=True) if "hold_off" in more else lock,
        None if encryption is None else _encryption(encryption),
        _replication(more["replication"]) if "replication" in more else NOT_REPLICATED,
        _tier(more["tier"]) if "tier" in more else None,
    )


def _encryption(stored: Sequence[Any]) -> Encryption:
    encryption = Encryption(stored[0], b64decode(stored[1]), *stored[2:])
    return (
        encryption if encryption.origin is None else encryption._replace(origin=SealOrigin(*map(b64decode, stored[-1])))
    )


def _replication(stored: Sequence[Any]) -> Replication:
    replica, sent, changed_ms = stored
    return Replication(replica, tuple(sent.items()), tuple(changed_ms))


def _tier(stored: Sequence[Any]) -> TierState:
    archive, hides_size, restoring, restored_ms, place = stored
    found = None if place is None else RemoteObject(b64decode(place[0]), *place[1:])
    return TierState(archive, hides_size, found, restoring, restored_ms)


_shared = lru_cache(maxsize=ATTRIBUTES_SHARED_MAX)(_decoded)


def attributes_text(attributes: Attributes) -> str | None:
    """To a JSON array [headers, metadata, tags], NULL when all are empty. ACL, lock, encryption, replication and tier
    add a fourth."""
    plain = not attributes.acl and attributes.encryption is None and attributes.lock == NO_LOCK
    plain = plain and attributes.replication == NOT_REPLICATED and attributes.tier is None
    if plain and not (attributes.metadata or attributes.tags):
        if not attributes.headers:
            return None
        if len(attributes.headers) == 1:
            return _header_text(*attributes.headers.items())
    fields = [dict(attributes.headers), dict(attributes.metadata), dict(attributes.tags)]
    return _json(fields if plain else [*fields, _extra_attributes(attributes)])


@lru_cache(maxsize=ATTRIBUTES_SHARED_MAX)
def _header_text(header: tuple[str, str]) -> str:
    """Return `attributes_text` for a single header, which is usually one of a few content types."""
    return _json([dict([header]), {}, {}])


def _extra_attributes(attributes: Attributes) -> dict[str, Any]:
    """The fourth element: those of ACL, lock, encryption, replication and tier that are set."""
    more: dict[str, Any] = {}
    if attributes.acl:
        more["acl"] = attributes.acl
    if attributes.lock != NO_LOCK:
        more["lock"] = attributes.lock[:-1]
    if attributes.lock.hold_off:
        more["hold_off"] = True  # not a field of the lock: gateways of release 0.1.0 could not read that
    if attributes.encryption is not None:
        scheme, wrapped, *rest, origin = attributes.encryption
        # Within the array, so that earlier releases reject the row instead of dropping the origin when they change it.
        encoded_origin = [] if origin is None else [[b64encode(field).decode() for field in origin]]
        more["encryption"] = [scheme, b64encode(wrapped).decode(), *rest, *encoded_origin]
    if attributes.replication != NOT_REPLICATED:
        replica, sent, changed_ms = attributes.replication
        more["replication"] = [replica, dict(sent), changed_ms]
    if attributes.tier is not None:
        archive, hides_size, place, *restore = attributes.tier
        encoded = place and [b64encode(place.object_id).decode(), *place[1:]]
        more["tier"] = [archive, hides_size, *restore, encoded]
    return more


_json = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
