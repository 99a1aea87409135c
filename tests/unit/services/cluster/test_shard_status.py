"""The state and size of each shard reach the status, the verdict and the metrics, also while a shard hangs."""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import gevent
import pytest
from gevent.event import Event

from app.cli import output
from app.config.settings import Settings
from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import Unavailable, WrongDatabase
from app.core.health import codes
from app.core.health.verdict import DEVICES, SHARDS, judge
from app.core.partitions import UNSHARDED, parse_shards
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.core.placement.database_report import BucketObjects, DatabaseMember, DatabaseReport, ShardReport, ShardSize
from app.proto.control import report_message, report_value
from app.services.cluster.conditions import for_heartbeat
from app.services.cluster.database_gauges import database_gauges
from app.services.cluster.metadata_status import cluster_metadata_conditions, metadata_of_cluster
from app.services.cluster.shard_status import shard_conditions, visible_status
from app.services.cluster.shard_watch import ShardWatch
from app.services.cluster.stop_check import StopCheck
from app.services.health import HealthRegistry
from roles.admin import node_metrics
from roles.admin.readiness import Readiness
from roles.storage import declared_buckets

LOW, HIGH = parse_shards(["-80", "80-"])
SIZE = ShardSize(3 * 2**20, 2, 1_201, (BucketObjects("photos", 1_200), BucketObjects("logs", 1)), 1_800_000_000_000)
FIRST = ShardReport("-80", "up", size=SIZE, host="db1", replicas=1)
SECOND = ShardReport("80-", "up", host="db2", replicas=1)
STOPPED = ShardReport("80-", "unreachable", "shard 80-: MySQL 1105: no healthy tablet")


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(limits, "SHARD_PROBE_WAIT_SECONDS", 0.01)
    monkeypatch.setattr(limits, "PROBE_SECONDS_MAX", 0.2)


class Database:
    """Shards whose checks fail on request. `faults`: by shard, an error or an event that its check waits for."""

    def __init__(self, *shards):
        self.listed = shards
        self.faults = {}
        self.checked = []
        self.now_s = 0.0
        self.watch = ShardWatch(self, lambda: self.now_s)

    def shards(self):
        return self.listed

    def inspect(self, shard):
        self.checked.append(shard)
        if isinstance(fault := self.faults.get(shard), Exception):
            raise fault
        if fault is not None:
            fault.wait()

    def states(self):
        self.watch.check()
        return {report.name: report.state for report in self.watch.reports()}


def gateway(name, *shards, unready=""):
    observed = DatabaseReport(members=(DatabaseMember("vtgate:3306", "synced", "db1", True),), shards=shards)
    replicas = min((shard.replicas or 0 for shard in shards), default=0)
    report = NodeReport(name, "metadata", 1, database="vtgate/zapfs", database_report=observed, unready=unready)
    return NodeHealth(name, True, 1, replace(report, database_replicas=replicas))


def status(*gateways):
    return metadata_of_cluster(ClusterState(), {node.node_id: node for node in gateways}, 0)


def test_hanging_first_shard_is_reported_and_delays_no_other():
    database, resumed = Database(LOW, HIGH), Event()
    assert database.states() == {"-80": "up", "80-": "up"}
    database.faults = {LOW: resumed, HIGH: WrongDatabase("is empty")}
    assert database.states() == {"-80": "up", "80-": "refused"}
    database.now_s += limits.SHARD_SILENT_SECONDS_MAX + 1
    assert not database.watch.has_usable()
    del database.faults[HIGH]
    assert database.watch.has_usable()
    assert database.states() == {"-80": "unreachable", "80-": "up"}
    assert database.checked.count(LOW) == 2
    resumed.set()
    assert database.states() == {"-80": "up", "80-": "up"}


def test_single_shard_is_not_checked_until_it_is_divided():
    database = Database(UNSHARDED)
    assert (database.states(), database.checked) == ({}, [])
    database.listed = LOW, HIGH
    assert judge(shard_conditions(database.watch.reports())).state == "unknown"
    assert database.states() == {"-80": "up", "80-": "up"}


