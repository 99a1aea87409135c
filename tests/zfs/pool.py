"""The pool `tank`, as a process in the guest sees it."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NEVER_S = 3_600


def open_transaction_group() -> int:
    """A number that each commit of the pool increases by one."""
    return int(Path("/proc/spl/kstat/zfs/tank/txgs").read_text().splitlines()[-1].split()[0])


def commit() -> None:
    subprocess.run(["zpool", "sync", "tank"], check=True)


def set_commit_interval(seconds: int) -> None:
    Path("/sys/module/zfs/parameters/zfs_txg_timeout").write_text(str(seconds))
    commit()


@contextmanager
def without_timed_commits() -> Iterator[None]:
    """ZFS otherwise commits every five seconds, so that counts would depend on the speed of the emulation."""
    set_commit_interval(NEVER_S)
    try:
        yield
    finally:
        set_commit_interval(5)


def used_bytes(directory: Path) -> int:
    """Of the directory's dataset, after a commit."""
    commit()
    return int(subprocess.check_output(["zfs", "get", "-Hpo", "value", "referenced", directory]))
