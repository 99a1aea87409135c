"""The lag of a follower over a slow link, and what following costs the commits of the primary.

python -m tests.bench.second_site [--seconds 30] [--rounds 7] [--on sqlite mariadb] [--directory DIR]

Lag: two servers on this machine, with TLS and 50 ms of delay in each direction. The primary's capacity for PUTs of
4 KiB is measured before it has a follower, and half of that rate is then sent. The lag is the age of the time in the
follower's status. Commits: two buckets of one database take turns, and only one is marked. CPU time includes
MariaDB's. Exits with 3 if the p99 of the lag reaches 10 s, or a commit costs over 35 % more.
"""

import argparse
import json
import os
import statistics
import time
from collections.abc import Callable, Sequence
from functools import partial
from multiprocessing import get_context
from pathlib import Path

import gevent

from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.store import SqliteStore, SqlStore
from app.core.model import Attributes, Bucket, Content, Version, Versioning
from app.core.site_changes import QUEUE_PREFIX, BucketMark
from app.ports.metadata import Commit
from app.sites.primary_reads import CHANGES_PAGE
from migrations.run import migrate_sqlite
from tests.bench.crew import Shot, measure
from tests.bench.machine import cpu_seconds
from tests.bench.metadata import ETAG, MARIADB, OWNER, new_id
from tests.scale.goals import report
from tests.support import sql_server
from tests.support.admin_api import ask
from tests.support.server import Server, temporary_directory
from tests.support.sites.real_sites import ServerSite, now_ms, running_pair
from tests.support.wire.signer import Signer

BYTES = 4096
CLIENTS = 16
DELAY_S = 0.05
LAG_SECONDS_MAX = 10
COMMIT_RATIO_MAX = 1.35
COMMITS = 1_600  # of one bucket in one round
MARK = BucketMark("bench", is_read_only=False, queue="bench")


def send_at_rate(server: Server, number: int, rate: float, seconds: float) -> None:
    client = server.raw()
    began_s = time.monotonic()
    with client.connect() as connection:
        for count in range(round(rate * seconds)):
            time.sleep(max(0.0, began_s + count / rate - time.monotonic()))
            assert client.on(connection, "PUT", f"/bench/paced/{number}/{count}", os.urandom(BYTES)).status == 200


