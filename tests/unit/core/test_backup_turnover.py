"""Mass deletions are told from regular churn, and the backups before them are kept."""

from dataclasses import replace

import pytest

from app.backup.rules.manifests import BackupManifest, CopyCounts, DatabaseSummary, KeyTree
from app.backup.rules.pruning import backups_before_losses, young_backups
from app.backup.rules.turnover import DAY_MS, KEPT_MS, BackupContents, NewBackup, SampledVersion, Turnover, observed
from app.core.trusted_date import Gap, TrustedDate

HOUR_MS = DAY_MS // 24
START_MS = 20_000 * DAY_MS
NO_BLOCKS = KeyTree("", 0)
MANIFEST = BackupManifest(
    "", 0, 0, "", (), DatabaseSummary("own", 0, "", 0, 0, 0), CopyCounts(), NO_BLOCKS, NO_BLOCKS, NO_BLOCKS
)


class Store:
    """Objects, each with its generation and size, and their backups."""

    def __init__(self, interval_ms=DAY_MS, count=100):
        self.interval_ms = interval_ms
        self.objects = dict.fromkeys(range(count), (0, 1_000))
        self.now_ms = START_MS
        self.backups = []
        self.turnover = None
        self.gaps = ()
        self.back_up(0)

    def back_up(self, after_ms=None, *, is_trusted=True):
        self.now_ms += self.interval_ms if after_ms is None else after_ms
        sample = [SampledVersion("", str(key), 0, str(age), size, 1.0) for key, (age, size) in self.objects.items()]
        sequence = len(self.backups) + 1
        contents = BackupContents(sequence, self.now_ms, len(sample), sum(version.size for version in sample), sample)
        present = set(sample)
        date = TrustedDate(self.now_ms, is_trusted, gaps=self.gaps)
        new = NewBackup(contents, lambda old: list(set(old) - present), self.backups, self.interval_ms, date)
        self.turnover = observed(self.turnover or Turnover.begin("own", contents), new)
        self.backups.insert(0, replace(MANIFEST, name=f"b{sequence}", sequence=sequence, created_ms=self.now_ms))

    def rest(self, backups):
        for _ in range(backups):
            self.back_up()

    def overwrite(self, keys):
        for key in list(keys):
            self.objects[key] = self.objects[key][0] + 1, self.objects[key][1]

    def delete(self, count):
        for key in list(self.objects)[:count]:
            del self.objects[key]

    def alarms(self):
        return [incident.backup for incident in self.turnover.incidents if not incident.is_regular]

    def kept(self):
        return list(backups_before_losses(self.turnover.incidents, TrustedDate(self.now_ms, True, gaps=self.gaps)))


@pytest.mark.parametrize(("changed", "alarms"), [(50, []), (51, ["b6"]), (100, ["b6"])])
@pytest.mark.parametrize("accident", [Store.delete, lambda store, count: store.overwrite(range(count))])
def test_a_change_of_most_objects_keeps_the_previous_backup(accident, changed, alarms):
    store = Store()
    store.rest(5)
    accident(store, changed)
    store.back_up()
    assert store.alarms() == alarms


def test_the_backup_is_kept_for_thirty_days():
    store = Store()
    store.delete(100)
    store.rest(30)
    assert store.kept() == store.alarms() == ["b1"]
    store.back_up()
    assert store.kept() == store.alarms() == []


def test_the_loss_of_a_few_large_objects_counts_although_small_ones_change_daily():
    store = Store()
    store.objects["video"] = 0, 10**9
    for _ in range(40):
        store.overwrite(range(100))
        store.back_up()
    assert store.alarms() == []
    store.overwrite(["video"])
    store.back_up()
    assert store.alarms() == ["b41"]


