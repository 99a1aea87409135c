"""Schedules, expiry, locks and the upgrade gate, with a clock that is set by hand."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from app.core.cluster import ClusterState
from app.core.cluster.state import SNAPSHOTS
from app.core.durations import duration_text, parse_duration
from app.core.errors import CommandRefused
from app.core.health.verdict import joined
from app.core.model import Bucket
from app.core.snapshot_rules import SCHEDULES_CONFIG, Schedule
from app.services.background.shared_reads import ClusterReadTracker
from app.services.s3.buckets import NewBucket
from app.services.snapshots import gate
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.schedules import Schedules
from app.services.snapshots.worker import SnapshotWorker, WorkerSettings
from tests.support.in_process_server import InProcessServer

HOUR_S, DAY_S = 3_600, 86_400


class Node:
    """One node's services over the shared store."""

    def __init__(self, zapfs: InProcessServer, name: str = "a") -> None:
        self.zapfs, self.state, self.paused, self.failures = zapfs, ClusterState(), False, list[str]()
        self.guard = zapfs.new_clock_guard(name)
        self.snapshots = Snapshots(zapfs.store, lambda: self.state, zapfs.sources, self.guard.jump_ms)
        self.schedules = Schedules(zapfs.store, lambda: gate.require_upgraded(zapfs.store, self.state))
        settings = WorkerSettings(
            name, zapfs.sources.now_ms, self.guard.jump_ms, lambda: self.paused, lambda *_: None, self.failures.append
        )
        self.worker = SnapshotWorker(zapfs.store, self.snapshots, settings)

    @property
    def bucket(self) -> Bucket:
        return self.zapfs.store.bucket_get("bucket")

    def schedule(self, every: str, keep: str, locked: bool = False) -> None:
        self.schedules.put(
            self.bucket, Schedule(parse_duration(every), parse_duration(keep), locked, self.zapfs.now_ms)
        )

    def step(self, seconds: int = 0) -> list[str]:
        self.zapfs.later(seconds)
        self.worker.take_due()
        self.worker.expire()
        return [each.name for each in self.snapshots.of_bucket(self.bucket)]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    zapfs = InProcessServer(tmp_path)  # its clock shows 2027-01-15 08:00 UTC
    zapfs.buckets.create(zapfs.call(), "bucket", NewBucket())
    yield Node(zapfs)
    zapfs.close()


def test_schedule_takes_one_snapshot_per_interval_and_expires_by_age(node: Node) -> None:
    node.schedule("1h", "2h")
    assert node.step() == node.step(1_800) == ["auto-1h-20270115-0800"]
    assert node.step(1_800) == ["auto-1h-20270115-0800", "auto-1h-20270115-0900"]
    assert node.step(HOUR_S) == ["auto-1h-20270115-0900", "auto-1h-20270115-1000"]
    assert node.step(DAY_S) == ["auto-1h-20270116-1000"]
    assert (node.worker.taken, node.worker.expired, joined(node.worker.conditions())) == (4, 3, "")


def test_only_the_lease_holder_acts_and_another_node_takes_over(node: Node) -> None:
    other = Node(node.zapfs, "b")
    node.schedule("1m", "1h")
    node.step()
    assert len(other.step(60)) == 1
    assert len(other.step(61)) == 2
    assert (node.worker.taken, other.worker.taken) == (1, 1)


def test_changing_a_schedule_leaves_its_locked_snapshots(node: Node) -> None:
    node.schedule("1d", "2d", locked=True)
    (name,) = node.step()
    node.schedule("1d", "1d")
    node.schedules.delete(node.bucket, DAY_S * 1000)
    assert node.step(DAY_S + 1) == [name]
    with pytest.raises(CommandRefused, match="locked until 2027-01-17T08:00"):
        node.snapshots.delete(node.bucket, name)
    assert node.step(DAY_S) == []


