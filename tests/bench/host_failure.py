"""CPU time per GET of 1 MiB after one of six file hosts is killed, relative to the healthy cluster in the same run.

`python -m tests.bench.host_failure`. The CPU time of all nodes counts, including that of healing.
"""

import argparse
import os
import signal
import sys
from dataclasses import replace

from app.cli.serve.role_plan import FILE_HOST
from app.core import limits
from tests.bench.client import MIB
from tests.bench.cluster import PROFILES, running_cluster, settle
from tests.bench.crew import measure
from tests.support.server import pids_of_group, temporary_directory
from tests.support.waiting import wait_until

RATIO_MAX = 1.15
SECONDS = 10.0
CONNECTIONS = 8


def main() -> int:
    """Print the measurements; exits with 1 if one exceeds RATIO_MAX."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=64)
    names = [f"/bench/{number}" for number in range(parser.parse_args().objects)]
    with temporary_directory() as root, running_cluster(root / "cluster", database=False) as (cluster, target):
        cluster.admin().request("PUT", "/v1/cluster/profiles/STANDARD", dict(PROFILES["erasure 4+2"]))
        settle(cluster)
        assert target.raw().call("PUT", "/bench").status == 200
        for name in names:
            assert target.raw().call("PUT", name, os.urandom(MIB)).status == 200
        shot = replace(target.shot("GET", CONNECTIONS, SECONDS), targets=names, answer_bytes=MIB)
        # Warm up, until the blobs are old enough for healing to judge them.
        measure(replace(shot, seconds=limits.HEAL_WRITE_IN_PROGRESS_SECONDS), target.pids)
        healthy_us = measure(shot, target.pids).cpu_us
        print(f"healthy: {healthy_us:,.0f} us", flush=True)
        host = cluster.plan.of_kind(FILE_HOST)[-1].node_id
        group = cluster.processes[host].pid
        assert group is not None
        survivors = sorted(set(target.pids) - set(pids_of_group(group)))
        os.killpg(group, signal.SIGKILL)
        after_us = {"first 10 s after the kill": measure(shot, survivors).cpu_us}
        after_us["next 10 s, in which it is reported down"] = measure(shot, survivors).cpu_us
        wait_until(lambda: cluster.admin().request("GET", "/v1/cluster")["nodes"][host] != "up", 1)
    for period, cpu_us in after_us.items():
        print(f"{period}: {cpu_us:,.0f} us, {cpu_us / healthy_us:.2f} of healthy")
    return int(max(after_us.values()) > RATIO_MAX * healthy_us)


if __name__ == "__main__":
    sys.exit(main())
