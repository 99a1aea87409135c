"""Every checksum algorithm of S3's model, through boto3: declared, computed by the SDK, in parts, copied, described."""

from typing import Any

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from app.core import checksums
from tests.support.payloads import MIB, code_of, noise
from tests.support.server import Server

ALGORITHMS = checksums.CLIENT_ALGORITHMS
NOT_BY_SDK = "MD5"  # the one boto3 does not compute by itself
DESCRIBED = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
PART = 5 * MIB


def value(algorithm: str, data: bytes) -> str:
    return checksums.encode(checksums.digest(algorithm, data))


def given(algorithm: str, data: bytes) -> dict[str, str]:
    """The boto3 arguments for the checksum of these bytes."""
    return {f"Checksum{algorithm}": value(algorithm, data)}


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_declared_checksum_is_stored_and_returned(s3: Any, bucket: str, algorithm: str) -> None:
    data = noise(100_000, 3)
    put = s3.put_object(Bucket=bucket, Key="k", Body=data, **given(algorithm, data))
    expected = value(algorithm, data)
    got = s3.get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")
    described = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=DESCRIBED)
    tag = f"Checksum{algorithm}"
    assert [put[tag], got[tag], described["Checksum"][tag]] == [expected] * 3
    assert described["Checksum"]["ChecksumType"] == "FULL_OBJECT"
    assert got["Body"].read() == data
    (listed,) = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert listed["ChecksumAlgorithm"] == [algorithm]
    assert listed["ChecksumType"] == "FULL_OBJECT"


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_wrong_checksum_leaves_nothing(s3: Any, bucket: str, algorithm: str) -> None:
    with pytest.raises(ClientError) as error:
        s3.put_object(Bucket=bucket, Key="k", Body=b"sent", **given(algorithm, b"meant"))
    assert code_of(error) == ("BadDigest", 400)
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)


@pytest.mark.parametrize("algorithm", [name for name in ALGORITHMS if name != NOT_BY_SDK])
def test_sdk_checksum_matches_server_checksum(s3: Any, bucket: str, algorithm: str) -> None:
    data = noise(70_000, 4)
    put = s3.put_object(Bucket=bucket, Key="k", Body=data, ChecksumAlgorithm=algorithm)
    assert put[f"Checksum{algorithm}"] == value(algorithm, data)
    assert s3.get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")["Body"].read() == data


KINDS = [(name, "COMPOSITE") for name in ALGORITHMS if name != "CRC64NVME"]
KINDS += [(name, "FULL_OBJECT") for name in ("CRC32", "CRC32C", "CRC64NVME")]


@pytest.mark.parametrize(("algorithm", "kind"), KINDS)
def test_all_responses_report_same_part_checksums(s3: Any, bucket: str, algorithm: str, kind: str) -> None:
    pieces = [noise(PART, 5), noise(1_000, 6)]
    begun = s3.create_multipart_upload(
        Bucket=bucket, Key="m", ChecksumAlgorithm=algorithm, ChecksumType=kind, StorageClass="STANDARD"
    )
    assert (begun["ChecksumAlgorithm"], begun["ChecksumType"]) == (algorithm, kind)
    upload = {"Bucket": bucket, "Key": "m", "UploadId": begun["UploadId"]}
    tag, parts = f"Checksum{algorithm}", []
    for number, data in enumerate(pieces, 1):
        part = s3.upload_part(**upload, PartNumber=number, Body=data, **given(algorithm, data))
        parts.append({"PartNumber": number, "ETag": part["ETag"], tag: part[tag]})
    of_parts = [value(algorithm, data) for data in pieces]
    assert [part[tag] for part in parts] == of_parts
    listed = s3.list_parts(**upload)
    assert (listed["ChecksumAlgorithm"], listed["ChecksumType"]) == (algorithm, kind)
    assert [part[tag] for part in listed["Parts"]] == of_parts
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    digests = [checksums.digest(algorithm, data) for data in pieces]
    whole = value(algorithm, b"".join(pieces))
    expected = whole if kind == "FULL_OBJECT" else checksums.composite(algorithm, digests)
    head = s3.head_object(Bucket=bucket, Key="m", ChecksumMode="ENABLED")
    assert [(one[tag], one["ChecksumType"]) for one in (done, head)] == [(expected, kind)] * 2
    described = s3.get_object_attributes(Bucket=bucket, Key="m", ObjectAttributes=DESCRIBED)
    assert described["Checksum"] == {tag: expected.removesuffix("-2"), "ChecksumType": kind}
    assert [part[tag] for part in described["ObjectParts"]["Parts"]] == of_parts
    one = s3.head_object(Bucket=bucket, Key="m", PartNumber=2, ChecksumMode="ENABLED")
    assert (one[tag], one["PartsCount"]) == (of_parts[1], 2)
    copied = s3.copy_object(Bucket=bucket, Key="c", CopySource=f"{bucket}/m")["CopyObjectResult"]
    assert (copied[tag], copied["ChecksumType"]) == (whole, "FULL_OBJECT")


