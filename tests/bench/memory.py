"""Memory of a six-host cluster with 4+2 erasure coding under small requests, compared with an earlier commit.

    python -m tests.bench.memory [--commit 87e6b5d] [--seconds 2] [--sqlite]

With `--commit ""` only this tree is measured. The clusters run one after the other, so they share no pages. Memory is
read at the end of each kind of request, and the reading with the highest total is reported. PSS divides a shared page
among the processes that map it, so it can be added up. Nodes on separate machines share nothing: the second table
counts the pages of programs and libraries once for each node.
"""

import argparse
import compileall
import os
import re
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from app.adapters.galera.programs import has_mariadb
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, claim_directory, write_plan
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from tests.bench.client import MIB
from tests.bench.crew import Shot, measure
from tests.bench.machine import processor
from tests.chaos.upgrade.releases import unpack
from tests.support.server import ROOT, ZAPFS, parents_of, pids_of_group
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

BASELINE = "87e6b5d"
SHAPE = ClusterSize(managers=1, gateways=1, hosts=6, devices=2, workers=2)
SIZES = (4096, 100 * 1024)
CONNECTIONS = 32
OBJECTS = 64
DATABASE = "MariaDB"
TOTAL = "**ZapFS**"
NODES = {MANAGER: "manager", GATEWAY: "gateway", FILE_HOST: "file host"}
_PROFILE_SECONDS = 3.0  # until every process has read the new profile
_MAPPING = re.compile(r"^\w+-\w+ \S+ (\w+) \S+ (\d+).*\n((?:[A-Z].*\n)+)", re.MULTILINE)
_FIELD = re.compile(r"^(\w+): +(\d+) kB", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Usage:
    """Bytes of one process. `anonymous`: the part of `pss` that is not in a file. `files`: the resident bytes of each
    mapping of a file, by inode and offset."""

    pss: int
    rss: int
    private: int
    anonymous: int
    files: Mapping[tuple[str, str], int]


@dataclass(frozen=True, slots=True)
class Process:
    """A process of the cluster. `node`: the name of its node. `role`: a value of NODES, or DATABASE."""

    node: str
    role: str
    kind: str
    usage: Usage


def usage_of(pid: int) -> Usage:
    """Raises OSError if the process has ended."""
    total = _fields(Path(f"/proc/{pid}/smaps_rollup").read_text())
    files = {}
    for offset, inode, text in _MAPPING.findall(Path(f"/proc/{pid}/smaps").read_text()):
        if inode != "0":
            mapping = _fields(text)
            files[inode, offset] = mapping["Rss"] - mapping["Anonymous"]
    private = total["Private_Clean"] + total["Private_Dirty"]
    return Usage(total["Pss"], total["Rss"], private, total["Pss_Anon"], files)


def _fields(text: str) -> dict[str, int]:
    return {name: int(kib) * 1024 for name, kib in _FIELD.findall(text)}


def alone(usages: Sequence[Usage]) -> int:
    """Bytes that these processes would use if no other process shared their libraries."""
    files: Counter[tuple[str, str]] = Counter()
    for usage in usages:
        files |= Counter(usage.files)
    return sum(usage.anonymous for usage in usages) + files.total()


def _kind_of(pid: int, is_front: bool) -> str:
    title = Path(f"/proc/{pid}/cmdline").read_text()
    if is_front:
        return "front process"
    if re.search("manager[-_]core", title):
        return "core"
    owner = "agent" if "-keeper" in title else "admin" if "-admin" in title else ""
    part = "gunicorn master" if "master" in title else "worker" if "worker" in title else "other"
    return f"{owner} {part}".strip()


def processes_of(cluster: LocalCluster) -> list[Process]:
    """All processes of the cluster, with the memory that they use now."""
    found = []
    for name, front in cluster.processes.items():
        role = NODES[cluster.members[name].kind]
        pids = pids_of_group(front.pid or 0)
        for pid, parent in parents_of(pids).items():
            found.append(Process(name, role, _kind_of(pid, parent not in pids), usage_of(pid)))
    for name, server in cluster.databases.items():
        found += [Process(name, DATABASE, "server", usage_of(pid)) for pid in pids_of_group(server.pid or 0)]
    return found


@contextmanager
def running_cluster(root: Path, zapfs: Sequence[str], database: bool) -> Iterator[LocalCluster]:
    """A cluster that stores objects as 4+2."""
    lock = claim_directory(root)
    quiet = {kind: {"log_level": "warning"} for kind in NODES}
    cluster = LocalCluster(write_plan(root, SHAPE, PlanOptions(database, quiet, usual_ports=False)), zapfs=zapfs)
    try:
        cluster.start(lambda: time.sleep(0.1))
        cluster.admin().request("PUT", "/v1/cluster/profiles/STANDARD", {"data": 4, "parity": 2})
        time.sleep(_PROFILE_SECONDS)
        wait_until(lambda: cluster.admin().request("GET", "/v1/cluster")["healed"], 120, interval_s=0.5)
        yield cluster
    finally:
        cluster.stop()
        os.close(lock)


def under_load(cluster: LocalCluster, seconds: float) -> list[Process]:
    """Send PUT and GET requests of each size; returns the highest reading."""
    _, port = cluster.plan.of_kind(GATEWAY)[0].bind("s3_bind")
    raw = RawClient("127.0.0.1", port, Credentials(cluster.plan.access_key, cluster.plan.secret_key))
    assert raw.call("PUT", "/bench").status == 200
    put, readings = Shot(port, "PUT", CONNECTIONS, seconds, signer=raw.signer), []
    for size in SIZES:
        names = [f"/bench/get/{size}/{number}" for number in range(OBJECTS)]
        assert {raw.call("PUT", name, os.urandom(size)).status for name in names} == {200}
        for shot in (
            replace(put, prefix=f"/bench/put/{size}", body_bytes=size),
            replace(put, method="GET", targets=names, answer_bytes=size),
        ):
            measure(shot, ())
            readings.append(processes_of(cluster))
    return max(readings, key=lambda reading: sum(one.usage.pss for one in reading if one.role != DATABASE))


def by_kind(processes: Sequence[Process]) -> dict[str, tuple[int, ...]]:
    """Row name -> number of processes, and their PSS, RSS and private bytes."""
    rows = defaultdict(list)
    for one in processes:
        rows[DATABASE if one.role == DATABASE else f"{one.role}: {one.kind}"].append(one.usage)
    rows[TOTAL] = [one.usage for one in processes if one.role != DATABASE]
    return {
        name: (len(all_), sum(u.pss for u in all_), sum(u.rss for u in all_), sum(u.private for u in all_))
        for name, all_ in rows.items()
    }


def by_node(processes: Sequence[Process]) -> dict[str, tuple[int, ...]]:
    """Row name -> the bytes of a node on a machine of its own, and their anonymous part; means of a role's nodes."""
    nodes: dict[str, dict[str, list[Usage]]] = {role: defaultdict(list) for role in NODES.values()}
    for one in processes:
        if one.role != DATABASE:
            nodes[one.role][one.node].append(one.usage)
    rows = {f"one {role}": (_of_nodes(list(each.values())), len(each)) for role, each in nodes.items()}
    rows["**all nodes**"] = _of_nodes([node for each in nodes.values() for node in each.values()]), 1
    return {name: tuple(value // count for value in values) for name, (values, count) in rows.items()}


def _of_nodes(nodes: Sequence[Sequence[Usage]]) -> tuple[int, int]:
    return sum(map(alone, nodes)), sum(usage.anonymous for node in nodes for usage in node)


def tables(now: Sequence[Process], before: Sequence[Process]) -> Iterator[str]:
    """Markdown lines, in MiB. `before` is empty without a baseline."""
    yield "| MiB | processes | PSS | RSS | private | baseline processes | PSS | RSS | private | relative PSS |"
    yield "|---" * 10 + "|"
    new, old = by_kind(now), by_kind(before) if before else {}
    for name in sorted(old | new, key=lambda name: (name == DATABASE, name == TOTAL, name)):
        cells = [[str(side[name][0]), *_mib(side[name][1:])] if name in side else [""] * 4 for side in (new, old)]
        ratio = f"{new[name][1] / old[name][1]:.2f}" if name in new and name in old else ""
        yield f"| {name} | {' | '.join([*cells[0], *cells[1]])} | {ratio} |"
    yield ""
    yield "| MiB, on separate machines | total | anonymous | baseline total | anonymous | relative total |"
    yield "|---" * 6 + "|"
    new, old = by_node(now), by_node(before) if before else {}
    for name, values in new.items():
        compared = [*_mib(old[name]), f"{values[0] / old[name][0]:.2f}"] if old else [""] * 3
        yield f"| {name} | {' | '.join([*_mib(values), *compared])} |"


def _mib(values: Sequence[int]) -> list[str]:
    return [f"{value / MIB:,.0f}" for value in values]


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commit", default=BASELINE)
    parser.add_argument("--seconds", type=float, default=2.0, help="for each kind of request")
    parser.add_argument("--sqlite", action="store_true", help="store the metadata in the gateway instead of MariaDB")
    options = parser.parse_args()
    if not options.sqlite and not has_mariadb():
        parser.error("MariaDB (mariadbd) is not installed: install it, or use --sqlite")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        root = Path(name)
        programs = {"now": ZAPFS}
        if options.commit:
            (root / "program").mkdir()
            programs["before"] = unpack(options.commit, root / "program")
        for tree in (ROOT, *root.iterdir()):  # a process that compiles its modules keeps more memory
            for package in ("app", "roles", "migrations"):
                compileall.compile_dir(tree / package, quiet=1)
        found = {}
        for side, zapfs in programs.items():
            with running_cluster(root / side, zapfs, not options.sqlite) as cluster:
                found[side] = under_load(cluster, options.seconds)
    print(f"{processor()}, baseline: {options.commit or 'none'}\n")
    print("\n".join(tables(found["now"], found.get("before", []))))


if __name__ == "__main__":
    main()
