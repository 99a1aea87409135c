"""An in-process server with several redundancy profiles."""

from dataclasses import replace
from pathlib import Path

from app.core.checksums import NOTHING_DECLARED
from app.core.model import Attributes, Bucket, ChunkEntry
from app.core.placement.cluster_map import (
    Layout,
    Placement,
    erasure_coded_profile,
    fragment_index,
    profile_number_of,
    replicated_profile,
)
from app.core.s3.headers import WriteOptions
from app.services.context import ObjectRef, UploadBody
from app.services.storage.storage_classes import BucketProfiles, ProfileSelector
from tests.support.in_process_server import OWNER, BytesBody, InProcessServer
from tests.support.storage.memory_cluster import MemoryCluster, placement_of

STANDARD, COLD, TINY = (
    replicated_profile(1, "STANDARD", 3),
    erasure_coded_profile(2, "COLD", 4, 2),
    replicated_profile(3, "TINY", 3),
)
LENGTH = 70_000


def several() -> Placement:
    wide = placement_of(COLD, 8)
    narrow = placement_of(STANDARD, 8)
    tiny = replace(TINY, inline_bytes=100)
    return replace(
        wide,
        profiles={1: STANDARD, 2: COLD, 3: tiny},
        classes={"STANDARD": 1, "COLD": 2, "TINY": 3},
        current=Layout(1, {**narrow.current.maps, **wide.current.maps}),
    )


class Cluster:
    """Use cases over devices in memory, three storage classes and one bucket."""

    def __init__(self, root: Path, env: MemoryCluster) -> None:
        env.placement = several()
        self.env = env
        self.zapfs = zapfs = InProcessServer(root, env.store)  # type: ignore[arg-type]
        zapfs.drafts.profiles = self.profiles = ProfileSelector(lambda: env.placement)
        self.bucket_profiles = BucketProfiles(zapfs.store, lambda: env.placement)
        zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), "bucket", OWNER.canonical_id, zapfs.now_ms))

    def close(self) -> None:
        self.zapfs.close()

    def put(self, key: bytes, data: bytes, storage_class: str = "STANDARD") -> None:
        wanted = WriteOptions(Attributes(storage_class=storage_class))
        self.zapfs.objects.put(
            self.zapfs.call(), ObjectRef("bucket", key), wanted, UploadBody(BytesBody(data), NOTHING_DECLARED)
        )

    def entries(self, key: bytes) -> list[ChunkEntry | bytes]:
        bucket = self.zapfs.store.bucket_get("bucket")
        return list(self.zapfs.reading.contents(self.zapfs.store.current(bucket.bucket_id, key)))

    def kept(self, key: bytes) -> set[int]:
        """The profiles of an object's chunks, as ids and names show them; 0 for what is stored inline."""
        reported = set()
        for each in self.entries(key):
            if isinstance(each, ChunkEntry):
                assert fragment_index(each.blob_id) == 0
                assert each.chunk_id[31] == profile_number_of(each.blob_id)
                reported.add(profile_number_of(each.blob_id))
            else:
                reported.add(0)
        return reported
