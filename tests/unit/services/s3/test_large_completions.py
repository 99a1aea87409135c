"""An upload of 10,000 parts is completed beside other requests."""

import time
from pathlib import Path
from typing import Any

import gevent
import pytest

from app.core import limits
from app.core.model import Part
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.ports.metadata import Completion
from app.services.context import ObjectRef
from app.services.s3.buckets import NewBucket
from app.services.s3.multipart import UploadTarget
from tests.support.in_process_server import InProcessServer
from tests.support.work import no_garbage_collection


@no_garbage_collection()
def test_ten_thousand_parts_are_completed_without_holding_up_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    zapfs = InProcessServer(tmp_path)
    zapfs.buckets.create(zapfs.call(), "bucket", NewBucket())
    target = ObjectRef("bucket", b"k")
    upload_id = zapfs.multipart.create(zapfs.call(), target, NO_WRITE_OPTIONS, "", "").upload_id
    stored = [
        Part(upload_id, number, bytes(16), limits.PART_BYTES_MIN, f"{number:032x}", 0, crc64nvme="AAAAAAAAAAA=")
        for number in range(1, limits.PART_NUMBER_MAX + 1)
    ]
    entries = "".join(f"<Part><PartNumber>{one.number}</PartNumber><ETag>{one.etag}</ETag></Part>" for one in stored)
    document = f"<CompleteMultipartUpload>{entries}</CompleteMultipartUpload>".encode()

    def scan(upload: bytes, after: int, limit: int) -> list[Part]:
        return stored[after : after + limit]

    def complete(completion: Completion) -> Any:
        assert len(completion.parts) == limits.PART_NUMBER_MAX
        return completion.version

    monkeypatch.setattr(zapfs.store, "parts_scan", scan)
    monkeypatch.setattr(zapfs.store, "complete_upload", complete)
    held: list[float] = []

    def others() -> None:
        last = time.thread_time()
        while True:
            gevent.sleep(0)
            now = time.thread_time()
            held.append(now - last)
            last = now

    other = gevent.spawn(others)
    gevent.sleep(0)
    requested = zapfs.multipart.parse_requested_parts(document)
    done = zapfs.multipart.complete(zapfs.call(), UploadTarget(target, upload_id.hex()), requested)
    gevent.sleep(0)
    other.kill()
    assert done.version.size == limits.PART_NUMBER_MAX * limits.PART_BYTES_MIN
    assert len(held) > 2
    assert max(held) < sum(held) / 8
    zapfs.close()
