"""The counters of a device explain the blocks of its segments."""

import json
import os
from contextlib import closing
from dataclasses import asdict
from unittest.mock import Mock

import pytest

from app.adapters.storage import index_counts, remote_device
from app.adapters.storage.file_host_client import verified_body
from app.adapters.storage.remote_device import RemoteDevice
from app.core.limits import KIB, MIB
from app.ports.storage import ChunkStoreStats, DiskPosition
from app.runtime import disk_space
from tests.support.storage.chunk_stores import device_at, name_of, opened, segment_files
from tests.support.storage.file_host import hosting

pytestmark = pytest.mark.real_disk

RECORD = 68 * KIB


def put(store, numbers):
    for number in numbers:
        store.put(name_of(number), memoryview(bytes(64 * KIB - 1)))


def unexplained(stats):
    space = stats.space
    return stats.bytes_allocated - space.records - space.tables - space.preallocated - space.dead


@pytest.mark.parametrize("punches", [True, False])
def test_counters_explain_the_allocated_blocks(tmp_path, monkeypatch, punches):
    if not punches:
        monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    device = device_at(tmp_path, segment_bytes_max=2 * MIB)
    with opened(device) as store:
        put(store, range(70))
        assert all(store.delete_many([name_of(number).blob_id for number in range(0, 30, 3)]))
        stats = store.stats()
        assert stats.bytes_allocated == sum(path.stat().st_blocks * 512 for path in segment_files(device))
    assert (stats.space.records, unexplained(stats)) == (60 * RECORD, 0)
    assert stats.space.dead == pytest.approx(0 if punches else 10 * RECORD, abs=16 * KIB)
    assert stats.space.preallocated == pytest.approx(MIB - 10 * RECORD, abs=16 * KIB)
    assert MIB < stats.space.index < 2 * MIB


def test_scrub_finds_blocks_that_the_file_system_has_added(tmp_path):
    device = device_at(tmp_path)
    with opened(device) as store:
        put(store, range(10))
    (path,) = segment_files(device)
    with opened(device) as store, path.open("r+b") as file:
        assert disk_space.reserve(file.fileno(), os.fstat(file.fileno()).st_size, MIB)
        store.scrub(DiskPosition(), MIB)
        assert unexplained(store.stats()) == pytest.approx(MIB, abs=16 * KIB)


def test_space_is_unknown_after_an_earlier_release_changed_the_index_until_it_is_counted(tmp_path, monkeypatch):
    with opened(device_at(tmp_path)) as store:
        put(store, range(3))
        with monkeypatch.context() as earlier:
            earlier.setattr(index_counts, "write_space", Mock())
            put(store, range(3, 5))
        put(store, [5])
        assert store.stats().space is None
        store.maintain()
        assert store.stats().space.records == 6 * RECORD


def test_file_host_sends_the_space_only_on_request(tmp_path):
    with hosting(tmp_path) as host, closing(host.peer()) as peer:
        [(device_id, device)] = host.devices.items()
        put(device, range(2))
        released = json.loads(verified_body(peer.call("GET", f"/blob/v1/{device_id}/stats")))
        assert list(released) == ["blobs", "bytes_live", "bytes_allocated", "bytes_free", "segments"]
        assert RemoteDevice(device_id, peer, Mock()).stats() == device.stats()
        assert device.stats().space.records == 2 * RECORD


def test_space_of_an_earlier_file_host_is_unknown(monkeypatch):
    released = asdict(ChunkStoreStats(1, 2, 3, 4, 5))
    del released["space"]
    monkeypatch.setattr(remote_device, "verified_body", lambda _: json.dumps(released))
    assert RemoteDevice("d" * 32, Mock(), Mock()).stats() == ChunkStoreStats(1, 2, 3, 4, 5, None)
