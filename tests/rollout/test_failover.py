"""Three hosts, deployed like inventories/3-machines.yml, have no single point of failure.

The tests build on each other in their order.
"""

import os
import time
from pathlib import Path

import pytest

from tests.rollout.cluster import (
    VIRTUAL_ADDRESS,
    ask,
    clients,
    everywhere,
    is_any_member_synced,
    wait_until_synced,
    wheelhouse,
)
from tests.rollout.hosts import Host, Run
from tests.rollout.playbooks import Inventory
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(7200)
ENDPOINT = f"http://{VIRTUAL_ADDRESS}"
RECOVERY_SECONDS_MAX = 600


def deploy(run: Run) -> Inventory:
    wheelhouse()
    inventory = Inventory(
        run,
        everywhere(*run.boot(3, disks=1)),
        zapfs_virtual_address=VIRTUAL_ADDRESS,
        zapfs_redundancy=3,
        zapfs_manager_settings={"node_out_after_s": 0},  # a playbook must not depend on this timeout
    )
    inventory.play("site.yml")
    inventory.aws("s3", "mb", "s3://load", endpoint=ENDPOINT)
    return inventory


@pytest.fixture(scope="module")
def cluster(run: Run) -> Inventory:
    return deploy(run)


def holders(hosts: list[Host]) -> list[Host]:
    """The hosts that have the virtual address."""
    return [host for host in hosts if host.ssh(f"ip -oneline address show to {VIRTUAL_ADDRESS}")]


def upload(cluster: Inventory, folder: Path, name: str) -> None:
    """Uploads a new file with aws-cli, and repeats the command until it succeeds."""
    (folder / name).write_bytes(os.urandom(1 << 20))
    command = ("--cli-connect-timeout", "3", "s3", "cp", "--no-progress", str(folder / name), "s3://load/cli/")
    wait_until(lambda: "upload: " in cluster.aws(*command, endpoint=ENDPOINT, check=False), RECOVERY_SECONDS_MAX)


def assert_stored(cluster: Inventory, folder: Path) -> None:
    for file in folder.iterdir():
        copy = cluster.folder / "downloaded"
        cluster.aws("s3", "cp", f"s3://load/cli/{file.name}", str(copy), endpoint=ENDPOINT)
        assert copy.read_bytes() == file.read_bytes()


def wait_until_recovered(hosts: list[Host]) -> None:
    hosts[0].run.wait(hosts)
    for host in hosts:
        wait_until_synced(host)
    wait_until(lambda: ask(hosts[0], "status")["healed"], RECOVERY_SECONDS_MAX, interval_s=3)
    assert len(holders(hosts)) == 1


def test_a_new_cluster_is_encrypted_and_a_second_run_changes_nothing(cluster: Inventory) -> None:
    for host in cluster.run.hosts:
        assert host.ssh("cat /etc/zapfs/*.toml").count('node_tls = "require"') == 2
    [standard] = [each for each in ask(cluster.run.hosts[0], "profiles")["profiles"] if each["in_force"]]
    assert (standard["redundancy"], standard["automatic"]) == ("3 copies", False)
    again = cluster.play("site.yml")
    assert again.changes == []
    assert f"S3: {ENDPOINT}" in again.text


@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        ("systemctl stop haproxy", "systemctl start haproxy"),
        ("systemctl kill --signal=STOP haproxy", "systemctl kill --signal=CONT haproxy"),
    ],
)
def test_the_virtual_address_leaves_a_failed_haproxy(cluster: Inventory, fault: str, repair: str) -> None:
    hosts = cluster.run.hosts
    [holder] = holders(hosts)
    holder.ssh(fault)
    begin = time.time()
    wait_until(lambda: holders(hosts) not in ([], [holder]))
    print(f"{fault}: the address moved after {time.time() - begin:.1f} s")
    cluster.aws("s3", "ls", endpoint=ENDPOINT)
    holder.ssh(repair)
    assert len(holders(hosts)) == 1


def test_s3_is_available_while_each_host_in_turn_is_off(cluster: Inventory, tmp_path: Path) -> None:
    hosts, outages = cluster.run.hosts, {}
    with clients(cluster, ENDPOINT, outage=True) as load:
        for host in hosts:
            upload(cluster, tmp_path, f"before-{host.name}")
            begin = time.time()
            host.kill()
            upload(cluster, tmp_path, f"without-{host.name}")
            print(f"{host.name} is off: aws-cli finished an upload after {time.time() - begin:.1f} s")
            assert_stored(cluster, tmp_path)
            outages[host.name] = begin, time.time()
            host.start()
            wait_until_recovered(hosts)
    print({name: f"write pause {load.write_pause(*times):.1f} s" for name, times in outages.items()})


