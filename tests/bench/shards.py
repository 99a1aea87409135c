"""The PUT rate through S3 on one, two and four shards of Vitess, each limited to the same share of a core. Needs root.

python -m tests.bench.shards [--share 0.15] [--seconds 40] [--shards 1 2 4]

The limit stands in for a saturated database server. A ratio counts only while the shards use their whole share, and
the machine has CPU time to spare.
"""

import argparse
import json
import os
import random
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from app.adapters.metadata.mysql_address import parse_mysql_url
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.cli.serve.role_plan import GATEWAY, MANAGER
from app.cli.serve.role_processes import run_migration
from app.core.cluster.state import FORMATS
from tests.bench.cluster import Target
from tests.bench.crew import Score, measure
from tests.bench.machine import cpu_seconds, descendants, load_average
from tests.support.ports import own_ports
from tests.support.server import ROOT, temporary_directory
from tests.support.vitess.cluster import VitessCluster
from tests.support.vitess.daemon import query
from tests.support.vitess.tablet import Tablet
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

LAYOUTS = {1: ("0",), 2: ("-80", "80-"), 4: ("-40", "40-80", "80-c0", "c0-")}
BUCKETS = [f"bucket-{number:02}" for number in range(64)]
CONNECTIONS = 32
OBJECT_BYTES = 4096
CHUNKED_BYTES = 100_000
KEYS_PER_BUCKET = 300
WARM_SECONDS = 8.0
ROUND_TRIP_SAMPLES = 15


@dataclass(frozen=True, slots=True)
class Result:
    """The measurements on one layout. CPU use is in cores."""

    score: Score
    shard_cpu: list[float]
    vtgate_cpu: float
    machine_cpu: float
    statements: list[int]  # that each shard's MySQL server received
    round_trips: dict[str, int]  # by kind of request


@contextmanager
def running(root: Path, shards: Sequence[str]) -> Iterator[tuple[VitessCluster, Target]]:
    """Vitess, and a cluster with one gateway on it, once it spreads new buckets."""
    vitess = VitessCluster(shards)
    gateway = {"log_level": "warning", "metadata_url": vitess.url(), "spread_buckets": "always"}
    options = PlanOptions(False, {MANAGER: {"log_level": "warning"}, GATEWAY: gateway}, usual_ports=False)
    plan = write_plan(root, ClusterSize(1, 1, 1, 1), replace(options, ports=own_ports()))
    cluster = LocalCluster(plan)
    try:
        vitess.start()
        vitess.apply_vschema(json.loads((ROOT / "deploy" / "vitess" / "vschema.json").read_text()))
        (member,) = plan.of_kind(GATEWAY)
        assert run_migration(member, plan.logs), (plan.logs / "migrate.log").read_text()
        cluster.start(lambda: time.sleep(0.1))
        wait_until(lambda: cluster.admin().request("GET", "/v1/cluster")["formats"] == FORMATS, interval_s=0.5)
        pids = descendants(process.pid for process in cluster.processes.values() if process.pid)
        yield vitess, Target(member.bind("s3_bind")[1], Credentials(plan.access_key, plan.secret_key), pids)
    finally:
        cluster.stop()
        vitess.end()


def segments_sent(port: int) -> int:
    """By the open connections to a port. On loopback, a query of less than 64 KiB is one segment."""
    sockets = subprocess.run(["ss", "-tinH", f"dport = :{port}"], capture_output=True, text=True, check=True).stdout
    return sum(map(int, re.findall(r"data_segs_out:(\d+)", sockets)))


def count_round_trips(target: Target, database_port: int) -> dict[str, int]:
    """The lowest counts leave out background work and identity checks. One is negative if a connection closes."""
    client = target.raw()
    counts: dict[str, list[int]] = {}
    for kind, size in (("inline", OBJECT_BYTES), ("chunked", CHUNKED_BYTES)):
        for number in range(ROUND_TRIP_SAMPLES):
            for method, body in (("PUT", os.urandom(size)), ("GET", b"")):
                before = segments_sent(database_port)
                assert client.call(method, f"/{BUCKETS[-1]}/{kind}/{number}", body).status == 200
                counts.setdefault(f"{kind} {method}", []).append(segments_sent(database_port) - before)
    return {request: min(count for count in values if count > 0) for request, values in counts.items()}


