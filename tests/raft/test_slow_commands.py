"""A command that computes for longer than the election timeout, as a large layout does."""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from app.adapters.raft.node import RaftNode
from app.adapters.raft.types import RaftConfig, RaftRole, StartMode
from tests.raft.process import addresses
from tests.support.waiting import SECONDS_MAX, wait_until

ELECTION_MS = 1_000


class Machine:
    """Keeps its commands. On the leader, b"slow" holds the interpreter until it is released."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []
        self.released = threading.Event()
        self.released.set()

    def apply(self, command: bytes) -> bytes:
        self.commands.append(command)
        while command == b"slow" and not self.released.is_set():
            pass
        return command

    def snapshot(self) -> bytes:
        assert self.released.is_set() or b"slow" not in self.commands, "a snapshot in the middle of a command"
        return b",".join(self.commands)

    def restore(self, state: bytes) -> None:
        self.commands = state.split(b",")


@pytest.fixture
def members(tmp_path) -> Iterator[dict[RaftNode, Machine]]:
    peers = addresses(3)
    with ExitStack() as stack:
        found = {}
        for name, address in peers.items():
            config = RaftConfig(
                name,
                address,
                tmp_path / name,
                None,
                peers,
                start=StartMode.BOOTSTRAP,
                election_ms=ELECTION_MS,
                compact_entries=2,
            )
            machine = Machine()
            found[stack.enter_context(closing(RaftNode(config, machine, os.urandom)))] = machine
            stack.callback(machine.released.set)
        yield found


def test_slow_command_causes_no_election_and_keeps_the_order(members):
    leader = wait_until(lambda: next((node for node in members if node.status().role is RaftRole.LEADER), None))
    leader.propose(b"before", SECONDS_MAX)
    term = leader.status().term
    members[leader].released.clear()
    proposers = [threading.Thread(target=leader.propose, args=(word, SECONDS_MAX)) for word in (b"slow", b"after")]
    proposers[0].start()
    wait_until(lambda: b"slow" in members[leader].commands)
    proposers[1].start()
    end_s = time.monotonic() + 3 * ELECTION_MS / 1000
    wait_until(lambda: time.monotonic() > end_s)
    assert [node.status().term for node in members] == [term] * 3
    assert members[leader].commands == [b"before", b"slow"]
    members[leader].released.set()
    for proposer in proposers:
        proposer.join()
    wait_until(lambda: all(machine.commands == [b"before", b"slow", b"after"] for machine in members.values()))
