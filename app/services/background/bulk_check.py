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
from app.core.placement.cluster_map import ZSTD, Profile, blob_id_of, fragment_id
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore, DiskPosition, OrderedDevice, StoredFragment, in_portions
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


class BulkCheck:
    """Adds the blobs that it finds to `checked`. `check_alone` returns whether a chunk has no problem."""

    def __init__(
        self,
        store: MetadataStore,
        checked: BlobSet,
        check_alone: Callable[[ReferencedBlob], bool],
        journal: CheckJournal | None,
    ) -> None:
        self._store = store
        self._checked = checked
        self._check_alone = check_alone
        self._journal = journal
        self._earlier = BlobSet(() if journal is None else journal.earlier())

    def run(self, chunks: ChunkStore) -> None:
        """Raises StoreError for the database, but not for devices."""
        if isinstance(chunks, GrownChunkStore):
            self.run(chunks.former)
            self.run(chunks.placed)
        elif isinstance(chunks, ClusterChunkStore):
            for _ in bulk.pipeline(self._batches(chunks.deps), partial(self._judge, chunks.deps)):
                pass
        elif isinstance(chunks, CompressedDisk) and isinstance(chunks.disk, OrderedDevice):
            self._check_disk(chunks.disk)

    def _check_disk(self, disk: OrderedDevice) -> None:
        """A compressed chunk is checked alone, while it is in the page cache."""
        for page in _pages(lambda: disk):
            rows = [row for name, _ in page if (row := self._row_to_check(name.chunk_id, name.blob_id))]
            for row in rows:
                if row.blob_id in self._earlier:
                    self._checked.add(row.blob_id)
            for portion in in_portions((row for row in rows if row.blob_id not in self._earlier), lambda r: r.length):
                found: Sequence[memoryview | None] = [None] * len(portion)
                with suppress(StoreError):  # each chunk is then checked alone, which reports the cause
                    found = disk.read_bulk([row.blob_id for row in portion])
                for row, data in zip(portion, found, strict=True):
                    self._record(row, data is not None and len(data) == row.length and _has_content(row, [data]))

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
        verdicts = deps.offload.call(lambda: [_is_intact(deps, chunk, found) for chunk in chunks])
        for chunk, is_intact in zip(chunks, verdicts, strict=True):
            self._record(chunk.row, is_intact)

    def _record(self, row: ReferencedBlob, is_intact: bool) -> None:
        self._checked.add(row.blob_id)
        if (is_intact or self._check_alone(row)) and self._journal is not None:
            self._journal.add(row.blob_id)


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


def _is_intact(deps: PlacementDeps, chunk: _Chunk, found: Mapping[BlobId, memoryview]) -> bool:
    row, profile, length = chunk
    fragments = [data for index in range(profile.width) if (data := found.get(fragment_id(row.blob_id, index)))]
    if len(fragments) < profile.width:
        return False
    uncompressed = uncompressed_fragment_bytes(profile, deps.codec_of(profile), row.length)
    if profile.compression != ZSTD or length >= uncompressed:
        return length == uncompressed and _has_content(row, fragments[: profile.needed])
    try:
        content = deps.compressor.decompress(b"".join(fragments[: profile.needed]), row.length)
    except Corrupt:
        return False
    return _has_content(row, [memoryview(content)])


def _has_content(row: ReferencedBlob, pieces: Iterable[memoryview]) -> bool:
    """Whether the pieces begin with the chunk; erasure coding pads it."""
    hashing, left = hasher("BLAKE3"), row.length
    for piece in pieces:
        hashing.update(piece[:left])
        left = max(0, left - len(piece))
    return not left and is_digest_of(row.chunk_id, hashing.digest())
