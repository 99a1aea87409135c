"""A `zapfs server` whose disks come and go, with a ledger of the changes that it has acknowledged.

It runs the real start, failover, standbys and `database accept`. The invariant is that of docs/internals/standbys.md:
a server that lacks an acknowledged change says so, and has paused garbage collection.
"""

import itertools
import os
import random
import re
import traceback
import warnings
from collections import Counter
from pathlib import Path

import pytest

from app.operations.node.data_dir import CannotStart
from tests.support.stopped_server import Machine

LAYOUTS = (("abcd", "a"), ("abcd", "data"), ("ab", "a"), ("abc", "data"), ("abc", "a"), ("ab", "data"))
"""The devices, and the disk of the data directory."""
_KILLED = 9


def start_until(machine: Machine, syncs: int, failed: Path | None = None) -> bool:
    """Start in another process, which dies after this many syncs. False if the start ended before."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # the other threads of this process are idle
        child = os.fork()
    if child == 0:
        count = itertools.count(1)

        def dying(sync):
            def call(fd):
                sync(fd)
                if next(count) == syncs:
                    os._exit(_KILLED)

            return call

        os.fsync, os.fdatasync = dying(os.fsync), dying(os.fdatasync)
        try:
            machine.start(failed)
        except CannotStart:
            pass
        except BaseException:  # noqa: BLE001 -- the child must not continue with the tests
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, _KILLED)
    return code == _KILLED


class World:
    """At least half of the disks are present at any time. `seen` counts what has happened."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
        self.dice = random.Random(seed)
        devices, data_on = LAYOUTS[seed % len(LAYOUTS)]
        self.machine = Machine(root, monkeypatch, devices, data_on)
        self.disks = sorted({*devices, data_on})
        self.absent: set[str] = set()
        self.numbers = itertools.count(1)
        self.acknowledged: set[int] = set()  # and not given up by an operator
        self.control_changes: dict[int, set[int]] = {0: set()}  # those in the control state with this limit
        self.may_have_forked = False  # a start was tried without a majority of the disks
        self.is_running = False
        self.spare = 0  # disks that may fail, since the last start with all of them
        self.seen: Counter[str] = Counter()
        self.steps: list[str] = [f"devices {devices}, data on {data_on}"]
        self.start()
        if seed % len(LAYOUTS) == 1:  # the steps seldom leave all disks present
            self.replace_and_add()

    def run(self, steps: int) -> None:
        try:
            for _ in range(steps):
                self.step()
                self.check()
            self.note("end")
            self.set_absent(set())
            self.start()
            self.machine.work()
            self.check()
            assert self.acknowledged <= self.served()
            assert not {"database_may_be_outdated", "database_diverged"} & set(self.machine.codes())
            assert not (self.machine.pause() and self.machine.pause().awaits_disks)
        except BaseException as error:
            error.add_note("\n".join(self.steps))
            raise

    def note(self, what: str, detail: object = "") -> None:
        self.seen[what] += 1
        self.steps.append(f"{what} {detail}")

    def step(self) -> None:
        if not self.is_running:
            self.restart()
            return
        actions = {self.change: 3, self.swap_disks: 3, self.work: 1, self.restart: 4, self.replace_and_add: 1}
        self.dice.choices(list(actions), list(actions.values()))[0]()

    def served(self) -> set[int]:
        return {*map(int, self.machine.names()), *self.control_changes[self.machine.limit()]}

    def check(self) -> None:
        if self.is_running and (missing := self.acknowledged - self.served()):
            self.seen["outdated"] += 1
            assert {"database_may_be_outdated", "database_diverged"} & set(self.machine.codes()), f"{missing} lost"
            assert self.machine.pause().lifecycle

    # --- a running server

    def change(self) -> None:
        for kind in self.dice.choice(("d", "c", "dc", "cd", "cc")):
            number = next(self.numbers)
            self.note("commit" if kind == "d" else "control change", number)
            if kind == "d":
                self.machine.put(str(number))
            else:
                self.control_changes[number] = {number, *self.control_changes[self.machine.limit()]}
                self.machine.set_limit(number)
            self.acknowledged.add(number)

    def work(self) -> None:
        self.note("work")
        self.machine.work()

    def swap_disks(self) -> None:
        """Disks return, or others disappear."""
        if self.absent and self.dice.random() < 0.6:
            self.set_absent(
                self.absent - set(self.dice.sample(sorted(self.absent), self.dice.randint(1, len(self.absent))))
            )
            self.work()
            return
        others = sorted(set(self.disks) - self.absent)
        self.set_absent(self.absent | set(self.dice.sample(others, len(self.disks) // 2 - len(self.absent))))
        self.spare = 0
        if not self.machine.directory.root.exists():
            self.note("failover")
            self.is_running = False
            if self.dice.random() < 0.3:
                self.kill_a_start(self.machine.directory.root)
                return
            self.start(self.machine.directory.root)
        if self.is_running:
            self.change()

    def replace_and_add(self) -> None:
        """A disk without the database is replaced, and added again."""
        free = set(self.disks) - {self.machine.data_on, self.machine.directory.root.parent.name}
        if self.absent or self.may_have_forked or "e" in self.disks or len(self.disks) < 4:
            return
        disk = self.dice.choice(sorted(free))
        self.note("replacement", disk)
        self.machine.lose(disk)
        self.change()
        self.machine.replace_disk(disk)
        self.work()
        self.machine.add_old_disk(disk, "e")
        self.disks.append("e")
        self.spare = 0
        self.work() if self.dice.random() < 0.3 else self.start()

    def set_absent(self, disks: set[str]) -> None:
        self.note("absent", sorted(disks))
        self.machine.bring_back(*self.absent - disks)
        self.machine.lose(*disks - self.absent)
        self.absent = disks

    # --- starts

    def restart(self) -> None:
        if self.is_running and self.dice.random() < 0.5:
            self.note("stop")
            self.machine.stop()
        self.is_running = False
        others = sorted(set(self.disks) - self.absent)
        kind = self.dice.choice(("all", "others", "others", "any"))
        if kind == "all" and self.spare and self.dice.random() < 0.7:
            self.set_absent(set())
            self.kill_a_start()
            kind = "any"
        count = 0 if kind == "all" else len(self.disks) // 2
        self.set_absent(set(self.dice.sample(others if kind == "others" else self.disks, count)))
        if self.dice.random() < 0.2:
            self.kill_a_start()
            self.spare = 0
        else:
            self.start()

    def kill_a_start(self, failed: Path | None = None) -> None:
        syncs = self.dice.randint(1, 70)
        self.may_have_forked |= self.lacks_majority()
        self.note("killed start" if start_until(self.machine, syncs, failed) else "unused start", syncs)

    def lacks_majority(self) -> bool:
        return 2 * len(self.absent) >= len(self.disks)

    def start(self, failed: Path | None = None) -> None:
        self.note("start")
        self.is_running = False
        self.may_have_forked |= self.lacks_majority()
        try:
            printed = self.machine.start(failed)
        except CannotStart as refusal:
            self.refused(str(refusal))
            return
        self.is_running = True
        self.spare = 0 if self.absent else len(self.machine.standbys())
        self.may_have_forked &= bool(self.absent)
        assert self.acknowledged <= self.served() or "newer changes" in printed, "an outdated start was silent"

    def refused(self, text: str) -> None:
        self.note("refusal", text)
        assert not 0 < len(self.absent) <= self.spare, "a start was refused although these disks may fail"
        if self.absent:
            return
        assert self.may_have_forked, "a start with all disks was refused"
        sources = re.findall(r"accept --from (\S+)`", text)
        assert sources, "the refusal names no history"
        acknowledged = set(self.acknowledged)
        self.accept(Path(self.dice.choice(sources)))
        assert len(sources) > 1 or acknowledged <= self.acknowledged, "the refusal does not name both histories"

    def accept(self, source: Path) -> None:
        """The history of the source continues, with its control state."""
        self.note("accept", source)
        own = self.control_changes[self.machine.limit(source)]
        assert self.machine.accept(source) == 0
        self.acknowledged.clear()
        self.may_have_forked = False
        self.start()
        assert self.control_changes[self.machine.limit()] == own, "accept took another control state"
        self.acknowledged = self.served()
