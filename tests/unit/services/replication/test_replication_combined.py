"""Replication together with renames, lifecycle rules, tiers and resyncs, and with steps that fail."""

from dataclasses import replace

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error, Unavailable
from app.core.model import Versioning
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.lifecycle import LifecycleClock, normalize_lifecycle
from app.core.s3.migration import MovingBucket
from app.core.s3.versions import MIGRATION_CONFIG
from app.ports.remotes import RemoteRefusal
from app.services.auth.acls import BucketRef
from app.services.background.lifecycle import LifecycleActions, LifecycleSettings, LifecycleSweeper
from app.services.context import ObjectRef, UploadBody
from app.services.events import system_event_tasks
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import RenameRequest
from app.services.s3.tags_and_locks import ObjectTags, TaggingTarget
from tests.support.in_process_server import BytesBody
from tests.support.remotes.replicating_server import MARKER, Sites

EXPIRE = "<Expiration><Days>1</Days></Expiration>"
NONCURRENT = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
LONE_MARKERS = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
ARCHIVE = "<Transition><Days>1</Days><StorageClass>FROZEN</StorageClass></Transition>"


def denied(**_):
    return RemoteRefusal("AccessDenied", 403, "")


def unreachable(**_):
    return Unavailable("no response")


@pytest.fixture
def sites(tmp_path):
    made = Sites(tmp_path)
    yield made
    made.replicator.close()
    made.zapfs.close()


def put(sites, bucket, key, data=b"data"):
    body = UploadBody(BytesBody(data), NOTHING_DECLARED)
    sites.zapfs.objects.put(sites.zapfs.call(), ObjectRef(bucket, key), NO_WRITE_OPTIONS, body)


def apply_lifecycle(sites, actions):
    """Three passes of one rule, ten of its days apart."""
    zapfs = sites.zapfs
    rule = f"<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status>{actions}</Rule></LifecycleConfiguration>"
    document = normalize_lifecycle(rule.encode(), lambda _: True)
    bucket_id = zapfs.store.bucket_get("bucket").bucket_id
    zapfs.store.bucket_amend(bucket_id, lambda old: replace(old, configs={**old.configs, "lifecycle": document}))
    acting = LifecycleActions(zapfs.store, zapfs.sources, sites.tiers.transitions, system_event_tasks)
    settings = LifecycleSettings("test", LifecycleClock(1000), 0, lambda _: None)
    for _ in range(3):
        zapfs.later(10)
        LifecycleSweeper(zapfs.store, zapfs.sources, acting, settings).run()
        sites.tiers.work(1)


def recover(sites):
    sites.remote.errors.clear()
    sites.zapfs.later(60)
    sites.work(4)


def test_a_renamed_object_is_replicated_under_its_new_key(sites):
    sites.zapfs.put(b"a", b"data")
    sites.work()
    sites.zapfs.renaming.rename(sites.zapfs.call(), RenameRequest(ObjectRef("bucket", b"b"), b"a"))
    assert sites.statuses(b"b") == ["PENDING"]
    sites.work()
    assert (sites.remote.bodies(key="a"), sites.remote.bodies(key="b")) == ([b"data", MARKER], [b"data"])


def test_one_turn_of_a_resync_examines_many_pages(sites, monkeypatch):
    monkeypatch.setattr(limits, "REPLICATION_RESYNC_STEP", 1)
    for number in range(5):
        sites.zapfs.put(b"k%d" % number, b"data")
    sites.work()
    sites.status.resync("bucket", only_failed=True)
    sites.work(1)
    assert sites.zapfs.store.notes_scan("resync/", "", 1) == []


def test_a_resync_sends_nothing_that_the_destination_has(sites):
    sites.zapfs.put(b"k", b"1")
    sites.zapfs.delete(b"k")
    sites.zapfs.put(b"k", b"2")
    sites.zapfs.put(b"gone", b"3")
    sites.zapfs.delete(b"gone")
    for _ in range(3):
        sites.work()
        sites.status.resync("bucket", only_failed=False)
    assert (sites.remote.bodies(), sites.remote.bodies(key="gone")) == ([b"1", MARKER, b"2"], [b"3", MARKER])


