"""Runs in the guest, and uses the storage layer directly, because an emulated server is slow."""

import os
import shutil
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any
from unittest.mock import patch

import gevent

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.recovery import recover
from app.adapters.storage.store import SegmentStore
from app.core.limits import MIB
from app.ports.storage import DiskPosition
from app.runtime import disk_space, disk_usage, new_directories, page_cache, physical_disks
from app.runtime.tasks import ThreadPool
from tests.support.payloads import noise
from tests.support.storage.chunk_stores import name_of, opened, read_all
from tests.zfs import pool

LENGTH = 100_000


def _device(directory: str, **options: Any) -> DeviceFiles:
    return DeviceFiles(Path(directory, "device"), segment_bytes_max=16 * MIB, **options)


def _put(store: SegmentStore, numbers: Sequence[int], length: int = LENGTH) -> None:
    for first in range(0, len(numbers), 20):
        blobs = [(name_of(number), memoryview(noise(length, number))) for number in numbers[first : first + 20]]
        assert not any(store.put_many(blobs))


def _delete(store: SegmentStore, numbers: Sequence[int]) -> None:
    remaining = [name_of(number).blob_id for number in numbers]
    while remaining:
        deleted = store.delete_many(remaining)
        assert any(deleted)
        remaining = [blob_id for blob_id, is_gone in zip(remaining, deleted, strict=True) if not is_gone]


def _maintain(store: SegmentStore) -> None:
    while store.maintain():
        pass


def _verified(store: SegmentStore, length: int = LENGTH) -> list[int]:
    numbers = [int.from_bytes(name.blob_id) for name in store.names()]
    assert all(read_all(store, name_of(number).blob_id) == noise(length, number) for number in numbers)
    return numbers


def _counted(commits: Counter[str], cause: str, function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any) -> Any:
        before = pool.open_transaction_group()
        try:
            return function(*arguments)
        finally:
            commits[cause] += pool.open_transaction_group() - before

    return call


def count_commits(directory: str, deletions: int, stride: int) -> dict[str, int]:
    """Delete each `stride`th fragment of sealed segments. The commits by phase, and by the call that waited."""
    commits: Counter[str] = Counter()
    with opened(_device(directory)) as store:
        _put(store, range(deletions * stride))
    with (
        opened(_device(directory, sync=_counted(commits, "fdatasync", os.fdatasync))) as store,
        pool.without_timed_commits(),
        patch("os.lseek", _counted(commits, "lseek", os.lseek)),
        patch.object(disk_space, "punch", _counted(commits, "punch", disk_space.punch)),
    ):
        _counted(commits, "deletion", _delete)(store, range(0, deletions * stride, stride))
        _counted(commits, "compaction", _maintain)(store)
        assert store.stats().blobs == deletions * (stride - 1)
    return commits


def list_during_uploads(directory: str) -> dict[str, int]:
    """The commits that the listing of an open segment with deleted fragments waits for, as in a scrub."""
    commits: Counter[str] = Counter()
    with opened(_device(directory)) as store:
        _put(store, range(40))
        _delete(store, range(0, 40, 2))
        with pool.without_timed_commits():
            listing = gevent.spawn(_counted(commits, "listing", store.list_in_disk_order), DiskPosition(), 20)
            number = 40
            while not listing.ready():
                _put(store, [number], 1_000)
                number += 1
        assert [fragment.name for fragment in listing.get().fragments] == list(map(name_of, range(1, 40, 2)))
    return commits


def measure_space(directory: str, length: int, count: int, stride: int) -> dict[str, int]:
    """The bytes that the dataset uses for fragments, and after the deletion of each `stride`th."""
    root = Path(directory)
    with opened(_device(directory)) as store:
        _put(store, range(count), length)
    sizes = {"written": pool.used_bytes(root)}
    with opened(_device(directory)) as store:
        free = store.bytes_free()
        _delete(store, range(0, count, stride))
        sizes["deleted"] = pool.used_bytes(root)
        _maintain(store)
        sizes["compacted"] = pool.used_bytes(root)
        sizes["gained"] = store.bytes_free() - free
        sizes["counted"] = store.stats().bytes_allocated
        assert _verified(store, length) == [number for number in range(count) if number % stride]
    return sizes


def change_without_closing(directory: str) -> None:
    """Afterwards, only the intent log has the fragments from 200 on, and the deletion of the even ones."""
    device = _device(directory)
    with opened(device) as store:
        _put(store, range(200))
    pool.set_commit_interval(pool.NEVER_S)
    before = pool.open_transaction_group()
    recover(device)
    store = SegmentStore(device, ThreadPool(4))
    _put(store, range(200, 240))
    _delete(store, range(0, 240, 2))
    assert pool.open_transaction_group() == before


def intact_fragments(directory: str) -> list[list[int]]:
    """After a recovery, and after a rebuild of the index."""
    device = _device(directory)
    with opened(device) as store:
        recovered = _verified(store)
    shutil.rmtree(device.index)
    with opened(device) as store:
        return [recovered, _verified(store)]


def probe_features(directory: str) -> dict[str, object]:
    root = Path(directory)
    (root / "probe").write_bytes(noise(MIB, 0))
    with (root / "probe").open("r+b", buffering=0) as file:
        fd = file.fileno()
        os.pread(fd, 1, 0)
        return {
            "is ZFS": disk_space.file_system_magic(fd) == disk_space.ZFS_MAGIC,
            "unsuitable": new_directories.why_unsuitable(root),
            "private files": new_directories.keeps_files_private(root),
            "cache probe": page_cache.find_cache_probe(fd) is not None,
            "RWF_NOWAIT": page_cache.read_without_waiting(fd, 0, 1) is not None,
            "fallocate": disk_space.allocate(fd, MIB, MIB) and os.fstat(fd).st_size == 2 * MIB,
            "punch": disk_space.punch(fd, 4096, 4096) and os.pread(fd, 4096, 4096) == bytes(4096),
            "blocks beyond the end": disk_space.reserve(fd, 0, 64 * MIB) and disk_space.has_blocks_beyond_end(fd),
        }


def describe_disks(*directories: str) -> dict[str, object]:
    paths = [Path(directory) for directory in directories]
    names = [disk_usage.file_system_names(path) for path in paths]
    return {
        "warnings": list(physical_disks.sharing_warnings({path: physical_disks.backing_of(path) for path in paths})),
        "file systems": len({name for name, _ in names}),
        "pools": len({shared for _, shared in names}),
    }
