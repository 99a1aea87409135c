"""Other S3 stores, each started on loopback from programs of this machine, with its data below one directory.

Knows their command lines and settings, which are their defaults but for addresses, keys and copies, and for Garage's
fsync. Must not know what is measured.
"""

import contextlib
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from deploy.needs import PATH
from tests.support.server import clean_environment
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

KEYS = Credentials("GK0123456789abcdef01234567", "0123456789abcdef" * 4)  # the form that Garage asks for
COMMAND_SECONDS_MAX = 90.0
START_SECONDS_MAX = 60.0
PORTS = itertools.count(21_000)  # below those that clients come from, which would take them meanwhile
SAYS_WHY = re.compile(r"error|fail|in use|denied|invalid", re.IGNORECASE)


class NotStarted(Exception):
    """A store does not run; says why."""


def free_port() -> int:
    """An unused loopback port, never returned twice."""
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise AssertionError


def reason(log: str) -> str:
    """The line that says why a program ended, as far as its wording shows."""
    lines = [line.strip() for line in log.splitlines() if line.strip()] or ["it says nothing"]
    return next(filter(SAYS_WHY.search, lines), lines[-1])[:300]


@dataclass(slots=True)
class Peer:
    """A store in the directory `root`. It is started by `serve`, once for each of its processes."""

    root: Path
    s3_port: int = field(default_factory=free_port)
    processes: "list[subprocess.Popen[bytes]]" = field(default_factory=list)
    left_behind: list[str] = field(default_factory=list)
    """Patterns of files that its programs leave in /tmp."""

    def serve(self, *command: str, **environment: str) -> None:
        """Start a process that runs until `close`."""
        with self._log.open("ab") as log:
            process = subprocess.Popen(
                command, cwd=self.root, env=self._environment(**environment), stdout=log, stderr=log, process_group=0
            )
        self.processes.append(process)

    def run(self, *command: str) -> str:
        """Run a command to its end; its output. Raises NotStarted."""
        line = ("timeout", str(COMMAND_SECONDS_MAX), *command)
        done = subprocess.run(line, cwd=self.root, env=self._environment(), capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise NotStarted(f"`{' '.join(command[:3])}` failed: {reason(done.stderr)}")
        return done.stdout

    def until(self, is_there: Callable[[], bool]) -> None:
        """Wait for something that the processes do. Raises NotStarted."""
        deadline = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < deadline and all(process.poll() is None for process in self.processes):
            with contextlib.suppress(OSError, NotStarted):
                if is_there():
                    return
            time.sleep(0.1)
        raise NotStarted(reason(self._log.read_text(errors="replace")))

    def answers(self) -> bool:
        """Whether signed requests are served."""
        return self.raw().call("GET", "/").status == 200

    def raw(self) -> RawClient:
        return RawClient("127.0.0.1", self.s3_port, KEYS)

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def close(self) -> None:
        """Kill the processes: their data is no longer needed."""
        for process in self.processes:
            process.kill()
            process.wait()
        for pattern in self.left_behind:
            for path in Path("/tmp").glob(pattern):
                path.unlink()

    @property
    def _log(self) -> Path:
        return self.root / "log"

    def _environment(self, **more: str) -> dict[str, str]:
        own = {
            "PATH": PATH,
            "HOME": str(self.root),
            "TMPDIR": str(self.root),
            "CEPH_CONF": str(self.root / "ceph.conf"),
        }
        return clean_environment(**own, **more)


def rclone(peer: Peer) -> None:
    if "--auth-key" not in peer.run("rclone", "serve", "s3", "--help"):
        raise NotStarted("this rclone has no `serve s3`; newer ones do")
    (peer.root / "data").mkdir()
    keys = f'"{KEYS.access_key},{KEYS.secret_key}"'
    peer.serve("rclone", "serve", "s3", "--addr", f"127.0.0.1:{peer.s3_port}", "data", RCLONE_AUTH_KEY=keys)


def minio(peer: Peer) -> None:
    keys = {"MINIO_ROOT_USER": KEYS.access_key, "MINIO_ROOT_PASSWORD": KEYS.secret_key}
    alone = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    peer.serve("minio", "server", "--quiet", "--address", f"127.0.0.1:{peer.s3_port}", "data", **keys, **alone)


def versity(peer: Peer) -> None:
    (peer.root / "data").mkdir()
    keys = {"ROOT_ACCESS_KEY": KEYS.access_key, "ROOT_SECRET_KEY": KEYS.secret_key}
    peer.serve("versitygw", "--keep-alive", "--port", f"127.0.0.1:{peer.s3_port}", "posix", "data", **keys)


def seaweedfs(peer: Peer) -> None:
    keys = {"accessKey": KEYS.access_key, "secretKey": KEYS.secret_key}
    known = {"identities": [{"name": "bench", "credentials": [keys], "actions": ["Admin"]}]}
    (peer.root / "s3.json").write_text(json.dumps(known))
    (peer.root / "data").mkdir()
    parts = ("master", "volume", "filer", "s3")
    ports = {f"{part}.port{kind}": free_port() for part in parts for kind in ("", ".grpc")}
    ports["s3.port"] = peer.s3_port
    peer.left_behind = [f"seaweedfs-*-{port}.sock" for port in ports.values()]
    command = (
        "weed -logtostderr server -ip=127.0.0.1 -ip.bind=127.0.0.1 -dir=data -volume.max=100 -s3 -s3.config=s3.json"
    )
    peer.serve(*command.split(), "-s3.port.iceberg=0", *(f"-{name}={port}" for name, port in ports.items()))


GARAGE = """
metadata_dir = "meta"
data_dir = "data"
db_engine = "lmdb"
metadata_fsync = true
data_fsync = true
replication_factor = 1
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_public_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{secret}"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "127.0.0.1:{s3_port}"
"""


def garage(peer: Peer) -> None:
    settings = GARAGE.format(rpc_port=free_port(), s3_port=peer.s3_port, secret=os.urandom(32).hex())
    (peer.root / "garage.toml").write_text(settings)
    command = ("garage", "-c", "garage.toml")
    peer.serve(*command, "server")
    peer.until(lambda: bool(peer.run(*command, "status")))
    node = peer.run(*command, "node", "id", "-q").partition("@")[0]
    peer.run(*command, "layout", "assign", "-z", "here", "-c", "100G", node)
    peer.run(*command, "layout", "apply", "--version", "1")
    peer.run(*command, "key", "import", "--yes", KEYS.access_key, KEYS.secret_key)
    peer.run(*command, "key", "allow", "--create-bucket", KEYS.access_key)


CEPH = """
[global]
fsid = {cluster}
mon_host = [v2:127.0.0.1:{port}]
public_network = 127.0.0.0/8
keyring = {root}/keyring
mon_data = {root}/mon
osd_data = {root}/osd
run_dir = {root}
admin_socket =
log_file =
mon_cluster_log_file = /dev/null
osd_pool_default_size = 1
mon_allow_pool_size_one = true
osd_crush_chooseleaf_type = 0
bluestore_block_size = 21474836480
"""


def ceph(peer: Peer) -> None:
    """A monitor, one OSD with a file as its disk, and the gateway."""
    cluster, disk, port = str(uuid.uuid4()), str(uuid.uuid4()), free_port()
    (peer.root / "ceph.conf").write_text(CEPH.format(cluster=cluster, port=port, root=peer.root))
    (peer.root / "osd").mkdir()
    (peer.root / "keyring").touch()
    for name, monitors, disks in (
        ("mon.", "allow *", ""),
        ("client.admin", "allow *", "allow *"),
        ("osd.0", "allow profile osd", "allow *"),
    ):
        may = ("--cap", "mon", monitors, *(("--cap", "osd", disks) if disks else ()))
        peer.run("ceph-authtool", "keyring", "--gen-key", "--name", name, *may)
    peer.run("monmaptool", "--create", "--fsid", cluster, "--addv", "a", f"[v2:127.0.0.1:{port}]", "monitors")
    peer.run("ceph-mon", "--mkfs", "--id", "a", "--monmap", "monitors")
    peer.serve("ceph-mon", "--foreground", "--id", "a")
    peer.run("ceph", "osd", "new", disk)
    peer.run("ceph", "auth", "import", "--in-file", "keyring")
    peer.run("ceph-osd", "--mkfs", "--id", "0", "--osd-uuid", disk)
    peer.serve("ceph-osd", "--foreground", "--id", "0")
    keys = (f"--access-key={KEYS.access_key}", f"--secret-key={KEYS.secret_key}")
    peer.run("radosgw-admin", "user", "create", "--uid=bench", "--display-name=bench", *keys)
    front = f"--rgw-frontends=beast endpoint=127.0.0.1:{peer.s3_port}"
    peer.serve("radosgw", "--foreground", "--name=client.admin", front)


@dataclass(frozen=True, slots=True)
class Kind:
    """A store: how it is started, from which programs, and whether a PUT is acknowledged when its data is on the
    disk."""

    name: str
    start: Callable[[Peer], None]
    programs: tuple[str, ...]
    syncs: bool

    def missing(self) -> list[str]:
        """Programs that this machine does not have."""
        return [program for program in self.programs if shutil.which(program, path=PATH) is None]


KINDS = (
    Kind("Ceph", ceph, ("radosgw", "ceph-mon", "ceph-osd"), syncs=True),
    Kind("MinIO", minio, ("minio",), syncs=True),
    Kind("Garage", garage, ("garage",), syncs=True),
    Kind("rclone", rclone, ("rclone",), syncs=False),
    Kind("SeaweedFS", seaweedfs, ("weed",), syncs=False),
    Kind("Versity", versity, ("versitygw",), syncs=False),
)


@contextlib.contextmanager
def running(kind: Kind, root: Path) -> Iterator[Peer]:
    """A store that responds. Raises NotStarted."""
    root.mkdir()
    peer = Peer(root)
    try:
        kind.start(peer)
        peer.until(peer.answers)
        yield peer
    finally:
        peer.close()
