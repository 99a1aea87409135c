"""Abandoned multipart uploads are reported, and expire only on positive evidence."""

from contextlib import closing
from dataclasses import replace

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error
from app.core.garbage_collection import Pause
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.incomplete_uploads import ACTIVE_UPLOADS, MARK_LIFETIME_MS, UploadSpace
from app.core.s3.multipart import RequestedPart
from app.core.trusted_date import Gap, TrustedDate
from app.services.background import abandoned_uploads
from app.services.background.abandoned_uploads import AbandonedUploads, ExpirySettings, record_minio_store
from app.services.background.pauses import add_pause, end_pause
from app.services.context import ObjectRef, UploadBody
from app.services.s3.multipart import UploadTarget
from tests.support.in_process_server import BytesBody
from tests.support.job_server import JobServer

DAY_S = 86_400
RULE = (
    b"<LifecycleConfiguration><Rule><ID>r</ID><Status>Enabled</Status><Filter><Prefix>tmp/</Prefix></Filter>"
    b"<AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    b"</Rule></LifecycleConfiguration>"
)


class Store(JobServer):
    date = None  # that the expiry sees, in place of an exact one
    jump_ms = 0

    def expiry(self, expiry_s=DAY_S):
        sources = replace(self.zapfs.sources, guarded_date=lambda: self.date or self.zapfs.sources.date())
        return AbandonedUploads(self.store, sources, ExpirySettings(expiry_s, DAY_S, lambda: self.jump_ms, int, bool))

    def begin(self, key="k"):
        target = ObjectRef(self.bucket().name, key.encode())
        upload = self.zapfs.multipart.create(self.call(), target, NO_WRITE_OPTIONS, "", "")
        return UploadTarget(target, upload.upload_id.hex())

    def add_part(self, upload, number=1, size=100):
        body = UploadBody(BytesBody(b"x" * size), NOTHING_DECLARED)
        return self.zapfs.multipart.upload_part(self.call(), upload, number, body).part

    def keys_after(self, seconds, expiry_s=DAY_S):
        """The keys of the uploads that are left after this time and a run."""
        self.zapfs.later(seconds)
        self.expiry(expiry_s).run()
        return sorted(upload.key.decode() for upload in self.store.uploads_walk(b"", 100))


@pytest.fixture
def server(tmp_path):
    made = Store(tmp_path)
    with closing(made.zapfs):
        yield made


def test_expiry_counts_from_the_last_part(server, monkeypatch):
    monkeypatch.setattr(abandoned_uploads, "_PAGE_UPLOADS", 1)
    server.begin("empty")
    upload = server.begin("continued")
    server.add_part(upload)
    assert server.keys_after(DAY_S - 10) == ["continued", "empty"]
    server.add_part(upload, 2)
    server.zapfs.active_uploads.close()
    assert server.keys_after(DAY_S - 10) == ["continued"]
    assert server.keys_after(10) == []
    assert server.store.bucket_usage(server.bucket().bucket_id).part_bytes == 0
    with pytest.raises(S3Error, match="NoSuchUpload"):
        server.add_part(upload, 3)


def test_expiry_is_on_by_default_only_in_a_store_that_was_created_for_minio(server):
    server.begin()
    assert server.keys_after(30 * DAY_S, None) == ["k"]
    record_minio_store(server.store, server.zapfs.now_ms)  # its bucket is older
    assert server.keys_after(0, None) == ["k"]
    record_minio_store(server.store, server.bucket().created_ms)
    assert server.keys_after(0, 0) == server.keys_after(0, 31 * DAY_S) == ["k"]
    assert server.keys_after(0, None) == []


