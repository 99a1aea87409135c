"""Faults that stop the whole database. It must restart without a command, also if one host stays off."""

import random
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from app.core.database_members import Phase
from tests.chaos.cluster.workload import Scene, Workload
from tests.chaos.database.clients import CollectingClient, DeletingClient, LedgerClient
from tests.chaos.database.cluster import DatabaseCluster
from tests.chaos.database.hosts import Host
from tests.support.waiting import eventually, wait_until

_STALL_SECONDS = 1.0
_GC_STALL_SECONDS = 4.0  # longer than the grace period, so that unconfirmed deletions become due
_SLOW_LINK = "16mbit"  # on which the copy of an almost empty database takes long enough to be cut


class Restart(NamedTuple):
    """When the hosts that must suffice were switched on, and the host that is still off."""

    booted: float
    absent: Host | None


def wait_served(ledgers: Sequence[LedgerClient], since: float, database: DatabaseCluster) -> float:
    """Returns when the last of these clients had a new write acknowledged."""

    def describe() -> str:
        return f"no write is acknowledged: {database.peers.collect()}"

    waits = (partial(ledger.resumed_at, since) for ledger in ledgers)
    return max(wait_until(resumed, database.seconds_max, describe=describe, interval_s=0.2) or 0 for resumed in waits)


@dataclass(slots=True)
class PowerCuts:
    """Each fault begins with three synced members. `copy_link`, `cut_percent`: of the copy that is interrupted."""

    database: DatabaseCluster
    scene: Scene
    ledgers: Sequence[LedgerClient]
    dice: random.Random
    say: Callable[[str], object]
    copy_link: str = _SLOW_LINK
    cut_percent: int = 10

    def of_all(self, writer: Host) -> Restart:
        """The worst order: the followers are back long before the writer."""
        self._stall_and_cut(writer)
        self._boot_without(writer)
        time.sleep(self.dice.uniform(5, 10))
        writer.boot()
        return Restart(time.monotonic(), None)

    def without_writer(self, writer: Host) -> Restart:
        self._stall_and_cut(writer)
        return self._boot_without(writer)

    def without_follower(self, writer: Host, number: int) -> Restart:
        self._stall_and_cut(writer)
        return self._boot_without(self.database.others(writer)[number])

    def away_and_reset(self, _: Host) -> Restart:
        away, reset = self.dice.sample(self.database.hosts, 2)
        away.cut_power()
        self._wait_served(time.monotonic())
        reset.cut_power()
        reset.boot()
        return Restart(time.monotonic(), away)

    def shutdown_without_last(self, _: Host) -> Restart:
        first, second, last = self.dice.sample(self.database.hosts, 3)
        first.shut_down()
        self._wait_served(time.monotonic())
        second.shut_down()
        self._offer_writes(_STALL_SECONDS)
        last.shut_down()
        return self._boot_without(last)

    def during_gc(self, writer: Host) -> Restart:
        scene = replace(self.scene, stop=threading.Event())
        collector = CollectingClient(scene, self.database.cluster)
        seed = self.dice.getrandbits(32)
        garbage = Workload(scene, [collector, *(DeletingClient(scene, f"{seed}.{n}", seed) for n in range(3))])
        garbage.start()
        try:
            wait_until(lambda: collector.removed, self.database.seconds_max, describe=lambda: "gc run deletes nothing")
            self._stall_and_cut(writer, _GC_STALL_SECONDS)
        finally:
            scene.stop.set()
        restart = self._boot_without(writer)
        garbage.stop()
        return restart

    def during_copy(self, founder: Host) -> Restart:
        """The writer is ahead at a first cut, so it founds the next generation, and writes alone during the copy."""
        followers = self.database.others(founder)
        self._stall_and_cut(founder)
        founder.disk.remount()
        (founder.disk.mount / "mysql" / "galera.cache").unlink()  # which a cut usually invalidates
        for host in followers:
            host.limit_link(self.copy_link)
        booted = self._boot_without(None).booted
        self.say(f"service {self._wait_served(booted) - booted:.1f} s after the boot of all")
        copier = wait_until(
            self._copier, self.database.seconds_max, describe=self.database.peers.collect, interval_s=0.3
        )
        assert copier in followers
        self._wait_served(time.monotonic())
        assert self._copier() is copier, "the copy has ended before the cut"
        self._cut_all()
        for host in followers:
            host.limit_link("")
        self._boot_without(founder)
        self._wait_for_refusal(founder)
        (third,) = self.database.others(founder, copier)
        third.cut_power()
        founder.boot()
        return Restart(time.monotonic(), third)

    def _copier(self) -> Host | None:
        reports = self.database.peers.collect().values()
        names = [report.name for report in reports if (report.copied_percent or 0) >= self.cut_percent]
        return next((host for host in self.database.hosts if host.name in names), None)

    def _wait_for_refusal(self, founder: Host) -> None:
        def both_name_founder() -> bool:
            reports = self.database.peers.collect().values()
            assert all(report.phase in (Phase.CHECKING, Phase.WAITING) for report in reports), reports
            return sum(f"{founder.name} did not respond. It last restarted" in one.detail for one in reports) == 2

        wait_until(both_name_founder, self.database.seconds_max, describe=self.database.peers.collect, interval_s=0.5)

    def _stall_and_cut(self, writer: Host, seconds: float = _STALL_SECONDS) -> None:
        """The followers' disks accept nothing in the last moments, so the writer is ahead."""
        followers = self.database.others(writer)
        try:
            for follower in followers:
                follower.disk.hang()
            self._offer_writes(seconds)
            self._cut_all()
        finally:
            for follower in followers:
                follower.disk.resume()  # no signal ends a process that waits for a frozen file system

    def _offer_writes(self, seconds: float) -> None:
        """No member may acknowledge them now. If one does, the ledger shows the loss later."""
        since = time.monotonic()
        eventually(lambda: all(ledger.resumed_at(since) for ledger in self.ledgers), seconds)

    def _cut_all(self) -> None:
        """In steps, so that no member sees the end of another."""
        for host in self.database.hosts:
            host.unplug()
        for host in self.database.hosts:
            host.disk.cut_power()
        for host in self.database.hosts:
            host.kill()

    def _boot_without(self, absent: Host | None) -> Restart:
        for host in self.database.hosts:
            if host is not absent:
                host.boot()
        return Restart(time.monotonic(), absent)

    def _wait_served(self, since: float) -> float:
        return wait_served(self.ledgers, since, self.database)


POWER_CUTS: dict[str, Callable[[PowerCuts, Host], Restart]] = {
    "power-cut-of-all": PowerCuts.of_all,
    "absent-writer": PowerCuts.without_writer,
    "lost-writer": PowerCuts.without_writer,  # it returns with an empty disk
    "absent-follower-1": partial(PowerCuts.without_follower, number=0),
    "absent-follower-2": partial(PowerCuts.without_follower, number=1),
    "away-and-reset": PowerCuts.away_and_reset,
    "shutdown-without-last": PowerCuts.shutdown_without_last,
    "cut-during-copy": PowerCuts.during_copy,
    "cut-during-gc": PowerCuts.during_gc,
}
"""Each is called with the writer."""
