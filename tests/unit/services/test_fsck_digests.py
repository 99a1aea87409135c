"""The consistency check compares ETags and checksums with the data, and reports only those that are wrong."""

from collections.abc import Iterator
from contextlib import closing
from unittest.mock import patch

import pytest

from app.core.checksums import NOTHING_DECLARED, DeclaredChecksums, digest
from app.core.model import Attributes, Checksum, Replication, VersionOrigin
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.multipart import RequestedPart
from app.operations.storage.check_journal import JournalFile
from app.services.context import ObjectRef, UploadBody
from app.services.fsck import CheckReport, ConsistencyCheck
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import MIB, BytesBody, noise
from tests.support.job_server import SSE_C, SSE_KMS, SSE_S3, JobServer
from tests.support.storage.wrong_digests import wrong_digests

LARGE = noise(8 * MIB + 1)
SMALL = noise(40_000)
CRC = "CRC64NVME"


@pytest.fixture
def server(tmp_path) -> Iterator[JobServer]:
    made = JobServer(tmp_path)
    with closing(made.zapfs):
        yield made


def check(server: JobServer, journal=None) -> CheckReport:
    zapfs = server.zapfs
    return ConsistencyCheck(zapfs.store, zapfs.chunks, zapfs.sources, bool).run(journal)


def findings(report: CheckReport) -> list[tuple[str, str]]:
    return sorted((each.what.split("'")[1], each.why) for each in report.findings if each.what.startswith("object"))


def ref(key: str) -> ObjectRef:
    return ObjectRef("bucket", key.encode())


def copy(server: JobServer, source: str, target: str) -> None:
    server.zapfs.copying.copy(server.call(), CopyRequest(ref(source), ReadSelection(), ref(target)))


def place(server: JobServer, key: str, data: bytes, age_ms: int, attributes: Attributes) -> None:
    """Store a version of another store, whose ETag only looks like an MD5."""
    origin = VersionOrigin(server.zapfs.sources.new_id(), 5, server.zapfs.now_ms - age_ms, "f" * 32)
    options = NO_WRITE_OPTIONS._replace(origin=origin, attributes=attributes)
    server.zapfs.objects.put(server.call(), ref(key), options, UploadBody(BytesBody(data), NOTHING_DECLARED))


@pytest.mark.parametrize(
    ("data", "wrong", "why", "counts"),
    [
        (LARGE, ["MD5"], "its data is intact, but differs from the ETag", (1, 0)),
        (LARGE, [CRC], "its data is intact, but differs from the CRC64NVME checksum", (0, 1)),
        (LARGE, ["MD5", CRC], "its data is intact, but differs from the ETag and the CRC64NVME checksum", (1, 1)),
        (SMALL, [CRC], "its data is intact, but differs from the CRC64NVME checksum", (0, 1)),
        ([LARGE, b"end"], ["MD5"], "the data of part 1 is intact, but differs from the ETag", (1, 0)),
        (
            [LARGE[: 5 * MIB], b"end"],
            [CRC],
            "the data of part 1 is intact, but differs from the CRC64NVME checksum",
            (0, 1),
        ),
    ],
    ids=["etag", "checksum", "both", "one chunk", "etag of a part", "checksum of a part"],
)
def test_wrong_digest_is_reported_but_not_the_object_that_shares_its_chunks(server, data, wrong, why, counts):
    server.put("a right one", data)
    with wrong_digests(*wrong):
        server.put("wrong", data)
    server.put("z right one", data)
    report = check(server)
    assert findings(report) == [("wrong", why)]
    assert (report.wrong_etags, report.wrong_checksums, report.unreadable, report.suspects) == (*counts, 0, [])


@pytest.mark.parametrize("large_key", ["a", "z"])
def test_chunk_that_a_large_object_shares_is_compared_for_its_small_owner(server, large_key):
    server.put(large_key, LARGE[:-1] + SMALL)
    with wrong_digests(CRC):
        server.put("m", SMALL)
    assert [key for key, _ in findings(check(server))] == ["m"]


