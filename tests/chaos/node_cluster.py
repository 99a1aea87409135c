"""Three machines of `zapfs node` under a ledger, for the scenarios of tests/chaos/nodes.py."""

import hashlib
import json
import random
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from app.adapters.metadata.mysql_connection import connect_server
from app.adapters.node_tls import create_identity
from app.config import values
from app.config.settings import resolve_settings
from app.core.errors import Unavailable
from app.operations.storage import stores
from tests.chaos.ledger import Ledger, Model, lines_of
from tests.support.cluster.node_machines import SECONDS_MAX, ZAPFS, NodeMachine, node_machines
from tests.support.server import clean_environment
from tests.support.waiting import wait_until

BUCKET = "ledger"
_WRITES = 16  # half of them are stored on the devices


def say(text: str) -> None:
    sys.stdout.write(f"{time.strftime('%T')} {text}\n")
    sys.stdout.flush()


class LedgerWriter(threading.Thread):
    """Writes new keys through any gateway. Half of the objects are too large for the database."""

    def __init__(self, path: Path, keys: Sequence[str], machines: list[NodeMachine]) -> None:
        super().__init__(daemon=True)
        self.stopping = threading.Event()
        self.machines = machines
        self._path = path
        self.keys = keys

    def run(self) -> None:
        ledger, dice, clients = Ledger(self._path), random.Random(1), {}
        while not self.stopping.wait(1.0):
            key, body = dice.randbytes(8).hex(), dice.randbytes(dice.choice((100, 40_000)))
            machine = dice.choice(self.machines)
            client = clients[machine.endpoint] = clients.get(machine.endpoint) or machine.s3(*self.keys)
            ledger.intend(key, hashlib.md5(body).hexdigest())
            with suppress(BotoCoreError, ClientError):  # the intention stays open, so either state is allowed
                client.put_object(Bucket=BUCKET, Key=key, Body=body)
                ledger.settle(key, happened=True)
        ledger.close()

    def verify(self, machine: NodeMachine) -> None:
        model, client = Model(), machine.s3(*self.keys)
        model.replay(lines_of(self._path))
        assert model.acknowledged, "no write was acknowledged"
        for key, allowed in model.keys.items():
            if allowed.settled:
                body = client.get_object(Bucket=BUCKET, Key=key)["Body"].read()
                assert hashlib.md5(body).hexdigest() == allowed.settled, key
        say(f"all {model.acknowledged} acknowledged writes are intact")


