"""An in-process server that stores objects on a single disk, and then gets devices."""

import itertools
from collections.abc import Sequence
from pathlib import Path

from app.core.checksums import NOTHING_DECLARED, hasher
from app.core.model import Attributes, BlobId, Bucket, ChunkEntry, Version
from app.core.placement.cluster_map import Placement, profile_number_of
from app.core.s3.headers import WriteOptions
from app.runtime.tasks import Throttle
from app.services.background.former_disk_move import FormerDiskEmptier
from app.services.background.rewriting import ChunkRewriter
from app.services.context import ObjectRef, UploadBody
from app.services.placement.former_disk import GrownChunkStore
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM
from app.services.storage.storage_classes import ProfileSelector
from tests.support.in_process_server import OWNER, BytesBody, InProcessServer
from tests.support.storage.memory_chunk_store import MemoryStore
from tests.support.storage.memory_cluster import MemoryCluster
from tests.support.storage.profiles import several

GRACE_MS = 300_000


def payload_with_digest_ending(last_byte: int, seed: int = 0) -> bytes:
    """20 kB, which are too many to be stored in the database."""
    for number in itertools.count():
        data, hashing = b"%10d%10d" % (seed, number) * 1000, hasher(CHUNK_ID_ALGORITHM)
        hashing.update(data)
        if hashing.digest()[-1] == last_byte:
            break
    return data


class SingleDisk(MemoryStore):
    """app.services.placement.former_disk.FormerChunks."""

    def has_many(self, blob_ids: Sequence[BlobId]) -> list[bool]:
        return [blob_id in self._blobs for blob_id in blob_ids]

    def damage(self, blob_id: BlobId) -> None:
        """With checksums that notice it."""
        name, data = self._blobs[blob_id]
        self._blobs[blob_id] = name, data[:-1]


class GrowingServer:
    """It has one bucket."""

    def __init__(self, root: Path, env: MemoryCluster) -> None:
        env.placement = several()
        self.env, self._root, self.disk = env, root, SingleDisk()
        self.profiles = ProfileSelector(lambda: env.placement)
        self.zapfs = zapfs = InProcessServer(root, self.disk, first_id=0x7710)  # no id looks like a placed one
        self.bucket = Bucket(zapfs.sources.new_id(), "bucket", OWNER.canonical_id, zapfs.now_ms)
        zapfs.store.bucket_create(self.bucket)
        zapfs.drafts.profiles = ProfileSelector(lambda: Placement(classes=env.placement.classes))  # only their names

    def close(self) -> None:
        self.zapfs.close()

    def add_devices(self) -> None:
        now_ms = self.zapfs.now_ms
        self.zapfs.close()
        chunks = GrownChunkStore(self.env.store, self.disk)
        self.zapfs = zapfs = InProcessServer(self._root, chunks, first_id=1 << 40)  # type: ignore[arg-type]
        zapfs.now_ms, zapfs.drafts.profiles = now_ms + 1, self.profiles
        self.rewriter = ChunkRewriter(zapfs.store, chunks, self.profiles, zapfs.offload, zapfs.sources, GRACE_MS)

    def emptier(self, device_id: str = "first") -> FormerDiskEmptier:
        """As after a restart."""
        throttle = Throttle(lambda: 0, float, bool)
        return FormerDiskEmptier(
            self.zapfs.store, self.disk, device_id, self.rewriter, lambda: self.env.placement, throttle
        )

    def put(self, key: bytes, data: bytes, storage_class: str = "STANDARD") -> None:
        wanted, body = (
            WriteOptions(Attributes(storage_class=storage_class)),
            UploadBody(BytesBody(data), NOTHING_DECLARED),
        )
        self.zapfs.objects.put(self.zapfs.call(), ObjectRef("bucket", key), wanted, body)

    def put_with_blob_id_ending(self, key: bytes, data: bytes, ending: bytes) -> None:
        """Ids are counted, and the blob gets the second of an upload."""
        while (int.from_bytes(self.zapfs.sources.new_id()) + 2).to_bytes(16)[-len(ending) :] != ending:
            pass
        self.put(key, data)
        assert self.entry(key).blob_id.endswith(ending)

    def current(self, key: bytes) -> Version:
        return self.zapfs.store.current(self.bucket.bucket_id, key)

    def entry(self, key: bytes) -> ChunkEntry:
        """Of an object with one chunk."""
        (entry,) = self.zapfs.store.content_page(self.current(key).ref_id, 0).chunks
        return entry

    def blob_in_row(self, key: bytes) -> BlobId:
        chunk_id = self.entry(key).chunk_id
        return self.zapfs.store.chunks_live([chunk_id])[chunk_id]

    def profile_on_devices(self, key: bytes) -> int:
        """Of the blob in the row of the object's chunk, which must have all its fragments."""
        blob_id = self.blob_in_row(key)
        assert self.disk.has_many([blob_id]) == [False]
        assert self.env.store.is_complete(blob_id)
        return profile_number_of(blob_id)

    def collect_garbage(self) -> None:
        for _ in range(2):
            self.zapfs.now_ms += GRACE_MS + 1
            self.zapfs.gc.run()