def test_slow_measurement_is_repeated_rarely_and_kept_while_the_shard_is_down():
    database, measured = Database(LOW, HIGH), []

    def server_bytes():
        database.now_s += 2
        measured.append(database.now_s)
        return 7

    store = SimpleNamespace(buckets_objects=lambda *_: [], database_server_bytes=server_bytes)
    stores = SimpleNamespace(by_shard=lambda: {LOW: store, HIGH: store})
    database.faults[HIGH] = Unavailable("stopped")
    for _ in range(300):
        database.watch.check()
        database.watch.measure(stores, int)
        database.now_s += 1
    assert measured == [2, 204]
    database.faults[LOW] = Unavailable("stopped")
    assert database.states()["-80"] == "unreachable"
    assert database.watch.reports()[0].size.bytes == 7


def test_shards_survive_a_heartbeat():
    report = gateway("a", FIRST, STOPPED, replace(SECOND, replicas=0)).report
    assert report_value(report_message(report)) == report


def test_status_has_the_worst_state_and_the_newest_measurement():
    newer = replace(SIZE, objects=5, measured_ms=SIZE.measured_ms + 1)
    found = status(gateway("a", FIRST, STOPPED), gateway("b", replace(FIRST, size=newer), SECOND))
    assert [(shard.state, shard.size) for shard in found.shards] == [("up", newer), ("unreachable", None)]
    verdict = judge(cluster_metadata_conditions(found, 0))
    assert (verdict.state, verdict.ready) == ("critical", True)
    assert (
        verdict.conditions[0].message
        == "shard 80- of the metadata database is unreachable: MySQL 1105: no healthy tablet"
    )
    gauges = database_gauges(found, 0)
    assert gauges["zapfs_database_shard_up"][1] == {(("shard", "-80"),): 1, (("shard", "80-"),): 0}
    assert gauges["zapfs_database_shard_bytes"][1] == {(("shard", "-80"),): SIZE.bytes}


def test_gateway_that_cannot_serve_counts_only_if_none_can():
    unready = gateway("a", replace(STOPPED, name="-80"), STOPPED, unready="no shard")
    assert {shard.state for shard in status(unready, gateway("b", FIRST, SECOND)).shards} == {"up"}
    assert judge(cluster_metadata_conditions(status(unready), 0)).codes[:2] == ["shard_unavailable", "no_gateway"]


@pytest.mark.parametrize(
    ("second", "risk"),
    [
        (SECOND, None),
        (replace(SECOND, replicas=0), "shards without a synchronous replica are single points of failure: 80-"),
        (STOPPED, "shards whose replicas are unknown may be single points of failure: 80-"),
    ],
)
def test_single_point_of_failure_names_the_shard(second, risk):
    found = status(gateway("a", FIRST, second))
    assert dict(zip(found.single_components, found.single_points_of_failure, strict=True)).get("database") == risk


def test_text_shows_each_shard_and_only_root_gets_the_names_of_buckets():
    summary = {"metadata": status(gateway("a", FIRST, STOPPED)).as_json()}
    assert output._metadata(visible_status(summary, shows_buckets=True)["metadata"], 12)[1:4] == [
        f"shard       -80: up; 3.0 MiB, 2 buckets, 1,201 objects at {output.format_time(SIZE.measured_ms)}",
        "  largest   photos (1,200), logs (1)",
        "shard       80-: unreachable; not measured yet",
    ]
    assert "photos" not in repr(visible_status(summary, shows_buckets=False))


def test_the_next_step_names_vtgate_only_if_no_shard_responds():
    assert ["vtgate" in found.remedy for found in shard_conditions([FIRST, STOPPED])] == [False]
    assert ["vtgate" in found.remedy for found in shard_conditions([replace(STOPPED, name="-80"), STOPPED])] == [
        True
    ] * 2


def test_unsharded_status_has_no_shards():
    assert "shards" not in status(gateway("a")).as_json()
    assert not [name for name in database_gauges(status(gateway("a")), 0) if "shard" in name]


