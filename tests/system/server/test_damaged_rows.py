"""Damage to the rows of an object is an error on every read path, never wrong or missing bytes with status 200."""

import random
import sqlite3
from contextlib import closing

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from app.core.checksums import composite, digest, multipart_etag
from app.core.content_checks import verify_inline
from app.core.errors import Corrupt
from app.core.model import Checksum
from tests.support.server import Server

MIB = 1 << 20
NO_RETRY = Config(retries={"total_max_attempts": 1}, response_checksum_validation="when_required")
PART = random.Random(1).randbytes(5 * MIB)
FLIP = "UPDATE content SET inline = CAST(replace(CAST(inline AS TEXT), '1000', '9000') AS BLOB) WHERE ref_id IN ({})"
OWN = "SELECT ref_id FROM obj_head WHERE key = :key"
PARTS = f"SELECT ref_id FROM part WHERE upload_id IN ({OWN})"
RESIZE = "UPDATE obj_head SET size = {} WHERE key = :key"


def put(body, **options):
    return lambda client, key: client.put_object(Bucket="bucket", Key=key, Body=body, **options)


def multipart(*bodies):
    def write(client, key):
        upload = {"Bucket": "bucket", "Key": key}
        upload["UploadId"] = client.create_multipart_upload(**upload)["UploadId"]
        parts = [
            {"PartNumber": number, "ETag": client.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
            for number, body in enumerate(bodies, 1)
        ]
        client.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    return write


def appended(*bodies):
    def write(client, key):
        for number, body in enumerate(bodies):
            client.put_object(Bucket="bucket", Key=key, Body=body, WriteOffsetBytes=sum(map(len, bodies[:number])))

    return write


FOREIGN_ETAG = f"UPDATE obj_head SET etag = '{'f' * 32}' WHERE key = :key"
NO_CHECKSUM = "UPDATE obj_head SET checksum = NULL WHERE key = :key"
DAMAGED = {
    "inline": (put(b"PAY 1000"), FLIP.format(OWN)),
    "inline-sha256": (put(b"PAY 1000", ChecksumAlgorithm="SHA256"), FLIP.format(OWN)),
    "inline-without-checksum": (put(b"PAY 1000"), NO_CHECKSUM, FLIP.format(OWN)),
    "inline-foreign-etag": (put(b"PAY 1000"), FOREIGN_ETAG, FLIP.format(OWN)),
    "inline-part": (multipart(PART, b"PAY 1000"), FLIP.format(PARTS)),
    "inline-appended": (appended(b"PAY 1000", b"PAY 1000"), FLIP.format(PARTS)),
    "inline-shorter": (put(b"PAY 1000"), RESIZE.format(6)),
    "inline-longer": (put(b"PAY 1000"), RESIZE.format(12)),
    "encrypted-shorter": (put(b"PAY 1000", ServerSideEncryption="AES256"), RESIZE.format(6)),
    "chunk-shorter": (put(PART[:70_000]), RESIZE.format(60_000)),
    "chunk-size-zero": (put(PART[:65_536]), RESIZE.format(0)),
    "parts-size-zero": (appended(b"12345678", b"12345678"), RESIZE.format(0)),
    "parts-cut-at-a-boundary": (appended(b"12345678", b"12345678"), RESIZE.format(8)),
    "parts-cut-within": (appended(b"12345678", b"12345678"), RESIZE.format(14)),
    "part-moved": (
        appended(b"12345678", b"12345678"),
        f"UPDATE part SET start = 9 WHERE number = 2 AND upload_id IN ({OWN})",
    ),
    "chunk-list-moved": (put(PART[:80_000]), f"UPDATE content SET start = 2 WHERE ref_id IN ({OWN})"),
    "content-lost": (put(b"PAY 1000"), f"DELETE FROM content WHERE ref_id IN ({OWN})"),
}
INTACT = {
    "foreign-etag": (put(b"PAY 1000"), FOREIGN_ETAG),
    "without-checksum": (put(b"PAY 1000"), NO_CHECKSUM),
    "one-part": (multipart(b"PAY 1000"),),
    "appended": (appended(b"PAY", b" 10", b"00"),),
}


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("damaged") / "data", workers=1, dev=True) as server:
        client = server.client(config=NO_RETRY)
        client.create_bucket(Bucket="bucket")
        # Through SQLite, so that the pages stay valid: only the checks of the read path can find this damage.
        with closing(sqlite3.connect(server.data_dir / "metadata" / "zapfs.db", isolation_level=None)) as database:
            for key, (write, *statements) in (DAMAGED | INTACT).items():
                write(client, key)
                for statement in statements:
                    assert database.execute(statement, {"key": key.encode()}).rowcount
        yield client


@pytest.mark.parametrize("key", DAMAGED)
def test_damaged_object_is_neither_served_nor_copied(client, key):
    upload = client.create_multipart_upload(Bucket="bucket", Key="copy")["UploadId"]
    source = {"Bucket": "bucket", "Key": "copy", "CopySource": f"bucket/{key}"}
    requests = [
        lambda: client.get_object(Bucket="bucket", Key=key),
        lambda: client.copy_object(**source),
        lambda: client.upload_part_copy(**source, UploadId=upload, PartNumber=1),
        lambda: client.rename_object(Bucket="bucket", Key="renamed", RenameSource=f"/bucket/{key}"),
    ]
    if "zero" not in key:
        requests.append(lambda: client.get_object(Bucket="bucket", Key=key, Range="bytes=-3"))
    for request in requests:
        with pytest.raises(ClientError, match=r"ServiceUnavailable.*damaged"):
            request()


@pytest.mark.parametrize("key", INTACT)
def test_intact_object_is_served_also_after_a_rename(client, key):
    assert client.get_object(Bucket="bucket", Key=key, Range="bytes=2-4")["Body"].read() == b"Y 1"
    client.rename_object(Bucket="bucket", Key=f"{key}-renamed", RenameSource=f"/bucket/{key}")
    assert client.get_object(Bucket="bucket", Key=f"{key}-renamed")["Body"].read() == b"PAY 1000"


@pytest.mark.parametrize(
    ("checksum", "etag"),
    [
        (Checksum("SHA1", composite("SHA1", [digest("SHA1", b"good")]), "COMPOSITE"), "f-2"),
        (None, multipart_etag([digest("MD5", b"good")])),
    ],
)
def test_digests_of_a_single_part_verify_a_renamed_object(checksum, etag):
    verify_inline(b"good", 4, checksum, etag)
    with pytest.raises(Corrupt):
        verify_inline(b"gold", 4, checksum, etag)
