"""Probes of ports on loopback. tests/system/cluster/test_node_firewalls.py has real firewalls."""

import select
import socket
from functools import cache

import pytest

from app.cli.node.port_check import connection_problems
from app.core.cluster.joins import JoinPeer
from app.runtime import port_probe
from app.runtime.port_probe import blocked_ports


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        yield server


def test_an_open_port_is_reached_without_a_connection_even_if_the_probe_stalls(listener, monkeypatch):
    has_dropped = port_probe._has_dropped
    pending = []
    connections = select.poll()
    connections.register(listener, select.POLLIN)

    def stall(probe):
        pending.extend(connections.poll(300))  # longer than the kernel delays an ACK
        return has_dropped(probe)

    monkeypatch.setattr(port_probe, "_has_dropped", stall)
    assert blocked_ports([listener.getsockname()], are_listening=False) == set()
    assert pending == []


def test_a_reset_counts_as_blocked_only_if_the_port_should_be_listening():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        target = bound.getsockname()
        assert blocked_ports([target], are_listening=False) == set()
        assert blocked_ports([target], are_listening=True) == {target}


def test_a_port_that_drops_packets_is_blocked(listener):
    target = listener.getsockname()
    with socket.create_connection(target):  # fills the listener's queue
        assert blocked_ports([target], are_listening=False, seconds=0.1) == {target}


def test_kernel_that_cannot_count_drops_reports_nothing_blocked_and_warns_once(listener, monkeypatch):
    warnings = []
    monkeypatch.setattr(port_probe, "_SO_MEMINFO", 9999)  # unknown, as the real one is before Linux 4.12
    monkeypatch.setattr(port_probe, "_can_count_drops", cache(port_probe._can_count_drops.__wrapped__))
    monkeypatch.setattr(port_probe, "warn", lambda event, error: warnings.append(event))
    address, port = listener.getsockname()
    for _ in range(2):
        assert list(connection_problems(address, [JoinPeer("b", address, (port,), ())])) == []
    assert warnings == ["the ports of other machines are not checked, because that needs Linux 4.12"]
    with socket.socket() as bound:  # the ports of a joining machine are still checked
        bound.bind((address, 0))
        assert blocked_ports([bound.getsockname()], are_listening=True) == {bound.getsockname()}
