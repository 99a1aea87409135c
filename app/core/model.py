"""Buckets, versions, uploads, parts and chunks as values; ids, request bodies and times.

Values are immutable. Times are integer milliseconds since the epoch, UTC, unless a name ends in `_s`. `BucketId`,
`RefId`, `BlobId` and `VersionId` are 16 bytes, made by `make_id`, ordered by time and never reused. A `ChunkId` is
the 32-byte BLAKE3-256 of a chunk's plaintext. Keys are 1..1024 opaque bytes in binary order.
"""

import re
from binascii import b2a_base64
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from enum import Enum
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from app.core.limits import TIMESTAMPS_KEPT_MAX

BucketId = bytes
RefId = bytes
BlobId = bytes
ChunkId = bytes
VersionId = bytes

NULL_VERSION: VersionId = bytes(16)


class Versioning(Enum):
    """A bucket's versioning state. https://docs.aws.amazon.com/AmazonS3/latest/userguide/Versioning.html"""

    OFF = "Off"
    ENABLED = "Enabled"
    SUSPENDED = "Suspended"


class VersionRef(NamedTuple):
    """The position of a version among those of its key. Stores find it by `seq` and check its `version_id`.

    `NULL_VERSION_REF` means the null version, wherever it is. Text form: core/s3/versions.py.
    """

    seq: int
    version_id: VersionId


