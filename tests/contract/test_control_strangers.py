"""Strangers and impostors at a manager's gRPC port: cut off, or rejected with a one-line error."""

import socket
import time
from contextlib import closing

import pytest

from app.adapters.cluster.client import ManagerAccess, RemoteCluster
from app.core import limits
from app.core.cluster.commands import PutManagerAddress
from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeReport
from tests.support.cluster.grpc_manager import SECRET, Manager

pytestmark = pytest.mark.system


@pytest.fixture
def manager():
    made = Manager()
    yield made
    made.stop()


def test_unauthenticated_connection_is_closed(manager):
    host, _, port = manager.address.rpartition(":")
    with socket.create_connection((host, int(port))) as silent, socket.create_connection((host, int(port))) as slow:
        slow.sendall(b"\x16\x03\x01\x02\x00")  # the head of a ClientHello that never comes
        for stranger in (silent, slow):
            stranger.settimeout(2 * limits.CONTROL_HELLO_SECONDS_MAX)
            assert stranger.recv(1) == b""


def test_no_node_takes_a_managers_name(manager):
    manager.authority.submit(PutManagerAddress("p", "manager-1", manager.address))
    client = RemoteCluster(ManagerAccess([manager.address], "manager-1", SECRET), time.monotonic)
    with pytest.raises(Unavailable, match="manager-1 is a manager, so this node needs a different node_id"):
        client.send_heartbeat(NodeReport("manager-1", "file", 1))
    client.close()


def test_manager_with_a_secondary_secret_accepts_nodes_with_either_secret():
    new = bytes(reversed(range(32)))
    manager = Manager(secret=new, secondary=SECRET)
    try:
        for node, secret, secondary in (("behind", SECRET, new), ("level", new, SECRET), ("ahead", new, b"")):
            with closing(
                RemoteCluster(ManagerAccess([manager.address], node, secret, "", secondary), time.monotonic)
            ) as client:
                client.send_heartbeat(NodeReport(node, "metadata", 1))
                assert node in client.health()
    finally:
        manager.stop()
