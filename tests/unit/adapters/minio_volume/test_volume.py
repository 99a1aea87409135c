"""Reading MinIO's files: cases that a real MinIO does not write on request, and fuzzing."""

import json
import operator
import struct
import tracemalloc
from contextlib import closing, suppress
from dataclasses import replace
from hashlib import md5
from random import Random
from uuid import UUID

import msgpack
import pytest

from app.adapters.minio_volume import verified_reads
from app.adapters.minio_volume.configuration import Configuration
from app.adapters.minio_volume.drive import MinioDrive, is_intact, read_blocks
from app.adapters.minio_volume.highway_hash import highway_hash
from app.adapters.minio_volume.index import VolumeIndex
from app.adapters.minio_volume.metadata import Unreadable, parse_bucket, parse_object
from app.adapters.minio_volume.removal import BEING_DELETED, remove_minio_files
from app.adapters.minio_volume.source import VolumeSource
from app.adapters.minio_volume.survey import VolumeSurvey
from app.core.errors import CommandRefused, RemoteUnavailable, S3Error
from app.core.model import NULL_VERSION_REF
from app.core.s3.listing import ListingQuery
from app.core.s3.migration import VOLUME_REMOTE
from app.core.s3.versions import parse_version_id
from app.services.bucket_migration.admin import MigrationRequest
from app.services.bucket_migration.source import SourceBucket
from app.services.context import ObjectRef
from app.services.s3.objects import ReadSelection
from tests.support.minio.volume_files import BLOCKS, DATA, indexed, record, sealed, take_over, write_volume
from tests.support.remotes.migrated_bucket import NAME, migrations_of

ODD_VALUES = (None, True, -1, 0, 2**64 - 1, 1.5, "", b"\xff" * 16, "../..", [], [[]], [-1], {}, {"a": 1}, {1: 2})


def mutated(content, random):
    at = random.randrange(min(len(content), 400))
    return content[:at] + random.randbytes(random.randrange(3)) + content[at + random.choice((0, 1, 1, 2, 9999)) :]


def reshaped(value, random):
    if not isinstance(value, dict) or not value or random.random() < 0.1:
        return random.choice((*ODD_VALUES, random.randbytes(6)))
    name = random.choice(list(value))
    return {**value, name: reshaped(value[name], random)}


@pytest.mark.parametrize("seed", range(4))
def test_fuzzed_metadata_is_parsed_or_reported_as_unreadable(seed):
    random, accepted = Random(seed), 0
    bucket = {"LockEnabled": False, "PolicyConfigJSON": b"{}"}
    account = {"credentials": {"secretKey": "s", "sessionToken": "e30.e30.AAAA", "parentUser": "p"}}
    for _ in range(2500):
        changed = (mutated(msgpack.packb(record()), random), reshaped(record(), random))
        for content in (mutated(sealed(record()), random), *map(sealed, changed)):
            with suppress(Unreadable):
                for version in parse_object(content).values():
                    accepted += 1
                    assert version.marker or str(UUID(version.folder)) == version.folder
                    assert version.inline is None or len(b"".join(read_blocks("", version))) == version.size
        for content in (mutated(msgpack.packb(bucket), random), msgpack.packb(reshaped(bucket, random))):
            with suppress(Unreadable):
                assert all(isinstance(each, bytes) for each in parse_bucket(b"\1\0\1\0" + content).values())
        with suppress(Unreadable):
            name = random.choice(("config.json", "iam/service-accounts/a/identity.json", "iam/policies/p/policy.json"))
            Configuration("").add(name, json.dumps(reshaped(account, random), default=str).encode())
    assert 500 < accepted < 5000


