"""Measures the CPU cost of node_tls: `python -m tests.bench.node_tls`.

Two clusters, one with TLS and one without, take turns serving the same requests. The result is the CPU time of their
gateways and file hosts, which other load on the machine affects less than it affects throughput.
"""

import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, claim_directory, write_plan
from app.cli.serve.role_plan import FILE_HOST, GATEWAY
from app.core.limits import KIB, MIB
from tests.bench.cluster import Target
from tests.bench.machine import cpu_seconds, load_average, processor
from tests.support.server import pids_of_group, temporary_directory
from tests.support.wire.signer import Credentials

ROUNDS = 3
REQUESTS = {64 * KIB: 60, 16 * MIB: 4}  # in each round, by object size


@contextmanager
def cluster_with(root: Path, mode: str) -> Iterator[Target]:
    """One gateway on SQLite, and three file hosts that store three copies."""
    lock = claim_directory(root)
    extra = {kind: {"node_tls": mode, "log_level": "warning"} for kind in (GATEWAY, FILE_HOST)}
    plan = write_plan(root, ClusterSize(1, 1, 3, 1), PlanOptions(False, extra=extra, usual_ports=False))
    cluster = LocalCluster(plan)
    try:
        cluster.start(lambda: time.sleep(0.1))
        members = [*plan.of_kind(GATEWAY), *plan.of_kind(FILE_HOST)]
        pids = [pid for member in members for pid in pids_of_group(cluster.processes[member.node_id].pid)]
        target = Target(members[0].bind("s3_bind")[1], Credentials(plan.access_key, plan.secret_key), pids)
        assert target.raw().call("PUT", "/bench").status == 200
        yield target
    finally:
        cluster.stop()
        os.close(lock)


def measure(target: Target, idle: Target, method: str, size: int, turn: int) -> float:
    """The CPU seconds of one round, less those that the `idle` cluster used meanwhile for heartbeats and the like.

    Every upload has different content, so that none is deduplicated.
    """
    client, dice = target.raw(), random.Random(turn)
    bodies = [dice.randbytes(size) if method == "PUT" else b"" for _ in range(REQUESTS[size])]
    before = cpu_seconds(target.pids) - cpu_seconds(idle.pids)
    with client.connect(120.0) as connection:
        for number, body in enumerate(bodies):
            assert client.on(connection, method, f"/bench/{size}/{turn}/{number}", body).status == 200
    return cpu_seconds(target.pids) - cpu_seconds(idle.pids) - before


def main() -> None:
    seconds: Counter[tuple[str, str, int]] = Counter()
    cases = [(method, size) for size in REQUESTS for method in ("PUT", "GET")]
    with (
        temporary_directory() as root,
        cluster_with(root / "off", "off") as plain,
        cluster_with(root / "require", "require") as encrypted,
    ):
        for turn in range(ROUNDS + 1):
            for method, size in cases:
                for mode, target, idle in (("off", plain, encrypted), ("require", encrypted, plain)):
                    used = measure(target, idle, method, size, turn)
                    seconds[mode, method, size] += used if turn else 0  # the first round warms up
    print(f"{processor()}; load average {load_average()}")
    print("| request | CPU ms, `off` | CPU ms, `require` | ratio |\n|---|---|---|---|")
    for method, size in cases:
        off, on = (seconds[mode, method, size] * 1000 / ROUNDS / REQUESTS[size] for mode in ("off", "require"))
        print(f"| {method} {size // KIB} KiB | {off:.1f} | {on:.1f} | {on / off:.2f} |")


if __name__ == "__main__":
    main()
