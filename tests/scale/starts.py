"""The cost of starting and idling at two sizes ten times apart: `python -m tests.scale.starts`. Needs root.

Real processes run on file systems of their own, whose block requests the kernel counts. Every start has cold caches,
and is measured until a GET and a PUT succeed. Before a kill or a power failure, clients write almost enough to trigger
an index checkpoint. Fragments have 4 KiB, because their size does not affect these costs.

Run it on an idle machine: a `sync` by any other program counts as a request to every disk.
"""

import argparse
import fcntl
import itertools
import json
import mmap
import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.recovery import recover
from app.adapters.storage.segment_format import PAGE
from app.core.limits import COPY_AT_START_BYTES_MAX, MIB
from app.runtime.durable_files import sync_file_system
from tests.bench import machine
from tests.bench.rebuild import FourDisks, SixHosts, wait_for
from tests.bench.rebuild_fill import BUCKET, Dataset, chunk_of
from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.scale import goals
from tests.scale.database_fill import fill_database
from tests.support.server import ZAPFS, parents_of, temporary_directory
from tests.support.storage.loop_disk import DiskCounts, LoopDisk
from tests.support.wire.connection import Closed

LAYOUTS = {"server": FourDisks, "cluster": SixHosts}
STARTS = ("clean stop", "kill -9", "power failure")
_PUTS = 700
_QUIET_SECONDS = 40
_SETTLE_ROUNDS_MAX = 5
_MAP_LOCKED = 0x2000
_GROWTH_MAX = 1.5  # of the cost of a start, for ten times the size
_INDEX_READS = 300  # of the first comparison, if it begins in time; in a small index, its digests share a few pages
_READS_PER_MIB, _CPU_S_PER_MIB = 2, 0.01  # of a database that is small enough to be verified at a start


class StoreSize(NamedTuple):
    fragments: int = 2_000_000
    segments_per_disk: int = 20_000
    database_bytes: int = 2_000_000_000
    buckets: int = 10_000

    def times(self, factor):
        return StoreSize(*(max(1, int(value * factor)) for value in self))


