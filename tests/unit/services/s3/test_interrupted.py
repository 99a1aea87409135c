"""What is promised when a request, a clock or a device gives way in the middle: no loss, no leak, no torn response."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Missing, S3Error, Unavailable
from app.core.model import BlobId
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.multipart import RequestedPart
from app.ports.storage import BlobName
from app.services.context import ClockAndIds, ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import ReadSelection
from app.services.storage.byte_streams import ByteStream
from tests.support.in_process_server import MIB, QUARANTINE_S, BytesBody, InProcessServer, noise
from tests.support.storage.memory_chunk_store import MemoryStore
from tests.support.waiting import until

KEY = ObjectRef("bucket", b"key")


class Disk(MemoryStore):
    """A device whose writes wait for `ready`, which refuses deletions while `broken` and counts its upkeep."""

    def __init__(self) -> None:
        super().__init__()
        self.ready = Event()
        self.ready.set()
        self.reached = Event()
        self.broken: set[BlobId] = set()
        self.upkeep = 0

    def put(self, name: BlobName, data: memoryview) -> None:
        self.reached.set()
        self.ready.wait()
        super().put(name, data)

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        if self.broken.issuperset(blob_ids):
            raise Unavailable("the device fails")
        return super().delete_many(blob_ids)

    def maintain(self) -> int:
        self.upkeep += 1
        return 0


@pytest.fixture
def disk() -> Disk:
    return Disk()


@pytest.fixture
def zapfs(tmp_path: Path, disk: Disk) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path, disk)
    made.buckets.create(made.call(), "bucket", NewBucket())
    yield made
    made.close()


@contextmanager
def commits_held(directory: Path) -> Iterator[None]:
    """As if another process were in the middle of a long commit."""
    fd = os.open(directory / "zapfs.db.commit", os.O_RDWR)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)


def test_a_request_killed_while_its_commit_is_under_way_leaves_a_whole_object(
    zapfs: InProcessServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, commit, committing = noise(MIB), zapfs.store.commit, Event()
    monkeypatch.setattr(zapfs.store, "commit", lambda *arguments: committing.set() or commit(*arguments))
    with commits_held(tmp_path):
        putting = gevent.spawn(zapfs.put, b"key", data)
        assert committing.wait(30)
        gevent.sleep(0.01)
        putting.kill()
    zapfs.store.lease_take("after", "the commit", 0, 1)
    assert zapfs.get(b"key") == data
    zapfs.check()


def test_request_killed_during_cleanup_keeps_buffer_until_readers_finish(zapfs: InProcessServer, disk: Disk) -> None:
    disk.ready.clear()
    incoming = UploadBody(BytesBody(noise(20 * MIB), end=9 * MIB), NOTHING_DECLARED)
    putting = gevent.spawn(zapfs.objects.put, zapfs.call(), KEY, NO_WRITE_OPTIONS, incoming)
    disk.reached.wait()
    gevent.sleep(0.1)
    putting.kill(block=False)
    until(lambda: zapfs.pool.lent_bytes <= limits.CHUNK_BYTES_MAX)
    gevent.sleep(0.01)
    assert zapfs.pool.lent_bytes == limits.CHUNK_BYTES_MAX  # of the chunk that is being written
    disk.ready.set()
    putting.join()
    assert zapfs.pool.lent_bytes == 0
    assert zapfs.store.gc_counts().intents == 0


def test_upload_whose_chunks_cannot_be_stored_returns_its_buffers(
    zapfs: InProcessServer, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "put", Mock(side_effect=Unavailable("the device fails")))
    with pytest.raises(Unavailable, match="the device fails"):
        zapfs.put(b"key", bytes(limits.CHUNK_BYTES_MAX + 1))
    assert zapfs.pool.lent_bytes == 0


def test_clock_jump_costs_running_upload_only_a_retry(zapfs: InProcessServer) -> None:
    """Its blob looks old enough for an orphan then."""
    data = noise(MIB)

    class Slow(BytesBody):
        """The commit comes after the sweep: asking for the byte behind the body is the last thing before it."""

        def receive(self, view: memoryview) -> int:
            got = super().receive(view)
            if not got:
                zapfs.later(2 * limits.ORPHAN_SECONDS_MIN)
                assert zapfs.gc.run(hurry=True).orphans_quarantined == 1
                zapfs.later(QUARANTINE_S)
                assert zapfs.gc.run(hurry=True).orphans_queued == 1
                assert zapfs.gc.run(hurry=True).blobs_removed == 0
            return got

    with pytest.raises(S3Error, match="SlowDown"):
        zapfs.objects.put(zapfs.call(), KEY, NO_WRITE_OPTIONS, UploadBody(Slow(data), NOTHING_DECLARED))
    assert zapfs.put(b"key", data)
    zapfs.later(limits.ORPHAN_SECONDS_MIN)
    zapfs.gc.run()
    assert zapfs.get(b"key") == data
    assert zapfs.blob_count() == 1
    zapfs.check()


def test_an_orphan_leaves_in_the_end(zapfs: InProcessServer, disk: Disk) -> None:
    disk.put(BlobName(zapfs.sources.new_id(), bytes(32), zapfs.sources.new_id()), memoryview(b"orphan"))
    zapfs.later(2 * limits.ORPHAN_SECONDS_MIN)
    zapfs.gc.run()
    zapfs.later(QUARANTINE_S)
    zapfs.gc.run()
    zapfs.later(2 * limits.ORPHAN_SECONDS_MIN)
    zapfs.gc.run()
    assert zapfs.blob_count() == 0
    assert zapfs.store.gc_counts().blobs_waiting == 0


def test_multipart_read_completes_although_object_is_replaced_and_collected(zapfs: InProcessServer) -> None:
    parts = [noise(5 * MIB, seed) for seed in range(1, 5)]
    upload = zapfs.multipart.create(zapfs.call(), KEY, NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(KEY, upload.upload_id.hex())
    chosen = []
    for number, data in enumerate(parts, 1):
        part = zapfs.multipart.upload_part(
            zapfs.call(), target, number, UploadBody(BytesBody(data), NOTHING_DECLARED)
        ).part
        chosen.append(RequestedPart(number, part.etag))
    zapfs.multipart.complete(zapfs.call(), target, chosen, None)
    read = zapfs.objects.get(zapfs.call(), KEY, ReadSelection())
    assert read.pieces is not None
    pieces = iter(read.pieces)
    got = bytes(next(pieces))  # type: ignore[arg-type]
    zapfs.put(b"key", b"another")
    zapfs.gc.run()
    assert got + b"".join(bytes(piece) for piece in pieces) == b"".join(parts)  # type: ignore[arg-type]
    read.pieces.close()
    zapfs.later(400)
    zapfs.gc.run()
    assert zapfs.blob_count() == 0


def test_read_started_during_sweep_protects_chunks_that_sweep_releases(zapfs: InProcessServer) -> None:
    data = noise(20 * MIB)
    zapfs.put(b"key", data)
    pieces: list[ByteStream] = []

    def clock() -> int:
        """The sweep has hardly looked at it when a read begins and its object is replaced."""
        now_ms = zapfs.now_ms
        if not pieces:
            zapfs.later(1)
            read = zapfs.objects.get(zapfs.call(), KEY, ReadSelection())
            assert read.pieces is not None
            pieces.append(read.pieces)
            zapfs.put(b"key", b"another")
        return now_ms

    zapfs.new_collector(ClockAndIds(clock, zapfs.sources.new_id)).run()
    zapfs.later(3_600)
    zapfs.gc.run(hurry=True)
    assert b"".join(bytes(piece) for piece in pieces[0]) == data  # type: ignore[arg-type]
    pieces[0].close()


def test_parts_released_under_a_reader_are_missing_and_not_damage(zapfs: InProcessServer) -> None:
    upload = zapfs.multipart.create(zapfs.call(), KEY, NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(KEY, upload.upload_id.hex())
    chosen = []
    for number in (1, 2):
        incoming = UploadBody(BytesBody(noise(5 * MIB, number)), NOTHING_DECLARED)
        chosen.append(
            RequestedPart(number, zapfs.multipart.upload_part(zapfs.call(), target, number, incoming).part.etag)
        )
    version = zapfs.multipart.complete(zapfs.call(), target, chosen, None).version
    slices = zapfs.reading.contents(version)
    next(slices)
    zapfs.put(b"key", b"another")
    zapfs.gc.run()
    with pytest.raises(Missing):
        list(slices)


def test_blobs_a_device_fails_to_delete_keep_no_other_and_no_upkeep_waiting(
    zapfs: InProcessServer, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SWEEP_ROWS", 1)
    zapfs.put(b"stuck", noise(MIB, 1))
    disk.broken = {name.blob_id for name in disk.names()}
    for key in (b"stuck", b"fine"):
        zapfs.put(key, noise(MIB, len(key)))
        zapfs.delete(key)
        zapfs.gc.run()
        zapfs.later(10)
    zapfs.later(400)
    before = disk.upkeep
    with pytest.raises(Unavailable):
        zapfs.gc.run()
    assert disk.upkeep == before + 1
    assert {name.blob_id for name in disk.names()} == disk.broken


def test_collection_stopped_at_limit_reports_remaining_work(
    zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SWEEP_ROWS", 1)
    for number in range(40):  # a reference and a content each
        zapfs.put(b"%d" % number, noise(limits.INLINE_BYTES_MAX + 1, number))
        zapfs.delete(b"%d" % number)
    assert zapfs.gc.run().more
    assert not zapfs.gc.run().more
    zapfs.later(400)
    assert not zapfs.gc.run().more
    assert zapfs.chunks.stats().blobs == 0
