"""The lock file of a device's index is stored outside the device, so that a device that hangs does not halt its
readers."""

import shutil
from contextlib import ExitStack, closing

import pytest

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.index_layers import LOCK_FILES
from app.adapters.storage.recovery import recover


@pytest.fixture
def device(tmp_path):
    return DeviceFiles(tmp_path / "disk", reserve_bytes=0, locks=tmp_path / "run" / "indexes")


def open_index(device):
    index = Index(device)
    assert index.is_complete
    index.close()


def lock_files(device):
    return {path for path in device.locks.iterdir() if not path.is_symlink()}


def test_index_lock_file_links_to_lock_directory(device):
    recover(device)
    open_index(device)
    assert {(device.index / name).resolve() for name in LOCK_FILES} == lock_files(device)


def test_a_device_comes_from_another_directory_or_from_an_earlier_release(device, tmp_path):
    recover(DeviceFiles(device.root, reserve_bytes=0))
    assert not (device.index / "lock.mdb").is_symlink()
    recover(device)
    shutil.rmtree(device.locks)
    elsewhere = DeviceFiles(device.root, reserve_bytes=0, locks=tmp_path / "other")
    recover(elsewhere)
    open_index(elsewhere)
    assert len(lock_files(elsewhere)) == len(LOCK_FILES)


def test_a_rebuilt_index_has_its_lock_outside_too(device):
    recover(device)
    shutil.rmtree(device.index)
    recover(device)
    assert (device.index / "lock.mdb").is_symlink()


def test_indexes_of_64_devices_fit_into_the_address_space(tmp_path):
    with ExitStack() as opened:
        for number in range(64):
            (tmp_path / str(number)).mkdir()
            assert not opened.enter_context(closing(Index(DeviceFiles(tmp_path / str(number))))).is_complete
