"""A failed file system is released, and its device returns with its index."""

import errno
import gc
import os
import signal
import subprocess
import sys
import time
from contextlib import closing
from unittest.mock import Mock, patch

import lmdb
import pytest

from app.adapters.storage import index_check, index_rebuild, recovery
from app.adapters.storage.device import IsolatedDevice
from app.adapters.storage.index import Index
from app.adapters.storage.index_layers import LOCK_FILES
from app.adapters.storage.only_device import OnlyDevice
from app.adapters.storage.recovery import recover
from app.adapters.storage.store import SegmentStore
from app.core import limits
from app.core.errors import Unavailable
from app.ports.storage import DEVICE_DOWN, DEVICE_FAILING, DEVICE_UP, BlobRange
from app.runtime import page_cache, unchanged
from app.runtime.tasks import ThreadPool
from tests.support.server import ROOT
from tests.support.storage.chunk_stores import bytes_of, device_at, name_of, opened, payload_of, read_all
from tests.support.storage.disk_faults import BadSectors, files_in_use, remount

DATA = payload_of(1, 300_000)
BLOB_ID = name_of(1).blob_id
EIO = OSError(errno.EIO, "Input/output error")


@pytest.fixture
def files(tmp_path, monkeypatch):
    """A device with one blob, whose index must not be rebuilt."""
    made = device_at(tmp_path / "disk", locks=tmp_path / "run", small_index_bytes=0)
    recovery.prepare_device(made, "cluster", "node")
    with opened(made) as store:
        store.put(name_of(1), memoryview(DATA))
    monkeypatch.setattr(index_rebuild, "rebuild", Mock(side_effect=AssertionError("the index was discarded")))
    gc.disable()  # it would close what the device has only dropped
    yield made
    gc.enable()


@pytest.fixture
def device(files):
    """It has read and written. Its clock stands still, so no pause ends."""
    with closing(
        IsolatedDevice(recovery.read_marker(files).device_id, files, ("cluster", "node"), lambda: 1.0)
    ) as made:
        made.check_health()
        made.put(name_of(2), memoryview(DATA))
        assert made.read_fragment(BLOB_ID) == DATA
        yield made


def shut_down(monkeypatch, root):
    BadSectors(monkeypatch).failed = root
    monkeypatch.setattr(unchanged, "_stamp_of", Mock(side_effect=EIO))


def test_device_that_was_mounted_again_is_up_after_one_check(device, tmp_path):
    remount(device.root, tmp_path / "former")
    device.check_health()
    assert (device.health().status, files_in_use(tmp_path / "former")) == (DEVICE_UP, [])
    assert [device.read_fragment(name_of(number).blob_id) for number in (1, 2)] == [DATA, DATA]


def test_unmounted_device_is_released_and_returns_without_a_pause(device, tmp_path):
    device.root.rename(tmp_path / "former")
    for _ in range(2 * limits.DEVICE_ERRORS_MAX):
        device.check_health()
    assert (device.health().status, device.health().errors, files_in_use(tmp_path)) == (DEVICE_DOWN, 1, [])
    (tmp_path / "former").rename(device.root)
    device.check_health()
    assert device.read_fragment(name_of(2).blob_id) == DATA


@pytest.mark.parametrize("has_requests", [False, True])
def test_file_system_that_has_shut_down_is_released_by_the_next_check(device, tmp_path, monkeypatch, has_requests):
    shut_down(monkeypatch, device.root)
    while has_requests and device.health().status != DEVICE_FAILING:
        with pytest.raises(Unavailable):
            device.read_fragment(BLOB_ID)
    device.check_health()
    assert (device.health().status, files_in_use(tmp_path)) == (DEVICE_DOWN, [])


def test_slow_client_does_not_keep_a_failed_file_system_in_use(device, tmp_path, monkeypatch):
    with device.open(BLOB_ID) as reader:
        span = reader.span(0, len(DATA))
        shut_down(monkeypatch, device.root)
        device.check_health()
        assert files_in_use(tmp_path) == []
        with (tmp_path / "other").open("wb+") as other:
            assert other.fileno() != span.fd
        with pytest.raises(OSError, match="Bad file descriptor"):
            bytes_of(span)
        with pytest.raises(Unavailable):
            reader.read(0, len(DATA))


def test_reader_of_a_directory_that_was_only_detached_stays_valid(device, tmp_path):
    with device.open(BLOB_ID) as reader:
        span = reader.span(0, len(DATA))
        device.root.rename(tmp_path / "former")
        device.check_health()
        assert bytes_of(span) == DATA
    assert files_in_use(tmp_path) == []


def test_cached_pages_of_a_failed_file_system_are_not_offered_for_sending(device, monkeypatch):
    with device.open(BLOB_ID) as reader:
        reader.span(0, len(DATA))
    monkeypatch.setattr(page_cache, "_mincore", lambda *_: None)  # such a file system rejects mappings too
    BadSectors(monkeypatch).failed = device.root
    assert device.span_cached(BlobRange(blob_id=BLOB_ID, size=len(DATA), offset=0, length=len(DATA))) is None


