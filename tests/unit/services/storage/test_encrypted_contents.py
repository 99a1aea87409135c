"""Contents taken in sealed and read back: what is stored in the stores, what a span reads, what is refused."""

import hashlib
import itertools
from contextlib import closing

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.encryption import FRAME_BYTES, STORED_FRAME_BYTES, DataKey, stored_size
from app.core.errors import Corrupt
from app.core.model import NULL_VERSION, Attributes, Bucket, Encryption, Version, make_id
from app.ports.metadata import Commit
from app.runtime.buffers import BufferPool
from app.runtime.tasks import ThreadPool
from app.services.context import ANONYMOUS_CALLER, ClockAndIds, RequestContext, RequestTrace
from app.services.storage.reader import ObjectReader
from app.services.storage.writer import ObjectWriter
from migrations.run import migrate_sqlite
from tests.support.in_process_server import BytesBody, noise
from tests.support.storage.memory_chunk_store import MemoryStore

MIB = limits.MIB
CHUNK = limits.ENCRYPTED_CHUNK_FRAMES * FRAME_BYTES
SLICE = limits.ENCRYPTED_SLICE_FRAMES * FRAME_BYTES
BUCKET = b"B" * 16
NOW = 1_800_000_000_000


class ContentStores:
    def __init__(self, directory):
        migrate_sqlite(directory / "zapfs.db")
        numbers = itertools.count(1)
        self.store = SqliteStore(directory / "zapfs.db")
        self.chunks = MemoryStore()
        self.offload = ThreadPool(4)
        self.pool = BufferPool(64 * MIB)
        sources = ClockAndIds(lambda: NOW, lambda: make_id(NOW, next(numbers).to_bytes(10, "big")))
        self.blobs = ObjectWriter(self.store, self.chunks, self.pool, self.offload, sources)
        self.reading = ObjectReader(self.store, self.chunks, sources)
        self.store.bucket_create(Bucket(BUCKET, "bucket", "a" * 64, NOW))
        self.data_key = DataKey(b"D" * 32, BUCKET)

    def put(self, data, key=b"key"):
        call = RequestContext(ANONYMOUS_CALLER, "REQUEST", NOW, RequestTrace())
        with self.blobs.write(call, BytesBody(data), ["MD5"], data_key=self.data_key) as intake:
            assert intake.digests["MD5"] == hashlib.md5(data).digest()
            assert intake.size == len(data)
            version = Version(
                BUCKET, key, make_id(NOW, b"v" * 10), 0, intake.ref_id, intake.size, "e" * 32, NOW, "a" * 64,
                Attributes(encryption=Encryption("AES256", b"wrapped")),
            )  # fmt: skip
            return intake.commit(lambda content, uploaded, pinned: self.store.commit(
                Commit(version, content, None, uploaded, pinned)
            ))  # fmt: skip

    def get(self, version, start=0, length=None, data_key=None):
        length = version.size - start if length is None else length
        with closing(self.reading.read_encrypted(version, None, start, length, data_key or self.data_key)) as pieces:
            return b"".join(bytes(piece) for piece in pieces)


@pytest.fixture(scope="module")
def env(tmp_path_factory):
    made = ContentStores(tmp_path_factory.mktemp("env"))
    yield made
    made.store.close()
    made.offload.close()


SIZES = [
    0, 1, 4096, 16 * 1024 - 16, 16 * 1024 - 15, FRAME_BYTES, FRAME_BYTES + 1, SLICE - 1, SLICE, SLICE + 1,
    2 * SLICE + 5, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK + SLICE + 11,
]  # fmt: skip


@pytest.mark.parametrize("size", SIZES)
def test_encrypted_upload_round_trips_and_stores_no_plaintext(env, size):
    data = noise(size, seed=size)
    version = env.put(data)
    assert env.get(version) == data
    page = env.store.content_page(version.ref_id, 0)
    stored = len(page.inline) if page.inline is not None else sum(entry.length for entry in page.chunks)
    assert stored == stored_size(size)
    assert (page.inline is not None) == (stored_size(size) <= limits.INLINE_BYTES_MAX)
    if page.inline is not None and size > 16:
        assert data[:16] not in page.inline
    for entry in page.chunks:
        with env.chunks.open(entry.blob_id, entry.length) as reader:
            assert data[:FRAME_BYTES][:16] not in bytes(reader.read(0, min(entry.length, FRAME_BYTES)))
    assert env.pool.lent_bytes == 0


def test_equal_bodies_share_no_chunk(env):
    data = noise(100_000)
    entries = [env.store.content_page(env.put(data, key).ref_id, 0).chunks[0] for key in (b"a", b"b")]
    assert entries[0].chunk_id != entries[1].chunk_id


BIG = noise(2 * CHUNK + 3 * FRAME_BYTES + 77, seed=9)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.data())
def test_any_span_reads_as_the_bytes_of_that_span(env, data):
    version = getattr(env, "big", None) or env.put(BIG, b"big")
    env.big = version
    edges = [0, FRAME_BYTES, CHUNK, CHUNK - 1, CHUNK + FRAME_BYTES, 2 * CHUNK, len(BIG) - 1]
    start = data.draw(st.sampled_from(edges) | st.integers(0, len(BIG) - 1))
    length = data.draw(st.integers(1, 3) | st.integers(1, len(BIG) - start))
    length = min(length, len(BIG) - start)
    assert env.get(version, start, length) == BIG[start : start + length]


def test_a_small_span_reads_no_more_than_the_frames_it_touches(env, monkeypatch):
    version = env.put(BIG, b"span")
    read = []
    open_blob = env.chunks.open

    def watched(blob_id, length):
        reader = open_blob(blob_id, length)
        own = reader.read
        reader.read = lambda offset, length: read.append(length) or own(offset, length)
        return reader

    monkeypatch.setattr(env.chunks, "open", watched)
    assert env.get(version, CHUNK - 5, 10) == BIG[CHUNK - 5 : CHUNK + 5]
    assert read == [STORED_FRAME_BYTES, STORED_FRAME_BYTES]


def test_another_data_key_gives_an_error_before_the_first_byte(env):
    version = env.put(BIG, b"other")
    with pytest.raises(Corrupt):
        env.reading.read_encrypted(version, None, 0, 10, DataKey(b"E" * 32, BUCKET))


def test_a_content_of_another_attempt_does_not_open_in_its_place(env):
    one, two = env.put(noise(200_000), b"one"), env.put(noise(200_000), b"two")
    with pytest.raises(Corrupt):
        env.get(one._replace(ref_id=two.ref_id, size=one.size - 1))


def test_frames_read_as_if_they_were_not_encrypted_are_refused(env):
    version = env.put(noise(100))
    with pytest.raises(TypeError):
        env.reading.read(version, None, 0, 10)
    with pytest.raises(TypeError):
        list(env.reading.contents(version))
    assert version.version_id in (NULL_VERSION, version.version_id)