def test_wrong_checksum_of_inline_data_is_reported(server):
    with patch("app.core.checksums.verify_object_digests", return_value=Checksum.of(CRC, bytes(8))):
        server.put("inline")
    assert [key for key, _ in findings(check(server))] == ["inline"]


def test_copies_and_versions_in_snapshots_are_reported_too(server):
    with wrong_digests("MD5"):
        server.put("wrong", LARGE)
    copy(server, "wrong", "copy")
    server.snapshot()
    server.delete("wrong")
    assert sorted(each.what.partition(",")[0] for each in check(server).findings) == [
        "object 'copy' in bucket bucket",
        "object 'wrong' in a snapshot of bucket bucket",
    ]


def test_damaged_object_is_not_called_intact(server):
    server.put_damaged("damaged", LARGE)
    report = check(server)
    assert (report.unreadable, report.wrong_etags, report.wrong_checksums) == (1, 0, 0)
    assert [each.kind for each in report.findings] == ["missing", "missing"]


def test_object_that_is_deleted_while_it_is_read_is_not_reported(server, monkeypatch):
    server.put("deleted", LARGE)
    chunks, open_chunk = server.zapfs.chunks, server.zapfs.chunks.open

    def open_late(*arguments):
        server.delete("deleted")
        server.zapfs.gc.run()
        return open_chunk(*arguments)

    monkeypatch.setattr(chunks, "open", open_late)
    report = check(server)
    assert (report.chunks, report.findings) == (0, [])


def test_encrypted_objects_are_not_reported(server):
    for number, headers in enumerate((SSE_S3, SSE_KMS, SSE_C)):
        for data in (b"inline", SMALL, LARGE):
            server.put(f"{number}/{len(data)}", data, headers)
    assert check(server).findings == []


def test_digests_of_several_parts_are_not_reported(server):
    zapfs = server.zapfs
    created = zapfs.multipart.create(server.call(), ref("composite"), NO_WRITE_OPTIONS, "SHA256", "COMPOSITE")
    upload = UploadTarget(ref("composite"), created.upload_id.hex())
    requested = []
    for number, data in enumerate((LARGE, SMALL), 1):
        body = UploadBody(BytesBody(data), DeclaredChecksums(algorithm="SHA256", value=digest("SHA256", data)))
        part = zapfs.multipart.upload_part(server.call(), upload, number, body).part
        requested.append(RequestedPart(number, part.etag, {"SHA256": part.checksum.value}))
    zapfs.multipart.complete(server.call(), upload, requested)
    copy(server, "composite", "copy")
    assert check(server).findings == []
    zapfs.renaming.rename(server.call(), RenameRequest(ref("renamed"), b"composite"))
    assert check(server).findings == []
    for data in (b"inline", SMALL):
        server.append("renamed", data)
        server.append("copy", data)
    server.put("one part", [LARGE])
    server.put("empty", [b""])
    assert check(server).findings == []


def test_etags_of_other_stores_are_not_reported(server):
    server.enable_versioning()
    place(server, "replica", LARGE, 0, Attributes(replication=Replication(replica=True)))
    for data in (b"inline", SMALL, LARGE):
        place(server, f"migrated/{len(data)}", data, 3_600_000, Attributes())
    copy(server, f"migrated/{len(SMALL)}", "copy")
    assert {each.etag for each in server.versions()} == {"f" * 32}
    assert check(server).findings == []


def test_resumed_check_reports_wrong_digests_again(server, tmp_path):
    for data in (LARGE, SMALL):
        server.put(f"right/{len(data)}", data)
        with wrong_digests(CRC):
            server.put(f"wrong/{len(data)}", data)
    with closing(JournalFile(tmp_path, float, bool, resume=False)) as journal:
        first = check(server, journal)
    assert findings(check(server, JournalFile(tmp_path, float, bool, resume=True))) == findings(first)
    assert first.wrong_checksums == 2
