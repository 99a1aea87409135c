"""The memory of a default server with many slow downloads, and the rate of a fast one beside them. Requires root.

    python -m tests.bench.overload_downloads [--clients 600] [--disks 1 4] [--forms plain encrypted]

One disk runs in a control group of 256 MiB, and four in 384 MiB. Version 1 of control groups does not charge sockets,
so their memory is read with `ss` and added. The exit code is 1 if a goal is missed.
"""

import argparse
import os
import re
import resource
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from app.core.limits import KIB, MIB
from app.core.machine_budget import MachineBudget
from app.runtime import processors
from app.runtime.download_budget import PLACE_BYTES
from tests.bench.budget import DefaultServer, MemoryGroup, marked, sampling
from tests.bench.sandbox import call
from tests.support.server import ZAPFS, Server
from tests.support.wire.connection import Connection

LIMIT_MIB = {1: 256, 4: 384}  # by the number of disks
FORMS = {"plain": {}, "encrypted": {"x-amz-server-side-encryption": "AES256"}}
OBJECT_BYTES = 32 * MIB
OBJECTS = 4
SLOW_READ_BYTES = 16 * KIB  # of each client in each second
SLOW_SECONDS = 10
FAST_DOWNLOADS = 8


@dataclass(frozen=True, slots=True)
class SlowDownloads:
    """One measurement. Sizes are in MiB."""

    disks: int
    form: str  # a key of FORMS
    limit: int  # of the control group
    budget: int  # for these downloads, as docs/reference/sizing.md states it
    before: int  # anonymous memory
    peak: int  # anonymous memory and sockets
    sockets: int  # at their peak
    refused: int  # downloads
    cut_off: int
    killed: int  # processes
    rate_alone: float  # MiB/s of one fast download
    rate_beside: float  # the same during the slow ones

    @property
    def meets_goal(self) -> bool:
        is_within = self.peak <= min(self.limit, self.before + self.budget)
        return is_within and not (self.refused or self.cut_off or self.killed)


def measure_slow_downloads(root: Path, disks: int, form: str = "plain", clients: int = 600) -> SlowDownloads:
    """Start a server with 1 or 4 disks below the empty directory `root`, and measure it."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    group = MemoryGroup(LIMIT_MIB[disks] * MIB)
    devices = [root / f"disk{number}" for number in range(disks)]
    for directory in devices:
        directory.mkdir(parents=True)
    arguments = ("--devices", ",".join(map(str, devices))) if disks > 1 else ()
    try:
        with DefaultServer(root / "data", dev=True, arguments=arguments, zapfs=(*group.launcher, *ZAPFS)) as server:
            assert server.raw().call("PUT", "/bench").status == 200
            return _measure(server, group, disks, form, clients)
    finally:
        group.path.rmdir()


def _measure(server: Server, group: MemoryGroup, disks: int, form: str, clients: int) -> SlowDownloads:
    data = os.urandom(OBJECT_BYTES)
    targets = [f"/bench/{form}{number}" for number in range(OBJECTS)]
    for number, target in enumerate(targets):
        assert server.raw().call("PUT", target, marked(data, number), FORMS[form]).status == 200
    _fast_rate(server, targets[0])  # fills the page cache
    rate_alone = _fast_rate(server, targets[0])
    before = group.anonymous_bytes()
    sockets = 0
    with sampling(group) as samples, _downloads(server, targets, clients) as connections:
        readers = [_SlowReader(connection) for connection in connections]
        rounds = 0
        while rounds < SLOW_SECONDS:
            time.sleep(1)
            for reader in readers:
                reader.read()
            rounds += all(reader.status or reader.is_cut for reader in readers)
            sockets = max(sockets, _socket_bytes(server))
        rate_beside = _fast_rate(server, targets[0])
        sockets = max(sockets, _socket_bytes(server))  # a busy server fills them only once the clients pause
        assert server.raw().call("GET", targets[1]).body == marked(data, 1)
    return SlowDownloads(
        disks=disks,
        form=form,
        limit=LIMIT_MIB[disks],
        budget=_budget_bytes(LIMIT_MIB[disks] * MIB, clients) // MIB,
        before=before // MIB,
        peak=(max(samples) + sockets) // MIB,
        sockets=sockets // MIB,
        refused=sum(reader.status != b"200" for reader in readers),
        cut_off=sum(reader.is_cut and reader.status == b"200" for reader in readers),
        killed=group.kills(),
        rate_alone=round(rate_alone),
        rate_beside=round(rate_beside),
    )


def _budget_bytes(memory: int, clients: int) -> int:
    machine = MachineBudget(processors.usable(), memory)
    worker = machine.per_worker(machine.server_workers)
    shared = worker.download_bytes + worker.send_queue_bytes + worker.read_ahead_bytes
    return machine.server_workers * shared + clients * PLACE_BYTES


@contextmanager
def _downloads(server: Server, targets: Sequence[str], count: int) -> Iterator[list[Connection]]:
    raw = server.raw()
    with ExitStack() as stack:
        connections = [stack.enter_context(raw.connect(120.0)) for _ in range(count)]
        for number, connection in enumerate(connections):
            target = targets[number % len(targets)]
            connection.send_head("GET", target, raw.head("GET", target))
        yield connections


class _SlowReader:
    """Never waits, so that one late response does not make the other clients stall."""

    def __init__(self, connection: Connection) -> None:
        self._socket = connection.sock
        self._socket.setblocking(False)
        self.status = b""
        self.is_cut = False

    def read(self) -> None:
        try:
            data = self._socket.recv(SLOW_READ_BYTES)
        except BlockingIOError:
            return
        except ConnectionError:
            data = b""
        self.is_cut = self.is_cut or not data
        self.status = self.status or data[9:12]


def _fast_rate(server: Server, target: str) -> float:
    room = bytearray(MIB)
    began = time.monotonic()
    for _ in range(FAST_DOWNLOADS):
        with _downloads(server, [target], 1) as (connection,):
            left = OBJECT_BYTES  # the head stands in for the last bytes
            while left > 0:
                count = connection.sock.recv_into(room)
                assert count, "the fast download was cut off"
                left -= count
    return FAST_DOWNLOADS * OBJECT_BYTES / MIB / (time.monotonic() - began)


def _socket_bytes(server: Server) -> int:
    """What the kernel charges for the server's sockets: received, reserved and queued bytes."""
    listing = call("ss", "-tmnH", f"( sport = :{server.s3_port} )")
    return sum(map(int, re.findall(r"[(,][rfw](\d+)", listing)))


def main() -> None:
    """Print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=600)
    parser.add_argument("--disks", type=int, nargs="+", choices=LIMIT_MIB, default=list(LIMIT_MIB))
    parser.add_argument("--forms", nargs="+", choices=FORMS, default=list(FORMS))
    options = parser.parse_args()
    results = []
    for disks, form in product(options.disks, options.forms):
        with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
            results.append(measure_slow_downloads(Path(name), disks, form, options.clients))
    print(*results, sep="\n")
    sys.exit(0 if all(each.meets_goal for each in results) else 1)


if __name__ == "__main__":
    main()