@pytest.mark.parametrize("is_changed", [False, True])
def test_the_newest_version_stays_current_when_a_resync_sends_an_older_one(sites, is_changed):
    sites.zapfs.put(b"k", b"old")
    sites.zapfs.put(b"k", b"new")
    sites.work()
    del sites.remote.buckets["there"][0]
    sites.status.resync("bucket", only_failed=False)
    if is_changed:
        ObjectTags(sites.zapfs.store, sites.zapfs.guard).put(
            sites.zapfs.call(), TaggingTarget("bucket", b"k"), {"a": "b"}
        )
    sites.work(6)
    assert sites.remote.bodies() == [b"new", b"old", b"new"]


def test_a_change_of_tags_does_not_cancel_the_resync_of_a_lost_version(sites):
    sites.zapfs.put(b"k", b"data")
    sites.work()
    sites.remote.buckets["there"].clear()
    sites.remote.errors["delete_object_tagging"] = unreachable
    sites.status.resync("bucket", only_failed=False)
    sites.work()
    ObjectTags(sites.zapfs.store, sites.zapfs.guard).put(sites.zapfs.call(), TaggingTarget("bucket", b"k"), {"a": "b"})
    recover(sites)
    assert sites.remote.bodies() == [b"data"]


def test_a_refused_delete_marker_is_sent_by_a_resync_of_failed_versions(sites):
    sites.remote.errors["delete_object"] = denied
    sites.zapfs.put(b"k", b"data")
    sites.zapfs.delete(b"k")
    sites.work()
    assert sites.statuses() == ["COMPLETED", "FAILED"]
    sites.status.resync("bucket", only_failed=True)
    recover(sites)
    assert sites.remote.bodies() == [b"data", MARKER]


@pytest.mark.parametrize("error", [unreachable, denied])
@pytest.mark.parametrize("actions", [EXPIRE + NONCURRENT, ARCHIVE])
def test_lifecycle_rules_wait_for_replication(sites, error, actions):
    sites.remote.errors["put_object"] = lambda **given: error() if given["Bucket"] == "there" else None
    sites.zapfs.put(b"k", b"1")
    sites.zapfs.put(b"k", b"2")
    sites.work()
    apply_lifecycle(sites, actions)
    assert (len(sites.statuses()), sites.zapfs.get(b"k")) == (2, b"2")
    sites.status.resync("bucket", only_failed=True)
    recover(sites)
    apply_lifecycle(sites, actions)
    assert sites.remote.bodies() == [b"1", b"2"]
    assert sites.tiers.refusal() in ("NoSuchKey", "InvalidObjectState")


def test_lifecycle_rules_wait_for_a_delete_marker_to_be_replicated(sites):
    sites.zapfs.put(b"k", b"data")
    sites.work()
    sites.zapfs.delete(b"k")
    apply_lifecycle(sites, LONE_MARKERS + NONCURRENT)
    recover(sites)
    assert sites.remote.bodies() == [b"data", MARKER]


@pytest.mark.parametrize("turns", [0, 1])
def test_lifecycle_rules_wait_for_a_resync(sites, turns):
    sites.zapfs.put(b"k", b"data")
    sites.work()
    sites.remote.buckets["there"].clear()
    sites.status.resync("bucket", only_failed=False)
    sites.work(turns)  # queues the version without sending it
    apply_lifecycle(sites, EXPIRE + NONCURRENT)
    recover(sites)
    assert sites.remote.bodies() == [b"data"]


def test_a_resync_does_not_send_the_delete_marker_of_a_lifecycle_rule(sites):
    sites.zapfs.put(b"k", b"data")
    sites.work()
    apply_lifecycle(sites, EXPIRE)
    sites.status.resync("bucket", only_failed=False)
    sites.work()
    assert (len(sites.statuses()), sites.remote.bodies()) == (2, [b"data"])


@pytest.mark.parametrize("is_moved", [False, True])
def test_a_version_written_to_an_archive_class_is_replicated(sites, is_moved):
    sites.tiers.put(b"data", "FROZEN")
    sites.tiers.work(is_moved)
    sites.work()
    assert (sites.statuses(), sites.remote.bodies()) == (["COMPLETED"], [b"data"])


