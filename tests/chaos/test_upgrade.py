"""A small cluster of the latest release, upgraded under load. test_rollback.py upgrades a server. `make qualify`
upgrades servers and whole clusters of every release, with `python -m tests.chaos.upgrade`.
"""

import pytest

from app.cli.serve.local_cluster import ClusterSize
from tests.chaos.upgrade import releases
from tests.chaos.upgrade.rolling import Plan, upgrade

pytestmark = pytest.mark.timeout(600)


@pytest.mark.cluster
def test_a_cluster_of_the_latest_release_is_upgraded_under_load(tmp_path):
    latest_release = releases.unpack(releases.LATEST, tmp_path / "release")
    plan = Plan(ClusterSize(managers=1, gateways=2, hosts=1, devices=1), True, ("manager-1", "gateway-1"), clients=2)
    assert upgrade(tmp_path / "cluster", plan, latest_release, print).faults() == []
