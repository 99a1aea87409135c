"""A small device that is kept 80 % full accepts every write. Needs root."""

import random
from contextlib import closing
from unittest.mock import patch

import pytest

from app.adapters.storage.device_files import DeviceFiles
from app.core.limits import KIB, MIB
from app.runtime import disk_space
from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.support.storage.chunk_stores import name_of, opened
from tests.support.storage.loop_disk import LoopDisk

DATA = memoryview(random.Random(0).randbytes(252 * KIB))
BATCH = 16


def churn(directory, file_system, punches):
    """Replace the contents at random. With holes, the open segment is large enough for all of them. Without, a
    segment is as large as the reserve, as by default."""
    dice = random.Random(1)
    with (
        closing(LoopDisk(directory / "disk", (200 if file_system == "ext4" else 400) * MIB, file_system)) as disk,
        opened(
            DeviceFiles(disk.path / "device", reserve_bytes=32 * MIB, segment_bytes_max=(256 if punches else 32) * MIB)
        ) as store,
        patch.object(disk_space, "punch", disk_space.punch if punches else lambda *_: False),
    ):
        capacity = int(0.8 * store.bytes_free()) // (256 * KIB)
        stored = []
        for first in range(0, 2 * capacity + 256, BATCH):
            if len(stored) >= capacity:
                dice.shuffle(stored)
                assert all(store.delete_many([stored.pop().blob_id for _ in range(BATCH)]))
                while not punches and store.maintain():
                    pass
            names = [name_of(number) for number in range(first, first + BATCH)]
            errors = store.put_many([(name, DATA) for name in names])
            assert not any(errors), (first, capacity, errors[-1], store.stats())
            stored += names


@pytest.mark.parametrize("file_system", ["ext4", "xfs", "btrfs"])
def test_deleted_records_of_an_open_segment_free_their_space_at_once(tmp_path, file_system):
    run_in_sandbox(churn, tmp_path, file_system, True)


def test_compaction_keeps_up_without_hole_punching(tmp_path):
    run_in_sandbox(churn, tmp_path, "ext4", False)
