"""Disk space is taken where the file system can, and nothing is written where it cannot."""

import ctypes
import errno
import os
from pathlib import Path

import pytest

from app.adapters.metadata.sqlite import Checkpointer
from app.runtime import disk_space
from migrations.run import migrate_sqlite
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, read_all


@pytest.fixture
def unsupported(monkeypatch: pytest.MonkeyPatch) -> None:
    """As on FUSE, 9p and NFS before 4.2."""

    class Libc:
        fstatfs = disk_space._libc.fstatfs

        def fallocate64(self, *_: int) -> int:
            ctypes.set_errno(errno.EOPNOTSUPP)
            return -1

    monkeypatch.setattr(disk_space, "_libc", Libc())


def test_space_is_allocated_and_released(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w+b") as file:
        assert disk_space.allocate(file.fileno(), 0, 1 << 20)
        assert (os.fstat(file.fileno()).st_size, os.fstat(file.fileno()).st_blocks * 512 >= 1 << 20) == (1 << 20, True)
        assert disk_space.punch(file.fileno(), 0, 1 << 20)
        assert os.fstat(file.fileno()).st_blocks == 0


def test_other_allocation_errors_are_raised(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with (tmp_path / "file").open("rb") as file, pytest.raises(OSError, match="Bad file descriptor"):
        disk_space.allocate(file.fileno(), 0, 4096)


@pytest.mark.usefixtures("unsupported")
def test_stores_work_without_space_preallocation(tmp_path: Path) -> None:
    with opened(device_at(tmp_path / "device")) as store:
        store.put(name_of(1), memoryview(payload_of(1, 50_000)))
        assert sum(path.stat().st_size for path in (tmp_path / "device" / "segments").iterdir()) < 100_000
    with opened(device_at(tmp_path / "device")) as store:
        assert read_all(store, name_of(1).blob_id) == payload_of(1, 50_000)
    migrate_sqlite(tmp_path / "zapfs.db")
    checkpointer = Checkpointer(str(tmp_path / "zapfs.db"), str(tmp_path / "commit"))
    assert (tmp_path / "zapfs.db-wal").stat().st_size == 0
    checkpointer.close()
