"""Runs the steps of a plan, and checks the invariants after each."""

import random
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.chaos.accidents.sandbox import advance_clock, run_in_sandbox
from tests.chaos.operators.backup_steps import BackupSteps
from tests.chaos.operators.clock_steps import ClockSteps
from tests.chaos.operators.installations import TIGHT_MIB, OperatedCluster, OperatedServer
from tests.chaos.operators.invariants import COMPLETED, GUARDED, QUIET, RECOVERABLE, TRUTHFUL
from tests.chaos.operators.oracle import BUCKET, Claims, Ledger, claims_of
from tests.chaos.operators.plans import CLUSTER, OperatorPlan
from tests.chaos.operators.remedies import RemedyFollower
from tests.support.server import ROOT
from tests.support.waiting import eventually, wait_until

DETECTION_SECONDS = 30  # as docs/reference/health.md states
_RECOVERY_SECONDS = 420
_QUIET_SECONDS = 6


def run_plan(plan: OperatorPlan, directory: Path, release: Path) -> dict[str, str]:
    """The violated invariants, each with its first evidence. The directory gets the logs and the file `story`."""
    return run_in_sandbox(_in_sandbox, directory, plan, str(release), seconds=1_800)


def _in_sandbox(directory: Path, plan: list[Any], release: str) -> dict[str, str]:
    scenario = Scenario(directory, OperatorPlan(*plan), Path(release))
    try:
        scenario.run()
    except (AssertionError, OSError):
        scenario.require(False, COMPLETED, traceback.format_exc(-3))
    return scenario.violations


