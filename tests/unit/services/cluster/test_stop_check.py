"""Whether hosts can be stopped."""

from dataclasses import replace

import pytest

from app.core.cluster.commands import SetDeviceState
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import DRAINING, RedundancyCounts
from app.core.placement.database_report import GALERA, JOINING, SYNCED, UNREACHABLE, DatabaseMember, DatabaseReport
from app.services.cluster.stop_check import StopCheck
from tests.support.console_cluster import RELEASE, ConsoleCluster


@pytest.fixture
def cluster(tmp_path):
    cluster = ConsoleCluster(tmp_path, hosts=3, disks=2)
    cluster.add_all()
    observe(cluster, SYNCED, SYNCED, SYNCED)
    yield cluster
    cluster.writer.close()


def observe(cluster, *states):
    members = (
        DatabaseMember(f"10.0.1.{n}:3306", one, f"host{n}", votes=one != UNREACHABLE) for n, one in enumerate(states, 1)
    )
    cluster.gateway(1, observed=DatabaseReport(GALERA, tuple(members)))


def check(cluster, silent=()):
    managers = {name: None if name in silent else RELEASE for name in cluster.manager_ids}
    return StopCheck(cluster.writer.state(), cluster.nodes, managers, cluster.nodes.keys() - set(silent))


def obstacles(cluster, *names, silent=()):
    return {(one.component, one.is_inherent) for one in check(cluster, silent).obstacles(names)}


@pytest.mark.parametrize("name", ["10.0.1.2", "host2", " HOST2 "])
def test_host_stands_for_all_its_nodes(cluster, name):
    assert check(cluster).resolve([name]) == {"file-2", "10.0.1.2:3306"}
    assert not obstacles(cluster, name, "manager-1")


@pytest.mark.parametrize("name", ["file-9", "", "1", "["])
def test_unknown_name_is_rejected(cluster, name):
    with pytest.raises(CommandRefused, match="file-1, file-2"):
        obstacles(cluster, "file-1", name)


@pytest.mark.parametrize(
    ("names", "component"),
    [
        (("file-1", "file-2"), "data"),
        (("manager-1", "manager-2"), "managers"),
        (("10.0.1.1:3306", "host2"), "database"),
        (("gateway-1",), "gateways"),
    ],
)
def test_outage_of_a_healthy_cluster_is_inherent(cluster, names, component):
    assert obstacles(cluster, *names) == {(component, True)}


def test_node_without_a_new_heartbeat_does_not_count_as_remaining(cluster):
    assert obstacles(cluster, "file-1", "manager-1", silent=["file-2", "manager-2"]) == {
        ("data", False),
        ("managers", False),
    }
    assert obstacles(cluster, "10.0.1.1:3306", silent=["gateway-1"]) == {("database", False)}


def test_nodes_that_are_already_down_can_be_stopped(cluster):
    cluster.silence("file-1")
    cluster.silence("file-2")
    observe(cluster, UNREACHABLE, SYNCED, JOINING)
    assert not obstacles(cluster, "host1", "manager-1", silent=["manager-1"])
    assert obstacles(cluster, "10.0.1.2:3306") == {("database", False)}


@pytest.mark.parametrize(
    ("counts", "is_ok"),
    [
        (RedundancyCounts(unswept=1), False),
        (RedundancyCounts(critical=1), False),
        (RedundancyCounts(reduced=1, hosts_survived=0, disks_survived=1), False),
        (RedundancyCounts(reduced=1, hosts_survived=1, disks_survived=1), True),
    ],
)
def test_incomplete_chunks_must_survive_the_stop(cluster, counts, is_ok):
    cluster.beat("file-3", counts)
    assert obstacles(cluster, "file-1") == (set() if is_ok else {("data", False)})


def test_single_copies_full_disks_and_moves_are_obstacles(cluster):
    report = cluster.nodes["file-2"].report
    cluster.send_heartbeat(replace(report, devices=tuple(replace(one, bytes_free=0) for one in report.devices)))
    assert obstacles(cluster, "file-1") == {("data", True)}  # waiting frees no space
    cluster.settle()
    cluster.changes.put_profile("ONEZONE_IA", {"copies": 1})
    cluster.settle()
    assert obstacles(cluster, "file-1") == {("data", True)}
    cluster.writer.submit(SetDeviceState("drain", (6,), DRAINING))
    assert ("data", False) in obstacles(cluster, "file-1")


def test_former_profile_counts_although_no_sweep_has_seen_its_objects(cluster):
    for copies in (1, 3):
        cluster.changes.put_profile("ONEZONE_IA", {"copies": copies})
    for name in ("file-1", "file-2", "file-3"):
        cluster.beat(name, RedundancyCounts())
    assert obstacles(cluster, "file-1") == {("data", True)}
