"""Measures checkpoints, backups, standbys and starts at two database sizes, and exits with 3 if a goal is missed.

    python -m tests.scale.checkpoints [--megabytes 2000] [--directory DIR]

Each job runs the server's code in a process of its own. Bytes are those of system calls, whether cached or not.
"""

import argparse
import hashlib
import multiprocessing
import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock

import gevent
import pytest

from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.adapters.standby.link import read_link
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.page_sums import PageSums
from app.backup.procedures.checkpoints import Checkpoints
from app.backup.procedures.server_backups import ServerBackups
from app.backup.procedures.source import BackupProcess, MetadataSource
from app.backup.services.jobs import BackupJob
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import Repository
from app.core.limits import COPY_AT_START_BYTES_MAX
from app.core.model import NULL_VERSION, Content, Version
from app.operations.clock import new_id, now_ms
from app.operations.database import standbys
from app.operations.node import credentials
from app.ports.metadata import Commit
from app.runtime.process import limit_malloc_arenas
from app.runtime.tasks import ThreadPool
from tests.scale import goals
from tests.scale.database_fill import bucket_name, fill_database
from tests.support.stopped_server import Machine

MB = 1_000_000
PUT_BYTES_MAX = 200_000
"""That a job may write for each small PUT: a few B-tree pages, each in a block of up to 32 KiB, and their key lists."""


class Cost(NamedTuple):
    read: int
    written: int
    cpu_s: float
    memory: int


@contextmanager
def machine_at(root: Path) -> Iterator[Machine]:
    with pytest.MonkeyPatch.context() as patch:
        machine = Machine(root, patch, "ab")
        machine.directory, machine.in_use = machine.place("data"), machine.settings
        yield machine


@contextmanager
def source_of(machine: Machine) -> Iterator[MetadataSource]:
    keys = tuple(credentials.master_keys(machine.settings, machine.directory, create=False))
    with machine.store() as store, closing(ThreadPool(1)) as offload:
        running = BackupProcess(machine.settings, Mock(), offload, keys)
        yield MetadataSource(running, store, StateFileFollower(machine.directory.cluster), Sealer(keys[0], os.urandom))


def finish(job: BackupJob) -> None:
    while not job.finished_ms:
        gevent.sleep(0.01)
    assert not job.error, job.error


def put_objects(machine: Machine, count: int) -> None:
    with machine.store() as store:
        bucket = store.bucket_get(bucket_name(0))
        for _ in range(count):
            key, ref_id, body = os.urandom(16).hex().encode(), new_id(), os.urandom(100)
            etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
            version = Version(bucket.bucket_id, key, NULL_VERSION, 0, ref_id, 100, etag, now_ms(), bucket.owner)
            store.commit(Commit(version, Content(ref_id, 100, body, ())))
    machine.put("begins the next log")


def checkpoint(machine: Machine) -> None:
    with source_of(machine) as source:
        finish(Checkpoints(source, None).start(verifies_all=False))


def back_up(machine: Machine) -> None:
    """With the prune that follows a scheduled backup. The files are written by this process, so that they count."""
    (directory := machine.root / "backup").mkdir(exist_ok=True)
    with source_of(machine) as source:
        backups = ServerBackups(source, Mock(), Mock())
        repository = Repository(DirectoryFiles(directory, source.running.offload.call))
        backups.sessions._access = Mock(open=Mock(return_value=nullcontext(repository)))
        for start in (backups.start_backup, backups.start_prune):
            finish(start(backups.destination(str(directory))))


def apply_logs(machine: Machine) -> None:
    with closing(LogFiles(machine.place("a").database.parent)) as logs:
        assert logs.finished()
        logs.apply(logs.finished())


def create_standby(machine: Machine) -> None:
    (standby,) = read_link(machine.directory.database).standbys
    standbys.retire_standby(machine.directory, standby.attempt, Path(standby.target))
    standbys.create_standby(machine.settings, standbys.StandbyTarget(standby.place, Path(standby.target)), bool)


