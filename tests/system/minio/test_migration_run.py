"""`zapfs admin migrate run` with a real MinIO as the source."""

import json
import os

import pytest
from botocore.config import Config

from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from app.core.limits import MIB
from tests.support.minio import minio_volume
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.remotes.migrating import Operator, upload_parts
from tests.support.server import Server


def test_one_command_migrates_users_quotas_and_objects_into_existing_empty_buckets(tmp_path):
    (tmp_path / "secret").write_text(ROOT_KEYS.secret_key)
    settings = {"ZAPFS_BUCKETS": "plain,versioned,locked,empty"}
    with MinioServer(tmp_path / "minio") as minio, Server(tmp_path / "data", 1, True, environment=settings) as server:
        minio_volume.fill(minio)
        operator = Operator(server)
        s3, keys = operator.s3, ("--access-key", ROOT_KEYS.access_key, "--secret-key-file", str(tmp_path / "secret"))
        command = ("migrate", "run", "move", "--from", minio.endpoint, *keys)
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
        s3.put_bucket_lifecycle_configuration(Bucket="versioned", LifecycleConfiguration={"Rules": [rule]})
        s3.put_bucket_versioning(Bucket="empty", VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(Bucket="plain", Key="local", Body=b"")
        refused = operator.cli(*command).stderr
        assert "plain (it is not empty), versioned (it has settings that the source lacks: lifecycle)." in refused
        s3.delete_object(Bucket="plain", Key="local")
        s3.delete_bucket_lifecycle(Bucket="versioned")
        assert "--use-empty-buckets" in operator.cli("migrate", "start", "move", "--from", "move").stderr
        assert "to import: user reader" in operator.cli(*command, "--dry-run").stdout
        assert (
            operator.request("GET", "/v1/iam/users")["users"] == operator.request("GET", "/v1/limits")["limits"] == []
        )

        done = operator.cli(*command)
        assert (done.returncode, "Everything was migrated." in done.stdout) == (0, True), done
        minio.client().put_object(Bucket="plain", Key="late", Body=b"late")
        done = operator.cli(*command, "--finish", "--json", "--manager-endpoint", server.console)
        assert (done.returncode, json.loads(done.stdout)["migration"]["state"]) == (0, "finished"), done
        assert operator.read("plain", "late") == b"late"
        assert operator.request("GET", "/v1/limits/bucket/plain")["bytes"] == 1 << 30
        assert s3.get_bucket_versioning(Bucket="empty")["Status"] == "Enabled"
        for user in minio_volume.USERS.values():
            assert minio_volume.permissions(server.client(user)) == minio_volume.permissions(minio.client(user)), user
        tenant = server.create_account("tenant")
        client = AdminClient(server.console, AdminCredentials(tenant.access_key, tenant.secret_key), "us-east-1")
        with pytest.raises(RequestRefused, match="AccessDenied"):
            client.request("POST", "/v1/iam/import-remote", {"remote": "move"})


def test_objects_whose_etags_are_random_are_migrated_and_counted(tmp_path):
    minio = MinioServer(tmp_path / "minio")
    minio.arguments.insert(0, "--no-compat")
    with minio, Server(tmp_path / "data", 1, True) as server:
        old = minio.client(config=Config(request_checksum_calculation="when_required"))
        old.create_bucket(Bucket="random")
        data = {"small": b"12345", "large": os.urandom(MIB), "summed": b"summed"}
        for key, body in data.items():
            summed = {"ChecksumAlgorithm": "SHA256"} if key == "summed" else {}
            old.put_object(Bucket="random", Key=key, Body=body, **summed)
        data["parts"] = upload_parts(old, "random", "parts", {1: os.urandom(5 * MIB), 2: b"end"})
        operator = Operator(server)
        operator.add_remote("old", minio.endpoint, ROOT_KEYS)
        operator.start("random", paused=True)
        assert operator.read("random", "small") == data["small"]

        done = operator.cli("migrate", "run", "random", "--from", "old", "--finish")
        assert (done.returncode, "read twice        4 versions" in done.stdout) == (0, True), done
        for key, body in data.items():
            theirs, ours = (each.head_object(Bucket="random", Key=key)["ETag"] for each in (old, operator.s3))
            assert (ours, operator.read("random", key)) == (theirs, body)
