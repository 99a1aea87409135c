"""The verdict of a cluster whose heartbeats cannot show that it is down."""

from dataclasses import replace

import pytest

from app.cli.admin.node_commands import format_machines
from app.cli.output import format_status
from app.core.cluster.commands import BindDatabase
from app.core.database_ballots import Ballot
from app.core.database_members import Data, Phase, Report
from app.core.health import codes
from app.core.health.facts import Facts, InstallationKind
from app.core.health.next_steps import with_next_steps
from app.core.health.verdict import judge
from app.services.cluster.outage import NodeProbe, ProbedMachines
from tests.support.cluster.simulated_machines import SimulatedCluster

READY = NodeProbe(True)
WAITING = Phase.WAITING, Data.INTACT
SYNCED = Phase.SYNCED, Data.INTACT


@pytest.fixture
def cluster():
    return SimulatedCluster().grow()


def probe(cluster, nodes, has_leader=False, **members):
    """As the manager of `a`, which has no heartbeats."""
    roster = cluster.roster
    names = {roster.named(name).database: state for name, state in members.items()}
    reports = {name: Report(name, roster.members, *state) for name, state in names.items()}
    cluster.nodes.clear()
    cluster.cluster_status.probed = lambda: ProbedMachines(
        roster, reports, nodes, has_leader, roster.named("a").manager
    )
    return cluster.cluster_status.verdict()


@pytest.mark.parametrize(
    ("members", "first_step", "given_up"),
    [
        ({"a": WAITING, "b": WAITING}, "start the machine c.", "c"),
        ({"a": WAITING, "b": (Phase.WAITING, Data.EMPTY)}, "start the machine c. Mount or repair", "cb"),
        ({"a": WAITING, "b": WAITING, "c": (Phase.WAITING, Data.DAMAGED)}, "mount or repair", "c"),
        ({"a": (Phase.WAITING, Data.EMPTY)}, "start the machines b and c. For a permanent loss", ""),
        ({"a": WAITING, "b": WAITING, "c": (Phase.CHECKING, Data.EMPTY)}, "wait", ""),
    ],
)
def test_stopped_database_is_critical_and_its_next_step_names_the_members_to_give_up(
    cluster, members, first_step, given_up
):
    verdict = probe(cluster, {"file-a": READY}, **members)
    assert (verdict.state, verdict.readable, verdict.writable) == ("critical", False, False)
    first = verdict.problems[0]
    assert (first.code, first.remedy[: len(first_step)]) == ("database_stopped", first_step)
    addresses = " ".join(cluster.roster.named(name).address for name in given_up)
    command = f"`zapfs database continue-without {addresses} --yes` on a" if given_up else "continue-without"
    assert (command in first.remedy) == bool(given_up)
    assert f"  next step {first.remedy}" in format_machines(cluster.status.listing())


@pytest.mark.parametrize("phase", [Phase.CHECKING, Phase.DETACHED, Phase.WAITING])
@pytest.mark.parametrize("is_founder_absent", [False, True])
def test_no_operator_is_called_while_a_majority_restarts_the_database(cluster, phase, is_founder_absent):
    roster = cluster.roster
    *present, absent = members = tuple(sorted(roster.members))
    ballot = replace(Ballot.first("db", 0, "first"), members=members, pledges={absent: 1} if is_founder_absent else {})
    reports = {name: Report(name, members, phase, Data.INTACT, position=5, ballot=ballot) for name in present}
    probed = ProbedMachines(roster, reports, {}, has_leader=True)
    facts = Facts(InstallationKind.NODES, outage=probed.outage())
    stopped, no_gateway = with_next_steps([*probed.conditions(), codes.NO_GATEWAY()], facts)
    assert no_gateway.remedy.startswith("start" if is_founder_absent else "wait")
    assert ("continue-without" in stopped.remedy, stopped.remedy[:4] != "wait") == (is_founder_absent,) * 2


def test_a_lone_founder_is_reported_without_heartbeats(cluster):
    name = cluster.roster.named("a").database
    founder = Report(name, cluster.roster.members, *SYNCED, acknowledges_alone=True)
    (found,) = ProbedMachines(cluster.roster, {name: founder}, {}, has_leader=False).conditions()
    assert (found.code, found.subject) == ("database_on_one_disk", name)


def test_the_gateways_need_the_missing_machines_even_before_the_last_member_has_noticed_their_loss(cluster):
    (step,) = (one.remedy for one in probe(cluster, {}, a=SYNCED).problems if one.code == "no_gateway")
    assert step.startswith("start the machines b and c. If that is impossible")


