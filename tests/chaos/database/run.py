"""One seed: faults of the database's members under load, one after another, and then the checks."""

import base64
import random
import signal
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pymysql

from app.adapters.galera.peers import Peers
from app.adapters.node_tls import create_identity
from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import GATEWAY
from app.core.database_members import Phase
from tests.chaos.cluster import checks
from tests.chaos.cluster.run import make_bucket
from tests.chaos.cluster.storage import stored
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.chaos.cluster.workload import CONTENT, Scene, Workload
from tests.chaos.database.clients import ConditionalClient, LedgerClient, SharingClient
from tests.chaos.database.hosts import ADDRESSES, Host, create_network
from tests.support.waiting import wait_until

SHAPE = ClusterSize(managers=1, gateways=2, hosts=1, devices=1, databases=3)
FAULTS = {
    "kill": 4,
    "freeze": 4,
    "unplug": 4,
    "isolate": 4,
    "power-cut": 4,
    "wipe": 1,
    "hang-disk": 0,
    "power-cut-of-all": 1,
    "follower-and-gateway": 1,
}
"""By weight; one of 0 needs --only. The first seven strike the writer."""
SECONDS_MAX = 400.0
LANES = 6  # ledger clients of each gateway


@dataclass(frozen=True, slots=True)
class Round:
    """The result of one fault.

    `pause`: seconds from the fault until every running gateway had acknowledged a new write.
    """

    fault: str
    pause: float
    is_failover: bool


class DatabaseCluster:
    """A cluster whose database members run on hosts of their own."""

    def __init__(self, root: Path) -> None:
        self.cluster, self.hosts = self._create(root)
        self.identity = create_identity(base64.b64decode(self.cluster.cluster.plan.kept["cluster_secret"]), "test")
        self.peers = Peers([host.name for host in self.hosts], self.identity)

    def _create(self, root: Path) -> tuple[ClusterUnderTest, list[Host]]:
        create_network()
        cluster = ClusterUnderTest(root, SHAPE, database_hosts=ADDRESSES)
        return cluster, self._hosts_of(cluster)

    @staticmethod
    def _hosts_of(cluster: ClusterUnderTest) -> list[Host]:
        local = cluster.cluster
        return [
            Host(member.settings["advertise"], local.databases[member.node_id], Path(member.settings["data_dir"]))
            for member in local.plan.databases
        ]

    def wait_synced(self) -> None:
        """Until all members are in one cluster and caught up. A supervisor's report can be a second old."""

        def is_synced() -> bool:
            reports = self.peers.collect().values()
            if [report.phase for report in reports] != [Phase.SYNCED] * len(self.hosts):
                return False
            status = "SHOW STATUS WHERE Variable_name IN ('wsrep_cluster_size', 'wsrep_local_state')"
            try:
                return all(sorted(value for _, value in self.query(host, status)) == ["3", "4"] for host in self.hosts)
            except pymysql.MySQLError:
                return False

        wait_until(is_synced, SECONDS_MAX, describe=self.peers.collect, interval_s=0.5)

    def wait_excluded(self, host: Host) -> None:
        other = next(one for one in self.hosts if one is not host)
        size = partial(self.query, other, "SHOW STATUS LIKE 'wsrep_cluster_size'")
        wait_until(lambda: size()[0][1] == "2", SECONDS_MAX, describe=self.peers.collect, interval_s=0.5)

    def transactions(self) -> int:
        return int(self.query(self.hosts[0], "SHOW STATUS LIKE 'wsrep_last_committed'")[0][1])

    def writer(self, asked: int = 0) -> Host:
        ((name,),) = self.query(
            self.hosts[asked], "SET STATEMENT wsrep_sync_wait = 1 FOR SELECT DISTINCT writer FROM writer_fence"
        )
        return next(host for host in self.hosts if host.name == name)

    @staticmethod
    def query(host: Host, statement: str):
        with host.connect() as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchall()


