"""Starts ZapFS and MinIO in the same layout, checks their redundancy, and takes a disk or host away.

Runs only inside `tests.bench.sandbox`.
"""

import base64
import contextlib
import itertools
import json
import os
import signal
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from app.cli.admin.client import AdminClient, AdminCredentials
from app.cli.serve.local_cluster import (
    ClusterPlan,
    ClusterSize,
    LocalCluster,
    PlanOptions,
    claim_directory,
    device_directories,
    write_plan,
)
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from app.cli.serve.role_processes import ZAPFS
from app.core.limits import MEMBER_PORTS
from tests.bench.machine import descendants
from tests.bench.sandbox import ADDRESS
from tests.bench.stores import KEYS, Peer, free_port
from tests.chaos.upgrade.releases import unpack
from tests.support.certificates import Authority
from tests.support.cluster.node_machines import node_machines, start_cluster
from tests.support.fetched import fetch_from_conda_forge
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials
from tests.support.wire.tls import TlsClient

MINIO_RELEASE = "2025.01.20.14.49.07"
WORKERS = 2
SETTLE_SECONDS_MAX = 120.0
_MACHINE_NUMBERS = itertools.count(11)  # two clusters may run at once
QUIET = "warning"  # MinIO does not log requests either


@dataclass(frozen=True, slots=True)
class Layout:
    """A layout with `data` and `parity` fragments, each on a disk of one machine or on a host of its own.

    `is_installed`: ZapFS runs as `zapfs node` with its default settings and redundancy, and clients use all nodes.
    """

    name: str
    title: str
    data: int
    parity: int
    is_cluster: bool = False
    flush_s: float = 0.0
    workers: int = WORKERS
    is_installed: bool = False

    @property
    def width(self) -> int:
        return self.data + self.parity


ONE_DISK = Layout("one", "one disk", 1, 0)
DISKS = Layout("disks", "4 disks, 2+2", 2, 2)
NODES = Layout("nodes", "3 nodes", 2, 1, is_cluster=True, is_installed=True)
HOSTS = Layout("hosts", "6 hosts, 4+2", 4, 2, is_cluster=True)
SLOW_DISKS = Layout("slow", "4 slow disks, 2+2", 2, 2, flush_s=0.008, workers=4)
LAYOUTS = {layout.name: layout for layout in (ONE_DISK, DISKS, NODES, HOSTS, SLOW_DISKS)}


@dataclass(frozen=True, slots=True)
class Site:
    """Where a layout runs. `disks`: a directory for each fragment, which both servers share. `authority`: the issuer
    of certificates; None without TLS. `databases`: members of ZapFS's database in a cluster. `minio_entries`: the
    nodes of MinIO that clients connect to. On shared cores, it needs less CPU time with one than with all."""

    layout: Layout
    root: Path
    disks: Sequence[Path]
    authority: Authority | None = None
    databases: int = 3
    minio_entries: int = 1
    minio_drives: int = 1  # of each node, on its one disk
    program: Sequence[str] = ZAPFS
    settings: Mapping[str, Any] = field(default_factory=dict)  # of ZapFS's server or gateways

    @property
    def minio_layout(self) -> Layout:
        """With several drives, the highest parity that leaves writes possible without one node."""
        if self.minio_drives == 1:
            return self.layout
        half = self.layout.width * self.minio_drives // 2
        return replace(self.layout, data=half, parity=half)

    def client_tls(self) -> ssl.SSLContext | None:
        return self.authority and self.authority.context()


@dataclass(slots=True)
class Deployment:
    """A running server. `fronts`: the processes that started all others. `lose_one` takes the last disk or host away,
    and returns when the server has noticed. `metadata_hosts`: the disks or hosts with metadata, the writer first.
    `host_ports`: where each host of a cluster receives data and metadata, at `address`."""

    name: str
    site: Site
    description: str
    ports: list[int]
    keys: Credentials
    fronts: list[int]
    directories: list[Path]
    lose_one: Callable[[], None]
    metadata_hosts: Sequence[int]
    host_ports: Sequence[Sequence[int]] = ()
    address: str = "127.0.0.1"
    admin_url: str = ""
    node_options: Sequence[str] = ()  # of commands that read the settings of a server or gateway

    def raw(self, number: int = 0) -> RawClient:
        """A client of one of the S3 ports."""
        return _client(self.site, self.ports[number % len(self.ports)], self.keys)

    def pids(self) -> list[int]:
        return descendants(self.fronts)


