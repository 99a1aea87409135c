"""Checks each row of the table of profiles for small clusters in docs/reference/cluster.md, with real layouts and
codecs."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations

import gevent
import pytest

from app.core import limits
from app.core.errors import DataUnavailable, StoreError
from app.core.placement.cluster_map import (
    IN,
    STANDARD,
    Device,
    Node,
    Placement,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.group_assignment import host_losses_survived, next_epoch
from app.services.cluster.admin import _layout_shortfalls
from tests.support.server import ROOT
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import MemoryCluster, placed
from tests.support.waiting import until

SECTION = (ROOT / "docs/reference/cluster.md").read_text().partition("### Three to five hosts")[2].partition("\n#")[0]
ROWS = re.findall(r"^\| (\d) \| `([\d+]+)` \| ([\d.]+) \| (\d) \| (\d) \| (\d) \|$", SECTION, re.MULTILINE)
CHUNKS = range(1, 5)
LENGTH = 120_000


@contextmanager
def cluster_of(hosts: int, devices: int, redundancy: str) -> Iterator[MemoryCluster]:
    """Build a cluster with the given `devices` on each host."""
    data, _, parity = redundancy.partition("+")
    profile = (
        erasure_coded_profile(1, STANDARD, int(data), int(parity))
        if parity
        else replicated_profile(1, STANDARD, int(data))
    )
    with placed(profile, hosts * devices) as cluster:
        unplaced = Placement(
            groups=16,
            nodes={f"n{host}": Node(f"n{host}", "", "default", 0) for host in range(hosts)},
            devices={
                number: Device(number, f"{number:032x}", f"n{number % hosts}", 1, IN) for number in cluster.devices
            },
            profiles={1: profile},
            classes={STANDARD: 1},
            automatic=False,
        )
        cluster.placement = next_epoch(unplaced)
        yield cluster


@contextmanager
def down(cluster: MemoryCluster, *hosts: str) -> Iterator[None]:
    cluster.stop(*(number for number, device in cluster.placement.devices.items() if device.node_id in hosts))
    yield
    cluster.start()


def is_readable(cluster: MemoryCluster, *lost: str) -> bool:
    with down(cluster, *lost):
        try:
            read = [cluster.read(number, LENGTH) for number in CHUNKS]
        except StoreError:
            return False
    assert read == [payload_of(number, LENGTH) for number in CHUNKS]
    return True


def write(cluster: MemoryCluster) -> None:
    for number in CHUNKS:
        cluster.put(number, LENGTH)


def test_table_covers_three_to_five_hosts():
    assert {row[0] for row in ROWS} == {"3", "4", "5"}
    assert len(ROWS) == SECTION.count("\n| ") - 1


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row[1]} on {row[0]}")
def test_profile_uses_the_documented_space_and_survives_the_documented_hosts(row):
    hosts, redundancy, space, survived, devices, _ = row
    with cluster_of(int(hosts), int(devices), redundancy) as cluster:
        write(cluster)
        assert cluster.store.stats().bytes_live / LENGTH / len(CHUNKS) == pytest.approx(float(space), abs=0.01)
        assert host_losses_survived(cluster.placement, cluster.profile) == int(survived)
        assert all(is_readable(cluster, *lost) for lost in combinations(cluster.placement.nodes, int(survived)))
        assert not all(is_readable(cluster, *lost) for lost in combinations(cluster.placement.nodes, int(survived) + 1))


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row[1]} on {row[0]}")
def test_writes_with_a_host_down_need_the_documented_devices_and_survive_a_further_device(row):
    hosts, redundancy, *_, devices = row
    for host in range(int(hosts)):
        with cluster_of(int(hosts), int(devices), redundancy) as cluster:
            assert not list(_layout_shortfalls(cluster.placement, set()))
            with down(cluster, f"n{host}"):
                write(cluster)
            for number in cluster.devices if host == 0 else ():
                cluster.stop(number)
                assert is_readable(cluster, f"n{host}")
    if int(devices) > 1:
        with cluster_of(int(hosts), int(devices) - 1, redundancy) as cluster, down(cluster, "n0"):
            assert any("cannot accept writes while" in line for line in _layout_shortfalls(cluster.placement, set()))
            with pytest.raises(DataUnavailable, match="required devices"):
                write(cluster)


def hold_last_fragment(cluster: MemoryCluster) -> "gevent.Greenlet":
    """Starts a write of 4+2, and returns when five fragments, the quorum, are stored."""
    cluster.devices[cluster.homes(1)[-1]].gate.clear()
    writing = gevent.spawn(cluster.store.put, cluster.name(1), memoryview(payload_of(1, LENGTH)))
    until(lambda: len(cluster.holding(1)) == 5)
    gevent.idle()
    return writing


def test_write_waits_for_the_fragment_that_it_needs_to_survive_a_host(monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 60.0)
    with cluster_of(3, 2, "4+2") as cluster:
        writing = hold_last_fragment(cluster)
        assert not writing.ready(), "the loss of a host with two of the five fragments would lose the chunk"
        cluster.devices[cluster.homes(1)[-1]].gate.set()
        writing.get(timeout=30)


def test_write_does_not_wait_for_a_fragment_that_it_does_not_need(monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 60.0)
    with cluster_of(6, 1, "4+2") as cluster:
        hold_last_fragment(cluster).get(timeout=20)


def test_write_with_a_quorum_does_not_wait_for_a_hanging_device(monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.05)
    with cluster_of(3, 2, "4+2") as cluster:
        hold_last_fragment(cluster).get(timeout=20)