class Scenario:
    """One run. `excused`: objects whose loss an override or a destroyed disk may have caused."""

    def __init__(self, directory: Path, plan: OperatorPlan, release: Path) -> None:
        self.plan, self.chance, self._story, self._began_s = (
            plan,
            random.Random(plan.seed),
            directory / "story",
            time.monotonic(),
        )
        self.site = (OperatedCluster if plan.layout == CLUSTER else OperatedServer)(directory, release, plan, self.note)
        self.ledger = Ledger(self.site, self.chance)
        self.violations: dict[str, str] = {}
        self.unreadable: set[str] = set()
        self.excused: set[str] = set()
        self._last_claims = ""

    def run(self) -> None:
        self._install()
        self._check_quiet()
        if self.plan.is_tight:  # each small disk gets two thirds of it
            self.ledger.write(4 * (TIGHT_MIB - 4), 1 << 18)
        for step in self.plan.steps:
            self.note(f"--- {step}")
            name = step.replace(" ", "_")
            owner = next(steps for steps in (self, BackupSteps(self), ClockSteps(self)) if hasattr(steps, name))
            getattr(owner, name)()
            self.ledger.write(3)
            advance_clock(40)  # sweeps skip chunks that may still be being written
        self._recover()

    def note(self, line: str) -> None:
        with self._story.open("a") as story:
            story.write(f"{time.monotonic() - self._began_s:4.0f} {line}\n")

    def require(self, holds: object, invariant: str, evidence: str) -> None:
        if not holds:
            self.note(f"VIOLATED: {invariant}: {evidence}")
            self.violations.setdefault(invariant, evidence)

    # --- steps

    def add(self) -> None:
        self.guarded(self.site.add)

    def drain(self) -> None:
        for unit in self._some_running(1):
            self.guarded(lambda unit=unit: self.site.drain(unit))

    def cancel(self) -> None:
        self.guarded(lambda: self.site.admin("cluster", "cancel-change"))

    def remove(self) -> None:
        draining = [unit for unit, state in self.site.states().items() if state == "draining"]
        self.guarded(lambda: self.site.remove(self.stopped_units() or draining or self._some_running(1)))

    def replace(self) -> None:
        for unit in self.stopped_units() or self._some_running(1):
            self.guarded(lambda unit=unit: self.site.replace(unit))

    def give_up(self) -> None:
        if self.stopped_units():
            self.site.remove(self.stopped_units(), "--lost")
            self._check_detection()
            self.excused |= self.unreadable

    def profile(self) -> None:
        words = self.chance.choice(["2", "3", "2+1", "2 --convert", "3 --convert", "2+1 --convert"]).split()
        self.guarded(lambda: self.site.admin("cluster", "profile", "STANDARD", *words))

    def restore_snapshot(self) -> None:
        name, before = f"s{self.chance.getrandbits(32)}", dict(self.ledger.hashes)
        if not self.site.admin("snapshot", "create", BUCKET, name, at_gateway=True):
            return
        changed = self.ledger.change_some()
        if self.site.admin("snapshot", "restore", BUCKET, name, at_gateway=True):
            self.ledger.hashes = before
            self.require(not self.ledger.unreadable(), TRUTHFUL, "a restore succeeded, but objects are unreadable")
        else:
            self.ledger.hashes = {key: digest for key, digest in before.items() if key not in changed}
        self.guarded(lambda: None)

    def restore_database(self) -> None:
        """The restored database refers to objects whose data was collected after the backup."""
        self.start()
        before = dict(self.ledger.hashes)
        if self.stopped_units() or not self.site.back_up_database():
            return
        changed = self.ledger.change_some()
        for _ in range(2):
            self.site.admin("gc", "run", at_gateway=True)
            advance_clock(400)
        if self.site.restore_database():
            self.ledger.hashes = before
            self.excused |= changed
        self._check_detection()

    def fill(self) -> None:
        for unit in self._some_running(1):
            self.note(f"another program fills {unit}")
            self.guarded(lambda unit=unit: self.site.fill(unit))
            is_reported = self._wait_for(_warns_of_full_disk)
            self.require(
                is_reported or self.site.states().get(unit) != "in", TRUTHFUL, f"no warning, but {unit} is full"
            )

    def stop(self) -> None:
        self._stop(self._some_running(1))

    def stop_two(self) -> None:
        self._stop(self._some_running(2))

    def stop_manager(self) -> None:
        self._stop([name for name in self.site.managers if name not in self.site.stopped][:1])

    def start(self) -> None:
        for name in sorted(self.site.stopped - self.site.destroyed, reverse=True):
            self.site.start(name)

    def destroy(self) -> None:
        units = self._some_running(1)
        self._stop(units)
        self.site.destroyed.update(units)
        self.excused |= self.unreadable

    # --- invariants

    def _install(self) -> None:
        self.site.install()
        assert self.site.admin("cluster", "profile", "STANDARD", self.plan.profile)

        def is_settled() -> bool:  # the reports that follow the change of the profile arrive a moment later
            return not self._wait_for(lambda claims: claims.state != "healthy", _QUIET_SECONDS)

        wait_until(is_settled, _RECOVERY_SECONDS, describe=self._claims, interval_s=1)
        assert self.site.s3().call("PUT", f"/{BUCKET}").status == 200
        assert self.ledger.write(30) == 30

    def _check_quiet(self) -> None:
        def alarms() -> list[dict[str, Any]]:
            self.ledger.write(1, 20_000)
            return self._claims().conditions

        found = eventually(alarms, _QUIET_SECONDS, 1)
        self.require(not found, QUIET, str(found))

    def _stop(self, names: list[str]) -> None:
        is_ok = bool(names) and self.plan.layout == CLUSTER and self.site.admin("cluster", "ok-to-stop", *names)
        before = self.unreadable
        for name in names:
            self.note(f"stopping {name}")
            self.site.stop(name)
        self._check_detection()
        if is_ok:
            self.require(self.unreadable <= before, GUARDED, f"ok to stop {names}, but objects are unreadable")
            self.require(self.site.admin("cluster", "scrub", "--days", "30"), GUARDED, f"no majority without {names}")

    def guarded(self, command: Callable[[], object]) -> None:
        before = self.unreadable
        command()
        self.unreadable = self.ledger.unreadable()
        self.require(self.unreadable <= before, GUARDED, f"unreadable now: {sorted(self.unreadable - before)[:5]}")
        if self.unreadable:
            self._compare(self._claims())

    def _check_detection(self) -> None:
        """The claims are taken before any object is read, because ZapFS learns from failed reads."""
        self._wait_for(
            lambda claims: claims.state == "critical" and not (claims.is_whole or claims.up & self.site.stopped)
        )
        claims = self._claims()
        self.unreadable = self.ledger.unreadable()
        self._compare(claims)

    def _compare(self, claims: Claims) -> None:
        stopped = [*self.stopped_units(), *self.site.stopped.intersection(self.site.managers)]
        self.note(f"unreadable: {len(self.unreadable)} of {len(self.ledger.hashes)}")
        if self.unreadable:
            severities = {claims.state, *(condition["severity"] for condition in claims.conditions)}
            holds = bool(severities & {"critical", "unknown"}) and not claims.is_whole
            self.require(holds, TRUTHFUL, f"{len(self.unreadable)} objects are unreadable, but: {claims}")
        self.require(not stopped or claims.state != "healthy", TRUTHFUL, f"healthy, but {stopped} are stopped")
        if claims.state == "unknown" and self.site.release == ROOT:
            has_warning = any(condition["severity"] == "warning" for condition in claims.conditions)
            self.require(not has_warning, TRUTHFUL, f"unknown hides a warning: {claims}")
        self.require(not claims.up.intersection(stopped), TRUTHFUL, f"{stopped} are stopped, but {claims.up} are up")

    def _recover(self) -> None:
        self.note("--- following the remedies")
        follower = RemedyFollower(self.site, self._delete_lost)

        def is_healthy(claims: Claims) -> bool:
            if claims.state != "healthy":
                follower.turn(claims)
            return claims.state == "healthy"

        if not self._wait_for(is_healthy, _RECOVERY_SECONDS):
            self.require(False, RECOVERABLE, f"{self._claims()}; {self.site.get('/v1/cluster')['not_healed_because']}")
            self.note(
                self.site.zapfs("admin", "cluster", "status").stdout
                + self.site.zapfs("admin", "cluster", "devices").stdout
            )
            return
        rows = (self.site.get("/v1/losses?acknowledged=true", at_gateway=True) or {}).get("objects", ())
        listed = {row["key"] for row in rows if not row["snapshots_only"]} & self.ledger.hashes.keys()
        lost = self.ledger.unreadable()
        self.note(f"lost: {len(lost)}")
        self.require(lost <= self.excused, GUARDED, f"lost without an override: {sorted(lost - self.excused)[:5]}")
        self.require(lost <= listed, TRUTHFUL, f"healthy, but unreadable and not listed: {sorted(lost - listed)[:5]}")
        self.require(listed <= lost, QUIET, f"listed as lost, but readable: {sorted(listed - lost)[:5]}")
        self.require(self.ledger.write(3) == 3, TRUTHFUL, "healthy, but uploads fail")

    def _delete_lost(self) -> None:
        lost = self.ledger.unreadable()
        self.require(lost <= self.excused, GUARDED, f"lost without an override: {sorted(lost - self.excused)[:5]}")
        for snapshot in self.site.get(f"/v1/buckets/{BUCKET}/snapshots", at_gateway=True)["snapshots"]:
            self.site.admin("snapshot", "delete", BUCKET, snapshot["name"], at_gateway=True)
        for row in self.site.get("/v1/losses?acknowledged=true", at_gateway=True)["objects"]:
            self.ledger.delete(row["key"])

    def wait_for_code(self, code: str) -> bool:
        """Whether the condition appears within the detection time."""
        return self._wait_for(lambda claims: any(condition["code"] == code for condition in claims.conditions))

    def _wait_for(self, holds: Callable[[Claims], bool], seconds: int = DETECTION_SECONDS) -> bool:
        return eventually(lambda: holds(self._claims()), seconds, 2)

    def _claims(self) -> Claims:
        claims = claims_of(self.site)
        if (line := " ".join([claims.state, *(one["code"] for one in claims.conditions)])) != self._last_claims:
            self.note(line)
        self._last_claims = line
        return claims

    def stopped_units(self) -> list[str]:
        return [unit for unit, state in self.site.states().items() if unit in self.site.stopped and state != "out"]

    def _some_running(self, count: int) -> list[str]:
        """One unit is always spared, so that there is something to recover."""
        units = [unit for unit, state in self.site.states().items() if state in ("in", "draining")]
        units = [unit for unit in units if unit not in self.site.stopped]
        return self.chance.sample(sorted(units), max(0, min(count, len(units) - 1)))


def _warns_of_full_disk(claims: Claims) -> bool:
    """Up to 0.4.0, the state `unknown` takes precedence over a warning."""
    return claims.state not in ("healthy", "unknown") or any(each["code"] == "disk_full" for each in claims.conditions)
