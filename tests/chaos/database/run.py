"""One seed: faults of the database's members under load, one after another, and then the checks."""

import random
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from urllib.parse import quote

from app.cli.serve.role_plan import GATEWAY
from tests.chaos.cluster import checks, linear
from tests.chaos.cluster.run import make_bucket
from tests.chaos.cluster.storage import stored
from tests.chaos.cluster.workload import CONTENT, Scene, Workload
from tests.chaos.database.clients import ConditionalClient, LedgerClient, SharingClient
from tests.chaos.database.cluster import SHAPE, DatabaseCluster
from tests.chaos.database.copies import CopyWatch
from tests.chaos.database.hosts import Host
from tests.chaos.database.power_cuts import POWER_CUTS, PowerCuts, wait_served
from tests.chaos.database.unconfirmed import without_unconfirmed_reads
from tests.support.waiting import wait_until

FAULTS = {
    "kill": 4,
    "freeze": 4,
    "unplug": 4,
    "isolate": 4,
    "power-cut": 4,
    "wipe": 1,
    "hang-disk": 0,
    "follower-and-gateway": 1,
    **dict.fromkeys(POWER_CUTS, 0.25),
}
"""By weight; one of 0 needs --only. The first seven strike the writer."""
LANES = 6  # ledger clients of each gateway


@dataclass(frozen=True, slots=True)
class Round:
    """The result of one fault.

    `pause`: seconds until every running gateway had acknowledged a new write, from the fault or, for one of POWER_CUTS,
    from the boot.
    """

    fault: str
    pause: float
    is_failover: bool


class Run:
    """One seeded run of faults against the database. `say` gets a line for each fault, and a summary.

    Methods raise AssertionError.
    """

    def __init__(
        self, database: DatabaseCluster, seed: int, say: Callable[[str], object], *, is_paced: bool = True
    ) -> None:
        self.database, self._seed, self._say = database, seed, say
        self._dice = random.Random(seed)
        self._scene = Scene(database.cluster.gateways(), database.cluster.credentials, f"database-{seed}")
        self._outages: list[tuple[float, float]] = []
        self.rounds: list[Round] = []
        self.ledgers = [
            LedgerClient(self._scene, number, lane, seed, is_paced=is_paced)
            for number in range(SHAPE.gateways)
            for lane in range(LANES)
        ]
        self.copies = CopyWatch(database.hosts)
        self.power_cuts = PowerCuts(database, self._scene, self.ledgers, self._dice, say)

    def run(self, count: int, only: Sequence[str]) -> None:
        """Inject the faults. `only`: these faults in turn, instead of random ones."""
        with self.under_load():
            for number in range(count):
                time.sleep(self._dice.uniform(0.5, 2))
                self.inject(
                    only[number % len(only)] if only else self._dice.choices(list(FAULTS), list(FAULTS.values()))[0]
                )

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Run the clients meanwhile, and all checks afterwards."""
        cluster, scene = self.database.cluster, self._scene
        for bucket in (scene.bucket, f"{scene.bucket}-ledger"):
            make_bucket(cluster, bucket)
        others = [
            kind(scene, f"{kind.__name__[0]}{n}", self._seed)
            for kind in (ConditionalClient, SharingClient)
            for n in range(3)
        ]
        workload = Workload(scene, [*self.ledgers, *others])
        before = self.database.transactions()
        workload.start()
        try:
            with self.copies:
                yield
            statuses = workload.stop()
        finally:
            scene.stop.set()
        checks.listing_agrees(cluster, scene, checks.read_everything(scene))
        self._check_history()
        self._check_ledgers()
        self._check_members_agree()
        assert not (missing := stored(cluster).missing()), f"{len(missing)} chunks are missing"
        written = sum(len(ledger.acknowledged) for ledger in self.ledgers)
        commits = self.database.transactions() - before
        self._say(
            f"seed {self._seed}: {written} ledger writes, {commits} transactions in all, responses {statuses}: clean"
        )

    def inject(self, fault: str) -> None:
        """Returns when all members are synced again."""
        self.database.wait_majority_rule()
        began, writer = time.monotonic(), self.database.writer()
        wait_served(self.ledgers, began, self.database)
        pause = self._stop_database(fault, writer, began) if fault in POWER_CUTS else self._fail_host(fault, writer)
        self.database.wait_synced()
        self.copies.check()
        if fault == "cut-during-gc":
            checks.readable(self.database.cluster)
        self.rounds.append(Round(fault, pause, fault not in POWER_CUTS and self.database.writer() is not writer))
        self._say(f"{fault}: service after {pause:.1f} s, the round took {time.monotonic() - began:.0f} s")

    def _stop_database(self, fault: str, writer: Host, began: float) -> float:
        booted, absent = POWER_CUTS[fault](self.power_cuts, writer)
        pause = wait_served(self.ledgers, booted, self.database) - booted
        self._check_ledgers()
        if absent is not None:
            self._outages.append((began, booted))
            absent.boot(wiped=fault == "lost-writer")
        return pause

    def _fail_host(self, fault: str, writer: Host) -> float:
        undo, ledgers = self._strike(fault, writer)
        since = time.monotonic()
        try:
            if fault == "hang-disk":  # a few writes succeed on a new writer, before Galera waits for the old one
                self.database.wait_excluded(writer)
            return wait_served(ledgers, time.monotonic(), self.database) - since
        finally:
            undo()  # no signal ends a process that waits for a frozen file system

    def _strike(self, fault: str, writer: Host) -> tuple[Callable[[], object], list[LedgerClient]]:
        """Returns what ends the fault, and the clients that must be served before that."""
        if fault == "follower-and-gateway":  # one machine; the gateway's open transactions keep their locks
            cluster, follower = self.database.cluster, self._dice.choice(self.database.others(writer))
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

    def _check_history(self) -> None:
        if broken := linear.check(self._scene.history):
            history = without_unconfirmed_reads(self._scene.history, self._outages)
            checks.explained(replace(self._scene, history=history))
            self._say(f"reads of {len(broken)} keys saw an unacknowledged write that a restart dropped")

    def _check_ledgers(self) -> None:
        acknowledged = {key for ledger in self.ledgers for key in list(ledger.acknowledged)}
        found: set[str] = set()
        while True:
            after = quote(max(found, default=""), safe="")
            response = self.database.cluster.raw().call(
                "GET", f"/{self._scene.bucket}-ledger?list-type=2&start-after={after}"
            )
            assert response.status == 200, response.body
            found |= {key.decode() for key, _ in CONTENT.findall(response.body)}
            if b"<IsTruncated>true" not in response.body:
                break
        lost = sorted(acknowledged - found)
        assert not lost, f"{len(lost)} acknowledged writes are lost: {lost[:10]}"

    def _check_members_agree(self) -> None:
        statement = "CHECKSUM TABLE obj_head, content, chunk, chunk_ref, bucket"
        wait_until(
            lambda: len({self.database.query(host, statement) for host in self.database.hosts}) == 1,
            describe=lambda: "the members have different rows",
            interval_s=1,
        )
