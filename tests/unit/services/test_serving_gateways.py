"""A gateway distinguishes its own heartbeat from that of a gateway whose settings it has copied."""

import pytest

from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.services.cluster.serving_gateways import ServingGateways


@pytest.mark.parametrize(("database", "serving"), [("", ()), ("db/zapfs2", ()), ("db/zapfs", ("one",))])
def test_gateway_of_the_same_name_counts_if_it_serves_another_database(database, serving):
    report = NodeReport("one", "metadata", 0, 0, "address", database=database)
    gateways = ServingGateways("one", "db/zapfs2", lambda: {"one": NodeHealth("one", True, 0, report)}, float)
    assert gateways.observe().serving == serving