@pytest.mark.parametrize("interval_ms", [2_000, HOUR_MS, DAY_MS])
def test_regular_churn_is_learned_and_a_deletion_is_still_noticed(interval_ms):
    store = Store(interval_ms)
    for number in range(200):
        store.overwrite(store.objects)
        store.back_up()
        assert number < 2 or store.alarms() == []
    store.delete(90)
    store.back_up()
    assert store.alarms() == ["b201"]


def test_a_weekly_replacement_is_regular_from_its_third_time():
    store = Store(HOUR_MS)
    for _ in range(8):
        store.rest(7 * 24)
        store.overwrite(store.objects)
    store.back_up()
    assert store.alarms() == []


def test_objects_that_expire_within_a_day_raise_no_alarm():
    store = Store(HOUR_MS, count=120)
    for hour in range(10 * 24):
        store.overwrite(range(hour % 12 * 10, hour % 12 * 10 + 10))
        store.back_up()
        assert store.alarms() == []


@pytest.mark.parametrize(("interval_ms", "step_ms"), [(DAY_MS, 60_000), (HOUR_MS, HOUR_MS)])
def test_a_gradual_deletion_is_noticed_across_several_backups(interval_ms, step_ms):
    store = Store(interval_ms)
    for _ in range(3):
        store.delete(20)
        store.back_up(step_ms)
    assert store.alarms() == ["b1"]


def test_repeating_an_attack_neither_ends_its_alarm_nor_displaces_its_backup():
    store = Store(HOUR_MS)
    store.rest(99)
    for after_ms in [1_000] * 30 + [HOUR_MS] * 30:
        store.overwrite(store.objects)
        store.back_up(after_ms)
    assert store.alarms()[0] == store.kept()[0] == "b100"
    assert len(store.kept()) <= 10


def test_a_tiny_store_is_not_watched():
    store = Store(count=9)
    store.delete(9)
    store.back_up()
    assert store.alarms() == []


def test_the_thirty_days_are_measured_time():
    store = Store()
    store.delete(100)
    store.back_up()
    store.gaps = (Gap(store.now_ms + 50 * DAY_MS, 50 * DAY_MS),)
    store.back_up(79 * DAY_MS)
    assert store.kept() == ["b1"]
    store.back_up(DAY_MS)
    assert store.kept() == []


def test_the_thirty_days_begin_when_the_date_is_trusted():
    store = Store()
    store.delete(100)
    store.back_up(-1_100 * DAY_MS, is_trusted=False)
    store.back_up(1_101 * DAY_MS)
    assert [(incident.backup, incident.until_ms) for incident in store.turnover.incidents] == [
        ("b1", store.now_ms + KEPT_MS)
    ]
    store.back_up(1_100 * DAY_MS, is_trusted=False)
    assert store.alarms() == ["b1"]


@pytest.mark.parametrize(
    ("ages_in_hours", "young"),
    [
        ((1, 23, 25), ["0", "1"]),
        ((1, 30_000, 2), ["0", "1", "2"]),  # made while the clock was behind
        ((30, -30_000, 40), []),  # made while it was ahead
        ((-30_000, 40), ["0"]),
    ],
)
def test_a_wrong_date_neither_ages_a_backup_nor_keeps_it_for_years(ages_in_hours, young):
    backups = [
        replace(MANIFEST, name=str(number), created_ms=START_MS - hours * HOUR_MS)
        for number, hours in enumerate(ages_in_hours)
    ]
    assert sorted(young_backups(backups, TrustedDate.exact(START_MS), DAY_MS)) == young


def test_time_that_was_not_measured_does_not_count_toward_the_minimum_age():
    backups = [replace(MANIFEST, created_ms=START_MS)]
    gaps = (Gap(START_MS + 50 * DAY_MS, 50 * DAY_MS),)
    dates = [TrustedDate(START_MS + 50 * DAY_MS + hours * HOUR_MS, True, gaps=gaps) for hours in (23, 24)]
    assert [len(young_backups(backups, date, DAY_MS)) for date in dates] == [1, 0]