class Trial:
    """One store at one size. `rows`: the measurements by event."""

    def __init__(self, store, disks, system):
        self.store, self.disks, self.system = store, disks, system
        self.rows = {}
        self._keys = itertools.count()

    def fill(self, size):
        store = self.store
        store.start()
        wait_for(lambda: store.s3.call("PUT", f"/{BUCKET}").status == 200, "the bucket exists")
        store.admin.request("POST", "/v1/cluster/scrub", {"paused": True})  # as outside of its daily window
        store.stop()
        chunks, written_ms = size.fragments // len(store.disks), time.time_ns() // 1_000_000 - 3 * 3_600_000
        segment_bytes = PAGE + 2 * PAGE * (chunks // size.segments_per_disk)
        dataset = Dataset(
            str(store.data_dir), [*map(str, store.disks)], chunks, PAGE * store.data, written_ms, segment_bytes
        )
        subprocess.run([sys.executable, "-m", "tests.bench.rebuild_fill", "fill", json.dumps(dataset)], check=True)
        if isinstance(store, FourDisks):
            fill_database(store.data_dir, size.database_bytes, size.buckets)
        store.start()
        wait_for(store.is_full, "the filled store is compared")
        if isinstance(store, FourDisks):  # otherwise the first checkpoint would begin during the idle period
            command = [*ZAPFS, "checkpoint", "create", "--dev", "--endpoint", store._server.console]
            subprocess.run(command, check=True, stdout=sys.stderr)

    def restart(self, event):
        self.store.stop() if event == "clean stop" else self._kill_under_load()
        for disk in (self.system, *self.disks):
            disk.fail_power() if event == "power failure" else disk.remount()
        with self._measured(event):
            self.store.start()
            wait_for(self._serves, "requests succeed")

    def replace_workers(self):
        parents = parents_of(self.store.pids())
        masters = set(parents.values())
        for pid, parent in parents.items():
            if pid not in masters and parents.get(parent) in parents:
                os.kill(pid, signal.SIGKILL)
        with self._measured("workers killed"):
            wait_for(self._serves, "requests succeed")

    def settle(self):
        """Wait until the work that earlier changes caused has ended."""
        for _ in range(_SETTLE_ROUNDS_MAX):
            before = [disk.counts() for disk in self.disks]
            for disk in self.disks:
                sync_file_system(disk.path)
            synced = [disk.counts() for disk in self.disks]
            time.sleep(_QUIET_SECONDS)
            was_clean = [one.bytes_written for one in before] == [one.bytes_written for one in synced]
            if was_clean and synced == [disk.counts() for disk in self.disks]:
                return

    def idle(self, seconds):
        """Some hosts evict every page that was not used for a minute, which an idle server's indexes then show."""
        indexes = [file for disk in self.store.disks for file in DeviceFiles(disk).index.glob("*.mdb")]
        with _kept_in_memory(indexes), self._measured("idle"):
            time.sleep(seconds)

    def lose_index(self):
        """Rebuild one index in a process that is killed halfway, and then to the end."""
        self.store.stop()
        device = DeviceFiles(self.store.disks[0])
        count = len(device.segment_ids())
        shutil.rmtree(device.index)
        self.disks[0].remount()
        with self._measured("index lost"):
            for last in (f" {count // 2} of {count} segments", "never"):
                if not (pid := os.fork()):
                    recover(
                        device, progress=lambda text, last=last: last in text and signal.raise_signal(signal.SIGKILL)
                    )
                    os._exit(0)
                assert os.waitpid(pid, 0)[1] == (0 if last == "never" else signal.SIGKILL)
        self.rows["index lost"]["segments"] = count

    def _put(self):
        number = next(self._keys)
        return self.store.s3.call("PUT", f"/{BUCKET}/new-{number}", chunk_of(-1 - number, 20_000)).status == 200

    def _serves(self):
        with suppress(OSError, Closed):
            first = self.store.s3.call("GET", f"/{BUCKET}/object-0", headers={"Range": "bytes=0-99"})
            return first.body == chunk_of(0, 100) and self._put()
        return False

    def _kill_under_load(self):
        def write_until_killed():
            with suppress(OSError, Closed):
                while self._put():
                    pass

        with ExitStack() as stack, ThreadPoolExecutor(4) as clients:
            for disk in self.store.disks:  # maintenance would write a checkpoint at a random moment
                fcntl.flock(stack.enter_context((disk / "upkeep").open("a")), fcntl.LOCK_EX)
            pids = self.store.pids()
            assert all(clients.map(lambda _: self._put(), range(_PUTS)))
            for _ in range(3):
                clients.submit(write_until_killed)
            self._put()
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        with suppress(ChildProcessError):  # this is the first process of the sandbox, so it inherits all of them
            while os.wait():
                pass

    @contextmanager
    def _measured(self, event):
        disks = (self.system, *self.disks)
        before, cpu_s = [disk.counts() for disk in disks], _cpu_seconds()
        yield
        system, *data = (disk.counts().since(then) for disk, then in zip(disks, before, strict=True))
        row = DiskCounts(*map(max, zip(*data, strict=True)))._asdict()
        row |= {"system_reads": system.reads, "cpu_s": _cpu_seconds() - cpu_s, "memory": _anonymous_bytes()}
        self.rows[event] = row
        print(self.store.name, event, row, file=sys.stderr)


@contextmanager
def _kept_in_memory(files):
    with ExitStack() as stack:
        for path in files:
            with path.open("rb") as file:
                stack.enter_context(mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED | _MAP_LOCKED, mmap.PROT_READ))
        yield


