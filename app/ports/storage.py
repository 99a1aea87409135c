"""The ports of chunk storage: chunk stores, devices, read tracking, the repair queue, erasure codecs, compressors.

Rules for every store (tests/contract/test_chunk_store.py checks them):
- `put` returns after the blob is durable (it survives power loss); a failed put leaves nothing visible.
- Every byte read is verified against the checksum written with it; a mismatch raises Corrupt.
- An open reader keeps its blob readable, whatever any process deletes, compacts or unlinks. A store over several
  machines gives no such lease: there readers rely on the grace period of garbage collection.
- A call blocks only its own greenlet. Buffers passed in must not change until the call returns.
- Only subclasses of StoreError are raised: Full, Missing, Corrupt, Unavailable. See docs/internals/storage.md.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Final, NamedTuple, Protocol, TypeVar, runtime_checkable

import xxhash

from app.core.blob_protocol import LentRecord
from app.core.errors import StoreError, Unavailable
from app.core.limits import BULK_BYTES_MAX, BULK_FRAGMENTS_MAX
from app.core.model import BlobId, ChunkId, FileSpan, RefId
from app.core.read_holds import ReadHold
from app.core.space.measurements import DeviceBlocks

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BlobName:
    """The three ids of a blob: its own (16 bytes, never reused), its chunk's (from the content), and the reference id
    of the write that stored it."""

    blob_id: BlobId
    chunk_id: ChunkId
    ref_id: RefId


@dataclass(frozen=True, slots=True)
class DeviceSpace:
    """A device's space in bytes. All but `index` are parts of `bytes_allocated`, whose rest is unexplained."""

    records: int  # live records, with their headers and padding
    tables: int  # the first pages and tables of contents of the segments; an estimate
    preallocated: int  # reserved ahead in open segments
    dead: int  # deleted records that only compaction can free
    index: int  # index and journal, outside the segments; without an index that is in `index_dir`


@dataclass(frozen=True, slots=True)
class ChunkStoreStats:
    """Counts and bytes.

    `bytes_allocated`: the blocks of the segment files. `bytes_free`: what can be written before Full. `space`: None if
    it is unknown, as on a host of 0.4.0, until the first maintenance step after an upgrade, and in sums over devices.
    """

    blobs: int
    bytes_live: int
    bytes_allocated: int
    bytes_free: int
    segments: int
    space: DeviceSpace | None = None


class BlobRange(NamedTuple):
    """Bytes [offset, offset + length) of a blob of `size` bytes. The range is within the blob, and not empty."""

    blob_id: BlobId
    offset: int
    length: int
    size: int


class BlobFootprint(NamedTuple):
    """The space that a blob occupies.

    `stored_bytes`: on all devices together; 0 when none has anything of the blob. `incomplete`: it is certain that
    too few fragments exist to read it.
    """

    stored_bytes: int
    incomplete: bool = False


Span = FileSpan | memoryview
"""Bytes to be sent: a range of a file that is in the page cache, or the bytes themselves if they bypassed it."""


def span_length(span: Span) -> int:
    """In bytes."""
    return span.length if isinstance(span, FileSpan) else len(span)


class PinnedRange(NamedTuple):
    """Verified bytes of the page cache, as consecutive spans that are valid until `release` is called."""

    spans: Sequence[FileSpan]
    release: Callable[[], object]


class ChunkReader(Protocol):
    """An open blob, for one greenlet; released by `close` or by leaving the context."""

    length: int

    def read(self, offset: int, length: int) -> memoryview:
        """Exactly `length` verified bytes from `offset`; the view belongs to the caller. Raises Corrupt, Unavailable,
        and the errors that `open` deferred."""

    def span(self, offset: int, length: int) -> Span | None:
        """The same bytes as a verified span, valid until `close`. None where no local file has them.

        The span is shorter if the range spans several files. The caller then asks for the rest.
        """

    def close(self) -> None: ...

    def __enter__(self) -> "ChunkReader": ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None, /
    ) -> None: ...