def test_an_appended_object_is_replicated_in_parts_that_s3_accepts(sites):
    zapfs = sites.zapfs
    zapfs.buckets.create(zapfs.call(), "log", NewBucket())
    for offset in (0, 4):
        body = UploadBody(BytesBody(b"line"), NOTHING_DECLARED)
        zapfs.appends.append(zapfs.call(), ObjectRef("log", b"k"), NO_WRITE_OPTIONS, body, offset)
    zapfs.buckets.set_versioning(zapfs.call(), "log", "", Versioning.ENABLED)
    sites.configure("log", "there")
    sites.status.resync("log", only_failed=False)
    sites.work()
    assert (sites.remote.bodies(), sites.remote.calls.count("upload_part")) == ([b"lineline"], 1)


def test_versions_whose_tier_is_unreachable_do_not_delay_others(sites, monkeypatch):
    monkeypatch.setattr(limits, "REPLICATION_BATCH", 16)
    for number in range(20):
        sites.tiers.put(b"data", key=b"%d" % number)
    sites.tiers.work(1)
    sites.remote.errors["get_object"] = unreachable
    sites.zapfs.put(b"k", b"data")
    sites.work(1)
    assert (sites.statuses(), sites.statuses(b"0")) == (["COMPLETED"], ["PENDING"])
    assert "unreachable" in sites.status.status("bucket")[0].error
    recover(sites)
    assert len(sites.remote.buckets["there"]) == 21


@pytest.mark.parametrize("error", [Unavailable("503"), KeyError("VersionId")], ids=repr)
def test_a_bucket_that_fails_backs_off_and_does_not_delay_another(sites, error):
    sites.remote.errors["put_object"] = lambda **given: error if given["Bucket"] == "there" else None
    for number in range(10):
        sites.zapfs.put(b"%d" % number, b"data")
    put(sites, "other", b"k")
    sites.work(1)
    assert sites.remote.bodies("elsewhere") == [b"data"]
    assert type(error).__name__ in sites.status.status("bucket")[0].error
    sites.work(30)
    assert sites.remote.calls.count("put_object") < 80  # 310 without backoff


def test_replication_resumes_after_the_database_failed_once(sites, monkeypatch):
    sites.zapfs.put(b"k", b"data")
    with monkeypatch.context() as patched:
        patched.setattr(sites.zapfs.store, "lease_take", lambda *_: (_ for _ in ()).throw(Unavailable("locked")))
        sites.work(1)
    assert "locked" in sites.failures[0]
    sites.work()
    assert sites.statuses() == ["COMPLETED"]


def test_a_resync_that_fails_does_not_delay_another(sites):
    put(sites, "other", b"k")
    sites.work()
    sites.remote.buckets["elsewhere"].clear()
    sites.zapfs.store.note_put("resync/" + sites.zapfs.store.bucket_get("bucket").bucket_id.hex(), b"damaged")
    sites.status.resync("other", only_failed=False)
    sites.work()
    assert (sites.remote.bodies("elsewhere"), "JSONDecodeError" in sites.failures[0]) == ([b"data"], True)


def test_a_change_while_a_resync_sends_the_version_follows_it(sites):
    zapfs = sites.zapfs
    sites.settings.delete(zapfs.call(), BucketRef("bucket"))
    zapfs.put(b"k", b"data")
    sites.configure("bucket", "there")
    sites.status.resync("bucket", only_failed=False)
    tags = ObjectTags(zapfs.store, zapfs.guard)
    sites.remote.during.append(lambda: tags.put(zapfs.call(), TaggingTarget("bucket", b"k"), {"a": "b"}))
    sites.work()
    (copy,) = sites.remote.buckets["there"]
    assert copy["Tagging"] == {"TagSet": [{"Key": "a", "Value": "b"}]}


def test_a_marker_that_the_destination_did_not_create_is_sent_again_after_an_older_version(sites):
    sites.remote.errors["put_object"] = denied
    sites.zapfs.put(b"k", b"data")
    sites.zapfs.delete(b"k")
    sites.remote._delete_object = lambda **_: {}  # as MinIO for an absent key
    sites.work()
    del sites.remote._delete_object
    sites.status.resync("bucket", only_failed=True)
    recover(sites)
    assert sites.remote.bodies() == [b"data", MARKER]


