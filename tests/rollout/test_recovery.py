"""A server is backed up and restored as a cluster, and back again. The tests build on each other in their order."""

from pathlib import Path

import pytest

from tests.rollout.cluster import wheelhouse
from tests.rollout.hosts import Run
from tests.rollout.playbooks import Inventory
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(7200)
DESTINATION, SERVER, CLUSTER = (f"http://10.77.0.{number}:8082" for number in (11, 12, 13))
CONTENT = ROOT / "CHANGELOG.md"
DECLARED = '[[bucket]]\nname = "declared"\n[[user]]\nname = "application"\n'


def installation(destination: Inventory, *groups: str) -> Inventory:
    """A fresh host whose inventory has the backup destination, a bucket and a user."""
    run = destination.run
    (run.folder / "state.toml").write_text(DECLARED)
    hosts = run.boot(1, disks=1)
    return Inventory(
        run,
        dict.fromkeys(groups, hosts),
        run.folder / f"inventory-{hosts[0].name}",
        zapfs_backup_to=f"{DESTINATION}/backups",
        zapfs_backup_access_key=destination.secrets["zapfs_root_access_key"],
        zapfs_backup_secret_key=destination.secrets["zapfs_root_secret_key"],
        zapfs_declared_state=str(run.folder / "state.toml"),
    )


@pytest.fixture(scope="module")
def destination(run: Run) -> Inventory:
    wheelhouse()
    inventory = Inventory(run, {"servers": run.boot(1)})
    inventory.play("site.yml")
    inventory.aws("s3", "mb", "s3://backups", endpoint=DESTINATION)
    return inventory


@pytest.fixture(scope="module")
def server(destination: Inventory) -> Inventory:
    inventory = installation(destination, "servers")
    inventory.play("site.yml")
    return inventory


@pytest.fixture(scope="module")
def cluster(destination: Inventory, server: Inventory) -> Inventory:
    inventory = installation(destination, "managers", "file_hosts", "gateways", "database")
    inventory.play("site.yml")
    return inventory


def recovery_file(inventory: Inventory) -> Path:
    [file] = (inventory.folder / "recovery").iterdir()
    return file


def restore(inventory: Inventory, original: Inventory, endpoint: str) -> None:
    played = inventory.play("restore.yml", "-v", "-e", f"recovery_file={recovery_file(original)}")
    assert original.secrets["zapfs_iam_master_key"] not in played.text
    assert inventory.aws("s3", "cp", "s3://declared/kept", "-", endpoint=endpoint) == CONTENT.read_text()


def test_backup_fetches_a_private_recovery_file(server: Inventory) -> None:
    server.aws("s3", "cp", str(CONTENT), "s3://declared/kept", "--sse", endpoint=SERVER)
    played, key = server.play("backup.yml", "-vvv", "--diff"), server.secrets["zapfs_iam_master_key"]
    assert key not in played.text
    assert key in recovery_file(server).read_text()
    assert recovery_file(server).stat().st_mode & 0o777 == 0o600
    assert server.play("backup.yml").changes == ["backup : Run the command to make a backup"]


def test_installation_with_objects_is_not_changed(server: Inventory) -> None:
    refused = server.play("restore.yml", "-e", f"recovery_file={recovery_file(server)} set_aside=true", check=False)
    assert "nothing was restored, because the database of h2 has objects" in refused.text
    assert (refused.code, refused.changes) == (2, [])


def test_new_cluster_with_declared_state_is_restored_and_promoted(server: Inventory, cluster: Inventory) -> None:
    restore(cluster, server, CLUSTER)
    assert "isolated" in cluster.play("backup.yml", check=False).text
    assert "may still be running" in cluster.play("promote.yml", check=False).text
    cluster.play("promote.yml", "-e", "force=true")
    cluster.play("backup.yml")


def test_lost_database_is_restored_in_place(cluster: Inventory) -> None:
    host = cluster.run.hosts[2]
    before = host.ssh("ls /disks/a")
    host.ssh("mariadb --execute 'DROP DATABASE zapfs'")
    restore(cluster, cluster, CLUSTER)
    assert host.ssh("ls /disks/a") == before


def test_empty_server_is_set_aside_and_restored(server: Inventory, cluster: Inventory) -> None:
    host = server.run.hosts[1]
    host.ssh("systemctl stop zapfs-server && find /var/lib/zapfs /disks/a/zapfs -mindepth 1 -delete")
    server.play("site.yml")
    restore(server, cluster, SERVER)
    host.ssh("ls /var/lib/zapfs.set-aside-*/metadata/zapfs.db /disks/a/zapfs.set-aside-*/*")
