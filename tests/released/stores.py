"""The archives of the releases, and the ways to start today's ZapFS on them."""

import json
import shutil
import signal
import tarfile
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from app.cli.serve.local_database import database_command
from app.cli.serve.role_processes import ClusterProcess
from tests.chaos.upgrade.releases import LATEST
from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import zapfs
from tests.support.cluster.local_cluster import running
from tests.support.cluster.node_machines import NodeMachine, node_machines
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

METRICS_TOKEN = "a-token-for-the-scraper-0123456789"
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/data.tar.xz"))
_CLUSTER_SHAPE = ("--managers", "1", "--hosts", "3", "--devices", "1", "--gateways", "1")
_OLDEST_OF_THEIR_KIND = ("87e6b5d-disks", "2162e517-backup", "2162e517-cluster")


class Stored(NamedTuple):
    """An archive of a release, and the way to open it."""

    release: Path
    archive: str
    # "standby", "checkpoint": the database is lost, and is recovered from there. "same-boot": the machine has not
    # restarted since the processes were killed. "server", "node": a cluster's backup is restored into a single server,
    # or into a new machine of `zapfs node`.
    variant: str = ""

    @property
    def is_cluster(self) -> bool:
        return self.archive.startswith(("cluster", "nodes")) and self.variant != "server"

    def expected(self) -> dict[str, Any]:
        if (self.release / f"{self.archive}-expected.json").exists():
            return recorded(self.release, f"{self.archive}-expected.json")
        return recorded(self.release, "expected.json") | recorded(self.release, "users.json")

    def name(self) -> str:
        return "-".join(filter(None, (self.release.name, self.archive, self.variant)))


class Endpoints(NamedTuple):
    """The two admin APIs of a cluster. A single server is both. `machines`: of `zapfs node`."""

    gateway: Server
    manager: Server
    machines: Sequence[NodeMachine] = ()


def recorded(release: Path, name: str) -> Any:
    return json.loads((release / name).read_text())


def all_stored() -> Iterator[Stored]:
    for release in RELEASES:
        archives = sorted(path.name.removesuffix(".tar.xz") for path in release.glob("*.tar.xz"))
        yield from (Stored(release, archive) for archive in archives if archive != "failover")  # see test_sites.py
        if "disks" in archives:
            yield Stored(release, "disks", "standby")
        if "backup" in archives:  # checkpoints and backups came in the same release
            yield from (Stored(release, archive, "checkpoint") for archive in ("data", "disks"))
        if release.name == "da679f99":  # later releases record no boot ID in an open device
            yield Stored(release, "killed", "same-boot")
        yield from (Stored(release, archive, "server") for archive in archives if archive.endswith("-backup"))
        if "shared" in Stored(release, "nodes-backup").expected():
            yield Stored(release, "nodes-backup", "node")


def gate_marks(stored: Stored) -> list[pytest.MarkDecorator]:
    """The gate opens the latest release, and the first archive of disks, of a backup and of a cluster. `make test`
    opens the single disk of every release."""
    if stored.release.name == LATEST:
        is_in_gate = stored != Stored(stored.release, "nodes-backup")  # the gate restores it into a node
    else:
        is_in_gate = stored.name() in _OLDEST_OF_THEIR_KIND
    return [] if is_in_gate else [pytest.mark.outside_gate]


def unpack(archive: Path, root: Path) -> None:
    """Unpack with links intact: each disk's index/lock.mdb is an absolute link, which the start has to replace."""
    with tarfile.open(archive) as files:
        files.extractall(root, **({"filter": "tar"} if hasattr(tarfile, "tar_filter") else {}))


def backup_keys(directory: Path) -> tuple[str, Path]:
    """The option that gives a command the keys of an unpacked backup. Recovery files exist since 0.4.0."""
    if (directory / "recovery.toml").exists():
        return "--recovery-file", directory / "recovery.toml"
    return "--master-key-file", directory / "master.key"


def root_credentials(directory: Path, name: str = "recovery.toml") -> Credentials:
    """Those in the recovery file of an unpacked backup, or in another file of settings."""
    file = tomllib.loads((directory / name).read_text())
    return Credentials(file["root_access_key"], file["root_secret_key"])


@contextmanager
def serving(stored: Stored, root: Path) -> Iterator[Endpoints]:
    """Unpack the archive into `root`, restore it if necessary, and serve it."""
    unpack(stored.release / f"{stored.archive}.tar.xz", root)
    if stored.is_cluster:
        restored = _restored_node if stored.variant == "node" else _restored_cluster
        with {"cluster": _cluster, "nodes": _nodes}.get(stored.archive, restored)(stored, root) as endpoints:
            yield endpoints
    else:
        with prepare_server(stored, root) as server:
            yield Endpoints(server, server)
            server.stop()


def prepare_server(stored: Stored, root: Path) -> Server:
    """The server of an unpacked archive. It is not started yet."""
    if stored.archive == "sites":
        return site_server(root, "a")
    disks = sorted(root.glob("*/disk?"))
    environment = {"ZAPFS_METRICS_TOKEN": METRICS_TOKEN}
    if disks:
        environment["ZAPFS_DEVICES"] = ",".join(map(str, disks))
    server = Server((disks[0].parent if disks else root) / "data", workers=1, dev=True, environment=environment)
    if stored.variant in ("standby", "checkpoint"):
        shutil.rmtree(server.data_dir if disks else server.data_dir / "metadata")
    if stored.variant == "checkpoint":
        for disk in disks:
            shutil.rmtree(disk / "server")
        assert "objects whose data is gone: 0" in zapfs(server, "checkpoint", "restore").stdout
    if stored.variant == "same-boot":
        for disk in disks:
            _set_current_boot(disk / "state", stored.expected()["boot_id"])
    if stored.variant == "server":
        server = replace(server, dev=False, credentials=root_credentials(root / stored.archive))
    if stored.archive.endswith("backup"):
        zapfs(server, "backup", "restore", root / stored.archive / "destination", *backup_keys(root / stored.archive))
    return server


