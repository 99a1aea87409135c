"""Objects whose ETag at MinIO is not their MD5 are copied if two reads agree. Damaged transfers never are."""

import hashlib
import json
import zlib
from base64 import b64encode
from itertools import count

import pytest

from app.cli.admin.migration_commands import format_report
from app.core.errors import RemoteUnavailable
from app.core.limits import GIB, MIB, PUT_BYTES_MAX
from app.core.s3.migration import SourceVersion
from app.services.bucket_migration.source import SourceBucket
from tests.support.remotes.migrated_bucket import NAME, Move
from tests.support.remotes.migration_source import OtherStore

PAST = 1_799_000_000_000
DATA = b"0123456789"
PARTS = {"whole": (), "one part": (10,), "two parts": (5 * MIB, 10)}
FIELDS_OF_0_6_0 = """bucket listed listed_bytes same same_bytes changed_here written_here different missing gone
    differences digest different_settings unchecked notes"""

layouts = pytest.mark.parametrize("parts", PARTS.values(), ids=PARTS)


def minio_with(parts, *, has_md5=False, **headers):
    there = OtherStore()
    there.server = "MinIO"
    stored = there.put("k", bytes(sum(parts[:-1])) + DATA, PAST, **headers)
    if parts:
        stored.split(*parts)
    if not has_md5:
        stored.etag = "0" * 32 + stored.etag[32:]
    return there, stored


def damage_read(there, stored, number):
    """The response to the GET with this number has other data."""
    intact, reads = stored.data, count(1)

    def choose():
        stored.data = b"x" + intact[1:] if next(reads) == number else intact

    there.faults["get_object"] = choose


@layouts
@pytest.mark.parametrize("on_demand", [False, True])
def test_object_is_stored_with_the_etag_of_minio_and_counted(zapfs, parts, on_demand):
    there, stored = minio_with(parts)
    there.put("ordinary", DATA, PAST)
    move = Move(zapfs, there, started=True)
    if on_demand:
        assert move.get("k") == stored.data
    assert (move.turns().open, move.get("k"), move.stack("k")[0].etag) == (0, stored.data, stored.etag)
    found = move.verify()
    assert (found.is_complete, found.same, found.reread) == (True, 2, 1)
    assert move.finish() == "finished"
    assert zapfs.store.notes_scan("migration-removed/", "", 1) == []


@layouts
@pytest.mark.parametrize("has_md5", [False, True])
def test_transfer_that_was_damaged_once_is_discarded(zapfs, parts, has_md5):
    there, stored = minio_with(parts, has_md5=has_md5)
    intact, move = stored.data, Move(zapfs, there, started=True)
    damage_read(there, stored, 1)
    with pytest.raises(RemoteUnavailable, match="a second read returned other data"):
        move.get("k")
    assert move.stack("k") == []
    assert (move.get("k"), move.verify().reread) == (intact, int(not has_md5))


@pytest.mark.parametrize("parts", [(), (10,)])
def test_damaged_second_read_is_discarded(zapfs, parts):
    there, stored = minio_with(parts)
    move = Move(zapfs, there)
    damage_read(there, stored, 2)
    assert (move.run().open, move.stack("k")) == (1, [])


@pytest.mark.parametrize("parts", [(), (10,)])
@pytest.mark.parametrize("algorithm", ["crc32", "sha256"])
@pytest.mark.parametrize("summed", [DATA, b"other data"])
def test_checksum_overrules_two_equal_reads(zapfs, parts, algorithm, summed):
    digests = {"crc32": zlib.crc32(summed).to_bytes(4, "big"), "sha256": hashlib.sha256(summed).digest()}
    there, _ = minio_with(parts, **{f"x_amz_checksum_{algorithm}": b64encode(digests[algorithm]).decode()})
    reasons = [reason for *_, reason in Move(zapfs, there).run().failures]
    assert ["checksum" in reason for reason in reasons] == ([] if summed == DATA else [True])


@pytest.mark.parametrize("versioned", [False, True])
def test_fsck_accepts_a_large_object_that_was_copied_right_after_its_upload(zapfs, versioned):
    there = OtherStore(versioned)
    there.server = "MinIO"
    move = Move(zapfs, there, started=True)
    stored = there.put("k", bytes(8 * MIB + 1), zapfs.now_ms)
    stored.etag = "1" * 32
    assert move.turns(30).copied == 1
    zapfs.check()


def test_file_of_the_fs_mode_that_is_too_large_for_one_part_is_split():
    version = SourceVersion(b"k", "", PAST, PUT_BYTES_MAX + GIB, "0" * 32 + "-1")
    sizes, is_exact = SourceBucket(OtherStore(), NAME, versioned=False).part_sizes(version)
    assert (sum(sizes), max(sizes), is_exact) == (version.size, 64 * MIB, False)


def test_report_states_rereads_and_removals_in_a_note_that_0_6_0_can_read(zapfs):
    there, _ = minio_with(())
    for number in range(9):
        there.put(f"other-{number}", DATA, PAST)
    move = Move(zapfs, there, started=True)
    move.turns()
    for number in range(4):
        del there.keys[f"other-{number}"]
    move.turns()
    report = {"begun": "then", "ended": "now", "complete": True, **move.admin.verify("m")}
    text = " ".join(" ".join(format_report(report)).split())
    assert "removed 4 copies, because they were deleted at the source read twice 1 versions" in text
    (row,) = json.loads(zapfs.store.note_get("migration-report/m"))["buckets"]
    assert list(row) == FIELDS_OF_0_6_0.split()
