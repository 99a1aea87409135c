"""Blocks beyond the end of segments are freed once, by maintenance."""

import errno
import os
import shutil
from unittest.mock import Mock

import lmdb
import pytest

from app.adapters.storage import trimming
from app.adapters.storage.index import Index
from app.core.errors import Full
from app.core.limits import MIB
from app.runtime import disk_space
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, recovered_blobs

SEGMENTS = 5
BLOBS = {name_of(number).blob_id: payload_of(number, 100) for number in range(10 * SEGMENTS)}


@pytest.fixture
def device(tmp_path, monkeypatch):
    """As release 0.4.0 leaves a device on XFS after a rollback."""
    monkeypatch.setattr(trimming, "_STEP_SEGMENTS", 2)
    device = device_at(tmp_path, segment_bytes_max=21 * 4096, small_index_bytes=0)
    with opened(device) as store:
        for number, data in enumerate(BLOBS.values()):
            store.put(name_of(number), memoryview(data))
    for path in device.segments.iterdir():
        with path.open("r+b") as file:
            assert disk_space.reserve(file.fileno(), path.stat().st_size, MIB)
    with lmdb.open(str(device.index), max_dbs=4) as env, env.begin(write=True) as txn:
        txn.put(b"trimmed-token", b"an earlier checkpoint")
    return device


def wasteful(device):
    return sum(path.stat().st_blocks * 512 > MIB for path in device.segments.iterdir())


def test_trimming_resumes_after_a_restart_and_ends(device, monkeypatch):
    for left in (3, 1, 0):
        with opened(device) as store:
            assert store.maintain() >= MIB
        assert wasteful(device) == left
    monkeypatch.setattr(disk_space, "has_blocks_beyond_end", Mock(side_effect=AssertionError))
    with opened(device) as store:
        assert store.maintain() == 0
    assert recovered_blobs(device)[1] == BLOBS


def test_rebuild_of_the_index_trims_all_segments(device, monkeypatch):
    shutil.rmtree(device.index)
    with opened(device) as store:
        assert wasteful(device) == 0
        monkeypatch.setattr(disk_space, "has_blocks_beyond_end", Mock(side_effect=AssertionError))
        assert store.maintain() == 0


def test_trimming_advances_while_the_index_cannot_be_written(device, monkeypatch):
    with opened(device) as store:
        for method in ("set_trim_position", "set_allocated"):
            monkeypatch.setattr(Index, method, Mock(side_effect=Full("injected")))
        assert [store.maintain() >= MIB for _ in range(4)] == [True, True, True, False]
    assert wasteful(device) == 0


def test_segment_that_cannot_be_trimmed_is_reported_and_does_not_block_the_others(device, monkeypatch, caplog):
    damaged = os.stat(device.path(device.segment_ids()[0])).st_ino
    has_blocks = disk_space.has_blocks_beyond_end

    def failing(fd):
        if os.fstat(fd).st_ino == damaged:
            raise OSError(errno.EIO, "Input/output error")
        return has_blocks(fd)

    monkeypatch.setattr(disk_space, "has_blocks_beyond_end", failing)
    with opened(device) as store:
        assert all(store.maintain() for _ in range(3))
    assert wasteful(device) == 1
    assert "could not be freed" in caplog.text
