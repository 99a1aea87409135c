"""Buffers, caches and the interval of database backups follow the size of the machine and of the database."""

import pytest

from app.core.backup.database_backups import BackupRecord
from app.core.limits import GIB, MIB
from app.core.memory_budgets import database_buffer_pool, galera_cache, worker_buffers
from app.runtime.processors import usable_memory


@pytest.mark.parametrize(("group", "file"), [("0::", "pod/memory.max"), ("4:memory:", "memory/memory.limit_in_bytes")])
def test_the_limit_of_an_enclosing_control_group_counts(tmp_path, group, file):
    assert usable_memory(tmp_path) > MIB
    files = {
        "proc/self/cgroup": f"{group}/pod/a",
        "sys/fs/cgroup/pod/a/memory.max": "max",
        f"sys/fs/cgroup/{file}": MIB,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert usable_memory(tmp_path) == MIB


def test_budgets_grow_with_the_memory_and_fit_the_disk():
    assert [worker_buffers(size) // MIB for size in (256 * MIB, GIB, 64 * GIB)] == [32, 64, 256]
    assert [database_buffer_pool(size) for size in (256 * MIB, 64 * GIB)] == [128 * MIB, 16 * GIB]
    assert [galera_cache(16 * GIB, room * GIB) // GIB for room in (0, 10, 200)] == [2, 10, 32]


def test_a_slow_database_backup_postpones_the_next():
    hour_ms = 3_600_000
    record = BackupRecord.decode(BackupRecord("slow", hour_ms, duration_ms=7 * hour_ms).encode())
    assert [record.timing(6 * 3_600).is_due(hours * hour_ms) for hours in (8, 21, 22)] == [False, False, True]
