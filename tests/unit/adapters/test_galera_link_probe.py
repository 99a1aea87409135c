"""Probes of a supervisor on loopback."""

import socket
import threading
import time
from contextlib import closing, contextmanager

import pytest

from app.adapters.galera import link_probe, peers
from app.adapters.galera.link_probe import LinkProbe
from app.adapters.node_tls import create_identity, socket_context
from app.core.database_members import Phase, Report
from app.core.limits import MEMBER_PORTS
from app.core.link_traffic import Period
from app.core.sick_members import Reach, Vote

IDENTITY = create_identity(bytes(32), "database")
VOTE = Vote({"b:1": "mtu"}, ("c:1",))


def probe_of(listener):
    name = f"127.0.0.1:{listener.getsockname()[1] - MEMBER_PORTS + 1}"
    return name, LinkProbe(name, socket_context(IDENTITY, server=False), time.monotonic)


@contextmanager
def supervisor(vote, busy=None):
    """Yields the probe, and an event without which the supervisor does not respond."""
    listener = socket.create_server(("127.0.0.1", 0))  # its thread never ends, so it stays open
    name, probe = probe_of(listener)
    running = threading.Event()
    running.set()

    def respond(_):
        running.wait()
        return Report(name, (name,), Phase.SYNCED, vote=vote, excluded={"b:1": "mtu"}, busy=busy)

    peers.serve_reports(listener, IDENTITY, respond)
    with closing(probe):
        yield probe, running
    running.set()


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(link_probe, "PROBE_SECONDS_MAX", 30)


def test_a_probe_returns_the_vote_and_the_kernels_measurements():
    with supervisor(VOTE) as (probe, _):
        for size in (peers.ECHO_BYTES_MAX, 1):
            result, report = probe.run(size)
            assert (result.reach, report.vote, report.excluded) == (Reach.TRANSFER, VOTE, {"b:1": "mtu"})
            assert 0 < result.shortest_round_trip_s <= result.round_trip_s


@pytest.mark.parametrize("busy", [Period(-5, 0.5), None])
def test_a_probe_has_the_peers_traffic_in_local_time_or_none_from_an_older_release(busy):
    with supervisor(VOTE, busy) as (probe, _):
        result, _ = probe.run(1)
    assert result.peer_busy == (busy and pytest.approx(busy.shifted(result.period.began_s)))


def test_a_supervisor_that_hangs_differs_from_a_link_that_is_down(monkeypatch):
    with supervisor(VOTE) as (probe, running):
        probe.run(1)
        running.clear()
        monkeypatch.setattr(link_probe, "PROBE_SECONDS_MAX", 0.5)
        assert probe.run(1).probe.reach is Reach.KERNEL


def test_a_supervisor_of_an_older_release_is_never_judged(monkeypatch):
    with supervisor(None) as (probe, running):
        result, report = probe.run(1)
        assert (result, report.phase) == (None, Phase.SYNCED)
        running.clear()
        monkeypatch.setattr(link_probe, "PROBE_SECONDS_MAX", 0.1)
        assert probe.run(1) == (None, None)


def test_a_stopped_supervisor_is_not_judged():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        assert probe_of(bound)[1].run(1) == (None, None)
