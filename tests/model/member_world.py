"""Three real supervisors of database members, on simulated disks, servers, links and time.

Galera is taken as given: a branch has one order of writes, and a clean stop leaves the others their majority. A
supervisor can lose power at each of its writes and waits, and every report is old by the time that it is used.
"""

import random
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

from greenlet import getcurrent, greenlet

from app.adapters.galera.server import GaleraPosition, ServerStatus
from app.core.database_members import Data, MemberLineage, Phase, Report
from app.core.health.database_space import member_space
from app.core.limits import GIB
from app.operations.database import member_supervisor
from app.operations.database.member_supervisor import MemberSupervisor

NAMES = ("a:1", "b:1", "c:1")
TICK_SECONDS = 0.25
_SPACE = member_space(50 * GIB, 100 * GIB)


class Disk:
    """A MemberDirectory. `writes`: those that are flushed."""

    root = data = Path("nowhere")

    def __init__(self, world):
        self._pause = world.pause
        self.writes, self.marker, self.ballot, self.joining = [], None, None, False
        self.set_aside = []  # whether each copy is a spare

    def examine(self):
        if self.marker:
            return Data.INTACT, self.marker
        return (Data.INCOMPLETE if self.joining else Data.EMPTY), MemberLineage()

    def write_ballot(self, ballot):
        self._pause(0)
        self.ballot = ballot
        self._pause(0)

    def begin_copy(self):
        self._pause(0)
        self.joining = True

    def complete(self, lineage):
        self._pause(0)
        self.marker, self.joining = lineage, False

    def add(self, reason, *, is_spare):
        """As SetAsideCopies."""
        self.begin_copy()
        self.set_aside.append(is_spare)
        self.destroy()
        self._pause(0)

    def keep_spares(self):
        self.set_aside = [False] * len(self.set_aside)

    def destroy(self):
        self.writes, self.marker = [], None

    def read_ballot(self):
        return self.ballot

    def is_joining(self):
        return self.joining

    def space(self):
        return _SPACE

    def _nothing(self, *_):
        return 0

    has_files = table_bytes = received_bytes = saved_position = make_room = release_space = _nothing
    discard_transfer = forget_history = forget_cache = allow_bootstrap = _nothing


class Branch:
    """A Galera cluster. `view`: the servers of its last primary component."""

    def __init__(self, generation, order):
        self.generation, self.order, self.view = generation, order, set()


class Run:
    """One process of MariaDB. `received`: how many writes of its branch it shows, whether flushed or not."""

    def __init__(self, member, branch, received):
        self.member, self.branch, self.received = member, branch, received
        self.is_caught_up = self.is_admitted = self.is_alone = self.is_primary = False
        self.copy_ticks = None
        self.outside_ticks = 0


