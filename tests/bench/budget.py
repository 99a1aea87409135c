"""A default server under a memory limit, and the spread of connections over workers. Requires root.

    python -m tests.bench.budget [--memory 256 384] [--clients 32] [--size 64]

The server runs in a control group below that of the benchmark, without swap, on one directory and then on four. The
clients upload and verify one object each, at the same time, and then a backup is made. The exit code is 1 if a
process was killed or a request failed.
"""

import argparse
import os
import re
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from app.core.limits import MIB
from tests.bench.sandbox import call
from tests.support.server import ZAPFS, Server
from tests.support.wire.connection import Closed

WORKERS = 16
ROUNDS = 5


class DefaultServer(Server):
    """Chooses its own number of workers."""

    def command(self) -> list[str]:
        command = super().command()
        index = command.index("--workers")
        return command[:index] + command[index + 2 :]


class MemoryGroup:
    """A control group of version 1 or 2."""

    def __init__(self, limit_bytes: int) -> None:
        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        self.is_v1 = "memory" in own
        # In version 2, a group with processes cannot have limited children.
        parent = Path(f"/sys/fs/cgroup/memory{own['memory']}") if self.is_v1 else Path("/sys/fs/cgroup")
        self.path = Path(tempfile.mkdtemp(prefix="zapfs-bench-", dir=parent))
        limits = {"memory.max": limit_bytes, "memory.swap.max": 0}
        if self.is_v1:
            limits = {"memory.limit_in_bytes": limit_bytes, "memory.swappiness": 0}
        for name, value in limits.items():
            (self.path / name).write_text(str(value))

    @property
    def launcher(self) -> tuple[str, ...]:
        return "sh", "-c", f'echo $$ >{self.path}/cgroup.procs && exec "$@"', "sh"

    def anonymous_bytes(self) -> int:
        return self._field("memory.stat", "rss" if self.is_v1 else "anon") + self._field("memory.stat", "shmem")

    def kills(self) -> int:
        return self._field("memory.oom_control" if self.is_v1 else "memory.events", "oom_kill")

    def _field(self, file: str, name: str) -> int:
        return int(dict(line.split() for line in (self.path / file).read_text().splitlines())[name])


@contextmanager
def sampling(group: MemoryGroup) -> Iterator[list[int]]:
    samples = [group.anonymous_bytes()]
    done = threading.Event()

    def sample() -> None:
        while not done.wait(0.02):
            samples.append(group.anonymous_bytes())

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()


def upload(server: Server, data: bytes, number: int) -> bool:
    """Distinct bytes in each chunk, because equal chunks are stored once."""
    raw = server.raw()
    with raw.connect(600.0) as connection:
        return raw.on(connection, "PUT", f"/bench/{number}", marked(data, number)).status == 200


def download(server: Server, data: bytes, number: int) -> bool:
    raw = server.raw()
    with raw.connect(600.0) as connection:
        return raw.on(connection, "GET", f"/bench/{number}").body == marked(data, number)


def passes(transfer: Callable[[Server, bytes, int], bool], server: Server, data: bytes, number: int) -> bool:
    try:
        return transfer(server, data, number)
    except (Closed, OSError):
        return False


def marked(data: bytes, number: int) -> bytes:
    body = bytearray(data)
    body[::MIB] = bytes([number % 256]) * len(body[::MIB])
    return bytes(body)


def under_limit(root: Path, disks: int, limit_mib: int, options: argparse.Namespace) -> bool:
    """Print one row for each phase. Returns whether all passed."""
    group = MemoryGroup(limit_mib * MIB)
    devices = [root / f"disk{number}" for number in range(disks)]
    for directory in (*devices, root / "backups"):
        directory.mkdir(parents=True)
    arguments = ("--devices", ",".join(map(str, devices))) if disks > 1 else ()
    data = os.urandom(options.size * MIB)
    is_good = True
    try:
        with (
            DefaultServer(root / "data", dev=True, arguments=arguments, zapfs=(*group.launcher, *ZAPFS)) as server,
            ThreadPoolExecutor(options.clients) as clients,
        ):
            assert server.raw().call("PUT", "/bench").status == 200
            numbers = range(options.clients)
            phases = {
                "idle": lambda: [time.sleep(5) is None],
                "uploads": lambda: list(clients.map(partial(passes, upload, server, data), numbers)),
                "downloads": lambda: list(clients.map(partial(passes, download, server, data), numbers)),
                "backup": lambda: [back_up(server, root / "backups")],
            }
            for name, run in phases.items():
                began = time.monotonic()
                with sampling(group) as samples:
                    failed = run().count(False)
                cells = (
                    disks,
                    limit_mib,
                    name,
                    max(samples) // MIB,
                    f"{time.monotonic() - began:.0f}",
                    failed,
                    group.kills(),
                )
                print(f"| {' | '.join(map(str, cells))} |", flush=True)
                is_good = is_good and not failed and not group.kills()
    finally:
        group.path.rmdir()
    return is_good


def back_up(server: Server, destination: Path) -> bool:
    done = server.launch_raw(("backup", "create", str(destination), "--data-dir", str(server.data_dir)), 600)
    sys.stderr.write(done.stderr if done.returncode else "")
    return done.returncode == 0


def serving_workers(server: Server) -> int:
    """The number of workers that get one of as many connections as there are workers."""
    with ExitStack() as connections:
        for _ in range(WORKERS):
            connections.enter_context(server.raw().connect(60.0))
        time.sleep(1)
        sockets = call("ss", "-tnpH", "state", "established", f"( sport = :{server.s3_port} )")
    time.sleep(0.5)
    return len(set(re.findall(r"pid=(\d+)", sockets)))


def main() -> None:
    """Print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--memory", type=int, nargs=2, default=(256, 384), help="the two limits in MiB")
    parser.add_argument("--clients", type=int, default=32)
    parser.add_argument("--size", type=int, default=64, help="of each object, in MiB")
    options = parser.parse_args()
    print("| disks | limit | phase | peak anonymous MiB | seconds | failed | processes killed |")
    print("|---" * 7 + "|")
    results = []
    for disks, limit_mib in zip((1, 4), options.memory, strict=True):
        with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
            results.append(under_limit(Path(name), disks, limit_mib, options))
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name, Server(Path(name, "data"), WORKERS, dev=True) as server:
        time.sleep(10)  # until all workers accept
        counts = [serving_workers(server) for _ in range(ROUNDS)]
    print(f"\nworkers that serve {WORKERS} connections, of {WORKERS}: {', '.join(map(str, counts))}")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
