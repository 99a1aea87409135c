"""Joins, a replacement, a removal and restarts in a cluster of `zapfs node`. One side is killed after each step."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from app.core.cluster.machines import VOTING, Machine
from tests.chaos.node_cluster import BUCKET, LedgerWriter, say
from tests.support.cluster.node_machines import SECONDS_MAX, NodeMachine, node_machines
from tests.support.waiting import wait_until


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


def joins(root: Path, victim: str) -> None:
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
