"""Fills a real MinIO server with one of everything that a takeover must carry over, and describes its contents."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Any

from botocore.exceptions import ClientError

from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.wire.signer import Credentials

MIB = 1 << 20
NO_KMS = {"MINIO_KMS_SECRET_KEY": ""}
ODD_KEYS = ("a b+c%2F&<>", "ünï/çødé 😀", "folder/", "folder/in", "folder-x", "folder0", "x" * 200, "q?#", "d/xl.meta")
USERS = {
    name: Credentials(name, f"{name}-secret-key")
    for name in ("reader", "member", "disabled", "nothing", "narrowed", "inheriting", "switched-off", "of-root")
}
_UNTIL = datetime(2090, 1, 1, tzinfo=UTC)
_COMPARED = (
    *("ETag", "ContentType", "CacheControl", "ContentDisposition", "ContentLanguage", "LastModified", "ChecksumCRC32"),
    *("ChecksumSHA256", "ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus", "ExpiresString"),
)


def fill(minio: MinioServer) -> None:
    """The buckets plain, versioned, locked and empty, and USERS."""
    s3, random = minio.client(), Random(1)
    for bucket in ("plain", "versioned", "locked", "empty"):
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
    for key in (*ODD_KEYS, "public/file", "overwritten", "deleted"):
        s3.put_object(Bucket="plain", Key=key, Body=b"" if key.endswith("/") else key.encode())
    for size in (0, 1, 31, 200_000, MIB, 2 * MIB + 17):
        s3.put_object(Bucket="plain", Key=f"size/{size}", Body=random.randbytes(size))
    headers = {"ContentType": "text/x", "CacheControl": "no-cache", "ContentDisposition": "inline", "Expires": _UNTIL}
    more = {"Metadata": {"Color": "blue"}, "Tagging": "a=b+c&d=", "ChecksumAlgorithm": "SHA256"}
    s3.put_object(Bucket="plain", Key="described", Body=b"text", **headers, **more)
    upload_parts(s3, "plain", "parts", {1: random.randbytes(5 * MIB + 3), 4: b"end"})
    _fill_versions(s3, random)
    lock = {"Bucket": "locked", "Body": b"kept"}
    s3.put_object(**lock, Key="retained", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=_UNTIL)
    s3.put_object(**lock, Key="held", ObjectLockLegalHoldStatus="ON")
    s3.put_object(**lock, Key="later")
    minio.mc("retention", "set", "governance", "9y", f"{ALIAS}/locked/later")
    s3.put_object(**lock, Key="free")
    minio.mc("tag", "set", f"{ALIAS}/plain", "team=a")
    minio.mc("retention", "set", "--default", "governance", "3d", f"{ALIAS}/locked")
    minio.mc("anonymous", "set", "download", f"{ALIAS}/plain/public")
    minio.mc("ilm", "rule", "add", "--expire-days", "900", "--prefix", "tmp/", f"{ALIAS}/plain")
    minio.mc("quota", "set", f"{ALIAS}/plain", "--size", "1GiB")
    add_users(minio)


def upload_parts(s3: Any, bucket: str, key: str, parts: dict[int, bytes]) -> None:
    place = {"Bucket": bucket, "Key": key}
    place["UploadId"] = s3.create_multipart_upload(**place, ChecksumAlgorithm="CRC32")["UploadId"]
    done = []
    for number, body in parts.items():
        part = s3.upload_part(**place, PartNumber=number, Body=body, ChecksumAlgorithm="CRC32")
        done.append({"PartNumber": number, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]})
    s3.complete_multipart_upload(**place, MultipartUpload={"Parts": done})


def _fill_versions(s3: Any, random: Random) -> None:
    place = {"Bucket": "versioned", "Key": "history"}
    s3.put_object(**place, Body=b"null version")
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(**place, Body=random.randbytes(300_000))
    s3.delete_object(**place)
    s3.put_object(**place, Body=b"newest")
    s3.put_object_tagging(**place, Tagging={"TagSet": [{"Key": "added", "Value": "later"}]})
    s3.copy_object(**place, CopySource=place, MetadataDirective="REPLACE", Metadata={"copied": "yes"})
    s3.put_object(Bucket="versioned", Key="gone", Body=b"below a marker")
    s3.delete_object(Bucket="versioned", Key="gone")


def add_users(minio: MinioServer) -> None:
    statement = {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::plain/*"]}
    (minio.directory / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    minio.mc("admin", "policy", "create", ALIAS, "read-plain", "policy.json")
    for name in ("reader", "member", "disabled", "nothing"):
        minio.mc("admin", "user", "add", ALIAS, name, USERS[name].secret_key)
    minio.mc("admin", "group", "add", ALIAS, "team", "member")
    minio.mc("admin", "policy", "attach", ALIAS, "readwrite", "--group", "team")
    minio.mc("admin", "policy", "attach", ALIAS, "read-plain", "--user", "reader")
    minio.mc("admin", "policy", "attach", ALIAS, "readonly", "--user", "disabled")
    minio.mc("admin", "user", "disable", ALIAS, "disabled")
    for name in ("narrowed", "inheriting", "switched-off", "of-root"):
        keys = ("--access-key", name, "--secret-key", USERS[name].secret_key)
        more = ("--policy", "policy.json") * (name == "narrowed")
        parent = ROOT_KEYS.access_key if name == "of-root" else "member"
        minio.mc("admin", "user", "svcacct", "add", ALIAS, parent, *keys, *more)
    for secret in ("an-interim-secret", USERS["narrowed"].secret_key):
        minio.mc(
            "admin", "user", "svcacct", "edit", ALIAS, "narrowed", "--secret-key", secret, "--policy", "policy.json"
        )
    minio.mc("admin", "user", "svcacct", "disable", ALIAS, "switched-off")


def permissions(s3: Any) -> list[bool]:
    """Which of some requests are allowed. None of them changes anything."""
    allowed = []
    for request in (
        lambda: s3.head_object(Bucket="plain", Key="described"),
        lambda: s3.head_object(Bucket="plain", Key="public/file"),
        lambda: s3.head_object(Bucket="versioned", Key="history"),
        lambda: s3.list_objects_v2(Bucket="versioned"),
        lambda: s3.delete_object(Bucket="empty", Key="absent"),
    ):
        try:
            allowed.append(bool(request()))
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
                raise
            allowed.append(False)
    return allowed


def listed_versions(s3: Any, bucket: str) -> list[tuple[str, str, int, bool, str]]:
    """Key, ETag ("" for a delete marker), time, whether it is current, and ID; the versions of a key in their order."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    rows = [
        (row["Key"], row.get("ETag", ""), int(row["LastModified"].timestamp()), row["IsLatest"], row["VersionId"])
        for page in pages
        for row in (*page.get("Versions", ()), *page.get("DeleteMarkers", ()))
    ]
    return sorted(rows, key=lambda row: (row[0], not row[1]))