def test_clock_jump_neither_expires_nor_unlocks_nor_takes(node: Node) -> None:
    node.schedule("1d", "2d", locked=True)
    (name,) = node.step()
    node.zapfs.clock_error_ms = 400 * DAY_S * 1000
    assert node.step(400 * DAY_S) == [name]
    assert "clock" in joined(node.worker.conditions())
    with pytest.raises(CommandRefused, match="ClockJumped"):
        node.snapshots.delete(node.bucket, name)
    node.guard.confirm()
    assert node.step() == ["auto-1d-20280219-0000"]


def test_nothing_expires_during_a_pause(node: Node) -> None:
    node.snapshots.create(node.bucket, "one", keep_ms=60_000)
    node.paused = True
    assert node.step(HOUR_S) == ["one"]
    node.paused = False
    assert node.step() == []


def test_failing_or_stopped_schedule_is_overdue_after_ten_minutes(node: Node) -> None:
    node.schedule("1h", "1d")
    node.step()
    node.state = ClusterState(cluster_id="c", formats=SNAPSHOTS - 1)
    node.step(HOUR_S + 599)
    assert (node.worker.overdue_count(), len(node.failures)) == (0, 1)
    node.step(2)
    assert node.worker.overdue_count() == 1
    assert "bucket bucket: A node is unreachable or runs an older release" in joined(node.worker.conditions())
    node.state = ClusterState()
    node.step()
    assert node.worker.overdue_count() == 0
    node.zapfs.later(HOUR_S)
    assert node.worker.overdue_count() == 1


def test_unreadable_schedules_are_overdue_and_do_not_stop_other_buckets(node: Node) -> None:
    zapfs = node.zapfs
    broken = zapfs.buckets.create(zapfs.call(), "broken", NewBucket())
    zapfs.store.bucket_amend(broken.bucket_id, lambda old: replace(old, configs={SCHEDULES_CONFIG: b"{"}))
    node.schedule("1h", "1d")
    assert len(node.step()) == len(node.step(601)) == 1
    assert "broken" in joined(node.worker.conditions())


def test_other_snapshots_leave_room_for_scheduled_ones(node: Node) -> None:
    node.schedule("1h", "899h")
    for number in range(100):
        node.snapshots.create(node.bucket, f"n{number}")
    with pytest.raises(CommandRefused, match=r"LimitExceeded.*need 900"):
        node.snapshots.create(node.bucket, "more")
    with pytest.raises(CommandRefused, match="would keep 902 snapshots"):
        node.schedule("1d", "1d")
    assert len(node.step()) == 101


def test_gateway_of_an_older_release_blocks_snapshots_until_upgraded_or_forgotten(node: Node) -> None:
    zapfs, store = node.zapfs, node.zapfs.store
    node.state = ClusterState(cluster_id="c", formats=SNAPSHOTS)
    for name in ("cut-off", "retired"):
        store.note_put(f"reads/{name}", b"%d %d" % (zapfs.now_ms, zapfs.now_ms))  # as 0.1.0 and 0.2.0 write it
    for change in (lambda: node.snapshots.create(node.bucket, "one"), lambda: node.schedule("1h", "1d")):
        with pytest.raises(CommandRefused, match=r"UpgradeInProgress.*cut-off, retired"):
            change()
    ClusterReadTracker(store, zapfs.reading.reads, "cut-off", zapfs.sources, float).publish(zapfs.now_ms)
    assert gate.older_gateways(store) == ["retired"]
    with pytest.raises(CommandRefused, match="NoSuchEntity"):
        gate.forget_gateway(store, "cut-off")
    gate.forget_gateway(store, "retired")
    assert node.snapshots.create(node.bucket, "one").name == "one"


@pytest.mark.parametrize(
    ("typed", "shown"), [("15m", "15m"), (" 2 Days\n", "2d"), ("24H", "1d"), ("1w", "7d"), ("90 min", "90m")]
)
def test_duration_is_read_as_people_write_it(typed: str, shown: str) -> None:
    assert duration_text(parse_duration(typed)) == shown


@pytest.mark.parametrize("typed", ["", "30", "1M", "1 month", "1.5h", "0m", "-1d", "30s", "11y", "\u0661h"])
def test_unclear_duration_is_rejected(typed: str) -> None:
    with pytest.raises(ValueError, match=r"must be|cannot be"):
        parse_duration(typed)
