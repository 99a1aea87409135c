"""Concurrent uploads store what was sent, whatever the order of threads, clients and recalls.

A seed chooses plain and encrypted bodies, their declared digests, where clients pause or leave, how late each thread
runs, and which spill files fail. Meanwhile another request keeps asking for memory, and the pool overwrites each buffer
that it gets back. Delays are turns of the event loop. Only the threads of spill files and of the database are real.
"""

import errno
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import gevent
import pytest

from app.core import limits
from app.core.checksums import DEFAULT_ALGORITHM, DeclaredChecksums, digest
from app.core.encryption import FRAME_BYTES
from app.core.errors import S3Error, Unavailable
from app.core.model import Checksum, Version
from app.core.s3.encryption import parse_encryption_headers
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.ports.storage import BlobName
from app.runtime import spill
from app.runtime.buffers import BufferPool
from app.runtime.pages import Pages
from app.runtime.tasks import ThreadJob
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import InProcessServer, noise
from tests.support.seeds import seeds
from tests.support.storage.memory_chunk_store import MemoryStore
from tests.support.storage.upload_races import LateThreads, PausingBody, let_others_run
from tests.support.waiting import until

CHUNK = limits.CHUNK_BYTES_MAX
UPLOADS = 4
BUDGET = (UPLOADS + 1) * CHUNK  # so that none is refused, even if nothing can be spilled
GARBAGE = memoryview(b"\xa5" * CHUNK)
ENCRYPTED = NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers({"x-amz-server-side-encryption": "AES256"}))


class ClientLeft(Exception):
    """Stands for a closed connection."""


@dataclass
class Upload:
    key: bytes
    data: bytes
    is_encrypted: bool
    declared: DeclaredChecksums
    pauses: dict[int, Callable[[], object]]
    killed_after: int | None = None  # turns


def choose_upload(chance: Random, key: bytes, is_encrypted: bool) -> Upload:
    chunk = limits.ENCRYPTED_CHUNK_FRAMES * FRAME_BYTES if is_encrypted else CHUNK
    piece = limits.ENCRYPTED_SLICE_FRAMES * FRAME_BYTES if is_encrypted else limits.SLICE_BYTES
    boundary = (
        chance.choice((0, 1, 1, 1, 1, 2)) * chunk + chance.randrange(3) * piece + chance.randrange(3) * FRAME_BYTES
    )
    size = max(0, boundary + chance.choice((-1, 0, 1, chance.randrange(FRAME_BYTES))))
    start = chance.randrange(2)  # some uploads have the same chunks
    period = chance.choice((chunk, chunk - 1))  # some repeat their first chunk
    data = (noise(CHUNK + 1)[start : start + period] * 3)[:size]
    algorithm = chance.choice(("", "", "CRC32", "SHA1"))
    declared = DeclaredChecksums(
        content_md5=digest("MD5", data) if chance.random() < 0.2 else None,
        algorithm=algorithm,
        value=digest(algorithm, data) if algorithm else None,
    )
    offsets = [chance.randrange(size + 1) for _ in range(chance.randrange(3, 12))]
    offsets += [at for at in range(chunk, size, chunk) if chance.random() < 0.5]
    upload = Upload(key, data, is_encrypted, declared, {at: partial(let_others_run, turns(chance)) for at in offsets})
    fate = chance.random()
    if fate < 0.08:
        upload.pauses[chance.randrange(size + 1)] = leave
    elif fate < 0.16:
        upload.killed_after = chance.randrange(1000)
    return upload


def leave() -> None:
    raise ClientLeft


def turns(chance: Random) -> int:
    return chance.randrange(chance.choice((2, 20, 200)))


class LateStore(MemoryStore):
    """It reads the bytes of a chunk only after some turns."""

    def __init__(self, chance: Random) -> None:
        super().__init__()
        self._chance = chance

    def put(self, name: BlobName, data: memoryview) -> None:
        let_others_run(turns(self._chance))
        super().put(name, data)


class OverwritingPool(BufferPool):
    """It does at once what the next owner of a buffer would do."""

    def take_back(self, pages: Pages, counted: int) -> None:
        pages.view[:] = GARBAGE[: len(pages.view)]
        super().take_back(pages, counted)