def put_objects(target: Target, prefix: str, seconds: float) -> Score:
    """New keys, in random buckets."""
    names = [f"/{bucket}/{prefix}/{number}" for bucket in BUCKETS for number in range(KEYS_PER_BUCKET)]
    random.Random(1).shuffle(names)
    shot = replace(target.shot("PUT", CONNECTIONS, seconds), targets=names, body_bytes=OBJECT_BYTES, once=True)
    return measure(shot, target.pids)


def statements_of(tablet: Tablet) -> int:
    return int(query(tablet.url(), "SHOW GLOBAL STATUS LIKE 'Questions'")[0][1])


def machine_seconds() -> float:
    """The CPU time that all cores have been busy."""
    user, nice, system, _idle, _waiting, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def measure_layout(shards: Sequence[str], share: float, seconds: float) -> Result:
    with temporary_directory() as root, running(root, shards) as (vitess, target):
        for bucket in BUCKETS:
            assert target.raw().call("PUT", f"/{bucket}").status == 200
        round_trips = count_round_trips(target, parse_mysql_url(vitess.url()).port)
        tablets = [vitess.primary(shard) for shard in shards]
        for tablet in tablets:
            tablet.limit_cpu(share)  # only now, because the migration would take minutes
        put_objects(target, "warm", WARM_SECONDS)

        def cpu_times() -> list[float]:
            of_shards = [cpu_seconds([tablet.mysqld.pid, tablet.vttablet.pid]) for tablet in tablets]
            return [machine_seconds(), cpu_seconds([vitess.vtgate.pid]), *of_shards]

        statements = [statements_of(tablet) for tablet in tablets]
        times = cpu_times()
        score = put_objects(target, "measured", seconds)
        machine, vtgate, *shard_cpu = (
            (now - then) / score.seconds for now, then in zip(cpu_times(), times, strict=True)
        )
        statements = [statements_of(tablet) - before for tablet, before in zip(tablets, statements, strict=True)]
        return Result(score, shard_cpu, vtgate, machine, statements, round_trips)


def describe(result: Result, first: Result) -> str:
    score = result.score
    total = sum(result.statements)
    shard_cpu = " ".join(f"{cores:.2f}" for cores in result.shard_cpu)
    shares = " ".join(f"{count / total:.0%}" for count in result.statements)
    round_trips = ", ".join(f"{request} {count}" for request, count in result.round_trips.items())
    return (
        f"shards: {len(result.shard_cpu)}, {score.rate:.1f} PUT/s, ratio {score.rate / first.score.rate:.2f}\n"
        f"  cores used: shards {shard_cpu}, vtgate {result.vtgate_cpu:.2f}, ZapFS {score.cpu_s / score.seconds:.2f}, "
        f"client {score.client_cpu_s / score.seconds:.2f}, machine {result.machine_cpu:.2f} of {os.cpu_count()}\n"
        f"  MySQL statements: {shares}; {total / score.operations:.1f} per PUT\n"
        f"  round trips: {round_trips}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--share", type=float, default=0.15, help="of one core, for each shard")
    parser.add_argument("--seconds", type=float, default=40.0, help="of each measurement")
    parser.add_argument("--shards", type=int, nargs="+", choices=LAYOUTS, default=list(LAYOUTS))
    options = parser.parse_args()
    print(
        f"{len(BUCKETS)} buckets, {OBJECT_BYTES} bytes, {CONNECTIONS} connections, {options.share} cores per shard; "
        f"load average {load_average()}"
    )
    results = []
    for count in options.shards:
        results.append(measure_layout(LAYOUTS[count], options.share, options.seconds))
        print(describe(results[-1], results[0]), flush=True)


if __name__ == "__main__":
    main()
