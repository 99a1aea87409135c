"""The cost of small objects in the database and on file hosts, for the table in docs/reference/sizing.md. Needs root.

python -m tests.bench.small_objects [--objects 1000] [--connections 1 32]

All processes share one machine, so the figures are costs per request and not rates. The devices share one loop device,
and MariaDB has another; their counters give the disk operations.
"""

import argparse
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from app.adapters.metadata import mysql
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, database_port
from app.cli.serve.role_plan import FILE_HOST
from app.core.limits import GIB, KIB
from tests.bench.cluster import Target, running_cluster, settle
from tests.bench.crew import Shot, measure
from tests.bench.database_size import used_bytes
from tests.support.storage.loop_disk import LoopDisk

SHAPE = ClusterSize(managers=1, gateways=1, hosts=6, devices=1, workers=1)
SIZES = (8 * KIB, 16 * KIB)
_SECONDS_MAX = 120.0
_SAMPLE_SECONDS = 0.2


class Variant(NamedTuple):
    row_format: str
    profile: dict[str, int]


VARIANTS = {
    "database, DYNAMIC": Variant("DYNAMIC", {"copies": 3, "inline_bytes": 16 * KIB}),
    "database, COMPACT": Variant("COMPACT", {"copies": 3, "inline_bytes": 16 * KIB}),
    "file hosts, 3 copies": Variant("COMPACT", {"copies": 3, "inline_bytes": 4 * KIB}),
    "file hosts, 4+2": Variant("COMPACT", {"data": 4, "parity": 2, "inline_bytes": 4 * KIB}),
}


class RoundTrips:
    """Counts the round trips to local ports. A small request or its response is a single TCP segment.

    A connection's counters vanish when it is closed, so `sample` must be called often."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._selected = " or ".join(f"sport = :{port}" for port in ports)
        self._by_socket: dict[str, int] = {}

    def sample(self) -> int:
        sockets = subprocess.check_output(["ss", "-tineOH", "state", "established", self._selected], text=True)
        for cookie, sent, received in re.findall(r" sk:(\w+) .* data_segs_out:(\d+) data_segs_in:(\d+)", sockets):
            self._by_socket[cookie] = min(int(sent), int(received))
        return sum(self._by_socket.values())


class Counts(NamedTuple):
    database_round_trips: float
    host_round_trips: float
    database_flushes: float
    device_flushes: float
    device_writes: float


class Rig:
    def __init__(self, cluster: LocalCluster, target: Target, database_disk: LoopDisk, device_disk: LoopDisk) -> None:
        plan = cluster.plan
        self.target = target
        self._cluster = cluster
        self._database_disk = database_disk
        self._device_disk = device_disk
        self._pids = [*target.pids, int((plan.root / "mariadb" / "pid").read_text())]
        self._to_database = RoundTrips([database_port(plan)])
        self._to_hosts = RoundTrips([host.bind("blob_bind")[1] for host in plan.of_kind(FILE_HOST)])
        socket = plan.root / "mariadb" / "socket"
        self.url = f"mysql://root:{plan.kept['database_password']}@localhost/zapfs?socket={socket}"

    def use(self, variant: Variant) -> None:
        with mysql.cursor(mysql.parse_mysql_url(self.url)) as cursor:
            cursor.execute(f"ALTER TABLE content ROW_FORMAT={variant.row_format}")
        self._cluster.admin().request("PUT", "/v1/cluster/profiles/STANDARD", dict(variant.profile))
        settle(self._cluster)

    def costs(self, shot: Shot) -> list[str]:
        """CPU time in microseconds and `Counts`, per request."""
        before = self._counts()
        with ThreadPoolExecutor(1) as pool:
            measuring = pool.submit(measure, shot, self._pids)
            while wait([measuring], _SAMPLE_SECONDS).not_done:
                self._counts()
        score = measuring.result()
        shares = [(now - then) / score.operations for now, then in zip(self._counts(), before, strict=True)]
        return [f"{score.cpu_us:,.0f}", *(f"{share:.2f}" for share in shares)]

    def _counts(self) -> Counts:
        devices = self._device_disk.counts()
        writes = devices.writes - devices.syncs  # the kernel counts each flush as a write too
        flushes = self._database_disk.counts().syncs
        return Counts(self._to_database.sample(), self._to_hosts.sample(), flushes, devices.syncs, writes)


@contextmanager
def running_rig() -> Iterator[Rig]:
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zapfs-small-")))
        disks = [stack.enter_context(closing(LoopDisk(root / name, 20 * GIB))) for name in ("sql", "disks")]
        (root / "cluster").mkdir()
        (root / "cluster" / "cluster.json").write_text("{}")
        for name, disk in zip(("mariadb", "devices"), disks, strict=True):
            (disk.path / name).mkdir()
            (root / "cluster" / name).symlink_to(disk.path / name)
        cluster, target = stack.enter_context(running_cluster(root / "cluster", database=True, shape=SHAPE))
        assert target.raw().call("PUT", "/bench").status == 200
        yield Rig(cluster, target, *disks)


def print_rows(rig: Rig, name: str, objects: int, connections: int) -> None:
    for size in SIZES:
        keys = [f"/bench/{os.urandom(32).hex()}" for _ in range(objects)]
        shot = replace(rig.target.shot("PUT", connections, _SECONDS_MAX), targets=keys, once=True)
        before = used_bytes(rig.url)
        put = rig.costs(replace(shot, body_bytes=size))
        stored = (used_bytes(rig.url) - before) / objects
        get = rig.costs(replace(shot, method="GET", answer_bytes=size))
        cells = [name, f"{size // KIB} KiB", str(connections), f"{stored:,.0f}", *put, *get[:3]]
        print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=1000)
    parser.add_argument("--connections", type=int, nargs="+", default=[1, 32])
    options = parser.parse_args()
    counted = [field.replace("_", " ") for field in Counts._fields]
    head = ["stored in", "size", "clients", "database bytes", "PUT: CPU µs", *counted, "GET: CPU µs", *counted[:2]]
    print(f"| {' | '.join(head)} |\n|{'---|' * len(head)}")
    with running_rig() as rig:
        for name, variant in VARIANTS.items():
            rig.use(variant)
            for connections in options.connections:
                print_rows(rig, name, options.objects, connections)


if __name__ == "__main__":
    main()
