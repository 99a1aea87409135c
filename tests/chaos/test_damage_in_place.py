"""Files of a device that another program changes: segments in use, and the marker."""

import json
import os
import time
from pathlib import Path

import pytest

from app.core.errors import Corrupt
from app.core.limits import MIB
from tests.support.disk_server import fill, read, server_with
from tests.support.server import ServerFailed
from tests.support.storage.chunk_stores import device_at, flip, name_of, opened, payload_of, read_all, segment_files


def flip_and_restore_times(segment: Path) -> None:
    before = segment.stat()
    flip(segment, MIB // 2)
    os.utime(segment, ns=(before.st_atime_ns, before.st_mtime_ns))


def truncate_and_extend(segment: Path) -> None:
    """The next append to a truncated segment leaves a hole."""
    size = segment.stat().st_size
    os.truncate(segment, MIB // 2)
    os.truncate(segment, size)


@pytest.mark.parametrize("damage", [flip_and_restore_times, truncate_and_extend])
def test_a_span_is_verified_again_after_its_segment_changed(tmp_path, damage):
    device = device_at(tmp_path)
    with opened(device) as store:
        store.put(name_of(1), memoryview(payload_of(1, MIB)))
        with store.open(name_of(1).blob_id) as reader:
            segment_files(device)[0].read_bytes()  # only a span of the page cache is remembered as verified
            assert reader.span(0, MIB).length == MIB
        time.sleep(0.02)  # file times advance with the kernel's tick
        damage(segment_files(device)[0])
        with store.open(name_of(1).blob_id) as reader, pytest.raises(Corrupt):
            reader.span(0, MIB)


def test_a_put_after_the_open_segment_was_deleted_is_durable(tmp_path):
    device = device_at(tmp_path)
    with opened(device) as store:
        store.put(name_of(1), memoryview(payload_of(1, 100)))
        segment_files(device)[0].unlink()
        store.put(name_of(2), memoryview(payload_of(2, 100)))
    with opened(device) as store:
        assert read_all(store, name_of(2).blob_id) == payload_of(2, 100)


@pytest.mark.parametrize("contents", [b"", bytes(MIB)], ids=["truncated", "overwritten"])
def test_a_put_after_the_open_segment_was_damaged_survives_the_return_of_its_saved_version(tmp_path, contents):
    device = device_at(tmp_path)
    with opened(device) as store:
        store.put(name_of(1), memoryview(payload_of(1, 100)))
        (path,) = segment_files(device)
        saved = path.read_bytes()
        path.write_bytes(contents)
        store.put(name_of(2), memoryview(payload_of(2, 100)))
    path.write_bytes(saved)
    with opened(device) as store:
        assert [read_all(store, name_of(number).blob_id) for number in (1, 2)] == [
            payload_of(1, 100),
            payload_of(2, 100),
        ]


def change_marker(disk: Path, **fields: str) -> None:
    path = disk / "device.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | fields))


def test_a_damaged_cluster_id_fails_one_disk_but_a_foreign_disk_stops_the_start(tmp_path):
    with server_with(tmp_path, "a", "b", "c", "d") as server:
        bodies = fill(server, "kept")
        server.stop()
        change_marker(tmp_path / "a", cluster_id="0" * 32)
        assert read(server.start(), "kept", bodies) == bodies
        assert "starting without a disk" in server.log_tail()
        server.stop()
        change_marker(tmp_path / "a", uuid="1" * 32)
        with pytest.raises(ServerFailed):
            server.start()
        assert "belongs to cluster" in server.log_tail(1)
