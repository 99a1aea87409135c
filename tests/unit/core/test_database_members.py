"""The bootstrap rule of the replicated database: single cases, and a model in which members act in any order."""

import random
from dataclasses import dataclass, field, replace

import pytest

from app.core.database_members import (
    Action,
    Data,
    Donors,
    MemberLineage,
    Phase,
    Report,
    choose_donors,
    decide,
    must_leave,
    stop_reason,
)

NAMES = ("a:1", "b:1", "c:1")
FIRST = MemberLineage("db", "first")
SECOND = MemberLineage("db", "second", 1, "first", 7)


def report(name, position=5, **changes):
    return replace(Report(name, NAMES, Phase.WAITING, Data.INTACT, FIRST, position, f"token of {name}"), **changes)


def empty(name, data=Data.EMPTY):
    return report(name, -1, data=data, lineage=MemberLineage())


def decisions(*reports, without=()):
    found = {one.name: one for one in reports}
    return [decide(one, found, found, without) for one in reports]


def bootstrappers(*reports, without=()):
    chosen = zip(reports, decisions(*reports, without=without), strict=True)
    return [one.name for one, decision in chosen if decision.action is Action.BOOTSTRAP]


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ([report("a:1"), report("b:1", 9), report("c:1")], ["b:1"]),
        ([report("a:1"), report("b:1"), report("c:1")], ["a:1"]),
        ([report("a:1", 9), report("b:1")], []),
        ([report("a:1", 9), report("b:1"), empty("c:1")], []),
        ([report("a:1", 9), report("b:1"), report("c:1", -1, data=Data.DAMAGED)], []),
        ([report("a:1", 9), report("b:1"), report("c:1", phase=Phase.DETACHED)], []),
        ([report("a:1", 9), report("b:1"), report("c:1", members=("a:1", "c:1"))], []),
        ([report("a:1", 9), report("b:1"), empty("c:1", Data.INCOMPLETE)], ["a:1"]),
        ([report("a:1", 99), report("b:1", 8, lineage=SECOND), report("c:1")], ["b:1"]),
        ([report("a:1"), report("b:1"), report("c:1", lineage=MemberLineage("other", "other"))], []),
        ([empty("a:1"), empty("b:1"), empty("c:1")], ["a:1"]),
        ([empty("a:1"), empty("b:1"), empty("c:1", Data.SINGLE)], ["c:1"]),
        ([empty("a:1"), empty("b:1", Data.SINGLE), empty("c:1", Data.SINGLE)], []),
        ([empty("a:1"), empty("b:1"), report("c:1", lineage=FIRST._replace(is_alone=True))], ["c:1"]),
    ],
)
def test_only_the_most_advanced_member_bootstraps_and_only_if_every_position_is_known(reports, expected):
    assert bootstrappers(*reports) == expected


def with_version(name, version, **changes):
    return report(name, version=version, installed_version=version, **changes)


@pytest.mark.parametrize(
    ("versions", "positions", "expected"),
    [
        (("11.8.9", "10.11.19", "10.11.4"), (5, 5, 5), "b:1"),
        (("11.8.9", "10.11.19", "10.11.4"), (6, 5, 5), "a:1"),
        (("11.8.9", "10.11.19", ""), (5, 5, 5), "a:1"),  # as the member of release 0.5.0 chooses
    ],
)
def test_among_equally_advanced_members_the_oldest_mariadb_bootstraps(versions, positions, expected):
    members = zip(NAMES, versions, positions, strict=True)
    assert bootstrappers(*(with_version(name, version, position=at) for name, version, at in members)) == [expected]


@pytest.mark.parametrize("data", [Data.INTACT, Data.EMPTY, Data.DAMAGED])
def test_a_member_waits_while_only_newer_versions_of_mariadb_could_donate(data):
    own = with_version("a:1", "10.11.19", data=data)
    newer = with_version("b:1", "11.8.9", phase=Phase.SYNCED)
    decision = decisions(own, newer)[0]
    assert decision.action is Action.WAIT
    assert decision.reason.endswith("Upgrade MariaDB on this machine to 11.8 or newer")
    for version in ("10.11.20", "10.6.1", ""):
        assert decisions(own, newer, with_version("c:1", version, phase=Phase.SYNCED))[0].action is not Action.WAIT