NULL_VERSION_REF: VersionRef = VersionRef(0, NULL_VERSION)
UUID_SEQS = range(2**44, 2**44 + 2**46 + 2**33)
"""The numbers of versions that are shown with their UUID. They are above all counted numbers, and no store has dated a
version so early. So replicas, backups and snapshots keep the id, and the copies of release 0.4.0 keep theirs."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """A bucket. `owner`: the account's canonical id. `region`: its LocationConstraint, "" for the default.

    `object_lock`: can be turned on, never off. `configs`: stored documents of its configurations by kind (policy,
    acl, publicAccessBlock, ownershipControls, encryption, object-lock, cors, website, lifecycle, logging,
    notification, replication, requestPayment, accelerate, tagging). Kinds with several named documents (analytics,
    metrics, inventory, intelligent-tiering) are not here; stores read them on demand.
    """

    bucket_id: BucketId
    name: str
    owner: str
    created_ms: int
    region: str = ""
    versioning: Versioning = Versioning.OFF
    object_lock: bool = False
    configs: Mapping[str, bytes] = field(default_factory=dict)


class Checksum(NamedTuple):
    """An `x-amz-checksum-*` value. `algorithm`: CRC32, CRC32C, CRC64NVME, SHA1, SHA256, SHA512, MD5, XXHASH64, XXHASH3,
    XXHASH128. `value`: base64, for COMPOSITE with the `-N` suffix. `kind`: FULL_OBJECT or COMPOSITE."""

    algorithm: str
    value: str
    kind: str = "FULL_OBJECT"

    @classmethod
    def of(cls, algorithm: str, digest: bytes) -> "Checksum":
        """The full-object checksum with this digest."""
        return cls(algorithm, b2a_base64(digest, newline=False).decode())

    @classmethod
    def parse(cls, text: str) -> "Checksum":
        """The inverse of `text`."""
        algorithm, kind, value = text.split(" ", 2)
        return cls(algorithm, value, kind)

    def text(self) -> str:
        """Return `ALGORITHM KIND VALUE`, as it is stored."""
        return f"{self.algorithm} {self.kind} {self.value}"


class ChunkEntry(NamedTuple):
    """A chunk in a manifest: its id, the blob that holds it, the length of its plaintext in bytes."""

    chunk_id: ChunkId
    blob_id: BlobId
    length: int


class Content(NamedTuple):
    """The bytes of one PUT or one part, named by `ref_id`.

    Either `inline` (at most INLINE_BYTES_MAX bytes, b"" for an empty content) or a manifest: `chunks` in order, whose
    lengths add up to `size`. `is_unchecked`: the writer has not looked whether its chunks are stored already.
    """

    ref_id: RefId
    size: int
    inline: bytes | None = None
    chunks: tuple[ChunkEntry, ...] = ()
    is_unchecked: bool = False


class ContentPage(NamedTuple):
    """A page of a stored content: its inline bytes, or at most MANIFEST_PAGE_ENTRIES chunks.

    `start`: offset of the page's first byte in the content. `more`: another page follows.
    """

    ref_id: RefId
    page: int
    start: int
    inline: bytes | None
    chunks: tuple[ChunkEntry, ...]
    more: bool


class ObjectLock(NamedTuple):
    """What protects a version from removal. `mode`: GOVERNANCE or COMPLIANCE until `until_ms`, "" for no retention.
    `hold_off`: a legal hold was set to OFF, which S3 distinguishes from one that was never set.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-lock.html
    """

    mode: str = ""
    until_ms: int = 0
    legal_hold: bool = False
    hold_off: bool = False


NO_LOCK: ObjectLock = ObjectLock()


class SealOrigin(NamedTuple):
    """What the frames of a version were sealed under, if it shares them with another version.

    `bucket_id`: of the bucket in which they were sealed. `ref_mask`: 16 bytes; the id of each content XOR this is the
    id that it was sealed under. `key`: the object key to which, with `bucket_id`, the wrapped data key is still bound;
    b"" if it is bound to the version itself. Only SSE-C has one, because the server cannot wrap its data keys again.
    """

    bucket_id: BucketId
    ref_mask: bytes
    key: bytes = b""


class Encryption(NamedTuple):
    """How a version is encrypted (docs/internals/encryption.md).

    `scheme`: AES256 (SSE-S3), aws:kms, aws:kms:dsse or SSE-C. `wrapped`: the data key, encrypted under the KMS key
    `key_id`, the server's own key or the customer's key, and bound to the version. `key_md5`: base64, SSE-C only.
    `context`: the encryption context as JSON, KMS only. `bucket_key`: as requested, for responses. `origin`: None
    unless the frames were sealed for another version.
    """

    scheme: str
    wrapped: bytes
    key_id: str = ""
    key_md5: str = ""
    context: str = ""
    bucket_key: bool = False
    origin: SealOrigin | None = None


class Replication(NamedTuple):
    """How a version stands with other buckets (core/s3/replication.py).

    `replica`: it came from another bucket. `sent`: destination -> P (pending), C (completed) or F (failed), followed by
    the version's id there if it has another one. `changed_ms`: when its tags, ACL, retention and legal hold were last
    changed, 0 for never.
    """

    replica: bool = False
    sent: tuple[tuple[str, str], ...] = ()
    changed_ms: tuple[int, int, int, int] = (0, 0, 0, 0)

    @property
    def status(self) -> str:
        """The `x-amz-replication-status`: PENDING until every destination has the version or refused it, "" without
        replication."""
        if self.replica:
            return "REPLICA"
        letters = {outcome[:1] for _, outcome in self.sent}
        return next((word for word in ("PENDING", "FAILED", "COMPLETED") if word[0] in letters), "")


NOT_REPLICATED: Replication = Replication()


class RemoteObject(NamedTuple):
    """An object at a remote that has the bytes of a version here, as they are stored (docs/reference/tiers.md).

    `object_id`: the store remembers the object under it until it is deleted. `version_id`: "" where the remote's bucket
    has no versioning. `etag`: the remote's, in quotes.
    """

    object_id: bytes
    remote: str
    bucket: str
    key: str
    version_id: str
    etag: str


FOR_GOOD: Final = -1
"""Instead of a number of days: a restored version leaves its tier."""


class TierState(NamedTuple):
    """The location of the data of a version whose storage class is a tier.

    `archive`, `hides_size`: as in the Tier. `place`: None until the bytes have been moved. `restoring`: the days that a
    restore under way was asked for, 0 for none. `restored_ms`: a restored copy is here until then, 0 for none.
    """

    archive: bool = False
    hides_size: bool = False
    place: RemoteObject | None = None
    restoring: int = 0
    restored_ms: int = 0

    @property
    def is_readable(self) -> bool:
        """Whether clients may read the bytes, wherever they are stored."""
        return not self.archive or self.restored_ms > 0


@dataclass(frozen=True, slots=True)
class Attributes:
    """What the client chose for an object, kept with its version, or with an upload until it completes.

    `headers`: system headers by lower-case name (content-type, cache-control, content-disposition, content-encoding,
    content-language, expires, x-amz-website-redirect-location). `metadata`: user metadata, names in lower case
    without `x-amz-meta-`. `acl`: an access control list in the text form of core/s3/acl.py, "" for full control of
    the owner alone. `tier`: None unless the storage class is a tier's. Of a stored version only tags, ACL, lock,
    storage class, replication and tier can change (`MetadataStore.version_amend`).
    """

    headers: Mapping[str, str] = field(default_factory=dict)
    metadata: Mapping[str, str] = field(default_factory=dict)
    storage_class: str = "STANDARD"
    tags: Mapping[str, str] = field(default_factory=dict)
    acl: str = ""
    lock: ObjectLock = NO_LOCK
    encryption: Encryption | None = None
    replication: Replication = NOT_REPLICATED
    tier: TierState | None = None

    @property
    def is_here(self) -> bool:
        """Whether the bytes are stored here."""
        return self.tier is None or self.tier.place is None or self.tier.restored_ms > 0


class Version(NamedTuple):
    """An object version or delete marker.

    `size`: bytes of plaintext. `owner`: canonical id of the object's owner. `etag`: unquoted, 32 hex digits, or
    `<hex>-<N>` for multipart. `ref_id`: names its content; when `part_count` > 0 it is the upload's id, and the
    content is that of the parts in order (`MetadataStore.parts_scan`). `seq`: orders the versions of a key; it
    grows with each commit, as long as the key has a version.
    """

    bucket_id: BucketId
    key: bytes
    version_id: VersionId
    seq: int
    ref_id: RefId
    size: int
    etag: str
    modified_ms: int
    owner: str
    attributes: Attributes = Attributes()
    checksum: Checksum | None = None
    part_count: int = 0
    delete_marker: bool = False


class ListedObject(NamedTuple):
    """The listed fields of a current version. `checksum`: as `Checksum.text` writes it. Pages have a thousand of
    these, so they are made of the stored values as they are."""

    key: bytes
    size: int
    etag: str
    modified_ms: int
    owner: str
    storage_class: str
    checksum: str | None = None

    @classmethod
    def of(cls, version: Version) -> "ListedObject":
        """The entry of a version."""
        checksum = None if version.checksum is None else version.checksum.text()
        return cls(
            version.key,
            version.size,
            version.etag,
            version.modified_ms,
            version.owner,
            version.attributes.storage_class,
            checksum,
        )


class VersionOrigin(NamedTuple):
    """What a version of another store keeps here: id, number and time; its ETag, owner (with the ACL among the
    attributes) and checksum, unless they are "" or None. See `Commit.placed`."""

    version_id: VersionId
    seq: int
    modified_ms: int
    etag: str = ""
    owner: str = ""
    checksum: Checksum | None = None


@dataclass(frozen=True, slots=True)
class Upload:
    """A multipart upload in progress. `owner`: of the future object. `initiator`: canonical id and ARN of the caller
    that created the upload, "" when that is the owner. `checksum_algorithm`, `checksum_kind`: as requested, "" for
    none."""

    upload_id: RefId
    bucket_id: BucketId
    key: bytes
    owner: str
    initiated_ms: int
    attributes: Attributes = field(default_factory=Attributes)
    checksum_algorithm: str = ""
    checksum_kind: str = ""
    initiator: str = ""


@dataclass(frozen=True, slots=True)
class Part:
    """A stored part. `number`: 1..10,000. `start`: offset in the completed object, 0 before completion.

    `checksum`: of the upload's algorithm, else the one sent with the part. `crc64nvme`: base64; stored when the
    upload has no algorithm, for the checksum of the completed object.
    """

    upload_id: RefId
    number: int
    ref_id: RefId
    size: int
    etag: str
    modified_ms: int
    checksum: Checksum | None = None
    start: int = 0
    crc64nvme: str = ""


class Task(NamedTuple):
    """An entry of a durable queue, delivered at least once, after `due_ms`. `body`: in a format of that queue."""

    task_id: bytes
    due_ms: int
    body: bytes


IN_PIPE: Final = -1


class FileSpan(NamedTuple):
    """Verified bytes [offset, offset + length) of an open file, for sendfile. The owner of `fd` closes it.

    With the offset IN_PIPE, they are the contents of a pipe, and can be read only once.
    """

    fd: int
    offset: int
    length: int


BodyPiece = bytes | memoryview | FileSpan
"""A piece of a response body. It is valid until the next piece is taken."""


class Usage(NamedTuple):
    """The storage used by a bucket or account.

    `objects`: versions, delete markers included. `bytes`: of all versions. `part_bytes`: of the parts of uploads
    in progress. `snapshot_bytes`: of removed versions that are kept for snapshots, each counted once.
    """

    objects: int
    bytes: int
    part_bytes: int = 0
    snapshot_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        """The bytes that count towards a quota."""
        return self.bytes + self.part_bytes + self.snapshot_bytes


@dataclass(frozen=True, slots=True)
class FoundBlob:
    """A blob found on a device, with the ids stored beside it: its chunk's, and the reference id of its writer."""

    blob_id: BlobId
    chunk_id: ChunkId
    ref_id: RefId


