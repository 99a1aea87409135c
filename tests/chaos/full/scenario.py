"""The stages of a full installation's life. Each prints its figures."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from app.core.health import codes
from app.core.health.steps import StepKind
from app.core.health.verdict import Verdict
from app.core.limits import KIB, MIB
from tests.chaos.full.operator import Operator
from tests.chaos.full.uploads import Uploads
from tests.support.waiting import wait_until

_SECONDS_MAX = 300
_PROBE_BYTES = 20 * KIB  # too large to be stored in the database
_OUTAGE_SHARE = 0.03  # of `usable`, is written during an outage
_RECEIVED_MAX = 1.2
_OVERSTATED_MAX = 1.05


class Case(NamedTuple):
    """One installation. `share`: the bytes that the absent machine or disk stores for each byte of an object.
    `outages`: the fill in percent of `usable` at which each begins, and whether the devices are then marked out."""

    installation: type
    profile: str
    sizes_mib: tuple[int, ...]
    new_disk_mib: int
    object_bytes: int
    share: float
    outages: dict[int, bool]


class Scenario:
    def __init__(self, stack: ExitStack, root: Path, case: Case) -> None:
        self._began = time.monotonic()
        self._case = case
        self._installation = case.installation(stack, root, case.sizes_mib)
        self._uploads = Uploads(stack, root / "ledger", self._installation.clients)
        self._operator = Operator(self._installation, case.new_disk_mib, self._say)
        self._status, self._codes = {}, None

    def run(self) -> None:
        if self._profile(self._await(_is_healthy)) != self._case.profile:
            self._installation.admin("cluster", "profile", "STANDARD", self._case.profile)
        usable = self._await(_is_healthy)["devices"]["bytes_usable"]
        self._say(f"usable: {usable // MIB} MiB")
        for percent, is_marked_out in self._case.outages.items():
            self._fill(usable * percent // 100 - self._uploads.stored)
            self._outage(int(usable * _OUTAGE_SHARE) // MIB * MIB, is_marked_out)
        self._lose_disk_and_fill()
        self._add_disks()
        self._restart()
        self._compare_dry_run()
        self._say(f"read {self._uploads.verify()} objects")

    def _outage(self, missed: int, is_marked_out: bool) -> None:
        installation = self._installation
        epoch = self._await(_is_healed)["epoch"]
        installation.begin_outage()
        self._await(lambda _: installation.has_decided_outage())
        self._await(lambda status: not status["transition"] and _is_writable(status))
        states = {installation.devices()[disk]["state"].split()[0] for disk in installation.absentee}
        assert states == {"out" if is_marked_out else "in"}
        self._fill(missed)
        before = self._received()
        self._follow_steps(self._has_returned)
        received = [length for place, length in self._received().items() if place not in before]
        ratio = sum(received) / (missed * self._case.share)
        self._say(
            f"returned from {states}: {len(received)} fragments, {ratio:.3f} times its share of {missed // MIB} MiB"
        )
        assert 1 <= ratio <= _RECEIVED_MAX
        assert is_marked_out or self._status["epoch"] == epoch, "data was moved"

    def _has_returned(self, status) -> bool:
        self._received()  # notes the records of segments that may be deleted before the end
        absences = {codes.HOST_DOWN.code, codes.DISK_DOWN.code, codes.LAYOUT_DEGRADED.code}
        return _is_healed(status) and absences.isdisjoint(_codes(status))

    def _lose_disk_and_fill(self) -> None:
        self._installation.disks[1].destroy()
        self._await(lambda status: codes.DISK_DOWN.code in _codes(status) and _is_writable(status))
        self._fill_completely(status=self._status["devices"]["bytes_usable_free"])

    def _add_disks(self) -> None:
        self._operator.may_buy = True
        self._follow_steps(_is_healthy)
        assert StepKind.REPLACE_DISK in self._operator.taken
        self._say("\n".join(["the commands warned:", *self._operator.warnings]))
        self._fill(8 * self._case.object_bytes)

    def _restart(self) -> None:
        """Under load."""
        installation, ended, critical, stored = self._installation, threading.Event(), set(), self._uploads.stored

        def load():
            while not ended.wait(0.3):
                self._uploads.put(_PROBE_BYTES)
                critical.update(installation.critical_conditions())

        with ThreadPoolExecutor(1) as pool:
            loading = pool.submit(load)
            try:
                installation.restart()
            finally:
                ended.set()
            loading.result()
        self._say(f"restarted, with {(self._uploads.stored - stored) // _PROBE_BYTES} uploads; critical: {critical}")
        assert self._case.profile != "3 copies" or not critical
        self._follow_steps(_is_healthy)

    def _compare_dry_run(self) -> None:
        """Change the disks once more, and upload as much as is then possible."""
        installation, epoch = self._installation, self._status["epoch"]
        words = installation.plan_change()
        predicted = installation.admin(*words, "--dry-run")["space"]["bytes_usable_free_after"]
        installation.admin(*words)
        self._await(lambda status: status["epoch"] > epoch and _is_healed(status))
        installation.finish_change()
        space = self._await(_is_healed)["devices"]
        self._fill_completely(dry_run=predicted, status=space["bytes_usable_free"])
        if self._profile(self._status) == self._case.profile:  # otherwise the first objects have a less dense one
            assert space["bytes_usable"] <= _OVERSTATED_MAX * self._uploads.stored

    def _fill(self, total: int) -> None:
        failures = self._uploads.fill(total, self._case.object_bytes)
        assert not failures, f"{self._uploads.last_error}\n{self._describe()}"
        self._say(f"stored {self._uploads.stored // MIB} MiB")

    def _fill_completely(self, **predictions: int) -> None:
        before, raw = self._uploads.stored, sum(disk.size_mib * MIB for disk in self._installation.disks)
        while not any(disk.is_full for disk in self._installation.disks):
            assert not self._uploads.fill(3 * self._case.object_bytes, self._case.object_bytes), (
                self._uploads.last_error
            )
        self._say(f"the first disk is full after {(self._uploads.stored - before) // MIB} MiB")
        assert self._uploads.fill(raw, self._case.object_bytes) == {507}, self._uploads.last_error
        real = self._uploads.stored - before
        figures = {name: size // MIB for name, size in predictions.items()}
        self._say(f"507 after {real // MIB} MiB, {self._uploads.stored // MIB} in all; predicted: {figures}")
        assert max(predictions.values()) <= _OVERSTATED_MAX * real
        self._await(lambda status: status["health"]["writes"] == "no", seconds=30)

    def _follow_steps(self, is_done) -> None:
        """Meanwhile, an upload must succeed whenever the status says so."""

        def step(status):
            if _is_writable(status):
                assert self._uploads.put(_PROBE_BYTES) == 200, f"{self._uploads.last_error}\n{self._describe()}"
            if is_done(status):
                return True
            self._operator.consider(status)
            return False

        self._await(step, seconds=3 * _SECONDS_MAX)  # each step may start a move

    def _await(self, condition, seconds=_SECONDS_MAX):
        """Returns the first status that meets the condition."""

        def is_met():
            if not (status := self._installation.status()):
                return False
            self._status = status
            if _codes(status) != self._codes:
                self._codes = _codes(status)
                self._say(f"conditions: {' '.join(sorted(self._codes))}")
            return condition(status)

        wait_until(is_met, seconds, describe=self._describe, interval_s=1.5)
        return self._status

    def _received(self) -> dict:
        """The length of each fragment that was ever written to the absentee, apart from those of the probes."""
        records = ((disk, *record) for disk in self._installation.absentee for record in disk.records().items())
        return {(disk, place): length for disk, place, length in records if length > 2 * _PROBE_BYTES}

    @staticmethod
    def _profile(status) -> str:
        return next(one["redundancy"] for one in status["profiles"] if one["in_force"])

    def _describe(self) -> str:
        installation = self._installation
        shown = (("check",), ("cluster", "status"), ("cluster", "devices"))
        texts = [installation.run(installation.hosts[0], "admin", *words).stdout for words in shown]
        return "\n".join([*texts, installation.log_tail()])

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began:4.0f} s  {text}", flush=True)


def _codes(status) -> set[str]:
    return {one["code"] for one in status["health"]["conditions"]}


def _is_writable(status) -> bool:
    return status["health"]["writes"] == "yes"


def _is_healed(status) -> bool:
    return status["healed"] and status["redundancy"]["level"] == "full" and not status["transition"]


def _is_healthy(status) -> bool:
    """No installation here has a backup."""
    problems = [one for one in Verdict.from_json(status["health"]).problems if one.subject != "backup"]
    return _is_healed(status) and _is_writable(status) and not problems
