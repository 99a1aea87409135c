"""The part of the consistency check that reads chunks in disk order, on all devices at once.

Each fragment is read once, for both its checksums and the hash of its chunk. This pass only establishes that a chunk is
intact. Any other chunk goes to the ordinary check, which finds the cause.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, Protocol
from zlib import crc32

from app.core import limits
from app.core.checksums import hasher
from app.core.errors import Corrupt, StoreError
from app.core.model import BlobId, ChunkId, ReferencedBlob
from app.core.partitions import is_digest_of
from app.core.placement.cluster_map import ZSTD, Profile, blob_id_of, fragment_id, fragment_index
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore, DiskPosition, OrderedDevice, StoredFragment, in_portions
from app.services.background.expected_checksums import ExpectedChecksums
from app.services.healing import bulk
from app.services.healing.redundancy import FragmentLocations, fragment_homes, query_device
from app.services.lookups import live_chunk
from app.services.placement.compressed_disk import CompressedDisk
from app.services.placement.former_disk import GrownChunkStore
from app.services.placement.fragments import PlacementDeps, member_devices, uncompressed_fragment_bytes
from app.services.placement.store import ClusterChunkStore

_BUCKETS: Final = 1 << 18  # 6 KB each with 100 million blobs


class BlobSet:
    """A set that takes little more than the 16 bytes of each id; a `set` takes six times as much."""

    def __init__(self, blob_ids: Iterable[BlobId] = ()) -> None:
        self._buckets: dict[int, bytearray] = defaultdict(bytearray)
        for blob_id in blob_ids:
            self.add(blob_id)

    def add(self, blob_id: BlobId) -> None:
        """Add an id."""
        if blob_id not in self:
            self._buckets[crc32(blob_id) % _BUCKETS] += blob_id

    def __contains__(self, blob_id: BlobId) -> bool:
        bucket = self._buckets.get(crc32(blob_id) % _BUCKETS, b"")
        at = bucket.find(blob_id)
        while at > 0 and at % len(blob_id):
            at = bucket.find(blob_id, at + 1)
        return at >= 0


class CheckJournal(Protocol):
    """The blobs that were found intact, so that an interrupted check can be resumed."""

    def earlier(self) -> Iterable[BlobId]:
        """Those of the check that is resumed."""

    def add(self, blob_id: BlobId) -> None: ...


class _Chunk(NamedTuple):
    """A live chunk on the devices of a layout. `length`: of each fragment."""

    row: ReferencedBlob
    profile: Profile
    length: int


Pieces = Sequence[memoryview]
"""The verified bytes of a chunk."""


class ChunkVerdict(NamedTuple):
    """The result for one chunk. `pieces`: None if it is unreadable. `is_intact`: not even a fragment is damaged."""

    pieces: Pieces | None
    is_intact: bool


class BulkCheck:
    """Adds the blobs that it finds to `checked`, and compares their bytes with `expected`."""

    def __init__(
        self,
        store: MetadataStore,
        chunks: ChunkStore,
        checked: BlobSet,
        check_alone: Callable[[ReferencedBlob], ChunkVerdict],
        journal: CheckJournal | None,
    ) -> None:
        self.expected = ExpectedChecksums()
        self._store = store
        self._chunk_store = chunks
        self._checked = checked
        self._check_alone = check_alone
        self._journal = journal
        self._earlier = BlobSet(() if journal is None else journal.earlier())
        self._confirmed = BlobSet()

    def run(self) -> None:
        """Raises StoreError for the database, but not for devices."""
        for chunks in self._stores():
            if isinstance(chunks, ClusterChunkStore):
                for _ in bulk.pipeline(self._batches(chunks.deps), partial(self._judge, chunks.deps)):
                    pass
            elif isinstance(chunks, CompressedDisk) and isinstance(chunks.disk, OrderedDevice):
                self._check_disk(chunks.disk)

    def _stores(self) -> list[ChunkStore]:
        chunks = self._chunk_store
        return [chunks.former, chunks.placed] if isinstance(chunks, GrownChunkStore) else [chunks]

    def has_checked(self, blob_id: BlobId) -> bool:
        """Whether `run` would skip a blob, because this check has read it."""
        return blob_id in self._checked

    def check_now(self, row: ReferencedBlob) -> Pieces | None:
        """Check a chunk out of disk order, and return its bytes; None if it is unreadable."""
        found = next(filter(None, (_read_intact(chunks, row) for chunks in self._stores())), None)
        return self._record(row, self._compare(row, found)) or found

    def check_alone(self, row: ReferencedBlob) -> None:
        """Check a chunk that `run` has not found."""
        self._record(row, is_intact=False)

    def confirm(self, claim_id: bytes) -> None:
        """Remember that some chunks have some digests, also for a resumed check. The id is as long as a blob's."""
        self._confirmed.add(claim_id)
        if self._journal is not None:
            self._journal.add(claim_id)

    def is_confirmed(self, claim_id: bytes) -> bool:
        """See `confirm`."""
        return claim_id in self._confirmed or claim_id in self._earlier

    def _check_disk(self, disk: OrderedDevice) -> None:
        """A compressed chunk is checked alone, while it is in the page cache."""
        for page in _pages(lambda: disk):
            rows = [row for name, _ in page if (row := self._row_to_check(name.chunk_id, name.blob_id))]
            for row in rows:
                if row.blob_id in self._earlier:
                    self._checked.add(row.blob_id)
            for portion in in_portions((row for row in rows if row.blob_id not in self._earlier), lambda r: r.length):
                for row, pieces in zip(portion, _read_from_disk(disk, portion), strict=True):
                    self._record(row, self._compare(row, pieces))

    def _batches(self, deps: PlacementDeps) -> Iterator[tuple[list[_Chunk], Mapping[BlobId, memoryview]]]:
        placement = deps.placement()
        members = member_devices(placement)
        groups = [homes for each in placement.current.maps.values() for homes in each]
        drivers = bulk.covering_devices(set(homes).intersection(members) for homes in groups)
        for at, number in enumerate(dict.fromkeys([*drivers, *members])):
            for page in _pages(partial(deps.device, number)):
                if any(blob_id_of(name.blob_id) not in self._checked for name, _ in page):
                    chunks = self._chunks(deps, bulk.with_neighbors(deps.device, placement, page, drivers[at + 1 :]))
                    for batch in in_portions(
                        chunks, lambda one: one.length * one.profile.width, limits.BULK_MEMORY_BYTES
                    ):
                        yield _read(deps, batch)

    def _chunks(self, deps: PlacementDeps, fragments: Iterable[StoredFragment]) -> list[_Chunk]:
        """The chunks to read. Those of an earlier check are skipped only if all their fragments still exist."""
        placement, chunks = deps.placement(), []
        earlier: dict[BlobId, FragmentLocations] = {}
        wanted: dict[int, list[tuple[FragmentLocations, int]]] = defaultdict(list)
        for name, length in fragments:
            profile = placement.profile(name.blob_id)
            if profile is not None and (row := self._row_to_check(name.chunk_id, blob_id_of(name.blob_id))):
                chunks.append(_Chunk(row, profile, length))
                self._checked.add(row.blob_id)  # now, because the next page is listed before this one is judged
                if row.blob_id in self._earlier:
                    blob = earlier[row.blob_id] = FragmentLocations(name)
                    for index, home in fragment_homes(profile, placement.homes(row.blob_id)):
                        wanted[home].append((blob, index))
        bulk.run_all(partial(query_device, deps.device, *each) for each in wanted.items())
        present = {blob_id: blob.distinct_fragments for blob_id, blob in earlier.items()}
        return [one for one in chunks if present.get(one.row.blob_id) != one.profile.width]

    def _row_to_check(self, chunk_id: ChunkId, blob_id: BlobId) -> ReferencedBlob | None:
        """The row of a live blob that has not been checked."""
        row = None if blob_id in self._checked else live_chunk(self._store, chunk_id)
        return row if row is not None and row.blob_id == blob_id else None

    def _judge(self, deps: PlacementDeps, batch: tuple[list[_Chunk], Mapping[BlobId, memoryview]]) -> None:
        chunks, found = batch
        verdicts = deps.offload.call(lambda: [self._compare(one.row, _intact(deps, one, found)) for one in chunks])
        for chunk, is_intact in zip(chunks, verdicts, strict=True):
            self._record(chunk.row, is_intact)

    def _compare(self, row: ReferencedBlob, pieces: Pieces | None) -> bool:
        """Returns whether there are bytes to compare. May run in a native thread."""
        if pieces is not None:
            self.expected.compare(row.chunk_id, pieces)
        return pieces is not None

    def _record(self, row: ReferencedBlob, is_intact: bool) -> Pieces | None:
        """Returns the bytes of a chunk that had to be checked alone."""
        self._checked.add(row.blob_id)
        pieces = None
        if not is_intact:
            pieces, is_intact = self._check_alone(row)
            self._compare(row, pieces)
        if is_intact and row.chunk_id not in self.expected.differing and self._journal is not None:
            self._journal.add(row.blob_id)
        return pieces