def _cpu_seconds():
    """Of all processes that this one started, including those that have ended."""
    ticks = 0
    for pid in machine.descendants([os.getpid()]):
        with suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[13 if pid == os.getpid() else 11 : 15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def _anonymous_bytes():
    total = 0
    for pid in machine.descendants([os.getpid()])[1:]:
        with suppress(OSError, IndexError):
            total += int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Pss_Anon:")[2].split()[0]) * 1024
    return total


def measure(directory, layout, size, idle_seconds):
    """Runs in a sandbox, whose end stops the processes and unmounts the disks."""
    store = LAYOUTS[layout](directory / "store")
    trial = Trial(store, [LoopDisk(path, 200 << 30) for path in store.disks], LoopDisk(store.data_dir, 200 << 30))
    trial.fill(StoreSize(*size))
    trial.settle()
    trial.idle(idle_seconds)
    for event in STARTS:
        trial.restart(event)
    if layout == "server":
        trial.replace_workers()
    trial.lose_index()
    return trial.rows


def missed_goals(small, large, verified_mib):
    """A line for each goal that the measurements miss. `verified_mib`: how much more of the larger database a start
    verifies."""
    idle, lost = large["idle"], large["index lost"]
    limits = {
        "idle: requests to a data disk": (idle["reads"] + idle["writes"] + idle["syncs"], 0),
        "idle: CPU time": (idle["cpu_s"], 1.3 * small["idle"]["cpu_s"]),
        "idle: memory": (idle["memory"], 1.3 * small["idle"]["memory"]),
        "index lost: reads": (lost["reads"], 3 * lost["segments"]),
    }
    reads = _INDEX_READS + _READS_PER_MIB * verified_mib
    allowances = {"reads": reads, "system_reads": reads, "cpu_s": _CPU_S_PER_MIB * verified_mib}
    for event, (name, allowance) in itertools.product(STARTS, allowances.items()):
        limits[f"{event}: {name}"] = large[event][name], min(5_000, _GROWTH_MAX * small[event][name] + allowance)
    return [f"{goal}: {value:,.1f} exceeds {most:,.1f}" for goal, (value, most) in limits.items() if value > most]


_COLUMNS = {
    "reads": ("reads", 1),
    "MB read": ("bytes_read", 1e6),
    "writes": ("writes", 1),
    "MB written": ("bytes_written", 1e6),
    "syncs": ("syncs", 1),
    "reads of the database's disk": ("system_reads", 1),
    "CPU ms": ("cpu_s", 1e-3),
    "memory, MiB": ("memory", 1 << 20),
}


def _print_table(layout, size, small, large):
    print(
        f"\n{layout}, {size}. Each cell: a tenth of the size / the full size. I/O is that of the busiest data disk.\n"
    )
    print(f"| event | {' | '.join(_COLUMNS)} |\n|{'---|' * (1 + len(_COLUMNS))}")
    for event in small:
        cells = (
            f"{small[event][key] / unit:,.0f} / {large[event][key] / unit:,.0f}" for key, unit in _COLUMNS.values()
        )
        print(f"| {event} | {' | '.join(cells)} |", flush=True)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.scale.starts", description=__doc__)
    parser.add_argument("--layouts", nargs="+", choices=LAYOUTS, default=list(LAYOUTS))
    parser.add_argument("--scale", type=float, default=1, help="factor for both sizes; 1 needs 50 GB of disk space")
    parser.add_argument("--idle-seconds", type=int, default=600)
    given, missed = parser.parse_args(), []
    size = StoreSize().times(given.scale)

    def run(layout, factor):
        with temporary_directory() as directory:
            return run_in_sandbox(measure, directory, layout, size.times(factor), given.idle_seconds, seconds=7_200)

    for layout in given.layouts:
        with ThreadPoolExecutor(2) as pool:
            small, large = pool.map(run, [layout] * 2, (0.1, 1))
        _print_table(layout, size, small, large)
        less, more = (min(size.times(factor).database_bytes, COPY_AT_START_BYTES_MAX) for factor in (0.1, 1))
        verified_mib = (more - less) / MIB if layout == "server" else 0
        missed += [f"{layout}: {line}" for line in missed_goals(small, large, verified_mib)]
    sys.exit(goals.report(missed))


if __name__ == "__main__":
    main()
