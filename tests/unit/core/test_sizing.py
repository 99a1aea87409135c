"""Buffers, caches and the interval of database backups follow the size of the machine and of the database."""

import pytest

from app.backup.rules.database_backups import BackupRecord
from app.config import settings
from app.core.limits import GIB, MIB
from app.core.machine_budget import MachineBudget
from app.core.memory_budgets import database_buffer_pool, galera_cache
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


@pytest.mark.parametrize(("total", "expected"), [("1024 kB", MIB), ("4096 kB", 2 * MIB), ("0 kB", 2 * MIB)])
def test_the_memory_that_a_container_shows_in_meminfo_counts(tmp_path, total, expected):
    files = {
        "proc/meminfo": f"MemTotal:        {total}\nMemFree:  512 kB",
        "proc/self/cgroup": "0::/",
        "sys/fs/cgroup/memory.max": "max",
        "sys/fs/cgroup/memory.high": 2 * MIB,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert usable_memory(tmp_path) == expected


def test_budgets_grow_with_the_memory_and_fit_the_disk():
    assert [database_buffer_pool(size) for size in (256 * MIB, 64 * GIB)] == [128 * MIB, 16 * GIB]
    assert [galera_cache(16 * GIB, room * GIB) // GIB for room in (0, 10, 200)] == [2, 10, 32]


@pytest.mark.parametrize(
    ("cores", "memory", "server", "cluster"),
    [(4, 100 * MIB, 1, 1), (4, 256 * MIB, 1, 1), (64, 2 * GIB, 8, 4), (16, 64 * GIB, 16, 4), (256, 512 * GIB, 64, 4)],
)
def test_default_workers_follow_cores_and_memory(monkeypatch, cores, memory, server, cluster):
    monkeypatch.setattr(settings, "machine_budget", lambda: MachineBudget(cores, memory))
    assert settings.resolve_settings({}, {}, is_server=True).workers == server
    assert settings.resolve_settings({}, {}).workers == cluster


def test_defaults_follow_the_number_of_workers_unless_they_are_set(monkeypatch):
    monkeypatch.setattr(settings, "machine_budget", lambda: MachineBudget(64, 16 * GIB))
    found = [settings.resolve_settings({"workers": count}, {}) for count in ("4", "64")]
    assert [(each.buffer_pool_bytes // MIB, each.metadata_connections) for each in found] == [(256, 16), (64, 8)]
    assert settings.resolve_settings({"workers": "64", "buffer_pool_bytes": "1GiB"}, {}).buffer_pool_bytes == GIB


@pytest.mark.parametrize("cores", [1, 4, 16, 64])
@pytest.mark.parametrize("memory", [GIB, 4 * GIB, 16 * GIB, 256 * GIB])
def test_all_default_workers_together_fit_into_the_memory(cores, memory):
    machine = MachineBudget(cores, memory)
    each = machine.per_worker(machine.server_workers)
    worker_bytes = 2 * each.buffer_bytes + each.read_ahead_bytes + each.sql_cache_bytes
    assert machine.server_workers * worker_bytes < 0.7 * memory
    assert each.rate_columns > machine.server_workers


def test_a_slow_database_backup_postpones_the_next():
    hour_ms = 3_600_000
    record = BackupRecord.decode(BackupRecord("slow", hour_ms, duration_ms=7 * hour_ms).encode())
    assert [record.timing(6 * 3_600).is_due(hours * hour_ms) for hours in (8, 21, 22)] == [False, False, True]
