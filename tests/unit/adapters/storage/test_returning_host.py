"""A process notices the return of a file host without any request."""

from contextlib import closing, contextmanager
from dataclasses import replace
from unittest.mock import patch

import gevent
import pytest
from gevent import socket
from gevent.event import Event

from app.adapters.storage import file_host_client
from app.adapters.storage.file_host_client import NodeIdentity
from app.adapters.storage.host_watch import HostWatch
from app.adapters.storage.remote_device import DeviceDirectory
from app.core import limits
from app.core.errors import Unavailable
from app.core.placement.cluster_map import STANDARD, replicated_profile
from tests.support.storage.file_host import KEY, now_ms
from tests.support.storage.memory_cluster import placement_of
from tests.support.waiting import until

HANGS = None


@contextmanager
def failed_host(probe, *, hangs=False):
    """The devices after a call to the host of device 1 has failed, and the list of placements; the last one counts."""
    with socket.socket() as refusing, patch.object(file_host_client, "responds", probe):
        refusing.bind(("127.0.0.1", 0))
        if hangs:
            refusing.listen()
        placement = placement_of(replicated_profile(1, STANDARD, 2), 2)
        addresses = {"n1": f"127.0.0.1:{refusing.getsockname()[1]}", "n2": "never-called:1"}
        nodes = {name: replace(node, address=addresses[name]) for name, node in placement.nodes.items()}
        placements = [replace(placement, nodes=nodes)]
        identity = NodeIdentity(KEY, "gateway", now_ms, lambda: 0.0)
        with closing(DeviceDirectory(lambda: placements[-1], identity, None)) as hosts:
            hosts.device(2)
            with pytest.raises(Unavailable, match="no response" if hangs else "no connection"):
                hosts.device(1).stats()
            assert not hosts.is_node_up(1)
            yield hosts, placements


@pytest.mark.parametrize(
    ("probes", "is_up"),
    [((False, False, False, True), True), ((HANGS, True), True), ((True,), False)],
    ids=["returns", "resumes", "only calls fail"],
)
def test_host_is_up_again_once_a_probe_that_had_failed_succeeds(monkeypatch, probes, is_up):
    monkeypatch.setattr(limits, "BLOB_HOST_RETRY_SECONDS", 0.001)
    results = list(probes)

    def probe(address):
        result = results.pop(0)
        return Event().wait() if result is HANGS else result

    with failed_host(probe) as (hosts, _):
        until(lambda: not results)
        assert hosts.is_node_up(1) == is_up


def test_host_that_hung_is_up_again_once_it_responds(monkeypatch):
    monkeypatch.setattr(limits, "BLOB_HOST_RETRY_SECONDS", 0.001)
    monkeypatch.setattr(limits, "BLOB_RESPONSE_SECONDS_MAX", 0.05)
    resumed = Event()
    with failed_host(lambda _: resumed.is_set(), hangs=True) as (hosts, _):
        gevent.idle()
        resumed.set()
        until(lambda: hosts.is_node_up(1))


def test_host_that_responds_as_slowly_as_before_has_not_returned(monkeypatch):
    monkeypatch.setattr(limits, "BLOB_HOST_RETRY_SECONDS", 0.001)
    probes = []

    def probe(address):
        probes.append(address)
        return not Event().wait(50 * limits.BLOB_HOST_RETRY_SECONDS)

    with failed_host(probe) as (hosts, _):
        until(lambda: len(probes) > 2 or hosts.is_node_up(1))
        assert not hosts.is_node_up(1)


def test_host_is_probed_by_one_greenlet_with_pauses_and_not_after_its_close():
    probes = []
    watch = HostWatch(lambda: probes.append("probe"))
    watch.watch_for_return(list)
    watch.watch_for_return(list)
    gevent.idle()
    assert len(probes) == 2
    watch.close()
    gevent.idle()
    watch.watch_for_return(list)
    gevent.idle()
    assert len(probes) == 2


def test_removed_host_is_no_longer_probed():
    probing = set()

    def probe(address):
        probing.add(address)
        try:
            Event().wait()
        finally:
            probing.remove(address)

    with failed_host(probe) as (hosts, placements):
        until(lambda: probing)
        placements.append(replace(placements[0], nodes={"n2": placements[0].nodes["n2"]}))
        hosts.device(2)
        until(lambda: not probing)
