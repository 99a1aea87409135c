"""Slows running processes down with control groups of version 1 or 2. Needs root."""

import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

_ROOT = Path("/sys/fs/cgroup")
_PERIOD_US = 100_000  # the default of Docker and Kubernetes


def _is_version_2() -> bool:
    return (_ROOT / "cgroup.controllers").exists()


@contextmanager
def _group_of(pids: Iterable[int], controller: str, old_name: str) -> Iterator[Path]:
    """A new group with these processes and the children that they start."""
    parent = _ROOT if _is_version_2() else _ROOT / old_name
    if _is_version_2():
        (_ROOT / "cgroup.subtree_control").write_text(f"+{controller}")
    group = Path(tempfile.mkdtemp(prefix="zapfs-", dir=parent))
    try:
        _move(pids, group)
        yield group
    finally:
        while left := (group / "cgroup.procs").read_text().split():
            _move(map(int, left), parent)
        group.rmdir()


def _move(pids: Iterable[int], group: Path) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            (group / "cgroup.procs").write_text(str(pid))


@contextmanager
def cpu_quota(pids: Iterable[int], cores: float) -> Iterator[None]:
    """Give the processes this much CPU time together."""
    with _group_of(pids, "cpu", "cpu") as group:
        (group / ("cpu.max" if _is_version_2() else "cpu.cfs_quota_us")).write_text(str(int(cores * _PERIOD_US)))
        yield


@contextmanager
def write_limit(pids: Iterable[int], mounts: Sequence[Path], bytes_per_s: int) -> Iterator[None]:
    """Let the processes write this much to each file system, which must have a whole block device."""
    with _group_of(pids, "io", "blkio") as group:
        for mount in mounts:
            number = mount.stat().st_dev
            device = f"{os.major(number)}:{os.minor(number)}"
            if _is_version_2():
                (group / "io.max").write_text(f"{device} wbps={bytes_per_s}")
            else:
                (group / "blkio.throttle.write_bps_device").write_text(f"{device} {bytes_per_s}")
        yield