class Member:
    """A machine, and the MemberServer and Peers of its supervisor."""

    def __init__(self, world, name):
        self.world, self.name, self.disk = world, name, Disk(world)
        self.members = NAMES
        self.run = self.process = self.supervisor = self._lineage = None
        self.wake_s = 0.0
        self.is_stopping = self.is_cut_off = self.has_slow_disk = False
        self.failures = {}

    @property
    def report(self):
        return self.supervisor.respond(()) if self.process else None

    def boot(self):
        if not self.process:
            self.is_stopping = False
            report = Report(self.name, self.members, Phase.CHECKING)
            self.supervisor = MemberSupervisor(report, self.disk, self, self, lambda *_: None)
            self.supervisor.stopping = SimpleNamespace(is_set=lambda: self.is_stopping, wait=self._wait)
            self.supervisor.members = lambda: self.members
            self.supervisor.read_ballot()
            self.process = greenlet(self.supervisor.run)
            self.process.switch()

    def cut_power(self):
        if self.process:
            self.process.throw()

    def wipe(self):
        self.cut_power()
        self.disk = Disk(self.world)
        self.world.acknowledged -= self.world.on_one_disk.pop(self.name, set())

    def flush(self):
        if self.run and self.run.is_caught_up:
            self.disk.writes = self.run.branch.order[: self.run.received]

    def _wait(self, seconds):
        self.world.pause(seconds)
        return self.is_stopping

    def collect(self):
        others = (one for one in self.world.members.values() if one is not self and one.name in self.members)
        reports = {one.name: one.report for one in others if one.process and not (one.is_cut_off or self.is_cut_off)}
        self.world.pause(self.world.dice.choice((0, 0, 0, 1)))
        return reports

    def configure(self, lineage, donors=None):
        self._lineage = lineage

    def recover(self, is_stopping):
        self.world.pause(0.5)
        return GaleraPosition("history", len(self.disk.writes))

    def start(self, position, *, bootstrap):
        self.world.pause(0)
        if bootstrap:
            self.run = Run(self, self.world.found(self, self._lineage), len(self.disk.writes))
            self.run.is_caught_up = True
            self.run.branch.view = {self.run}
        else:
            self.run = Run(self, self.world.branches[self._lineage.branch], position.number)

    def status(self):
        run = self.run
        if not run.is_caught_up:
            return None
        names = tuple(one.member.name for one in run.branch.view)
        return ServerStatus(run.is_primary, run.is_primary, run.received, len(names), names)

    def exit_code(self):
        return None if self.run else 1

    def fence(self):
        return False, self.world.is_finalized

    def set_alone(self, *, is_alone):
        self.run.is_alone = is_alone

    def admit_writes(self):
        self.run.is_admitted = True

    def flush_received(self):
        self.flush()

    def stop(self, seconds):
        if self.run and self.run.is_primary:
            self.flush()
            self.run.branch.view.discard(self.run)
        self.kill()

    def kill(self):
        self.run = None

    def _nothing(self, *_, **__):
        return False

    set_members = publish_space = require_certificate = _nothing
    local = None


