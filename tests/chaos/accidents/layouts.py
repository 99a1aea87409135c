"""The installations that suffer accidents: a server with one disk, one with four, and a small cluster."""

import http.client
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from app.adapters.metadata.mysql import MysqlAddress, parse_mysql_url
from app.cli.admin.client import AdminClient, AdminCredentials
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.cli.serve.role_processes import ClusterProcess
from tests.chaos.accidents.sandbox import mount_tmpfs, program
from tests.support.committer import ALWAYS_SHARING, METRICS_TOKEN, WORKERS
from tests.support.server import Server, pids_of_group
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

ONE_DISK, FOUR_DISKS, CLUSTER = "one disk", "four disks", "cluster"
GATEWAY, MANAGER = "gateway-1", "manager-1"
DISKS = ("system", "a", "b", "c", "d")
_ROOT_KEYS = Credentials("AKACCIDENTS00000", "secret-of-root".ljust(40, "0"))
_S3_PORT, _ADMIN_PORT = 9000, 9001  # a sandbox has a loopback interface of its own
_START_SECONDS_MAX = 120.0
_NOT_READY_SECONDS = 12.0  # a node that responds, but is not ready for this long, refuses to serve
_STOP_SECONDS_MAX = 60.0


class Layout:
    """Processes by name, and their directories below `disks`. Logs are kept outside, in `logs`."""

    def __init__(self, directory: Path) -> None:
        self.disks, self.logs = directory / "disks", directory / "logs"
        self.logs.mkdir()
        self.processes: dict[str, ClusterProcess] = {}
        self.roots: dict[Path, str] = {}
        """Data directories and devices, each with the process that uses it."""
        self.credentials = _ROOT_KEYS
        self.database: MysqlAddress | None = None
        self._s3 = self._control = self._collector = ("", 0)
        self._ready_at: dict[str, tuple[str, int]] = {}

    def install(self) -> None:
        """The first start, which must succeed."""
        assert self.start(), self.last_words()

    def is_redundant(self, root: Path) -> bool:
        """Whether everything must be served without this directory."""
        return False

    def s3(self) -> RawClient:
        """A client with root's credentials."""
        return RawClient(*self._s3, self.credentials)

    def control(self) -> AdminClient:
        """The admin API that has the accounts."""
        return self._admin(self._control)

    def collector(self) -> AdminClient:
        """The admin API that collects garbage."""
        return self._admin(self._collector)

    def start(self) -> bool:
        """Start the processes that do not run; returns whether all became ready."""
        for process in self.processes.values():
            if not process.alive():
                _kill(process)
                process.start()
        return not [name for name in self.processes if not self._wait_until_ready(name)]

    def stop(self, name: str) -> None:
        """Stop a process cleanly, if it runs."""
        process = self.processes[name]
        process.signal(signal.SIGTERM)
        assert process.wait(_STOP_SECONDS_MAX), f"SIGTERM did not end {name}"
        _kill(process)

    def kill(self, name: str) -> None:
        """kill -9 of a process and its children."""
        _kill(self.processes[name])

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend all processes, so that their files are copied or changed at one instant."""
        living = [process.pid for process in self.processes.values() if process.pid and process.alive()]
        for group in living:
            os.killpg(group, signal.SIGSTOP)
        time.sleep(0.1)  # system calls in progress
        try:
            yield
        finally:
            for group in living:
                os.killpg(group, signal.SIGCONT)

    def note(self, text: str) -> None:
        """Mark a step in every log."""
        for process in self.processes.values():
            with process.log.open("a") as log:
                log.write(f"=== {time.time():.3f} {text}\n")

    def last_words(self) -> str:
        """The last line of each process that has ended."""
        ended = (process for process in self.processes.values() if not process.alive())
        return "; ".join(f"{process.name} ended: {_last_line(process)[:600]}" for process in ended)

    def _wait_until_ready(self, name: str) -> bool:
        deadline = time.monotonic() + _START_SECONDS_MAX
        while self.processes[name].alive() and time.monotonic() < deadline:
            status = _readiness(self._ready_at[name])
            if status == 200:
                return True
            if status:
                deadline = min(deadline, time.monotonic() + _NOT_READY_SECONDS)
            time.sleep(0.1)
        return False

    def _admin(self, address: tuple[str, int]) -> AdminClient:
        keys = AdminCredentials(self.credentials.access_key, self.credentials.secret_key)
        return AdminClient(f"http://{address[0]}:{address[1]}", keys, "us-east-1")


class SingleServer(Layout):
    """One `zapfs server`. `disks`: the first has the data directory, the others are devices; each is a file system.

    `shares`: it has eight workers, which send their writes to the committer.
    """

    workers = 1

    def __init__(self, directory: Path, release: Path, disks: Sequence[str], *, shares: bool = False) -> None:
        super().__init__(directory)
        for disk in disks:
            self.mount(self.disks / disk)
            (self.disks / disk / "zapfs").mkdir()
        self.roots = {self.disks / disk / "zapfs": "server" for disk in disks}
        data_dir, *devices = self.roots
        server = Server(
            data_dir, workers=self.workers, zapfs=program(release), s3_port=_S3_PORT, admin_port=_ADMIN_PORT
        )
        if shares:
            server.workers, server.zapfs = WORKERS, (*server.zapfs[:-1], ALWAYS_SHARING[-1])
        self.admin_url = server.console
        server.arguments = ["--devices", ",".join(map(str, devices))] if devices else []
        settings = [
            f"ZAPFS_ROOT_ACCESS_KEY={_ROOT_KEYS.access_key}",
            f"ZAPFS_ROOT_SECRET_KEY={_ROOT_KEYS.secret_key}",
            *([f"ZAPFS_METRICS_TOKEN={METRICS_TOKEN}"] if shares else []),
            *(["ZAPFS_CHECKPOINT_INTERVAL_S=2"] if (release / "app/cli/backup").is_dir() else []),  # not in 0.2.0
        ]
        self.processes["server"] = ClusterProcess(
            "server", ["env", *settings, *server.command()], self.logs / "server.log"
        )
        self._s3 = ("127.0.0.1", _S3_PORT)
        self._control = self._collector = self._ready_at["server"] = ("127.0.0.1", _ADMIN_PORT)

    def mount(self, path: Path) -> None:
        """Put a new disk at a path."""
        mount_tmpfs(path)

    def is_redundant(self, root: Path) -> bool:
        return len(self.roots) > 1


class SmallCluster(Layout):
    """One manager, one gateway, three file hosts with one device each, and MariaDB."""

    def __init__(self, directory: Path, release: Path) -> None:
        super().__init__(directory)
        mount_tmpfs(self.disks)
        (self.disks / "logs").symlink_to(self.logs)
        plan = write_plan(self.disks, ClusterSize(managers=1, gateways=1, hosts=3, devices=1), PlanOptions(True))
        self._cluster = LocalCluster(plan, zapfs=program(release))
        self.processes = self._cluster.processes
        for member in plan.members:
            for root in (member.settings["data_dir"], *member.settings.get("devices", ())):
                self.roots[Path(root)] = member.node_id
            self._ready_at[member.node_id] = member.ready_at
        gateway = self._cluster.members[GATEWAY]
        self.credentials = Credentials(plan.access_key, plan.secret_key)
        self.database = parse_mysql_url(gateway.settings["metadata_url"])
        self._s3, self._collector, self._control = gateway.bind("s3_bind"), gateway.ready_at, self._ready_at[MANAGER]

    def install(self) -> None:
        self._cluster.start(lambda: time.sleep(0.1))

    def is_redundant(self, root: Path) -> bool:
        return self.roots[root] not in (GATEWAY, MANAGER)


def create_layout(name: str, directory: Path, release: Path) -> Layout:
    """A layout that has not been started."""
    if name == CLUSTER:
        return SmallCluster(directory, release)
    return SingleServer(directory, release, DISKS if name == FOUR_DISKS else DISKS[:1])


def _kill(process: ClusterProcess) -> None:
    while process.pid and pids_of_group(process.pid):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        time.sleep(0.02)
    process.wait(_STOP_SECONDS_MAX)


def _last_line(process: ClusterProcess) -> str:
    lines = process.log.read_text(errors="replace").splitlines()
    return next((line for line in reversed(lines) if not line.startswith(("===", "{"))), "")


def _readiness(address: tuple[str, int]) -> int:
    """The status of /ready; 0 without a response."""
    connection = http.client.HTTPConnection(*address, timeout=1.0)
    try:
        connection.request("GET", "/ready")
        return connection.getresponse().status
    except (OSError, http.client.HTTPException):
        return 0
    finally:
        connection.close()
