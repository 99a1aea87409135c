"""The verdict, the registry, and the conditions of a cluster."""

from dataclasses import replace
from time import monotonic
from unittest.mock import Mock

import pytest
from gevent.event import Event

from app.adapters.cluster.local import StateFileWriter
from app.adapters.cluster.state_file import StateCodec
from app.core import limits
from app.core.cluster.commands import PutHealSettings, SetDeviceState
from app.core.errors import CommandRefused, Unavailable
from app.core.health import codes
from app.core.health.census_report import CensusReport
from app.core.health.conditions import Condition
from app.core.health.verdict import DEVICES, judge
from app.core.placement.cluster_map import OUT, HealSettings, RedundancyCounts
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.credentials import command_submitter
from app.runtime.transfer_activity import report_activity
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.census_exchange import basis_of, without_settled_losses
from app.services.cluster.conditions import for_heartbeat
from app.services.cluster.metadata_status import MetadataStatus, server_metadata_conditions
from app.services.cluster.silences import Silences
from app.services.health import HealthRegistry
from tests.support.console_cluster import ConsoleCluster


def test_verdict_is_the_worst_severity():
    found = [codes.SINGLE_POINT_OF_FAILURE(), codes.GC_PAUSED(), codes.CHECK_FAILED(), codes.OBJECTS_LOST()]
    assert [judge(found[:n]).state for n in range(5)] == ["healthy", "healthy", "warning", "warning", "critical"]
    assert judge(found[::2]).state == "unknown"
    assert judge(found + found).conditions == tuple(reversed(found))


def test_failed_checks_do_not_crowd_a_warning_out_of_a_heartbeat():
    found = [*(codes.CHECK_FAILED(f"check {number}") for number in range(20)), codes.GC_PAUSED()]
    assert judge(for_heartbeat(judge(found), "gateway-1")).state == "warning"


def test_condition_of_a_later_release_is_shown():
    verdict = judge([Condition("new_code", "new severity", "", "it broke", "fix it")])
    assert (verdict.state, verdict.ready, verdict.warnings) == ("unknown", True, ["it broke"])


@pytest.mark.parametrize(("error", "is_bug"), [(Unavailable("user@db:3306"), False), (KeyError("user@db"), True)])
def test_failed_check_is_unknown_and_does_not_hide_other_conditions(error, is_bug):
    bugs = []
    health = HealthRegistry(list, monotonic, bugs.append)
    health.add(DEVICES, Mock(side_effect=error))
    health.add("gc", lambda: [codes.GC_PAUSED()])
    verdict = health.verdict()
    assert (verdict.state, verdict.codes, bool(bugs)) == ("warning", ["check_failed", "gc_paused"], is_bug)
    assert (verdict.ready, verdict.readable, verdict.writable) == (True, False, False)
    assert "user@db" not in str(verdict)


def test_hanging_readiness_check_runs_once_and_makes_the_node_not_ready(monkeypatch):
    released = Event()
    readiness = Mock(side_effect=lambda: released.wait() and [])
    health = HealthRegistry(readiness, monotonic, pytest.fail)
    monkeypatch.setattr(limits, "PROBE_SECONDS_MAX", 0.01)
    assert all("did not respond" in health.verdict().unready for _ in range(2))
    assert readiness.call_count == 1
    monkeypatch.setattr(limits, "PROBE_SECONDS_MAX", 60)
    released.set()
    assert health.verdict().state == "healthy"


def test_slow_readiness_check_keeps_its_last_result_only_while_it_advances(monkeypatch):
    is_advancing = True
    released = Event()
    released.set()

    def readiness():
        while not released.wait(0.001):
            if is_advancing:
                report_activity()
        return []

    health = HealthRegistry(readiness, monotonic, pytest.fail)
    assert health.verdict().ready
    released.clear()
    monkeypatch.setattr(limits, "PROBE_SECONDS_MAX", 0.2)
    assert health.verdict().ready
    is_advancing = False
    assert not all(health.verdict().ready for _ in range(40))
    released.set()


@pytest.fixture
def cluster(tmp_path):
    cluster = ConsoleCluster(tmp_path, hosts=3, disks=1)
    cluster.add_all()
    cluster.gateway(replicas=2)
    assert cluster.status.verdict().state == "healthy"
    yield cluster
    cluster.writer.close()


