"""A directory that is removed or renamed while it is in use, and made again by somebody else, is not touched."""

import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from app.adapters.raft.log import DirectoryDisk
from app.adapters.storage.index_layers import LOCK_FILES
from app.adapters.storage.store import SegmentStore
from app.core.errors import StoreError, Unavailable
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, read_all


def removed(path: Path) -> None:
    shutil.rmtree(path)


def renamed(path: Path) -> None:
    path.rename(path.with_name("elsewhere"))


def attempt(work: Callable[[], object]) -> None:
    """What a server that does not know yet tries; most of it fails."""
    with suppress(StoreError):
        work()


def files_of(root: Path) -> dict[str, tuple[int, int]]:
    """Inode and time of change of everything below a directory."""
    return {
        str(path.relative_to(root)): (path.stat().st_ino, path.stat().st_mtime_ns)
        for path in root.rglob("*")
        if path.is_file() and path.name not in LOCK_FILES
    }


@pytest.mark.parametrize("how", [removed, renamed])
def test_upkeep_writes_and_the_end_of_a_chunk_store_stay_in_its_own_directory(tmp_path: Path, how) -> None:
    device = device_at(tmp_path / "device", segment_bytes_max=64 * 1024)

    def use(old: SegmentStore) -> None:
        for number in range(4):
            attempt(lambda number=number: old.put(name_of(number), memoryview(payload_of(number, 50_000))))
            attempt(lambda number=number: old.delete(name_of(number).blob_id))
            attempt(old.maintain)

    with suppress(Unavailable), opened(device) as old:  # it cannot say that it left a removed one cleanly
        use(old)
        how(device.root)
        with opened(device) as new:
            for number in range(100, 108):
                new.put(name_of(number), memoryview(payload_of(number, 50_000)))
        before = files_of(device.root)
        use(old)
    assert files_of(device.root) == before
    with opened(device) as new:
        for number in range(100, 108):
            assert read_all(new, name_of(number).blob_id) == payload_of(number, 50_000)


@pytest.mark.parametrize("how", [removed, renamed])
def test_a_managers_log_stays_in_its_own_directory(tmp_path: Path, how) -> None:
    path = tmp_path / "raft"
    old = DirectoryDisk(path)
    old.replace("log", b"old")
    how(path)
    new = DirectoryDisk(path)
    new.replace("log", b"new")
    with suppress(OSError):
        old.append("log", b" entry")
    with suppress(OSError):
        old.replace("log", b"old snapshot")
    with suppress(OSError):
        old.truncate("log", 0)
    old.close()
    assert new.read("log") == b"new"
    new.close()