@dataclass(frozen=True, slots=True)
class GcCounts:
    """Rows in the queues and tables of garbage collection."""

    intents: int = 0
    outbox: int = 0
    blobs_waiting: int = 0
    chunks: int = 0
    chunk_references: int = 0


@dataclass(frozen=True, slots=True)
class ReferencedBlob:
    """A live chunk row, as read by a consistency check."""

    chunk_id: ChunkId
    blob_id: BlobId
    length: int
    references: int = field(default=0)


# Ids.


def make_id(now_ms: int, random10: bytes) -> bytes:
    """A 16-byte id from a time and exactly 10 random bytes, else ValueError. Unique without coordination."""
    if len(random10) != 10:
        raise ValueError("an id takes exactly 10 random bytes")
    return now_ms.to_bytes(6, "big") + random10


def id_time_ms(value: bytes) -> int:
    """When an id was made, ms since the epoch."""
    return int.from_bytes(value[:6], "big")


# Request bodies.


class Body(Protocol):
    """A request body, read once and in order. A client that waits for `100 Continue` gets it at the first `receive`."""

    @property
    def length(self) -> int | None:
        """Bytes still to come, None when unknown."""
        ...

    def receive(self, view: memoryview) -> int:
        """Fill `view` from its start. Fewer than len(view) bytes are returned only at the end of the body.

        Raises IncompleteBody when the connection closed early or the length was wrong, RequestTimeout when the client
        stalled.
        """
        ...


