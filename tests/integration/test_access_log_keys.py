"""The access log names every key that a request read or deleted."""

import shlex

import urllib3

from tests.support.identity.identities import text
from tests.support.server import Server
from tests.support.waiting import wait_until


def logged(s3):
    """Bucket, operation, key, status, error and version of each line."""
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket="logs").get("Contents", ())]
    lines = b"".join(s3.get_object(Bucket="logs", Key=key)["Body"].read() for key in keys).decode().splitlines()
    return {" ".join(fields[at] for at in (1, 7, 8, 10, 11, 18)) for fields in map(shlex.split, lines)}


def test_copy_sources_and_bulk_deletions_have_their_own_lines(tmp_path):
    settings = {"ZAPFS_ACCESS_LOG_INTERVAL_S": "1", "ZAPFS_AUDIT_FILE": str(tmp_path / "a"), "ZAPFS_AUDIT_S3": "true"}
    with Server(tmp_path / "data", workers=1, dev=True, environment=settings) as server:
        s3 = server.client()
        for name in ("source", "other", "logs"):
            s3.create_bucket(Bucket=name)
        grant = {"Effect": "Allow", "Principal": {"Service": "logging.s3.amazonaws.com"}, "Action": "s3:PutObject"}
        s3.put_bucket_policy(Bucket="logs", Policy=text({**grant, "Resource": "arn:aws:s3:::logs/*"}))
        status = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": ""}}
        s3.put_bucket_logging(Bucket="source", BucketLoggingStatus=status)
        s3.put_object(Bucket="source", Key="a b", Body=b"data")
        wait_until(lambda: logged(s3))

        target = {"Bucket": "other", "Key": "copy"}
        s3.copy_object(**target, CopySource="source/a b")
        upload = s3.create_multipart_upload(**target)["UploadId"]
        s3.upload_part_copy(**target, UploadId=upload, PartNumber=1, CopySource="source/a b?versionId=null")
        urllib3.request("GET", f"{server.endpoint}/source/k?versionId=x%0Aforged", timeout=30, retries=False)
        s3.delete_objects(Bucket="source", Delete={"Objects": [{"Key": "a b"}, {"Key": "c", "VersionId": "x y"}]})
        wait_until(lambda: any("MULTI_OBJECT_DELETE" in line for line in logged(s3)))
        assert logged(s3) >= {
            "source REST.COPY.OBJECT_GET a%20b 200 - -",
            "source REST.COPY.PART_GET a%20b 200 - null",
            "source BATCH.DELETE.OBJECT a%20b 204 - -",
            "source BATCH.DELETE.OBJECT c 404 NoSuchVersion x%20y",
        }