def test_closing_a_replaced_device_releases_the_former_one(device, tmp_path):
    remount(device.root, tmp_path / "former")
    device.close()
    assert files_in_use(tmp_path) == []


def test_device_waits_without_a_pause_while_another_process_recovers_it(device, tmp_path):
    remount(device.root, tmp_path / "former")
    with (device.root / "lock").open("rb+") as lock:
        assert recovery.system_calls.try_lock_file(lock.fileno())
        device.check_health()
        assert "another process" in device.health().why
    device.check_health()
    assert device.health().status == DEVICE_UP


@pytest.mark.parametrize("was_closed", [False, True])
def test_new_mount_shares_no_lock_file_with_a_process_that_still_has_the_former_one(files, tmp_path, was_closed):
    if was_closed:
        remount(files.root, tmp_path / "copy")
    with opened(files) as late:
        late.put(name_of(2), memoryview(DATA))
        locks = {(files.index / name).stat().st_ino for name in LOCK_FILES}
        if was_closed:
            files.root.rename(tmp_path / "former")
            (tmp_path / "copy").rename(files.root)
            with pytest.raises(Unavailable, match="needs recovery"):
                recovery.join_device(files)
        else:
            remount(files.root, tmp_path / "former")
        with opened(files) as store:
            assert locks.isdisjoint((files.index / name).stat().st_ino for name in LOCK_FILES)
            assert store.has_many([BLOB_ID, name_of(2).blob_id]) == [True, not was_closed]


def test_index_on_another_disk_keeps_only_the_lock_of_the_file_that_stays(tmp_path):
    files = device_at(tmp_path / "disk", locks=tmp_path / "run", indexes=tmp_path)
    recover(files)
    before = [(files.index / name).resolve() for name in LOCK_FILES]
    remount(files.root, tmp_path / "former")
    recover(files)
    assert [(files.index / name).resolve() in before for name in LOCK_FILES] == [True, False]


def test_only_device_is_released_and_not_created_again_in_the_empty_mount_point(files, tmp_path, monkeypatch):
    with closing(ThreadPool(2)) as offload, closing(OnlyDevice(files, offload)) as only:
        only.put(name_of(2), memoryview(DATA))
        with monkeypatch.context() as patched:
            shut_down(patched, files.root)
            with pytest.raises(Unavailable, match="Input/output error"):
                only.poll(time.monotonic)
        assert files_in_use(tmp_path) == []
        files.root.rename(tmp_path / "former")
        only.poll(time.monotonic)
        assert not files.root.exists()
        (tmp_path / "former").rename(files.root)
        only.poll(time.monotonic)
        assert read_all(only, name_of(2).blob_id) == DATA


def test_store_that_fails_to_open_keeps_no_file(files, tmp_path, monkeypatch):
    monkeypatch.setattr("app.adapters.storage.index_watch.IndexWatch._stat_files", Mock(side_effect=EIO))
    with closing(ThreadPool(1)) as offload, pytest.raises(Unavailable, match="Input/output error"):
        SegmentStore(files, offload)
    assert files_in_use(tmp_path) == []


def test_index_that_is_already_open_is_not_discarded(files):
    with closing(Index(files)), pytest.raises(Unavailable, match="already open"):
        recover(files)
    assert not recover(files).rebuilt


@pytest.mark.parametrize("code", [errno.EIO, errno.EMFILE, errno.EACCES, errno.ENOLCK])
def test_error_of_the_system_does_not_discard_the_index(files, code):
    error = lmdb.Error(os.strerror(code))
    error.code = code
    with patch("lmdb.open", side_effect=error), pytest.raises(Unavailable, match=os.strerror(code)):
        recover(files)
    assert not recover(files).rebuilt


def test_check_that_cannot_open_the_index_finds_no_damage(files):
    lock = (files.index / LOCK_FILES[0]).resolve()
    lock.unlink()
    lock.symlink_to(lock)
    device = files.with_open_directory()
    with pytest.raises(Unavailable, match="did not finish"):
        index_check.walk_index(device, print)
    device.close_directory()


def test_check_that_is_killed_does_not_discard_the_index(files, monkeypatch):
    read, kills = index_check._read_output, [signal.SIGKILL]

    def read_until_killed(pid, pipe, progress):
        if not kills:
            return read(pid, pipe, progress)
        os.kill(pid, kills.pop())
        read(pid, pipe, progress)
        return index_check.index_walk.STARTED

    monkeypatch.setattr(index_check, "_read_output", read_until_killed)
    (files.root / "state").write_text("unverified")
    assert (recover(files).rebuilt, kills) == (False, [])


CLOSING = """
from gevent import monkey
monkey.patch_all()
import errno, os, gevent.os
from app.runtime.file_closing import close_files_natively

def failing(fd):
    raise OSError(errno.EIO, "Input/output error")

close_files_natively()
fd = os.open("/", os.O_RDONLY)
os.fstat = gevent.os._fstat = failing
os.close(fd)
assert not os.path.exists(f"/proc/self/fd/{fd}")
"""


def test_worker_closes_a_file_whose_attributes_cannot_be_read():
    subprocess.run([sys.executable, "-c", CLOSING], cwd=ROOT, check=True)
