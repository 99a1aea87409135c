"""An object for which there is no room is read from the source: cheaply, and never damaged or mixed with another."""

from contextlib import closing

import pytest

from app.core.errors import RemoteUnavailable
from app.core.limits import KIB, MIB
from app.services.bucket_migration import source
from app.services.context import ObjectRef
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import InProcessServer, noise
from tests.support.remotes.migrated_bucket import NAME, Move
from tests.support.remotes.migration_source import OtherStore
from tests.support.storage.memory_chunk_store import MemoryStore

PAST = 1_799_000_000_000
DATA = noise(100 * KIB)
FS_MODE_ETAG = "0" * 32 + "-1"
TARGET = ObjectRef(NAME, b"k")


@pytest.fixture
def zapfs(tmp_path):
    """Without room for DATA."""
    with closing(InProcessServer(tmp_path, MemoryStore(len(DATA) // 2))) as made:
        yield made


def moving(zapfs, server="MinIO", data=DATA, **headers):
    there = OtherStore(versioned=False)
    there.server = server
    stored = there.put("k", data, PAST, **headers)
    return Move(zapfs, there, started=True), stored


def read_part(move, number):
    read = move.objects.get(move.zapfs.call(), TARGET, ReadSelection(part_number=number))
    with closing(read.pieces):
        return b"".join(read.pieces)


def test_requests_of_a_download_do_not_grow_with_the_square_of_its_parts(zapfs):
    move, stored = moving(zapfs)
    stored.split(*[KIB] * 100)
    move.there.asked.clear()
    assert move.get("k") == DATA
    assert move.there.asked.count("head_object") <= 2
    assert b"".join(read_part(move, number) for number in range(1, 101)) == DATA
    assert move.there.asked.count("head_object") <= 4 * 100
    assert zapfs.store.uploads_scan(move.bucket.bucket_id, b"", b"", None, 1) == []


def test_download_by_parts_gets_all_of_a_large_file_of_the_fs_mode(zapfs, monkeypatch):
    monkeypatch.setattr(source, "PUT_BYTES_MAX", MIB)
    move, stored = moving(zapfs, data=bytes(65 * MIB))
    stored.etag = FS_MODE_ETAG
    first = move.objects.head_for_client(zapfs.call(), TARGET, ReadSelection(part_number=1))
    assert (first.length, first.version.part_count) == (64 * MIB, 2)


def test_file_of_the_fs_mode_that_is_replaced_is_not_served_as_the_old_one(zapfs):
    move, stored = moving(zapfs)
    stored.etag = FS_MODE_ETAG
    assert move.get("k") == DATA

    def replace_file():
        stored.data, stored.modified_ms = DATA[::-1], PAST + 1000

    move.there.faults["get_object"] = replace_file
    with pytest.raises(RemoteUnavailable, match="replaced"):
        move.get("k")


@pytest.mark.parametrize("server", ["MinIO", "Garage"])
@pytest.mark.parametrize("size", [len(DATA), 3 * MIB])
def test_damaged_download_is_not_completed(zapfs, server, size):
    data = noise(size)
    move, stored = moving(zapfs, server, data)
    versions = iter([b"x" + data[1:]])
    move.there.faults["get_object"] = lambda: setattr(stored, "data", next(versions, data))
    received = []
    with (
        pytest.raises(RemoteUnavailable, match="does not match its ETag"),
        closing(move.objects.get(zapfs.call(), TARGET, ReadSelection()).pieces) as pieces,
    ):
        received.extend(pieces)
    assert sum(map(len, received)) < size
    move.there.asked.clear()
    assert (move.get("k"), move.there.asked.count("get_object")) == (data, 1)


@pytest.mark.parametrize(
    ("server", "headers"), [("MinIO", {}), ("AmazonS3", {"x_amz_server_side_encryption": "aws:kms"})]
)
def test_object_whose_etag_is_no_md5_is_served(zapfs, server, headers):
    move, stored = moving(zapfs, server, **headers)
    stored.etag = "1" * 32
    assert move.get("k") == DATA
