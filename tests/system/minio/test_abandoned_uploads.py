"""A real server reports abandoned uploads, and expires them only if its store was created in MinIO's place."""

import re

from tests.support.server import Server
from tests.support.waiting import wait_until

MINIO = {"ZAPFS_MINIO_COMPATIBILITY": "true", "ZAPFS_MINIO_UPLOAD_EXPIRY_S": "8"}


def begin(s3, key):
    upload = {"Bucket": "parts", "Key": key}
    return upload | {"UploadId": s3.create_multipart_upload(**upload)["UploadId"]}


def keys(s3):
    return [upload["Key"] for upload in s3.list_multipart_uploads(Bucket="parts").get("Uploads", [])]


def test_new_store_expires_an_abandoned_upload_but_not_an_older_one_with_a_part_in_progress(tmp_path):
    with Server(tmp_path / "data", dev=True, workers=1, environment=MINIO) as server:
        s3, raw = server.client(), server.raw()
        s3.create_bucket(Bucket="parts")
        with raw.connect() as connection:
            target = f"/parts/slow?partNumber=1&uploadId={begin(s3, 'slow')['UploadId']}"
            connection.send_head("PUT", target, raw.head("PUT", target, {"content-length": "2"}))
            connection.send(b"x")
            s3.upload_part(**begin(s3, "abandoned"), PartNumber=1, Body=b"x")
            wait_until(lambda: keys(s3) == ["slow"], describe=server.log_tail, interval_s=0.5)
            connection.send(b"x")
            assert connection.answer().status == 200
        assert "zapfs_uploads_expired_total 1.0" in server.admin_get("/metrics")[1]


def test_existing_store_reports_its_uploads_and_gets_no_expiry_from_minio_compatibility(tmp_path):
    with Server(tmp_path / "data", dev=True, workers=1) as server:
        s3 = server.client()
        s3.create_bucket(Bucket="parts")
        s3.upload_part(**begin(s3, "abandoned"), PartNumber=1, Body=bytes(2_048))
        server.stop()
        server.environment = MINIO
        server.start()
        line = r"incomplete uploads +2.0 KiB  1 in all"
        wait_until(lambda: re.search(line, server.admin("gc", "status")))
        server.client().put_object(Bucket="parts", Key="small", Body=bytes(2))
        metrics = server.admin_get("/metrics")[1]
        assert "zapfs_upload_expiry_seconds 0.0" in metrics
        assert "zapfs_space_incomplete_upload_bytes 2048.0" in metrics
        assert 'zapfs_bucket_bytes{bucket="parts"} 2050.0' in metrics
        assert 'zapfs_bucket_objects{bucket="parts"} 1.0' in metrics
