"""Real power failures of the file systems of a device, and of a whole server. Needs root."""

import errno
import os
from contextlib import closing, suppress

import pytest

from app.runtime.durable_files import writeback_error
from tests.chaos.accidents.sandbox import call, run_in_sandbox
from tests.chaos.power_failure import PHASES, survive
from tests.chaos.server_power_failure import PowerFailure
from tests.support.storage.chunk_stores import device_at, name_of, opened, read_all
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until


def test_power_failure_in_each_phase_keeps_acknowledged_changes(tmp_path):
    assert run_in_sandbox(survive, tmp_path, [*range(2 * len(PHASES))]).keys() == set(PHASES)


@pytest.mark.parametrize("file_system", ["xfs", "btrfs"])
def test_power_failure_during_deletion_or_compaction_keeps_acknowledged_changes(tmp_path, file_system):
    phases = ["delete", "compact"]
    assert run_in_sandbox(survive, tmp_path, [*range(6)], phases, file_system).keys() == set(phases)


@pytest.mark.parametrize("seed", [20261121, 20261122], ids=["one disk", "standbys"])
def test_power_failure_of_a_server_keeps_acknowledged_writes(tmp_path, seed):
    assert "all as allowed" in PowerFailure(seed, tmp_path, rounds=2).run()


def recover_on_a_full_disk(directory):
    with closing(LoopDisk(directory / "disk", 32 << 20)) as disk:
        device, names = device_at(disk.path / "device"), [name_of(number) for number in range(400)]
        if not (pid := os.fork()):
            with opened(device) as store:
                os._exit(any(store.put_many([(name, memoryview(b"data")) for name in names])))
        assert os.waitpid(pid, 0)[1] == 0
        disk.fail_power()
        with (disk.path / "filler").open("wb", buffering=0) as filler, suppress(OSError):
            while filler.write(bytes(4096)):
                pass
        with opened(device) as store:
            assert {read_all(store, name.blob_id) for name in names} == {b"data"}
            return sum(store.delete_many([name.blob_id for name in names]))


def fail_writeback(directory):
    """A thin volume whose pool is full: write() succeeds, and the kernel fails to write the page later."""
    pool = directory / "pool"
    pool.mkdir()
    call("mount", "-t", "tmpfs", "-o", "size=40m,huge=never", "tmpfs", pool)
    with closing(LoopDisk(pool / "disk", 32 << 20)) as disk, (disk.path / "file").open("wb", buffering=0) as file:
        file.write(bytes(1 << 20))
        before = writeback_error(disk.path / "file")
        with suppress(OSError):
            (pool / "filler").write_bytes(bytes(40 << 20))
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # starts the writeback
        return before, wait_until(lambda: writeback_error(disk.path / "file"))


def test_failed_writeback_is_detected_without_a_sync(tmp_path):
    before, after = run_in_sandbox(fail_writeback, tmp_path)
    assert (before, after in (errno.EIO, errno.ENOSPC)) == (0, True)


def test_full_disk_serves_reads_and_deletions_after_a_power_failure(tmp_path):
    assert run_in_sandbox(recover_on_a_full_disk, tmp_path) == 400
