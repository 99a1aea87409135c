"""Conditional requests over the wire, where the store has a say beside the rule: markers, copies, many deletes."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.payloads import code_of
from tests.support.refusals import refusal
from tests.support.server import Server


def versioned(s3: Any, bucket: str) -> str:
    """The bucket, with versioning."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def test_not_modified_response_includes_cache_lifetime(server: Server, s3: Any, bucket: str) -> None:
    etag = s3.put_object(Bucket=bucket, Key="k", CacheControl="max-age=60", ContentType="text/plain")["ETag"]
    response = server.raw().call("GET", f"/{bucket}/k?response-expires=never", headers={"if-none-match": etag})
    assert (response.status, response.headers["cache-control"], response.headers["expires"]) == (
        304,
        "max-age=60",
        "never",
    )
    assert "content-type" not in response.headers


def test_future_date_condition_is_ignored(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k")
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    s3.get_object(Bucket=bucket, Key="k", IfModifiedSince=tomorrow)
    s3.head_object(Bucket=bucket, Key="k", IfModifiedSince=tomorrow)
    source = f"{bucket}/k"
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=source, CopySourceIfModifiedSince=tomorrow)


@pytest.mark.parametrize("etag", ["*", '"0123"'])
def test_conditional_delete_of_missing_key_is_404(s3: Any, bucket: str, etag: str) -> None:
    absent = {"Bucket": bucket, "Key": "k", "IfMatch": etag}
    for _ in ("without versions", "with versions"):
        with pytest.raises(ClientError) as caught:
            s3.delete_object(**absent)
        assert code_of(caught) == ("NoSuchKey", 404)
        versioned(s3, bucket)
    assert "DeleteMarkers" not in s3.list_object_versions(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="k")
    s3.delete_object(Bucket=bucket, Key="k")
    with pytest.raises(ClientError) as caught:
        s3.delete_object(**absent)
    assert code_of(caught) == ("NoSuchKey", 404)
    assert len(s3.list_object_versions(Bucket=bucket)["DeleteMarkers"]) == 1


def test_each_of_many_deletes_has_its_own_condition(s3: Any, bucket: str) -> None:
    etag = s3.put_object(Bucket=bucket, Key="a")["ETag"]
    s3.put_object(Bucket=bucket, Key="b")
    named = [("a", etag), ("b", '"0123"'), ("c", etag), ("d", "*")]
    entries = [{"Key": key, "ETag": wanted} for key, wanted in named]
    found = s3.delete_objects(Bucket=bucket, Delete={"Objects": [*entries, {"Key": "e"}]})
    assert [one["Key"] for one in found["Deleted"]] == ["a", "e"]
    refused = {one["Key"]: one["Code"] for one in found["Errors"]}
    assert refused == {"b": "PreconditionFailed", "c": "NoSuchKey", "d": "NoSuchKey"}


@pytest.mark.parametrize("condition", [{"IfNoneMatch": '"0123"'}, {"IfMatch": "*"}])
def test_unsupported_write_condition_is_501(s3: Any, bucket: str, condition: dict[str, str]) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    upload = {"Bucket": bucket, "Key": "k", "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    for write, arguments in (
        (s3.put_object, {"Bucket": bucket, "Key": "k"}),
        (s3.copy_object, {"Bucket": bucket, "Key": "k", "CopySource": f"{bucket}/k"}),
        (s3.complete_multipart_upload, upload | {"MultipartUpload": {"Parts": [part]}}),
    ):
        with pytest.raises(ClientError) as caught:
            write(**arguments, **condition)
        assert code_of(caught) == ("NotImplemented", 501)
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"kept"


class Upload:
    """One part, sent; to be completed under a condition."""

    def __init__(self, s3: Any, bucket: str) -> None:
        self._s3 = s3
        self._named = {"Bucket": bucket, "Key": "k"}
        self._named |= {"UploadId": s3.create_multipart_upload(**self._named)["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**self._named, PartNumber=1, Body=b"x")["ETag"]}
        self._parts = {"Parts": [part]}

    def completed(self, **condition: str) -> str:
        """ "" when it was, else the code of the refusal."""
        asked = {**self._named, "MultipartUpload": self._parts, **condition}
        return refusal(self._s3.complete_multipart_upload, **asked)


@pytest.mark.parametrize("with_versions", [False, True])
def test_upload_conflicts_with_changes_since_its_creation(s3: Any, bucket: str, with_versions: bool) -> None:
    if with_versions:
        versioned(s3, bucket)
    at = {"Bucket": bucket, "Key": "k"}
    upload = Upload(s3, bucket)
    etag = s3.put_object(**at)["ETag"]
    assert upload.completed(IfNoneMatch="*") == "PreconditionFailed"
    assert upload.completed(IfMatch=etag) == "ConditionalRequestConflict"
    s3.delete_object(**at)
    assert upload.completed(IfNoneMatch="*") == "ConditionalRequestConflict"
    assert upload.completed(IfMatch=etag) == "NoSuchKey"
    assert Upload(s3, bucket).completed(IfNoneMatch="*") == ""
    assert Upload(s3, bucket).completed(IfMatch=s3.head_object(**at)["ETag"]) == ""
    assert upload.completed() == ""
