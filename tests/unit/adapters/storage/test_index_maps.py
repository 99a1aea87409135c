"""The index in a small address space."""

import json
import resource
import shutil
import subprocess
import sys
import time
from contextlib import closing

import pytest

from app.adapters.storage import index_maps, index_rebuild
from app.adapters.storage.only_device import OnlyDevice
from app.adapters.storage.recovery import recover
from app.core.errors import Unavailable
from app.core.limits import GIB, INDEX_MAP_BYTES, MIB
from app.ports.storage import DiskError
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import device_at, name_of, opened
from tests.support.waiting import eventually

BLOBS = 14_000  # their index is larger than 1 MiB


def put(store, numbers):
    assert not any(store.put_many([(name_of(number), memoryview(b"x")) for number in numbers]))


@pytest.mark.parametrize(("bits", "expected"), [(39, 4 * GIB), (47, INDEX_MAP_BYTES), (56, INDEX_MAP_BYTES)])
def test_maps_of_64_devices_fit_into_the_address_space(tmp_path, monkeypatch, bits, expected):
    monkeypatch.setattr(index_maps, "address_space_bytes", lambda: 1 << bits)
    saved, recent = (index_maps.map_bytes(tmp_path / name) for name in ("data.mdb", "recent.mdb"))
    assert saved == expected
    assert 64 * (saved + recent) < 0.6 * (1 << bits)


def test_address_space_is_the_size_that_can_really_be_mapped():
    size = index_maps.address_space_bytes()
    assert (index_maps.can_map(size // 8), index_maps.can_map(size)) == (True, False)


def test_index_that_outgrows_its_map_is_reopened_and_can_be_rebuilt(tmp_path, monkeypatch):
    monkeypatch.setattr(index_maps, "address_space_bytes", lambda: 0)
    monkeypatch.setattr(index_maps, "_GROWTH_BYTES_MIN", MIB)
    monkeypatch.setattr(index_rebuild, "_LOAD_ROWS", 500)
    device = device_at(tmp_path, sync=lambda _: None, small_index_bytes=0)
    recover(device)
    reasons = []
    with closing(ThreadPool(2)) as offload, closing(OnlyDevice(device, offload)) as only:
        for first in range(0, BLOBS, 500):
            put(only._store, range(first, first + 500))
            only.maintain()
            try:
                only.poll(time.monotonic)
            except Unavailable as error:
                reasons.append(str(error))
                assert eventually(lambda: only.poll(time.monotonic) or not only.problem, 30)
    assert set(reasons) == {f"{tmp_path} is reopened, because its index has grown"}
    shutil.rmtree(device.index)
    with opened(device) as store:
        assert store.stats().blobs == BLOBS
        assert (device.index / "data.mdb").stat().st_size > MIB


def test_lack_of_address_space_is_named_and_does_not_discard_the_index(tmp_path, monkeypatch):
    device = device_at(tmp_path)
    with opened(device) as store:
        put(store, range(3))
    saved = (device.index / "data.mdb").read_bytes()
    monkeypatch.setattr(index_maps, "map_bytes", lambda _: 1 << 20 << 40)
    with pytest.raises(DiskError, match=r"address space.*ulimit -v"):
        recover(device)
    assert (device.index / "data.mdb").read_bytes() == saved


PAUSED_CHECK = """
import sys
from app.adapters.storage import index_walk
summarize = index_walk._summarize
index_walk._summarize = lambda rows: (print(flush=True), sys.stdin.read(), summarize(rows))[2]
index_walk._main()
"""


@pytest.mark.parametrize(("map_bytes", "result"), [(GIB, "digest"), (1, "inconclusive")])
def test_index_that_grows_during_its_check_is_not_taken_for_damaged(tmp_path, map_bytes, result):
    device = device_at(tmp_path)
    with opened(device) as store:
        put(store, range(10))
        store.maintain()
        command = [sys.executable, "-c", PAUSED_CHECK, str(device.index), str(map_bytes)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as check:
            assert [check.stdout.readline(), check.stdout.readline()] == [b"started\n", b"\n"]
            put(store, range(10, 500))
            store.maintain()
            check.stdin.close()
            assert result in json.load(check.stdout)


def test_failed_map_under_a_limit_is_no_damage_even_if_there_is_space_again(tmp_path, monkeypatch):
    device = device_at(tmp_path)
    recover(device)
    monkeypatch.setattr(index_maps, "map_bytes", lambda _: 1 << 60)
    monkeypatch.setattr(index_maps, "can_map", lambda _: True)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (GIB, GIB))
    with pytest.raises(DiskError, match="address space"):
        recover(device)
    monkeypatch.undo()
    assert not recover(device).rebuilt


def test_check_that_cannot_run_does_not_discard_the_index(tmp_path, monkeypatch):
    device = device_at(tmp_path)
    recover(device)
    (tmp_path / "state").write_text("open")
    with monkeypatch.context() as patched:
        patched.setattr(sys, "executable", shutil.which("false"))
        with pytest.raises(DiskError, match="could not be started"):
            recover(device)
    assert not recover(device).rebuilt
