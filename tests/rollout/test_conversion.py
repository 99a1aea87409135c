"""A cluster of 0.2.0, deployed by its own playbooks, is upgraded and loses its single points of failure under load.

The tests build on each other in their order.
"""

import pytest

from tests.chaos.upgrade.releases import COMMITS
from tests.rollout.cluster import VIRTUAL_ADDRESS, ask, clients, deploy_release, everywhere, wait_until_synced
from tests.rollout.hosts import Host, Run
from tests.rollout.playbooks import Inventory

pytestmark = pytest.mark.timeout(7200)
ENDPOINT = "http://10.77.0.11"


def with_single_database(*hosts: Host) -> dict[str, list[Host]]:
    return everywhere(*hosts) | {"database": [hosts[0]], "balancers": [hosts[0]]}


@pytest.fixture(scope="module")
def cluster(run: Run) -> Inventory:
    inventory = Inventory(run, with_single_database(*run.boot(3, disks=1)))
    deploy_release(inventory, COMMITS["0.2.0"])
    return inventory


def assert_refused(cluster: Inventory, playbook: str, words: str) -> None:
    played = cluster.play(playbook, check=False)
    assert played.code != 0
    assert words in played.text
    assert set(played.changed.values()) == {0}


def test_a_larger_database_group_converts_nothing(cluster: Inventory) -> None:
    hosts = cluster.run.hosts
    cluster.write(with_single_database(*hosts) | {"database": hosts})
    assert_refused(cluster, "site.yml", "run convert_database.yml")
    assert_refused(cluster, "upgrade.yml", "run convert_database.yml")
    assert_refused(cluster, "convert_database.yml", "must run ZapFS 0.3.0 or later")


def test_the_upgrade_keeps_the_single_database_and_fails_no_request(cluster: Inventory) -> None:
    hosts = cluster.run.hosts
    cluster.write(with_single_database(*hosts))
    with clients(cluster, ENDPOINT):
        cluster.play("upgrade.yml")
    assert "0.2.0" not in ask(hosts[0], "status")["releases"].values()
    assert hosts[0].ssh("systemctl is-active mariadb").strip() == "active"


def test_the_conversion_keeps_every_acknowledged_object(cluster: Inventory) -> None:
    hosts = cluster.run.hosts
    cluster.write(with_single_database(*hosts) | {"database": hosts})
    with clients(cluster, ENDPOINT, outage=True):
        cluster.play("convert_database.yml")
    assert len(list(cluster.folder.glob("backups/*/database.sql.gz"))) == 1
    for host in hosts:
        wait_until_synced(host)
        assert host.ssh("systemctl is-enabled mariadb zapfs-database", check=False).split() == ["masked", "enabled"]
        assert "node_tls" not in host.ssh("cat /etc/zapfs/*.toml")


def test_node_tls_and_a_virtual_address_are_added_without_a_failed_request(cluster: Inventory) -> None:
    hosts = cluster.run.hosts
    cluster.variables |= {"zapfs_node_tls": True, "zapfs_virtual_address": VIRTUAL_ADDRESS}
    cluster.write(everywhere(*hosts))
    with clients(cluster, ENDPOINT):
        cluster.play("site.yml")
    for host in hosts:
        assert host.ssh("cat /etc/zapfs/*.toml").count('node_tls = "require"') == 2
    assert "load" in cluster.aws("s3", "ls", endpoint=f"http://{VIRTUAL_ADDRESS}")
    assert cluster.play("site.yml").changes == []