class RawBody(Body, Protocol):
    """A body with only HTTP's own framing decoded."""

    is_authenticated: bool
    """Set by the application. If it responds early, the server then lets the client finish sending."""
    waited_s: float
    """How long the server has let the request wait before it called the application."""

    @property
    def received(self) -> int:
        """Bytes received from the client so far."""
        ...

    def has_client_left(self) -> bool:
        """Whether the client is known to have closed its side of the connection. Never waits."""
        ...


# Times in S3's headers and documents.

_DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS: Final = ("", "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


def http_date(time_ms: int) -> str:
    """Format a time like `Sun, 06 Nov 1994 08:49:37 GMT`, as in Last-Modified."""
    return _http_date(time_ms // 1000)


@lru_cache(maxsize=TIMESTAMPS_KEPT_MAX)
def _http_date(time_s: int) -> str:
    moment = datetime.fromtimestamp(time_s, UTC)
    day = f"{_DAYS[moment.weekday()]}, {moment.day:02d} {_MONTHS[moment.month]} {moment.year:04d}"
    return f"{day} {moment.hour:02d}:{moment.minute:02d}:{moment.second:02d} GMT"


def iso_time(time_ms: int) -> str:
    """Format a time like `2009-10-12T17:50:30.000Z`, as in documents. The milliseconds are always zero, as in AWS's
    responses."""
    return _iso_time(time_ms // 1000)


@lru_cache(maxsize=TIMESTAMPS_KEPT_MAX)
def _iso_time(time_s: int) -> str:
    # Listings write a thousand of these. isoformat takes a third of strftime's time.
    return datetime.fromtimestamp(time_s, UTC).isoformat()[:19] + ".000Z"


def parse_http_date(text: str) -> int | None:
    """Seconds since the epoch of an HTTP date in any of its three forms, else None (RFC 9110: ignore it)."""
    try:
        moment = parsedate_to_datetime(text)
        return int((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())
    except (ValueError, OverflowError):
        return None


def parse_iso_time(text: str) -> int | None:
    """Seconds since the epoch of an ISO 8601 time (without an offset: UTC), else None."""
    try:
        moment = datetime.fromisoformat(text)
        return int((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())
    except (ValueError, OverflowError):
        return None


def precise_iso_time(time_ms: int) -> str:
    """Format a time like `2009-10-12T17:50:30.123Z`, as in event records."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


# Times in signatures.

_ISO_BASIC: Final = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_ISO_BASIC_CHARS: Final = 16


def iso_basic(now_s: float) -> str:
    """Seconds since the epoch as yyyymmddThhmmssZ."""
    return datetime.fromtimestamp(now_s, UTC).strftime("%Y%m%dT%H%M%SZ")


def iso_extended(now_s: float) -> str:
    """Seconds since the epoch as yyyy-mm-ddThh:mm:ssZ."""
    return datetime.fromtimestamp(now_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_iso_basic(text: str) -> tuple[str, int] | None:
    """The text and its seconds since the epoch, None unless it is a valid yyyymmddThhmmssZ."""
    return _parse_iso_basic(text) if len(text) == _ISO_BASIC_CHARS else None  # clients cannot cache long texts


@lru_cache(maxsize=TIMESTAMPS_KEPT_MAX)
def _parse_iso_basic(text: str) -> tuple[str, int] | None:
    if not _ISO_BASIC.fullmatch(text):
        return None
    try:
        return text, int(datetime.strptime(text, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp())
    except ValueError:
        return None


def parse_signing_date(text: str) -> tuple[str, int] | None:
    """As `parse_iso_basic`, and also from an HTTP date (RFC 9110 section 5.6.7)."""
    moment = parse_iso_basic(text)
    if moment is not None:
        return moment
    try:
        moment_gmt = parsedate_to_datetime(text)
        # The parser returns a date of zone "-0000" without a zone. HTTP dates are always GMT.
        seconds = int((moment_gmt if moment_gmt.tzinfo else moment_gmt.replace(tzinfo=UTC)).timestamp())
        return iso_basic(seconds), seconds
    except (ValueError, OverflowError):
        return None


# Times in responses of the admin API: RFC 3339, UTC.


def iso_time_or_empty(at_ms: int) -> str:
    """As "2026-11-23T04:05:06.000Z"; "" for 0, an unknown time."""
    return iso_time(at_ms) if at_ms else ""