def _client(site: Site, port: int, keys: Credentials) -> RawClient:
    tls = site.client_tls()
    return TlsClient("localhost", port, keys, context=tls) if tls else RawClient("127.0.0.1", port, keys)


def _wait_for(read: Callable[[], Any], is_right: Callable[[Any], object]) -> Any:
    """The first value that is right. Raises AssertionError with the last one."""
    values = []

    def is_done() -> object:
        values.append(read())
        return is_right(values[-1])

    wait_until(is_done, SETTLE_SECONDS_MAX, describe=lambda: values[-1], interval_s=0.3)
    return values[-1]


def _remove_disk(directory: Path) -> None:
    """A file takes the place of the directory, so that no server can create it again."""
    directory.rename(directory.with_suffix(".lost"))
    directory.touch()


def _kill(front: int) -> None:
    for pid in descendants([front]):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _zapfs_tls(site: Site) -> dict[str, list[str]]:
    if site.authority is None:
        return {}
    certificate, key = site.authority.write(site.root, "zapfs", "localhost")
    return {"tls_certificates": [str(certificate)], "tls_keys": [str(key)], "tls_listeners": ["s3"]}


def zapfs(site: Site) -> contextlib.AbstractContextManager[Deployment]:
    """ZapFS with full redundancy of data and metadata."""
    if site.layout.is_installed:
        return _zapfs_nodes(site)
    return _zapfs_cluster(site) if site.layout.is_cluster else _zapfs_server(site)


def baseline_program(source: str, scratch: Path) -> Sequence[str]:
    """The command line of another ZapFS. `source`: a checkout with its uncommitted changes, or a commit, which is
    unpacked into the new directory `scratch`."""
    if (Path(source) / "app/cli").is_dir():
        checkout = Path(source).resolve()
        return ("env", "-C", str(checkout), f"PYTHONPATH={checkout}", *ZAPFS)
    scratch.mkdir()
    return unpack(source, scratch)


@contextlib.contextmanager
def baseline(site: Site, source: str) -> Iterator[Deployment]:
    """Another commit or checkout of ZapFS, on the same disks."""
    root, *disks = (each / "baseline" for each in (site.root, *site.disks))
    for directory in (root, *disks):
        directory.mkdir()
    with zapfs(replace(site, root=root, disks=disks, program=baseline_program(source, root / "program"))) as server:
        server.name = source
        yield server


@contextlib.contextmanager
def _zapfs_server(site: Site) -> Iterator[Deployment]:
    layout = site.layout
    devices = [disk / "zapfs" for disk in site.disks] if layout.parity else []
    settings = {f"ZAPFS_{name.upper()}": value[0] for name, value in _zapfs_tls(site).items()}
    settings |= {f"ZAPFS_{name.upper()}": str(value) for name, value in site.settings.items()}
    server = Server(
        site.disks[0] / "zapfs-data",
        workers=layout.workers,
        zapfs=site.program,
        credentials=KEYS,
        arguments=["--devices", ",".join(map(str, devices))] if devices else [],
        environment=settings | {"ZAPFS_LOG_LEVEL": QUIET},
    )

    def status() -> Any:
        admin = AdminClient(server.console, AdminCredentials(KEYS.access_key, KEYS.secret_key), "us-east-1")
        return admin.request("GET", "/v1/disks")

    def lose_one() -> None:
        _remove_disk(devices[-1])
        _wait_for(status, lambda now: [disk["status"] for disk in now["disks"]].count("up") == layout.width - 1)
        _wait_for(status, lambda now: now["metadata"]["losses_survived"] == layout.parity)

    with server:
        found = _wait_for(status, lambda now: (now["redundancy"], now["disks_may_fail"]) == ("full", layout.parity))
        standbys = [Path(standby["path"]) for standby in found["metadata"]["standbys"]]
        holders = [0, *(at for at, disk in enumerate(site.disks) if any(disk in path.parents for path in standbys))]
        description = f"{layout.workers} workers; data as {found['kept_as']}; SQLite with {len(standbys)} standbys"
        assert server.process is not None
        fronts, directories = [server.process.pid], [server.data_dir, *devices]
        running = Deployment("ZapFS", site, description, [server.s3_port], KEYS, fronts, directories, lose_one, holders)
        yield replace(running, admin_url=server.console, node_options=("--data-dir", str(server.data_dir)))


