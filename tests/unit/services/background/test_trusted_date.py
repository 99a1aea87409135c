"""Wrong dates against locks, lifecycle rules and snapshots, with the real services and guard."""

import random
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.core.callbacks import always_false, do_nothing
from app.core.cluster.state import FORMATS
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.core.measured_time import MeasuredTime, unexplained
from app.core.model import NO_LOCK, ObjectLock, Version, Versioning, iso_time
from app.core.s3.lifecycle import DAY_MS, LifecycleClock
from app.core.s3.multipart import RequestedPart
from app.core.s3.object_lock import lock_of_copy
from app.core.s3.versions import version_ref_of
from app.core.trusted_date import ClockReading, Gap, GapCauses, LateStart, TrustedDate
from app.services.background.clock_guard import ClockGuard
from app.services.background.lifecycle import (
    LifecycleActions,
    LifecycleSettings,
    LifecycleSweeper,
    StorageClassTransitions,
)
from app.services.context import ObjectRef, UploadBody
from app.services.events import system_event_tasks
from app.services.s3.buckets import NewBucket
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import DeleteRequest
from app.services.s3.tags_and_locks import ObjectLocks
from app.services.snapshots import worker as snapshot_worker
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.worker import SnapshotWorker, WorkerSettings
from tests.support.in_process_server import NO_WRITE_OPTIONS, NOTHING_DECLARED, BytesBody, InProcessServer

LOCKED = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    b"<Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
RULES = (
    b"<LifecycleConfiguration><Rule><ID>r</ID><Prefix></Prefix><Status>Enabled</Status>"
    b"<Expiration><Days>20</Days></Expiration>"
    b"<NoncurrentVersionExpiration><NoncurrentDays>10</NoncurrentDays></NoncurrentVersionExpiration>"
    b"<AbortIncompleteMultipartUpload><DaysAfterInitiation>10</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    b"</Rule></LifecycleConfiguration>"
)

ALL_CAUSES = GapCauses(downtime=True, vm_paused=True)
DOWNTIME = GapCauses(downtime=True)