def test_nothing_expires_by_a_doubtful_date_or_during_a_pause(server):
    server.begin()
    server.zapfs.later(2 * DAY_S)
    now_ms = server.zapfs.now_ms
    downtime = Gap(end_ms=now_ms, span_ms=DAY_S * 1500)
    for server.date in (TrustedDate(now_ms, is_trusted=False), TrustedDate(now_ms, is_trusted=True, gaps=(downtime,))):
        assert server.keys_after(0) == ["k"]
    server.date = None
    server.jump_ms = 1
    assert server.keys_after(0) == ["k"]
    server.jump_ms = 0
    add_pause(server.store, Pause("restored", now_ms, lifecycle=True))
    assert server.keys_after(0) == ["k"]
    end_pause(server.store)
    assert server.keys_after(0) == []


@pytest.mark.parametrize("age_s", [0, 1_000])
def test_upload_stays_while_a_part_is_received_for_longer_than_the_expiry(server, age_s):
    upload = server.begin()
    server.zapfs.later(age_s)
    active, seen = server.zapfs.active_uploads, []

    def slowly():
        if not age_s:
            active.run()
        seen.extend(server.keys_after(800, 600))
        return {}

    body = UploadBody(BytesBody(b"x"), NOTHING_DECLARED, slowly)
    server.zapfs.multipart.upload_part(server.call(), upload, 1, body)
    assert seen == ["k"]
    active.run()
    active.run()
    assert server.store.tasks_count(ACTIVE_UPLOADS) == 0
    assert server.keys_after(590, 600) == ["k"]
    assert server.keys_after(10, 600) == []


def test_upload_stays_while_it_is_completed(server):
    upload = server.begin()
    part = server.add_part(upload)
    server.zapfs.later(2 * DAY_S)
    server.before("complete_upload", 1, server.expiry().run)
    server.zapfs.multipart.complete(server.call(), upload, [RequestedPart(1, part.etag)])
    assert server.get("k") == b"x" * 100


def test_part_that_arrives_after_the_scan_keeps_its_upload(server):
    upload = server.begin()
    server.zapfs.later(2 * DAY_S)
    server.before("upload_expire", 1, lambda: (server.add_part(upload), server.zapfs.active_uploads.close()))
    assert server.keys_after(0) == ["k"]


def test_young_upload_is_not_marked_and_the_mark_of_a_dead_process_ends(server):
    upload = server.begin()
    server.add_part(upload)
    assert server.store.tasks_count(ACTIVE_UPLOADS) == 0
    server.zapfs.later(1_000)
    server.add_part(upload)
    assert server.keys_after(MARK_LIFETIME_MS // 1000 - 1) == ["k"]
    assert server.keys_after(1) == []
    assert server.store.tasks_count(ACTIVE_UPLOADS) == 0


@pytest.mark.parametrize("initiator", ["arn:aws:zapfs:::jobs/1", "migration/00/1/etag"])
def test_upload_of_a_job_or_migration_does_not_expire(server, initiator):
    upload = server.store.upload_get(bytes.fromhex(server.begin().upload_id))
    internal = replace(upload, upload_id=upload.upload_id[:-1] + b"\xff", key=b"own", initiator=f"owner {initiator}")
    server.store.upload_create(internal)
    assert server.keys_after(2 * DAY_S) == ["own"]


def test_condition_names_the_space_that_no_rule_and_no_expiry_will_free(server):
    server.bucket()
    server.configure(lifecycle=RULE)
    server.add_part(server.begin("tmp/ruled"), size=1_000)
    server.add_part(server.begin("forgotten"), size=200)
    uploads = server.expiry(0)
    assert (uploads.space(), uploads.conditions) == (UploadSpace(2, 1_200), [])
    server.zapfs.later(DAY_S)
    server.add_part(server.begin("new"), size=30)
    assert uploads.space() == UploadSpace(3, 1_230, 2, 1_200)
    (condition,) = uploads.conditions
    assert condition.code == "abandoned_uploads"
    assert "the bucket bucket has 200 " in condition.message
    later = server.expiry(7 * DAY_S)
    assert (later.space().abandoned_uploads, later.conditions) == (2, [])