def _read_intact(chunks: ChunkStore, row: ReferencedBlob) -> Pieces | None:
    """The bytes of a chunk, if this store has all of its fragments intact. Each is read once."""
    if isinstance(chunks, CompressedDisk) and isinstance(chunks.disk, OrderedDevice):
        return _read_from_disk(chunks.disk, [row])[0]
    if not isinstance(chunks, ClusterChunkStore):
        return None
    deps, placement = chunks.deps, chunks.deps.placement()
    profile, homes = placement.profile(row.blob_id), placement.homes(row.blob_id)
    if profile is None or not homes or fragment_index(row.blob_id):
        return None
    length = uncompressed_fragment_bytes(profile, deps.codec_of(profile), row.length)
    if profile.compression == ZSTD:
        # After a failure the chunk is checked alone, which reports the cause.
        with suppress(StoreError), deps.device(homes[0]).open(fragment_id(row.blob_id, 0)) as first:
            length = first.length
    chunk = _Chunk(row, profile, length)
    return _intact(deps, chunk, _read(deps, [chunk])[1])


def _read_from_disk(disk: OrderedDevice, rows: Sequence[ReferencedBlob]) -> list[Pieces | None]:
    found: Sequence[memoryview | None] = [None] * len(rows)
    with suppress(StoreError):  # each chunk is then checked alone, which reports the cause
        found = disk.read_bulk([row.blob_id for row in rows])
    return [
        _verified(row, [data]) if data is not None and len(data) == row.length else None
        for row, data in zip(rows, found, strict=True)
    ]


