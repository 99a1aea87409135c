"""The status of real layouts leads with the causes, and its steps are available without their texts."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from app.cli.admin.health_commands import _format_check
from app.cli.admin.layout_progress import conversion_outcome
from app.cli.admin.node_commands import format_machines
from app.cli.hints import with_options
from app.cli.output import format_health
from app.core.cluster.machines import NO_ROSTER
from app.core.health import codes
from app.core.health.causes import explain
from app.core.health.conditions import Condition
from app.core.health.steps import StepKind
from app.core.health.verdict import Verdict, judge
from app.core.metadata_copies import MetadataCopies
from app.core.placement.cluster_map import HealingProgress, RedundancyCounts
from app.proto.control import report_message, report_value
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.redundancy_history import LOST, REDUCED, RedundancyHistory
from app.services.cluster.transition_status import TransitionStatus
from tests.support.cluster.simulated_machines import SimulatedCluster
from tests.support.console_cluster import ConsoleCluster


@pytest.fixture
def cluster():
    return SimulatedCluster().grow()


def report(cluster, host, **fields):
    node = cluster.nodes[host]
    cluster.nodes[host] = replace(node, report=replace(node.report, **fields))


def change_disk(cluster, host, **fields):
    report(cluster, host, devices=tuple(replace(one, **fields) for one in cluster.nodes[host].report.devices))


@pytest.fixture
def degraded(cluster):
    """The machine c and the disk of b are down."""
    cluster.stop("c")
    change_disk(cluster, "file-b", status="down")
    return cluster


def test_machine_and_disk_lead_and_all_other_problems_are_their_consequences(degraded):
    verdict = degraded.cluster_status.verdict()
    findings = explain(verdict.problems)
    assert [one.condition.subject for one in findings[:2] if one.is_cause] == ["file-c", "file-b/device-2"]
    assert len(findings) > 6
    assert all(one.is_consequence and not one.next_step for one in findings[2:])
    health = verdict.as_json()
    assert Verdict.from_json(health) == verdict
    assert health["conditions"][0]["severity"] == "critical", "the order of the JSON field stays"
    labels = [line[:12].strip() for line in format_health({"health": health}, 12)[2:]]
    assert labels == ["warning", "next step"] * 2 + ["effect"] * len(findings[2:])
    assert _format_check(health | {"silences": []})[3] == "warning   host_down:file-c"
    assert "warning     file host file-c is down" in format_machines(degraded.status.listing())


def test_console_shows_the_causes_above_their_consequences_and_in_the_banner(degraded, tmp_path):
    console = ConsoleCluster(tmp_path, hosts=3, disks=1)
    try:
        console.add_all()
        console.status.verdict = lambda: judge(degraded.cluster_status.verdict().problems)
        client = console.flask.test_client()
        client.set_cookie("zapfs-console", "signed in")
        above, _, below = client.get("/console/machines").text.partition('class="consequences"')
        banner = client.get("/console/machines/work").text
    finally:
        console.writer.close()
    assert (above.count("data-code="), above.count('class="cause"'), below.count('class="cause"')) == (2, 2, 0)
    assert 'data-code="redundancy_critical"' in below
    assert "Cause: file host file-c is down; disk file-b/device-2 is down." in banner


def test_unrelated_critical_condition_stays_above_the_causes(degraded):
    verdict = judge([*degraded.cluster_status.conditions(), codes.DATABASE_PROBLEM()])
    assert [one.condition.code for one in explain(verdict.conditions)[:2]] == ["database_problem", "host_down"]


def test_status_of_an_earlier_or_later_release_is_shown_with_its_remedies(degraded):
    for steps in None, [{"step": "of_a_later_release"}]:
        health = degraded.cluster_status.verdict().as_json()
        health["conditions"] = [one | {"steps": steps} for one in health["conditions"]]
        assert all(one.next_step == one.condition.remedy for one in explain(Verdict.from_json(health).conditions))


def test_steps_name_their_hosts_and_devices(degraded):
    assert [(one.step, one.hosts, one.devices) for one in degraded.cluster_status.next_steps()] == [
        (StepKind.START_HOST, ("c",), ()),
        (StepKind.REPLACE_HOST, ("c",), ()),
        (StepKind.REPAIR_DISK, ("b",), (2,)),
        (StepKind.REPLACE_DISK, ("b",), (2,)),
    ]


def test_server_has_the_steps_of_a_server(cluster):
    change_disk(cluster, "file-b", status="down")
    state = replace(cluster.state(), roster=NO_ROSTER)
    status = ClusterStatus(SimpleNamespace(state=lambda: state), cluster, int, copies=lambda: MetadataCopies("/db"))
    status.disk_paths = lambda: {"/disks/my b": state.placement.devices[2].device_id}
    repair, replacement, *_ = status.next_steps()
    assert (repair.step, replacement.devices) == (StepKind.REPAIR_DISK, (2,))
    assert "`zapfs admin disk replace '/disks/my b'`" in replacement.text


def test_running_machine_is_not_to_be_started_when_one_of_its_roles_is_down(cluster):
    cluster.nodes["file-c"] = replace(cluster.nodes["file-c"], up=False)
    assert [one.step for one in cluster.cluster_status.next_steps()] == [StepKind.READ_LOG]


def test_small_disk_is_the_cause_of_its_being_full(cluster):
    change_disk(cluster, "file-b", bytes_free=0)
    small = Condition(codes.SMALL_DISK.code, "warning", "file-b/device-2", "", "")
    cause, full = explain(judge(cluster.cluster_status.conditions([small])).problems)
    assert (cause.condition.code, cause.is_cause, full.is_consequence) == (codes.SMALL_DISK.code, True, True)
    assert "add disks" not in cause.condition.remedy + full.condition.remedy


@pytest.mark.parametrize("obstacle", ["disk", "space"])
def test_repair_that_cannot_proceed_has_no_remaining_time_and_copies_nothing(cluster, obstacle):
    status = cluster.cluster_status
    ledger = dict.fromkeys(cluster.nodes["file-a"].report.ledger, RedundancyCounts(critical=5))
    report(cluster, "file-a", work=(HealingProgress("repair", 1, 5, 1000),), ledger=ledger)
    assert status.summary()["work"][0]["eta_s"] is not None
    assert "still being copied" in cluster.status.listing()["summary"]
    if obstacle == "disk":
        change_disk(cluster, "file-b", status="down")
    else:
        report(cluster, "file-b", conditions=(Condition(codes.REBUILD_WAITS_FOR_SPACE.code, "warning", "", "", ""),))
    assert status.summary()["work"][0]["eta_s"] is None
    cause = "devices that are down: 2" if obstacle == "disk" else "the rebuild waits for space"
    assert cluster.status.listing()["summary"].endswith(f"stored data would not survive another failure ({cause})")


def test_host_that_is_not_rebuilt_for_lack_of_space_is_not_awaited(cluster):
    cluster.stop("c")
    waits = Condition(codes.REBUILD_WAITS_FOR_SPACE.code, "warning", "file-a/device-1", "", "")
    for one in cluster.cluster_status.conditions([waits]):
        if one.code in (codes.REBUILD_WAITS_FOR_SPACE.code, "redundancy_reduced"):
            steps = [(step.step, *step.hosts) for step in one.steps]
            assert steps == [
                (StepKind.START_HOST, "c"),
                (StepKind.REPLACE_HOST, "c"),
                (StepKind.ADD_DISK, "a"),
                (StepKind.FREE_SPACE,),
            ]


def test_loss_is_dated_from_its_own_beginning():
    clock = SimpleNamespace(ms=1_000)
    history = RedundancyHistory(lambda: clock.ms)
    for clock.ms, level, since_ms in (
        (1_000, REDUCED, 1_000),
        (5_000, LOST, 5_000),
        (6_000, LOST, 5_000),
        (9_000, REDUCED, 1_000),
    ):
        history.observe({"all": (level, 0)})
        assert history.progress("all", level, 0)["since_ms"] == since_ms


def test_groups_without_data_do_not_shorten_the_remaining_time_of_a_transition(cluster):
    status = TransitionStatus()

    def eta_s(now_ms, empty, filled, work_s=0):
        pending = {1: frozenset(range(empty)), 3: frozenset(range(filled))}
        placement = replace(cluster.placement, previous=cluster.placement.current, pending=pending)
        return status.report(placement, now_ms, (), [{"eta_s": work_s}])["eta_s"]

    assert [eta_s(0, 1000, 10), eta_s(1_000, 0, 9), eta_s(20_000, 0, 10)] == [None] * 3
    assert [eta_s(20_000, 0, 9), eta_s(20_000, 0, 9, 600), eta_s(20_000, 0, 9, None)] == [180, 600, None]


@pytest.mark.parametrize(("checked", "converted_bytes"), [(127, 0), (0, 12_700)])
def test_share_of_a_conversion_does_not_wait_for_a_sweep(checked, converted_bytes):
    row = {"storage_class": "STANDARD", "finished": False, "problem": "", "failed": 0}
    row |= {"checked": checked, "converted_bytes": converted_bytes}
    responses = {
        "/v1/cluster": {"conversions": [row], "profiles": []},
        "/v1/buckets": {"buckets": [{"objects": 86, "bytes": 8_600, "part_bytes": 0}], "next": "a"},
        "/v1/buckets?after=a": {"buckets": [{"objects": 100, "bytes": 10_000, "part_bytes": 0}], "next": ""},
    }
    share, _ = conversion_outcome(lambda _method, path, _body: responses[path], {"conversion": row})
    assert share == pytest.approx(127 / 186)


def test_printed_commands_repeat_the_options_that_select_the_server():
    health = judge([codes.INTEGRITY_CHECK_FAILED(), codes.GC_PAUSED(), codes.ROTATION_UNFINISHED()]).as_json()
    given = {"data_dir": "/my data", "endpoint": "s3:8060"}
    printed = "\n".join(format_health(with_options({"health": health}, given), 12))
    assert "`zapfs fsck --data-dir '/my data'`" in printed
    assert "`zapfs admin gc status --data-dir '/my data' --endpoint s3:8060`" in printed
    assert "`zapfs node rotate`" in printed


def test_list_of_machines_shows_the_devices_that_a_flag_hides(cluster):
    sent = cluster.nodes["file-b"].report
    sent = replace(sent, machine=replace(sent.machine, hidden_devices=("/disks/e",)))
    cluster.nodes["file-b"] = replace(cluster.nodes["file-b"], report=report_value(report_message(sent)))
    line = "b: --devices overrides the setting `devices`, so it does not use /disks/e;"
    assert line in "\n".join(format_machines(cluster.status.listing()))