@pytest.mark.parametrize(
    ("second", "host", "expected"),
    [
        (SECOND, "b", []),
        (SECOND, "db2", ["the primary of shard 80- would stop; make a replica the primary first"]),
        (STOPPED, "b", ["shard 80- is unreachable"]),
        (replace(SECOND, host=""), "host-b", ["no gateway has a current observation of shard 80-"]),
    ],
)
def test_stop_check_covers_every_shard(second, host, expected):
    health = {name: gateway(name, FIRST, second) for name in "ab"}
    health["b"] = replace(health["b"], report=replace(health["b"].report, admin_url="http://host-b:1"))
    assert [
        obstacle.message for obstacle in StopCheck(ClusterState(), health, {}, {*health}).obstacles([host])
    ] == expected


def test_checks_that_need_the_unusable_shard_are_reported_once_and_after_it():
    def fail():
        raise Unavailable("stopped")

    resumed = Event()
    registry = HealthRegistry(list, lambda: 0.0, print)
    for name, check in (("jobs", fail), ("tiers", lambda: resumed.wait() and []), (DEVICES, fail)):
        registry.add(name, check)
    registry.add(SHARDS, partial(shard_conditions, [FIRST, STOPPED]))
    verdict = registry.verdict()
    resumed.set()
    assert [condition.subject for condition in verdict.conditions] == ["80-", DEVICES, SHARDS]
    assert verdict.conditions[-1].message.endswith("jobs, tiers")
    assert [condition.code for condition in for_heartbeat(verdict, "a")] == [codes.CHECK_FAILED.code]


def test_gateway_stays_ready_while_the_first_shard_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr(Readiness, "_unreachable", lambda _: "")
    monkeypatch.setattr(limits, "READY_CACHE_SECONDS", 0)
    resumed, waiting = Event(), []
    stores = {
        LOW: SimpleNamespace(lease_take=lambda *_: waiting.append(1) or resumed.wait()),
        HIGH: SimpleNamespace(lease_take=lambda *_: True),
    }
    config = SimpleNamespace(settings=Settings(data_dir=tmp_path, metadata_url="mysql://u@h/d"), s3_port=0)
    readiness = Readiness(config, SimpleNamespace(by_shard=lambda: stores), list)
    with gevent.Timeout(10):
        assert readiness.conditions() == readiness.conditions() == []
    resumed.set()
    assert waiting == [1]


def test_metrics_leave_out_a_part_that_waits_for_a_shard(monkeypatch):
    monkeypatch.setattr(node_metrics, "_own_readings", lambda *_: {})
    monkeypatch.setattr(node_metrics.metrics, "Gauges", lambda read: read)
    monkeypatch.setattr(node_metrics.metrics, "exposition", lambda read: read())
    resumed = Event()
    parts = lambda: resumed.wait() and {"slow": ("", 1)}, lambda: {"quick": ("", 1)}
    read = node_metrics.exposition(SimpleNamespace(readings=()), partial(judge, ()), *parts, has_shards=True)
    with gevent.Timeout(10):
        assert list(read()[0]) == ["quick"]
    resumed.set()
    assert list(read()[0]) == ["slow", "quick"]


def test_declared_bucket_of_an_unusable_shard_is_created_later_and_blocks_no_other(tmp_path, monkeypatch):
    stopped, created = {"first"}, []

    def create(_, name, __):
        if name in stopped:
            raise Unavailable("stopped")
        created.append(name)

    monkeypatch.setattr(declared_buckets._Creator, "_create", create)
    monkeypatch.setattr(declared_buckets._Creator, "_root", lambda _: "root")
    tasks = []
    config = SimpleNamespace(settings=Settings(data_dir=tmp_path, buckets=("first", "second")), role="")
    running = SimpleNamespace(config=config, log=None, run_every=lambda *task: tasks.append(task[-1]))
    store = SimpleNamespace(by_shard=lambda: {LOW: None, HIGH: None})
    unready = declared_buckets.start(running, store, SimpleNamespace(state=ClusterState))
    assert (unready(), created) == ("", ["second"])
    stopped.clear()
    for step in tasks * 2:
        step()
    assert created == ["second", "first"]