def test_manager_shows_a_condition_of_several_gateways_once(cluster):
    own = judge([codes.GC_PAUSED("x" * 9_000), codes.MANAGERS_UNREACHABLE(), codes.WRITES_UNAVAILABLE()])
    for name in "gateway-1", "gateway-2":
        cluster.send_heartbeat(
            replace(cluster.nodes["gateway-1"].report, node_id=name, conditions=for_heartbeat(own, name))
        )
    assert cluster.status.verdict().problems == [codes.GC_PAUSED("x" * limits.CONDITION_CHARS_MAX)]


def test_texts_of_an_older_gateway_become_conditions(cluster):
    cluster.send_heartbeat(replace(cluster.nodes["gateway-1"].report, unready="no database", snapshot_warning="late"))
    assert cluster.status.verdict().codes[:3] == ["no_gateway", "gateway_unready", "snapshots_overdue"]
    assert cluster.status.summary()["warnings"] == ["gateway-1 cannot serve: no database", "late"]


def test_unready_gateway_does_not_report_the_checks_that_fail_as_a_result():
    failed = codes.CHECK_FAILED("the check of garbage collection failed", subject="garbage collection")
    assert [each.code for each in for_heartbeat(judge([failed]), "gateway-1")] == ["check_failed"]
    assert for_heartbeat(judge([failed, codes.DATABASE_UNAVAILABLE()]), "gateway-1") == ()


def test_cluster_without_heartbeats_is_unknown_but_has_no_problem(cluster):
    cluster.nodes.clear()
    verdict = cluster.status.verdict()
    assert (verdict.state, verdict.readable, verdict.writable, verdict.problems) == ("unknown", False, False, [])


def test_failed_hosts_and_disks_are_named(cluster):
    cluster.silence("file-1")
    cluster.beat("file-2", down=(2,))
    found = {(each.code, each.subject) for each in cluster.status.verdict().problems}
    assert found >= {("host_down", "file-1"), ("disk_down", "file-2/device-2"), ("writes_unavailable", "")}


def test_full_disk_and_paused_scrub_are_named(cluster):
    report = cluster.nodes["file-1"].report
    cluster.send_heartbeat(replace(report, devices=(replace(report.devices[0], bytes_free=0),)))
    cluster.writer.submit(PutHealSettings("pause", "scrub", HealSettings(paused=True)))
    found = [(each.code, each.subject) for each in cluster.status.verdict().problems]
    assert found == [("disk_full", "file-1/device-1"), ("maintenance_paused", "scrub")]


@pytest.mark.parametrize(("copies", "subjects"), [(1, ["ONEZONE_IA"]), (2, [])])
def test_objects_stay_unconfirmed_after_their_only_host_is_marked_out(cluster, copies, subjects):
    cluster.changes.put_profile("ONEZONE_IA", {"copies": copies})
    cluster.settle()
    assert not cluster.writer.submit(SetDeviceState("out", (1,), OUT, silent=True)).error
    cluster.settle()
    assert [each.subject for each in cluster.status.conditions() if each.code == "objects_unconfirmed"] == subjects


def test_server_warns_while_a_replaced_database_is_set_aside():
    status = MetadataStatus("/data", 1, set_aside=("/data/set-aside/1",))
    assert judge(server_metadata_conditions(status, needs_standby=True)).problems == [codes.FILES_SET_ASIDE()]


def report_census(cluster, **fields):
    census = CensusReport(**{"basis": basis_of(cluster.writer.state()), **fields})
    cluster.send_heartbeat(replace(cluster.nodes["gateway-1"].report, census=census, admin_url="http://gateway:8085"))


def claims(cluster):
    summary = cluster.status.summary()
    return summary["health"]["state"], summary["healed"], summary["redundancy"]["level"]


def test_loss_that_no_device_lists_outlasts_the_gateway_that_reported_it(cluster):
    report_census(cluster, unreadable=3)
    assert "`zapfs admin loss list`" in cluster.status.verdict().problems[0].remedy
    cluster.silence("gateway-1")
    assert claims(cluster) == ("critical", False, "lost")


