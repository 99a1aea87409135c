"""The schedule of the scrub, its stored progress, and damage on a single disk."""

import json
from dataclasses import replace
from unittest.mock import Mock

import gevent
import pytest

from app.core import limits
from app.core.daily_window import parse_window
from app.core.errors import Unavailable
from app.services.context import ClockAndIds
from app.services.healing.redundancy import TimeDeps
from app.services.healing.scrub import DAY_MS, Scrubber, ScrubSettings
from app.services.healing.scrub_targets import SingleDevice
from tests.model.healing_members import Memo
from tests.support.storage.memory_cluster import FaultyDevice, placed_name

NAMES = [placed_name(1, number) for number in range(100)]


class Node:
    """Disks with 100 fragments each. The rate limit allows one fragment a second."""

    def __init__(self, disks=1):
        self.devices = [FaultyDevice(number) for number in range(disks)]
        for device in self.devices:
            device.put_many([(name, memoryview(bytes(10))) for name in NAMES])
        self.report = Mock()
        self.settings, self.cursor, self.now_s = ScrubSettings(30, bytes_per_s=10), Memo(), 1_800_000_000.0
        self.start()

    def start(self):
        targets = {each.device_id: SingleDevice(each, self.report) for each in self.devices}
        clocks = TimeDeps(ClockAndIds(self.now_ms, bytes), lambda: self.now_s, self.pause)
        self.scrubber = Scrubber(lambda: targets, self.cursor, clocks, lambda: self.settings)

    def now_ms(self):
        return int(self.now_s * 1000)

    def pause(self, seconds):
        self.now_s += seconds

    def run(self, steps=1_000, *, after_days=0, **settings):
        """Return the number of fragments that were verified."""
        self.settings, before = replace(self.settings, **settings), self.scrubber.counters.done
        self.pause(after_days * DAY_MS / 1000)
        all(self.scrubber.step() for _ in range(steps))
        return self.scrubber.counters.done - before


def test_pass_resumes_from_its_saved_position():
    node = Node()
    begun_ms = node.now_ms()
    assert node.run(70) == 70
    node.start()
    assert node.scrubber.verified_ms() == 0
    assert 30 <= node.run() <= 30 + limits.PROGRESS_SAVE_SECONDS
    assert node.scrubber.verified_ms() == begun_ms


def test_disks_are_scrubbed_at_the_same_time():
    node = Node(disks=3)
    node.devices[0].gate.clear()
    running = gevent.spawn(node.run, bytes_per_s=0)
    gevent.idle()
    assert node.scrubber.counters.done == 200
    node.devices[0].gate.set()
    assert running.get() == 300


def test_rate_limit_applies_to_all_disks_together():
    node = Node(disks=2)
    begun_s = node.now_s
    assert node.run() == node.now_s - begun_s == 200


def test_only_first_and_requested_passes_run_outside_the_window():
    node = Node()
    assert node.run(may_run=False) == 100
    assert node.run(after_days=14, may_run=True) == 0
    assert node.run(after_days=2, may_run=False) == 0
    assert node.run(may_run=True) == 100
    assert node.run(may_run=False, asked_ms=node.now_ms()) == 100


@pytest.mark.parametrize(("steps_per_day", "expected"), [(1, ["scrub_late"]), (10, [])])
def test_slow_pass_is_reported_long_before_it_is_overdue(steps_per_day, expected):
    node = Node()
    for _ in range(4):
        node.run(steps_per_day, after_days=1)
    assert [each.code for each in node.scrubber.conditions("")] == expected
    node.run()
    assert node.scrubber.conditions("") == []


def test_progress_of_release_0_3_keeps_its_results_and_starts_a_new_pass():
    node, damaged = Node(), NAMES[3].blob_id
    node.devices[0].rotten.add(damaged)
    old = {"after": "80" * 16, "begun_ms": node.now_ms(), "verified_ms": 7, "under_way": True, "done": 50}
    node.cursor.store(json.dumps({node.devices[0].device_id: {**old, "broken": [damaged.hex()]}}).encode())
    node.start()
    assert (node.scrubber.verified_ms(), node.scrubber.damaged()) == (7, 1)
    assert node.run() == 100


def test_damage_on_a_single_disk_is_remembered_until_it_is_reported():
    node = Node()
    node.devices[0].rotten.add(NAMES[3].blob_id)
    node.report.side_effect = Unavailable("the database is unreachable")
    node.run()
    node.report = Mock()
    node.start()
    assert node.scrubber.damaged() == 1
    node.run(after_days=1)
    assert node.scrubber.damaged() == 0
    node.report.assert_called_once_with(NAMES[3].chunk_id)


@pytest.mark.parametrize(
    ("text", "hours"), [("22:00-02:00", [0, 1, 22, 23]), ("1:30-03:01", [2, 3]), ("00:00-24:00", list(range(24)))]
)
def test_window_includes_its_start_but_not_its_end(text, hours):
    assert [hour for hour in range(24) if parse_window(text).includes(hour, 0)] == hours


@pytest.mark.parametrize("text", ["", "22-06", "03:00-03:00", "22:00-24:01", "24:00-01:00", "01:60-03:00"])
def test_invalid_window_is_rejected(text):
    with pytest.raises(ValueError, match="22:00-06:00"):
        parse_window(text)