def site_server(root: Path, name: str) -> Server:
    """One of two unpacked sites. It keeps its ports, because the other site has stored them."""
    directory = root / "sites" / name
    settings = tomllib.loads((directory / "server.toml").read_text())
    environment = {"ZAPFS_METRICS_TOKEN": METRICS_TOKEN}
    if disks := sorted(directory.glob("disk?")):
        environment["ZAPFS_DEVICES"] = ",".join(map(str, disks))
    return Server(
        directory / "data",
        workers=1,
        credentials=root_credentials(directory, "server.toml"),
        arguments=["--config", str(directory / "server.toml")],
        environment=environment,
        s3_port=int(settings["s3_bind"].rpartition(":")[2]),
        admin_port=int(settings["admin_bind"].rpartition(":")[2]),
        keeps_ports=True,
    )


def _set_current_boot(state: Path, recorded_boot: str) -> None:
    text = state.read_text()
    assert recorded_boot in text
    state.write_text(text.replace(recorded_boot, Path("/proc/sys/kernel/random/boot_id").read_text().strip()))


@contextmanager
def _restored_cluster(stored: Stored, root: Path) -> Iterator[Endpoints]:
    """A new cluster with other secrets, after the restore of a cluster's backup."""
    backup = root / stored.archive
    with cluster_at(root / "cluster") as cluster:
        cluster.run("backup", "restore", backup / "destination", *backup_keys(backup))
        cluster.await_gateways()
        yield _endpoints(root, recorded(root / "cluster", "cluster.json")["ports"], root_credentials(backup))


def _endpoints(root: Path, ports: dict[str, int], keys: Credentials) -> Endpoints:
    gateway = Server(root, credentials=keys, s3_port=ports["gateway-1.s3_bind"], admin_port=ports["gateway-1.ops_bind"])
    return Endpoints(gateway, replace(gateway, admin_port=ports["manager-1.admin_bind"]))


@contextmanager
def _cluster(_: Stored, root: Path) -> Iterator[Endpoints]:
    """The ports are those of the archive, because the managers' log contains them."""
    plan = recorded(root / "cluster", "cluster.json")
    _restore_database(root, plan)
    with running(root / "cluster", shape=_CLUSTER_SHAPE):
        yield _endpoints(root, plan["ports"], Credentials(plan["access_key"], plan["secret_key"]))


@contextmanager
def _nodes(stored: Stored, root: Path) -> Iterator[Endpoints]:
    """The machines of `zapfs node` keep their addresses and the standard ports, but have moved to other directories."""
    with node_machines(root) as create:
        machines = []
        for each in stored.expected()["machines"]:
            machine = create(each["name"], int(each["address"].rpartition(".")[2]))
            shutil.rmtree(machine.root)
            (root / "nodes" / machine.name).rename(machine.root)
            machine.config.write_text(f'{machine.config.read_text()}\ndevices = ["{machine.device}"]\n')
            machine.boot()
            machines.append(machine)
        for machine in machines:
            machine.wait_ready()
        first = machines[0]
        first.wait_highly_available(*(machine.name for machine in machines))
        yield _node_endpoints(root, machines, root_credentials(first.root, first.config.name))


@contextmanager
def _restored_node(stored: Stored, root: Path) -> Iterator[Endpoints]:
    """A new cluster of one machine, after the restore of a cluster's backup. Its output is in `restore.txt`."""
    backup = root / stored.archive
    with node_machines(root) as create:
        machine = create("new", 11)
        machine.enrol("node", "init")
        machine.wait_ready()
        words = "backup", "restore", backup / "destination", *backup_keys(backup)
        (root / "restore.txt").write_text(machine.output(*map(str, words)))
        yield _node_endpoints(root, [machine], root_credentials(backup))


def _node_endpoints(root: Path, machines: Sequence[NodeMachine], keys: Credentials) -> Endpoints:
    gateway = Server(root, credentials=keys, host=machines[0].address, s3_port=8082, admin_port=8085)
    return Endpoints(gateway, replace(gateway, admin_port=8060), machines)


def _restore_database(root: Path, plan: dict[str, Any]) -> None:
    """The archive has a backup in place of MariaDB's files."""
    port, password = plan["ports"]["database"], plan["database_password"]
    command = database_command(root / "cluster/mariadb", port, password)
    database = ClusterProcess("mariadb", command, root / "mariadb.log")
    settings = {
        "ZAPFS_METADATA_URL": f"mysql://zapfs:{password}@127.0.0.1:{port}/zapfs",
        "ZAPFS_IAM_MASTER_KEY": plan["iam_master_key"],
    }
    database.start()
    try:
        wait_until(lambda: "ready for connections" in database.log.read_text(), describe=database.last_line)
        operator = Server(root / "restore", dev=True, environment=settings)
        zapfs(operator, "database", "restore", "--from", root / "database-backup")
    finally:
        database.signal(signal.SIGTERM)
        assert database.wait(60)
