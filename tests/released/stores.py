"""The archives of the releases, and the ways to start today's ZapFS on them."""

import json
import shutil
import signal
import tarfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from app.cli.serve.local_database import database_command
from app.cli.serve.role_processes import ClusterProcess
from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import zapfs
from tests.support.cluster.local_cluster import running
from tests.support.cluster.node_machines import node_machines
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

METRICS_TOKEN = "a-token-for-the-scraper-0123456789"
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/data.tar.xz"))
_CLUSTER_SHAPE = ("--managers", "1", "--hosts", "3", "--devices", "1", "--gateways", "1")


class Stored(NamedTuple):
    """An archive of a release, and the way to open it."""

    release: Path
    archive: str
    # "standby", "checkpoint": the database is lost, and is recovered from there. "same-boot": the machine has not
    # restarted since the processes were killed. "server": a cluster's backup is restored into a single server.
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
    """The two admin APIs of a cluster. A single server is both."""

    gateway: Server
    manager: Server


def recorded(release: Path, name: str) -> Any:
    return json.loads((release / name).read_text())


def all_stored() -> Iterator[Stored]:
    for release in RELEASES:
        archives = sorted(path.name.removesuffix(".tar.xz") for path in release.glob("*.tar.xz"))
        yield from (Stored(release, archive) for archive in archives)
        if "disks" in archives:
            yield Stored(release, "disks", "standby")
        if "backup" in archives:  # checkpoints and backups came in the same release
            yield from (Stored(release, archive, "checkpoint") for archive in ("data", "disks"))
        if release.name == "da679f99":  # later releases record no boot ID in an open device
            yield Stored(release, "killed", "same-boot")
        yield from (Stored(release, archive, "server") for archive in archives if archive.endswith("-backup"))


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
        with {"cluster": _cluster, "nodes": _nodes}.get(stored.archive, _restored_cluster)(stored, root) as endpoints:
            yield endpoints
    else:
        with prepare_server(stored, root) as server:
            yield Endpoints(server, server)
            server.stop()


def prepare_server(stored: Stored, root: Path) -> Server:
    """The server of an unpacked archive. It is not started yet."""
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
        keys = root_credentials(first.root, first.config.name)
        gateway = Server(root, credentials=keys, host=first.address, s3_port=8082, admin_port=8085)
        yield Endpoints(gateway, replace(gateway, admin_port=8060))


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
