"""A slow write is dated by its commit, so that a cache notices it."""

from dataclasses import replace

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.model import ObjectLock, Versioning, http_date
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.inheritance import SNAPSHOT_RESTORE
from app.core.s3.multipart import RequestedPart
from app.core.trusted_date import Gap, TrustedDate
from app.services.context import ObjectRef, UploadBody
from app.services.jobs.duplicates import Duplicate
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import WHOLE_OBJECT
from tests.support.in_process_s3 import InProcessS3
from tests.support.in_process_server import BytesBody
from tests.support.job_server import JobServer

KEY = ObjectRef("bucket", b"key")
DAY_MS = 86_400_000


@pytest.fixture
def server(tmp_path):
    server = JobServer(tmp_path)
    server.zapfs.blobs.pause = server.pause
    server.put("source")
    yield server
    server.zapfs.close()


def body():
    return UploadBody(BytesBody(b"slow"), NOTHING_DECLARED)


def put(server, call):
    server.zapfs.objects.put(call, KEY, NO_WRITE_OPTIONS, body())


def copy(server, call):
    server.zapfs.copying.copy(call, CopyRequest(ObjectRef("bucket", b"source"), WHOLE_OBJECT, KEY))


def rename(server, call):
    server.zapfs.renaming.rename(call, RenameRequest(KEY, b"source"))


def append(server, call):
    server.zapfs.appends.append(call, KEY, NO_WRITE_OPTIONS, body(), len(b"quick"))


def complete(server, call):
    multipart = server.zapfs.multipart
    upload = UploadTarget(KEY, multipart.create(call, KEY, NO_WRITE_OPTIONS, "", "").upload_id.hex())
    multipart.complete(call, upload, [RequestedPart(1, multipart.upload_part(call, upload, 1, body()).part.etag)])


def restore(server, call):
    source = server.version("source")
    wanted = Duplicate(server.bucket(), KEY.key, source.owner, source.attributes, SNAPSHOT_RESTORE, lambda _: None)
    server.services.duplicator.duplicate(call, source, wanted)


@pytest.mark.parametrize("write", [put, copy, rename, append, complete, restore])
@pytest.mark.parametrize("later_s", [0, 2])
def test_cache_of_an_overtaking_version_gets_the_slow_write(server, write, later_s):
    begun = server.call()
    server.zapfs.later(3)
    server.put("key", b"quick")
    cached = {"if-modified-since": http_date(server.version("key").modified_ms)}
    server.zapfs.later(later_s)
    write(server, begun)
    assert server.version("key").modified_ms == server.zapfs.now_ms
    assert InProcessS3(server).send("AK", "GET", "/bucket/key", cached).status == 200


def test_slow_write_that_was_not_overtaken_does_not_wait(server):
    server.put("key")
    begun = server.call()
    server.zapfs.later(3)
    put(server, begun)
    assert server.zapfs.now_ms == server.version("key").modified_ms == begun.now_ms + 3000


def test_step_of_the_clock_during_an_upload_does_not_shorten_its_retention(server):
    zapfs = server.zapfs
    server.store.bucket_amend(
        server.bucket().bucket_id, lambda old: replace(old, versioning=Versioning.ENABLED, object_lock=True)
    )
    begun = zapfs.call()
    zapfs.now_ms += DAY_MS
    date = TrustedDate(zapfs.now_ms, True, gaps=(Gap(zapfs.now_ms, DAY_MS, is_step=True),))
    zapfs.blobs.sources = replace(zapfs.sources, guarded_date=lambda: date)
    options = WriteOptions(lock=ObjectLock("COMPLIANCE", begun.now_ms + 2 * DAY_MS))
    stored = zapfs.objects.put(begun, KEY, options, body()).version
    assert stored.attributes.lock.until_ms - stored.modified_ms == 2 * DAY_MS