@dataclass(slots=True)
class Run:
    """One seeded run of faults against the database. `say` gets a line for each fault."""

    database: DatabaseCluster
    seed: int
    say: Callable[[str], object]
    rounds: list[Round] = field(default_factory=list)
    ledgers: list[LedgerClient] = field(default_factory=list)

    def run(self, count: int, only: Sequence[str]) -> str:
        """Inject the faults and return a summary.

        `only`: these faults in turn, instead of random ones. Raises AssertionError.
        """
        cluster, dice = self.database.cluster, random.Random(self.seed)
        scene = Scene(cluster.gateways(), cluster.credentials, f"database-{self.seed}")
        for bucket in (scene.bucket, f"{scene.bucket}-ledger"):
            make_bucket(cluster, bucket)
        self.ledgers = [
            LedgerClient(scene, number, lane, self.seed) for number in range(SHAPE.gateways) for lane in range(LANES)
        ]
        others = [
            kind(scene, f"{kind.__name__[0]}{n}", self.seed)
            for kind in (ConditionalClient, SharingClient)
            for n in range(3)
        ]
        workload = Workload(scene, [*self.ledgers, *others])
        before = self.database.transactions()
        workload.start()
        try:
            for number in range(count):
                time.sleep(dice.uniform(0.5, 2))
                self._round(
                    only[number % len(only)] if only else dice.choices(list(FAULTS), list(FAULTS.values()))[0], dice
                )
            statuses = workload.stop()
        finally:
            scene.stop.set()
        checks.listing_agrees(cluster, scene, checks.read_everything(scene))
        checks.explained(scene)
        self._check_ledgers(scene)
        self._check_members_agree()
        assert not (missing := stored(cluster).missing()), f"{len(missing)} chunks are missing"
        written = sum(len(ledger.acknowledged) for ledger in self.ledgers)
        commits = self.database.transactions() - before
        return f"seed {self.seed}: {written} ledger writes, {commits} transactions in all, responses {statuses}: clean"

    def _round(self, fault: str, dice: random.Random) -> None:
        writer = self.database.writer()
        undo, ledgers = self._strike(fault, writer, dice)
        since = time.monotonic()
        try:
            if fault == "hang-disk":  # a few writes succeed on a new writer, before Galera waits for the old one
                self.database.wait_excluded(writer)
            counted_from = time.monotonic()
            for ledger in ledgers:
                resumed = partial(ledger.resumed_at, counted_from)
                wait_until(resumed, SECONDS_MAX, describe=lambda: f"no write after {fault}", interval_s=0.2)
        finally:
            undo()  # no signal ends a process that waits for a frozen file system
        pause = max(ledger.resumed_at(counted_from) or 0 for ledger in ledgers) - since
        self.database.wait_synced()
        self.rounds.append(Round(fault, pause, fault != "power-cut-of-all" and self.database.writer() is not writer))
        self.say(f"{self.rounds[-1]}, synced after {time.monotonic() - since:.0f} s")

    def _strike(self, fault: str, writer: Host, dice: random.Random) -> tuple[Callable[[], object], list[LedgerClient]]:
        """Returns what ends the fault, and the clients that must be served before that."""
        followers = [host for host in self.database.hosts if host is not writer]
        if fault == "power-cut-of-all":
            self._cut_power_of_all(writer, followers, dice)
            return lambda: None, self.ledgers
        if fault == "follower-and-gateway":  # one machine; the gateway's open transactions keep their locks
            cluster, follower = self.database.cluster, dice.choice(followers)
            cluster.hold(gateway := cluster.names(GATEWAY)[0])
            follower.cut_power()
            return lambda: (cluster.resume(gateway), follower.boot()), self.ledgers[LANES:]
        do, undo = {
            "kill": (writer.kill, writer.process.start),
            "freeze": (partial(writer.signal, signal.SIGSTOP), partial(writer.signal, signal.SIGCONT)),
            "unplug": (writer.unplug, writer.plug_in),
            "isolate": (partial(writer.isolate, "add"), partial(writer.isolate, "delete")),
            "power-cut": (writer.cut_power, writer.boot),
            "hang-disk": (writer.disk.hang, writer.disk.resume),
            "wipe": (writer.cut_power, partial(writer.boot, wiped=True)),
        }[fault]
        do()
        return undo, self.ledgers

    def _cut_power_of_all(self, writer: Host, followers: list[Host], dice: random.Random) -> None:
        """The worst order: the followers cannot apply the last writes, and they are back long before the writer."""
        blockers = [follower.connect() for follower in followers]
        for blocker in blockers:
            blocker.cursor().execute("FLUSH TABLES WITH READ LOCK")
        since = time.monotonic()
        wait_until(lambda: any(ledger.resumed_at(since) for ledger in self.ledgers), SECONDS_MAX)
        writer.cut_power()
        for follower in followers:
            follower.disk.cut_power()
        for follower in followers:
            follower.unplug()
            follower.kill()
        for follower in followers:
            follower.boot()
        time.sleep(dice.uniform(5, 10))
        writer.boot()

    def _check_ledgers(self, scene: Scene) -> None:
        found: set[str] = set()
        while True:
            after = quote(max(found, default=""), safe="")
            response = self.database.cluster.raw().call(
                "GET", f"/{scene.bucket}-ledger?list-type=2&start-after={after}"
            )
            assert response.status == 200, response.body
            found |= {key.decode() for key, _ in CONTENT.findall(response.body)}
            if b"<IsTruncated>true" not in response.body:
                break
        lost = sorted(key for ledger in self.ledgers for key in ledger.acknowledged if key not in found)
        assert not lost, f"{len(lost)} acknowledged writes are lost: {lost[:10]}"

    def _check_members_agree(self) -> None:
        statement = "CHECKSUM TABLE obj_head, content, chunk, chunk_ref, bucket"
        wait_until(
            lambda: len({self.database.query(host, statement) for host in self.database.hosts}) == 1,
            describe=lambda: "the members have different rows",
            interval_s=1,
        )