class Machine(InProcessServer):
    """A server with the buckets `locked` and `ruled`."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        for name, configs in ("locked", {"object-lock": LOCKED}), ("ruled", {"lifecycle": RULES}):
            self.buckets.create(self.call(), name, NewBucket())
            changes = {"versioning": Versioning.ENABLED, "object_lock": name == "locked", "configs": configs}
            self.store.bucket_amend(self.store.bucket_get(name).bucket_id, lambda old, new=changes: replace(old, **new))
        self.start()

    def start(self) -> None:
        self.clock = self.new_clock_guard()
        self.gc = self.new_collector(self.sources)
        self.snapshots = Snapshots(
            self.store, lambda: Mock(all_nodes_read=lambda level: level <= FORMATS), self.sources, self.clock.jump_ms
        )
        self.clock.jump_ms()

    def set_clock(self, days: float) -> None:
        self.now_ms += int(days * DAY_MS)
        self.clock_error_ms += int(days * DAY_MS)

    def reboot(self, days: float) -> None:
        """To the guard, downtime and a wrong date look the same."""
        self.set_clock(days)
        self.boot_id += "'"
        self.start()

    def run_for(self, days: int, day_s: float = 86_400) -> None:
        """Also runs lifecycle rules and expires snapshots."""
        actions = LifecycleActions(
            self.store, self.sources, StorageClassTransitions(self.store, ()), system_event_tasks
        )
        settings = LifecycleSettings("test", LifecycleClock(), 0, do_nothing, self.clock.jump_ms, pytest.fail)
        expiry = WorkerSettings("test", self.sources.now_ms, self.clock.jump_ms, always_false, do_nothing, pytest.fail)
        for _ in range(days):
            self.clock.refresh()
            self.later(day_s)
            LifecycleSweeper(self.store, self.sources, actions, settings).run()
            SnapshotWorker(self.store, self.snapshots, expiry).expire()

    def write(self, bucket: str, key: bytes = b"k", lock: ObjectLock = NO_LOCK) -> Version:
        body = UploadBody(BytesBody(b"data"), NOTHING_DECLARED)
        return self.objects.put(self.call(), ObjectRef(bucket, key), NO_WRITE_OPTIONS._replace(lock=lock), body).version

    def remove(self, version: Version) -> None:
        self.deleting.delete(self.call(), DeleteRequest(ObjectRef("locked", version.key, version_ref_of(version))))

    def retain(self, version: Version, lock: ObjectLock) -> None:
        target = ObjectRef("locked", version.key, version_ref_of(version))
        ObjectLocks(self.store, self.guard).put_retention(self.call(), target, lock, False)

    def ruled(self) -> tuple[int, int, int]:
        """The numbers of versions, delete markers and uploads."""
        bucket_id = self.store.bucket_get("ruled").bucket_id
        rows = self.store.versions_scan(bucket_id, b"", None, None, 100)
        markers = sum(row.delete_marker for row in rows)
        return len(rows) - markers, markers, len(self.store.uploads_scan(bucket_id, b"", b"", None, 100))

    def codes(self) -> list[str]:
        return [condition.code for condition in self.gc.conditions()]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    machine = Machine(tmp_path)
    yield machine
    machine.close()


@pytest.mark.parametrize("change", [Machine.set_clock, Machine.reboot])
@pytest.mark.parametrize("days", [1_100, -1_100])
def test_retention_is_neither_set_nor_ended_during_a_jump(machine, change, days):
    version = machine.write("locked")
    change(machine, days)
    assert machine.codes() == ["clock_jumped"]
    explicit = ObjectLock("COMPLIANCE", max(machine.now_ms, version.modified_ms) + 40 * DAY_MS)
    for code, refused in (
        ("AccessDenied", lambda: machine.remove(version)),
        ("AccessDenied", lambda: machine.retain(version, NO_LOCK)),
        ("ServiceUnavailable", lambda: machine.retain(version, explicit)),
        ("ServiceUnavailable", lambda: machine.write("locked")),
        ("ServiceUnavailable", lambda: machine.write("locked", lock=explicit)),
    ):
        with pytest.raises(S3Error, match=code):
            refused()
    change(machine, -days)
    assert machine.codes() == []
    assert machine.write("locked").attributes.lock.until_ms == version.attributes.lock.until_ms
    machine.run_for(30)
    machine.remove(version)


@pytest.mark.parametrize(("change", "days", "left_days"), [(Machine.reboot, 50, 28), (Machine.set_clock, 2.9, 2)])
def test_date_that_could_be_downtime_ends_no_lock_and_expires_nothing(machine, change, days, left_days):
    version = machine.write("locked")
    machine.snapshots.create(machine.store.bucket_get("locked"), "s", 30 * DAY_MS, 30 * DAY_MS)
    machine.run_for(30 - left_days)
    machine.write("ruled")
    change(machine, days)
    machine.start()
    assert machine.codes() == ["clock_unconfirmed"]
    with pytest.raises(S3Error, match="gc resume --clock"):
        machine.remove(version)
    with pytest.raises(CommandRefused, match="gc resume --clock"):
        machine.snapshots.delete(machine.store.bucket_get("locked"), "s")
    machine.run_for(left_days // 4)
    assert machine.ruled() == (1, 0, 0)
    assert machine.snapshots.find(machine.store.bucket_get("locked"), "s")


@pytest.mark.parametrize("wrong_days", [2 / 24, 40])
@pytest.mark.parametrize("is_corrected_by_reboot", [False, True])
def test_correcting_a_clock_that_was_ahead_since_the_boot_is_no_jump(machine, wrong_days, is_corrected_by_reboot):
    def boot(days):
        machine.set_clock(days)
        machine.boot_id += "'"
        machine.clock_error_ms = machine.now_ms  # the uptime is 0
        machine.start()
        machine.later(3_600)
        machine.clock.jump_ms()

    for _ in range(3):
        boot(wrong_days)
        (boot if is_corrected_by_reboot else machine.set_clock)(-wrong_days)
        assert machine.new_clock_guard().date().is_trusted
        machine.clock.refresh()
        machine.write("locked")
        assert machine.codes() == ["clock_unconfirmed"]
    machine.set_clock(-0.5)
    assert machine.codes() == ["clock_jumped"]


def test_after_weeks_of_downtime_only_earlier_data_is_delayed(machine):
    machine.write("ruled", b"earlier")
    machine.reboot(35)
    short = machine.write("locked", b"new", ObjectLock("COMPLIANCE", machine.now_ms + 5_000))
    machine.later(5)
    machine.remove(short)
    machine.write("ruled", b"later")
    machine.run_for(19)
    assert machine.ruled() == (2, 0, 0)
    machine.run_for(3)
    assert machine.ruled() == (2, 2, 0)


@pytest.mark.parametrize(("change", "days", "times"), [(Machine.reboot, 50, 1), (Machine.reboot, 0.9, 40)])
def test_rules_and_snapshots_get_their_whole_period_under_a_date_that_is_never_corrected(machine, change, days, times):
    bucket = machine.store.bucket_get("ruled")
    machine.write("ruled")
    machine.write("ruled")
    machine.multipart.create(machine.call(), ObjectRef("ruled", b"big"), NO_WRITE_OPTIONS, "", "")
    machine.snapshots.create(bucket, "s", 10 * DAY_MS, 0)
    for _ in range(times):
        change(machine, days)
    machine.run_for(9)
    assert (machine.ruled(), len(machine.store.snapshots_list(bucket.bucket_id))) == ((2, 0, 1), 1)
    machine.run_for(2)
    assert (machine.ruled(), machine.store.snapshots_list(bucket.bucket_id)) == ((1, 0, 0), [])
    machine.run_for(8)
    assert machine.ruled() == (1, 0, 0)
    machine.run_for(2)
    assert machine.ruled() == (1, 1, 0)


def test_rule_with_a_date_is_delayed_by_gaps_before_the_data_was_written(machine):
    date = iso_time((machine.now_ms // DAY_MS + 30) * DAY_MS)
    rules = {"lifecycle": RULES.replace(b"<Days>20</Days>", f"<Date>{date}</Date>".encode())}
    machine.store.bucket_amend(machine.store.bucket_get("ruled").bucket_id, lambda old: replace(old, configs=rules))
    machine.reboot(50)
    machine.write("ruled")
    machine.run_for(29)
    assert machine.ruled() == (1, 0, 0)
    machine.run_for(1)
    assert machine.ruled() == (1, 1, 0)


def test_short_reboot_does_not_delay_a_rule_by_a_day(machine):
    due_ms = LifecycleClock().due_ms(machine.write("ruled").modified_ms, 20)
    machine.reboot(5 / 1_440)
    machine.run_for(19)
    for now_ms in (due_ms - DAY_MS // 2, due_ms, due_ms + 300_000):
        assert machine.ruled() == (1, 0, 0)
        machine.run_for(1, (now_ms - machine.now_ms) // 1000)
    assert machine.ruled() == (1, 1, 0)


def test_quarantine_is_extended_only_by_the_gaps_within_it():
    date = TrustedDate(100, True, gaps=(Gap(30, 20), Gap(80, 10), Gap(95, 10)))
    assert [date.extended_ms(period_ms) for period_ms in (5, 6, 11, 51)] == [5, 16, 31, 91]


@pytest.mark.parametrize(
    ("change", "days", "times"),
    [(Machine.reboot, 50, 1), (Machine.reboot, 0.9, 40), (Machine.set_clock, 2.9, 5), (Machine.set_clock, 5e-4, 2_100)],
)
def test_lock_lasts_its_whole_period_under_a_date_that_is_never_corrected(machine, change, days, times):
    version = machine.write("locked")
    bucket = machine.store.bucket_get("locked")
    machine.snapshots.create(bucket, "s", 30 * DAY_MS, 30 * DAY_MS)
    for _ in range(times):
        change(machine, days)
        machine.clock.date()
    machine.run_for(29)
    machine.later(86_400 - 120)
    machine.start()
    with pytest.raises(S3Error, match="gc resume --clock"):
        machine.remove(version)
    assert machine.snapshots.find(bucket, "s")
    assert machine.codes() == ["clock_unconfirmed"]
    machine.run_for(1)
    machine.remove(version)
    assert machine.store.snapshots_list(bucket.bucket_id) == []


def test_confirmation_reaches_a_worker_whose_only_doubt_is_a_short_gap(machine):
    version = machine.write("locked", lock=ObjectLock("COMPLIANCE", machine.now_ms + 3_600_000))
    machine.reboot(0.5)
    agent = machine.clock
    machine.clock = machine.new_clock_guard()
    with pytest.raises(S3Error, match="gc resume --clock"):
        machine.remove(version)
    agent.confirm(DOWNTIME)
    machine.clock.refresh()
    machine.remove(version)


@pytest.mark.parametrize(("change", "days"), [(Machine.reboot, 0.01), (Machine.set_clock, 0.01)])
def test_lock_that_is_set_while_the_clock_is_slightly_behind_gets_its_whole_period(machine, change, days):
    true_ms = machine.now_ms
    change(machine, -days)
    assert machine.codes() == ["clock_unconfirmed"]
    version = machine.write("locked")
    snapshot = machine.snapshots.create(machine.store.bucket_get("locked"), "s", 0, 30 * DAY_MS)
    assert version.attributes.lock.until_ms == snapshot.locked_until_ms == true_ms + 30 * DAY_MS
    machine.set_clock(days)
    assert machine.codes() == []


def test_gateway_that_starts_with_its_clock_behind_gets_the_date_of_the_others(machine):
    running = ClockGuard(machine.store, "running", machine.clock.read_clock, is_shared=True)
    running.refresh()
    machine.later(800)
    running.refresh()
    late = ClockGuard(machine.store, "late", lambda: ClockReading(machine.now_ms - 800_000, "other", 10**6))
    assert late.date().lock_start_ms == machine.now_ms


@pytest.mark.parametrize("off_days", [40, 100])
def test_data_written_before_the_date_arrives_after_a_boot_keeps_its_periods(machine, off_days):
    earlier = machine.write("locked", b"earlier")
    machine.later(3_600)
    machine.clock.close()
    machine.boot_id = "without a hardware clock"
    machine.clock_error_ms = machine.now_ms  # the uptime is 0
    machine.start()
    machine.later(60)
    version = machine.write("locked")
    machine.write("ruled")
    machine.later(180)
    machine.set_clock(off_days)
    machine.gc.resume(causes=DOWNTIME)
    machine.start()
    machine.remove(earlier)
    machine.run_for(19)
    assert (machine.codes(), machine.ruled()) == ([], (1, 0, 0))
    machine.run_for(10)
    with pytest.raises(S3Error, match="the clock was behind"):
        machine.remove(version)
    machine.run_for(1)
    machine.remove(version)


@pytest.mark.parametrize("steps", [[("set_clock", 2)], [("reboot", 2)], [("set_clock", 0.5), ("reboot", 1.5)]])
def test_lock_that_is_set_after_a_mistaken_step_back_gets_its_whole_period(machine, steps):
    machine.reboot(5)
    machine.run_for(1)
    machine.set_clock(-2)
    machine.clock.jump_ms()
    version = machine.write("locked")
    for change, days in steps:
        machine.clock.close()
        getattr(machine, change)(days)
        machine.clock.jump_ms()
    machine.gc.resume(causes=ALL_CAUSES)
    machine.run_for(29)
    with pytest.raises(S3Error, match="the clock was behind"):
        machine.remove(version)
    machine.run_for(1)
    machine.later(300)
    machine.remove(version)


def test_confirmed_correction_delays_nothing_after_a_later_downtime(machine):
    machine.reboot(5)
    machine.set_clock(-5)
    assert [condition.code for condition in machine.gc.conditions() if "set back by 5 days" in str(condition)] == [
        "clock_unconfirmed"
    ]
    version = machine.write("locked")
    machine.gc.resume(causes=DOWNTIME)
    assert machine.codes() == []
    machine.reboot(31)
    machine.gc.resume(causes=DOWNTIME)
    machine.remove(version)


def behind_for_two_days(machine):
    """Boots with the date of the last shutdown, and writes after more than a day."""
    machine.clock.close()
    machine.boot_id = "without a hardware clock"
    machine.clock_error_ms = machine.now_ms  # the uptime is 0
    machine.start()
    machine.run_for(2)
    version = machine.write("locked")
    machine.write("ruled")
    machine.clock.close()
    return version


@pytest.mark.parametrize("off_days", [2, 40, 100])
@pytest.mark.parametrize(
    ("correct", "causes"),
    [
        (Machine.set_clock, GapCauses()),
        (Machine.set_clock, DOWNTIME),
        (Machine.reboot, GapCauses()),
        (Machine.reboot, GapCauses(vm_paused=True)),
    ],
)
def test_confirming_the_date_shortens_no_period_that_began_under_an_old_one(machine, off_days, correct, causes):
    version = behind_for_two_days(machine)
    correct(machine, off_days)
    for _ in range(2):
        machine.gc.resume(clock=True, causes=causes)
        machine.later(1)
    machine.start()
    later = machine.write("locked", b"later", ObjectLock("COMPLIANCE", machine.now_ms + 5_000))
    machine.run_for(19)
    machine.remove(later)
    assert (machine.codes(), machine.ruled()) == ([], (1, 0, 0))
    assert machine.gc.safety().expiry_delay_s == off_days * 86_400
    machine.run_for(10)
    with pytest.raises(S3Error, match="--vm-paused" if correct is Machine.set_clock else "--downtime"):
        machine.remove(version)
    machine.run_for(1)
    machine.remove(version)


@pytest.mark.parametrize(
    ("change", "causes"), [(Machine.reboot, DOWNTIME), (Machine.set_clock, GapCauses(vm_paused=True))]
)
@pytest.mark.parametrize("is_date_confirmed_first", [False, True])
def test_confirming_the_cause_ends_the_delay_in_every_process(machine, change, causes, is_date_confirmed_first):
    version = machine.write("locked")
    change(machine, 100)
    agent = machine.clock
    machine.clock = machine.new_clock_guard()
    if is_date_confirmed_first:
        agent.confirm()
        machine.later(86_400)
        machine.clock.refresh()
        with pytest.raises(S3Error, match="cannot be copied"):
            lock_of_copy(version, machine.clock.date())
    with pytest.raises(S3Error, match="cannot end yet"):
        machine.remove(version)
    agent.confirm(causes)
    machine.clock.refresh()
    machine.remove(version)


@pytest.mark.parametrize(("step_days", "is_explicit"), [(2, False), (40, False), (2, True), (100, True)])
def test_upload_that_spans_the_correction_of_an_old_date_gets_its_whole_lock(machine, step_days, is_explicit):
    target = ObjectRef("locked", b"big")
    lock = ObjectLock("COMPLIANCE", machine.now_ms + 30 * DAY_MS - 3_600_000) if is_explicit else NO_LOCK
    upload = machine.multipart.create(machine.call(), target, NO_WRITE_OPTIONS._replace(lock=lock), "", "")
    named = UploadTarget(target, upload.upload_id.hex())
    part = machine.multipart.upload_part(machine.call(), named, 1, UploadBody(BytesBody(b"data"), NOTHING_DECLARED))
    machine.reboot(step_days)
    machine.later(1)
    parts = [RequestedPart(1, part.part.etag)]
    if step_days > 60:
        with pytest.raises(S3Error, match="ServiceUnavailable"):
            machine.multipart.complete(machine.call(), named, parts)
        machine.gc.resume(clock=True)
    version = machine.multipart.complete(machine.call(), named, parts).version
    machine.gc.resume(clock=True)
    machine.run_for(29)
    with pytest.raises(S3Error, match="AccessDenied"):
        machine.remove(version)
    machine.run_for(1)
    machine.remove(version)


def test_downtime_after_a_step_is_confirmed_without_the_step(machine):
    stamp_ms = machine.now_ms
    machine.later(60)
    machine.set_clock(2)
    machine.clock.jump_ms()
    machine.reboot(10)
    machine.gc.resume(causes=DOWNTIME)
    assert machine.clock.date().reached_since(stamp_ms) == machine.now_ms - 2 * DAY_MS


def test_step_of_every_gateway_is_not_taken_for_downtime(machine):
    errors = {"first": 0, "second": 0}

    def guard(name):
        def read_clock():
            return ClockReading(machine.now_ms + errors[name], name, machine.now_ms)

        return ClockGuard(machine.store, name, read_clock, is_shared=True)

    guards = [guard(name) for name in errors]
    stamp_ms = machine.now_ms
    for name, error_ms in (("first", 0), ("first", 2 * DAY_MS), ("second", 2 * DAY_MS)):
        errors[name] = error_ms
        for each in guards * 3:
            machine.later(61)
            each.refresh()
    guards[0].confirm(DOWNTIME)
    guards[1].refresh()
    assert all(each.date().reached_since(stamp_ms) - stamp_ms < DAY_MS for each in guards)


def test_wrong_date_after_a_late_start_adds_to_its_delay():
    date = TrustedDate(90 * DAY_MS, True, gaps=(Gap(90 * DAY_MS, 30 * DAY_MS),))
    date = date._replace(late_starts=(LateStart(0, 41 * DAY_MS, 40 * DAY_MS),))
    assert date.reached_since(DAY_MS) == 20 * DAY_MS


def test_mistaken_confirmation_of_a_later_date_does_not_delay_new_data(machine):
    machine.reboot(1_100)
    machine.gc.resume(clock=True)
    machine.set_clock(-1_100)
    machine.gc.resume(clock=True)
    assert machine.clock.date().reached_since(machine.now_ms - 1) == machine.now_ms


def test_context_without_the_guarded_date_ends_no_lock(machine):
    version = machine.write("locked")
    machine.run_for(31)
    request = DeleteRequest(ObjectRef("locked", version.key, version_ref_of(version)))
    with pytest.raises(S3Error, match="cannot end yet"):
        machine.deleting.delete(machine.call()._replace(guarded_date=None), request)
    machine.deleting.delete(machine.call(), request)


def test_rules_run_again_once_a_clock_that_was_ahead_is_corrected(machine):
    machine.write("ruled")
    machine.reboot(50)
    machine.run_for(1)
    machine.set_clock(-50)
    machine.run_for(21)
    assert machine.ruled() == (1, 1, 0)


@pytest.mark.parametrize(("downtime_ms", "error_ms"), [(0, 2 * DAY_MS), (DAY_MS, -DAY_MS // 2)])
def test_data_from_a_gateway_with_an_earlier_date_gets_its_whole_period(machine, downtime_ms, error_ms):
    errors = {"first": 0, "second": 0}

    def guard(name, *, saves):
        def read_clock():
            return ClockReading(machine.now_ms + errors[name], name, machine.now_ms)

        return ClockGuard(machine.store, name, read_clock, saves=saves, is_shared=True)

    guards = [guard(name, saves=saves) for name in errors for saves in (True, False)]

    def run(seconds):
        machine.later(seconds)
        for _ in range(3):
            machine.later(61)
            for each in guards:
                each.refresh()

    run(0)
    errors.update(first=downtime_ms, second=downtime_ms)
    run(0)
    errors["second"] += error_ms
    run(0)
    run(3 * 86_400)
    stamp_ms = min(each.date().now_ms for each in guards)
    assert all(each.date().is_trusted for each in guards)
    assert max(each.date().reached_since(stamp_ms) for each in guards) <= stamp_ms + 180_000


def test_copy_of_a_lock_that_has_ended_only_by_the_clock_stays_locked(machine):
    lock = ObjectLock("COMPLIANCE", machine.now_ms + DAY_MS)
    machine.set_clock(2)
    copy = machine.write("locked", lock=lock)
    with pytest.raises(S3Error, match="gc resume --clock"):
        machine.remove(copy)


def test_copy_after_a_gap_is_locked_as_long_as_its_source(machine):
    source = machine.write("locked")
    machine.reboot(0.5)
    copy = machine.write("locked", b"copy", lock_of_copy(source, machine.clock.date()))
    machine.later(30 * 86_400 - 1)
    for version in (source, copy):
        with pytest.raises(S3Error, match="AccessDenied"):
            machine.remove(version)
    machine.later(1)
    machine.remove(source)
    machine.remove(copy)


def test_retention_is_copied_after_days_of_downtime_only_once_the_date_is_confirmed(machine):
    source = machine.write("locked")
    machine.reboot(10)
    with pytest.raises(S3Error, match="gc resume --clock"):
        lock_of_copy(source, machine.clock.date())
    machine.gc.resume(causes=DOWNTIME)
    assert lock_of_copy(source, machine.clock.date()) == source.attributes.lock


def test_years_of_nightly_downtime_do_not_delay_a_new_lock():
    record = MeasuredTime(ClockReading(0, "0", 0))
    for day in range(1, 731):
        record = record.at(ClockReading(day * DAY_MS, str(day), 0))
        record = record.at(ClockReading(day * DAY_MS + DAY_MS // 2, str(day), DAY_MS // 2))
    date = TrustedDate(record.reading.date_ms, True, gaps=record.gaps)
    assert record.certain_ms == 365 * DAY_MS
    assert date.reached_since(729 * DAY_MS) == date.now_ms - DAY_MS // 2


def test_many_gaps_keep_their_causes():
    record = MeasuredTime(ClockReading(0, "0", 2 * DAY_MS))
    for day in range(1, 91):
        record = record.at(ClockReading(record.reading.date_ms + DAY_MS, str(day), 2 * DAY_MS))
        record = record.at(record.reading._replace(date_ms=record.reading.date_ms + 3_600_000))
    kept = unexplained(record.gaps, record.reading.date_ms, DOWNTIME)
    assert sum(gap.span_ms for gap in kept) == 90 * 3_600_000


def test_clean_stop_saves_the_measured_time(machine):
    began_ms = machine.now_ms
    machine.later(7_200)
    machine.clock.close()
    machine.reboot(1 / 24)
    assert machine.clock.date().reached_since(began_ms) == began_ms + 7_200_000


def test_gateway_that_was_down_takes_over_the_time_that_another_has_measured(machine):
    began_ms = machine.now_ms
    machine.later(7_200)
    returned = ClockGuard(machine.store, "returned", lambda: ClockReading(machine.now_ms, "other", machine.now_ms))
    assert returned.date().reached_since(began_ms) == began_ms
    for guard in (machine.clock, returned):
        guard.refresh()
    assert returned.date().reached_since(began_ms) == machine.now_ms


def test_delayed_snapshots_do_not_block_the_expiry_of_others(machine, monkeypatch):
    monkeypatch.setattr(snapshot_worker, "_EXPIRED_PER_STEP", 2)
    bucket = machine.store.bucket_get("ruled")
    for name in "abc":
        machine.snapshots.create(bucket, name, 120_000, 0)
    machine.reboot(0.5)
    machine.snapshots.create(bucket, "d", 60_000, 0)
    machine.later(60)
    settings = WorkerSettings("t", machine.sources.now_ms, machine.clock.jump_ms, always_false, do_nothing, pytest.fail)
    worker = SnapshotWorker(machine.store, machine.snapshots, settings)
    assert [worker.expire() for _ in range(3)] == [True, True, False]
    assert sorted(each.name for each in machine.store.snapshots_list(bucket.bucket_id)) == ["a", "b", "c"]


@pytest.mark.parametrize("note", ["gc/clock-gaps", "gc/clock-past-gaps"])
def test_damaged_record_of_gaps_delays_locks_until_the_date_is_confirmed(machine, note):
    version = machine.write("locked")
    machine.run_for(31)
    machine.gc.resume(clock=True)
    machine.store.note_put(note, b"damaged")
    machine.start()
    with pytest.raises(S3Error, match="gc resume --clock"):
        machine.remove(version)
    machine.gc.resume(causes=DOWNTIME)
    machine.remove(version)


def test_downtime_of_months_needs_one_command(machine):
    version = machine.write("locked")
    machine.write("ruled")
    machine.reboot(200)
    worker = machine.new_clock_guard()
    assert not worker.date().is_trusted
    machine.gc.resume(causes=DOWNTIME)
    worker.refresh()
    assert worker.date().reached_since(0) == machine.now_ms
    machine.remove(version)
    machine.write("locked")
    machine.run_for(1)
    assert (machine.codes(), machine.ruled()) == ([], (1, 1, 0))


def test_machine_that_is_mostly_switched_off_never_has_a_jump(machine):
    for _ in range(4):
        machine.reboot(50)
        machine.later(3_600)
    assert machine.codes() == ["clock_unconfirmed"]


@pytest.mark.parametrize("downtime_days", [0, 40, 200])
def test_data_written_while_the_clock_is_behind_gets_its_full_time(machine, downtime_days):
    before_ms = machine.write("ruled").modified_ms
    machine.reboot(-1_100)
    machine.later(60)
    assert machine.write("ruled").modified_ms == before_ms + 60_000
    machine.multipart.create(machine.call(), ObjectRef("ruled", b"big"), NO_WRITE_OPTIONS, "", "")
    machine.reboot(1_100 + downtime_days)
    if downtime_days:
        machine.gc.resume(causes=DOWNTIME)
    machine.run_for(9)
    assert machine.ruled() == (2, 0, 1)
    machine.run_for(3)
    assert machine.ruled() == (1, 0, 0)
    machine.run_for(10)
    assert machine.ruled() == (1, 1, 0)


def test_confirmation_accepts_a_clock_that_was_corrected_backward(machine):
    machine.set_clock(-10)
    machine.gc.resume(clock=True)
    assert machine.write("locked").modified_ms == machine.now_ms
    machine.start()
    assert machine.codes() == []


def test_gateway_with_a_wrong_date_does_not_affect_the_others(machine):
    for days in (1_100, 50, -1_100):
        machine.set_clock(days)
        machine.boot_id = f"wrong by {days}"
        machine.new_clock_guard("wrong").jump_ms()
        machine.set_clock(-days)
        machine.boot_id = "first"
        assert machine.new_clock_guard("right").date().reached_since(0) == machine.now_ms


def test_date_needs_the_database_only_once_and_is_in_doubt_until_then(machine, monkeypatch):
    fresh = machine.new_clock_guard()
    monkeypatch.setattr(machine.store, "note_get", Mock(side_effect=Unavailable("down")))
    assert not fresh.date().is_trusted
    machine.store.note_get.side_effect = AssertionError
    machine.clock.refresh()
    assert machine.clock.date().is_trusted
    machine.set_clock(10)
    assert not machine.clock.date().is_trusted


@pytest.mark.parametrize("seed", [*range(12), 41, 223, 281])
def test_step_back_of_one_gateway_outlasts_the_confirmation_in_any_order_of_events(machine, seed):
    dice = random.Random(seed)
    hour_ms = 3_600_000
    errors = {"first": 0, "second": 0}

    def guard(name, *, saves):
        def read_clock():
            return ClockReading(machine.now_ms + errors[name], name, machine.now_ms)

        return ClockGuard(machine.store, name, read_clock, saves=saves, is_shared=True)

    guards = [guard(name, saves=saves) for name in errors for saves in (True, False)]

    def run(rounds):
        for _ in range(rounds):
            machine.later(dice.choice([5, 61]))
            for each in dice.sample(guards, len(guards)):
                each.refresh()

    run(3)
    errors.update(first=20 * hour_ms, second=20 * hour_ms)
    run(6)
    errors["second"] -= 10 * hour_ms
    run(dice.randrange(1, 6))
    machine.later(dice.choice([0, 3_600, 11 * 3_600]))
    run(dice.randrange(1, 30))
    stamp_ms = guards[3].date().now_ms
    is_lock_set = guards[3].date().is_trusted
    if dice.random() < 0.7:
        errors["second"] = errors["first"]
    run(dice.randrange(4))
    guards[0].confirm(ALL_CAUSES)
    errors["second"] = errors["first"]
    run(6)
    machine.later(2 * 86_400)
    run(3)
    assert all(each.date().is_trusted for each in guards)
    ages_ms = [each.date().reached_since(stamp_ms) - stamp_ms for each in guards]
    assert not is_lock_set or max(ages_ms) < 2 * DAY_MS + hour_ms
    assert min(ages_ms) > DAY_MS