@pytest.mark.parametrize(
    ("nodes", "readable", "code"),
    [
        ({"gateway-a": READY, "file-a": READY}, True, "writes_unavailable"),
        ({"gateway-a": READY, "file-a": READY, "file-b": READY}, True, "writes_unconfirmed"),
        ({"gateway-a": READY, "file-a": NodeProbe(True, ("disk_down",))}, False, "reads_unconfirmed"),
        ({"gateway-a": READY}, False, "reads_unavailable"),
        ({"gateway-a": NodeProbe(False), "file-a": READY}, False, "no_gateway"),
    ],
)
def test_manager_without_a_leader_confirms_reads_only_with_a_gateway_and_the_data(cluster, nodes, readable, code):
    verdict = probe(cluster, nodes, a=SYNCED)
    assert (verdict.readable, verdict.writable) == (readable, False)
    assert code in verdict.codes
    assert "database_stopped" not in verdict.codes


@pytest.mark.parametrize(
    ("nodes", "members", "has_leader", "is_alone"),
    [
        ({"file-a": READY}, {"a": WAITING}, False, True),
        ({"file-a": READY}, {"a": (Phase.DETACHED, Data.INTACT)}, False, True),
        ({"gateway-a": READY, "file-a": READY}, {"a": SYNCED}, False, True),  # after `continue-without`
        ({}, {}, False, True),
        ({"file-a": READY}, {"a": WAITING}, True, False),
        ({"file-a": READY, "file-b": READY}, {"a": WAITING}, False, False),
        ({}, {"b": WAITING}, False, False),
    ],
)
def test_continue_alone_is_the_next_step_only_of_a_single_voting_machine_without_a_majority(
    cluster, nodes, members, has_leader, is_alone
):
    verdict = probe(cluster, nodes, has_leader, **members)
    command = "run `zapfs node continue-alone` as root on a"
    steps = [cluster.cluster_status.probed().no_leader().remedy, "\n".join(format_machines(cluster.status.listing()))]
    assert [command in step for step in steps] == [is_alone, is_alone]
    assert not (is_alone and "continue-without" in str(verdict))


@pytest.mark.parametrize(
    ("nodes", "members"),
    [
        ({"file-a": READY}, {"a": WAITING}),
        ({"gateway-a": READY, "file-a": READY}, {"a": SYNCED}),
        ({"file-a": READY, "file-b": READY}, {"a": WAITING, "b": WAITING}),
    ],
)
def test_every_next_step_of_an_outage_first_says_to_start_the_missing_machines(cluster, nodes, members):
    cluster.stop(*(name for name in "abc" if name not in members))
    problems = probe(cluster, nodes, **members).problems
    assert "manager_down" in [problem.code for problem in problems]
    assert {problem.remedy[:17] for problem in problems} == {"start the machine"}


def test_survivor_warns_that_it_may_have_missed_writes_and_does_not_advise_waiting(cluster):
    verdict = probe(cluster, {"gateway-a": READY, "file-a": READY}, a=SYNCED)
    remedies = {condition.code: condition.remedy for condition in verdict.conditions}
    assert "`zapfs fsck`" in remedies["census_incomplete"]
    for code in ("writes_unavailable", "redundancy_unknown"):
        assert remedies[code].startswith("start the machines b and c")
    cluster.cluster_status.verdict = lambda: judge([*verdict.conditions, cluster.cluster_status.probed().no_leader()])
    listed = "\n".join(format_machines(cluster.status.listing()))
    assert "critical: too few devices are up" in listed
    assert "readable: unknown, writable: no" in listed
    status = "\n".join(format_status(cluster.cluster_status.summary()))
    assert ("their use is unknown" in status, " 0 B" in status) == (True, False)


@pytest.mark.parametrize(("has_served", "code"), [(True, "no_gateway"), (False, "database_unknown")])
def test_silence_of_all_gateways_is_critical_unless_the_cluster_is_being_installed(cluster, has_served, code):
    if has_served:
        cluster.apply(BindDatabase, "d" * 32)
    for machine in cluster.roster.machines:
        del cluster.nodes[machine.gateway]
    status = cluster.cluster_status
    status.observe()
    assert "database_unknown" in status.verdict().codes
    cluster.clock_ms += 11_000
    status.observe()
    verdict = status.verdict()
    assert code in verdict.codes
    assert (verdict.state == "critical", verdict.readable, verdict.writable) == (has_served, False, False)
