"""Conditions that follow from counters and task records."""

import pytest

from app.services.process_health import CounterWatch, NodeCounts, task_conditions


def codes_after(*samples: tuple[int, int, int]) -> list[str]:
    """Each sample has the requests, failures and dropped audit records of one minute."""
    totals = [NodeCounts(0, 0, 0)]
    watch = CounterWatch(lambda: totals[-1])
    watch.sample()
    for sample in samples:
        totals.append(NodeCounts(*map(sum, zip(totals[-1], sample, strict=True))))
        watch.sample()
    return [condition.code for condition in watch.conditions()]


def test_failing_requests_are_reported_after_ten_minutes_and_until_they_end():
    failing = [(1_000, 11, 0)] * 10
    assert codes_after(*failing) == ["requests_failing"]
    assert codes_after(*failing[1:]) == codes_after(*failing, (0, 0, 0)) == codes_after(*[(1_000, 9, 0)] * 10) == []


def test_gap_in_the_audit_log_is_reported_for_an_hour():
    assert codes_after((1, 0, 1), *[(1, 0, 0)] * 59) == ["audit_incomplete"]
    assert codes_after((1, 0, 1), *[(1, 0, 0)] * 60) == []


@pytest.mark.parametrize(
    ("name", "hours", "error", "count"),
    [("gc", 0.9, "full", 0), ("gc", 2, "full", 1), ("gc", 23, "", 0), ("gc", 25, "", 1), ("former disk", 25, "", 0)],
)
def test_task_is_reported_after_an_hour_of_failures_or_a_day_of_work(name, hours, error, count):
    assert len(list(task_conditions(name, hours * 3_600, error))) == count
