"""Determines whether chunks can be read: cheaply from the indexes of the devices, or by reading them."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple, cast

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.checksums import hasher
from app.core.errors import Corrupt, Missing, StoreError, Unavailable
from app.core.model import BlobId, ChunkId, ReferencedBlob
from app.core.partitions import is_digest_of
from app.core.placement.cluster_map import Profile, fragment_index
from app.ports.storage import BlobName, ChunkStore, DiskError
from app.services.healing.bulk import run_all
from app.services.healing.redundancy import FragmentLocations, find_blob, fragment_homes, query_device
from app.services.placement.former_disk import FormerChunks, GrownChunkStore
from app.services.placement.fragments import PlacementDeps, member_devices
from app.services.placement.store import ClusterChunkStore

MISSING: Final = "its data is missing"
DAMAGED: Final = "its data is damaged"
NO_PROFILE: Final = "its storage profile was lost in a restore; do not delete it, see docs/reference/recovery.md"


class Shortfall(NamedTuple):
    """Blobs with too few fragments, and the cause for each. `is_certain`: every device in service has responded."""

    causes: dict[BlobId, str]
    is_certain: bool


def read_chunk(chunks: ChunkStore, row: ReferencedBlob, on_slice: Callable[[memoryview], object] = do_nothing) -> None:
    """Read a whole chunk and compare it with its id. `on_slice` gets its bytes before that. Raises Missing, Corrupt,
    Unavailable."""
    hashing = hasher("BLAKE3")
    with chunks.open(row.blob_id, row.length) as reader:
        if reader.length != row.length:
            raise Corrupt(f"{reader.length} bytes instead of {row.length}")
        for start in range(0, row.length, limits.SLICE_BYTES):
            data = reader.read(start, min(limits.SLICE_BYTES, row.length - start))
            hashing.update(data)
            on_slice(data)
    if not is_digest_of(row.chunk_id, hashing.digest()):
        raise Corrupt("checksum mismatch")


class ChunkProbe:
    """Works on one disk, on the devices of a layout, or on both while a server converts. Raises no StoreError."""

    def __init__(self, chunks: ChunkStore) -> None:
        self._chunks = chunks
        placed, disk = (chunks.placed, chunks.former) if isinstance(chunks, GrownChunkStore) else (chunks, None)
        self._deps = placed.deps if isinstance(placed, ClusterChunkStore) else None
        self._disk = disk if self._deps else cast("FormerChunks", chunks)

    def look_up(self, blob_ids: Sequence[BlobId], *, is_thorough: bool = True) -> Shortfall:
        """Find the blobs that lack fragments. Unless `is_thorough`, a first fragment at its home is enough, because
        sweeps count every blob that has one."""
        is_certain = True
        if self._disk is not None and blob_ids:
            try:
                blob_ids = [one for one, held in zip(blob_ids, self._disk.has_many(blob_ids), strict=True) if not held]
            except StoreError:
                is_certain = False
        if self._deps is None:
            return Shortfall(dict.fromkeys(blob_ids, MISSING), is_certain)
        found = _LayoutSearch(self._deps, blob_ids).run(is_thorough=is_thorough)
        return Shortfall(found.causes, found.is_certain and is_certain)

    def read(self, row: ReferencedBlob) -> str | None:
        """Why a chunk is lost; "" if it is intact, and None if that is unknown because a device does not respond."""
        try:
            read_chunk(self._chunks, row)
        except (Missing, Corrupt, Unavailable) as error:
            causes, is_certain = self.look_up([row.blob_id])
            if causes:
                return causes[row.blob_id] if is_certain else None
            return DAMAGED if isinstance(error, Missing | Corrupt | DiskError) else None
        return ""

    def chunk_of(self, blob_id: BlobId) -> ChunkId | None:
        """The chunk that the fragments of a blob name; None if no working device has one."""
        if self._deps is None:
            return None
        numbers = [number for number in member_devices(self._deps.placement()) if self._deps.is_node_up(number)]
        return next((blob.name.chunk_id for blob in find_blob(self._deps.device, numbers, blob_id).blobs), None)


class _LayoutSearch:
    """One search for the fragments of some blobs. Each round asks all devices at once."""

    def __init__(self, deps: PlacementDeps, blob_ids: Sequence[BlobId]) -> None:
        self._deps = deps
        self._placement = deps.placement()
        self._members = member_devices(self._placement)
        self._silent = {number for number in self._members if not deps.is_node_up(number)}
        self._short: list[tuple[FragmentLocations, Profile]] = []
        self._causes: dict[BlobId, str] = {}
        for blob_id in blob_ids:
            if fragment_index(blob_id):  # stored before there were devices
                self._causes[blob_id] = MISSING
            elif (profile := self._placement.profile(blob_id)) is None:
                self._causes[blob_id] = NO_PROFILE
            else:
                self._short.append((FragmentLocations(BlobName(blob_id, b"", b"")), profile))

    def run(self, *, is_thorough: bool) -> Shortfall:
        self._ask(lambda blob_id, profile: self._homes(blob_id, profile)[: profile.needed if is_thorough else 1])
        if not is_thorough:
            self._short = [(blob, profile) for blob, profile in self._short if not blob.where]
        self._ask(self._homes)
        for _ in range(2):  # a fragment can move to a device that was already asked
            self._ask(lambda _, profile: [(index, one) for index in range(profile.width) for one in self._members])
        causes = self._causes | {blob.blob_id: MISSING for blob, _ in self._short}
        return Shortfall(causes, not self._silent and self._members == member_devices(self._deps.placement()))

    def _homes(self, blob_id: BlobId, profile: Profile) -> list[tuple[int, int]]:
        return fragment_homes(profile, self._placement.homes(blob_id))

    def _ask(self, places: Callable[[BlobId, Profile], Iterable[tuple[int, int]]]) -> None:
        wanted: dict[int, list[tuple[FragmentLocations, int]]] = defaultdict(list)
        working = set(self._members) - self._silent
        for blob, profile in self._short:
            for index, number in places(blob.blob_id, profile):
                if number in working and index not in blob.where:
                    wanted[number].append((blob, index))
        responded = run_all(partial(query_device, self._deps.device, *each) for each in wanted.items())
        self._silent.update(number for number, has in zip(wanted, responded, strict=True) if not has)
        self._short = [(blob, profile) for blob, profile in self._short if blob.distinct_fragments < profile.needed]