def test_only_members_whose_installed_mariadb_is_not_newer_donate():
    own = with_version("a:1", "10.11.19")
    follower = with_version("b:1", "10.11.19", phase=Phase.SYNCED)
    writer = with_version("c:1", "10.11.19", phase=Phase.SYNCED, is_writer=True)
    assert choose_donors(own, {"b:1": follower, "c:1": writer}) == Donors(("b:1",))
    upgraded = replace(follower, installed_version="11.8.9")
    assert choose_donors(own, {"b:1": upgraded, "c:1": writer}) == Donors(("c:1",), is_exclusive=True)


def test_member_with_a_hanging_disk_leaves_only_a_working_majority():
    synced = {name: report(name, phase=Phase.SYNCED) for name in NAMES}
    assert must_leave(synced["a:1"], 30, synced)
    assert not must_leave(synced["a:1"], 29, synced)
    assert not must_leave(synced["a:1"], 600, synced | {"b:1": report("b:1", phase=Phase.DETACHED)})


def test_a_blocked_bootstrap_names_the_member_and_the_command():
    (decision, _) = decisions(report("a:1"), report("b:1"))
    assert "`zapfs database continue-without c:1`" in decision.reason
    assert "continue-without c:1 b:1`" in decisions(report("a:1"), empty("b:1"))[0].reason
    assert "continue-without" not in decisions(empty("a:1"), empty("b:1"))[0].reason


def test_continuing_without_a_member_begins_a_new_branch_at_the_best_remaining_position():
    first, second = decisions(report("a:1"), report("b:1", 7), without=["c:1"])
    assert (first.action, second.action) == (Action.WAIT, Action.BOOTSTRAP)
    assert second.lineage == MemberLineage("db", "token of b:1", 1, "first", 7, is_alone=True)


def test_a_member_that_restarted_between_two_rounds_delays_the_bootstrap():
    earlier = {name: report(name) for name in NAMES}
    latest = earlier | {"c:1": report("c:1", token="another")}
    assert decide(latest["a:1"], earlier, latest).action is Action.WAIT


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        (empty("a:1"), Action.JOIN),
        (report("a:1", 7), Action.JOIN),
        (report("a:1", 8), Action.SET_ASIDE),
        (report("a:1", 8, lineage=SECOND), Action.JOIN),
        (report("a:1", 7, lineage=SECOND._replace(branch="sibling")), Action.SET_ASIDE),
        (report("a:1", -1, data=Data.DAMAGED), Action.SET_ASIDE),
        (empty("a:1", Data.DAMAGED), Action.WAIT),
        (empty("a:1", Data.SINGLE), Action.WAIT),
        (report("a:1", lineage=MemberLineage("other", "other")), Action.WAIT),
        (report("a:1", lineage=MemberLineage("db", "third", 2, "second")), Action.WAIT),
    ],
)
def test_a_join_overwrites_only_data_that_the_cluster_has(own, expected):
    assert decisions(own, report("b:1", 20, phase=Phase.SYNCED, lineage=SECOND))[0].action is expected


def test_a_member_without_a_majority_stops_only_when_a_bootstrap_is_possible():
    own = report("a:1", phase=Phase.DETACHED)
    two = {"a:1": own, "b:1": report("b:1")}
    assert not stop_reason(own, 1000, two)
    assert stop_reason(own, 1000, two, without=["c:1"])
    assert stop_reason(own, 1000, two | {"c:1": report("c:1")})
    assert not stop_reason(own, 1, two | {"c:1": report("c:1")})


def test_a_long_copy_continues_and_a_synced_member_stops_only_when_it_was_given_up():
    joining, synced = report("a:1", phase=Phase.JOINING), report("b:1", phase=Phase.SYNCED)
    assert not stop_reason(joining, 1e6, {"a:1": joining, "b:1": synced, "c:1": report("c:1")})
    assert not stop_reason(synced, 1e6, {name: report(name) for name in NAMES} | {"b:1": synced})
    assert stop_reason(synced, 0, {"b:1": synced, "c:1": report("c:1", phase=Phase.SYNCED, lineage=SECOND)})


