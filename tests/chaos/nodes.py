"""Changes the machines of `zapfs node` under a ledger, and kills one side after each step.

Usage, as root: python -m tests.chaos.nodes [--scenario NAME] [--victim joiner|cluster|none] [--defaults]
"""

import argparse
import hashlib
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from app.core.cluster.machines import VOTING, Machine
from deploy.needs import PATH
from tests.chaos.ledger import Ledger, Model, lines_of
from tests.support.cluster.node_machines import DEFAULTS_VARIABLE, SECONDS_MAX, NodeMachine, node_machines
from tests.support.waiting import wait_until

BUCKET = "ledger"
_IN_NAMESPACE = "_CHAOS_IN_NAMESPACE"
SCENARIOS = {
    "settings": "node_settings.shared_settings",
    "rotation": "node_settings.rotation",
    "addresses": "node_moves.new_addresses",
    "survivor": "node_moves.last_survivor",
    "system-disk": "node_system_disk.full_system_disk",
    "long-outage": "node_repairs.long_outage",
    "data-disk": "node_repairs.replaced_disk",
}
"""Besides the joins. Their modules import this one."""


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
        self._keys = keys

    def run(self) -> None:
        ledger, dice, clients = Ledger(self._path), random.Random(1), {}
        while not self.stopping.wait(1.0):
            key, body = dice.randbytes(8).hex(), dice.randbytes(dice.choice((100, 40_000)))
            machine = dice.choice(self.machines)
            client = clients[machine.endpoint] = clients.get(machine.endpoint) or machine.s3(*self._keys)
            ledger.intend(key, hashlib.md5(body).hexdigest())
            with suppress(BotoCoreError, ClientError):  # the intention stays open, so either state is allowed
                client.put_object(Bucket=BUCKET, Key=key, Body=body)
                ledger.settle(key, happened=True)
        ledger.close()

    def verify(self, machine: NodeMachine) -> None:
        model, client = Model(), machine.s3(*self._keys)
        model.replay(lines_of(self._path))
        assert model.acknowledged, "no write was acknowledged"
        for key, allowed in model.keys.items():
            if allowed.settled:
                body = client.get_object(Bucket=BUCKET, Key=key)["Body"].read()
                assert hashlib.md5(body).hexdigest() == allowed.settled, key
        say(f"all {model.acknowledged} acknowledged writes are intact")


def steps_of_join(joiner: NodeMachine, cluster: NodeMachine) -> dict[str, Callable[[], object]]:
    """What shows that each step has been taken, for a machine that becomes a voting node."""
    root = joiner.directory.root

    def recorded() -> Machine:
        machines = cluster.directory.read_roster().machines
        return next((machine for machine in machines if machine.address == joiner.address), Machine("", "", "", ""))

    return {
        "key saved": lambda: joiner.directory.key_file.exists() or joiner.directory.record_file.exists(),
        "admitted": lambda: recorded().name,
        "secrets saved": joiner.directory.record_file.exists,
        "vote announced": lambda: recorded().vote,
        "vote granted": lambda: recorded().vote == VOTING,
        "manager started": (root / "manager/raft").exists,
        "database copy begun": lambda: any((root / "database/mysql").glob("*")),
        "database copied": (root / "database/mysql/zapfs-member.json").exists,
    }


def join_with_kills(joiner: NodeMachine, token: str, cluster: NodeMachine, victim: str) -> None:
    """A command that has failed is repeated, as an operator would."""
    joiner.enrol("node", "join", token)

    def is_taken(step: Callable[[], object]) -> object:
        if joiner.process.poll() is not None:
            say(f"repeating the join after: {joiner.log_tail().splitlines()[-1]}")
            joiner.repeat()
        return step()

    for name, step in steps_of_join(joiner, cluster).items():
        wait_until(lambda step=step: is_taken(step), SECONDS_MAX, describe=joiner.log_tail, interval_s=0.02)
        say(f"{joiner.name}: {name}")
        if victim == "joiner":
            joiner.kill()
            joiner.repeat()
        elif victim == "cluster" and name != "key saved":  # a replacement is admitted only by a working majority
            cluster.kill()
            cluster.boot()


