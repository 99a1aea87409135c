"""Uploads of slow clients beside those of others: memory, bytes and refusals."""

import random
from collections.abc import Iterator, Sequence
from pathlib import Path

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error
from app.core.s3.encryption import parse_encryption_headers
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.runtime.buffers import BufferPool
from app.runtime.spill import SpillDirectory
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import InProcessServer, noise
from tests.support.waiting import until

KIB, MIB = limits.KIB, limits.MIB
BUDGET = 16 * MIB  # two chunks
SEALED = parse_encryption_headers({"x-amz-server-side-encryption": "AES256"})


class SlowBody:
    """Bytes that stop at each of `stops` until `go` is set, or for as long as `pause` says."""

    def __init__(self, data: bytes, stops: Sequence[int], pause: random.Random | None = None) -> None:
        self.length = len(data)
        self.go = Event()
        self._data, self._at, self._stops, self._pause = memoryview(data), 0, sorted(stops), pause

    def receive(self, view: memoryview) -> int:
        filled = 0
        while filled < len(view) and self._at < len(self._data):
            if self._stops and self._at >= self._stops[0]:
                self._stops = self._stops[1:]
                self.go.wait() if self._pause is None else gevent.sleep(self._pause.random() / 20)
            end = min([self._at + len(view) - filled, len(self._data), *self._stops[:1]])
            count = end - self._at
            view[filled : filled + count] = self._data[self._at : end]
            filled, self._at = filled + count, end
        return filled


@pytest.fixture
def zapfs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[InProcessServer]:
    monkeypatch.setattr("app.runtime.buffers.BUFFER_RECALL_SECONDS", 0.02)
    aside = SpillDirectory(tmp_path)
    made = InProcessServer(tmp_path, pool=BufferPool(BUDGET, wait_seconds_max=5, spill_directory=aside))
    made.buckets.create(made.call(), "bucket", NewBucket())
    yield made
    made.close()
    aside.close()


def upload(zapfs: InProcessServer, key: bytes, body: SlowBody, sealed: bool) -> None:
    wanted = NO_WRITE_OPTIONS._replace(encryption=SEALED) if sealed else NO_WRITE_OPTIONS
    zapfs.objects.put(zapfs.call(), ObjectRef("bucket", key), wanted, UploadBody(body, NOTHING_DECLARED))


@pytest.mark.parametrize("sealed", [False, True], ids=["plain", "sealed"])
@pytest.mark.parametrize(
    "stop", [0, 1, 20 * KIB, 300 * KIB + 1, 3 * MIB + 7, 8 * MIB - 1, 8 * MIB, 9 * MIB, 12 * MIB - 1]
)
@pytest.mark.system
def test_stalled_uploads_leave_room_for_others(zapfs: InProcessServer, sealed: bool, stop: int) -> None:
    data = noise(12 * MIB)
    slow = [SlowBody(data, [stop]) for _ in range(5)]
    uploads = [gevent.spawn(upload, zapfs, b"%d" % number, body, sealed) for number, body in enumerate(slow)]
    gevent.sleep(0.01)
    zapfs.put(b"other", data)
    assert not any(each.ready() for each in uploads)
    for body in slow:
        body.go.set()
    gevent.joinall(uploads, timeout=60, raise_error=True)
    assert all(zapfs.get(b"%d" % number) == data for number in range(len(slow)))
    assert zapfs.get(b"other") == data
    assert zapfs.pool.lent_bytes == 0
    zapfs.check()


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.system
def test_however_slow_its_client_an_upload_arrives_whole(zapfs: InProcessServer, seed: int) -> None:
    chance = random.Random(seed)
    sizes = [chance.choice((100 * KIB, 900 * KIB, 7 * MIB, 8 * MIB + 1, 17 * MIB)) for _ in range(7)]
    bodies = {
        b"%d" % number: SlowBody(noise(size, number), [chance.randrange(size) for _ in range(30)], chance)
        for number, size in enumerate(sizes)
    }
    uploads = [gevent.spawn(upload, zapfs, key, body, chance.random() < 0.4) for key, body in bodies.items()]
    gevent.joinall(uploads, timeout=60, raise_error=True)
    assert all(zapfs.get(b"%d" % number) == noise(size, number) for number, size in enumerate(sizes))
    assert zapfs.pool.lent_bytes == 0


@pytest.mark.system
def test_without_spill_file_only_received_bytes_stay_in_memory(zapfs: InProcessServer) -> None:
    zapfs.pool.spill_directory = None
    data = noise(8 * MIB)
    slow = [SlowBody(data, [700 * KIB]) for _ in range(5)]
    uploads = [gevent.spawn(upload, zapfs, b"%d" % number, body, False) for number, body in enumerate(slow)]
    gevent.sleep(0.01)
    zapfs.put(b"other", data)
    assert zapfs.pool.lent_bytes <= 5 * MIB
    for body in slow:
        body.go.set()
    gevent.joinall(uploads, timeout=60, raise_error=True)
    assert zapfs.get(b"4") == data


@pytest.mark.system
def test_client_disconnect_releases_all_resources(zapfs: InProcessServer) -> None:
    slow = [SlowBody(noise(12 * MIB), [9 * MIB]) for _ in range(4)]
    uploads = [gevent.spawn(upload, zapfs, b"%d" % number, body, number % 2 == 0) for number, body in enumerate(slow)]
    gevent.sleep(0.01)
    zapfs.put(b"other", noise(8 * MIB))
    gevent.killall(uploads, timeout=10)
    with gevent.Timeout(10, False):  # a buffer that is being written aside comes back when that has ended
        while zapfs.pool.lent_bytes:
            gevent.sleep(0.01)
    assert zapfs.pool.lent_bytes == 0
    zapfs.put(b"other", noise(16 * MIB))


@pytest.mark.system
def test_rejection_for_lack_of_memory_gives_reason(zapfs: InProcessServer) -> None:
    zapfs.pool._wait_seconds_max = 0.1
    with zapfs.pool.take(8 * MIB), zapfs.pool.take(8 * MIB), pytest.raises(S3Error) as refused:
        zapfs.put(b"key", noise(MIB))
    assert refused.value.code == "SlowDown"
    assert "memory" in refused.value.message


@pytest.mark.system
def test_an_upload_of_one_chunk_may_take_longer_than_an_attempt(zapfs: InProcessServer) -> None:
    body = SlowBody(noise(MIB), [100])
    sent = gevent.spawn(upload, zapfs, b"key", body, False)
    gevent.sleep(0.01)
    zapfs.later(2 * limits.ATTEMPT_SECONDS_MAX)
    body.go.set()
    sent.get(timeout=10)
    assert zapfs.get(b"key") == noise(MIB)


@pytest.mark.parametrize("sealed", [False, True], ids=["plain", "sealed"])
def test_a_crowd_of_stalled_uploads_keeps_only_small_pieces(zapfs: InProcessServer, sealed: bool) -> None:
    """Pieces of full size would exceed the budget."""
    data = noise(3 * MIB)
    slow = [SlowBody(data, [20 * KIB]) for _ in range(40)]
    uploads = [gevent.spawn(upload, zapfs, b"%d" % number, body, sealed) for number, body in enumerate(slow)]
    try:
        until(lambda: len(zapfs.pool.recallable) == len(slow) or any(each.ready() for each in uploads))
        for size in (300 * KIB, 700 * KIB, 9 * MIB):
            upload(zapfs, b"other", SlowBody(noise(size), []), sealed)
            assert zapfs.get(b"other") == noise(size)
        assert not any(each.ready() for each in uploads)
    finally:
        gevent.killall(uploads)