@contextlib.contextmanager
def _zapfs_cluster(site: Site) -> Iterator[Deployment]:
    layout, root = site.layout, site.root / "zapfs"
    size = ClusterSize(managers=3, gateways=WORKERS, hosts=layout.width, devices=1, workers=1, databases=site.databases)
    node = {"log_level": QUIET, "node_tls": "require" if site.authority else "off"}
    extra = {MANAGER: {"log_level": QUIET}, FILE_HOST: node, GATEWAY: {**node, **_zapfs_tls(site), **site.settings}}
    os.close(claim_directory(root))
    plan = write_plan(root, size, PlanOptions(True, extra))
    hosts, gateways = plan.of_kind(FILE_HOST), plan.of_kind(GATEWAY)
    # The members of the database share the disks of the first hosts.
    links = [(device_directories(plan, host.node_id)[0], disk) for host, disk in zip(hosts, site.disks, strict=True)]
    links += [(root / member.node_id, disk) for member, disk in zip(plan.databases, site.disks, strict=False)]
    for link, disk in links:
        (disk / link.name).mkdir()
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(disk / link.name)
    cluster = LocalCluster(plan, zapfs=site.program)

    def status() -> Any:
        return cluster.admin().request("GET", "/v1/cluster")

    def fronts() -> list[int]:
        return [one.pid for one in (*cluster.processes.values(), *cluster.databases.values()) if one.pid]

    def lose_one() -> None:
        _kill(cluster.processes[hosts[-1].node_id].pid or 0)
        _wait_for(status, lambda now: now["nodes"][hosts[-1].node_id] != "up")

    try:
        cluster.start(lambda: time.sleep(0.1))
        profile = {"data": layout.data, "parity": layout.parity}
        cluster.admin().request("PUT", "/v1/cluster/profiles/STANDARD", profile)
        _wait_for(status, lambda now: now["healed"] and now["redundancy"]["data_hosts_may_fail"] == layout.parity)
        description = (
            f"{size.hosts} file hosts and {size.gateways} gateways with one worker each, {size.managers} managers; "
            f"data as {layout.data}+{layout.parity}; {size.databases} MariaDB Galera members"
        )
        ports = [gateway.bind("s3_bind")[1] for gateway in gateways]
        keys, directories = Credentials(plan.access_key, plan.secret_key), [disk / link.name for link, disk in links]
        members = _wait_for(lambda: status()["metadata"]["members"], lambda now: any(one["is_writer"] for one in now))
        writer = next(one["address"] for one in members if one["is_writer"])
        holders = sorted(range(site.databases), key=lambda at: plan.databases[at].settings["advertise"] != writer)
        running = Deployment("ZapFS", site, description, ports, keys, fronts(), directories, lose_one, holders)
        running.admin_url = f"http://{gateways[0].settings['ops_bind']}"
        yield replace(running, host_ports=_host_ports(plan), node_options=("--config", str(gateways[0].config)))
    finally:
        for front in fronts():
            _kill(front)


@contextlib.contextmanager
def _zapfs_nodes(site: Site) -> Iterator[Deployment]:
    """Only the S3 ports differ from the defaults, because the clients know one address."""
    with node_machines(site.root) as create:
        machines = [create(name, next(_MACHINE_NUMBERS)) for name in "abc"]
        ports = [free_port() for _ in machines]
        for machine, disk, port in zip(machines, site.disks, ports, strict=True):
            machine.program = site.program
            machine.device = disk / "zapfs"
            machine.config.write_text(f's3_bind = "0.0.0.0:{port}"\nlog_level = "{QUIET}"\n')
        first = machines[0]
        start_cluster(machines)

        def lose_one() -> None:
            machines[-1].kill()
            found.ports = ports[:-1]
            _wait_for(first.listing, lambda now: now and now["machines"][-1]["state"] != "up")
            for number in range(len(found.ports)):
                _wait_for(partial(found.raw(number).call, "PUT", "/bench/after", b"x"), lambda now: now.status == 200)

        description = "3 machines of `zapfs node` with default settings; data as 3 copies; TLS between them"
        keys = Credentials(*first.root_credentials().values())
        fronts = [machine.process.pid for machine in machines]
        found = Deployment(
            "ZapFS", site, description, ports, keys, fronts, [one.device for one in machines], lose_one, ()
        )
        yield found


def _host_ports(plan: ClusterPlan) -> list[list[int]]:
    ports = [[host.bind("blob_bind")[1]] for host in plan.of_kind(FILE_HOST)]
    for own, member in zip(ports, plan.databases, strict=False):
        first = member.bind("advertise")[1]
        own += range(first, first + MEMBER_PORTS)
    return ports


