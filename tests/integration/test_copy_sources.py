"""The source of a copy as SDKs write it: blanks as %20 or a plus, slashes escaped or not, a slash in front or none."""

import pytest

from tests.support.server import Server

KEY = "dir/my file+1 ü.txt"
WRITTEN = {
    "Python": "{b}/dir/my%20file%2B1%20%C3%BC.txt",
    "Java 1, .NET": "/{b}/dir/my%20file%2B1%20%C3%BC.txt",
    "Java's URLEncoder, Go's QueryEscape": "{b}%2Fdir%2Fmy+file%2B1+%C3%BC.txt",
    "JavaScript's encodeURIComponent": "%2F{b}%2Fdir%2Fmy%20file%2B1%20%C3%BC.txt",
    "blanks as they are": "{b}/dir/my file%2B1 %C3%BC.txt",
}
TAKEN_APART = ("CopyObject", "UploadPartCopy")


@pytest.mark.parametrize("operation", TAKEN_APART)
@pytest.mark.parametrize("written", WRITTEN.values(), ids=WRITTEN)
def test_a_copy_source_is_decoded_as_a_form_is(server: Server, bucket: str, written: str, operation: str) -> None:
    s3, raw = server.client(), server.raw()
    s3.put_object(Bucket=bucket, Key=KEY, Body=b"meant")
    s3.put_object(Bucket=bucket, Key=KEY.replace("+", " "), Body=b"blanks")
    s3.put_object(Bucket=bucket, Key=KEY.replace(" ", "+"), Body=b"pluses")
    source = {"x-amz-copy-source": written.format(b=bucket)}
    if operation == "CopyObject":
        assert raw.call("PUT", f"/{bucket}/copy", headers=source).status == 200
    else:
        upload = {"Bucket": bucket, "Key": "copy"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        copied = raw.call("PUT", f"/{bucket}/copy?partNumber=1&uploadId={upload['UploadId']}", headers=source)
        etag = copied.body.partition(b"<ETag>")[2].partition(b"</ETag>")[0].replace(b"&quot;", b'"').decode()
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"meant"


def test_a_version_is_named_behind_the_escaped_key(server: Server, bucket: str) -> None:
    s3, raw = server.client(), server.raw()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    old = s3.put_object(Bucket=bucket, Key="a b", Body=b"old")["VersionId"]
    s3.put_object(Bucket=bucket, Key="a b", Body=b"new")
    copied = raw.call("PUT", f"/{bucket}/c", headers={"x-amz-copy-source": f"{bucket}/a+b?versionId={old}"})
    assert copied.headers["x-amz-copy-source-version-id"] == old
    assert s3.get_object(Bucket=bucket, Key="c")["Body"].read() == b"old"


def test_the_source_of_a_rename_is_written_the_same_way(server: Server, bucket: str) -> None:
    s3, raw = server.client(), server.raw()
    s3.put_object(Bucket=bucket, Key="a b+c", Body=b"moved")
    assert raw.call("PUT", f"/{bucket}/d?renameObject", headers={"x-amz-rename-source": "a+b%2Bc"}).status == 200
    assert s3.get_object(Bucket=bucket, Key="d")["Body"].read() == b"moved"


@pytest.mark.parametrize("escaped", [True, False])
def test_an_access_point_is_refused_by_name(server: Server, bucket: str, escaped: bool) -> None:
    arn = "arn:aws:s3:us-east-1:123456789012:accesspoint/point/object/key"
    source = arn.replace(":", "%3A").replace("/", "%2F") if escaped else arn
    refused = server.raw().call("PUT", f"/{bucket}/copy", headers={"x-amz-copy-source": source})
    assert (refused.status, refused.code) == (501, "NotImplemented")
    assert b"access point" in refused.body
