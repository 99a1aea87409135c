"""Real blob workers of a file host on loopback, started as the front process starts them.

Knows the handover and the state file. The keeper is not started: the state it would follow is written here.
"""

import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

from app.adapters.cluster import state_file
from app.adapters.cluster.state_journal import STATE_FILE
from app.adapters.storage.file_host_client import FileHostClient, NodeIdentity
from app.cli.serve.supervisor import GUNICORN
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.core.errors import StoreError
from app.operations.node import data_dir
from app.operations.node.data_dir import DataDir
from app.operations.storage import local_devices
from roles.node import inherited_config
from roles.node.inherited_config import InheritedConfig
from roles.storage.node_credentials import node_identity
from tests.support.ports import free_port
from tests.support.server import ROOT, ServerFailed, clean_environment, pids_of_group
from tests.support.waiting import wait_until

CLUSTER = "c" * 32
START_SECONDS_MAX = 30.0


@dataclass(slots=True)
class BlobHost:
    """A file host process under test.

    `roots`: directories of the devices. `device_ids`: in the same order, once started.
    """

    data: Path
    roots: tuple[Path, ...]
    workers: int = 2
    port: int = field(default_factory=free_port)
    device_ids: tuple[str, ...] = ()
    process: "subprocess.Popen[bytes] | None" = None
    peers: ExitStack = field(default_factory=ExitStack)

    @property
    def settings(self) -> Settings:
        return Settings(
            data_dir=self.data,
            devices=tuple(map(str, self.roots)),
            node_id="n1",
            cluster_secret=b"s" * 32,
            workers=self.workers,
            disk_reserve_bytes=0,
            shutdown_timeout_s=2,
        )

    def start(self) -> "BlobHost":
        directory = DataDir(self.data)
        self.data.mkdir(exist_ok=True)
        data_dir.create_directories(directory)
        directory.cluster.mkdir(exist_ok=True)
        state_file.store(directory.cluster / STATE_FILE, ClusterState(cluster_id=CLUSTER))
        prepared = local_devices.prepare_devices(self.settings, CLUSTER)
        self.device_ids = tuple(prepared.known[str(root)] for root in self.roots)
        with socket.create_server(("127.0.0.1", self.port), backlog=64) as listener:
            settings = InheritedConfig(
                inherited_config.FILE_HOST, self.settings, (), listener.fileno(), os.getpid(), self.port, 0
            )
            fd = inherited_config.write(settings)
            environment = clean_environment(PROMETHEUS_MULTIPROC_DIR=str(directory.metrics))
            self.process = subprocess.Popen(
                [sys.executable, *GUNICORN],
                cwd=ROOT,
                env=environment | {inherited_config.DESCRIPTOR_VARIABLE: str(fd)},
                stdin=subprocess.DEVNULL,
                stderr=(self.data / "log").open("ab"),
                pass_fds=(fd, listener.fileno()),
                start_new_session=True,
            )
            os.close(fd)
        self._wait()
        return self

    def peer(self) -> FileHostClient:
        me = node_identity(self.settings, print, lambda: "")
        peer = FileHostClient(f"127.0.0.1:{self.port}", NodeIdentity(me.key, "n2", me.now_ms, time.monotonic))
        return self.peers.enter_context(closing(peer))

    def kill(self) -> None:
        """SIGKILL to every process at once. Returns when all have exited: the workers hold the listening socket."""
        process, self.process = self.process, None
        if process is not None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(10)
            wait_until(lambda: not pids_of_group(process.pid))

    def _wait(self) -> None:
        """Until every device is up in a worker."""
        deadline = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < deadline:
            try:
                for device_id in self.device_ids:
                    with closing(self.peer()) as peer:
                        peer.call("GET", f"/blob/v1/{device_id}/stats")
            except StoreError:
                time.sleep(0.05)
            else:
                return
        raise ServerFailed((self.data / "log").read_text()[-4000:])
