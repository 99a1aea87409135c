"""How fast a replaced disk is rebuilt: `python -m tests.bench.rebuild [--cluster]`.

A real server with four disks (2+2), or a cluster of six file hosts with one disk each (4+2), loses a disk. It is
replaced as the manual says, and the time runs from that command until the product reports full redundancy. The report
is then checked: with fsck, by reading the objects while two other disks are absent, which needs the rebuilt fragments,
and by comparing every fragment on the new disk with the original.

All disks are directories on one file system, so the figures show the cost of the work, not the speed of real disks.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

from app.cli.admin.client import AdminClient, AdminCredentials
from app.cli.serve import local_cluster
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from tests.bench import machine
from tests.bench.rebuild_fill import BUCKET, Dataset, chunk_of, objects_of
from tests.support.server import ROOT, ZAPFS, Server, clean_environment, pids_of_group, temporary_directory
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

KIB, MIB = 1 << 10, 1 << 20
SMALL_BYTES, LARGE_BYTES = 8 * KIB, 8 * MIB
UNLIMITED = 1 << 40
_POLL_SECONDS = 0.5  # the status costs CPU time too
_WAIT_SECONDS_MAX = 3_600.0
_WRITTEN_MS = time.time_ns() // 1_000_000 - 3 * 3_600_000  # healing treats blobs of the last two hours differently
_CLIENT_BYTES = 100 * KIB


def wait_for(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + _WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting until {what}")
        time.sleep(_POLL_SECONDS)


class Layout:
    """A store with one fragment of every chunk on each of its `disks`. The first disk is the one to be replaced."""

    name: str
    data: int  # fragments that are read to rebuild one
    hosts: int
    disks: list[Path]
    data_dir: Path
    admin: AdminClient
    s3: RawClient

    def status(self) -> dict[str, Any]:
        return self.admin.request("GET", "/v1/cluster")

    def devices(self) -> list[dict[str, Any]]:
        return self.admin.request("GET", "/v1/cluster/devices")["devices"]

    def is_full(self) -> bool:
        status = self.status()
        return status["healed"] and status["redundancy"]["level"] == "full"

    def count_down(self) -> int:
        return sum(one["state"] == "in" and one["status"] != "up" for one in self.devices())


class FourDisks(Layout):
    """A `zapfs server` with four disks."""

    name, data, hosts = "4 disks, 2+2", 2, 1

    def __init__(self, root: Path) -> None:
        self.disks = [root / f"disk-{number}" for number in range(1, 5)]
        self.data_dir = root / "data"
        self._server = Server(
            self.data_dir,
            dev=True,
            arguments=["--devices", ",".join(map(str, self.disks))],
            environment={"ZAPFS_LOG_LEVEL": "warning"},
        )

    def start(self) -> None:
        server = self._server.start()
        keys = AdminCredentials(server.credentials.access_key, server.credentials.secret_key)
        self.admin, self.s3 = AdminClient(server.console, keys, "us-east-1"), server.raw()

    def stop(self) -> None:
        self._server.stop()

    def close(self) -> None:
        self._server.close()

    def pids(self) -> list[int]:
        return self._server.pids()

    def swap_disk(self) -> None:
        self.disks[0].rename(self.disks[0].with_name("failed"))
        wait_for(self.count_down, "the disk is down")
        self.disks[0].mkdir()

    def replace(self) -> None:
        self.admin.request("POST", "/v1/disks/replace", {"path": str(self.disks[0])})

    def fsck_arguments(self) -> list[str]:
        return ["--data-dir", str(self.data_dir)]


class SixHosts(Layout):
    """One manager, one gateway on SQLite, and six file hosts."""

    name, data, hosts = "6 hosts, 4+2", 4, 6

    def __init__(self, root: Path) -> None:
        self._lock = local_cluster.claim_directory(root)
        quiet = {kind: {"log_level": "warning"} for kind in (MANAGER, GATEWAY, FILE_HOST)}
        size = ClusterSize(managers=1, gateways=1, hosts=self.hosts, devices=1)
        plan = self._plan = local_cluster.write_plan(root, size, PlanOptions(False, quiet, usual_ports=False))
        self._cluster = LocalCluster(plan)
        self._gateway = plan.of_kind(GATEWAY)[0]
        self.disks = [Path(host.settings["devices"][0]) for host in plan.of_kind(FILE_HOST)]
        self.data_dir = Path(self._gateway.settings["data_dir"])
        self.s3 = RawClient(*self._gateway.bind("s3_bind"), Credentials(plan.access_key, plan.secret_key))

    def start(self) -> None:
        self._cluster.start(lambda: time.sleep(_POLL_SECONDS))
        self.admin = self._cluster.admin()

    def stop(self) -> None:
        assert not self._cluster.stop()

    def close(self) -> None:
        self._cluster.stop()
        os.close(self._lock)

    def pids(self) -> list[int]:
        return [pid for one in self._cluster.processes.values() if one.pid for pid in pids_of_group(one.pid)]

    def swap_disk(self) -> None:
        """The host is restarted with the new disk at another path."""
        host, old = self._plan.of_kind(FILE_HOST)[0], self.disks[0]
        process = self._cluster.processes[host.node_id]
        process.signal(signal.SIGTERM)
        assert process.wait(60)
        old.rename(old.with_name("failed"))
        self.disks[0] = old.with_name("new")
        host.config.write_text(host.config.read_text().replace(f'"{old}"', f'"{old}", "{self.disks[0]}"'))
        process.start()
        self._cluster.wait_ready([host], lambda: time.sleep(_POLL_SECONDS))
        wait_for(lambda: len(self.devices()) > self.hosts and self.count_down() == 1, "the new disk is registered")

    def replace(self) -> None:
        devices = self.devices()
        old = [one["number"] for one in devices if one["state"] == "in" and one["status"] != "up"]
        new = [one["number"] for one in devices if one["state"] == "waiting"]
        self.admin.request("POST", "/v1/cluster/replace", {"devices": old, "by": new})

    def fsck_arguments(self) -> list[str]:
        return ["--config", str(self._gateway.config)]


Store = FourDisks | SixHosts


@dataclass(frozen=True, slots=True)
class Case:
    """The parameters of one rebuild.

    `limit`: heal_bytes_per_s of each host. `verified_max`: with more chunks, fsck is left out, and only about so
    many are read through S3. `clients`: one client writes and reads during the rebuild.
    """

    chunks: int
    chunk_bytes: int
    limit: int
    verified_max: int
    clients: bool


@dataclass(slots=True)
class Rebuild:
    """The measurements of one rebuild.

    `progress`: (seconds, fragments on the new disk) whenever the reported number changed. `written`: fragments that
    repair and rebalancing wrote. `growth_bytes`: the most that the resident memory of a process grew.
    """

    seconds: float = 0.0
    cpu_s: float = 0.0
    growth_bytes: int = 0
    written: int = 0
    progress: list[tuple[float, int]] = field(default_factory=list)
    latencies_s: list[float] = field(default_factory=list)

    def steady_rate(self, fragments: int) -> float | None:
        """Fragments a second without the start and the end; None when the rebuild was too short to measure."""
        middle = [one for one in self.progress if 0.1 * fragments <= one[1] <= 0.85 * fragments]
        return (middle[-1][1] - middle[0][1]) / (middle[-1][0] - middle[0][0]) if len(middle) > 2 else None


def rebuild(store: Store, case: Case) -> Rebuild:
    """Replace the first disk, and watch until the redundancy is reported as full."""
    known = {one["number"] for one in store.devices()}
    store.swap_disk()
    found, pids = Rebuild(), store.pids()
    resident = {pid: machine.resident_bytes(pid) for pid in pids}
    cpu_s, begun = machine.cpu_seconds(pids), time.monotonic()
    store.replace()

    def is_done() -> bool:
        held = sum(one["fragments"] or 0 for one in store.devices() if one["number"] not in known)
        if not found.progress or held != found.progress[-1][1]:
            found.progress.append((time.monotonic() - begun, held))
        found.growth_bytes = max(found.growth_bytes, *(machine.resident_bytes(pid) - resident[pid] for pid in pids))
        if case.clients:
            found.latencies_s += _client_requests(store.s3, len(found.latencies_s))
        return store.is_full()

    wait_for(is_done, "the redundancy is full")
    found.seconds, found.cpu_s = time.monotonic() - begun, machine.cpu_seconds(pids) - cpu_s
    found.written = sum(one["done"] for one in store.status()["work"] if one["kind"] != "scrub")
    store.admin.request("POST", "/v1/cluster/repair", {"paused": True})  # the checks must see what was reported
    return found


def _client_requests(s3: RawClient, number: int) -> list[float]:
    """The seconds that a PUT and a GET took."""
    body, target = chunk_of(-1 - number, _CLIENT_BYTES), f"/{BUCKET}/client-{number}"
    begun = time.monotonic()
    assert s3.call("PUT", target, body).status == 200
    stored = time.monotonic()
    assert s3.call("GET", target).body == body
    return [stored - begun, time.monotonic() - stored]


def verify(store: Store, case: Case) -> str:
    """Exits unless the redundancy is really full; returns what was checked."""
    stride = -(-case.chunks // case.verified_max)
    if stride == 1:
        with _step("fsck"):
            command = [*ZAPFS, "fsck", *store.fsck_arguments()]
            done = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True)
        if done.returncode or "unreadable objects: 0" not in done.stdout:
            raise SystemExit(f"fsck failed although the redundancy was reported as full:\n{done.stdout}{done.stderr}")
    for disk in store.disks[1:3]:
        disk.rename(disk.with_name(f"{disk.name}-absent"))
    wait_for(lambda: store.count_down() == 2, "two other disks are down")
    time.sleep(2)  # every worker checks its disks once a second
    with _step("read without two other disks"):
        for key, members in list(objects_of(case.chunks, case.chunk_bytes).items())[::stride]:
            response = store.s3.call("GET", f"/{BUCKET}/{key}")
            if response.body != b"".join(chunk_of(number, case.chunk_bytes) for number in members):
                raise SystemExit(f"{key} cannot be read without two other disks: {response.status} {response.code}")
    with _step("stop and compare the new disk"):
        store.stop()
        _run_offline("compare", store, case)
    return "fsck, reads, comparison" if stride == 1 else f"1 in {stride} reads, comparison"


def _run_offline(action: str, store: Store, case: Case) -> None:
    dataset = Dataset(str(store.data_dir), list(map(str, store.disks)), case.chunks, case.chunk_bytes, _WRITTEN_MS)
    command = [sys.executable, "-m", "tests.bench.rebuild_fill", action, json.dumps(dataset)]
    subprocess.run(command, cwd=ROOT, env=clean_environment(LD_PRELOAD=""), check=True)


def run_case(store: Store, case: Case) -> str:
    """The row of one rebuild."""
    with _step("start and fill"):
        store.start()
        wait_for(store.is_full, "the empty store is ready")
        assert store.s3.call("PUT", f"/{BUCKET}").status == 200
        store.admin.request("POST", "/v1/cluster/repair", {"rate": case.limit})
        store.admin.request("POST", "/v1/cluster/scrub", {"paused": True})
        store.stop()
        _run_offline("fill", store, case)
    with _step("restart and compare"):
        store.start()
        wait_for(lambda: all(one["fragments"] == case.chunks for one in store.devices()), "every disk is reported")
        wait_for(store.is_full, "the filled store is compared")
    with _step("rebuild"):
        found = rebuild(store, case)
    print(_row(store, case, found, "not yet"), file=sys.stderr)
    return _row(store, case, found, verify(store, case))


HEAD = (
    "| layout | chunks | seconds | fragments/s | MiB/s rebuilt | CPU µs per fragment | writes per lost fragment "
    "| steady traffic, MiB/s | limit, MiB/s | memory growth, MiB | slowest client request, ms | verified by |\n"
    + "|---" * 12
    + "|"
)


def _row(store: Store, case: Case, found: Rebuild, verified: str) -> str:
    fragment_mib = case.chunk_bytes / store.data / MIB
    rate, steady = case.chunks / found.seconds, found.steady_rate(case.chunks)
    size = f"{case.chunk_bytes // MIB} MiB" if case.chunk_bytes >= MIB else f"{case.chunk_bytes // KIB} KiB"
    cells = [
        store.name,
        f"{case.chunks:,} of {size}",
        f"{found.seconds:,.1f}",
        f"{rate:,.0f}",
        f"{rate * fragment_mib:,.1f}",
        f"{found.cpu_s / case.chunks * 1e6:,.0f}",
        f"{found.written / case.chunks:.2f}",
        "" if steady is None else f"{steady * fragment_mib * (store.data + 1):,.1f}",
        "none" if case.limit == UNLIMITED else f"{case.limit * store.hosts / MIB:,.0f}",
        f"{found.growth_bytes / MIB:,.0f}",
        f"{max(found.latencies_s) * 1e3:,.0f}" if found.latencies_s else "",
        verified,
    ]
    return f"| {' | '.join(cells)} |"


@contextmanager
def _step(name: str) -> Iterator[None]:
    begun = time.monotonic()
    yield
    print(f"{name}: {time.monotonic() - begun:.1f} s", file=sys.stderr, flush=True)


_SLOW_SYNC = """
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int fd) { usleep(DELAY_US); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { usleep(DELAY_US); return syscall(SYS_fdatasync, fd); }
"""


@contextmanager
def _slow_syncs(milliseconds: int) -> Iterator[None]:
    """Processes that are started meanwhile wait before each sync."""
    with temporary_directory() as directory, mock.patch.dict(os.environ):
        if milliseconds:
            library = str(directory / "slow_sync.so")
            command = ["cc", "-shared", "-fPIC", f"-DDELAY_US={milliseconds * 1000}", "-xc", "-", "-o", library]
            subprocess.run(command, input=_SLOW_SYNC, text=True, check=True)
            os.environ["LD_PRELOAD"] = library
        yield


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.rebuild", description=__doc__)
    add = parser.add_argument
    add("--cluster", action="store_true", help="six file hosts (4+2) instead of one server with four disks (2+2)")
    add("--small", type=int, nargs="*", default=[30_000], help="numbers of 8 KiB chunks; 300000 adds about 8 minutes")
    add("--large", type=int, default=128, help="number of 8 MiB chunks, or 0")
    add("--rate", type=int, help="limit of each host for large chunks in MiB/s, 0 for none (64; in a cluster 8)")
    add("--verify-max", type=int, help="with more chunks, omit fsck and sample the reads (30,000; in a cluster 3,000)")
    add("--sync-ms", type=int, default=0, help="delay each fsync and fdatasync of the servers; needs a C compiler")
    add("--clients", action="store_true", help="write and read 100 KiB objects meanwhile; their CPU time is included")
    add("--dir", help="where the disks are created; 300,000 chunks need 11 GiB, in a cluster 17 GiB")
    return parser.parse_args()


def main() -> None:
    given = _arguments()
    rate = (8 if given.cluster else 64) if given.rate is None else given.rate
    verified_max = given.verify_max or (3_000 if given.cluster else 30_000)
    sizes = [(count, SMALL_BYTES, UNLIMITED) for count in given.small]
    sizes += [(given.large, LARGE_BYTES, rate * MIB or UNLIMITED)] if given.large else []
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave no server behind
    rows = []
    for chunks, chunk_bytes, limit in sizes:
        kind = SixHosts if given.cluster else FourDisks
        with temporary_directory(given.dir) as root, _slow_syncs(given.sync_ms), closing(kind(root)) as store:
            rows.append(run_case(store, Case(chunks, chunk_bytes, limit, verified_max, given.clients)))
    print(f"{machine.processor()}; load {machine.load_average()}\n", HEAD, *rows, sep="\n")


if __name__ == "__main__":
    main()
