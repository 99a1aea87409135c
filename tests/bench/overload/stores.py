"""Starts ZapFS or MinIO on machines that are network namespaces behind a router, and limits their resources.

Runs only inside `tests.bench.sandbox`.
"""

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.bench.layouts.servers import minio_program
from tests.bench.machine import descendants
from tests.bench.sandbox import loop_disk
from tests.bench.stores import KEYS
from tests.support.cluster.routed_links import RoutedLinks
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.throttles import cpu_quota, write_limit
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, RawClient
from tests.support.wire.signer import Credentials

CLIENT_ADDRESS = "10.79.0.1"
S3_PORT = 8082
OPS_PORT = 8085
START_SECONDS_MAX = 900
_ALARMS = re.compile(r"standby dropped|disks changed|failing over|did not return within|is down: |\bevict|exclud(?!e=)")


class Limit(NamedTuple):
    """One resource of each machine. `amount`: bytes a second for disks and links, or cores."""

    resource: str
    amount: float

    def __str__(self) -> str:
        if self.resource == "cpu":
            return f"{self.amount:g} cores"
        return (
            f"disks of {self.amount / 1e6:g} MB/s" if self.resource == "disks" else f"{self.amount / 125_000:g} Mbit/s"
        )


@dataclass(slots=True)
class Machine:
    """A network namespace with disks. `inside`: the prefix of its commands."""

    address: str
    inside: Sequence[str]
    root: Path
    disks: Sequence[Path]
    process: "subprocess.Popen[bytes] | None" = None

    @property
    def devices(self) -> str:
        """The value of ZapFS's `--devices`."""
        return ",".join(str(disk / "zapfs") for disk in self.disks)

    def start(self, *command: str | Path, **environment: str) -> None:
        named = ("unshare", "--uts", "sh", "-c", f'hostname {self.root.name} && exec "$@"', "sh")
        with (self.root / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [*self.inside, *named, *command],
                cwd=ROOT,
                env=clean_environment(**environment),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def pids(self) -> list[int]:
        return descendants([self.process.pid]) if self.process else []

    def log(self) -> str:
        return (self.root / "log").read_text(errors="replace")

    def kill(self) -> None:
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@dataclass(slots=True)
class Store:
    """A running store."""

    name: str
    machines: Sequence[Machine]
    links: RoutedLinks
    keys: Credentials = KEYS

    def clients(self) -> list[RawClient]:
        return [RawClient(machine.address, S3_PORT, self.keys) for machine in self.machines]

    def alarms(self) -> list[str]:
        """The lines of the logs that declare a component down."""
        return [line for machine in self.machines for line in machine.log().splitlines() if _ALARMS.search(line)]

    def wait_for(self, is_there: Callable[[], object]) -> None:
        def attempt() -> object:
            assert all(one.process is None or one.process.poll() is None for one in self.machines), describe()
            with suppress(OSError, Closed):
                return is_there()
            return False

        def describe() -> str:
            return "\n".join(one.log()[-2000:] for one in self.machines if one.process)

        wait_until(attempt, START_SECONDS_MAX, describe=describe, interval_s=1)

    @contextmanager
    def limited(self, limit: Limit) -> Iterator[None]:
        with ExitStack() as stack:
            for machine in self.machines:
                if limit.resource == "cpu":
                    stack.enter_context(cpu_quota(machine.pids(), limit.amount))
                elif limit.resource == "disks":
                    stack.enter_context(write_limit(machine.pids(), machine.disks, int(limit.amount)))
                else:
                    self.links.limit(machine.address, f"{int(limit.amount * 8)}bit")
                    stack.callback(self.links.limit, machine.address, "10gbit", 64 << 20)
            yield


@contextmanager
def site(root: Path, machine_count: int) -> Iterator[tuple[RoutedLinks, list[Machine]]]:
    """One machine with four disks, or three with one each."""
    with ExitStack() as stack:
        links = stack.enter_context(closing(RoutedLinks()))
        links.add_caller(CLIENT_ADDRESS)
        machines = []
        for number in range(1, machine_count + 1):
            directory = root / f"machine{number}"
            directory.mkdir(parents=True)
            count = 4 if machine_count == 1 else 1
            disks = [stack.enter_context(loop_disk(directory / f"disk{disk}")) for disk in range(count)]
            address = f"10.79.0.{10 + number}"
            machines.append(Machine(address, links.add_machine(address), directory, disks))
            stack.callback(machines[-1].kill)
        for inside in [(), *(machine.inside for machine in machines)]:
            use_cubic(inside)
        stack.callback(subprocess.run, ["ip", "link", "delete", "eth0"], check=True)
        yield links, machines


def use_cubic(inside: Sequence[str]) -> None:
    """The default of Debian. With BBR, many flows through a short queue send a fifth of their packets twice."""
    subprocess.run([*inside, "ip", "route", "change", "10.79.0.0/24", "dev", "eth0", "congctl", "cubic"], check=True)


def zapfs(links: RoutedLinks, machines: Sequence[Machine], workers: int, program: Sequence[str] = ZAPFS) -> Store:
    """A server, or a cluster of `zapfs node`, with default timers. Its databases are not on the data disks."""
    store = Store("ZapFS", machines, links)
    if len(machines) == 1:
        (machine,) = machines
        machine.start(
            *(*program, "server", "--data-dir", machine.root / "data", "--workers", str(workers)),
            *("--s3-bind", f"0.0.0.0:{S3_PORT}", "--admin-bind", f"0.0.0.0:{OPS_PORT}"),
            *("--devices", machine.devices),
            ZAPFS_ROOT_ACCESS_KEY=KEYS.access_key,
            ZAPFS_ROOT_SECRET_KEY=KEYS.secret_key,
            ZAPFS_LOG_LEVEL="warning",
        )
    else:
        _start_nodes(store, workers, program)
    store.wait_for(lambda: all(client.call("GET", "/").status == 200 for client in store.clients()))
    store.wait_for(lambda: all(readiness(machine)[1] in ("healthy", "warning") for machine in machines))
    return store


def _start_nodes(store: Store, workers: int, program: Sequence[str]) -> None:
    def enrol(machine: Machine, *words: str) -> None:
        config = machine.root / "node.toml"
        config.write_text(f'workers = {workers}\ndatabase_memory = "256MiB"\nlog_level = "warning"\n')
        machine.start(
            *(*program, "node", *words, "--foreground", "--address", machine.address),
            *("--devices", machine.devices, "--data-dir", machine.root / "node", "--config", config),
        )

    def tokens() -> list[str]:
        return re.findall(r"zapfs node join .* (zapfs1-\S+)", first.log())

    def is_highly_available() -> bool:
        command = [*first.inside, *program, "admin", "node", "list", "--json", "--data-dir", first.root / "node"]
        listing = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, check=False).stdout
        return bool(re.search(rb'"highly_available":\s*true', listing))

    first, *others = store.machines
    enrol(first, "init")
    store.wait_for(lambda: len(tokens()) >= len(others))
    for machine, token in zip(others, tokens(), strict=True):
        enrol(machine, "join", token)
    store.wait_for(lambda: all(readiness(machine)[0] == 200 for machine in store.machines) and is_highly_available())
    lines = (first.root / "node/manager/secrets/root-credentials").read_text().split()
    store.keys = Credentials(*(line.partition("=")[2] for line in lines))


