"""Fills a stopped server or cluster with erasure-coded objects, in bulk through the segment and metadata adapters.

The result is what appends would store: objects of up to 1,000 chunks with unique content, each fragment on its home
device. It runs in a process of its own, because the adapters belong to a worker's green threads.
"""

import hashlib
import json
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import blake3

from app.adapters.cluster.local import StateFileFollower
from app.adapters.metadata.store import SqliteStore
from app.adapters.storage import codecs, recovery
from app.adapters.storage.index import Index
from app.adapters.storage.segments import DeviceFiles
from app.adapters.storage.store import BlobWrite, SegmentWriter
from app.core.checksums import block_checksums
from app.core.model import NULL_VERSION, ChunkEntry, Content, Version, make_id
from app.core.placement.cluster_map import STANDARD, Placement, blob_id_for, chunk_id_for, fragment_id
from app.ports.metadata import Commit
from app.ports.storage import BlobName
from roles.node.data_dir import DataDir

BUCKET = "rebuild"
_OBJECT_CHUNKS_MAX = 1_000
_OBJECT_BYTES_MAX = 32 << 20
_AGE_MS = 3 * 3_600_000  # healing skips young blobs, and takes incomplete ones for abandoned writes for two hours


def objects_of(chunks: int, chunk_bytes: int) -> dict[str, range]:
    """The numbers of each object's chunks, by key."""
    step = min(_OBJECT_CHUNKS_MAX, _OBJECT_BYTES_MAX // chunk_bytes)
    return {f"object-{first}": range(first, min(first + step, chunks)) for first in range(0, chunks, step)}


def chunk_of(number: int, length: int) -> bytes:
    """Incompressible bytes that no other number has."""
    return blake3.blake3(b"%d" % number).digest(length)


def fill(data_dir: DataDir, paths: list[str], chunks: int, chunk_bytes: int) -> None:
    """`data_dir`: of the server or the gateway, whose bucket exists already. `paths`: of all devices."""
    placement = StateFileFollower(data_dir.cluster).state().placement
    numbers = {device.device_id: number for number, device in placement.devices.items()}
    then_ms = time.time_ns() // 1_000_000 - _AGE_MS
    with ExitStack() as stack:
        store = stack.enter_context(closing(SqliteStore(data_dir.database)))
        bucket = store.bucket_get(BUCKET)
        devices = [DeviceFiles(Path(path)) for path in paths]
        writers = {numbers[recovery.read_marker(one).device_id]: stack.enter_context(_writer(one)) for one in devices}
        for key, members in objects_of(chunks, chunk_bytes).items():
            ref_id = make_id(then_ms, members.start.to_bytes(10, "big"))
            bodies = [chunk_of(number, chunk_bytes) for number in members]
            entries = _store_chunks(placement, writers, bodies, (ref_id, then_ms))
            size, etag = chunk_bytes * len(bodies), hashlib.md5(b"".join(bodies), usedforsecurity=False).hexdigest()
            version = Version(
                bucket.bucket_id, key.encode(), NULL_VERSION, 0, ref_id, size, etag, then_ms, bucket.owner
            )
            uploaded = frozenset(entry.chunk_id for entry in entries)
            store.commit(Commit(version, Content(ref_id, size, None, entries), uploaded=uploaded))


def _store_chunks(
    placement: Placement, writers: Mapping[int, SegmentWriter], bodies: list[bytes], written: tuple[bytes, int]
) -> tuple[ChunkEntry, ...]:
    """`written`: the reference id and the time of the object."""
    profile = placement.profile_for(STANDARD)
    codec = codecs.codec_for(profile.data, profile.parity)
    writes: dict[int, list[BlobWrite]] = {number: [] for number in writers}
    entries = []
    for body in bodies:
        digest = blake3.blake3(body).digest()
        chunk_id = chunk_id_for(profile.number, digest)
        blob_id = blob_id_for(profile.number, make_id(written[1], digest[:10]))
        entries.append(ChunkEntry(chunk_id, blob_id, len(body)))
        for index, (home, data) in enumerate(zip(placement.homes(blob_id), codec.encode(body), strict=True)):
            name = BlobName(fragment_id(blob_id, index), chunk_id, written[0])
            writes[home].append(BlobWrite(name, data, block_checksums(data)))
    for number, batch in writes.items():
        errors = [error for error in writers[number].commit(batch) if error is not None]
        assert not errors, errors[0]
    return tuple(entries)


@contextmanager
def _writer(files: DeviceFiles) -> Iterator[SegmentWriter]:
    recovery.recover(files)
    device, lock = recovery.join_device(files)
    index = Index(device.index)
    writer = SegmentWriter(device, index)
    yield writer
    writer.seal()
    recovery.leave_device(device, index, lock)


if __name__ == "__main__":
    fill(DataDir(Path(sys.argv[1])), json.loads(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
