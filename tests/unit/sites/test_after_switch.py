"""The snapshots of a former follower do not restrict its clients."""

import re

import pytest

from app.core.cluster import Limits, Scope, SetLimits
from app.core.snapshot_rules import alias_of
from tests.support.in_process_server import noise
from tests.support.sites.s3_view import bucket_names, error_code

DAY_S = 86_400


def replace_twice(pair) -> None:
    for seed in range(3):
        pair.primary.ok("PUT", "/bucket/k", noise(4_000, seed))
        pair.later(1_000)
        pair.drain()


@pytest.mark.parametrize("scope", [Scope("bucket", "bucket"), Scope("account", "root")])
def test_the_snapshots_of_a_follower_count_towards_no_quota(pair, scope):
    pair.primary.submit(SetLimits, scope, Limits(bytes=10_000))
    replace_twice(pair)
    pair.switch()
    primary = pair.primary
    assert primary.store.bucket_usage(primary.store.bucket_get("bucket").bucket_id).snapshot_bytes >= 8_000
    primary.ok("PUT", "/bucket/more", noise(5_000))
    assert error_code(primary.send("PUT", "/bucket/too-much", noise(2_000))) == "QuotaExceeded"


def test_other_snapshots_count_again_once_those_of_the_follower_have_expired(pair):
    pair.primary.submit(SetLimits, Scope("bucket", "bucket"), Limits(bytes=10_000))
    replace_twice(pair)
    pair.switch()
    primary = pair.primary
    primary.snapshots.create(primary.store.bucket_get("bucket"), "manual")
    primary.ok("PUT", "/bucket/k", noise(4_000, 9))
    pair.later(3 * DAY_S)
    primary.collect_garbage()
    assert b"Snapshots hold 4000 bytes" in primary.send("PUT", "/bucket/more", noise(3_000)).body


def test_an_emptied_bucket_is_deleted_and_its_snapshots_stay_for_two_days(pair):
    replace_twice(pair)
    pair.switch()
    primary = pair.primary
    assert error_code(primary.send("DELETE", "/bucket")) == "BucketNotEmpty"
    primary.ok("DELETE", "/bucket/k")
    primary.ok("DELETE", "/bucket")
    assert bucket_names(primary) == []
    (kept,) = primary.buckets()
    alias = alias_of(primary.snapshots.of_bucket(kept)[0])
    pair.drain()
    pair.assert_same()
    primary.ok("PUT", "/bucket")
    primary.keep_up()
    assert primary.ok("GET", f"/{alias}/k").body == b"first"
    pair.later(3 * DAY_S)
    primary.collect_garbage()
    primary.keep_up()
    assert [bucket.name for bucket in primary.buckets()] == ["bucket"]


@pytest.mark.parametrize("is_seen", [True, False], ids=["before", "during the request"])
def test_another_snapshot_still_prevents_the_deletion(pair, monkeypatch, is_seen):
    replace_twice(pair)
    pair.switch()
    primary = pair.primary
    bucket = primary.store.bucket_get("bucket")
    protective = primary.snapshots.of_bucket(bucket)
    primary.snapshots.create(bucket, "manual")
    primary.ok("DELETE", "/bucket/k")
    if not is_seen:
        monkeypatch.setattr(primary.store, "snapshots_list", lambda _: protective)
    assert b"has snapshots" in primary.send("DELETE", "/bucket").body


def test_clients_of_a_follower_abort_their_own_uploads_but_not_those_of_the_copier(pair):
    def upload_ids(reply) -> list[str]:
        return re.findall("<UploadId>(.*?)<", reply.body.decode())

    def abort_all(_: str) -> None:
        for each in upload_ids(pair.follower.ok("GET", "/bucket?uploads")):
            errors.add(error_code(pair.follower.send("DELETE", f"/bucket/k?uploadId={each}")))

    pair.primary.ok("POST", "/bucket/k?uploads")
    pair.switch()
    pair.primary.ok("PUT", "/bucket/k", noise(30_000), {"x-amz-write-offset-bytes": "5"})
    errors: set[str] = set()
    pair.network.before = abort_all
    pair.drain()
    assert errors == {"", "ReadOnlySite"}
    pair.assert_same()
