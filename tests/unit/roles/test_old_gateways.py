"""When a gateway shuts out those of earlier releases, which begins the majority rule of the database for good."""

from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from roles.node import gateway_heartbeat
from roles.node.gateway_heartbeat import GatewayHeartbeat


@pytest.mark.parametrize(("admits", "is_ready", "is_finalized"), list(product((False, True), repeat=3)))
def test_only_a_ready_gateway_of_a_finalized_cluster_shuts_them_out(monkeypatch, admits, is_ready, is_finalized):
    monkeypatch.setattr(gateway_heartbeat.stores, "shut_out_old_gateways", shut_out := Mock())
    cluster = SimpleNamespace(state=lambda: SimpleNamespace(is_finalized=is_finalized))
    gateway = Mock(_admits_old_gateways=admits, is_ready=is_ready, _cluster=cluster)
    for _ in range(2):
        GatewayHeartbeat._shut_out_old_gateways(gateway)
    assert shut_out.call_count == (admits and is_ready and is_finalized)