def _pages(device: Callable[[], OrderedDevice]) -> Iterator[list[StoredFragment]]:
    """Ends early if the device fails, or is on a host of 0.3.0 or earlier."""
    position: DiskPosition | None = DiskPosition()
    while position is not None:
        try:
            page, position = device().list_in_disk_order(position, limits.BULK_PAGE_NAMES)
        except StoreError:
            return
        yield page


def _read(deps: PlacementDeps, chunks: list[_Chunk]) -> tuple[list[_Chunk], Mapping[BlobId, memoryview]]:
    placement = deps.placement()
    wanted: dict[int, dict[BlobId, int]] = defaultdict(dict)
    for row, profile, length in chunks:
        for index, home in fragment_homes(profile, placement.homes(row.blob_id)):
            wanted[home][fragment_id(row.blob_id, index)] = length
    members = wanted.keys() & member_devices(placement)
    return chunks, bulk.read_fragments(deps.device, {number: wanted[number] for number in members})


def _intact(deps: PlacementDeps, chunk: _Chunk, found: Mapping[BlobId, memoryview]) -> Pieces | None:
    """The bytes of a chunk, if all of its fragments were found."""
    row, profile, length = chunk
    fragments = [data for index in range(profile.width) if (data := found.get(fragment_id(row.blob_id, index)))]
    if len(fragments) < profile.width:
        return None
    uncompressed = uncompressed_fragment_bytes(profile, deps.codec_of(profile), row.length)
    if profile.compression != ZSTD or length >= uncompressed:
        return _verified(row, fragments[: profile.needed]) if length == uncompressed else None
    try:
        content = deps.compressor.decompress(b"".join(fragments[: profile.needed]), row.length)
    except Corrupt:
        return None
    return _verified(row, [memoryview(content)])


def _verified(row: ReferencedBlob, padded: Iterable[memoryview]) -> Pieces | None:
    """The chunk, if the pieces begin with it; erasure coding pads it."""
    hashing, left, pieces = hasher("BLAKE3"), row.length, []
    for piece in padded:
        pieces.append(piece[:left])
        hashing.update(pieces[-1])
        left -= len(pieces[-1])
    return pieces if not left and is_digest_of(row.chunk_id, hashing.digest()) else None
