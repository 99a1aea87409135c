"""Fills a stopped server or cluster with erasure-coded objects, in bulk through the segment and metadata adapters, and
compares a rebuilt disk with what was stored.

The result is what appends would store: objects of up to 1,000 chunks with unique content, each fragment on its home
device. It runs in a process of its own, because the adapters belong to a worker's green threads.
"""

import hashlib
import json
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import blake3

from app.adapters.cluster.local import StateFileFollower
from app.adapters.metadata.store import SqliteStore
from app.adapters.storage import codecs, recovery
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.segment_format import PAGE
from app.adapters.storage.segment_writer import BlobWrite, SegmentWriter
from app.adapters.storage.segments import SegmentFile
from app.core.callbacks import do_nothing
from app.core.checksums import block_checksums
from app.core.limits import SEGMENT_BYTES_MAX
from app.core.model import NULL_VERSION, ChunkEntry, Content, Version, make_id
from app.core.placement.cluster_map import STANDARD, Placement, blob_id_for, chunk_id_for, fragment_id
from app.operations.node.data_dir import DataDir
from app.ports.metadata import Commit
from app.ports.storage import BlobName
from app.runtime.durable_files import sync_file_system

BUCKET = "rebuild"
_OBJECT_CHUNKS_MAX = 1_000
_OBJECT_BYTES_MAX = 32 << 20


class Dataset(NamedTuple):
    """The data with which a store is filled.

    `data_dir`: of the server or the gateway, whose bucket exists already. `disks`: the paths of all devices.
    `written_ms`: the time in the ids.
    """

    data_dir: str
    disks: list[str]
    chunks: int
    chunk_bytes: int
    written_ms: int
    segment_bytes: int = SEGMENT_BYTES_MAX


def objects_of(chunks: int, chunk_bytes: int) -> dict[str, range]:
    """The numbers of each object's chunks, by key."""
    step = min(_OBJECT_CHUNKS_MAX, _OBJECT_BYTES_MAX // chunk_bytes)
    return {f"object-{first}": range(first, min(first + step, chunks)) for first in range(0, chunks, step)}


def chunk_of(number: int, length: int) -> bytes:
    """Incompressible bytes that no other number has."""
    return blake3.blake3(b"%d" % number).digest(length)


def fill(dataset: Dataset) -> None:
    """Store the objects."""
    placement, then_ms = _placement(dataset), dataset.written_ms
    with ExitStack() as stack:
        store = stack.enter_context(closing(SqliteStore(DataDir(Path(dataset.data_dir)).database)))
        bucket = store.bucket_get(BUCKET)
        writers = {
            _number(placement, path): stack.enter_context(_writer(path, dataset.segment_bytes))
            for path in dataset.disks
        }
        for key, members in objects_of(dataset.chunks, dataset.chunk_bytes).items():
            ref_id = make_id(then_ms, members.start.to_bytes(10, "big"))
            md5, entries = hashlib.md5(usedforsecurity=False), []
            writes: dict[int, list[BlobWrite]] = {number: [] for number in writers}
            for body in (chunk_of(number, dataset.chunk_bytes) for number in members):
                md5.update(body)
                entry, fragments = _encoded(placement, body, then_ms)
                entries.append(entry)
                for home, (fragment, data) in fragments.items():
                    writes[home].append(
                        BlobWrite(BlobName(fragment, entry.chunk_id, ref_id), data, block_checksums(data))
                    )
            for number, batch in writes.items():
                assert not any(writers[number].commit(batch))
                writers[number]._index.checkpoint(20_000)
            size = dataset.chunk_bytes * len(entries)
            version = Version(
                bucket.bucket_id, key.encode(), NULL_VERSION, 0, ref_id, size, md5.hexdigest(), then_ms, bucket.owner
            )
            uploaded = frozenset(entry.chunk_id for entry in entries)
            store.commit(Commit(version, Content(ref_id, size, None, tuple(entries)), uploaded=uploaded))


def compare(dataset: Dataset) -> None:
    """Exits unless the first disk has its fragment of every chunk, byte for byte."""
    placement, files = _placement(dataset), DeviceFiles(Path(dataset.disks[0]))
    own = _number(placement, dataset.disks[0])
    with closing(Index(files)) as index:
        for number in range(dataset.chunks):
            fragment, data = _encoded(placement, chunk_of(number, dataset.chunk_bytes), dataset.written_ms)[1][own]
            place = index.get(fragment)
            if place is None:
                sys.exit(f"chunk {number} has no fragment on the new disk")
            with closing(SegmentFile(files, place.segment_id)) as segment:
                if os.pread(segment.fd, place.length, place.offset + PAGE) != bytes(data):
                    sys.exit(f"the rebuilt fragment of chunk {number} is wrong")


def _placement(dataset: Dataset) -> Placement:
    return StateFileFollower(DataDir(Path(dataset.data_dir)).cluster).state().placement


def _number(placement: Placement, path: str) -> int:
    device_id = recovery.read_marker(DeviceFiles(Path(path))).device_id
    return next(number for number, device in placement.devices.items() if device.device_id == device_id)


def _encoded(placement: Placement, body: bytes, then_ms: int) -> tuple[ChunkEntry, dict[int, tuple[bytes, memoryview]]]:
    """A chunk, and the id and bytes of its fragments by home device."""
    profile, digest = placement.profile_for(STANDARD), blake3.blake3(body).digest()
    blob_id = blob_id_for(profile.number, make_id(then_ms, digest[:10]))
    fragments = zip(placement.homes(blob_id), codecs.codec_for(profile.data, profile.parity).encode(body), strict=True)
    by_home = {home: (fragment_id(blob_id, index), data) for index, (home, data) in enumerate(fragments)}
    return ChunkEntry(chunk_id_for(profile.number, digest), blob_id, len(body)), by_home


@contextmanager
def _writer(path: str, segment_bytes: int = SEGMENT_BYTES_MAX) -> Iterator[SegmentWriter]:
    files = DeviceFiles(Path(path), segment_bytes_max=segment_bytes, sync=do_nothing)
    recovery.recover(files)
    device, lock = recovery.join_device(files)
    index = Index(device)
    writer = SegmentWriter(device, index)
    with mock.patch("os.fsync", do_nothing):
        yield writer
    writer.seal()
    recovery.leave_device(device, index, lock)
    sync_file_system(files.root)


if __name__ == "__main__":
    {"fill": fill, "compare": compare}[sys.argv[1]](Dataset(*json.loads(sys.argv[2])))