def lag(root: Path, seconds: float) -> dict[str, float]:
    workers = os.cpu_count() or 1
    with running_pair(root, ServerSite(root, "a", workers=workers), ServerSite(root, "b", workers=workers)) as pair:
        primary = pair.a.server
        primary.client().create_bucket(Bucket="bench")
        shot = Shot(primary.s3_port, "PUT", CLIENTS, 5, "/bench/capacity", signer=Signer(pair.a.root), body_bytes=BYTES)
        capacity = max(measure(shot, primary.pids()).rate for _ in range(3))  # the first includes the warm-up
        pair.a.link.delay_s = DELAY_S
        pair.b.zapfs(*pair.following(pair.a))
        rate = capacity / 2 / CLIENTS
        senders = [
            get_context("fork").Process(target=send_at_rate, args=(primary, number, rate, seconds))
            for number in range(CLIENTS)
        ]
        began_s = time.monotonic()
        follower_cpu_s = cpu_seconds(pair.b.server.pids())
        for sender in senders:
            sender.start()
        lags_s = []
        while any(sender.is_alive() for sender in senders):
            complete_ms = ask(pair.b.server, "GET", "/v1/site")[1]["complete_ms"]
            lags_s.append((now_ms() - complete_ms) / 1000)
            time.sleep(0.2)
        assert not any(sender.exitcode for sender in senders), "a PUT has failed"
        sent = round(rate * seconds) * CLIENTS
        return {
            "capacity_per_s": round(capacity),
            "sent_per_s": round(sent / (time.monotonic() - began_s)),
            "lag_p50_s": statistics.median(lags_s),
            "lag_p99_s": sorted(lags_s)[len(lags_s) * 99 // 100],
            "follower_cpu_us": round((cpu_seconds(pair.b.server.pids()) - follower_cpu_s) / sent * 1e6),
        }


def commit_many(store: SqlStore, bucket_id: bytes, clients: int) -> None:
    def commit() -> None:
        for _ in range(COMMITS // clients):
            ref_id = new_id()
            key = os.urandom(8).hex().encode()
            version = Version(bucket_id, key, new_id(), 0, ref_id, BYTES, ETAG, 1, OWNER, Attributes())
            store.commit(Commit(version, Content(ref_id, BYTES, os.urandom(BYTES))))

    gevent.joinall([gevent.spawn(commit) for _ in range(clients)], raise_error=True)


def drain(store: SqlStore) -> None:
    """The database's part: read the changes with their data, and delete them."""
    rows = store.sites()
    while changes := rows.changes(MARK.queue, (-1, b""), now_ms(), CHANGES_PAGE):
        rows.key_states({(each.bucket_id, each.key): set(each.seqs) for each in changes}, with_data=True)
        store.tasks_done(QUEUE_PREFIX + MARK.queue, [each.change_id for each in changes])


def cpu_us(work: Callable[[], None], database_pids: Sequence[int]) -> float:
    """For each commit."""
    before_s = time.process_time() + cpu_seconds(database_pids)
    work()
    return (time.process_time() + cpu_seconds(database_pids) - before_s) / COMMITS * 1e6


def commit_costs(store: SqlStore, database_pids: Sequence[int], rounds: int) -> dict[int, dict[str, float]]:
    """By the number of clients."""
    followed, plain = new_id(), new_id()
    store.bucket_create(Bucket(followed, "followed", OWNER, 1, "", Versioning.OFF))
    (seen,) = store.sites().marks_other_than(MARK)
    assert store.sites().mark_replace(seen, MARK, is_source=True)
    store.bucket_create(Bucket(plain, "plain", OWNER, 1, "", Versioning.OFF))
    costs = {}
    for clients in (1, 32):
        steps = [partial(commit_many, store, each, clients) for each in (plain, followed)] + [partial(drain, store)]
        measured = [[cpu_us(step, database_pids) for step in steps] for _ in range(rounds)]
        medians = (round(statistics.median(column)) for column in zip(*measured, strict=True))
        costs[clients] = dict(zip(("plain_us", "followed_us", "drain_us"), medians, strict=True))
        costs[clients]["ratio"] = round(statistics.median(marked / other for other, marked, _ in measured), 2)
    store.close()
    return costs


def opened(database: str, root: Path) -> tuple[SqlStore, list[int]]:
    if database == "mariadb":
        server = sql_server.shared(*MARIADB)
        return MysqlStore(server.url(), 32), [int((server.root / "pid").read_text())]
    migrate_sqlite(root / "zapfs.db")
    return SqliteStore(str(root / "zapfs.db")), []


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=30, help="for which the lag is measured")
    parser.add_argument("--rounds", type=int, default=7, help="of commits")
    parser.add_argument("--on", nargs="*", choices=["sqlite", "mariadb"], default=["sqlite", "mariadb"])
    parser.add_argument("--directory")
    options = parser.parse_args()
    with temporary_directory(options.directory) as root:
        found = lag(root, options.seconds)
        print(json.dumps(found), flush=True)
        missed = ["the p99 of the lag"] if found["lag_p99_s"] >= LAG_SECONDS_MAX else []
        for database in options.on:
            for clients, costs in commit_costs(*opened(database, root), options.rounds).items():
                print(json.dumps({"database": database, "clients": clients, **costs}), flush=True)
                if costs["ratio"] > COMMIT_RATIO_MAX:
                    missed.append(f"the cost of commits on {database} with {clients} clients")
    return report(missed)


if __name__ == "__main__":
    raise SystemExit(main())
