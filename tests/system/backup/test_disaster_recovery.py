"""A busy cluster is backed up to MinIO, rehearsed, destroyed, and restored with the manual and the recovery file."""

import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import count
from types import SimpleNamespace

import pytest
from botocore.config import Config

from app.backup.rules.manifests import decode_document, encode_document
from app.backup.stores.heartbeat import HEARTBEAT_FILE
from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import BUCKET, put, read_everything, server_at, store_every_kind, zapfs, zapfs_json
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.shell import Shell
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials
from tests.system.recovery_page import SCENARIOS, run_line

SNAPSHOT = "s3://plain--before-s3alias/deleted"
READER = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{BUCKET}/inline"}],
}


def body_of(number):
    return b"%08d" % number * (3_000 if number % 2 else 10)


@contextmanager
def under_load(client):
    """Writes numbered objects and overwrites one key. Any failed request fails the test."""
    done = threading.Event()

    def write():
        for number in count():
            for key in (f"{number:08}", "latest"):
                client.put_object(Bucket="load", Key=key, Body=body_of(number))
            assert client.get_object(Bucket="load", Key="latest")["Body"].read() == body_of(number)
            if done.wait(0.05):
                return

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writing.result()


def fill(cluster, minio, root):
    def manager(*words):
        return cluster.json("admin", *words, node="manager-1")

    (root / "secret").write_text(ROOT_KEYS.secret_key)
    (root / "reader.json").write_text(json.dumps(READER))
    keys = "--access-key", ROOT_KEYS.access_key, "--secret-key-file", root / "secret"
    manager("remote", "add", "far", minio.endpoint, *keys)
    manager("kms", "create", "--key-id", "invoices")
    manager("cluster", "profile", "ONEZONE_IA", "1")
    cluster.run("admin", "tier", "add", "COLD", "--remote", "far", "--bucket", "cold")
    manager("user", "create", "reader")
    manager("user", "put-policy", "reader", "one", root / "reader.json")
    reader = manager("key", "create", "reader")
    objects, complete_upload = store_every_kind(client := cluster.client())
    put(client, objects, "tiered", os.urandom(200_000), StorageClass="COLD")
    put(client, objects, "invoice", os.urandom(50_000), ServerSideEncryption="aws:kms", SSEKMSKeyId="invoices")
    manager("kms", "rotate", "invoices")
    for name in ("plain", "load", "locked"):
        client.create_bucket(Bucket=name, ObjectLockEnabledForBucket=name == "locked")
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
    locked = client.put_object(Bucket="locked", Key="contract", Body=b"signed", **lock)["VersionId"]
    client.put_object(Bucket="plain", Key="deleted", Body=b"held" * 10_000)
    cluster.run("admin", "snapshot", "create", "plain", "before")
    client.delete_object(Bucket="plain", Key="deleted")
    wait_until(lambda: cluster.json("admin", "tier", "show", "COLD")["objects"], 120)
    return SimpleNamespace(
        objects=objects,
        complete_upload=complete_upload,
        locked=locked,
        reader=Credentials(reader["access_key"], reader["secret_key"]),
        root=Credentials(cluster.plan.access_key, cluster.plan.secret_key),
    )


def check_with_aws_cli(stored, endpoint, root_keys, home):
    home.mkdir()
    aws, reader = (
        Shell(SimpleNamespace(endpoint=endpoint, credentials=keys, s3_port=0), home).aws
        for keys in (root_keys, stored.reader)
    )
    versions = json.loads(aws("s3api", "list-object-versions", "--bucket", BUCKET))["Versions"]
    assert {(each["Key"], each["VersionId"]) for each in versions} == set(stored.objects)
    for (key, version), data in stored.objects.items():
        aws("s3api", "get-object", "--bucket", BUCKET, "--key", key, f"--version-id={version}", "got")
        assert (home / "got").read_bytes() == data, key
    assert aws("s3", "cp", SNAPSHOT, "-") == "held" * 10_000
    with pytest.raises(AssertionError, match="AccessDenied"):
        aws("s3api", "delete-object", "--bucket", "locked", "--key", "contract", f"--version-id={stored.locked}")
    assert reader("s3", "cp", f"s3://{BUCKET}/inline", "-") == "new"
    with pytest.raises(AssertionError, match="AccessDenied"):
        reader("s3api", "get-object", "--bucket", BUCKET, "--key", "one", "got")
    aws("s3", "sync", "s3://load", "load")
    *numbered, latest = (path.read_bytes() for path in sorted((home / "load").iterdir()))
    assert numbered == [body_of(number) for number in range(len(numbered))]
    assert latest in numbered[-2:], "the backup is of one instant"


