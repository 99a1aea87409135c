"""A manager that is stopped passes its leadership on."""

from contextlib import suppress

from app.core.errors import StoreError
from tests.support.cluster.manager_processes import managers
from tests.support.waiting import SECONDS_MAX, wait_until


def test_stopping_leader_hands_over_its_leadership(tmp_path):
    """The second of two managers cannot win an election once the first is gone. With its long election timeout, it
    remains the leader for long enough to be seen."""
    with managers(tmp_path, 1) as cluster:
        first = cluster.leader()
        second = cluster.add("manager-2").start(join=first.address, raft_election_ms="10000")
        client = cluster.client()

        def seen(check):
            with suppress(StoreError):
                return check(client.managers())

        def has_joined(status):
            """A manager is listed after the first of the two steps of its join."""
            return [bool(node.grpc_address and node.raft_address) for node in status.nodes] == [True, True]

        wait_until(lambda: seen(has_joined), describe=second.log_path.read_text)
        assert cluster.leader() is first
        first.process.terminate()
        wait_until(lambda: seen(lambda status: status.leader == second.node_id), describe=first.log_path.read_text)
        assert first.process.wait(SECONDS_MAX) == 0
