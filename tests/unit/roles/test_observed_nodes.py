"""The heartbeats that the status of a manager uses."""

from typing import Any
from unittest.mock import Mock

from app.core.placement.cluster_map import IN, OUT, NodeHealth
from roles.control.observed_nodes import ObservedNodes
from tests.support.storage.healing import calm_world


def test_host_that_is_marked_in_is_not_judged_by_heartbeats_from_before():
    world = calm_world()
    world.set_state(OUT, 1)
    cluster: Any = Mock(state=lambda: world.state)

    def leader_reports(*, is_up: bool) -> None:
        health = {"node-1": NodeHealth("node-1", is_up, 0)}
        cluster.fetch_health.side_effect = lambda: cluster.health.configure_mock(return_value=health)

    leader_reports(is_up=False)
    nodes = ObservedNodes(cluster)
    nodes.refresh()
    leader_reports(is_up=True)
    assert not nodes.health()["node-1"].up
    world.set_state(IN, 1)
    assert nodes.health()["node-1"].up
    nodes.health()
    assert cluster.fetch_health.call_count == 2
