"""New formats are written when every node reads them, and not a moment earlier."""

from dataclasses import replace

import pytest

from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import FoundCluster, PutManagerAddress, RegisterNode
from app.core.cluster.state import FORMATS, ROLLBACK_FORMATS
from app.core.limits import FORMATS_SETTLE_SECONDS, HEARTBEAT_SECONDS, HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import FIRST_RELEASE, NodeHealth, NodeRelease, NodeReport
from app.services.cluster.rollout import Rollout, describe_mixed

NEW = NodeRelease("0.2.0", FORMATS)


class UpgradingCluster:
    """A manager, a file host and a gateway, and what is known of them. It is also the commands' submitter."""

    def __init__(self) -> None:
        self.clock = 0.0
        self.managers = {"manager-1": NEW}
        self.nodes = {}
        self.asked_s = []
        self.known, _ = apply(ClusterState(), FoundCluster("a", "ab" * 16, 16))
        self.known, _ = apply(self.known, RegisterNode("b", "file-1", "10.0.0.1:1", "r1", {"f" * 32: 2**40}, 1))
        self.hear("file-1", NEW)
        self.hear("gateway-1", NEW)
        self.rollout = Rollout(self, self, self, self, lambda: self.clock)

    def hear(self, node_id, release, up=True):
        self.nodes[node_id] = NodeHealth(node_id, up, 1, NodeReport(node_id, "", 1), release)

    def state(self):
        return self.known

    def health(self):
        return self.nodes

    def manager_releases(self):
        self.asked_s.append(self.clock)
        return self.managers

    def submit(self, make):
        self.known, _ = apply(self.known, make("c"))

    def pass_time(self, leads=True):
        """Steps over a time in which every node that is up was heard; the formats then."""
        for _ in range(2):
            self.rollout.step(leads)
            self.clock += FORMATS_SETTLE_SECONDS
        return self.known.written_formats


@pytest.fixture
def env():
    return UpgradingCluster()


def test_the_leader_raises_the_formats_after_a_time_in_which_all_nodes_were_new(env):
    env.rollout.step(True)
    assert env.known.written_formats == 0
    assert env.pass_time(leads=False) == 0
    assert env.pass_time() == ROLLBACK_FORMATS


@pytest.mark.parametrize("old", ["manager-1", "file-1", "gateway-1"])
def test_one_old_node_is_waited_for(env, old):
    if old == "manager-1":
        env.managers = {old: FIRST_RELEASE}
    else:
        env.hear(old, FIRST_RELEASE)
    assert env.pass_time() == 0


def test_rollout_waits_for_unreachable_managers_and_file_hosts_but_not_gateways(env):
    env.hear("gateway-1", FIRST_RELEASE, up=False)
    env.managers["manager-2"] = None
    assert env.pass_time() == 0
    env.managers["manager-2"] = NEW
    host = env.nodes.pop("file-1")
    assert env.pass_time() == 0
    env.nodes["file-1"] = replace(host, up=False)
    assert env.pass_time() == ROLLBACK_FORMATS


def settled(env):
    env.known, _ = apply(env.known, PutManagerAddress("d", "manager-1", "10.0.0.1:2"))
    assert env.pass_time() == ROLLBACK_FORMATS
    env.rollout.step(True)
    env.asked_s.clear()


def run_for(env, seconds):
    for _ in range(int(seconds / HEARTBEAT_SECONDS)):
        env.clock += HEARTBEAT_SECONDS
        env.rollout.step(True)


def test_a_settled_cluster_asks_its_managers_rarely_but_shows_a_failure_as_soon_as_that_of_any_node(env):
    settled(env)
    run_for(env, 40)
    assert len(env.asked_s) == 5
    env.managers = {"manager-1": None}
    run_for(env, HEARTBEAT_SECONDS_MAX)
    assert env.rollout.managers() == {"manager-1": None}
    env.managers = {"manager-1": NEW}
    run_for(env, HEARTBEAT_SECONDS)
    assert env.rollout.managers() == {"manager-1": NEW}


@pytest.mark.parametrize("change", ["a node is down", "a manager is added"])
def test_the_managers_are_asked_in_every_step_while_the_cluster_changes(env, change):
    settled(env)
    if change == "a node is down":
        env.hear("file-1", NEW, up=False)
    else:
        env.known, _ = apply(env.known, PutManagerAddress("e", "manager-2", "10.0.0.2:2"))
    run_for(env, 3 * HEARTBEAT_SECONDS)
    assert len(env.asked_s) == 3


def test_a_single_machine_writes_the_newest_formats_at_once():
    assert ClusterState().written_formats == ROLLBACK_FORMATS


def test_a_mixed_cluster_is_described_by_the_nodes_that_differ():
    assert describe_mixed({"a": NEW, "b": NEW, "c": None}) == ""
    assert describe_mixed({"a": NEW, "b": FIRST_RELEASE, "c": NEW}) == (
        "nodes run different releases: 0.2.0 on 2, 0.1.0 on b"
    )
