"""The list of machines agrees with the verdict."""

from dataclasses import replace

import pytest

from app.cli.admin.node_commands import format_machines
from app.core.cluster.commands import SetDeviceState
from app.core.health import codes
from app.core.health.verdict import judge
from app.core.placement.cluster_map import OUT, RedundancyCounts
from app.core.placement.database_report import EXCLUDED
from app.core.sick_members import Symptom
from tests.support.cluster.simulated_machines import SimulatedCluster


@pytest.fixture
def cluster():
    return SimulatedCluster().grow()


@pytest.mark.parametrize(
    ("kind", "may_fail"),
    [
        (codes.DATABASE_DISK_FULL, False),
        (codes.DATABASE_MEMBER_FULL, False),
        (codes.DATABASE_LINK_BAD, False),
        (codes.REQUESTS_FAILING, False),
        (codes.WRITES_UNCONFIRMED, False),
        (codes.DATABASE_DISK_NEARLY_FULL, True),
        (codes.NO_BACKUP, True),
        (codes.DATABASE_NOT_BACKED_UP, True),
    ],
    ids=lambda value: getattr(value, "code", None),
)
def test_any_machine_may_fail_only_if_the_verdict_agrees(cluster, kind, may_fail):
    cluster.cluster_status.verdict = lambda: judge([kind()])
    summary = (
        "any one machine may fail" if may_fail else f"not highly available: `zapfs admin check` reports {kind.code}"
    )
    for found in cluster.status.listing(), cluster.status.summary()["machines"]:
        assert (found["highly_available"], found["summary"]) == (may_fail, summary)
        assert found["services_redundant"], "a join must not wait for such a condition indefinitely"


def test_full_member_is_a_warning_whose_cause_and_next_step_are_in_the_list(cluster):
    full = cluster.roster.named("c").database
    for machine in cluster.roster.machines:
        node = cluster.nodes[machine.gateway]
        members = tuple(
            replace(member, state=EXCLUDED, symptom=Symptom.DISK_FULL) if member.address == full else member
            for member in node.report.database_report.members
        )
        report = replace(node.report, database_report=replace(node.report.database_report, members=members))
        cluster.nodes[machine.gateway] = replace(node, report=report)
    verdict = cluster.cluster_status.verdict()
    assert (verdict.state, verdict.writable, verdict.problems[0].code) == ("warning", True, "database_member_full")
    output = "\n".join(format_machines(cluster.status.listing()))
    assert f"the disk of database member {full} is full" in output
    assert "next step free space on that disk" in output
    assert "a, b must not fail" in output


def test_risk_to_uploads_does_not_hide_the_machines_that_stored_data_needs(cluster):
    full = cluster.nodes["file-b"]
    devices = tuple(replace(device, bytes_free=0) for device in full.report.devices)
    cluster.nodes["file-b"] = replace(full, report=replace(full.report, devices=devices))
    assert cluster.status.listing()["summary"] == "a, c must not fail: too few devices would remain for uploads"
    weak = dict.fromkeys(full.report.ledger, RedundancyCounts(critical=1, hosts_survived=0, disks_survived=2))
    cluster.nodes["file-b"] = replace(full, report=replace(full.report, devices=devices, ledger=weak))
    assert cluster.status.listing()["must_not_fail"] == ["a", "b", "c"]
    critical = next(one for one in cluster.cluster_status.conditions() if one.code == codes.REDUNDANCY_CRITICAL.code)
    assert critical.remedy.startswith("add disks: run `zapfs node add-disk PATH` as root on b")


def test_machine_that_is_marked_out_is_named_as_the_cause(cluster):
    cluster.submit(SetDeviceState("out", (3,), OUT, silent=True))
    assert "a, b must not fail: the devices of c are marked out" in cluster.status.listing()["summary"]
