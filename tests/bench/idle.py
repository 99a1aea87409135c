"""CPU time, SQL statements and memory of an idle cluster of three machines, compared with the latest release.

    python -m tests.bench.idle [--commit COMMIT] [--seconds 60]

Each cluster has three managers, gateways, file hosts and Galera members, and one bucket with one object. All run at the
same time: `zapfs cluster` of both commits, whose own process is not counted, and three machines of `zapfs node`, which
need root and their usual ports on 127.0.0.11 to 13. Exits with 1 if a CPU ratio exceeds RATIO_MAX.
"""

import argparse
import compileall
import json
import os
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pymysql

from deploy.needs import PATH
from tests.bench.client import MIB
from tests.bench.machine import cpu_seconds, descendants, load_average, processor, proportional_bytes
from tests.chaos.upgrade.releases import LATEST, unpack
from tests.support.cluster.node_machines import NodeMachine, node_machines, start_cluster
from tests.support.server import ROOT, ZAPFS, temporary_directory
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

RATIO_MAX = 1.15
_SHAPE = ("--managers=3", "--gateways=3", "--hosts=3", "--databases=3", "--workers=2", "--any-ports")
_START_SECONDS_MAX = 300
_SETTLE_SECONDS = 60  # the first comparison of all groups is not idle work
_KIND = re.compile(rb"/(manager|gateway|file|database)-\d")
_TOTAL = "total, % of a core"

Processes = dict[str, list[int]]


@contextmanager
def idle_cluster(program: Sequence[str], root: Path) -> Iterator[int]:
    """Yields the process ID of `zapfs cluster`."""
    log = root.with_suffix(".log")
    with log.open("wb") as output:
        command = [*program, "cluster", f"--dir={root}", *_SHAPE]
        launcher = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        wait_until(lambda: "Ctrl-C" in log.read_text() or launcher.poll(), _START_SECONDS_MAX, describe=log.read_text)
        announced = re.search(r"S3 +http://127.0.0.1:(\d+)", log.read_text())
        assert announced, log.read_text()
        keys = json.loads((root / "cluster.json").read_text())
        client = RawClient("127.0.0.1", int(announced[1]), Credentials(keys["access_key"], keys["secret_key"]))
        assert client.call("PUT", "/idle").status == 200
        assert client.call("PUT", "/idle/object", os.urandom(MIB)).status == 200
        yield launcher.pid
    finally:
        launcher.terminate()
        launcher.wait()


@contextmanager
def idle_nodes(root: Path) -> Iterator[list[NodeMachine]]:
    """With the settings of `zapfs cluster`."""
    root.mkdir()
    with node_machines(root) as create:
        machines = [create(name, number) for number, name in enumerate("abc", 11)]
        for machine in machines:
            machine.config.write_text('workers = 2\ndatabase_memory = "64MiB"\n')
        start_cluster(machines)
        first = machines[0]
        client = first.s3(*first.root_credentials().values())
        client.create_bucket(Bucket="idle")
        client.put_object(Bucket="idle", Key="object", Body=os.urandom(MIB))
        yield machines


class Counters(NamedTuple):
    """Of one cluster, since its start."""

    cpu_s: dict[str, float]  # by kind of node, and "total"
    statements: int
    at_s: float


def processes_by_kind(launcher: int) -> Processes:
    """Workers change their command lines, so the kind is that of the launcher's child from which they descend."""
    found: Processes = defaultdict(list)
    seen = {launcher}
    for pid in descendants([launcher]):
        if pid not in seen:
            kind = _KIND.search(Path(f"/proc/{pid}/cmdline").read_bytes())
            assert kind, f"process {pid} belongs to no node"
            of_node = descendants([pid])
            found[kind[1].decode()] += of_node
            seen.update(of_node)
    return {**dict(sorted(found.items())), "total": [pid for pids in found.values() for pid in pids]}


def count_statements(root: Path) -> int:
    """The statements that clients have sent to all database members."""
    total = 0
    for options in (*root.glob("database-*/client.cnf"), *root.glob("*/node/database/client.cnf")):
        with pymysql.connect(read_default_file=str(options), ssl_disabled=True) as connection:
            cursor = connection.cursor()
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Questions'")
            total += int(cursor.fetchall()[0][1])
    return total


def read_counters(root: Path, processes: Processes) -> Counters:
    statements = count_statements(root)
    return Counters({kind: cpu_seconds(pids) for kind, pids in processes.items()}, statements, time.monotonic())


def figures(before: Counters, after: Counters, processes: Processes) -> dict[str, float]:
    """One column of the table."""
    seconds = after.at_s - before.at_s
    return {
        **{f"{kind}, % of a core": (after.cpu_s[kind] - before.cpu_s[kind]) / seconds * 100 for kind in processes},
        "SQL statements per second": (after.statements - before.statements) / seconds,
        **{f"{kind}, MiB of PSS per machine": proportional_bytes(pids) / 3 / MIB for kind, pids in processes.items()},
    }


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default=LATEST)
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    os.environ["PATH"] = PATH
    with temporary_directory() as directory, ExitStack() as stack:
        programs = {
            directory / "earlier": unpack(options.commit, directory / "program"),
            directory / "now": ("env", f"PYTHONPATH={ROOT}", *ZAPFS),
        }
        for tree in (directory / "program", ROOT):  # a process that has compiled its modules keeps megabytes more
            assert all(compileall.compile_dir(tree / package, quiet=1) for package in ("app", "roles"))
        machines = stack.enter_context(idle_nodes(directory / "nodes"))
        launchers = {root: stack.enter_context(idle_cluster(program, root)) for root, program in programs.items()}
        time.sleep(_SETTLE_SECONDS)
        sides = {root: processes_by_kind(launcher) for root, launcher in launchers.items()}
        sides[directory / "nodes"] = {"total": [pid for machine in machines for pid in machine.pids()]}
        before = {root: read_counters(root, processes) for root, processes in sides.items()}
        time.sleep(options.seconds)
        then, *later = (figures(before[root], read_counters(root, side), side) for root, side in sides.items())
        load = load_average()
    print(f"{processor()}, load {load}\n\n| | {options.commit} | now | `zapfs node` |\n|---|---|---|---|")
    for name, earlier in then.items():
        cells = (f"{side[name]:.1f} ({side[name] / earlier:.2f})" if name in side else "" for side in later)
        print(f"| {name} | {earlier:.1f} | {' | '.join(cells)} |")
    return int(any(side[_TOTAL] > RATIO_MAX * then[_TOTAL] for side in later))


if __name__ == "__main__":
    sys.exit(main())