def minio_program() -> Path:
    """Downloads it on first use, so call this before entering the sandbox."""
    return fetch_from_conda_forge(f"minio-server =={MINIO_RELEASE}") / "bin" / "minio"


def _start_minio(site: Site, peer: Peer, ports: Sequence[int], drives: Sequence[Path]) -> None:
    settings = {
        "MINIO_ROOT_USER": KEYS.access_key,
        "MINIO_ROOT_PASSWORD": KEYS.secret_key,
        "MINIO_KMS_SECRET_KEY": f"bench:{base64.b64encode(os.urandom(32)).decode()}",
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
        "MINIO_CI_CD": "1",  # accepts drives on the root file system, and several nodes on one address
        **({"MINIO_STORAGE_CLASS_STANDARD": f"EC:{site.minio_layout.parity}"} if site.layout.parity else {}),
    }
    certificates = peer.root / "certificates"
    (certificates / "CAs").mkdir(parents=True)
    if site.authority:
        certificate, key = site.authority.issue("localhost", ADDRESS)
        for name, content in {"public.crt": certificate, "private.key": key, "CAs/ca.crt": site.authority.pem}.items():
            (certificates / name).write_bytes(content)
    places = list(map(str, drives))
    if site.layout.is_cluster:
        scheme = "https" if site.authority else "http"
        places = [f"{scheme}://{ADDRESS}:{ports[at // site.minio_drives]}{drive}" for at, drive in enumerate(drives)]
    for port in ports:
        options = ("--quiet", "--certs-dir", str(certificates), "--address", f":{port}")
        peer.serve(str(minio_program()), "server", *options, *places, **settings)


@contextlib.contextmanager
def minio(site: Site) -> Iterator[Deployment]:
    """MinIO with all drives online, and the parity of the layout."""
    layout, peer = site.minio_layout, Peer(site.root / "minio-home")
    peer.root.mkdir()
    drives = [disk / f"minio{number or ''}" for disk in site.disks for number in range(site.minio_drives)]
    ports = [free_port() for _ in range(len(site.disks) if layout.is_cluster else 1)]

    def backend(port: int = ports[0]) -> Any:
        response = _client(site, port, KEYS).call("GET", "/minio/admin/v3/info")
        return json.loads(response.body)["backend"] if response.status == 200 else {}

    def lose_one() -> None:
        if layout.is_cluster:
            _kill(peer.processes[-1].pid)
            found.ports = [port for port in found.ports if port != ports[-1]]
        else:
            _remove_disk(drives[-1])
        _wait_for(backend, lambda now: now.get("onlineDisks") == layout.width - site.minio_drives)

    try:
        _start_minio(site, peer, ports, drives)
        peer.until(lambda: all(backend(port).get("onlineDisks") == layout.width for port in ports))
        peer.until(lambda: all(_client(site, port, KEYS).call("GET", "/").status == 200 for port in ports))
        nodes = f"{len(ports)} nodes with {len(drives)} drives" if layout.is_cluster else "one server"
        description = f"release {MINIO_RELEASE[:10]}, {nodes}; data and metadata as {layout.data}+{layout.parity}"
        entries, holders = ports if layout.is_installed else ports[: site.minio_entries], range(layout.width)
        found = Deployment("MinIO", site, description, entries, KEYS, peer.pids(), drives, lose_one, holders)
        if layout.is_cluster:
            found.host_ports, found.address = [[port] for port in ports], ADDRESS
        await_shards([found.raw(node) for node in range(len(entries))], drives, layout.data)
        yield found
    finally:
        peer.close()


def await_shards(clients: Sequence[RawClient], drives: Sequence[Path], data: int) -> None:
    """Wait until each node that clients use writes a shard of the right size to every drive. A node reports all drives
    as online before it writes to all of them. `data`: the number of MinIO's data shards."""
    size, names = 4 << 20, itertools.count()

    def shards_per_object(client: RawClient) -> list[int]:
        target = f"parity/{next(names)}"
        client.call("PUT", "/parity")
        client.call("PUT", f"/{target}", os.urandom(size))
        shards = (path for drive in drives for path in drive.glob(f"{target}/*/part.1"))
        return [round(size / shard.stat().st_size) for shard in shards]

    for client in clients:
        _wait_for(partial(shards_per_object, client), lambda now: now == [data] * len(drives))
