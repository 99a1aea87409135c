"""What processes count for the history: kinds of operations, sums of all processes, and rates over restarts."""

import os

import pytest

from app.runtime.telemetry import activity
from app.runtime.telemetry.activity import (
    COLUMNS,
    LATENCY_BOUNDS_S,
    ActivityCounts,
    ActivityRecorder,
    kind_of,
    latency,
    open_activity_history,
    read_activity,
)

NOW_S = 1_800_000_000.0
CLASSES = [0] * (len(LATENCY_BOUNDS_S) + 1)


@pytest.fixture
def counted(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    return tmp_path


def sums(directory):
    return {name: value for name, value in zip(COLUMNS, read_activity(directory), strict=True) if value}


def test_operations_have_kinds():
    kinds = {"GetObject": "read", "UploadPart": "write", "ListObjectsV2": "list", "DeleteObjects": "delete"}
    others = dict.fromkeys(("GetBucketCors", "iam:CreateUser", "CallIdentityService", "anything"), "other")
    assert {name: kind_of(name) for name in kinds | others} == kinds | others


def test_the_sums_of_all_processes_are_read_once_they_are_written(counted, monkeypatch):
    for pid in (1, 2):
        monkeypatch.setattr(os, "getpid", lambda pid=pid: pid)
        counts = ActivityCounts()
        counts.add("GetObject", 2, (3, 0, 10, 0.5), [3, *CLASSES[1:]])
        counts.add("GetObject", 4, (1, 0, 5, 0.5), [1, *CLASSES[1:]])
        counts.add("PutObject", 5, (1, 7, 0, 1.0), CLASSES)
        if pid == 1:
            assert sums(counted) == {}
        counts.write()
    assert sums(counted) == {
        "read.requests": 8, "read.refused": 2, "read.sent_bytes": 30, "read.seconds": 2, "read.0": 8,
        "write.requests": 2, "write.failed": 2, "write.received_bytes": 14, "write.seconds": 2,
    }  # fmt: skip


def test_history_records_activity_and_duration_since_recorder_creation(counted):
    clock, counts = [NOW_S], ActivityCounts()
    counts.add("GetObject", 2, (100, 0, 0, 0), CLASSES)
    counts.write()
    history = open_activity_history(counted / "history")
    recorder = ActivityRecorder(counted, history, lambda: clock[0])
    for requests, seconds in ((2, 5), (3, 5), (5, 2)):
        counts.add("GetObject", 2, (requests, 0, 0, 0), CLASSES)
        counts.write()
        clock[0] += seconds
        recorder.step(free_bytes=9)
    step_s, steps = history.read(60, clock[0])
    assert step_s == 5
    assert [(step.at_s - NOW_S, step.values[0], step.values[1], step.values[-1]) for step in steps] == [
        (0, 5, 2, 9), (5, 5, 3, 9), (10, 2, 5, 9),
    ]  # fmt: skip


def test_a_clock_that_was_put_back_does_no_harm(counted):
    clock = [NOW_S]
    history = open_activity_history(counted / "history")
    recorder = ActivityRecorder(counted, history, lambda: clock[0])
    clock[0] -= 100
    recorder.step(free_bytes=1)
    assert history.read(1_000, NOW_S)[1] == []


def test_latency_is_estimated_within_its_class():
    assert latency(CLASSES, 0.5) is None
    assert latency([10, *CLASSES[1:]], 0.5) == pytest.approx(LATENCY_BOUNDS_S[0] / 2)
    classes = [90, 0, 0, 10, *CLASSES[4:]]
    assert latency(classes, 0.9) == LATENCY_BOUNDS_S[0]
    assert latency(classes, 0.99) == pytest.approx(0.0025 + 0.9 * 0.0025)
    assert latency([*CLASSES[:-1], 4], 0.5) == LATENCY_BOUNDS_S[-1]


def test_a_full_disk_does_not_stop_the_counting(counted, monkeypatch):
    counts = ActivityCounts()
    counts.add("GetObject", 2, (1, 0, 0, 0), CLASSES)
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(counted / "missing"))
    counts.write()
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(counted))
    counts.write()
    assert sums(counted)["read.requests"] == 1
    assert activity.read_activity(counted / "missing") == [0.0] * len(COLUMNS)
