"""A rolling restart waits until the previous machine has caught up."""

from dataclasses import replace

import pytest

from app.core.placement.cluster_map import HealingProgress, RedundancyCounts
from app.core.placement.dependence import Dependence
from app.services.cluster.catch_up import RESTART_WAIT_SECONDS_MAX, SETTLE_SECONDS, RestartWait
from app.services.cluster.recent_health import RecentHealth
from tests.support.cluster.simulated_machines import SimulatedCluster

FULL = RedundancyCounts(full=5, dependence=Dependence())
MISSED = RedundancyCounts(reduced=5, hosts_survived=1, disks_survived=1, dependence=Dependence((), 1, 0))
WAITING = "waiting at most 10 minutes for a to catch up: "


@pytest.fixture
def cluster():
    """Machine a has just restarted."""
    cluster = SimulatedCluster().grow()
    cluster.fragments, cluster.counts = 5, FULL
    cluster.coordinator.restart("abc", allow_downtime=False)
    cluster.run(3)
    return cluster


def restarts_after(cluster, seconds, *, repairs=True):
    for _ in range(seconds // 5):
        cluster.clock_ms += 5_000
        cluster.work = (HealingProgress("repair", cluster.clock_ms * repairs, 5),)
        cluster.run(1)
    return [machine.restarts for machine in cluster.machines.values()]


def test_next_machine_restarts_once_the_missed_writes_are_repaired(cluster):
    cluster.counts = MISSED
    assert restarts_after(cluster, 120) == [1, 0, 0]
    assert cluster.roster.waiting_for == WAITING + "objects of STANDARD are still being repaired"
    cluster.counts = FULL
    assert restarts_after(cluster, 15) == [1, 1, 0]
    assert restarts_after(cluster, 60) == [1, 1, 1]
    assert (cluster.roster.restarts.queue, cluster.logged) == ((), [])


@pytest.mark.parametrize("dependence", [None, MISSED.dependence])
def test_writes_that_may_be_too_young_to_count_are_waited_for(cluster, dependence):
    cluster.counts = replace(FULL, dependence=dependence)
    assert restarts_after(cluster, SETTLE_SECONDS - 5) == [1, 0, 0]
    assert cluster.roster.waiting_for == WAITING + "the most recent writes have not been compared yet"
    assert restarts_after(cluster, 15) == [1, 1, 0]


def test_wait_has_a_limit_and_says_when_it_gives_up(cluster):
    cluster.counts = MISSED
    assert restarts_after(cluster, RESTART_WAIT_SECONDS_MAX + 5) == [1, 0, 0]
    assert cluster.roster.waiting_for.startswith("a has not caught up in 10 minutes, so the restarts continue")
    assert cluster.logged == [cluster.roster.waiting_for]
    assert restarts_after(cluster, 15) == [1, 1, 0]


def test_repair_that_makes_no_progress_is_not_waited_for(cluster):
    cluster.counts = MISSED
    assert restarts_after(cluster, 60, repairs=False) == [1, 1, 0]


@pytest.mark.parametrize("cause", ["full", "paused"])
def test_repair_that_cannot_begin_is_not_waited_for(cluster, cause):
    cluster.counts = MISSED
    cluster.heartbeats()
    wait = RestartWait("file-a", lambda: cluster.clock_ms / 1000)
    cluster.clock_ms += 10_000
    assert wait.obstacle(cluster.placement, cluster.nodes)
    node = cluster.nodes["file-a"]
    if cause == "full":
        devices = tuple(replace(device, bytes_free=0) for device in node.report.devices)
        cluster.nodes["file-a"] = replace(node, report=replace(node.report, devices=devices))
    else:
        cluster.changes.heal("repair", {"paused": True})
    assert not wait.obstacle(cluster.placement, cluster.nodes)


def test_hosts_that_a_new_leader_has_not_heard_yet_do_not_count_as_down_at_once(cluster):
    recent, before = RecentHealth(cluster.health, lambda: cluster.clock_ms / 1000), cluster.nodes
    assert recent.health() == before
    cluster.nodes = {"file-a": replace(before["file-a"], up=False)}
    assert recent.health() == before | cluster.nodes
    cluster.clock_ms += 11_000
    assert recent.health() == cluster.nodes
