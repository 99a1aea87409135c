"""Listing, restoring and repairing objects from backups, and restore drills, with real processes."""

import os
from pathlib import Path

import pytest

from app.adapters.metadata import mysql
from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import (
    BUCKET,
    flip_bit,
    read_everything,
    server_at,
    store_every_kind,
    zapfs,
    zapfs_json,
)
from tests.support.waiting import wait_until


def delete_bucket(client, objects):
    for key, version in objects:
        client.delete_object(Bucket=BUCKET, Key=key, VersionId=version)
    for upload in client.list_multipart_uploads(Bucket=BUCKET)["Uploads"]:
        client.abort_multipart_upload(Bucket=BUCKET, Key=upload["Key"], UploadId=upload["UploadId"])
    client.delete_bucket(Bucket=BUCKET)


def test_server_restores_a_deleted_bucket_and_passes_a_drill(tmp_path):
    destination = tmp_path / "backups"
    with server_at(tmp_path, "server") as server:
        objects, _ = store_every_kind(client := server.client())
        zapfs(server, "backup", "create", destination)
        delete_bucket(client, objects)
        listed = zapfs_json(server, "backup", "list", destination, "--bucket", BUCKET, "--versions")["objects"]
        assert {(each["key"], each["version_id"]) for each in listed} == set(objects)
        assert BUCKET in zapfs(server, "backup", "list", destination, "--buckets").stdout
        zapfs(server, "backup", "restore", destination, "--bucket", "", code=2)
        done = zapfs(server, "backup", "restore", destination, "--bucket", BUCKET, "--versions")
        assert "was created private" in done.stdout
        assert read_everything(server) == objects
        assert f"{len(objects)} objects" in zapfs(server, "backup", "drill", destination).stdout
        status = zapfs_json(server, "backup", "status")
        assert (status["protected"], status["protected_at"]) == ("everything", str(destination))
        assert status["restored_ms"] > status["protected_ms"]


@pytest.mark.cluster
@pytest.mark.timeout(600)
def test_gateway_restores_and_repairs_a_locked_version_in_mariadb(tmp_path):
    destination = tmp_path / "backups"
    with cluster_at(tmp_path / "cluster") as cluster:
        objects, _ = store_every_kind(client := cluster.client())
        client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        data, named = os.urandom(900), {"Bucket": "locked", "Key": "record"}
        named["VersionId"] = client.put_object(**named, Body=data, ObjectLockLegalHoldStatus="ON")["VersionId"]
        client.put_object(Bucket="locked", Key="large", Body=(large := os.urandom(300_000)))
        cluster.run("backup", "create", destination)
        delete_bucket(client, objects)
        cluster.run("backup", "restore", destination, "--bucket", BUCKET, "--versions")
        assert read_everything(cluster) == objects

        with mysql.cursor(mysql.parse_mysql_url(cluster.members["gateway-1"].settings["metadata_url"])) as cursor:
            assert cursor.execute("UPDATE content SET inline = REVERSE(inline) WHERE LENGTH(inline) = 900") == 1
        with pytest.raises(client.exceptions.ClientError):
            client.get_object(**named)

        def codes():
            return str(cluster.admin().request("GET", "/v1/health"))

        wait_until(lambda: "zapfs backup restore --repair" in codes(), 120, describe=codes)
        assert cluster.json("backup", "restore", destination, "--repair")["counts"] == {"repaired": 1}
        assert client.get_object(**named)["Body"].read() == data
        for file in filter(Path.is_file, (tmp_path / "cluster").glob("devices/**/*")):
            with file.open("rb") as opened:
                if (offset := opened.read(64 << 20).find(large[500:540])) >= 0:
                    flip_bit(file, offset)
        job = cluster.json("backup", "restore", destination, "--repair", "--bucket", "locked")
        assert job["counts"] == {"repaired": 1, "unchanged": 1}
        assert client.get_object(Bucket="locked", Key="large")["Body"].read() == large
        cluster.run("backup", "drill", destination)
        wait_until(lambda: "objects_unreadable" not in codes(), 120, describe=codes)
