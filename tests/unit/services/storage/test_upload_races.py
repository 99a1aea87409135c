"""Orders of events in which an upload could store other bytes or digests than those of its body."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import gevent
import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED, digest
from app.core.encryption import FRAME_BYTES
from app.core.errors import OutcomeUnknown, Unavailable
from app.core.model import Checksum
from app.core.s3.encryption import parse_encryption_headers
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.runtime.buffers import BufferPool
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.storage.body_readers import EncryptingBodyReader
from tests.support.in_process_server import InProcessServer, noise
from tests.support.storage.upload_races import LateThreads, PausingBody, demand_memory, let_others_run, until_awaited
from tests.support.waiting import until

MIB = limits.MIB
BUDGET = 32 * MIB
ENCRYPTED = NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers({"x-amz-server-side-encryption": "AES256"}))


@pytest.fixture
def zapfs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[InProcessServer]:
    """It has no spill files, and recalls buffers at once."""
    monkeypatch.setattr("app.runtime.buffers.BUFFER_RECALL_SECONDS", 0)
    made = InProcessServer(tmp_path, pool=BufferPool(BUDGET))
    made.buckets.create(made.call(), "bucket", NewBucket())
    yield made
    made.close()


def assert_stored_as_sent(zapfs: InProcessServer, data: bytes, pauses, options=NO_WRITE_OPTIONS) -> None:
    body = UploadBody(PausingBody(data, pauses), NOTHING_DECLARED)
    version = zapfs.objects.put(zapfs.call(), ObjectRef("bucket", b"key"), options, body).version
    assert version.etag == digest("MD5", data).hex()
    assert version.checksum == Checksum.of("CRC64NVME", digest("CRC64NVME", data))
    assert digest("MD5", zapfs.get(b"key")) == digest("MD5", data)


def recall(zapfs: InProcessServer):
    """A pause in which another request needs some of the upload's buffer."""
    return partial(demand_memory, zapfs.pool, BUDGET - limits.CHUNK_BYTES_MAX + 1)


def test_encrypted_upload_is_readable_after_a_recall_without_a_spill_file(zapfs: InProcessServer) -> None:
    assert_stored_as_sent(zapfs, noise(8 * MIB), {MIB: recall(zapfs)}, ENCRYPTED)


def test_encrypted_chunk_of_the_wrong_length_is_not_stored(zapfs: InProcessServer, monkeypatch) -> None:
    receive = EncryptingBodyReader._receive_slice
    monkeypatch.setattr(EncryptingBodyReader, "_receive_slice", lambda *given: receive(*given) + 1)
    with pytest.raises(RuntimeError, match="were encrypted for a chunk of"):
        assert_stored_as_sent(zapfs, noise(FRAME_BYTES), {}, ENCRYPTED)
    assert (zapfs.blob_count(), zapfs.pool.lent_bytes) == (0, 0)


def test_single_frame_is_hashed_before_the_next_slice_is_received_over_it(zapfs: InProcessServer, monkeypatch) -> None:
    monkeypatch.setattr(limits, "OFFLOAD_BYTES_MIN", 1)
    zapfs.blobs.offload = LateThreads(until_awaited)
    size = (limits.ENCRYPTED_SLICE_FRAMES + 1) * FRAME_BYTES + 30_000
    assert_stored_as_sent(zapfs, noise(size), {FRAME_BYTES: recall(zapfs)}, ENCRYPTED)


def test_stored_chunk_keeps_its_buffer_while_digests_read_it(zapfs: InProcessServer) -> None:
    def overwrite_a_free_buffer() -> None:
        with zapfs.pool.take(limits.CHUNK_BYTES_MAX) as other:
            other.view[:] = bytes(len(other.view))

    zapfs.blobs.offload = LateThreads(until_awaited)
    with zapfs.pool.take(limits.BUFFERS_AHEAD_BYTES - limits.CHUNK_BYTES_MAX):
        assert_stored_as_sent(zapfs, noise(12 * MIB), {limits.CHUNK_BYTES_MAX: overwrite_a_free_buffer})


def test_buffer_is_not_recalled_while_its_upload_waits_for_the_digests(zapfs: InProcessServer) -> None:
    demands = []

    def delay(job) -> None:
        until_awaited(job)
        if zapfs.pool.lent_bytes > limits.CHUNK_BYTES_MAX and not demands:  # the second chunk is being received
            until(zapfs.blob_count)
            demands.append(gevent.spawn(demand_memory, zapfs.pool, BUDGET - limits.CHUNK_BYTES_MAX))
            let_others_run(20)

    zapfs.blobs.offload = LateThreads(delay)
    assert_stored_as_sent(zapfs, noise(12 * MIB), {})
    demands[0].get()


@pytest.mark.parametrize("size", [MIB, limits.CHUNK_BYTES_MAX + MIB], ids=["one chunk", "two chunks"])
@pytest.mark.parametrize("error", [OutcomeUnknown, Unavailable, gevent.GreenletExit])
def test_commit_that_succeeds_without_a_response_keeps_its_chunks(zapfs, monkeypatch, error, size) -> None:
    commit, data = type(zapfs.store).commit, noise(size)

    def commit_and_fail(*given, **options):
        commit(*given, **options)
        raise error("the response was lost")

    monkeypatch.setattr(type(zapfs.store), "commit", commit_and_fail)
    with pytest.raises(error):
        zapfs.put(b"key", data)
    let_others_run(20)
    assert digest("MD5", zapfs.get(b"key")) == digest("MD5", data)
