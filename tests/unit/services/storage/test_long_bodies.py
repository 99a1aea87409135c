"""Bodies of several chunks: published with their version when they come quickly, pinned before that otherwise."""

import gevent
import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error, Unavailable
from app.core.limits import CHUNK_BYTES_MAX
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.services.context import ObjectRef, UploadBody
from tests.support.in_process_server import BytesBody, InProcessServer, noise

THREE_CHUNKS = 2 * CHUNK_BYTES_MAX + 5


class PausingBody(BytesBody):
    """Its client pauses once before the last bytes."""

    def __init__(self, data: bytes, pause_s: float) -> None:
        super().__init__(data)
        self._pause_s = pause_s

    def receive(self, view: memoryview) -> int:
        if len(self._data) <= CHUNK_BYTES_MAX and self._pause_s:
            gevent.sleep(self._pause_s)
            self._pause_s = 0
        return super().receive(view)


@pytest.fixture
def intents(zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The reference ids of the intents that were opened."""
    opened: list[bytes] = []
    real = zapfs.store.intent_open

    def intent_open(ref_id: bytes, expires_ms: int) -> None:
        opened.append(ref_id)
        real(ref_id, expires_ms)

    monkeypatch.setattr(zapfs.store, "intent_open", intent_open)
    return opened


def put(zapfs: InProcessServer, body: BytesBody) -> None:
    incoming = UploadBody(body, NOTHING_DECLARED)
    zapfs.objects.put(zapfs.call(), ObjectRef("bucket", b"key"), NO_WRITE_OPTIONS, incoming)


def is_whole(zapfs: InProcessServer, data: bytes) -> bool:
    """Whether the object reads back, with a reference to each chunk and nothing left of the write."""
    counts = zapfs.store.gc_counts()
    chunks = len({data[at : at + CHUNK_BYTES_MAX] for at in range(0, len(data), CHUNK_BYTES_MAX)})
    assert (counts.intents, counts.chunks, counts.chunk_references, zapfs.blob_count()) == (0, chunks, chunks, chunks)
    return zapfs.get(b"key") == data


def test_a_quick_body_takes_one_transaction(zapfs, intents):
    data = noise(THREE_CHUNKS)
    put(zapfs, BytesBody(data))
    assert not intents
    assert is_whole(zapfs, data)


def test_a_body_that_repeats_a_chunk_stores_it_once(zapfs, intents):
    data = noise(CHUNK_BYTES_MAX) * 2 + b"end"
    put(zapfs, BytesBody(data))
    assert not intents
    assert is_whole(zapfs, data)


def test_a_body_of_many_chunks_is_pinned(zapfs, intents, monkeypatch):
    monkeypatch.setattr(limits, "UNPINNED_CHUNKS_MAX", 2)
    data = noise(THREE_CHUNKS + CHUNK_BYTES_MAX)
    put(zapfs, BytesBody(data))
    assert len(intents) == 1
    assert is_whole(zapfs, data)


def test_a_body_with_a_chunk_that_is_stored_already_is_pinned(zapfs, intents):
    data = noise(THREE_CHUNKS)
    zapfs.put(b"other", data[CHUNK_BYTES_MAX : 2 * CHUNK_BYTES_MAX])
    put(zapfs, BytesBody(data))
    assert len(intents) == 1
    zapfs.delete(b"other")
    assert zapfs.get(b"key") == data


def test_a_body_whose_client_becomes_slow_is_pinned_while_it_waits(zapfs, intents, monkeypatch):
    monkeypatch.setattr(limits, "ATTEMPT_SECONDS_MAX", 1)
    data = noise(THREE_CHUNKS)
    put(zapfs, PausingBody(data, 1.5))
    assert len(intents) == 1
    assert is_whole(zapfs, data)


def test_a_late_pin_that_fails_fails_the_upload(zapfs, monkeypatch):
    real, failed = zapfs.store.publish, []

    def publish(*args: object) -> object:
        if failed:
            return real(*args)
        failed.append(args)
        raise Unavailable("no answer")

    monkeypatch.setattr(limits, "ATTEMPT_SECONDS_MAX", 1)
    monkeypatch.setattr(zapfs.store, "publish", publish)
    with pytest.raises(Unavailable, match="no answer"):
        put(zapfs, PausingBody(noise(THREE_CHUNKS), 1.5))
    assert zapfs.store.gc_counts().intents == 0


def test_of_a_body_that_ends_early_nothing_is_left(zapfs):
    with pytest.raises(S3Error, match="IncompleteBody"):
        put(zapfs, BytesBody(noise(THREE_CHUNKS), end=2 * CHUNK_BYTES_MAX + 1))
    counts = zapfs.store.gc_counts()
    assert (counts.intents, counts.chunks, zapfs.blob_count()) == (0, 0, 0)
    assert zapfs.pool.lent_bytes == 0
