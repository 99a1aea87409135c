"""`zapfs admin migrate run` with a real MinIO as the source."""

import json

import pytest

from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from tests.support.minio import minio_volume
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.remotes.migrating import Operator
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