@pytest.mark.parametrize("piece", [b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\x91", b"\xdc\x00\xff\x90"])
def test_huge_lengths_and_deep_nesting_allocate_little(piece):
    tracemalloc.start()
    try:
        for content in (sealed(piece * 50_000), b"XL2 \1\0\3\0" + piece * 50_000):
            with pytest.raises(Unreadable):
                parse_object(content)
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()


def test_hash_matches_the_example_of_digest_highwayhash_on_cpan():
    lanes = struct.unpack("<4Q", highway_hash(struct.pack("<4Q", 1, 2, 3, 4), b"hello"))
    assert lanes == (8099666330974151427, 17027479935588128037, 4015249936799013189, 10027181291351549853)


@pytest.mark.parametrize("etag", [None, "0" * 32, "0" * 32 + "-1", "0" * 32 + "-3", "opaque"])
def test_block_hashes_decide_when_the_etag_does_not_confirm_the_data(zapfs, tmp_path, etag):
    objects = {"bad": sealed(record(etag), blocks=BLOCKS[:-1] + b"?"), "good": sealed(record(etag))}
    move = take_over(zapfs, tmp_path / "volume", objects)
    assert move.turns().failures == [("bad", "", "MinIO's file cannot be read: block 3 of part 1 is damaged")]
    assert (move.get("good"), move.stack("bad")) == (DATA, [])
    with pytest.raises(RemoteUnavailable, match="is damaged"):
        move.get("bad")


@pytest.fixture
def in_parts(zapfs, tmp_path, monkeypatch):
    """A takeover of the object `parts`, which has DATA twice. A step of the comparison with the ETag is two blocks."""
    monkeypatch.setattr(verified_reads, "_STEP_BYTES", 2048)
    etag = f"{md5(2 * md5(DATA).digest()).hexdigest()}-2"
    version = record(etag, MetaSys={}, PartNums=[1, 3], PartSizes=[len(DATA)] * 2, Size=2 * len(DATA))
    folder = tmp_path / NAME / "parts" / str(UUID(int=0))
    folder.mkdir(parents=True)
    for number in (1, 3):
        (folder / f"part.{number}").write_bytes(BLOCKS)
    return take_over(zapfs, tmp_path, {"parts": sealed(version)}), folder


def read(move, start=0, length=0, part=None):
    selection = ReadSelection(span=lambda _: None if part else (start, length), part_number=part)
    target = ObjectRef(NAME, b"parts", NULL_VERSION_REF)
    found = move.objects.get(move.zapfs.call(), target, selection)
    assert move.objects.head_for_client(move.zapfs.call(), target, selection).length == found.length
    return b"".join(found.pieces)


def test_ranges_and_parts_are_read_without_a_copy_and_need_few_block_hashes(in_parts, monkeypatch):
    move, _ = in_parts
    hashed = []
    monkeypatch.setattr(verified_reads, "is_intact", lambda *block: hashed.append(block) or is_intact(*block))
    for start, length in ((4990, 10), (0, 1), (1023, 2), (1024, 1024), (2499, 2), (2500, 1), (7, 4990)):
        assert read(move, start, length) == (2 * DATA)[start : start + length]
    assert (read(move, part=2), move.get("parts"), move.stack("parts"), len(hashed)) == (DATA, 2 * DATA, [], 2)
    with pytest.raises(S3Error, match="InvalidPartNumber"):
        read(move, part=3)


@pytest.mark.parametrize("is_compared", [False, True])
def test_damaged_block_is_never_served_and_the_others_are(in_parts, is_compared):
    move, folder = in_parts
    if is_compared:
        move.get("parts")
    (folder / "part.3").write_bytes(BLOCKS[:-1] + b"?")
    for _ in range(2):
        with pytest.raises(RemoteUnavailable, match="block 3 of part 3 is damaged"):
            read(move, 4600, 1)
        assert read(move, 0, 4548) == (2 * DATA)[:4548]


def test_objects_are_served_overwritten_and_deleted_before_their_copy(zapfs, tmp_path):
    move = take_over(zapfs, tmp_path / "volume", dict.fromkeys(("a", "a/b", "a-b", "lost", "z"), sealed(record())))
    move.put("a", b"new")
    move.delete("z")
    (tmp_path / "volume" / NAME / "lost/xl.meta").unlink()
    with pytest.raises(RemoteUnavailable, match="No such file"):
        move.get("lost")
    assert SourceBucket(move.there[VOLUME_REMOTE], NAME, versioned=False).current(b"a/../z") is None
    for _ in range(2):
        assert (move.listed(), move.get("a"), move.get("a/b")) == (["a", "a-b", "a/b", "lost"], b"new", DATA)
        assert move.turns().failed == 1


@pytest.mark.parametrize(
    ("layout", "version", "problem"),
    [
        ("xl", record(), "several drives"),
        ("fs", record(), "plain files"),
        ("xl-single", record(MetaSys={"x-minio-internal-transition-status": b"complete"}), "key: its data is in a"),
        ("xl-single", record(MetaSys={}), "part.1"),
        ("xl-single", record(MetaUsr={"x-amz-object-lock-mode": "OTHER"}), "malformed"),
        ("xl-single", {"Type": 3}, "old or unknown format"),
        ("xl-single", {"Type": 2, "DelObj": {"ID": bytes(16), "MTime": 1}}, "versioning setting is missing"),
    ],
)
def test_survey_names_the_cause_of_a_refusal(tmp_path, layout, version, problem):
    (line,) = VolumeSurvey(write_volume(tmp_path, {"key": sealed(version)}, layout)).run().problems.lines()
    assert problem in line


def test_stored_restriction_of_root_is_refused():
    with pytest.raises(Unreadable, match="api root_access"):
        Configuration("").add("config.json", b'{"api": {"_": [{"key": "root_access", "value": "off"}]}}')


def test_linked_buckets_and_invalid_bucket_names_are_refused(tmp_path):
    drive = write_volume(tmp_path, {"key": sealed(record())})
    (tmp_path / NAME).rename(tmp_path / "Old_Photos")
    (tmp_path / "linked").symlink_to("Old_Photos")
    (tmp_path / "unmounted").symlink_to("absent")
    (tmp_path / "10.0.0.1").mkdir()
    survey = VolumeSurvey(drive).run()
    named = [line.partition(":")[0] for line in survey.problems.lines()]
    assert (named, survey.buckets) == (["bucket Old_Photos", "bucket linked", "bucket unmounted"], [])


def test_forced_finish_keeps_the_intact_versions_below_damaged_ones(zapfs, tmp_path, monkeypatch):
    versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: {"VersioningConfigXML": versioning})
    ids = [UUID(int=number, version=4) for number in range(5)]
    inline = {str(each): BLOCKS if at % 2 else BLOCKS[:-1] + b"?" for at, each in enumerate(ids)}
    move = take_over(zapfs, tmp_path / "volume", {"key": sealed(*(record(ID=one.bytes) for one in ids), inline=inline)})
    assert (move.turns().failed, move.stack("key")) == (1, [])
    assert move.finish(force=True) == "finished"
    assert [each.delete_marker for each in move.stack("key")] == [True, False, True, False]
    assert [move.get("key", str(each)) for each in ids[1::2]] == [DATA, DATA]
    assert move.turns().failed == 1


def test_version_listings_and_delete_markers_need_no_copy(zapfs, tmp_path, monkeypatch):
    versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: {"VersioningConfigXML": versioning})
    marker_id = UUID(int=1, version=4)
    marker = {"Type": 2, "DelObj": {"ID": marker_id.bytes, "MTime": 11 * 10**17}}
    move = take_over(zapfs, tmp_path / "volume", {"key": sealed(marker, record()), "next": sealed(record())})
    call = zapfs.call()
    page = move.listing.versions(call, NAME, "", ListingQuery(after=b"key"), "null").page
    assert [version.key for version in page.items] == [b"next"]
    assert len(move.listing.details_of_versions(call, page.items)) == 1
    for read in (move.objects.get, move.objects.head_for_client):
        for place, code in ((parse_version_id(str(marker_id)), "MethodNotAllowed"), (None, "NoSuchKey")):
            with pytest.raises(S3Error, match=code) as refusal:
                read(zapfs.call(), ObjectRef(NAME, b"key", place), ReadSelection())
            assert refusal.value.headers["x-amz-delete-marker"] == "true"
            assert refusal.value.headers["x-amz-version-id"] == str(marker_id)
    assert move.stack("key") + move.stack("next") == []


