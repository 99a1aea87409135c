"""A member confirms only entries that it has synced. The simulation seldom loses power in the instant between."""

from concurrent.futures import Future

from tests.raft.world import Network, World


def test_follower_acknowledges_only_synced_entries(monkeypatch):
    send, unsynced = Network.send, []

    def noting(network, peer, message):
        if message["type"] == "ack" and message["ok"]:
            unsynced.append(len(network._node.core.log._pending))
        send(network, peer, message)

    monkeypatch.setattr(Network, "send", noting)
    world = World(0)
    world.time.run_until(world.time.now + 2)
    world.propose()
    world.time.run_until(world.time.now + 1)
    assert world.judge.acknowledged
    assert set(unsynced) == {0}


def test_only_member_acknowledges_only_synced_entries():
    world, waiter, unsynced = World(0, nodes=1), Future(), []
    world.time.run_until(world.time.now + 2)
    node = world.nodes["n0"]
    waiter.add_done_callback(lambda _: unsynced.append(len(node.core.log._pending)))
    node.inside(lambda: node.core.submit("command", b"operation", waiter))
    world.time.run_until(world.time.now + 1)
    assert (waiter.result(0), unsynced) == (b"0", [0])