class World:
    """Raises AssertionError when a write is lost, a member diverges, or two clusters acknowledge writes."""

    def __init__(self, monkeypatch, seed=0):
        self.dice = random.Random(seed)
        self.now_s = 0.0
        self.members = {name: Member(self, name) for name in NAMES}
        self.branches = {}
        self.acknowledged, self.on_one_disk, self.unconfirmed = set(), {}, []
        self.is_finalized = False
        self.is_writing = True
        self.full_copies = 0.5  # their share of all joins
        self.restarts_without_one = self._writes = 0
        quiet = Mock(return_value=nullcontext(SimpleNamespace(blocked_seconds=float)))
        for name, value in {
            "time": SimpleNamespace(monotonic=lambda: self.now_s),
            "os": SimpleNamespace(urandom=self.dice.randbytes),
            "programs": SimpleNamespace(installed_version=str, install_database=Mock()),
            "SetAsideCopies": lambda disk, _: disk,
            "DiskProbe": quiet,
            **dict.fromkeys(("free_space_for_start", "mark_finalized", "upgrade_system_tables"), lambda _: None),
        }.items():
            monkeypatch.setattr(member_supervisor, name, value)
        monkeypatch.setattr(MemberSupervisor, "_ballast", lambda _: nullcontext())

    def pause(self, seconds):
        """In a supervisor."""
        member = next(one for one in self.members.values() if one.process is getcurrent())
        member.wake_s = self.now_s + seconds
        getcurrent().parent.switch()

    def found(self, member, lineage):
        if not any(branch.generation > lineage.generation for branch in self.branches.values()):
            assert self.acknowledged <= set(member.disk.writes), "an acknowledged write is lost"
        same = self.branches.get(lineage.branch)
        assert not any(one.run and one.run.branch is same and one.run.is_primary for one in self.members.values())
        self.restarts_without_one += not all(one.process for one in self.members.values())
        self.branches[lineage.branch] = Branch(lineage.generation, list(member.disk.writes))
        return self.branches[lineage.branch]

    def tick(self):
        self.now_s += TICK_SECONDS
        runs = [member.run for member in self.members.values() if member.run]
        for branch in {run.branch: None for run in runs}:
            self._form_view(branch, [run for run in runs if run.branch is branch])
        for run in runs:
            if not run.is_caught_up:
                self._transfer(run)
        writable = [run for run in runs if run.is_admitted and run.is_primary]
        if writable and self.is_writing and self.dice.random() < 0.5:
            self._write(writable[0])
        self._confirm([run for run in runs if run.is_admitted and not run.member.has_slow_disk])
        for member in self.dice.sample(list(self.members.values()), len(self.members)):
            if member.process and member.wake_s <= self.now_s:
                member.process.switch()

    def _form_view(self, branch, runs):
        connected = [run for run in runs if not run.member.is_cut_off]
        groups = [connected, *([run] for run in runs if run.member.is_cut_off)]
        primary = next((one for one in groups if 2 * len(branch.view.intersection(one)) > len(branch.view)), [])
        branch.view = set(primary) or branch.view
        for run in runs:
            run.is_primary = run in primary
            if run.is_primary and run.is_caught_up:
                run.received = len(branch.order)

    def _transfer(self, run):
        disk, order = run.member.disk, run.branch.order
        donors = [one for one in run.branch.view if one.is_caught_up and one.member.run is one]
        if not (run.is_primary and donors):
            run.outside_ticks += 1
            if run.copy_ticks is not None or run.outside_ticks > 30 / TICK_SECONDS:
                run.member.kill()
            return
        for donor in donors:
            donor.member.flush()
        if run.copy_ticks is None:
            assert disk.writes == order[: len(disk.writes)] or run.received < 0, "a member has diverged"
            run.copy_ticks = self.dice.randrange(2, 24)
            if run.received < 0 or self.dice.random() < self.full_copies:
                disk.destroy()
        run.copy_ticks -= 1
        if disk.marker:  # an incremental transfer
            disk.writes = order[: len(disk.writes) + 1]
        if not run.copy_ticks:
            disk.writes, run.received, run.is_caught_up = list(order), len(order), True

    def _write(self, run):
        self._writes += 1
        run.branch.order.append(self._writes)
        run.received = len(run.branch.order)
        run.member.flush()
        if run.is_alone or not self.is_finalized:  # old gateways confirm nothing
            self._acknowledge(self._writes, run.branch)
            self.on_one_disk.setdefault(run.member.name, set()).add(self._writes)
        else:
            self.unconfirmed = [*self.unconfirmed[-9:], (self._writes, run)]

    def _confirm(self, runs):
        for run in runs:
            if self.dice.random() < 0.5:
                run.member.flush()
                for write, writer in list(self.unconfirmed):
                    is_peer = writer.member is not run.member and writer.branch is run.branch
                    if is_peer and write in run.member.disk.writes:
                        self.unconfirmed.remove((write, writer))
                        self._acknowledge(write, run.branch)

    def _acknowledge(self, write, branch):
        later = (one for one in self.branches.values() if one.generation >= branch.generation)
        assert all(write in one.order[::-1] for one in later), "two clusters acknowledge writes"
        self.acknowledged.add(write)

    def run_for(self, seconds):
        for _ in range(round(seconds / TICK_SECONDS)):
            self.tick()

    def run_until(self, is_reached, seconds=300):
        for _ in range(round(seconds / TICK_SECONDS)):
            if is_reached():
                return
            self.tick()
        reports = [one.report for one in self.members.values() if one.process]
        raise TimeoutError([(one.name, one.phase, one.data, one.detail, one.ballot) for one in reports])

    def synced(self):
        return [one for one in self.members.values() if one.process and one.report.phase is Phase.SYNCED and one.run]

    def is_settled(self):
        """Whether all machines that are on are synced, and any one could be spared."""
        ballots = [one.report.ballot for one in self.synced() if not one.report.acknowledges_alone]
        count = sum(bool(ballot and ballot.members and not ballot.pledges) for ballot in ballots)
        return count == sum(bool(one.process) for one in self.members.values())

    def close(self):
        for member in self.members.values():
            member.cut_power()
