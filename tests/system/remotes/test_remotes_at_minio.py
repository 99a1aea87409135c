"""Replication to a real MinIO, and tiers at it."""

import json

import pytest

from app.cli.admin.client import RequestRefused
from tests.chaos.sites.servers import site_of
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.server import Server
from tests.support.waiting import eventually

ENABLED = {"Status": "Enabled"}


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with MinioServer(tmp_path_factory.mktemp("minio")) as started:
        yield started


@pytest.fixture(scope="module")
def zapfs(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("zapfs") / "data", workers=1, dev=True) as started:
        yield started


@pytest.fixture(scope="module")
def site(zapfs, minio):
    made = site_of(zapfs)
    add_remote(made, minio, "minio", ROOT_KEYS.access_key, ROOT_KEYS.secret_key)
    return made


def add_remote(site, minio, name, access_key, secret_key):
    remote = {"name": name, "url": minio.endpoint, "access_key": access_key, "secret_key": secret_key}
    site.admin.request("POST", "/v1/remotes", remote)


def replicate(site, minio, bucket):
    for s3 in (site.s3, minio.client()):
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    rule = {"Prefix": "", "Destination": {"Bucket": f"arn:aws:s3:minio::{bucket}"}, **ENABLED}
    configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule]}
    site.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)


def settled(site, bucket):
    def is_idle():
        (route,) = site.admin.request("GET", f"/v1/replication?bucket={bucket}")["routes"]
        assert not route["failed"], route
        return not route["waiting"] and not route["resyncing"]

    return eventually(is_idle)


def test_encryption_headers_and_a_cleared_retention_reach_the_replica(site, minio):
    replicate(site, minio, "attributes")
    place, there = {"Bucket": "attributes", "Key": "k"}, minio.client()
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": "2099-01-01T00:00:00Z"}
    headers = {"ContentDisposition": 'attachment; filename="Größe.txt"', "Expires": "2099-01-01T00:00:00Z"}
    site.s3.put_object(**place, Body=b"data", ServerSideEncryption="AES256", **lock, **headers)
    assert settled(site, "attributes")
    names = ("ContentDisposition", "ExpiresString", "ServerSideEncryption", "ObjectLockMode")
    assert [there.head_object(**place)[name] for name in names] == [
        site.s3.head_object(**place)[name] for name in names
    ]
    site.s3.put_object_retention(**place, Retention={}, BypassGovernanceRetention=True)
    assert settled(site, "attributes")
    assert "ObjectLockMode" not in there.head_object(**place)


def test_a_resync_keeps_the_newest_version_current_and_restores_a_lost_marker(site, minio):
    replicate(site, minio, "resync")
    there = minio.client()
    for key in ("back", "gone"):
        site.s3.put_object(Bucket="resync", Key=key, Body=b"old")
        site.s3.delete_object(Bucket="resync", Key=key)
    site.s3.put_object(Bucket="resync", Key="back", Body=b"new")
    assert settled(site, "resync")
    (marker,) = there.list_object_versions(Bucket="resync", Prefix="gone")["DeleteMarkers"]
    there.delete_object(Bucket="resync", Key="gone", VersionId=marker["VersionId"])
    for _ in range(2):
        site.admin.request("POST", "/v1/replication/resync/resync", {})
        assert settled(site, "resync")
    listed = there.list_object_versions(Bucket="resync")
    assert (len(listed["Versions"]), len(listed["DeleteMarkers"])) == (3, 2)
    assert [each["Key"] for each in there.list_objects_v2(Bucket="resync")["Contents"]] == ["back"]
    assert there.get_object(Bucket="resync", Key="back")["Body"].read() == b"new"


def test_a_tier_that_keeps_names_takes_keys_that_minio_rejects(site, minio):
    minio.client().create_bucket(Bucket="named")
    minio.client().put_bucket_versioning(Bucket="named", VersioningConfiguration=ENABLED)
    tier = {"storage_class": "NAMED", "remote": "minio", "bucket": "named", "keeps_names": True}
    site.admin.request("POST", "/v1/tiers", tier)
    site.s3.create_bucket(Bucket="odd")
    keys = ["dir/", "x//y", "plain", "n" * 300]
    for key in keys:
        site.s3.put_object(Bucket="odd", Key=key, Body=key.encode(), StorageClass="NAMED")
    assert eventually(lambda: not site.admin.request("GET", "/v1/tiers/NAMED")["waiting"])
    shown = site.admin.request("GET", "/v1/tiers/NAMED")
    assert (shown["objects"], shown["unused"], shown["error"]) == (4, 0, "")
    assert [site.s3.get_object(Bucket="odd", Key=key)["Body"].read().decode() for key in keys] == keys


def test_a_key_that_cannot_read_releases_no_data_and_the_status_says_why(zapfs, site, minio):
    statement = {"Effect": "Allow", "Action": ["s3:PutObject", "s3:DeleteObject"], "Resource": ["arn:aws:s3:::*"]}
    (minio.directory / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    minio.mc("admin", "user", "add", ALIAS, "writer", "writer-secret")
    minio.mc("admin", "policy", "create", ALIAS, "no-reads", "policy.json")
    minio.mc("admin", "policy", "attach", ALIAS, "no-reads", "--user", "writer")
    minio.client().create_bucket(Bucket="write-only")
    add_remote(site, minio, "writer", "writer", "writer-secret")
    tier = {"storage_class": "BLIND", "remote": "writer", "bucket": "write-only"}
    with pytest.raises(RequestRefused, match="s3:GetObject"):
        site.admin.request("POST", "/v1/tiers", tier)
    site.admin.request("POST", "/v1/tiers", tier | {"untried": True})
    site.s3.create_bucket(Bucket="kept")
    site.s3.put_object(Bucket="kept", Key="k", Body=b"data", StorageClass="BLIND")
    assert eventually(lambda: "kept/k" in site.admin.request("GET", "/v1/tiers/BLIND")["error"])
    assert site.s3.get_object(Bucket="kept", Key="k")["Body"].read() == b"data"
    (task,) = (task for task in site.admin.request("GET", "/v1/work")["tasks"] if task["name"] == "tiers")
    assert "AccessDenied" in task["last_error"]
    assert eventually(lambda: 'zapfs_task_failures_total{task="tiers"} 0.0' not in zapfs.admin_get("/metrics")[1])