def test_a_resync_that_may_not_check_a_delete_marker_reports_it(sites):
    sites.zapfs.put(b"k", b"data")
    sites.zapfs.delete(b"k")
    sites.work()
    sites.remote.buckets["there"].pop()
    sites.remote.errors["head_object"] = denied
    sites.status.resync("bucket", only_failed=False)
    sites.work()
    assert (sites.statuses(), "s3:GetObjectVersion" in sites.failures[0]) == (["COMPLETED", "FAILED"], True)
    sites.status.resync("bucket", only_failed=True)
    recover(sites)
    assert (sites.statuses(), sites.remote.bodies()) == (["COMPLETED"] * 2, [b"data", MARKER])


def test_a_change_that_gets_a_404_without_a_code_is_not_completed(sites):
    sites.zapfs.put(b"k", b"data")
    sites.work()
    sites.remote.errors["delete_object_tagging"] = lambda **_: RemoteRefusal("404", 404, "Not Found")
    sites.status.resync("bucket", only_failed=False)
    sites.work()
    assert (sites.statuses(), sites.remote.bodies()) == (["FAILED"], [b"data"])


def test_a_key_that_the_destination_excludes_from_versioning_fails(sites):
    excluded = "<ExcludedPrefixes><Prefix>*/tmp/</Prefix></ExcludedPrefixes>"
    document = f"<VersioningConfiguration><Status>Enabled</Status>{excluded}</VersioningConfiguration>".encode()
    enabled = sites.remote._get_bucket_versioning
    sites.remote._get_bucket_versioning = lambda **given: {**enabled(**given), "Document": document}
    for key in (b"a/tmp/k", b"a/k"):
        sites.zapfs.put(key, b"data")
    sites.work()
    assert (sites.statuses(b"a/tmp/k"), sites.statuses(b"a/k")) == (["FAILED"], ["COMPLETED"])
    assert (sites.remote.bodies(key="a/tmp/k"), "excludes" in sites.failures[0]) == ([], True)


def test_a_version_is_not_completed_right_after_the_destination_suspended_versioning(sites):
    sites.zapfs.put(b"a", b"data")
    sites.work()
    sites.remote.off.add("there")
    sites.remote._versioned = False
    sites.zapfs.put(b"k", b"data")
    sites.work()
    assert sites.statuses() == ["PENDING"]


def test_nothing_is_replicated_to_the_source_of_a_running_migration(sites, monkeypatch):
    zapfs = sites.zapfs
    monkeypatch.setattr(sites.settings, "_check_remote", lambda *_: None)  # the caller is not the operator
    bucket = zapfs.store.bucket_get("bucket")
    moving = {MIGRATION_CONFIG: MovingBucket("spring", "there", "there", zapfs.now_ms).document()}
    zapfs.store.bucket_amend(bucket.bucket_id, lambda old: replace(old, configs={**old.configs, **moving}))
    with pytest.raises(S3Error, match="migrate finish spring"):
        sites.settings.put(zapfs.call(), BucketRef("bucket", ""), lambda: bucket.configs["replication"])
    zapfs.put(b"k", b"data")
    sites.work()
    assert (sites.remote.bodies(), "migrate finish spring" in sites.status.status("bucket")[0].error) == ([], True)
    zapfs.store.bucket_amend(bucket.bucket_id, lambda old: replace(old, configs=bucket.configs))
    recover(sites)
    assert sites.remote.bodies() == [b"data"]


def test_an_upload_that_vanished_at_the_destination_is_started_again(sites):
    sites.remote.errors["complete_multipart_upload"] = lambda **_: RemoteRefusal("NoSuchUpload", 404, "")
    sites.tiers.put_parts([b"data"])
    sites.work(1)
    assert sites.statuses() == ["PENDING"]
    recover(sites)
    assert (sites.statuses(), sites.remote.bodies()) == (["COMPLETED"], [b"data"])
