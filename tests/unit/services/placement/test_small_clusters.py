"""Checks profiles for small clusters, and the table of the recommended ones in docs/reference/cluster.md, with real
layouts and codecs."""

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
RECOMMENDED = re.findall(r"^\| (\d) \| (\d).* \| `?([\d+]+)(?:`| copies) \| (\d+) % \|$", SECTION, re.MULTILINE)
ROWS = [  # hosts, profile, raw bytes per byte, hosts survived, devices per host, and those to write without a host
    *((3, "3", 3, 2, 1, 1), (3, "2+1", 1.5, 1, 1, 2), (3, "4+2", 1.5, 1, 2, 3)),
    *((4, "3", 3, 2, 1, 1), (4, "2+2", 2, 2, 1, 1), (4, "2+1", 1.5, 1, 1, 1), (4, "3+1", 1.33, 1, 1, 2)),
    *((5, "3", 3, 2, 1, 1), (5, "3+2", 1.67, 2, 1, 1), (5, "3+1", 1.33, 1, 1, 1), (5, "4+1", 1.25, 1, 1, 2)),
]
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
    assert {row[0] for row in RECOMMENDED} == {"3", "4", "5"}
    assert len(RECOMMENDED) == SECTION.count("\n| ") - 1


@pytest.mark.parametrize(("hosts", "devices", "redundancy", "percent"), RECOMMENDED)
def test_recommended_profile_writes_without_a_host_and_survives_a_further_device(hosts, devices, redundancy, percent):
    with cluster_of(int(hosts), int(devices), redundancy) as cluster:
        write(cluster)
        assert 100 * LENGTH * len(CHUNKS) / cluster.store.stats().bytes_live == pytest.approx(int(percent), abs=1)
        for number in cluster.devices:
            cluster.stop(number)
            assert is_readable(cluster, "n0")
    with cluster_of(int(hosts), int(devices), redundancy) as cluster, down(cluster, "n0"):
        write(cluster)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row[1]} on {row[0]}")
def test_profile_uses_the_expected_space_and_survives_the_expected_hosts(row):
    hosts, redundancy, space, survived, devices, _ = row
    with cluster_of(hosts, devices, redundancy) as cluster:
        write(cluster)
        assert cluster.store.stats().bytes_live / LENGTH / len(CHUNKS) == pytest.approx(space, abs=0.01)
        assert host_losses_survived(cluster.placement, cluster.profile) == survived
        assert all(is_readable(cluster, *lost) for lost in combinations(cluster.placement.nodes, survived))
        assert not all(is_readable(cluster, *lost) for lost in combinations(cluster.placement.nodes, survived + 1))


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row[1]} on {row[0]}")
def test_writes_with_a_host_down_need_enough_devices_and_survive_a_further_device(row):
    hosts, redundancy, *_, devices = row
    for host in range(hosts):
        with cluster_of(hosts, devices, redundancy) as cluster:
            assert not list(_layout_shortfalls(cluster.placement, set()))
            with down(cluster, f"n{host}"):
                write(cluster)
            for number in cluster.devices if host == 0 else ():
                cluster.stop(number)
                assert is_readable(cluster, f"n{host}")
    if devices > 1:
        with cluster_of(hosts, devices - 1, redundancy) as cluster, down(cluster, "n0"):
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
