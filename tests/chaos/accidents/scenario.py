"""One seed: a history of writes, an accident, garbage collection, and the undoing of the accident."""

import json
import random
import re
import resource
import time
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from app.cli.admin.client import RequestRefused
from tests.chaos.accidents import damage, kinds
from tests.chaos.accidents.client import CHUNKED, INLINE, RESURRECTED, SILENT_LOSS, WRONG_BYTES, Client, Finding
from tests.chaos.accidents.damage import ACCIDENTS, DELETE, FLIP, ROLL_BACK, SWAP, TRUNCATE, FileAccident, SqlAccident
from tests.chaos.accidents.kinds import Stored
from tests.chaos.accidents.layouts import CLUSTER, FOUR_DISKS, GATEWAY, MANAGER, ONE_DISK, Layout, create_layout
from tests.chaos.accidents.sandbox import advance_clock, mount_tmpfs

DESTROYED = "good copy destroyed"
NOT_RECOVERED = "unreadable after undo"
NOT_SURVIVED = "not survived despite redundancy"
NOT_COLLECTED = "collection did not run"
INVARIANTS = (WRONG_BYTES, SILENT_LOSS, RESURRECTED, DESTROYED, NOT_RECOVERED, NOT_SURVIVED, NOT_COLLECTED)

SCRUB_WINDOW = "stale reads for 3 s after a database file is overwritten in place under a running server"
_SCRUB_WINDOW_SECONDS = 3.0  # a step of the scrub, a check of the front process, and a second for a busy machine
_READ_UNVERIFIED = ("database", "database log", "log index")
FOREIGN_DISK = "a disk or data directory of another server stops the start until it is removed"
_IDENTITIES = ("device marker", "standby folder", kinds.WHOLE_DIRECTORY)
_FOREIGN_REFUSAL = re.compile(
    "belong to different servers|belongs to cluster|has a database, but .* belongs to another server"
)

STOPPED, KILLED, RUNNING = MOMENTS = ("stopped", "killed", "running")
_LAYOUT_WEIGHTS = {ONE_DISK: 8, FOUR_DISKS: 10, CLUSTER: 2}
_HOUR, _DAY = 3_600, 86_400
_COLLECTION_STEPS = (2 * _HOUR, 2 * _HOUR, 8 * _DAY, 2 * _HOUR)  # release, orphan scan, quarantine, deletion
_LOAD_SECONDS = 1.2
_NOTICE_SECONDS = 3.0  # of load after an accident with a running server
_DUMP = "dump.json"


class Plan(NamedTuple):
    """The parameters of one accident scenario.

    `kind`, `accident`: "" for the seed's choice among those that are possible with the files found.
    """

    seed: int
    layout: str
    moment: str
    kind: str = ""
    accident: str = ""


def plan_of(seed: int) -> Plan:
    """What a seed decides before anything runs."""
    dice = random.Random(f"accidents/plan/{seed}")
    return Plan(seed, dice.choices(list(_LAYOUT_WEIGHTS), list(_LAYOUT_WEIGHTS.values()))[0], dice.choice(MOMENTS))


@dataclass(slots=True)
class Outcome:
    """The result of one accident scenario.

    `violations`: invariant -> the first evidence. `windows`: the documented exceptions that were needed.
    """

    kind: str = ""
    story: list[str] = field(default_factory=list)
    violations: dict[str, str] = field(default_factory=dict)
    windows: list[str] = field(default_factory=list)
    collected: Counter[str] = field(default_factory=Counter)
    cpu_seconds: float = 0.0


def snapshot(layout: Layout, target: Path) -> None:
    """Copy everything that a layout stores."""
    for root in layout.roots:
        damage.copy(root, target / root.relative_to(layout.disks))
    if layout.database:
        (target / _DUMP).write_text(json.dumps(damage.dump(layout.database)))


