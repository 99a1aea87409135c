"""Day two of a cluster, while clients write and read: upgrades, a dead host, lost data.

The tests build on each other in their order: each finds the cluster that the ones before it left.
"""

import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.rollout.cluster import ask, clients, wheelhouse
from tests.rollout.hosts import Host, Run, call
from tests.rollout.playbooks import Inventory
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(7200)
ENDPOINT = "http://10.77.0.11"


def make_release(folder: Path, version: str, more: str = "") -> Path:
    """A wheelhouse with this tree as another version. `more` is added to the program of managers."""
    tree, wheelhouse = folder / version, folder / f"wheelhouse-{version}"
    for name in ("app", "roles", "migrations", "deploy", "docs"):
        shutil.copytree(ROOT / name, tree / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("wsgi.py", "gunicorn.conf.py", "requirements.txt", "README.md", "CHANGELOG.md", "LICENSE"):
        shutil.copy(ROOT / name, tree)
    project = re.sub(r'^version = ".*"', f'version = "{version}"', (ROOT / "pyproject.toml").read_text(), flags=re.M)
    (tree / "pyproject.toml").write_text(project)
    with (tree / "app/cli/serve/cluster_manager.py").open("a") as program:
        program.write(more)
    shutil.copytree(ROOT / "build/wheelhouse", wheelhouse, ignore=shutil.ignore_patterns("zapfs-*"))
    call(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", wheelhouse, tree)
    return wheelhouse


def groups(*hosts: Host) -> Mapping[str, list[Host]]:
    """Every part on each host, and database and balancer on the first."""
    first = list(hosts[:1])
    everywhere = {group: list(hosts) for group in ("managers", "file_hosts", "gateways")}
    return everywhere | {"database": first, "balancers": first}


@pytest.fixture(scope="module")
def cluster(run: Run) -> Inventory:
    wheelhouse()
    inventory = Inventory(run, groups(*run.boot(3, disks=1)))
    inventory.play("site.yml")
    return inventory


def test_an_upgrade_fails_no_request(cluster: Inventory, tmp_path: Path) -> None:
    release = make_release(tmp_path, "90.1")
    cluster.variables["zapfs_wheelhouse"] = str(release)
    cluster.write(groups(*cluster.run.hosts))
    with clients(cluster, ENDPOINT):
        cluster.play("upgrade.yml")
    assert set(ask(cluster.run.hosts[0], "status")["releases"].values()) == {"90.1"}
    assert cluster.play("upgrade.yml").changes == []


def test_release_that_fails_to_start_is_rolled_back(cluster: Inventory, tmp_path: Path) -> None:
    broken = "\n\ndef run(settings: Settings) -> int:\n    raise SystemExit('it cannot start')\n"
    release = make_release(tmp_path, "90.2", broken)
    with clients(cluster, ENDPOINT):
        played = cluster.play("upgrade.yml", "-e", f"zapfs_wheelhouse={release}", check=False)
    assert played.code != 0
    assert re.search(
        r"h1: zapfs-manager does not start with 90\.2-\w+: it cannot start. It was rolled back to 90\.1-", played.text
    )
    for host in cluster.run.hosts:
        assert "/90.1-" in host.ssh("readlink /opt/zapfs/.venv")
    assert set(ask(cluster.run.hosts[0], "status")["releases"].values()) == {"90.1"}


def test_a_new_host_takes_the_place_of_a_dead_one(cluster: Inventory) -> None:
    first, second, dead = cluster.run.hosts
    dead.kill()
    [new] = cluster.run.boot(1, disks=1)
    cluster.write(groups(first, second, new))
    with clients(cluster, ENDPOINT):
        cluster.play("replace.yml", "-e", f"lost={dead.name}")
    managers, status = ask(first, "manager list")["managers"], ask(first, "status")
    assert sorted(manager["node_id"] for manager in managers) == ["manager-h1", "manager-h2", "manager-h4"]
    assert sorted({device["node_id"] for device in ask(first, "devices")["devices"]}) == [
        "file-h1",
        "file-h2",
        "file-h4",
    ]
    assert status["healed"]


def test_a_host_that_is_added_gets_its_share(cluster: Inventory) -> None:
    managers = [host for host in cluster.run.hosts if host.name != "h3"]
    [new] = cluster.run.boot(1, disks=1)
    cluster.write(groups(*managers) | {group: [*managers, new] for group in ("file_hosts", "gateways")})
    with clients(cluster, ENDPOINT):
        cluster.play("add.yml")
    [device] = [each for each in ask(managers[0], "devices")["devices"] if each["node_id"] == f"file-{new.name}"]
    assert (device["state"], device["fragments"] > 0) == ("in", True)
    assert ask(managers[0], "status")["healed"]
    new.ssh("curl --silent --fail http://$(hostname -I | tr -d ' '):8085/ready")


def test_lost_managers_and_a_lost_database_come_back_from_a_backup(cluster: Inventory) -> None:
    managers = [host for host in cluster.run.hosts if host.name not in ("h3", "h5")]
    cluster.aws("s3", "cp", str(ROOT / "README.md"), "s3://load/kept", endpoint=ENDPOINT)
    cluster.play("backup.yml")
    [folder] = (cluster.folder / "backups").iterdir()
    for host in managers:
        host.ssh("systemctl stop zapfs-manager && rm -r /var/lib/zapfs/manager /var/lib/zapfs/raft")
    managers[0].ssh("mariadb --execute 'DROP DATABASE zapfs'")
    cluster.play("restore.yml", "-e", f"backup={folder}")
    assert cluster.aws("s3", "cp", "s3://load/kept", "-", endpoint=ENDPOINT) == (ROOT / "README.md").read_text()