def test_resume_withdraws_force_and_no_migration_replaces_the_takeover(zapfs, tmp_path):
    source = VolumeSource(indexed(tmp_path / "v", {"key": sealed(record())}), tmp_path / "v/index", operator.call)
    admin = migrations_of(zapfs, {VOLUME_REMOTE: source, "other": source})
    admin.start(MigrationRequest("minio", VOLUME_REMOTE, "owner"), dry_run=False)
    admin.finish("minio", force=True)
    admin.pause("minio")
    resumed = admin.resume("minio").migration
    assert (resumed.state, resumed.forced) == ("finishing", False)
    zapfs.store.note_put("migration/minio", replace(resumed, state="finished").document())
    with pytest.raises(CommandRefused, match="Choose another name"):
        admin.start(MigrationRequest("minio", "other", "owner"), dry_run=False)


def test_takeover_is_shown_as_running_and_is_cancelled_only_with_force(zapfs, tmp_path):
    source = VolumeSource(indexed(tmp_path / "v", {"key": sealed(record())}), tmp_path / "v/index", operator.call)
    admin = migrations_of(zapfs, {VOLUME_REMOTE: source})
    admin.start(MigrationRequest("minio", VOLUME_REMOTE, "owner", finish=True), dry_run=False)
    with pytest.raises(CommandRefused, match=f"drops the objects .* 1 of 1 buckets .{NAME}"):
        admin.cancel("minio")
    assert admin.find("minio").shown_state == "running"
    assert admin.cancel("minio", force=True).shown_state == "cancelling"


def test_interrupted_removal_continues_and_deletes_only_indexed_objects(tmp_path):
    drive = indexed(tmp_path, dict.fromkeys(("a", "a/b", "c/d", "changed", "half/done"), sealed(record())))
    drive.system.rename(tmp_path / BEING_DELETED)
    (tmp_path / NAME / "half/done/xl.meta").unlink()
    for folder in (f"{NAME}/added", f"{NAME}/pg_tblspc", "Other/empty"):
        (tmp_path / folder).mkdir(parents=True)
    files = ["a/part.txt", "added/xl.meta", "changed/xl.meta"]
    for name in files:
        (tmp_path / NAME / name).write_bytes(sealed(record(MTime=2 * 10**18)))
    with closing(VolumeIndex(tmp_path / "index")) as index:
        assert remove_minio_files(drive, index) == ["Other", NAME]
    left = {str(path.relative_to(tmp_path / NAME)) for path in (tmp_path / NAME).rglob("*")}
    assert left == {*files, "a", "added", "changed", "pg_tblspc"}
    assert ((tmp_path / "Other/empty").exists(), (tmp_path / BEING_DELETED).exists()) == (True, False)