def read_pieces(reader: ChunkReader, offset: int, length: int) -> Sequence[memoryview]:
    """As `reader.read`, in consecutive pieces. A reader that would have to join them has a method of this name."""
    read = getattr(reader, "read_pieces", None)
    return [reader.read(offset, length)] if read is None else read(offset, length)


def pin_range(reader: ChunkReader, offset: int, length: int) -> PinnedRange | None:
    """As `reader.read`, without a copy. Never waits, and raises nothing. None unless the reader has a method of this
    name, and the bytes are in this machine's page cache."""
    pin = getattr(reader, "pin_range", None)
    return None if pin is None else pin(offset, length)


def read_ahead(reader: ChunkReader, offset: int, length: int) -> None:
    """Announce that a range is read beside other chunks, and soon needed whole. A reader that can spread the work over
    several devices has a method of this name. Never waits, and raises nothing."""
    announce = getattr(reader, "read_ahead", None)
    if announce is not None:
        announce(offset, length)


def chunks_at_once(store: "ChunkStore") -> int:
    """How many chunks of one transfer are worth having in progress. A store with several devices has a method of this
    name."""
    count = getattr(store, "chunks_at_once", None)
    return 1 if count is None else int(count())


def idle_devices(store: "ChunkStore") -> int:
    """How many further reads would probably not wait for a device. A store with several has a method of this name."""
    count = getattr(store, "idle_devices", None)
    return 0 if count is None else int(count())