def described_versions(s3: Any, bucket: str, listed: list[tuple[str, str, int, bool, str]]) -> list[dict[str, Any]]:
    """The data and attributes of versions, requested by the IDs in `listed`."""

    def describe(row: tuple[str, str, int, bool, str]) -> dict[str, Any]:
        place = {"Bucket": bucket, "Key": row[0], "VersionId": row[4]}
        found = s3.get_object(**place, ChecksumMode="ENABLED")
        tags = s3.get_object_tagging(**place)["TagSet"] if found.get("TagCount") else ()
        return {name: found.get(name) for name in _COMPARED} | {
            "key": row[0],
            "data": sha256(found["Body"].read()).hexdigest(),
            "metadata": {name.lower(): value for name, value in found["Metadata"].items()},
            "tags": {tag["Key"]: tag["Value"] for tag in tags},
        }

    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(describe, [row for row in listed if row[1]]))


def files_of(volume: Path) -> dict[str, tuple[int, bytes]]:
    """The change time and the digest of everything in a volume, except ZapFS's directory."""
    return {
        str(path): (path.stat().st_ctime_ns, sha256(path.read_bytes()).digest() if path.is_file() else b"")
        for top in volume.iterdir()
        if top.name != ".zapfs"
        for path in (top, *top.rglob("*"))
    }
