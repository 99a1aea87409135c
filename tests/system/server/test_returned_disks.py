"""Disks that return with their data, and the conversion of objects, on a server and in a cluster."""

import json
import os
from datetime import UTC, datetime, timedelta

import pytest

from app.adapters.standby.inspection import read_only
from app.cli.serve.local_cluster import ClusterSize
from app.core.limits import PART_BYTES_MIN
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.chaos.replication import client_of
from tests.support.disk_server import read, server_with
from tests.support.waiting import wait_until


def upload(s3, **options):
    s3.create_bucket(Bucket="data")
    bodies = {str(number): os.urandom(70_000) for number in range(30)}
    for key, body in bodies.items():
        s3.put_object(Bucket="data", Key=key, Body=body, **options)
    return bodies


def test_replaced_disk_gives_its_objects_back(tmp_path):
    with server_with(tmp_path, "a", "b", "c") as server:
        server.admin("cluster", "profile", "ONEZONE_IA", "1")
        bodies = upload(server.client(), StorageClass="ONEZONE_IA")
        server.admin("cluster", "repair", "--pause")  # the old disk stays in the layout
        server.stop()
        (tmp_path / "b").rename(tmp_path / "old")
        (tmp_path / "b").mkdir()
        server.start()
        server.admin("disk", "replace", str(tmp_path / "b"), "--lost")
        server.admin("disk", "add", str(tmp_path / "old"))
        assert read(server, "data", bodies) == bodies

        server.admin("disk", "remove", str(tmp_path / "old"))
        server.admin("cluster", "cancel-change")
        status = json.loads(server.admin("status", "--json"))
        assert (status["kept_as"], {one["state"] for one in status["disks"]}) == ("2+2", {"in"})
        assert read(server, "data", bodies) == bodies


def test_conversion_covers_every_kind_of_data_and_changes_no_metadata(tmp_path):
    with server_with(tmp_path, "a", "b", "c") as server:
        s3, name, versions = server.client(), {"Bucket": "data", "Key": "k"}, {}
        s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
        locked = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
        for options in (locked, {"ServerSideEncryption": "AES256"}, {"ServerSideEncryption": "aws:kms"}, {}):
            body = os.urandom(70_000)
            versions[s3.put_object(**name, Body=body, **options)["VersionId"]] = body
        server.admin("snapshot", "create", "data", "held")
        s3.delete_object(**name, VersionId=versions.popitem()[0])
        for is_completed in (True, False):
            target = name | {"UploadId": s3.create_multipart_upload(**name)["UploadId"]}
            pieces = {1: os.urandom(PART_BYTES_MIN), 2: os.urandom(70_000)}
            parts = [
                {"PartNumber": n, "ETag": s3.upload_part(**target, PartNumber=n, Body=pieces[n])["ETag"]}
                for n in pieces
            ]
            if is_completed:
                completed = s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})
                versions[completed["VersionId"]] = pieces[1] + pieces[2]
        s3.delete_object(**name)
        before = s3.list_object_versions(Bucket="data")["Versions"]

        server.admin("cluster", "profile", "STANDARD", "3", "--convert", "--wait")

        with read_only(tmp_path / "data/metadata/zapfs.db", is_in_use=True) as db:
            profiles = [blob_id[-1] for (blob_id,) in db.execute("SELECT blob_id FROM chunk")]
        assert (set(profiles), len(profiles) >= 8) == ({2}, True)
        assert s3.list_object_versions(Bucket="data")["Versions"] == before
        assert {one: s3.get_object(**name, VersionId=one)["Body"].read() for one in versions} == versions


@pytest.mark.cluster
def test_disk_of_a_dead_host_works_in_another_host(tmp_path):
    with ClusterUnderTest(tmp_path / "cluster", ClusterSize(managers=1, gateways=1, hosts=2, devices=1)) as cluster:
        s3 = client_of(cluster.gateways()[0][1], cluster.credentials)
        bodies = upload(s3)
        cluster.ask("PUT", "/v1/cluster/profiles/STANDARD", {"copies": 1, "convert": True})
        wait_until(lambda: cluster.status()["conversions"][0]["finished"], 60)
        assert cluster.status()["conversions"][0]["converted_bytes"] == sum(map(len, bodies.values()))

        cluster.kill("file-2")
        own, moved = (json.dumps(str(cluster.devices(name)[0])) for name in ("file-1", "file-2"))
        config = cluster.member("file-1").config
        config.write_text(config.read_text().replace(own, f"{own}, {moved}"))
        cluster.restart("file-1")
        cluster.wait_ready("file-1")
        expected = {"foreign_device", "host_down"}
        wait_until(lambda: expected <= {one["code"] for one in cluster.status()["health"]["conditions"]}, 60)
        cluster.ask("POST", "/v1/cluster/add", {"nodes": ["file-1"]})

        wait_until(lambda: cluster.status()["healed"], 120)
        assert {key: s3.get_object(Bucket="data", Key=key)["Body"].read() for key in bodies} == bodies