def readiness(machine: Machine) -> tuple[int, str, str]:
    """The status of ZapFS's /ready, the verdict, and the codes of its conditions."""
    with RawClient(machine.address, OPS_PORT, KEYS).connect(30.0) as connection:
        connection.send_head("GET", "/ready", {"host": connection.authority})
        response = connection.answer()
    return response.status, response.headers.get("x-zapfs-health", ""), response.headers.get("x-zapfs-conditions", "")


def minio(links: RoutedLinks, machines: Sequence[Machine]) -> Store:
    """With its default parity: 2+2 on four disks, 2+1 on three, and 8+4 on twelve."""
    store = Store("MinIO", machines, links)
    hosts = [f"http://{machine.address}:{S3_PORT}" if len(machines) > 1 else "" for machine in machines]
    drives = [f"{host}{disk}/minio" for host, machine in zip(hosts, machines, strict=True) for disk in machine.disks]
    for machine in machines:
        machine.start(
            *(minio_program(), "server", "--quiet", "--address", f":{S3_PORT}", *drives),
            MINIO_ROOT_USER=KEYS.access_key,
            MINIO_ROOT_PASSWORD=KEYS.secret_key,
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
            HOME=str(machine.root),
        )
    store.wait_for(lambda: all(client.call("GET", "/").status == 200 for client in store.clients()))
    return store