class ChunkStore(Protocol):
    """Stores chunks as blobs. The module docstring has the rules of every method."""

    def put(self, name: BlobName, data: memoryview) -> None:
        """Store 1..CHUNK_BYTES_MAX bytes under a new blob id. Raises Full, Unavailable."""

    def open(self, blob_id: BlobId, length: int = 0) -> ChunkReader:
        """A reader of a blob. `length`: the chunk's length in its manifest, or 0 when unknown; then a compressed or
        erasure-coded chunk raises ValueError.

        Raises Missing when the blob is provably absent, Corrupt when its length differs. With a length, a store may
        defer these errors to the first read.
        """

    def delete(self, blob_id: BlobId) -> bool:
        """Delete a blob and free its space, durably. True also when it was gone already; False while readers hold it:
        try again later.

        For a blob that nothing has ever referred to, and whose id is not used again: a store with several devices has
        healing delete the fragments that remain, or that arrive later.
        """

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """Delete any blobs, in order, made durable together; the results are those of `delete`. This is background
        work: a store may yield to clients, and return False for the blobs that it did not reach in a few seconds."""
        ...

    def footprints(self, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
        """What is stored of each blob, in order. No bytes are read."""
        ...

    def names(self, after: BlobId = b"") -> Iterator[BlobName]:
        """Every stored blob with an id > `after`, by id. Blobs put or deleted during the walk may or may not appear."""

    def maintain(self) -> int:
        """One bounded step of maintenance: seal segments of dead writers, compact, unlink, checkpoint the index.
        Returns the bytes freed. Any process may call it at any time."""

    def stats(self) -> ChunkStoreStats: ...

    def bytes_free(self) -> int:
        """Bytes that can be written before Full, for other users of the device. One system call."""

    def close(self) -> None: ...


# Devices: each holds fragments (whole copies or erasure-coded parts) of blobs.


class DiskPosition(NamedTuple):
    """A position in the disk order of a device. The default is its start."""

    segment_id: int = 0
    offset: int = 0


class StoredFragment(NamedTuple):
    """A fragment and its length in bytes."""

    name: BlobName
    length: int


class DiskPage(NamedTuple):
    """Fragments in disk order. `next`: None at the end of the device; any earlier page may be short or empty."""

    fragments: list[StoredFragment]
    next: DiskPosition | None


class ScrubPage(NamedTuple):
    """The result of verifying a part of a device. `damaged` includes unreadable fragments. `next`: as in DiskPage."""

    intact: list[StoredFragment]
    damaged: list[BlobName]
    bytes_read: int
    next: DiskPosition | None


@dataclass(frozen=True, slots=True)
class FragmentDigest:
    """A summary of a set of fragments. `checksum`: the XOR of their `fragment_checksum`."""

    count: int = 0
    checksum: int = 0


GroupDigests = Mapping[tuple[int, int], FragmentDigest]
"""By profile number and fragment index. Empty sets are omitted."""


def fragment_checksum(fragment_id: BlobId) -> int:
    """A 64-bit checksum that is the same for all fragments of a blob."""
    return xxhash.xxh3_64_intdigest(fragment_id[:14] + fragment_id[15:])


def in_portions(items: Iterable[T], size: Callable[[T], int], bytes_max: int = BULK_BYTES_MAX) -> Iterator[list[T]]:
    """Consecutive lists of up to BULK_FRAGMENTS_MAX items and `bytes_max` bytes, or of one larger item."""
    portion: list[T] = []
    total = 0
    for item in items:
        if portion and (total + size(item) > bytes_max or len(portion) == BULK_FRAGMENTS_MAX):
            yield portion
            portion, total = [], 0
        portion.append(item)
        total += size(item)
    if portion:
        yield portion


class ScrubbedDevice(Protocol):
    """A local device that can be verified sequentially. The other methods are those of DeviceStore."""

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """Read and verify up to about `bytes_max` from the disk, past the page cache. Raises Unavailable."""

    def verify(self, fragment_id: BlobId, /) -> int: ...

    def list_fragments(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]: ...

    def stats(self) -> ChunkStoreStats: ...


@runtime_checkable
class MeasuredDevice(Protocol):
    """A device that reports the blocks which it occupies."""

    def blocks(self) -> DeviceBlocks:
        """Takes bounded time, and does not wake an idle disk. Raises Unavailable."""


@runtime_checkable
class OrderedDevice(Protocol):
    """A device that can be read in disk order. On a host of 0.3.0 or earlier, the methods raise Unavailable."""

    def list_in_disk_order(self, start: DiskPosition, limit: int) -> DiskPage:
        """Up to `limit` fragments from `start` on; none of them is read. Raises Unavailable."""

    def read_bulk(self, fragment_ids: Sequence[BlobId], /) -> list[memoryview | None]:
        """The verified bytes of a portion (see `in_portions`), read past the page cache and within the budget for
        background work. None says nothing about a fragment, as in `read_small`. Raises Unavailable."""


SAME_MACHINE: Final = 0
SAME_ZONE: Final = 1
OTHER_ZONE: Final = 2
"""The distances of another node's device."""


class DeviceStore(OrderedDevice, Protocol):
    """Stores fragments on one device. The module docstring has the rules of every method."""

    device_id: str

    def put(self, name: BlobName, data: memoryview) -> None:
        """Store a fragment of 1..FRAGMENT_BYTES_MAX bytes. Raises Conflict, Full, Unavailable."""

    def open(self, blob_id: BlobId, length: int = 0) -> ChunkReader:
        """A reader of a fragment. With a `length`, Missing, Corrupt (another length) and Unavailable may be deferred
        to its first read."""

    def read_cached(self, wanted: BlobRange) -> memoryview | None:
        """Verified bytes, if they are few and in this machine's memory. Never waits, and raises nothing: after None,
        `open` and `read` return the bytes or the cause."""
        ...

    def span_cached(self, wanted: BlobRange) -> tuple[ChunkReader, FileSpan] | None:
        """As `read_cached`, for a range that was verified a moment ago. The span is valid until the reader is
        closed."""
        ...

    def read_fragment(self, fragment_id: BlobId) -> memoryview:
        """All bytes of a fragment of unknown length, verified. Raises Missing, Corrupt, Unavailable."""
        ...

    def delete_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """As `ChunkStore.delete_many`."""
        ...

    def has_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """Whether the device's index has each fragment; no fragment is read."""
        ...

    def list_fragments(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """At most `limit` fragments with first <= id < end (None: no end) and id > `after` (b"": from the start), by
        id."""
        ...

    def verify(self, fragment_id: BlobId) -> int:
        """Read and check every byte of a fragment; returns its length. Raises Missing, Corrupt, Unavailable."""

    def read_small(self, fragment_ids: Sequence[BlobId], bytes_max: int) -> list[memoryview | None]:
        """The verified bytes of up to SMALL_FRAGMENTS_MAX fragments, `bytes_max` (up to SMALL_BATCH_BYTES_MAX) in all,
        earlier ones first. None says nothing about a fragment: it may be missing, damaged, larger than
        SMALL_RANGE_BYTES_MAX, or beyond the bytes or the time of the call. Raises Unavailable, always so on a host
        of 0.2.0."""
        ...

    def verify_small(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        """As `read_small`, but from the disk as in `verify`: the length of each intact fragment, 0 in place of None."""
        ...

    def put_many(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """Perform `put` for each fragment of up to SMALL_RANGE_BYTES_MAX, with shared syncs. Returns None or the error
        for each. Raises Unavailable."""
        ...

    def put_bulk(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """As `put_many`, for any number of fragments of any size, within the budget for background work."""

    def delete_bulk(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """As `delete_many`, in disk order and within the budget for background work, unless the disk is nearly full.

        Returns within about five seconds, with False for the fragments that it did not reach.
        """

    def verify_bulk(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        """As `read_bulk`: the length of each intact fragment, 0 in place of None."""

    def positions(self, fragment_ids: Sequence[BlobId]) -> list[DiskPosition | None]:
        """Where each fragment is in the disk order; None for a missing one. Raises Unavailable."""

    def group_digests(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> list[GroupDigests | None]:
        """The digests of ranges of ids, as from `group_range`; None where they are unknown, as on a host of 0.3.0 or
        earlier. Raises Unavailable."""

    def stats(self) -> ChunkStoreStats: ...

    def close(self) -> None: ...


# Local devices of a file host: the blob routes also need their health and stored checksums.

DEVICE_UP: Final = "up"
DEVICE_FAILING: Final = "failing"
DEVICE_DOWN: Final = "down"


class DiskError(Unavailable):
    """The disk itself responded with an error. All other reasons for Unavailable say nothing about its condition."""


class DeviceTimeout(Unavailable):
    """A device call exceeded its time. It continues in the background and uses the caller's buffers until it ends.

    `over(then)` calls `then` when the call has ended, which may be never.
    """

    def __init__(self, why: str, over: Callable[[Callable[[], object]], object]) -> None:
        super().__init__(why)
        self.over = over


@dataclass(frozen=True, slots=True)
class DeviceHealth:
    """The health of a local device.

    `status`: up, failing (too many recent errors) or down (hangs, is gone, was never opened). `errors`: since the
    process started. `why`: one line, "" when up. `recovering`: the device is down because its index is being rebuilt,
    and the rebuild is making progress.
    """

    status: str
    errors: int = 0
    why: str = ""
    recovering: bool = False


class LocalReader(ChunkReader, Protocol):
    """A reader that also returns the stored checksums, so that they can be sent with the data."""

    def unverified_span(self, offset: int, length: int) -> Span:
        """As `span`, but the bytes are not verified: for a receiver who does, by `checksums`. They are in memory, so
        that sending them does not wait for the disk. Raises Corrupt when the file ends before them, Unavailable."""
        ...

    def checksums(self, offset: int, length: int) -> bytes:
        """The stored checksums (8 bytes each, see core.checksums.block_checksums) of every block that the range
        touches."""
        ...

    def is_first_read(self, offset: int, length: int) -> bool:
        """Whether a range is large and was not read recently, so that it should bypass the page cache. Never waits."""
        ...

    def lendable(self) -> tuple[LentRecord, int] | None:
        """The record and the descriptor of its segment, valid until `close`. Its header is in the page cache then.
        None if the file system has no such cache, as ZFS. Raises Unavailable."""
        ...


class LocalDevice(DeviceStore, Protocol):
    """A device of this machine, isolated from the others: every call ends in bounded time or raises DeviceTimeout."""

    def open(self, blob_id: BlobId, length: int = 0) -> LocalReader:
        """As `DeviceStore.open`."""
        ...

    def health(self) -> DeviceHealth:
        """The last known health; does not access the device."""
        ...


# Read tracking: garbage collection keeps the blobs that reads in progress need.


class ReadTracker(Protocol):
    """The reads in progress in a process, a node or a cluster. Those of dead processes do not count."""

    def holds(self, blob_ids: Collection[BlobId]) -> list[ReadHold] | None:
        """Every read that began before this call and has not ended, with those of `blob_ids` that it needs. None if
        they are not all known. May wait for several seconds."""
        ...


# Repairs requested by readers.


DISCARDED: Final = "discarded"
"""The reason in a report of blobs that their writer has given up before anything referred to them."""


class RepairQueue(Protocol):
    """Blobs to check and repair soon. Bounded: when full, the oldest are dropped."""

    def report(self, blob_ids: Sequence[BlobId], why: str) -> None:
        """Queue blobs that lack fragments. `why`: missing, corrupt, unreachable or partial.

        With DISCARDED, healing instead deletes what is left of the blobs.
        """


# Codecs. Their calls may take milliseconds (erasure coding) or tens of them (compression): callers offload them.


class ErasureCodec(Protocol):
    """Splits a chunk into k data and m parity fragments, and restores it from any k. Thread-safe; one instance per
    (k, m)."""

    data: int
    parity: int

    def payload_bytes(self, length: int) -> int:
        """The size of every fragment of a chunk of `length` bytes: ceil(length / k)."""

    def encode(self, chunk: bytes) -> list[memoryview]:
        """The k + m fragments, data first. They are copies: `chunk` may change afterwards."""

    def encode_into(self, chunk: memoryview, room: memoryview) -> list[memoryview]:
        """As `encode`; the fragments are stored in `room`, which has at least k + m times `payload_bytes`."""

    def decode(self, fragments: Mapping[int, bytes | memoryview], length: int) -> bytes | memoryview:
        """The chunk of `length` bytes from any k fragments, by index. Raises Corrupt when they do not fit together."""

    def rebuild(
        self, fragments: Mapping[int, bytes | memoryview], index: int, room: memoryview | None = None
    ) -> memoryview:
        """Fragment `index` from any k others, in `room` if given. Given the same byte range of each, it returns that
        range of the fragment. Raises Corrupt."""


class Compressor(Protocol):
    """Compresses data into self-delimiting frames. Thread-safe."""

    def compress(self, data: bytes | memoryview) -> bytes:
        """One frame, with a checksum of its content."""

    def compress_pieces(self, pieces: Sequence[memoryview]) -> list[bytes]:
        """One frame of more than 512 KiB in parts: its header, the blocks of each piece, and its end."""

    def decompress_piece(self, blocks: bytes | memoryview, length: int) -> bytes:
        """One piece of such a frame, of `length` bytes. The caller verifies the result. Raises Corrupt."""

    def decompress(self, frame: bytes | memoryview, length: int) -> bytes:
        """The `length` bytes in a frame. Zeros after the frame are ignored. Raises Corrupt when the content differs
        in length or checksum."""


class PreparedDisk(NamedTuple):
    """A disk that is ready to be registered.

    `device_id`: as in the disk's marker. `capacity_bytes`: of its file system.
    """

    device_id: str
    capacity_bytes: int


class DiskDirectories(Protocol):
    """The directories that are the disks of a single machine."""

    def known(self) -> Mapping[str, str]:
        """Device id by path."""
        ...

    def prepare(self, path: str, cluster_id: str) -> PreparedDisk:
        """Make a directory ready for use as a device of this cluster. Raises StoreError with what to do."""
        ...

    def check_new(self, paths: Sequence[str]) -> None:
        """Raises Conflict for a path that cannot become a disk beside the known ones. Changes nothing."""

    def sharing_warnings(self, paths: Sequence[str]) -> list[str]:
        """A line for each physical disk that these new paths share with each other, or with a working disk."""
        ...

    def identify(self, path: str) -> str:
        """The id of the device that is at a path now; "" when there is none or it cannot be read."""
        ...

    def size(self, path: str) -> int:
        """Bytes of the file system that a directory is on, or would be on."""
        ...

    def use(self, disks: Mapping[str, str]) -> None:
        """Device id by path: from now on all processes use these, too."""

    def forget(self, path: str) -> None:
        """No process uses the path any more, also if the settings still name it."""

    def health(self, device_id: str) -> DeviceHealth:
        """The health of a device in use."""
        ...
