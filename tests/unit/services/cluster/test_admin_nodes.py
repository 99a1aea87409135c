"""A gateway that is down stays known, so that views can name it."""

import pytest

from app.core.limits import GATEWAY_GONE_SECONDS
from app.core.placement.cluster_map import NodeHealth, NodeRelease, NodeReport
from app.services.cluster.admin_nodes import KnownGateways


def gateway(name: str, formats: int = 8, unready: str = "") -> dict[str, NodeHealth]:
    report = NodeReport(name, "metadata", 0, admin_url=f"http://{name}:8085", unready=unready)
    return {name: NodeHealth(name, True, 1, report, NodeRelease("", formats))}


def test_gateway_unknown_to_a_new_leader_is_remembered_across_a_restart_for_a_day():
    saved = KnownGateways(lambda: gateway("a") | gateway("b"), lambda: 1_000, b"").document()
    clock = [2_000]
    known = KnownGateways(lambda: gateway("b"), lambda: clock[0], saved)
    assert [(node.node_id, node.is_up) for node in known.nodes()] == [("b", True), ("a", False)]
    document = known.document()
    clock[0] += GATEWAY_GONE_SECONDS * 1000
    assert known.document() == document
    clock[0] += 1
    assert [node.node_id for node in known.nodes()] == ["b"]


def test_ready_gateways_of_this_release_come_first():
    health = gateway("a", unready="no database") | gateway("b", formats=7) | gateway("c")
    nodes = KnownGateways(lambda: health, lambda: 1_000, b"").nodes()
    assert [(node.node_id, node.is_older) for node in nodes] == [("c", False), ("b", True), ("a", False)]


@pytest.mark.parametrize("saved", [b"{", b"[]", b'{"a": [1]}', b'{"a": ["", "", false, "x"]}'])
def test_damaged_list_is_rejected(saved):
    with pytest.raises(ValueError, match=r".+"):
        KnownGateways(dict, lambda: 0, saved)
