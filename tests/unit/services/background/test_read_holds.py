"""A read holds the data of its own object for as long as it lasts, and nothing else."""

from contextlib import closing

import gevent
import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import DataUnavailable, Missing
from app.core.model import ChunkEntry
from app.core.read_holds import CONTENT_HOLDS
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.multipart import RequestedPart
from app.ports.metadata import ChunkMove
from app.ports.storage import BlobName
from app.services.background.holds import DataHold, HoldReason, held_data
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.multipart import UploadTarget
from app.services.storage.reader import ObjectReader
from tests.support.in_process_server import MIB, BytesBody, InProcessServer, noise
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers
from tests.support.storage.slow_reads import collect, finish, start_read

DATA = noise(20 * MIB)
KEY = ObjectRef("bucket", b"k")


@pytest.fixture
def zapfs(tmp_path):
    with closing(InProcessServer(tmp_path)) as made:
        made.buckets.create(made.call(), "bucket", NewBucket())
        yield made


@pytest.fixture(params=["small", "large"])
def size(request, monkeypatch):
    """A large read has more chunks than it looks up at its start."""
    if request.param == "large":
        monkeypatch.setattr(limits, "MANIFEST_PAGE_ENTRIES", 2)
    return request.param


def put_in_parts(zapfs):
    """Four parts of one chunk each."""
    upload = zapfs.multipart.create(zapfs.call(), KEY, NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(KEY, upload.upload_id.hex())
    chosen = []
    for number in range(1, 5):
        incoming = UploadBody(BytesBody(DATA[(number - 1) * 5 * MIB : number * 5 * MIB]), NOTHING_DECLARED)
        part = zapfs.multipart.upload_part(zapfs.call(), target, number, incoming).part
        chosen.append(RequestedPart(number, part.etag))
    zapfs.multipart.complete(zapfs.call(), target, chosen)


def move_chunks(zapfs, ref_id):
    """As a conversion to another profile does."""
    for old in zapfs.store.content_page(ref_id, 0).chunks:
        new = ChunkEntry(old.chunk_id[:-1] + bytes([old.chunk_id[-1] ^ 1]), zapfs.sources.new_id(), old.length)
        with zapfs.chunks.open(old.blob_id, old.length) as reader:
            zapfs.chunks.put(BlobName(new.blob_id, new.chunk_id, ref_id), reader.read(0, old.length))
        zapfs.store.chunk_move(ChunkMove(ref_id, 0, old, new, uploaded=True, not_before_ms=0))


def current(zapfs):
    return zapfs.store.current(zapfs.store.bucket_get("bucket").bucket_id, b"k")


def test_read_holds_its_own_object_and_no_other(zapfs, size):
    put_in_parts(zapfs)
    began_ms = zapfs.now_ms
    stream = start_read(zapfs, b"k")
    zapfs.put(b"other", noise(MIB, 2))
    zapfs.delete(b"other")
    assert (collect(zapfs), held_data(zapfs.store).holds) == (4, [])
    zapfs.delete(b"k")
    zapfs.put(b"other", noise(MIB, 3))
    zapfs.delete(b"other")
    zapfs.later(2 * 86_400)
    assert collect(zapfs) == 4
    held = held_data(zapfs.store)
    assert held.holds == [DataHold(HoldReason.READ, "this server", len(DATA) if size == "small" else 0, began_ms)]
    assert held.stored_bytes == 0
    assert finish(stream) == DATA
    assert (collect(zapfs), held_data(zapfs.store).holds, zapfs.store.has_tasks(CONTENT_HOLDS)) == (0, [], False)
    zapfs.check()


def test_data_is_held_until_the_last_of_its_reads_ends(zapfs, size):
    put_in_parts(zapfs)
    streams = [start_read(zapfs, b"k") for _ in range(3)]
    zapfs.delete(b"k")
    for stream in reversed(streams):
        assert collect(zapfs) == 4
        assert finish(stream) == DATA
    assert collect(zapfs) == 0


def test_release_that_is_dated_before_the_read_is_held(zapfs):
    zapfs.put(b"k", DATA)
    stream = start_read(zapfs, b"k")
    zapfs.delete(b"k")
    zapfs.store.outbox_step(zapfs.now_ms - 3_600_000, 300_000, 256)
    zapfs.gc.run()
    assert finish(stream) == DATA


def test_blobs_beyond_the_first_question_are_asked_about(zapfs, monkeypatch):
    monkeypatch.setattr(limits, "READ_QUESTION_BLOBS", 1)
    zapfs.put(b"k", DATA)
    stream = start_read(zapfs, b"k")
    zapfs.delete(b"k")
    assert (collect(zapfs), finish(stream)) == (3, DATA)


def test_chunks_may_be_moved_during_a_read(zapfs, size):
    zapfs.put(b"k", DATA)
    stream = start_read(zapfs, b"k")
    move_chunks(zapfs, current(zapfs).ref_id)
    zapfs.delete(b"k")
    collect(zapfs)
    assert (finish(stream), collect(zapfs)) == (DATA, 0)


def test_version_may_move_to_a_tier_during_a_read(tmp_path, size):
    tiers = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    with closing(tiers.zapfs) as zapfs:
        tiers.put_parts([DATA[start : start + 5 * MIB] for start in range(0, len(DATA), 5 * MIB)])
        stream = start_read(zapfs, b"k")
        tiers.work()
        assert (current(zapfs).attributes.is_here, collect(zapfs)) == (False, 4)
        assert (finish(stream), collect(zapfs)) == (DATA, 0)


def test_collector_waits_until_a_read_has_looked_up_its_chunks(zapfs, monkeypatch):
    zapfs.put(b"k", DATA)
    version = current(zapfs)
    page = zapfs.store.content_page(version.ref_id, 0)
    collecting = gevent.Greenlet(zapfs.gc.run)

    def respond_slowly(*_):
        zapfs.delete(b"k")
        zapfs.store.outbox_step(0, 0, 256)
        collecting.start()
        collecting.join(0.1)
        return page

    monkeypatch.setattr(zapfs.store, "content_page", respond_slowly)
    stream = zapfs.reading.read(version, None, 0, version.size)
    assert (collecting.get().blobs_removed, finish(stream)) == (0, DATA)


def test_slow_lookup_of_a_version_delays_no_deletion_and_is_repeated(zapfs, monkeypatch):
    zapfs.put(b"k", DATA)

    def overwrite_meanwhile(*_):
        monkeypatch.undo()
        zapfs.put(b"k", DATA[: 9 * MIB])  # shares only the first chunk, so the read would fail after its first bytes
        assert collect(zapfs) == 2

    monkeypatch.setattr(zapfs.sealing, "open_data_key", overwrite_meanwhile)
    assert zapfs.get(b"k") == DATA[: 9 * MIB]


def test_nothing_is_deleted_while_a_lookup_hangs(zapfs, monkeypatch):
    monkeypatch.setattr(limits, "READ_LOOKUP_SECONDS_MAX", 0)
    zapfs.put(b"k", DATA)
    lookup = zapfs.reading.reads.begin()
    zapfs.delete(b"k")
    assert collect(zapfs) == 3
    zapfs.reading.reads.end(lookup)
    assert collect(zapfs) == 0


def test_slow_first_chunk_does_not_delay_other_deletions(zapfs, monkeypatch):
    monkeypatch.setattr(limits, "READ_LOOKUP_SECONDS_MAX", 0)
    zapfs.put(b"k", noise(MIB))
    zapfs.put(b"other", noise(MIB, 2))
    open_blob = zapfs.chunks.open

    def open_slowly(*blob):
        zapfs.delete(b"other")
        assert collect(zapfs) == 1
        return open_blob(*blob)

    monkeypatch.setattr(zapfs.chunks, "open", open_slowly)
    assert zapfs.get(b"k") == noise(MIB)


def test_large_read_of_a_deleted_version_fails_before_its_first_byte(zapfs, monkeypatch):
    monkeypatch.setattr(limits, "MANIFEST_PAGE_ENTRIES", 2)
    put_in_parts(zapfs)
    version = current(zapfs)
    zapfs.delete(b"k")
    with pytest.raises(Missing):
        zapfs.reading.read(version, None, 0, version.size)


def test_lost_hold_is_not_reported_as_data_loss(zapfs):
    failures = []
    unknown_to_gc = ObjectReader(zapfs.store, zapfs.chunks, zapfs.sources, failed=lambda *why: failures.append(why))
    zapfs.put(b"k", DATA)
    stream = unknown_to_gc.read(current(zapfs), None, 0, len(DATA))
    zapfs.put(b"k", noise(20 * MIB, 2))
    collect(zapfs)
    with pytest.raises(Missing, match="deleted or replaced"):
        finish(stream)
    assert failures == []

    zapfs.chunks.delete_many([name.blob_id for name in zapfs.chunks.names()])
    with pytest.raises(DataUnavailable):
        unknown_to_gc.read(current(zapfs), None, 0, len(DATA))
    assert len(failures) == 1


def test_hold_number_0_is_left_alone(zapfs):
    zapfs.put(b"k", noise(MIB))
    zapfs.delete(b"k")
    zapfs.gc.run()
    (name,) = zapfs.chunks.names()
    zapfs.store.deletions_hold("blobs", 0, {name.blob_id: MIB})
    assert (zapfs.gc.holds.release_step(), held_data(zapfs.store).holds) == (0, [])