def rehearse(stored, root):
    """Restore as a server, delete every version there, and collect the garbage."""
    drill = server_at(root, "drill", 0, "--gc-grace-s", "1")
    zapfs(drill, "backup", "restore", "--recovery-file", root / "recovery.toml")
    with drill:
        zapfs(drill, "admin", "gc", "resume")
        before = zapfs_json(drill, "admin", "gc", "status")["chunks"]["bytes_live"]
        for key, version in stored.objects:
            drill.client().delete_object(Bucket=BUCKET, Key=key, VersionId=version)

        def is_collected():
            zapfs(drill, "admin", "gc", "run")
            return zapfs_json(drill, "admin", "gc", "status")["chunks"]["bytes_live"] < before - 9_000_000

        wait_until(is_collected, 120)
        assert "isolated" in zapfs(drill, "backup", "create", "remote:far/backups", code=1).stderr


def backdate_heartbeat(client):
    """Otherwise the promotion would wait for it to expire."""
    heartbeat = decode_document(client.get_object(Bucket="backups", Key=HEARTBEAT_FILE)["Body"].read())
    heartbeat["written_ms"] -= 3_600_000
    client.put_object(Bucket="backups", Key=HEARTBEAT_FILE, Body=encode_document(heartbeat))


@pytest.mark.cluster
@pytest.mark.timeout(1_200)
def test_destroyed_cluster_is_restored_as_a_cluster_and_as_a_server(tmp_path):
    with MinioServer(tmp_path / "minio") as minio:
        for name in ("backups", "cold"):
            minio.client().create_bucket(Bucket=name)
        with cluster_at(tmp_path / "original", gateways=2, hosts=2, gc_grace_s=1, gc_interval_s=1) as original:
            stored = fill(original, minio, tmp_path)
            busy = original.client("gateway-2", config=Config(retries={"total_max_attempts": 1}))
            with under_load(busy):
                wait_until(lambda: busy.list_objects_v2(Bucket="load")["KeyCount"] > 2, 60)
                original.run("backup", "create", "remote:far/backups")
                original.run("backup", "recovery-file", tmp_path / "recovery.toml", "remote:far/backups")
                rehearse(stored, tmp_path)
            assert read_everything(original) == stored.objects
            original.destroy()
        backdate_heartbeat(minio.client())

        server = server_at(tmp_path, "server", 2)
        zapfs(server, "backup", "restore", "--recovery-file", tmp_path / "recovery.toml")
        with server:
            check_with_aws_cli(stored, server.endpoint, server.credentials, tmp_path / "server-home")
            stored.complete_upload(server.client())

        with cluster_at(tmp_path / "new", buckets=["plain"]) as new:
            assert len(SCENARIOS["everything"]) <= 3
            *restoring, promoting = SCENARIOS["everything"]
            assert promoting == "zapfs backup promote"  # a pasted procedure must not confirm anything
            for line in (*restoring, f"{promoting} --allow deleted"):  # the original has a tier
                run_line(line, tmp_path, tmp_path, {"ZAPFS_CONFIG": str(new.members["gateway-1"].config)})
            check_with_aws_cli(stored, new.url("gateway-1", "s3_bind"), stored.root, tmp_path / "cluster-home")
            stored.complete_upload(new.client())
            assert not new.json("admin", "gc", "status")["safety"]["paused"]
            assert new.json("backup", "create", "remote:far/backups")["result"]["copied_chunks"] == 0
            refusal = new.run("backup", "restore", "--recovery-file", tmp_path / "recovery.toml", code=1)
            assert "has buckets or objects" in refusal.stderr