def start(machine: Machine, *, lost_power: bool = False) -> None:
    if lost_power:
        with closing(PageSums(machine.directory.database)) as sums:
            sums.write_head(sums.head()._replace(boot=b"another boot"))
    machine.start()
    assert machine.standbys() == ["a"]


def _counter(file: str, name: str) -> int:
    return int(re.search(rf"{name}:\s*(\d+)", Path("/proc/self", file).read_text())[1])


def measure(root: Path, job: Callable[[Machine], object]) -> Cost:
    with machine_at(root) as machine:
        before = _counter("io", "rchar"), _counter("io", "wchar"), time.process_time()
        job(machine)
        after = _counter("io", "rchar"), _counter("io", "wchar"), time.process_time()
    return Cost(*(new - old for old, new in zip(before, after, strict=True)), _counter("status", "VmHWM") * 1024)


def measure_in_child(root: Path, job: Callable[[Machine], object]) -> Cost:
    with multiprocessing.get_context("spawn").Pool(1, limit_malloc_arenas) as pool:  # as in a worker of the server
        return pool.apply(measure, (root, job))


def costs_at(root: Path, size: int, puts: int, run: Callable[..., Cost]) -> dict[str, Cost]:
    with machine_at(root) as machine:
        machine.run()
        fill_database(machine.directory.root, size)
        first = {"start, clean": start, "first checkpoint": checkpoint, "first backup": back_up}
        costs = {name: run(root, job) for name, job in first.items()}
        put_objects(machine, puts)
        later = {
            "applying logs": apply_logs,
            "checkpoint": checkpoint,
            "backup": back_up,
            "new standby": create_standby,
        }
        costs |= {name: run(root, job) for name, job in later.items()}
        put_objects(machine, puts)
        costs["start, power failure"] = run(root, partial(start, lost_power=True))
    shutil.rmtree(root)
    return costs


def missed_counts(costs: dict[str, Cost], size: int, puts: int) -> Iterator[str]:
    """The goals that hold at any size."""
    for name in ("checkpoint", "backup", "applying logs"):
        if costs[name].written > puts * PUT_BYTES_MAX:
            yield f"{name} wrote {costs[name].written} bytes after {puts} PUTs"
    for name in ("first checkpoint", "first backup", "new standby"):
        if costs[name].written > 1.05 * size + 2 * MB:
            yield f"{name} wrote the database more than once"
    if costs["new standby"].read > 2.05 * size + 4 * MB:
        yield "a new standby took more than one pass over the database and one over the copy"


def missed_ratios(small: dict[str, Cost], large: dict[str, Cost], small_size: int) -> Iterator[str]:
    for name, cost in large.items():
        if cost.memory > 1.3 * small[name].memory:
            yield f"the memory of {name} grows with the database"
        is_bounded = name.startswith("start") and small_size > 0.7 * COPY_AT_START_BYTES_MAX
        if is_bounded and cost.read > 1.5 * small[name].read:
            yield f"the reads of {name} grow with the database"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=2000, help="the larger size; the other one is a tenth")
    parser.add_argument("--directory", help="needs five times that space")
    options = parser.parse_args()
    sizes, results, missed = (options.megabytes * MB // 10, options.megabytes * MB), [], []
    print(f"{'database MB':>11}  {'job':22}{'read MB':>10}{'written MB':>12}{'CPU s':>8}{'memory MB':>11}")
    with tempfile.TemporaryDirectory(prefix="zapfs-scale-", dir=options.directory) as directory:
        for size in sizes:
            results.append(costs := costs_at(Path(directory, str(size)), size, 100, measure_in_child))
            missed += missed_counts(costs, size, 100)
            for name, (read, written, cpu_s, memory) in costs.items():
                print(f"{size // MB:11}  {name:22}{read / MB:10.1f}{written / MB:12.2f}{cpu_s:8.2f}{memory // MB:11}")
    missed += missed_ratios(*results, sizes[0])
    return goals.report(missed)


if __name__ == "__main__":
    sys.exit(main())
