"""Bytes sent again heal what was lost: for the new object, and for every other that shares the chunk."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.errors import Corrupt, Full, Unavailable
from app.core.model import BlobId
from app.services.context import ObjectRef
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import CopyRequest
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import MIB, BytesBody, InProcessServer, noise
from tests.support.storage.memory_chunk_store import MemoryReader, MemoryStore
from tests.support.uploads import upload
from tests.support.waiting import until


class Decaying(MemoryStore):
    """A store some of whose blobs are damaged from an offset on."""

    def __init__(self) -> None:
        super().__init__()
        self.rotten: dict[BlobId, int] = {}

    def open(self, blob_id: BlobId, length: int = 0) -> "DecayingReader":
        return DecayingReader(super().open(blob_id, length), blob_id, self.rotten)


class DecayingReader:
    """Reads what is not damaged by now."""

    def __init__(self, reader: MemoryReader, blob_id: BlobId, rotten: dict[BlobId, int]) -> None:
        self._reader = reader
        self._blob_id = blob_id
        self._rotten = rotten
        self.length = reader.length
        self.close = reader.close

    def read(self, offset: int, length: int) -> memoryview:
        if offset + length > self._rotten.get(self._blob_id, self.length):
            raise Corrupt("damaged")
        return self._reader.read(offset, length)

    def span(self, offset: int, length: int) -> None:
        self.read(offset, length)

    def __enter__(self) -> "DecayingReader":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


@pytest.fixture
def chunks() -> Decaying:
    return Decaying()


@pytest.fixture
def zapfs(tmp_path: Path, chunks: Decaying) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path, chunks)
    made.buckets.create(made.call(), "bucket", NewBucket())
    yield made
    made.close()


def lose(zapfs: InProcessServer, chunks: Decaying, from_offset: int | None) -> None:
    """Damage every chunk there is, from an offset on or altogether."""
    for row in zapfs.store.chunks_walk(b"", 100):
        if from_offset is None:
            chunks.delete(row.blob_id)
        else:
            chunks.rotten[row.blob_id] = from_offset


def collected(zapfs: InProcessServer) -> None:
    zapfs.gc.run()
    zapfs.later(4_000)
    zapfs.gc.run()


@pytest.mark.parametrize("from_offset", [None, 0, 3 * MIB])
@pytest.mark.parametrize("size", [MIB, 8 * MIB, 20 * MIB + 3])
def test_bytes_sent_again_heal_every_object_that_shares_them(
    zapfs: InProcessServer, chunks: Decaying, size: int, from_offset: int | None
) -> None:
    data = noise(size)
    zapfs.put(b"old", data)
    lose(zapfs, chunks, from_offset)
    if from_offset is None or from_offset < size:
        with pytest.raises(Corrupt if from_offset is not None else Exception):
            zapfs.get(b"old")
    zapfs.put(b"new", data)
    assert (zapfs.get(b"new"), zapfs.get(b"old")) == (data, data)
    collected(zapfs)
    zapfs.check()
    assert zapfs.blob_count() == -(-size // (8 * MIB))
    assert zapfs.get(b"old", (size - 5, 5)) == data[-5:]


def test_a_whole_chunk_is_not_stored_twice(zapfs: InProcessServer, chunks: Decaying) -> None:
    zapfs.put(b"a", noise(MIB))
    zapfs.put(b"b", noise(MIB))
    zapfs.put(b"c", noise(20 * MIB))
    before = sorted(name.blob_id for name in chunks.names())
    zapfs.put(b"d", noise(20 * MIB))
    assert sorted(name.blob_id for name in chunks.names()) == before


def skip_lookups(zapfs: InProcessServer) -> None:
    zapfs.blobs.unique_in_a_row = limits.UNIQUE_CHUNKS_BEFORE_SKIP


def test_lookups_end_after_many_new_chunks_and_resume_after_a_duplicate(zapfs: InProcessServer, monkeypatch) -> None:
    lookups, look_up = [], zapfs.store.chunks_live
    monkeypatch.setattr(zapfs.store, "chunks_live", lambda *given: lookups.append(given) or look_up(*given))
    bodies = [noise(20_000 + number) for number in range(70)]
    for number, body in enumerate(bodies):
        zapfs.put(b"%d" % number, body)
    assert len(lookups) == 64
    zapfs.put(b"large", noise(MIB + 1))
    zapfs.put(b"duplicate", bodies[0])
    zapfs.put(b"next", noise(30_000))
    assert (len(lookups), zapfs.blob_count(), zapfs.get(b"duplicate")) == (67, 72, bodies[0])
    zapfs.check()


def test_stored_content_is_accepted_on_full_devices_while_lookups_are_skipped(zapfs, monkeypatch) -> None:
    body = noise(50_000)
    zapfs.put(b"first", body)
    monkeypatch.setattr(zapfs.chunks, "put", Mock(side_effect=Full("no space")))
    skip_lookups(zapfs)
    with pytest.raises(Full):
        zapfs.put(b"new", noise(60_000))
    zapfs.put(b"second", body)
    assert (zapfs.get(b"second"), zapfs.blob_count()) == (body, 1)
    zapfs.check()


def test_duplicate_does_not_wait_for_the_deletion_of_its_surplus_blob(zapfs: InProcessServer, monkeypatch) -> None:
    responds, delete = Event(), zapfs.chunks.delete
    monkeypatch.setattr(zapfs.chunks, "delete", lambda blob_id: responds.wait() and delete(blob_id))
    zapfs.put(b"old", noise(20_000))
    skip_lookups(zapfs)
    with gevent.Timeout(10):
        zapfs.put(b"new", noise(20_000))
    assert (zapfs.get(b"new"), zapfs.blob_count()) == (noise(20_000), 2)
    responds.set()
    until(lambda: zapfs.blob_count() == 1)
    zapfs.check()


def test_failed_deletion_of_a_surplus_blob_is_logged(zapfs: InProcessServer, monkeypatch, caplog) -> None:
    monkeypatch.setattr(zapfs.chunks, "delete", Mock(side_effect=Unavailable("I/O error")))
    zapfs.put(b"old", noise(20_000))
    skip_lookups(zapfs)
    zapfs.put(b"new", noise(20_000))
    until(lambda: "I/O error" in caplog.text)


@pytest.mark.parametrize("from_offset", [None, 0])
def test_bytes_sent_again_without_a_lookup_heal_too(zapfs: InProcessServer, chunks: Decaying, from_offset) -> None:
    data = noise(MIB)
    zapfs.put(b"old", data)
    lose(zapfs, chunks, from_offset)
    skip_lookups(zapfs)
    zapfs.put(b"new", data)
    collected(zapfs)
    assert (zapfs.get(b"new"), zapfs.get(b"old"), zapfs.blob_count()) == (data, data, 1)
    zapfs.check()


def test_running_read_continues_in_replacement_blob(zapfs: InProcessServer, chunks: Decaying) -> None:
    data = noise(8 * MIB)
    zapfs.put(b"old", data)
    read = zapfs.objects.get(zapfs.call(), ObjectRef("bucket", b"old"), ReadSelection())
    assert read.pieces is not None
    pieces = iter(read.pieces)
    first = bytes(next(pieces))
    lose(zapfs, chunks, 0)
    for row in zapfs.store.chunks_walk(b"", 10):
        assert zapfs.blobs.present.is_readable(row.blob_id, row.length) is False
    zapfs.put(b"new", data)
    assert first + b"".join(bytes(piece) for piece in pieces) == data
    read.pieces.close()


def test_copies_and_parts_of_an_object_whose_chunk_was_replaced_read_back(
    zapfs: InProcessServer, chunks: Decaying
) -> None:
    data = noise(20 * MIB)
    zapfs.put(b"old", data)
    lose(zapfs, chunks, None)
    zapfs.put(b"new", data)
    collected(zapfs)
    zapfs.copying.copy(
        zapfs.call(), CopyRequest(ObjectRef("bucket", b"old"), ReadSelection(), ObjectRef("bucket", b"copy"))
    )
    zapfs.delete(b"new")
    zapfs.delete(b"old")
    collected(zapfs)
    assert zapfs.get(b"copy") == data
    zapfs.check()


def test_a_part_of_the_same_bytes_heals_that_of_another_upload(zapfs: InProcessServer, chunks: Decaying) -> None:
    data = noise(9 * MIB)
    first, of_first = upload(zapfs, b"first", [data])
    lose(zapfs, chunks, 0)
    upload(zapfs, b"second", [data])
    zapfs.multipart.complete(zapfs.call(), first, of_first, None)
    assert zapfs.get(b"first") == data


def test_put_fails_if_damaged_duplicate_cannot_be_replaced(zapfs: InProcessServer, chunks: Decaying) -> None:
    zapfs.put(b"old", noise(MIB))
    lose(zapfs, chunks, 0)
    chunks._bytes_max = MIB
    with pytest.raises(Full):
        zapfs.put(b"new", noise(MIB))
    [row] = zapfs.store.chunks_walk(b"", 10)
    assert row.blob_id in chunks.rotten


def test_an_attempt_whose_replacement_is_not_committed_leaves_the_chunk_healed(
    zapfs: InProcessServer, chunks: Decaying
) -> None:
    data = noise(MIB)
    zapfs.put(b"old", data)
    lose(zapfs, chunks, 0)
    with zapfs.blobs.write(zapfs.call(), BytesBody(data), {"MD5"}):
        pass
    assert zapfs.get(b"old") == data
    collected(zapfs)
    assert zapfs.get(b"old") == data
    assert zapfs.blob_count() == 1
