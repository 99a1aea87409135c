"""Two real sites, each a server or a cluster of `zapfs node`, and the links between them."""

import json
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from botocore.config import Config

from tests.support.certificates import Authority
from tests.support.cluster.node_machines import SECONDS_MAX, NodeMachine, start_cluster
from tests.support.server import Server
from tests.support.sites.relay import Relay
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Site(ABC):
    """One installation. `root`: the keys with which it was installed. `link`: how the other site reaches it."""

    root: Credentials
    master_key: Path
    link: Relay

    @abstractmethod
    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """Run a command at this site."""

    @abstractmethod
    def s3(self, keys: Credentials) -> Any:
        """A client that makes one attempt."""

    @abstractmethod
    def addresses(self) -> list[tuple[str, int]]:
        """Of its S3 endpoints."""

    @abstractmethod
    def start(self) -> None:
        """Start it for the first time, or after `kill`."""

    @abstractmethod
    def kill(self) -> None:
        """All processes at once."""

    @abstractmethod
    def log_tail(self) -> str:
        """For the message of a failure."""

    def zapfs(self, *words: object, code: int = 0) -> str:
        """Both outputs of a command, whose exit code is checked."""
        done = self.run(*map(str, words))
        assert done.returncode == code, f"{words}\n{done.stdout}{done.stderr}\n{self.log_tail()}"
        assert "Traceback" not in done.stderr, done.stderr
        return done.stdout + ("" if "--json" in words else done.stderr)

    def json(self, *words: object, code: int = 0) -> Any:
        return json.loads(self.zapfs(*words, "--json", code=code))

    def status(self) -> dict[str, Any]:
        """Of the second site; empty while this site does not respond."""
        done = self.run("backup", "follow", "--json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def await_status(self, condition: Any) -> dict[str, Any]:
        seen: dict[str, Any] = {}

        def holds() -> bool:
            seen.update(status := self.status())
            return bool(status and condition(status))

        wait_until(holds, SECONDS_MAX / 2, describe=lambda: f"{seen}\n{self.log_tail()}", interval_s=0.5)
        return seen

    def await_complete(self) -> None:
        """Until the status says that the follower has every write that was acknowledged before this call."""
        called_ms = now_ms()
        self.await_status(lambda status: status["complete_ms"] > called_ms)

    def condition_codes(self) -> set[str]:
        return {each["code"] for each in json.loads(self.run("admin", "check", "--json").stdout)["conditions"]}


class ServerSite(Site):
    def __init__(self, directory: Path, name: str, *arguments: str, workers: int = 1) -> None:
        self.root = Credentials(f"AK{name.upper()}".ljust(16, "0"), f"secret-of-{name}-0123456789abcdef0123456789")
        options = ["--disk-reserve-bytes", "1MiB", *arguments]
        self.server = Server(directory / name, workers=workers, credentials=self.root, arguments=options)
        self.master_key = self.server.data_dir / "secrets/master.key"

    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        return self.server.launch_raw(words, timeout_s=SECONDS_MAX)

    def s3(self, keys: Credentials) -> Any:
        return self.server.client(keys, config=Config(retries={"total_max_attempts": 1}))

    def addresses(self) -> list[tuple[str, int]]:
        return [(self.server.host, self.server.s3_port)]

    def start(self) -> None:
        self.server.start()

    def kill(self) -> None:
        self.server.kill()

    def log_tail(self) -> str:
        return self.server.log_tail(20)


class ClusterSite(Site):
    """Commands and clients use the first machine, and the other site the last that runs."""

    def __init__(self, machines: Sequence[NodeMachine]) -> None:
        self.machines = machines
        self.master_key = machines[0].directory.master_key_file

    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        return self.machines[0].run(*words)

    def s3(self, keys: Credentials) -> Any:
        return self.machines[0].s3(keys.access_key, keys.secret_key)

    def addresses(self) -> list[tuple[str, int]]:
        return [(machine.address, 8082) for machine in reversed(self.machines)]

    def start(self) -> None:
        if self.machines[0].process is None:
            start_cluster(self.machines)
            self.root = Credentials(*self.machines[0].root_credentials().values())
            return
        for machine in self.machines:
            if not machine.pids():
                machine.boot()
        self.machines[0].wait_highly_available(*(machine.name for machine in self.machines))

    def kill(self) -> None:
        for machine in self.machines:
            machine.kill()

    def log_tail(self) -> str:
        return "\n".join(machine.log_tail() for machine in self.machines)


class Pair:
    """Two sites, of which `a` is the first primary. `ca_file`: signed the certificates of both links."""

    def __init__(self, a: Any, b: Any, ca_file: Path) -> None:
        self.a = a
        self.b = b
        self.ca_file = ca_file

    def following(self, primary: Site) -> list[object]:
        """The command by which the other site follows `primary`."""
        keys = "--master-key-file", primary.master_key
        return ["backup", "follow", primary.link.url, *keys, "--site-ca-file", self.ca_file]

    def switch_to(self, follower: Site) -> str:
        return follower.zapfs("backup", "promote", "--address", follower.link.url, "--site-ca-file", self.ca_file)

    def cut(self) -> None:
        self.a.link.cut()
        self.b.link.cut()

    def restore(self) -> None:
        self.a.link.restore()
        self.b.link.restore()


@contextmanager
def running_pair(directory: Path, a: Site | None = None, b: Site | None = None) -> Iterator[Pair]:
    """Neither site follows the other yet. The default is a server."""
    a = a or ServerSite(directory, "a")
    b = b or ServerSite(directory, "b")
    authority = Authority(directory)
    certificate = authority.write(directory, "sites", "127.0.0.1")
    with closing(Relay(a.addresses, certificate)) as a.link, closing(Relay(b.addresses, certificate)) as b.link:
        try:
            a.start()
            b.start()
            yield Pair(a, b, authority.path)
        finally:
            a.kill()
            b.kill()