def test_a_composite_upload_is_completed_with_the_checksums_of_its_parts(s3: Any, bucket: str) -> None:
    upload = {"Bucket": bucket, "Key": "m"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ChecksumAlgorithm="SHA256")["UploadId"]
    part = s3.upload_part(**upload, PartNumber=1, Body=b"x", ChecksumAlgorithm="SHA256")
    entry = {"PartNumber": 1, "ETag": part["ETag"]}
    with pytest.raises(ClientError, match="It was missing for part 1") as error:
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [entry]})
    assert code_of(error) == ("InvalidRequest", 400)
    entry["ChecksumSHA256"] = part["ChecksumSHA256"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [entry]})


def test_upload_without_checksum_gets_crc64nvme(server: Server, s3: Any, bucket: str) -> None:
    plain = server.client(config=Config(request_checksum_calculation="when_required"))
    data = noise(30_000, 8)
    expected = (value("CRC64NVME", data), "FULL_OBJECT")

    def checksum_of(key: str) -> tuple[str, str]:
        head = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
        return head["ChecksumCRC64NVME"], head["ChecksumType"]

    put = plain.put_object(Bucket=bucket, Key="put", Body=data)
    assert (put["ChecksumCRC64NVME"], put["ChecksumType"]) == checksum_of("put") == expected
    plain.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/put")
    assert checksum_of("copy") == expected
    for client in (plain, s3):  # the SDK sends a CRC32 with each part by default
        upload = {"Bucket": bucket, "Key": "m"}
        upload["UploadId"] = client.create_multipart_upload(**upload)["UploadId"]
        part = client.upload_part(**upload, PartNumber=1, Body=data)
        assert "ChecksumCRC64NVME" not in part
        assert [each.keys() & {"ChecksumCRC32"} for each in client.list_parts(**upload)["Parts"]] == [set()]
        entry = {"PartNumber": 1, "ETag": part["ETag"]}
        done = client.complete_multipart_upload(**upload, MultipartUpload={"Parts": [entry]})
        assert (done["ChecksumCRC64NVME"], done["ChecksumType"]) == checksum_of("m") == expected


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_copy_is_given_the_checksum_it_asks_for(s3: Any, bucket: str, algorithm: str) -> None:
    data = noise(30_000, 7)
    s3.put_object(Bucket=bucket, Key="k", Body=data, ChecksumCRC32=value("CRC32", data))
    copied = s3.copy_object(
        Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "k"}, ChecksumAlgorithm=algorithm
    )
    assert copied["CopyObjectResult"][f"Checksum{algorithm}"] == value(algorithm, data)
    got = s3.head_object(Bucket=bucket, Key="c", ChecksumMode="ENABLED")
    assert got[f"Checksum{algorithm}"] == value(algorithm, data)


@pytest.mark.parametrize("algorithm", [name for name in ALGORITHMS if not name.startswith("CRC")])
def test_only_crcs_of_parts_can_be_combined(s3: Any, bucket: str, algorithm: str) -> None:
    with pytest.raises(ClientError) as error:
        s3.create_multipart_upload(Bucket=bucket, Key="m", ChecksumAlgorithm=algorithm, ChecksumType="FULL_OBJECT")
    assert code_of(error) == ("InvalidRequest", 400)