def test_the_cluster_returns_after_all_hosts_lose_power(cluster: Inventory, tmp_path: Path) -> None:
    hosts = cluster.run.hosts
    with clients(cluster, ENDPOINT, outage=True):
        upload(cluster, tmp_path, "before-all")
        cluster.run.kill(hosts)
        begin = time.time()
        for host in hosts:
            host.start()
        upload(cluster, tmp_path, "after-all")
        print(f"aws-cli finished an upload {time.time() - begin:.0f} s after the hosts were powered on")
        wait_until_recovered(hosts)
    assert_stored(cluster, tmp_path)


def test_the_cluster_secret_is_rotated_without_a_failed_request(cluster: Inventory) -> None:
    old = cluster.secrets["zapfs_cluster_secret"]
    with clients(cluster, ENDPOINT):
        cluster.play("rotate_secret.yml")
    new = cluster.secrets["zapfs_cluster_secret"]
    assert old not in cluster.secrets.values()
    for host in cluster.run.hosts:
        assert host.ssh("cat /etc/zapfs/credentials/cluster_secret*").split() == [new]


def test_a_damaged_member_is_rebuilt(cluster: Inventory) -> None:
    host = cluster.run.hosts[1]
    host.ssh("systemctl stop zapfs-database && truncate --size=1M /var/lib/zapfs-database/mysql/ibdata1")
    with clients(cluster, ENDPOINT):
        cluster.play("replace_member.yml", "-e", f"host={host.name}")
    wait_until_synced(host)
    assert host.ssh("ls /var/lib/zapfs-database/replaced-*/ibdata1")


def test_the_database_is_restored_after_every_member_is_lost(cluster: Inventory, tmp_path: Path) -> None:
    upload(cluster, tmp_path, "backed-up")
    cluster.play("backup.yml")
    for host in cluster.run.hosts:
        host.ssh("systemctl stop zapfs-database && rm -r /var/lib/zapfs-database")
    cluster.play("restore.yml", "-e", f"backup={max((cluster.folder / 'backups').iterdir())}")
    assert_stored(cluster, tmp_path)
    upload(cluster, tmp_path, "after-restore")


def test_the_database_is_restored_from_a_scheduled_backup(cluster: Inventory, tmp_path: Path) -> None:
    first, *_ = hosts = cluster.run.hosts
    upload(cluster, tmp_path, "scheduled")
    # Only the first gateway has a destination, because the hosts share no file system.
    first.ssh("install --directory --owner=zapfs --group=zapfs /var/lib/zapfs/backups")
    (cluster.folder / "host_vars").mkdir(exist_ok=True)
    (cluster.folder / f"host_vars/{first.name}.yml").write_text("zapfs_database_backup_to: /var/lib/zapfs/backups")
    cluster.play("site.yml")
    listing = "ZAPFS_IAM_MASTER_KEY_FILE=/etc/zapfs/credentials/iam_master_key zapfs database backups --json"
    wait_until(
        lambda: '"name"' in first.ssh(f"{listing} --config /etc/zapfs/metadata.toml", check=False),
        RECOVERY_SECONDS_MAX,
        interval_s=5,
    )
    for host in hosts:
        host.ssh("systemctl stop zapfs-database && rm -r /var/lib/zapfs-database")
    cluster.play("restore.yml", "-e", "database_backup=latest")
    assert_stored(cluster, tmp_path)


def test_a_new_host_replaces_a_dead_one(cluster: Inventory, tmp_path: Path) -> None:
    dead, *others = cluster.run.hosts
    with clients(cluster, ENDPOINT, outage=True):
        dead.remove()
        hosts = [*others, *cluster.run.boot(1, disks=1)]
        cluster.write(everywhere(*hosts))
        wait_until(lambda: holders(others))
        upload(cluster, tmp_path, "before-replacement")
        cluster.play("replace.yml", "-e", f"lost={dead.name}")
    wait_until_recovered(hosts)
    assert_stored(cluster, tmp_path)


def test_one_member_continues_without_the_others(cluster: Inventory, tmp_path: Path) -> None:
    survivor, *lost = hosts = cluster.run.hosts
    upload(cluster, tmp_path, "before-loss")
    for host in lost:
        host.ssh("systemctl kill --signal=STOP zapfs-database")
    for host in lost:
        host.ssh("systemctl kill --signal=KILL zapfs-database; systemctl stop zapfs-database")
        host.ssh("rm -r /var/lib/zapfs-database")
    wait_until(lambda: not is_any_member_synced(survivor), RECOVERY_SECONDS_MAX, interval_s=1)
    cluster.play("continue_without.yml", "-e", f"lost={','.join(host.name for host in lost)}")
    upload(cluster, tmp_path, f"only-{survivor.name}")
    cluster.play("site.yml")
    wait_until_recovered(hosts)
    assert_stored(cluster, tmp_path)