def compete_for_memory(pool: BufferPool, chance: Random) -> None:
    """Wait for the whole budget for a while, which makes the pool recall buffers."""
    while True:
        waiting = gevent.spawn(pool.reserve, BUDGET + 1)
        try:
            let_others_run(turns(chance))
        finally:
            waiting.kill()
        let_others_run(chance.randrange(5))


def failing(function: Callable[..., None], chance: Random, share: float) -> Callable[..., None]:
    def call(*arguments: Any) -> None:
        if chance.random() < share:
            raise OSError(errno.EIO, "injected")
        function(*arguments)

    return call


@pytest.fixture
def spill_directory(tmp_path: Path) -> Iterator[spill.SpillDirectory]:
    with closing(spill.SpillDirectory(tmp_path)) as made:
        yield made


@pytest.fixture
def zapfs(tmp_path: Path, spill_directory, monkeypatch: pytest.MonkeyPatch, seed: int) -> Iterator[InProcessServer]:
    chance = Random(f"server {seed}")
    monkeypatch.setattr("app.runtime.buffers.BUFFER_RECALL_SECONDS", 0)
    monkeypatch.setattr(limits, "OFFLOAD_BYTES_MIN", chance.choice((1, limits.OFFLOAD_BYTES_MIN)))
    monkeypatch.setattr(spill, "_write", failing(spill._write, Random(seed), (1, 0.5, 1, 0)[seed % 4]))
    monkeypatch.setattr(spill, "_read", failing(spill._read, Random(seed), chance.choice((0, 0, 0.02))))

    def delay(job: ThreadJob[Any]) -> None:
        if chance.random() < (0.5, 0.03, 0.15)[seed % 3]:  # a late thread prevents recalls, so it is not the rule
            for _ in range(1000):
                if job._waiter is None:
                    gevent.sleep(0)
            let_others_run(turns(chance))

    pool = OverwritingPool(BUDGET, wait_seconds_max=120, spill_directory=spill_directory)
    with closing(InProcessServer(tmp_path, LateStore(chance), pool)) as made:
        made.blobs.offload = LateThreads(delay)
        made.buckets.create(made.call(), "bucket", NewBucket())
        yield made


def send(zapfs: InProcessServer, upload: Upload) -> Version | None:
    """None if it failed for a reason that the seed has chosen."""
    body = UploadBody(PausingBody(upload.data, upload.pauses), upload.declared)
    options = ENCRYPTED if upload.is_encrypted else NO_WRITE_OPTIONS
    try:
        return zapfs.objects.put(zapfs.call(), ObjectRef("bucket", upload.key), options, body).version
    except (ClientLeft, gevent.GreenletExit):
        return None
    except Unavailable as error:
        if "a spill file cannot be read" not in str(error):
            raise
        return None


def kill_later(sending: gevent.Greenlet, after: int) -> None:
    let_others_run(1 + after)
    sending.kill()


def check(zapfs: InProcessServer, upload: Upload, version: Version | None) -> None:
    try:
        stored = zapfs.get(upload.key)
    except S3Error as error:
        if version is not None or error.code != "NoSuchKey":
            raise
        return
    is_same = stored == upload.data
    assert is_same, f"{upload.key!r} has other bytes"
    if version is not None:
        algorithm = upload.declared.algorithm or DEFAULT_ALGORITHM
        assert version.etag == digest("MD5", upload.data).hex()
        assert version.checksum == Checksum.of(algorithm, digest(algorithm, upload.data))


@pytest.mark.parametrize("seed", seeds(40, quick=8))
def test_uploads_are_stored_as_they_were_sent(zapfs: InProcessServer, spill_directory, seed: int) -> None:
    chance = Random(seed)
    uploads = [choose_upload(chance, b"%d" % number, number % 2 == 1) for number in range(UPLOADS)]
    sending = [gevent.spawn(send, zapfs, upload) for upload in uploads]
    others = [gevent.spawn(compete_for_memory, zapfs.pool, chance)]
    for upload, greenlet in zip(uploads, sending, strict=True):
        if upload.killed_after is not None:
            others.append(gevent.spawn(kill_later, greenlet, upload.killed_after))
    gevent.joinall(sending)
    gevent.killall(others)
    for upload, greenlet in zip(uploads, sending, strict=True):
        check(zapfs, upload, greenlet.get())
    until(lambda: (zapfs.pool.lent_bytes, spill_directory._bytes) == (0, 0))
    zapfs.check()
