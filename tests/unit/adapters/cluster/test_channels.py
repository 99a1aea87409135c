"""Connections to managers."""

import socket
from contextlib import closing

import grpc
import pytest

from app.adapters import node_tls
from app.adapters.cluster.client import Channels
from app.proto import control
from app.proto import control_pb2 as pb
from tests.support.cluster.grpc_manager import SECRET


def test_a_slow_handshake_is_not_abandoned_after_the_first_retry_interval():
    identity = node_tls.create_identity(SECRET, "node")
    with socket.create_server(("127.0.0.1", 0)) as silent, closing(Channels(identity)) as channels:
        address = "{}:{}".format(*silent.getsockname())
        with pytest.raises(grpc.RpcError) as caught:
            channels.call(address, control.PROPOSE, pb.ProposeRequest(), 0.4)
    assert caught.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
