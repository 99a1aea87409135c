"""Measures the cost of confirming commits on a second database member: `python -m tests.bench.confirmation`.

Two gateways of one cluster take turns. The second one's database user cannot see the supervisors' table, so it commits
as with a database of the user's own.
"""

import argparse
import os
import signal
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

import pymysql

from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, claim_directory, write_plan
from app.cli.serve.role_plan import GATEWAY
from app.core.limits import KIB
from tests.bench.cluster import Target
from tests.bench.crew import Score, measure
from tests.bench.machine import load_average, processor
from tests.bench.turns import take_turns
from tests.support.server import temporary_directory
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

CASES = ((4 * KIB, 18), (100 * KIB, 18), (100 * KIB, 1))  # bytes and clients
_STATUS = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Innodb_data_fsyncs', 'wsrep_last_committed')"


def on_members(cluster: LocalCluster, *statements: str) -> list[dict[str, str]]:
    """The rows of the last statement on each member."""
    found = []
    for member in cluster.plan.databases:
        options = str(Path(member.settings["data_dir"]) / "client.cnf")
        with pymysql.connect(read_default_file=options, autocommit=True, ssl_disabled=True) as connection:
            cursor = connection.cursor()
            for statement in ("SET SESSION wsrep_on = OFF", *statements):
                cursor.execute(statement)
            found.append(dict(cursor.fetchall()))
    return found


def stop_confirming(cluster: LocalCluster) -> None:
    """In the second gateway."""
    gateway = cluster.plan.of_kind(GATEWAY)[1]
    url = gateway.settings["metadata_url"]
    on_members(cluster, "CREATE USER plain IDENTIFIED BY 'plain'", "GRANT ALL ON zapfs.* TO plain")
    replace(
        gateway, settings={**gateway.settings, "metadata_url": f"mysql://plain:plain@{url.partition('@')[2]}"}
    ).write()
    process = cluster.processes[gateway.node_id]
    process.signal(signal.SIGTERM)
    process.wait(60)
    process.start()


def put(cluster: LocalCluster, target: Target, size: int, clients: int, seconds: float) -> Score:
    before = on_members(cluster, _STATUS)
    shot = replace(target.shot("PUT", clients, seconds), prefix=f"/bench/{os.urandom(4).hex()}", body_bytes=size)
    score = measure(shot, [])
    after = on_members(cluster, _STATUS)
    flushes, commits = (
        sum(int(late[name]) - int(early[name]) for early, late in zip(before, after, strict=True))
        for name in ("Innodb_data_fsyncs", "wsrep_last_committed")
    )
    return replace(score, costs={"flushes": flushes / commits})


def compare(cluster: LocalCluster, rounds: int, seconds: float) -> None:
    keys = Credentials(cluster.plan.access_key, cluster.plan.secret_key)
    targets = [Target(gateway.bind("s3_bind")[1], keys, []) for gateway in cluster.plan.of_kind(GATEWAY)]
    wait_until(lambda: is_serving(targets[1]), 120, interval_s=1)
    print(f"{processor()}; load average {load_average()}")
    print("| size, clients | PUT/s with | without | ratio | flushes per commit and member, with | without |")
    for size, clients in CASES:
        on, off = take_turns([partial(put, cluster, target, size, clients, seconds) for target in targets], rounds)
        rates = f"{on.rate:.0f} | {off.rate:.0f} | {on.rate / off.rate:.2f}"
        print(f"| {size // KIB} KiB, {clients} | {rates} | {on.costs['flushes']:.2f} | {off.costs['flushes']:.2f} |")


def is_serving(target: Target) -> bool:
    try:
        return target.raw().call("PUT", "/bench").status == 200
    except OSError:
        return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=4)
    given = parser.parse_args()
    with temporary_directory() as root:
        lock = claim_directory(root)
        size = ClusterSize(managers=1, gateways=2, hosts=3, devices=1, databases=3)
        cluster = LocalCluster(write_plan(root, size, PlanOptions(True, usual_ports=False)))
        try:
            cluster.start(lambda: time.sleep(0.1))
            stop_confirming(cluster)
            compare(cluster, given.rounds, given.seconds)
        finally:
            cluster.stop()
            os.close(lock)


if __name__ == "__main__":
    main()
