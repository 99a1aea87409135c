"""New addresses, and the last survivor of a cluster of `zapfs node`. Each repair follows the printed next steps."""

import re
import shlex
import shutil
from pathlib import Path

from tests.chaos.node_cluster import (
    WrittenCluster,
    give_address,
    interrupt,
    printed_command,
    refusal,
    say,
    written_cluster,
)
from tests.support.cluster.node_machines import SECONDS_MAX, NodeMachine
from tests.support.waiting import wait_until


def new_addresses(root: Path) -> None:
    """One machine moves while the others serve. Then all move to an IPv6 network."""
    with written_cluster(root) as cluster:
        refuse_copy(cluster)
        move_one_machine(cluster)
        move_all_machines(cluster)


def _await_missing_address(machine: NodeMachine) -> None:
    def status() -> str:
        return machine.directory.status_file.read_text() if machine.directory.status_file.exists() else ""

    wait_until(lambda: "`zapfs node move NEW_ADDRESS`" in status(), SECONDS_MAX, describe=machine.log_tail)


def _database_files(machine: NodeMachine) -> set[int]:
    return {path.stat().st_ino for path in machine.directory.root.glob("database/mysql/zapfs/*.frm")}


def refuse_copy(cluster: WrittenCluster) -> None:
    original = cluster.machines[2]
    copy = cluster.new_machine("c", 23)
    roles = shutil.ignore_patterns("database", "manager", "gateway", "file")
    shutil.copytree(original.directory.root, copy.directory.root, ignore=roles)
    for option in (), ("--not-a-copy",):
        assert f"c still responds at {original.address}" in refusal(copy, "node", "move", copy.address, *option)
    assert copy.directory.read_roster().named("c").address == original.address


def move_one_machine(cluster: WrittenCluster) -> None:
    a, _, c = cluster.machines
    files = _database_files(c)
    give_address(c, "10.9.0.24")
    _await_missing_address(c)
    assert "`zapfs node move NEW_ADDRESS`" in refusal(c, "node", "run", "--check")
    words = ["node", "move", c.address]
    interrupt(c, words, lambda: a.directory.read_roster().named("c").address == c.address)
    c.kill()
    c.boot()
    wait_until(c.directory.status_file.exists, SECONDS_MAX)
    say(c.output(*words))
    cluster.await_recovery()
    assert _database_files(c) == files, "the database was copied"


def move_all_machines(cluster: WrittenCluster) -> None:
    for machine in cluster.machines:
        machine.kill()
    for number, machine in enumerate(cluster.machines, 1):
        give_address(machine, f"fd00:9::{number}")
        machine.boot()
    first = cluster.machines[0]
    _await_missing_address(first)
    printed = refusal(first, "node", "move", first.address)
    assert "two clusters accept writes" in printed
    assert printed_command(printed, "move")[-1] == "--not-a-copy"
    for machine in cluster.machines:
        _await_missing_address(machine)
        machine.output("node", "move", *(f"{one.name}={one.address}" for one in cluster.machines), "--not-a-copy")
    first.kill()
    first.boot()
    cluster.await_recovery()
    wait_until(lambda: not any(machine.directory.read_moves() for machine in cluster.machines), SECONDS_MAX)
    assert "10.9.0." not in first.output("admin", "cluster", "manager", "list")
    say("moved all machines")


def last_survivor(root: Path) -> None:
    """Two machines are destroyed and replaced. They then return, and are refused."""
    with written_cluster(root) as cluster:
        lost = cluster.machines[1:]
        continue_alone(cluster)
        refuse_lost_machines(cluster, lost)
        replace_lost_machines(cluster)
        refuse_lost_machines(cluster, lost)


def continue_alone(cluster: WrittenCluster) -> None:
    a, b, c = cluster.machines
    cluster.writer.machines = [a]  # so that the survivor has every acknowledged write
    cluster.await_writes()
    c.kill()
    assert "b responds" in refusal(a, "node", "continue-alone", "--never-restart", "b", "c")
    b.kill()
    printed = refusal(a, "node", "continue-alone")
    assert "two clusters would accept writes" in printed
    words = printed_command(printed, "continue-alone")
    steps = (
        a.directory.alone_file.exists,
        lambda: a.directory.read_record().needs_pause,
        lambda: len(a.directory.read_roster().voters) == 1,
    )
    for step in steps:
        interrupt(a, words, step)
        a.kill()
        a.boot()
        wait_until(a.directory.status_file.exists, SECONDS_MAX)
    say(a.output(*words))
    assert "without its other voting nodes" in a.output("admin", "gc", "status")
    cluster.await_writes()
    cluster.writer.verify(a)


def refuse_lost_machines(cluster: WrittenCluster, lost: list[NodeMachine]) -> None:
    for machine in lost:
        machine.boot()
    for machine in lost:
        assert machine.process.wait(SECONDS_MAX) == 2
        assert "was removed from its cluster" in machine.log_tail()
    cluster.await_writes()


def replace_lost_machines(cluster: WrittenCluster) -> None:
    a = cluster.machines[0]
    cluster.replace(1, 25)
    cluster.replace(2, 26)
    cluster.writer.machines = cluster.machines

    def follow_steps() -> bool:
        listing = a.listing()
        is_spread = listing.get("highly_available", False)
        if is_spread and (
            command := re.search(r"run `zapfs (admin cluster remove-devices [^`]+)`", listing["waiting_for"])
        ):
            say(f"following: {listing['waiting_for']}")
            a.output(*shlex.split(command[1]))
        return is_spread and all(len(machine["devices"]) == 1 for machine in listing["machines"])

    wait_until(follow_steps, SECONDS_MAX, describe=a.listing, interval_s=3)
    cluster.await_recovery()
    a.output("admin", "gc", "resume")
