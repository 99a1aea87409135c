"""The conditions about space that does not return: each fires for its fault, and not in ordinary operation."""

import pytest

from app.core.limits import GIB, MIB
from app.core.space import measurements as reasons
from app.core.space.alarms import SpaceAlarms, Workload
from app.core.space.measurements import DeviceBlocks, FileSystemSpace, LiveData, PendingSpace
from app.core.space.report import account

START_MS = 1_800_000_000_000
HOUR = 60


def report_of(*pending, live=100 * GIB, orphans=0, blocks=0, other=0, overhead=0):
    payload = live + orphans + sum(part.bytes for part in pending if part.counted)
    disk = FileSystemSpace("a", "a", payload + blocks + other + overhead, 0)
    return account({"/a": DeviceBlocks(disk, payload, overhead, 0, blocks)}, LiveData(live, live), pending, [])


def conditions_after(minutes, report, workload=lambda _: Workload(), alarms=None):
    """Every condition that was raised in this time, in its last form."""
    alarms = alarms or SpaceAlarms()
    raised = {}
    for minute in range(minutes + 1):
        alarms.observe(report, workload(minute), START_MS + minute * 60_000, minute * 60)
        raised |= {(found.code, found.subject): found for found in alarms.conditions}
    return list(raised.values())


BACKLOG = report_of(PendingSpace(reasons.BACKLOG, 20 * GIB, START_MS))


@pytest.mark.parametrize("growth", [0, 50])
def test_backlog_that_does_not_shrink_for_an_hour_is_reported_until_it_is_gone(growth):
    def workload(minute):
        return Workload(due_blobs=10_000 + growth * minute)

    assert not conditions_after(HOUR - 1, BACKLOG, workload)
    alarms = SpaceAlarms()
    [found] = conditions_after(HOUR, BACKLOG, workload, alarms)
    assert found.code == "deletion_backlog"
    assert "20.0 GiB" in found.message
    alarms.observe(report_of(), Workload(), START_MS, 4_000)
    assert not alarms.conditions


@pytest.mark.parametrize(
    "workload",
    [
        lambda minute: Workload(due_blobs=10_000_000 - minute),
        lambda minute: Workload(1_000_000 - 100 * minute, 1_000 * minute),
        lambda minute: Workload(due_blobs=min(minute, 20) * 100_000 - 10 * minute),
    ],
    ids=["slowly", "large objects", "after twenty minutes of deletions"],
)
def test_mass_deletion_that_is_being_worked_off_is_no_condition(workload):
    assert not conditions_after(10 * HOUR, BACKLOG, workload)


def test_backlog_of_a_device_names_it():
    report = report_of(PendingSpace(reasons.DEVICE, GIB, START_MS, "3 on host-b", counted=False))
    assert not conditions_after(HOUR - 1, report)
    [found] = conditions_after(HOUR, report)
    assert (found.code, found.subject) == ("deletion_backlog", "3 on host-b")
    assert "unreachable device 3 on host-b" in found.message


@pytest.mark.parametrize(
    ("reason", "hours"), [("read", 6), ("older_gateway", 1), ("running_backup", 24), ("retained_backup", 24)]
)
def test_old_hold_names_the_holder_the_size_and_the_time(reason, hours):
    report = report_of(PendingSpace(reason, 5 * GIB, START_MS, "holder-1"))
    assert not conditions_after(hours * HOUR - 1, report)
    [found] = conditions_after(hours * HOUR, report)
    assert (found.code, found.subject) == ("old_hold", reason)
    assert "(holder-1) has held 5.0 GiB of deleted data since 2027-01-15T08:00:00" in found.message


def test_weekly_backup_holds_data_for_two_weeks_without_a_condition():
    report = report_of(PendingSpace(reasons.RETAINED_BACKUP, 50 * GIB, START_MS, "/backup"))

    def workload(_):
        return Workload(backup_intervals_s={"/backup": 7 * 86_400})

    assert not conditions_after(14 * 24 * HOUR - 1, report, workload)
    assert conditions_after(14 * 24 * HOUR, report, workload)


@pytest.mark.parametrize(("cause", "subject", "step"), [("orphans", "", "gc run"), ("blocks", "/a", "segments")])
def test_unexplained_space_is_reported_with_its_cause(cause, subject, step):
    report = report_of(**{cause: 30 * GIB})
    assert not conditions_after(14, report)
    [found] = conditions_after(15, report)
    assert (found.code, found.subject) == ("space_unexplained", subject)
    assert "30.0 GiB" in found.message
    assert step in found.remedy


@pytest.mark.parametrize(
    ("report", "workload"),
    [
        (report_of(other=900 * GIB), Workload()),
        (report_of(live=MIB, overhead=2 * GIB), Workload()),
        (report_of(PendingSpace("backlog", 9 * MIB, 1), PendingSpace("read", 9 * MIB, 1), live=0), Workload()),
        (report_of(live=0, orphans=90 * MIB, blocks=90 * MIB), Workload()),
        (report_of(live=0, orphans=4 * GIB), Workload(uploads=1)),
        (report_of(orphans=30 * GIB), Workload(is_rebalancing=True)),
        (report_of(PendingSpace("grace_period", 50 * GIB, 1, estimated=True), orphans=20 * GIB), Workload()),
        (report_of(PendingSpace("paused", 50 * GIB, 1), PendingSpace("quarantine", 50 * GIB, 1)), Workload()),
    ],
    ids=[
        "other files",
        "preallocation",
        "tiny holds",
        "tiny store",
        "upload",
        "rebalance",
        "estimate",
        "own condition",
    ],
)
def test_ordinary_operation_raises_no_condition(report, workload):
    assert not conditions_after(48 * HOUR, report, lambda _: workload)