def daily_changes(create: Callable[[str, int], NodeMachine], first: NodeMachine, others: list[NodeMachine]) -> None:
    """Add a storage-only and a full machine, restart two, and remove a voting node."""
    storage, fourth = create("s", 21), create("d", 22)
    storage.enrol("node", "join", first.output("node", "token", "--storage-only").strip())
    fourth.enrol("node", "join", first.output("node", "token").strip())
    first.wait_highly_available("a", "b", "c", "d", "s")
    secrets = first.directory.master_key_file.read_text().strip(), first.directory.read_record().database_password
    for path in (path for path in storage.directory.root.rglob("*") if path.is_file() and path.name != "ballast"):
        with suppress(FileNotFoundError):
            assert not any(secret.encode() in path.read_bytes() for secret in secrets), path
    say("added two machines; the storage-only one has no master key")
    first.output("admin", "node", "remove", others[0].name, "--wait")
    assert others[0].process.wait(SECONDS_MAX) == 2
    remaining = [first, *others[1:], fourth, storage]
    first.wait_highly_available(*(machine.name for machine in remaining))
    wait_until(lambda: " 0 down" in first.output("admin", "cluster", "status"), SECONDS_MAX, interval_s=3)
    say(f"removed {others[0].name}")
    first.output("admin", "node", "restart", "--all", "--wait")
    assert all(machine.log.read_text(errors="replace").count("\nrestarting, as") == 1 for machine in remaining)
    first.wait_highly_available(*(machine.name for machine in remaining))
    say("restarted all machines")


def run(root: Path, victim: str) -> None:
    say(f"killing: {victim}")
    with node_machines(root) as create:
        a, b, c = create("a", 11), create("b", 12), create("c", 13)
        a.enrol("node", "init")
        a.wait_ready()
        tokens, keys = a.printed_tokens(), list(a.root_credentials().values())
        a.s3(*keys).create_bucket(Bucket=BUCKET)
        writer = LedgerWriter(root / "ledger", keys, [a, b, c])
        writer.start()
        b.enrol("node", "join", tokens[0])
        b.wait_ready()
        join_with_kills(c, tokens[1], a, victim)
        b.wait_highly_available("a", "b", "c")
        say("highly available")
        a.kill()
        wait_until(lambda: b.listing().get("must_not_fail") == ["b", "c"], SECONDS_MAX, interval_s=3)
        new = create("new", 14)
        writer.machines = [b, c, new]
        join_with_kills(new, b.output("node", "token", "--replace", "a").strip(), b, victim)
        b.wait_highly_available("a", "b", "c")
        say("replaced a at a new address")
        a.boot()
        assert a.process.wait(SECONDS_MAX) == 2, "the former machine must stop"
        if victim != "cluster":
            new.name = "a"
            daily_changes(create, c, [b, new])
        writer.stopping.set()
        writer.join()
        writer.verify(c)


def play(scenario: Callable[[Path], None]) -> None:
    root = Path(tempfile.mkdtemp(prefix="zapfs-nodes-"))
    say(f"the logs are in {root}")
    scenario(root)
    subprocess.run(["rm", "-r", root], check=True)  # kept after a failure


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--victim", action="append", choices=("joiner", "cluster", "none"))
    parser.add_argument("--scenario", action="append", choices=("joins", *SCENARIOS))
    parser.add_argument("--defaults", action="store_true", help="use the default timers and sizes")
    given = parser.parse_args()
    if _IN_NAMESPACE not in os.environ:
        script = 'ip link set lo up && exec "$@"'
        environment = {_IN_NAMESPACE: "1", "PATH": PATH, DEFAULTS_VARIABLE: "1" if given.defaults else ""}
        command = [
            "unshare",
            "--net",
            "--mount",
            "sh",
            "-c",
            script,
            "sh",
            sys.executable,
            "-m",
            __spec__.name,
            *sys.argv[1:],
        ]
        return subprocess.run(command, env=os.environ | environment, check=False).returncode
    for name in given.scenario or ("joins", *SCENARIOS):
        say(f"scenario: {name}")
        if name == "joins":
            for victim in given.victim or ("joiner", "cluster"):
                play(partial(run, victim=victim))
        else:
            module, function = SCENARIOS[name].split(".")
            play(getattr(import_module(f"tests.chaos.{module}"), function))
    return 0


if __name__ == "__main__":
    sys.exit(main())