@dataclass
class Member:
    """A simulated database member.

    `disk`: its durable writes. `rounds`: the reports that it collected before, and those that it is collecting.
    """

    report: Report
    disk: list = field(default_factory=list)
    is_up: bool = True
    rounds: list = field(default_factory=lambda: [{}, {}])
    unasked: list = field(default_factory=lambda: list(NAMES))


class Model:
    """Members read one report at a time, so every view can be out of date. A write is durable only on its writer, and
    the others apply it later. A disk is lost only while another one has all writes."""

    def __init__(self, seed):
        self.dice = random.Random(seed)
        self.members = {name: Member(empty(name)) for name in NAMES}
        self.acknowledged = []
        self.bootstraps = 0

    def synced(self):
        return [one for one in self.members.values() if one.is_up and one.report.phase is Phase.SYNCED]

    def step(self, member, *, faults=True):
        chance = self.dice.random() if faults else 1
        if not member.is_up:
            self.restart(member)
        elif chance < 0.03 or (chance > 0.7 and faults and member.report.phase is Phase.SYNCED):
            member.is_up = False
        elif chance < 0.033 and any(one is not member and one.disk == self.acknowledged for one in self.synced()):
            member.is_up, member.disk, member.report = False, [], empty(member.report.name)
        elif member.report.phase is Phase.SYNCED:
            if chance < 0.3:
                self.acknowledged.append(len(self.acknowledged))
            if chance < 0.4:
                member.disk = list(self.acknowledged)
        elif member.report.phase is Phase.JOINING and not self.synced():
            self.restart(member)
        elif member.report.phase is Phase.WAITING:
            self.collect(member)
        else:
            member.disk = list(self.acknowledged)
            member.report = replace(member.report, phase=Phase.SYNCED, data=Data.INTACT)

    def restart(self, member):
        position = len(member.disk) if member.report.data is Data.INTACT else -1
        member.report = replace(member.report, phase=Phase.WAITING, position=position, token=str(self.dice.random()))
        member.is_up, member.rounds, member.unasked = True, [{}, {}], list(NAMES)

    def collect(self, member):
        asked = self.members[member.unasked.pop(self.dice.randrange(len(member.unasked)))]
        if asked.is_up:
            member.rounds[1][asked.report.name] = asked.report
        if member.unasked:
            return
        decision = decide(member.report, *member.rounds)
        member.rounds, member.unasked = [member.rounds[1], {}], list(NAMES)
        assert decision.action is not Action.SET_ASIDE
        if decision.action is Action.BOOTSTRAP:
            running = (Phase.SYNCED, Phase.BOOTSTRAPPING)
            assert not [one for one in self.members.values() if one.is_up and one.report.phase in running]
            assert member.disk == self.acknowledged
            self.bootstraps += 1
            member.report = replace(
                member.report, phase=Phase.BOOTSTRAPPING, data=Data.INTACT, lineage=decision.lineage
            )
        elif decision.action is Action.JOIN and self.synced():
            for donor in self.synced():
                donor.disk = list(self.acknowledged)
                donor.report = replace(donor.report, lineage=decision.lineage)
            data = Data.INTACT if member.report.data is Data.INTACT else Data.INCOMPLETE
            member.report = replace(member.report, phase=Phase.JOINING, data=data, lineage=decision.lineage)


def test_no_order_of_crashes_and_reports_gives_two_clusters_or_loses_a_write():
    bootstraps = 0
    for seed in range(100):
        model = Model(seed)
        for _ in range(600):
            model.step(model.members[model.dice.choice(NAMES)])
        bootstraps += model.bootstraps
        for member in list(model.members.values()) * 30:
            model.step(member, faults=False)
        is_lost = any(one.report.data is Data.EMPTY for one in model.members.values())
        assert len(model.synced()) == len(NAMES) or is_lost, seed
    assert bootstraps > 400
