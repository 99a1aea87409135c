"""Heartbeat replies carry only changes, and nodes of release 0.4.0 still exchange full ones."""

import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster.client import Channels
from app.core.placement.cluster_map import DeviceReport, NodeHealth, NodeReport
from app.proto import control
from app.proto import control_pb2 as pb
from tests.support.cluster.grpc_manager import Manager, follower


def report(name: str, sent_ms: int = 0, bytes_free: int = 1) -> NodeReport:
    return NodeReport(name, "file", sent_ms, devices=(DeviceReport(1, "up", 100, bytes_free, 0, 0),))


def reports(health) -> dict[str, NodeReport]:
    return {name: replace(node.report, sent_ms=0) for name, node in health.items()}


@pytest.fixture
def manager() -> Iterator[Manager]:
    manager = Manager()
    yield manager
    manager.stop()


@pytest.fixture
def replies(monkeypatch) -> list[pb.HeartbeatReply]:
    """Every reply that a client receives."""
    received, call = [], Channels.call

    def recording(*arguments):
        received.append(call(*arguments))
        return received[-1]

    monkeypatch.setattr(Channels, "call", recording)
    return received


@pytest.mark.parametrize("hosts", [3, 200])
def test_reply_has_only_the_nodes_that_changed(manager, replies, hosts):
    with closing(follower(manager, node_id="own")) as client:
        for sent_ms, changed in ((1, 1), (2, 1), (3, 7)):
            for number in range(hosts):
                manager.heartbeats.record(report(f"host-{number}", sent_ms, 1 if number else changed))
            client.send_heartbeat(report("own", sent_ms))
        assert [len(reply.nodes) for reply in replies] == [hosts + 1, 0, 1]
        assert reports(client.health()) == reports(client.fetch_health())
        assert client.health()["host-1"].report.sent_ms == 3


def test_nodes_that_the_leader_has_forgotten_disappear(manager):
    manager.heartbeats.record(report("gone"))
    with closing(follower(manager, node_id="own")) as client:
        client.send_heartbeat(report("own"))
        manager.heartbeats.clear()
        client.send_heartbeat(report("own"))
        assert client.health().keys() == {"own"}


def test_manager_of_an_earlier_release_replaces_all_nodes(manager, monkeypatch):
    manager.heartbeats.record(report("gone"))
    with closing(follower(manager, node_id="own")) as client:
        client.send_heartbeat(report("own"))
        full = pb.HeartbeatReply(nodes=[control.health_message(NodeHealth("own", True, 1, report("own")))])
        monkeypatch.setattr(control.HealthMessages, "reply", lambda *_: full)
        client.send_heartbeat(report("own"))
        assert client.health().keys() == {"own"}


def test_requests_without_a_revision_or_with_that_of_another_manager_get_all_nodes():
    healths = [NodeHealth("a", True, 1, report("a"))]
    own, other = (control.HealthMessages(lambda: os.urandom(8)) for _ in range(2))
    own.reply(healths, pb.HealthRevision())
    for known in (pb.HeartbeatRequest().known, other.reply(healths, pb.HealthRevision()).revision):
        reply = own.reply(healths, known)
        assert (reply.is_partial, len(reply.nodes)) == (False, 1)


def test_node_that_goes_down_is_sent_once_with_the_time_of_its_last_heartbeat():
    messages = control.HealthMessages(lambda: os.urandom(8))
    reply = messages.reply([NodeHealth("a", True, 1, report("a"))], pb.HealthRevision())
    sent = []
    for is_up in (True, False, False):
        reply = messages.reply([NodeHealth("a", is_up, 9, report("a"))], reply.revision)
        sent.append([(node.up, node.seen_ms) for node in reply.nodes])
    assert sent == [[], [(False, 9)], []]