def make_other_server(directory: Path, layout_name: str, release: str) -> None:
    """In a sandbox: leave the files of a server with the same keys and other contents in `directory`/files."""
    layout = create_layout(layout_name, directory, Path(release))
    layout.install()
    client = Client(layout, random.Random("another server"))
    client.write_first_half()
    client.write_second_half()
    with client.load():
        time.sleep(_NOTICE_SECONDS)
    for name in layout.processes:
        layout.kill(name)  # which leaves the logs
    snapshot(layout, directory / "files")


def run_seed(directory: Path, plan: list[Any], release: str, other: str) -> dict[str, Any]:
    """In a sandbox: the Outcome of a Plan. `other`: the files of another server."""
    scenario = Scenario(Plan(*plan), directory, Path(release), Path(other))
    scenario.run()
    return asdict(scenario.outcome) | {"collected": dict(scenario.outcome.collected)}


def collect_garbage(layout: Layout) -> Counter[str]:
    """Let more than the quarantine pass, with a collection at each stage. Returns the sums of their reports.

    A server may pause collection when it notices the accident. That pause is ended, so that collection is tested.
    """
    sums: Counter[str] = Counter()
    with suppress(RequestRefused):
        if layout.collector().request("GET", "/v1/gc").get("safety", {}).get("paused"):
            layout.collector().request("POST", "/v1/gc/resume", {})
            sums["resumed"] += 1
    for seconds in _COLLECTION_STEPS:
        advance_clock(seconds)
        with suppress(RequestRefused):
            report = layout.collector().request("POST", "/v1/gc")
            sums.update({name: int(report[name]) for name in ("ran", "blobs_removed", "orphans_queued")})
            sums["paused"] += report.get("paused", False)
            safety = layout.collector().request("GET", "/v1/gc").get("safety", {})
            sums["clock_jumps"] += bool(safety.get("clock_jump_s"))
    return +sums


