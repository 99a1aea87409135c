"""The status claims encryption only when every running node has reported that it requires TLS."""

import pytest

from app.core.health.verdict import joined
from app.core.placement.cluster_map import IN, Device, NodeHealth, NodeReport, Placement
from app.services.cluster.node_encryption import node_tls_conditions, node_tls_status


def status(**modes: str | None) -> dict:
    """Of file hosts a and b, and of gateways. None: the node is down, and last reported `require`."""
    health = {
        node: NodeHealth(
            node, mode is not None, 1, NodeReport(node, "", 1, node_tls="require" if mode is None else mode)
        )
        for node, mode in modes.items()
    }
    devices = {number: Device(number, node * 32, node, 1, IN) for number, node in enumerate("ab")}
    return node_tls_status(Placement(devices=devices), health)


def test_tls_is_enforced_when_all_running_nodes_require_it():
    assert status(a="require", b="require", gateway="require", stopped_gateway=None)["enforced"]


@pytest.mark.parametrize(
    ("reported", "shown"), [("prefer", "prefer"), ("off", "off"), ("", "unknown"), (None, "unknown")]
)
def test_one_file_host_that_may_accept_plaintext_is_named(reported, shown):
    assert status(a="require", b=reported) == {"enforced": False, "nodes": {"a": "require", "b": shown}}


def test_tls_is_not_enforced_without_evidence():
    assert not status(a="require")["enforced"]
    assert not status(a="require", b="require", gateway="prefer")["enforced"]
    assert not node_tls_status(Placement(), {})["enforced"]


def test_only_incompatible_modes_cause_a_warning():
    assert "node_tls is off on gateway" in joined(node_tls_conditions(status(a="require", b="prefer", gateway="off")))
    assert not joined(node_tls_conditions(status(a="prefer", b="off")))
    assert not joined(node_tls_conditions(status(a="prefer", b="require")))
