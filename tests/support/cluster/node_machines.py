"""Machines that run `zapfs node --foreground` on loopback addresses. They need root and a network namespace."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from botocore.config import Config

from app.operations.node.node_directory import NodeDirectory
from tests.support.guide.chapters import Chapter
from tests.support.server import ROOT, clean_environment, parents_of, sdk_client
from tests.support.waiting import wait_until

SECONDS_MAX = 600
ZAPFS = str(Path(sys.executable).with_name("zapfs"))
DEFAULTS_VARIABLE = "_NODES_WITH_DEFAULTS"
_SETTINGS = 'workers = 1\ndatabase_memory = "64MiB"\nraft_election_ms = 1000\n'
_LOGGED = re.compile(r'^(node |zapfs: |Traceback|\w*Error|\{"time")')


def page_block(kind: str) -> str:
    """The text of a fenced block of the reference page on clusters, such as `haproxy`."""
    return re.search(
        rf"^```{kind}\n(.*?)^```$", (ROOT / "docs/reference/cluster.md").read_text(), re.MULTILINE | re.DOTALL
    )[1]


def guide_script(name: str) -> str:
    """The commands of a step in the guide's chapter on installing a cluster."""
    return Chapter("cluster.md").steps[name].script


class NodeMachine:
    """One machine. Its host name is `name`, and its address 127.0.0.`number`."""

    def __init__(self, root: Path, name: str, number: int) -> None:
        self.name = name
        self.address = f"127.0.0.{number}"
        self.root = root / f"{name}-{number}"
        self.root.mkdir(exist_ok=True)
        self.directory = NodeDirectory(self.root / "node")
        self.device = self.root / "disk" / "zapfs"
        self.config = self.root / "node.toml"
        self.config.write_text("" if os.environ.get(DEFAULTS_VARIABLE) else _SETTINGS)
        self.log = self.root / "log"
        self.process: subprocess.Popen[bytes] | None = None
        self.prefix: Sequence[str] = ()  # of the node's command line
        self.program: Sequence[str] = (ZAPFS,)
        self.authority = ""  # the file of the CA, if S3 uses TLS
        self._words: Sequence[str] = ()

    @property
    def endpoint(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{'https' if self.authority else 'http'}://{host}:8082"

    def enrol(self, *words: str) -> None:
        """Start `zapfs WORDS`, which are those of `node init` or `node join`."""
        devices = () if "--devices" in words else ("--devices", str(self.device))
        self._words = [*words, *devices, "--foreground", "--address", self.address]
        self.repeat()

    def repeat(self) -> None:
        """Start the last command of `enrol` again."""
        self._start(self._words)

    def boot(self) -> None:
        """Start it as its service would."""
        self._start(("node", "run"))

    def _start(self, words: Sequence[str]) -> None:
        named = ("unshare", "--uts", "sh", "-c", f'hostname {self.name} && exec "$@"', "sh")
        files = ("--data-dir", str(self.directory.root), "--config", str(self.config))
        command = [*self.prefix, *named, *self.program, *words, *files]
        self.directory.status_file.unlink(missing_ok=True)
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command, env=clean_environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    def pids(self) -> list[int]:
        """Of the node and everything below it."""
        if self.process is None or self.process.poll() is not None:
            return []
        parents = parents_of([int(entry.name) for entry in Path("/proc").glob("[0-9]*")])
        found = [self.process.pid]
        for parent in found:
            found += [pid for pid, its_parent in parents.items() if its_parent == parent]
        return found

    def signal_all(self, number: signal.Signals) -> None:
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self) -> None:
        """As a power failure, except that the kernel keeps its cache."""
        self.signal_all(signal.SIGSTOP)
        self.signal_all(signal.SIGKILL)
        if self.process is not None:
            self.process.wait()

    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """Run a command on this machine."""
        command = [*self.program, *words, "--data-dir", str(self.directory.root)]
        return subprocess.run(command, env=clean_environment(), capture_output=True, text=True, check=False)

    def output(self, *words: str) -> str:
        done = self.run(*words)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}\n{self.log_tail()}"
        return done.stdout

    def listing(self) -> dict[str, Any]:
        """The response of `zapfs admin node list`; empty if that fails."""
        done = self.run("admin", "node", "list", "--json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log_tail()
            return self.directory.status_file.exists() and not self.directory.status_file.read_text()

        wait_until(is_ready, SECONDS_MAX, describe=self.log_tail, interval_s=0.2)

    def wait_highly_available(self, *names: str, disks: int = 1) -> None:
        """Until exactly these machines are up, each with `disks` working devices, and any one of them may fail."""
        seen = {}

        def is_done() -> bool:
            seen.update(listing := self.listing())
            machines = listing.get("machines", ())
            devices = {tuple(device["state"] for device in machine["devices"]) for machine in machines}
            states = {machine["name"]: machine["state"] for machine in machines}
            return states == dict.fromkeys(names, "up") and devices == {("in",) * disks} and listing["highly_available"]

        wait_until(is_done, SECONDS_MAX, describe=lambda: f"{seen}\n{self.log_tail()}", interval_s=3)

    def printed_tokens(self) -> list[str]:
        return wait_until(lambda: re.findall(r"zapfs node join .* (zapfs1-\S+)", self.log.read_text(errors="replace")))

    def root_credentials(self) -> dict[str, str]:
        lines = (self.directory.root / "manager/secrets/root-credentials").read_text().split()
        return dict(line.split("=") for line in lines)

    def s3(self, access_key: str, secret_key: str) -> Any:
        """A client that makes one attempt."""
        return sdk_client(
            "s3",
            endpoint_url=self.endpoint,
            verify=self.authority or None,
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            region_name="us-east-1",
            config=Config(retries={"total_max_attempts": 1}),
        )

    def log_tail(self) -> str:
        lines = [line for line in self.log.read_text(errors="replace").splitlines() if _LOGGED.match(line)]
        return "\n".join(line[:300] for line in lines[-40:])


def start_cluster(machines: Sequence[NodeMachine], disks: int = 1) -> None:
    """Make a cluster of three new machines, and wait until any one of them may fail."""
    first, *others = machines
    first.enrol("node", "init")
    first.wait_ready()
    for machine, token in zip(others, first.printed_tokens(), strict=True):
        machine.enrol("node", "join", token)
    first.wait_highly_available(*(machine.name for machine in machines), disks=disks)
    for machine in machines:
        machine.wait_ready()


@contextmanager
def node_machines(root: Path) -> Iterator[Any]:
    """A function from a name and a number to a new machine. All are killed at the end."""
    machines: list[NodeMachine] = []

    def create(name: str, number: int) -> NodeMachine:
        machines.append(NodeMachine(root, name, number))
        return machines[-1]

    try:
        yield create
    finally:
        for machine in machines:
            machine.kill()
