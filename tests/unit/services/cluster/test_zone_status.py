"""The reported number of zones that may fail, compared with what real writes and reads survive."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import count

import gevent
import pytest

from app.cli.output import format_status
from app.core.cluster.commands import PutManagerAddress, PutProfile, RaiseFormats
from app.core.cluster.state import LAYOUT_CHANGES, ZONES
from app.core.errors import CommandRefused, Unavailable
from app.core.health import codes
from app.core.placement.cluster_map import (
    STANDARD,
    DeviceReport,
    NodeHealth,
    NodeRelease,
    NodeReport,
    RedundancyCounts,
    erasure_coded_profile,
    group_of,
    replicated_profile,
)
from app.core.placement.database_report import GALERA, SYNCED, DatabaseMember, DatabaseReport
from app.core.placement.zones import zone_of
from app.operations.node import credentials
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges, DeviceSelection
from app.services.cluster.stop_check import StopCheck
from app.services.context import ClockAndIds
from tests.support.cluster.zones import ZonedState, tolerated
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import MemoryCluster, placed, placed_name
from tests.support.waiting import until

TIB = 1 << 40
FOUR_TWO = erasure_coded_profile(0, STANDARD, 4, 2)
PROFILES = [
    FOUR_TWO,
    *(replicated_profile(0, STANDARD, copies) for copies in (2, 3, 4)),
    *(erasure_coded_profile(0, STANDARD, *shape) for shape in ((2, 1), (2, 2), (3, 3))),
]


class Observed:
    """A cluster as its managers see it. Each letter of `managers`, `members` and `gateways` is the zone of one."""

    def __init__(self, cluster: ZonedState, managers="abc", members="abc", gateways="abc") -> None:
        self.cluster = cluster
        self.down: set[str] = set()
        self.used = TIB // 10
        self.counts = RedundancyCounts(full=10)
        self.managers = {f"manager-{n}": NodeRelease("0.5.0", ZONES, zone.strip()) for n, zone in enumerate(managers)}
        for number, name in enumerate(self.managers):
            cluster.apply(PutManagerAddress, name, f"10.0.2.{number}:8050")
        self.members = tuple(
            DatabaseMember(f"10.0.3.{number}:3306", SYNCED, f"db{number}", votes=True, zone=zone.strip())
            for number, zone in enumerate(members)
        )
        self.gateways = gateways
        self.status = ClusterStatus(cluster, self, lambda: 1, lambda: self.managers)
        ids = count()
        submitter = credentials.command_submitter(cluster, ClockAndIds(lambda: 1, lambda: next(ids).to_bytes(16)))
        self.changes = ClusterChanges(submitter, self)

    def health(self) -> dict[str, NodeHealth]:
        placement, reports = self.cluster.placement, []
        for name in placement.nodes:
            devices = tuple(DeviceReport(n, "up", TIB, TIB - self.used, 10) for n in self.cluster.numbers_of(name))
            ledger = dict.fromkeys(map(str, placement.profiles), self.counts)
            reports.append(NodeReport(name, "file", 1, placement.current.epoch, "", devices, ledger))
        for number, zone in enumerate(self.gateways):
            report = NodeReport(f"gateway-{number}", "metadata", 1, s3_url=f"http://10.0.4.{number}", database="db")
            database = DatabaseReport(GALERA, self.members)
            reports.append(replace(report, zone=zone, database_report=database, database_replicas=1))
        return {
            report.node_id: NodeHealth(report.node_id, report.node_id not in self.down, 1, report) for report in reports
        }

    def may_fail(self) -> dict[str, int | None]:
        return self.status.zones()["may_fail"]

    def messages(self, kind=codes.ZONE_TOLERANCE_LOW) -> str:
        return "\n".join(f"{one.message}: {one.remedy}" for one in self.status.conditions() if one.code == kind.code)

    def obstacles(self, *names: str) -> set[str]:
        check = StopCheck(self.cluster.state(), self.health(), self.managers, self.health().keys())
        return {obstacle.component for obstacle in check.obstacles(names)}


def with_profile(profile, groups=32) -> ZonedState:
    cluster = ZonedState(groups=groups)
    cluster.apply(PutProfile, profile)
    return cluster


@contextmanager
def stored(cluster: ZonedState) -> Iterator[tuple[MemoryCluster, list[int]]]:
    """Devices in memory with this layout, and the number of a blob in each placement group."""
    placement, profile = cluster.placement, cluster.standard
    blobs = {group_of(placed_name(profile.number, number).blob_id, placement.groups): number for number in range(200)}
    assert len(blobs) == placement.groups
    with placed(profile, len(placement.devices)) as devices:
        devices.placement = placement
        yield devices, list(blobs.values())


def works(devices: MemoryCluster, lost: set[int], action) -> bool:
    devices.stop(*lost)
    try:
        action()
    except Unavailable:
        return False
    finally:
        devices.start()
    return True


@pytest.mark.parametrize("seed", range(30))
def test_reported_tolerance_equals_that_of_real_reads_and_writes(seed):
    draw = random.Random(seed)
    cluster = with_profile(draw.choice(PROFILES), groups=8)
    for zone in "abcd"[: draw.randint(2, 4)]:
        for _ in range(draw.randint(2 if zone == "a" else 1, 3)):
            cluster.register(zone, draw.randint(2 if zone in "ab" else 1, 3), draw.choice((1, 4)) * TIB)
    observed = Observed(cluster.add(""))
    observed.down = set(draw.sample(sorted(cluster.placement.nodes), draw.randint(0, 1)))
    down = {number for name in observed.down for number in cluster.numbers_of(name)}
    with stored(cluster) as (devices, blobs):
        expected = {number: devices.put(number) for number in blobs}
        fresh = count(1_000)

        def read_all():
            assert {number: devices.read(number, 1000) for number in blobs} == expected

        def read_and_write():
            read_all()
            for _ in range(8):
                devices.put(next(fresh))

        reads = tolerated(cluster.placement, lambda lost: works(devices, lost | down, read_all))
        writes = tolerated(cluster.placement, lambda lost: works(devices, lost | down, read_and_write))
    assert (observed.may_fail()["data_reads"], observed.may_fail()["data_writes"]) == (reads, writes)


@pytest.mark.parametrize(
    ("profile", "zones"), [(PROFILES[2], "aaabb"), (PROFILES[2], "aaabbcc"), (FOUR_TWO, "aaaabbbcc")]
)
def test_object_written_while_a_host_is_down_survives_as_many_zones(profile, zones):
    cluster = with_profile(profile).add(zones)
    before = Observed(cluster).may_fail()["data_reads"]
    with stored(cluster) as (devices, blobs):
        devices.stop(*cluster.numbers_of(f"{zones[-1]}{len(zones)}"))
        for number in blobs:
            devices.put(number)
        holders = [devices.holding(number).keys() for number in blobs]
    needed = cluster.standard.needed
    assert tolerated(cluster.placement, lambda lost: all(len(one - lost) >= needed for one in holders)) == before > 0


def test_write_is_acknowledged_only_when_it_survives_a_zone():
    cluster = with_profile(PROFILES[2]).add("aabb")
    with stored(cluster) as (devices, blobs):
        zones = [zone_of(cluster.placement, number) for number in devices.homes(blobs[0])]
        alone = devices.homes(blobs[0])[zones.index(min(zones, key=zones.count))]
        devices.devices[alone].gate.clear()
        writing = gevent.spawn(devices.store.put, devices.name(blobs[0]), memoryview(payload_of(1, 1000)))
        until(lambda: len(devices.holding(blobs[0])) == 2)
        gevent.idle()
        assert not writing.ready()
        devices.devices[alone].gate.set()
        writing.get(timeout=10)


def test_each_component_limits_the_number():
    cluster = ZonedState().add("aabbcc", 1)
    assert Observed(cluster).may_fail() == {
        "reads": 1,
        "writes": 1,
        "data_reads": 2,
        "data_writes": 2,
        "database": 1,
        "gateways": 2,
        "managers": 1,
    }
    crowded = Observed(cluster, members="aab")
    assert (crowded.may_fail()["reads"], crowded.may_fail()["database"]) == (0, 0)
    assert "2 of 3 working database members are in zone a" in crowded.messages(codes.SINGLE_POINT_OF_FAILURE)
    assert Observed(cluster, gateways="bb").may_fail()["reads"] == 0
    crowded = Observed(cluster, managers="acc")
    assert (crowded.may_fail()["reads"], crowded.may_fail()["managers"]) == (1, 0)


def test_unknown_zone_is_not_counted_as_safe():
    observed = Observed(ZonedState().add("aabbcc"), members="ab ")
    assert (observed.may_fail()["reads"], observed.may_fail()["database"]) == (None, None)
    lines = "\n".join(format_status(observed.status.summary()))
    assert "zone failures tolerated: unknown for reads" in lines
    assert "the zone of 10.0.3.2:3306 is unknown" in lines
    assert observed.obstacles("zone=a") == {"zones"}
    observed.members = (*observed.members[:2], replace(observed.members[2], address="10.0.1.5:3306"))  # host c5
    assert observed.may_fail()["reads"] == 1


@pytest.mark.parametrize(
    ("counts", "reads"),
    [
        (RedundancyCounts(reduced=1, hosts_survived=1, disks_survived=2, zones_survived=1), 1),
        (RedundancyCounts(reduced=1, hosts_survived=1, disks_survived=2), 0),  # of release 0.4.0
        (RedundancyCounts(unswept=1), None),
    ],
)
def test_fragments_that_are_not_at_home_count_where_they_are(counts, reads):
    observed = Observed(ZonedState().add("aabbcc", 1))
    observed.counts = counts
    assert observed.may_fail()["data_reads"] == reads
    assert observed.obstacles("zone=A") == (set() if reads else {"data"})


def test_sqlite_is_in_the_zone_of_its_gateway():
    observed = Observed(ZonedState().add("aabbcc"), gateways="c")
    observed.members = (DatabaseMember("gateway-0", SYNCED, is_writer=True),)
    assert (observed.obstacles("zone=b"), observed.obstacles("zone=c")) == (set(), {"database", "gateways"})


def test_zone_can_be_stopped_only_if_writes_continue():
    observed = Observed(with_profile(FOUR_TWO).add("aabbcc", 1))
    assert "cannot accept writes while zone a is down: the write quorum is 5" in observed.messages()
    assert observed.obstacles("zone=a") == {"data"}
    assert observed.obstacles("zone=a", "zone=b") == {"data", "database", "managers"}
    with pytest.raises(CommandRefused, match="The zones are: a, b, c"):
        observed.obstacles("zone=d")


def test_weak_layout_is_reported_with_the_command_that_fixes_it():
    observed = Observed(ZonedState(LAYOUT_CHANGES).add("aaaabc"))
    observed.cluster.apply(RaiseFormats, ZONES)
    assert "no zone, although the devices allow 1: run `zapfs admin cluster spread-zones`" in observed.messages()
    observed.used = TIB * 6 // 10
    with pytest.raises(CommandRefused, match="does not fit"):
        observed.changes.spread_over_zones()
    observed.used = TIB // 10
    assert observed.changes.spread_over_zones() == {
        "spread": ["STANDARD (4+2) will survive the loss of 1 zone"],
        "effects": ["new objects of STANDARD survive the loss of 1 host instead of 2"],
    }
    assert observed.may_fail()["data_reads"] == 0
    observed.cluster.settle()
    assert observed.may_fail()["data_reads"] == 1
    assert "spread-zones" not in observed.messages()
    assert "already tolerates" in observed.changes.spread_over_zones()["effects"][0]


def test_drain_reports_that_fewer_zones_may_fail():
    observed = Observed(with_profile(FOUR_TWO).add("aaabbbc"))
    effects = observed.changes.drain(DeviceSelection(nodes=("c7",)))["effects"]
    assert effects == ["new objects of STANDARD survive the loss of no zone instead of 1"]
    assert "STANDARD (4+2) does not survive the loss of a zone" in observed.messages()


def test_redundancy_is_not_critical_while_another_zone_may_fail():
    observed = Observed(ZonedState().add("aabc", 1))
    observed.down = {name for name, node in observed.cluster.placement.nodes.items() if node.zone == "a"}
    assert observed.may_fail()["data_reads"] == 1
    assert observed.messages(codes.REDUNDANCY_REDUCED)
    assert not observed.messages(codes.REDUNDANCY_CRITICAL)
