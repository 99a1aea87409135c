"""An upgrade from the latest release can be undone until it is finalized. The scenarios are in upgrade/rollback."""

import pytest

from tests.chaos.upgrade import releases
from tests.chaos.upgrade.rollback import nodes, server, sites


@pytest.fixture
def old(tmp_path):
    return releases.unpack(releases.LATEST, tmp_path / "release")


@pytest.mark.timeout(1800)
def test_a_server_goes_back_and_forward_until_it_is_finalized(tmp_path, old):
    server.run(tmp_path, old)


@pytest.mark.cluster
@pytest.mark.timeout(3000)
def test_a_node_cluster_goes_back_and_forward_without_a_failed_request(tmp_path, old):
    nodes.run(tmp_path, old, tmp_path / "release")


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first", sites.FIRST_SITES)
def test_two_sites_work_together_whichever_is_upgraded_first(tmp_path, old, first):
    sites.run(tmp_path, old, first)
