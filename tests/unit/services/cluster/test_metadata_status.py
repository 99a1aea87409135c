"""The status of a cluster names each single point of failure, by what the gateways have observed."""

import math
from dataclasses import replace

import pytest

from app.core.cluster import ClusterState
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.core.placement.database_report import BackupReport, DatabaseMember, DatabaseReport
from app.core.placement.margins import host_failures_survived
from app.services.cluster.database_gauges import database_gauges
from app.services.cluster.metadata_status import MetadataStatus, cluster_metadata_conditions, metadata_of_cluster

NOW_MS = 10**9
BACKUP = BackupReport("/backups", 3_600, NOW_MS - 5_000)
A, B, C = (DatabaseMember(f"{name}:3306", "synced", name, name == "a", votes=True, lag=0) for name in "abc")


def gateway(host: str, members=(A, B, C), backup=BACKUP, *, up: bool = True, **changed) -> NodeHealth:
    report = NodeReport(
        f"gateway-{host}",
        "metadata",
        1,
        admin_url=f"http://{host}:8085",
        database="a,b,c/zapfs",
        database_replicas=host_failures_survived(members),
        database_report=DatabaseReport("Galera" if len(members) > 1 else "", members, backup),
    )
    return NodeHealth(report.node_id, up, 1, replace(report, **changed))


def status(*gateways: NodeHealth, managers: str = "abc") -> MetadataStatus:
    state = ClusterState(managers={f"manager-{n}": f"{host}:805{n}" for n, host in enumerate(managers)})
    return metadata_of_cluster(state, {one.node_id: one for one in gateways}, NOW_MS)


def both(**arguments) -> MetadataStatus:
    return status(gateway("a", **arguments), gateway("b", **arguments))


def test_redundant_cluster_has_no_risk_and_no_warning():
    found = both()
    assert (found.single_points_of_failure, found.warnings, found.losses_survived) == ((), (), 1)
    gauges = database_gauges(found, NOW_MS)
    assert gauges["zapfs_database_backup_age_seconds"][1] == 5
    assert gauges["zapfs_database_writer"][1] == {(("member", one.address),): one is A for one in (A, B, C)}


@pytest.mark.parametrize(
    ("found", "component", "text"),
    [
        (both(members=(A,)), "database", "no synchronous replica"),
        (both(members=(A, B, replace(C, host="b"))), "database", "2 database members run on the host b"),
        (status(gateway("a"), gateway("b", (A, B, replace(C, state="joining")))), "database", "2 of 3"),
        (status(gateway("a"), gateway("b", ())), "database", "gateway-b has no recent observation"),
        (status(gateway("a"), gateway("b", up=False)), "gateway", "gateway-a is the only gateway"),
        (status(gateway("a"), gateway("b", (), unready="no database")), "gateway", "gateway-a is the only gateway"),
        (both(admin_url="http://a:8085"), "gateway", "all gateways run on the host a"),
        (status(gateway("a"), gateway("b"), managers="a"), "manager", "only one manager"),
        (status(gateway("a"), gateway("b"), managers="abb"), "manager", "if the host b fails"),
        (both(backup=BackupReport()), "backup", "no scheduled backup"),
        (both(backup=replace(BACKUP, last_ms=0)), "backup", "no verified backup"),
        (both(backup=replace(BACKUP, last_ms=None)), "backup", "there may be none"),
    ],
)
def test_each_single_point_of_failure_is_named(found, component, text):
    assert found.single_components == (component,)
    assert text in found.single_points_of_failure[0]
    assert database_gauges(found, NOW_MS)["zapfs_single_point_of_failure"][1][("component", component),] == 1


def test_backup_on_the_only_database_host_is_a_risk():
    assert "same host, a" in both(members=(A,), backup=replace(BACKUP, host="a")).single_points_of_failure[-1]
    assert not both(backup=replace(BACKUP, host="a")).single_points_of_failure


@pytest.mark.parametrize(("backup", "waits"), [(replace(BACKUP, last_ms=0), True), (BackupReport(), False)])
def test_only_a_scheduled_first_backup_is_worth_waiting_for(backup, waits):
    (condition,) = cluster_metadata_conditions(both(backup=backup), NOW_MS)
    assert condition.remedy.startswith("wait for the scheduled backup") == waits


def test_failed_and_overdue_backups_are_warnings():
    failed, overdue = both(backup=replace(BACKUP, error="disk full", last_ms=NOW_MS - 9_000_000)).warnings
    assert failed.endswith("disk full")
    assert "150 minutes old" in overdue


def test_reports_of_gateways_that_are_down_or_of_0_2_0_show_no_health():
    old = gateway("b", database="", database_replicas=0, database_report=None)
    found = status(gateway("a", up=False), old)
    assert (found.members, found.backup, found.losses_survived) == ((), None, 0)
    assert database_gauges(found, NOW_MS)["zapfs_database_backup_age_seconds"][1] == math.inf


def test_a_cluster_whose_gateways_are_all_down_is_not_serving_and_not_safe():
    found = status(gateway("a", up=False), gateway("b", up=False))
    assert not found.serving
    assert found.problems == ("gateway-a, gateway-b cannot serve: no gateway is reachable",)
    assert found.single_components == ("database", "gateway", "backup")


def test_an_excluded_machine_is_named_with_its_symptom():
    found = both(members=(A, B, replace(C, state="excluded", symptom="packet_loss", detail="its link loses packets")))
    assert "database member c:3306 is excluded: its link loses packets" in found.warnings[0]
    labels = ("member", "c:3306"), ("symptom", "packet_loss")
    assert database_gauges(found, NOW_MS)["zapfs_database_member_excluded"][1] == {labels: 1}
