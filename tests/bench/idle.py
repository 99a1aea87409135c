"""CPU time, SQL statements and memory of an idle cluster of three machines, compared with an earlier commit.

    python -m tests.bench.idle [--commit da679f99] [--seconds 60]

Each cluster has three managers, gateways, file hosts and Galera members, and one bucket with one object. Both run at
the same time. The `zapfs cluster` process itself is not counted. Exits with 1 if the CPU ratio exceeds RATIO_MAX.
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
from tests.chaos.upgrade.releases import unpack
from tests.support.server import ROOT, ZAPFS, temporary_directory
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

RATIO_MAX = 0.6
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
        launcher = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | {"PATH": PATH})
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
    for number in (1, 2, 3):
        options = root / f"database-{number}" / "client.cnf"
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
    parser.add_argument("--commit", default="da679f99")
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    with temporary_directory() as directory, ExitStack() as stack:
        programs = {
            directory / "earlier": unpack(options.commit, directory / "program"),
            directory / "now": ("env", f"PYTHONPATH={ROOT}", *ZAPFS),
        }
        for tree in (directory / "program", ROOT):  # a process that has compiled its modules keeps megabytes more
            assert all(compileall.compile_dir(tree / package, quiet=1) for package in ("app", "roles"))
        launchers = {root: stack.enter_context(idle_cluster(program, root)) for root, program in programs.items()}
        time.sleep(_SETTLE_SECONDS)
        sides = {root: processes_by_kind(launcher) for root, launcher in launchers.items()}
        before = {root: read_counters(root, processes) for root, processes in sides.items()}
        time.sleep(options.seconds)
        then, now = (figures(before[root], read_counters(root, side), side) for root, side in sides.items())
        load = load_average()
    print(f"{processor()}, load {load}\n\n| | {options.commit} | now | ratio |\n|---|---|---|---|")
    for name in then:
        print(f"| {name} | {then[name]:.1f} | {now[name]:.1f} | {now[name] / then[name]:.2f} |")
    return int(now[_TOTAL] > RATIO_MAX * then[_TOTAL])


if __name__ == "__main__":
    sys.exit(main())