def test_census_from_before_a_removal_confirms_nothing(cluster):
    report_census(cluster)
    assert claims(cluster) == ("healthy", True, "full")
    cluster.writer.submit(SetDeviceState("out", (1,), OUT))
    cluster.settle()
    assert claims(cluster) == ("warning", False, "unknown")
    assert "census_incomplete" in cluster.status.verdict().codes


@pytest.mark.parametrize(("lost", "expected"), [(2, ("healthy", True, "full")), (3, ("critical", False, "lost"))])
def test_acknowledgement_settles_only_the_lost_blobs_that_the_census_has_seen(cluster, lost, expected):
    report_census(cluster, acknowledged=2, swept_lost=2)
    cluster.beat("file-1", RedundancyCounts(full=9, lost=lost, hosts_survived=0, disks_survived=0))
    cluster.nodes = without_settled_losses(cluster.writer.state(), cluster.nodes)
    assert claims(cluster) == expected


@pytest.mark.parametrize("is_current", [True, False])
def test_host_that_a_new_leader_never_hears_is_down_unless_the_heartbeats_are_old(cluster, is_current):
    now_ms = Mock(return_value=0)
    status = ClusterStatus(cluster.writer, cluster, now_ms)
    del cluster.nodes["file-2"]
    status.observe(is_current=is_current)
    now_ms.return_value = 11_000
    assert ("host_down" in status.verdict().codes) == is_current


def test_fullest_device_is_reported_although_the_cluster_has_space(cluster):
    report = cluster.nodes["file-1"].report
    cluster.send_heartbeat(replace(report, devices=(replace(report.devices[0], bytes_free=1 << 40),)))
    assert [each.message for each in cluster.status.verdict().problems] == ["disk file-1/device-1 is 93 % full"]


def test_silence_covers_its_subject_until_it_expires(tmp_path):
    now_ms, writer = Mock(return_value=1_000), StateFileWriter(tmp_path, create=True)
    silences = Silences(command_submitter(writer, CLOCK_AND_IDS), now_ms)
    found = [codes.DISK_FULL(subject="a"), codes.DISK_FULL(subject="b"), codes.GC_PAUSED()]
    health = HealthRegistry(lambda: found, monotonic, pytest.fail, silences.active)
    silences.add("disk_full", "a", "a disk is on order", 500)
    silences.add("gc_paused", "", "audit", 0)
    assert health.verdict().problems == [found[1]]
    assert StateCodec().decode(StateCodec().encode(writer.state())).silences == tuple(silences.active())
    now_ms.return_value = 1_500
    assert health.verdict().problems == found[:2]
    silences.remove("gc_paused", "")
    assert health.verdict().problems == found
    for code in "objects_unreadable", "check_failed", "no_such_code":
        with pytest.raises(CommandRefused):
            silences.add(code, "", "noise", 0)
    writer.close()


def test_heartbeats_repeat_the_notices_of_a_costly_check_without_running_it():
    costly = Mock(return_value=[codes.NO_BACKUP("")])
    health = HealthRegistry(list, float, pytest.fail)
    health.add("backups", costly, is_costly=True)
    first = health.verdict(reuse_s=10)
    assert (health.verdict(reuse_s=10), costly.call_count) == (first, 1)
    assert [condition.code for condition in first.conditions] == ["no_backup"]


def test_heartbeats_reuse_only_a_costly_check_that_passed_recently():
    clock = Mock(return_value=0.0)
    costly, cheap = Mock(return_value=[]), Mock(return_value=[])
    health = HealthRegistry(list, clock, pytest.fail)
    health.add("gc", costly, is_costly=True)
    health.add(DEVICES, cheap)
    health.verdict(reuse_s=10)
    costly.return_value = [codes.GC_PAUSED()]
    clock.return_value = 9.0
    assert not health.verdict(reuse_s=10).conditions
    assert (costly.call_count, cheap.call_count) == (1, 2)
    clock.return_value = 10.0
    assert health.verdict(reuse_s=10).conditions
    costly.return_value = []
    assert not health.verdict(reuse_s=10).conditions
    costly.return_value = [codes.GC_PAUSED()]
    assert health.verdict().conditions