@dataclass
class WrittenCluster:
    """The machines a, b and c, or their replacements, and their ledger."""

    root: Path
    new_machine: Callable[[str, int], NodeMachine]
    machines: list[NodeMachine]
    writer: LedgerWriter

    def await_writes(self) -> None:
        def acknowledged() -> int:
            model = Model()
            model.replay(lines_of(self.root / "ledger"))
            return model.acknowledged

        before = acknowledged()
        tail = self.machines[0].log_tail
        wait_until(lambda: acknowledged() >= before + _WRITES, SECONDS_MAX, describe=tail, interval_s=1)

    def await_recovery(self) -> None:
        """Until any machine may fail, and all acknowledged writes have been read."""
        self.machines[0].wait_highly_available("a", "b", "c")
        self.await_writes()
        self.writer.verify(self.machines[0])

    def status(self) -> dict[str, Any]:
        done = self.machines[0].run("admin", "cluster", "status", "--json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def conditions(self) -> list[dict[str, str]]:
        done = self.machines[0].run("admin", "check", "--json")
        return json.loads(done.stdout or "{}").get("conditions", [])

    def await_condition(self, code: str, text: str = "") -> dict[str, str]:
        def find() -> dict[str, str] | None:
            return next((one for one in self.conditions() if one["code"] == code and text in one["message"]), None)

        found = wait_until(find, SECONDS_MAX, describe=self.conditions, interval_s=2)
        say(f"{code}: {found['message']}; next step: {found['remedy']}")
        return found

    def replace(self, index: int, number: int) -> NodeMachine:
        """Join a new machine in place of one that is down."""
        old = self.machines[index]
        new = self.new_machine(old.name, number)
        new.authority = old.authority
        new.enrol("node", "join", self.machines[0].output("node", "token", "--replace", old.name).strip())
        new.wait_ready()
        self.machines[index] = new
        say(f"replaced {old.name}")
        return new


def give_address(machine: NodeMachine, address: str) -> None:
    """In place of its present one. Unlike 127.0.0.x, such an address can be taken away."""
    if not machine.address.startswith("127."):
        subprocess.run(["ip", "address", "delete", _with_prefix(machine.address), "dev", "lo"], check=True)
    subprocess.run(["ip", "address", "add", _with_prefix(address), "dev", "lo"], check=True)
    machine.address = address


def _with_prefix(address: str) -> str:
    return f"{address}/{128 if ':' in address else 32}"


@contextmanager
def written_cluster(root: Path, prepare: Callable[[NodeMachine], object] = id) -> Iterator[WrittenCluster]:
    """Highly available, and written to until the end. `prepare` is called for each machine before its first start."""
    with node_machines(root) as create:

        def new_machine(name: str, number: int) -> NodeMachine:
            machines.append(machine := create(name, number))
            give_address(machine, f"10.9.0.{number}")
            prepare(machine)
            return machine

        machines: list[NodeMachine] = []
        a, b, c = new_machine("a", 11), new_machine("b", 12), new_machine("c", 13)
        a.enrol("node", "init")
        a.wait_ready()
        for machine, token in zip((b, c), a.printed_tokens(), strict=True):
            machine.enrol("node", "join", token)
        a.wait_highly_available("a", "b", "c")
        say("highly available")
        keys = list(a.root_credentials().values())
        a.s3(*keys).create_bucket(Bucket=BUCKET)
        (root / "ledger").touch()
        writer = LedgerWriter(root / "ledger", keys, [a, b, c])
        cluster = WrittenCluster(root, new_machine, writer.machines, writer)
        writer.start()
        try:
            cluster.await_writes()
            yield cluster
        finally:
            writer.stopping.set()
            writer.join()
        writer.verify(cluster.machines[0])
        cluster.machines[0].output("fsck")
        for machine in machines:  # the next scenario uses the same namespace
            subprocess.run(["ip", "address", "delete", _with_prefix(machine.address), "dev", "lo"], check=False)


def refusal(machine: NodeMachine, *words: str) -> str:
    """The output of a command that must fail."""
    done = machine.run(*words)
    assert done.returncode != 0, done
    return done.stdout + done.stderr


def printed_command(output: str, verb: str) -> list[str]:
    """The arguments of the last `zapfs node VERB` in a message."""
    return shlex.split(re.findall(rf"`zapfs (node {verb}[^`]*)`", output)[-1])


def next_step(condition: dict[str, str]) -> list[str]:
    """The arguments of the first `zapfs` command in a condition's next step."""
    return shlex.split(re.search(r"`zapfs ([^`]+)`", condition["remedy"])[1])


def interrupt(machine: NodeMachine, words: list[str], has_begun: Callable[[], object]) -> None:
    """Run a command, and kill it as soon as it has had an effect."""
    command = [ZAPFS, *words, "--data-dir", str(machine.directory.root)]
    with subprocess.Popen(command, env=clean_environment()) as running:
        try:
            wait_until(lambda: running.poll() is not None or has_begun(), 2 * SECONDS_MAX, interval_s=0.02)
        finally:
            running.kill()
    assert running.returncode <= 0, f"`{shlex.join(words)}` exited with {running.returncode}"


def assert_certificate_required(machine: NodeMachine) -> None:
    """Each member accepts the gateway's password only with a certificate from database_secret."""
    address = stores.database_address(resolve_settings({}, {}, machine.directory.root / "gateway.toml"))
    of_file_host = create_identity(values.key32(machine.directory.read_record().cluster_secret), "file")
    for server in address.servers:
        connect_server(server).close()
        with pytest.raises(Unavailable, match="Access denied"):
            connect_server(replace(server, identity=""))
        with pytest.raises(Unavailable):
            connect_server(replace(server, identity=(of_file_host.key + of_file_host.certificate).decode()))
    assert len(address.servers) == 3
    say("all members require a certificate")