class Scenario:
    """The steps of one seed."""

    def __init__(self, plan: Plan, directory: Path, release: Path, other: Path) -> None:
        self._plan = plan
        self._dice = random.Random(f"accidents/{plan.seed}")
        self._layout = create_layout(plan.layout, directory, release)
        self._client = Client(self._layout, random.Random(f"accidents/client/{plan.seed}"))
        self._has_snapshots = (release / "app/services/snapshots").is_dir()  # not in 0.2.0
        self._store = directory / "saved"
        mount_tmpfs(self._store)
        self._sources = {ROLL_BACK: self._store / "older", SWAP: other}
        self._accident, self._began, self._is_in_place = "", 0.0, False
        self._misread: set[str] = set()  # in the last step
        self.outcome = Outcome()

    def run(self) -> None:
        """Fill in `outcome`."""
        self._write_history()
        target, accident = self._have_accident()
        owner, is_redundant = self._layout.roots[target.root], self._layout.is_redundant(target.root)
        self._serve_despite_accident(owner, is_redundant)
        self._undo(accident, owner, is_redundant)
        for name in self._layout.processes:
            self._layout.stop(name) if name == owner else self._layout.kill(name)
        usage = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
        self.outcome.cpu_seconds = sum(each.ru_utime + each.ru_stime for each in usage)

    # --- before

    def _write_history(self) -> None:
        layout = self._layout
        layout.install()
        self._client.write_first_half(with_snapshot=self._has_snapshots)
        restarts = self._dice.random() < 0.25 and self._plan.layout != CLUSTER and "log" not in self._plan.kind
        if restarts:
            layout.stop("server")
        with layout.frozen():
            snapshot(layout, self._sources[ROLL_BACK])
        if restarts:
            layout.install()
        is_long = self._dice.random() < 0.5 or self._plan.kind == "database"
        self._client.write_second_half(until_checkpoint=is_long and self._plan.layout != CLUSTER)

    def _have_accident(self) -> tuple[Stored, FileAccident | SqlAccident]:
        layout, moment = self._layout, self._plan.moment
        owner = self._choose_owner()
        with self._client.load():
            time.sleep(_LOAD_SECONDS)
            if moment == KILLED:
                layout.kill(owner)
            elif moment == STOPPED:
                layout.stop(owner)
            target, accident = self._strike(owner)
            time.sleep(_NOTICE_SECONDS if moment == RUNNING else 0)
        self._judge("under load")
        return target, accident

    def _choose_owner(self) -> str:
        if self._plan.layout != CLUSTER:
            return "server"
        if self._plan.kind.startswith("raft"):
            return MANAGER
        return (
            GATEWAY if self._plan.kind == kinds.SQL_DATABASE else self._dice.choice([GATEWAY, *self._layout.processes])
        )

    def _strike(self, owner: str) -> tuple[Stored, FileAccident | SqlAccident]:
        accident: FileAccident | SqlAccident
        with self._layout.frozen():
            target, name = self._choose(owner)
            self.outcome.kind, self._accident, self._began = target.kind, name, time.monotonic()
            if target.kind != kinds.SQL_DATABASE:
                accident = FileAccident(target.path, name, self._source(target, name), self._store)
                detail = accident.happen(self._dice)
                self._began, self._is_in_place = time.monotonic(), accident.is_in_place
        if target.kind == kinds.SQL_DATABASE:  # a frozen gateway would keep its locks
            assert self._layout.database is not None
            source = json.loads((self._sources[name] / _DUMP).read_text()) if name in self._sources else []
            accident = SqlAccident(self._layout.database, name, source)
            with self._client.between_requests():
                detail = accident.happen(self._dice)
        where = target.path.relative_to(self._layout.disks)
        self._tell(f"{name}: {target.kind} ({', '.join(filter(None, (str(where), detail)))})")
        return target, accident

    def _choose(self, owner: str) -> tuple[Stored, str]:
        """The first possible pair in an order that depends on the seed only."""
        layout, plan, dice = self._layout, self._plan, self._dice
        found = [each for root in layout.roots for each in kinds.discover(root)]
        found = [each for each in found if layout.roots[each.root] == owner]
        if owner == GATEWAY:
            found.append(Stored(kinds.SQL_DATABASE, layout.disks / GATEWAY, layout.disks / "mariadb"))
        order = sorted(kinds.KINDS, key=lambda kind: dice.expovariate(kinds.WEIGHTS.get(kind, 1)))
        accidents = dice.sample(ACCIDENTS, len(ACCIDENTS))
        for kind in [plan.kind] if plan.kind else order:
            for name in [plan.accident] if plan.accident else accidents:
                if possible := [each for each in found if each.kind == kind and self._is_possible(each, name)]:
                    return dice.choice(possible), name
        raise AssertionError(f"no file fits {plan}")

    def _is_possible(self, target: Stored, accident: str) -> bool:
        """Whether the accident would change something, and leave any evidence of the store."""
        if target.kind == kinds.SQL_DATABASE:
            return True
        if target.kind == kinds.WHOLE_DIRECTORY and not self._layout.is_redundant(target.root):
            return False
        if accident in (TRUNCATE, FLIP):
            return target.path.is_file() and any(damage.blocks(target.path))
        if accident == DELETE:
            return True
        source = self._source(target, accident)
        return source is not None and damage.fingerprint(source) != damage.fingerprint(target.path)

    def _source(self, target: Stored, accident: str) -> Path | None:
        """The older version of a file, or another server's: the one with its path, else one of its kind."""
        if accident not in self._sources:
            return None
        root, path = (self._sources[accident] / each.relative_to(self._layout.disks) for each in target[1:])
        if path.exists():
            return path
        similar = [each.path for each in kinds.discover(root) if each.kind == target.kind and accident == SWAP]
        return max(similar, key=lambda each: each.stat().st_size, default=None)

    # --- while the accident lasts

    def _serve_despite_accident(self, owner: str, is_redundant: bool) -> None:
        errors = self._start_and_read("with the accident")
        if errors and is_redundant:
            self._layout.stop(owner)
            errors = self._start_and_read("after a restart")
            if self._refuses_foreign_disk():
                self.outcome.windows.append(FOREIGN_DISK)
                return
            self._require(NOT_SURVIVED, errors)
        written = [self._client.put("later-inline", INLINE), self._client.put("later-chunked", CHUNKED)]
        if is_redundant and not errors and not all(written):
            self._require(NOT_SURVIVED, {"a write": "was not acknowledged"})
        self._collect(is_expected=not errors)
        errors = self._read("after collection")
        if is_redundant:
            self._require(NOT_SURVIVED, errors)

    def _refuses_foreign_disk(self) -> bool:
        is_foreign = self._accident == SWAP and self.outcome.kind in _IDENTITIES
        return is_foreign and bool(_FOREIGN_REFUSAL.search(self._layout.last_words()))

    def _collect(self, *, is_expected: bool) -> None:
        sums = collect_garbage(self._layout)
        self.outcome.collected += sums
        if sums["clock_jumps"] or (is_expected and not sums["ran"]):
            self._require(NOT_COLLECTED, {"the reports": str(dict(sums))})

    # --- afterwards

    def _undo(self, accident: FileAccident | SqlAccident, owner: str, is_redundant: bool) -> None:
        """If ZapFS has moved on, putting the saved version back is a rollback. With redundancy that must be survived
        too. Without, it may be refused, and is then undone in turn."""
        self._layout.stop(owner)
        has_moved_on = accident.has_moved_on() or self._acknowledged_since_accident()
        accident.undo()
        errors = self._start_and_read("rolled back to the saved version" if has_moved_on else "undone")
        if errors and has_moved_on:
            if is_redundant:
                self._require(NOT_SURVIVED, errors)
            self._layout.stop(owner)
            accident.undo_the_undo()
            failed, errors = errors, self._start_and_read("rollback undone")
            if "the listing" not in failed:
                errors |= dict.fromkeys(failed.keys() & self._misread, "is unreadable with either version")
        if not errors:
            self._collect(is_expected=True)
            errors = self._read("after collection")
        is_serving = "the listing" not in errors
        self._require(DESTROYED if is_serving else NOT_RECOVERED, errors)

    def _acknowledged_since_accident(self) -> bool:
        return max(self._client.acknowledged_at.values()) > self._began

    def _start_and_read(self, step: str) -> dict[str, str]:
        self._layout.note(step)
        self._layout.start()
        return self._read(step)

    def _read(self, step: str) -> dict[str, str]:
        errors = self._client.read_everything()
        result = "refused" if "the listing" in errors else f"{len(errors)} errors" if errors else "all read"
        self._tell(f"{step}: {result}")
        self._judge(step)
        return errors

    def _judge(self, step: str) -> None:
        findings, self._client.findings = self._client.findings, []
        self._misread = {each.name for each in findings}
        for each in findings:
            if self._is_in_scrub_window(each):
                self.outcome.windows = [SCRUB_WINDOW]
                continue
            count = sum(other.invariant == each.invariant for other in findings)
            text = f"{step}, {each.at - self._began:.1f} s after the accident: {each.name}: {each.text} (of {count})"
            self.outcome.violations.setdefault(each.invariant, text)

    def _is_in_scrub_window(self, finding: Finding) -> bool:
        """Never for wrong bytes. A write that is lost in the window is found by the later reads."""
        is_unverified = self._plan.moment == RUNNING and self.outcome.kind in _READ_UNVERIFIED and self._is_in_place
        return is_unverified and finding.invariant != WRONG_BYTES and finding.at - self._began < _SCRUB_WINDOW_SECONDS

    def _require(self, invariant: str, errors: dict[str, str]) -> None:
        for name, error in errors.items():
            text = f"{self.outcome.story[-1]}: {name}: {error}. {self._layout.last_words()}"
            self.outcome.violations.setdefault(invariant, text)

    def _tell(self, text: str) -> None:
        self.outcome.story.append(text)
        self._layout.note(text)
