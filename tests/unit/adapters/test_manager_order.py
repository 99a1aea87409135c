"""The order in which a node tries the managers."""

from types import SimpleNamespace

import grpc
import pytest

from app.adapters.cluster.client import ClientIdentity, ManagerClient
from app.core.errors import Unavailable
from app.core.limits import CONTROL_TRY_SECONDS_MAX
from app.proto import control
from app.proto import control_pb2 as pb


class TimedOut(grpc.RpcError):
    def code(self):
        return grpc.StatusCode.DEADLINE_EXCEEDED

    def details(self):
        return ""

    def trailing_metadata(self):
        return ()


def test_a_manager_that_stalls_does_not_use_up_the_time_of_every_heartbeat():
    now_s = 0.0

    def call(address, method, request, seconds):
        nonlocal now_s
        if address == "sick":
            now_s += seconds
            raise TimedOut
        return pb.HeartbeatReply(header=control.header_message("cluster", address))

    client = ManagerClient(["sick", "well"], ClientIdentity("node"), SimpleNamespace(call=call), lambda: now_s)
    with pytest.raises(Unavailable):
        client.call(control.HEARTBEAT, pb.HeartbeatRequest(), CONTROL_TRY_SECONDS_MAX)
    assert client.call(control.HEARTBEAT, pb.HeartbeatRequest(), CONTROL_TRY_SECONDS_MAX).header.node_id == "well"


def test_a_missing_quorum_is_reported_even_if_the_deadline_ends_the_last_round_after_one_manager():
    def call(address, method, request, seconds):
        tries.append(seconds if len(tries) >= 2 else 0.0)
        raise TimedOut

    tries = []
    client = ManagerClient(["a", "b"], ClientIdentity("node"), SimpleNamespace(call=call), lambda: sum(tries))
    with pytest.raises(Unavailable, match="no quorum of managers is reachable"):
        client.call(control.HEARTBEAT, pb.HeartbeatRequest(), CONTROL_TRY_SECONDS_MAX)
    assert len(tries) == 3
