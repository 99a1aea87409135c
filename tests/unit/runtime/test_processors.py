"""A container's share of the machine decides how many workers there are."""

import os
from pathlib import Path

import pytest

from app.runtime import processors


@pytest.fixture(autouse=True)
def eight_processors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)))


def machine(root: Path, groups: str, **files: str) -> Path:
    """A /proc and /sys; of file names `__` is a slash and `_` after cpu a dot."""
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/self/cgroup").write_text(groups)
    for name, content in files.items():
        path = root / "sys/fs/cgroup" / name.replace("__", "/").replace("cpu_", "cpu.")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
    return root


def test_count_without_cgroups_follows_cpu_affinity(tmp_path: Path) -> None:
    assert processors.usable(tmp_path) == 8


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/\n", {"cpu_max": "200000 100000\n"}, 2),
        ("0::/\n", {"cpu_max": "150000 100000\n"}, 2),
        ("0::/\n", {"cpu_max": "10000 100000\n"}, 1),
        ("0::/\n", {"cpu_max": "max 100000\n"}, 8),
        ("0::/\n", {"cpu_max": "6400000 100000\n"}, 8),
        ("0::/a/b\n", {"a__cpu_max": "300000 100000\n", "a__b__cpu_max": "max 100000\n"}, 3),
        ("0::/outside/id\n", {"cpu_max": "100000 100000\n"}, 1),
        ("3:cpu,cpuacct:/docker/id\n", {"cpu__cpu_cfs_quota_us": "400000", "cpu__cpu_cfs_period_us": "100000"}, 4),
        ("3:cpu,cpuacct:/\n2:cpuset:/\n", {"cpu__cpu_cfs_quota_us": "-1", "cpu__cpu_cfs_period_us": "100000"}, 8),
    ],
)
def test_the_tightest_control_group_counts(tmp_path: Path, groups: str, files: dict[str, str], expected: int) -> None:
    assert processors.usable(machine(tmp_path, groups, **files)) == expected
