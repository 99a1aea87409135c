"""A single machine and a small cluster of the latest release, upgraded under load. `make qualify` upgrades whole
clusters of every release, with `python -m tests.chaos.upgrade`.
"""

import pytest

from app.cli.serve.local_cluster import ClusterSize
from tests.chaos.upgrade import releases, single
from tests.chaos.upgrade.rolling import Plan, upgrade

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def latest_release(tmp_path_factory):
    return releases.unpack(releases.LATEST, tmp_path_factory.mktemp("release"))


def test_a_single_machine_of_the_latest_release_is_upgraded_under_load(latest_release, tmp_path):
    assert single.upgrade(tmp_path / "single", 0, latest_release, print).faults() == []


@pytest.mark.cluster
def test_a_cluster_of_the_latest_release_is_upgraded_under_load(latest_release, tmp_path):
    plan = Plan(ClusterSize(managers=1, gateways=2, hosts=1, devices=1), True, ("manager-1", "gateway-1"), clients=2)
    assert upgrade(tmp_path / "cluster", plan, latest_release, print).faults() == []
