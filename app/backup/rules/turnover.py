"""Notices that most data has vanished or was replaced between backups, unless the store does so regularly.

Each backup is compared with the previous one, and with one from up to a day before, because several backups may be
made during one deletion. Field names are a stored format. See docs/internals/backup.md.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from app.backup.rules.manifests import BackupManifest
from app.core.limits import MIB
from app.core.trusted_date import TrustedDate

DAY_MS: Final = 86_400_000
KEPT_MS: Final = 30 * DAY_MS
SAMPLE_OBJECTS: Final = 200  # chosen by number, and as many by size: a standard error of at most 3.5 %
_MOST_PERCENT: Final = 50
_SIMILAR_PERCENT: Final = 20
_REGULAR_TIMES: Final = 2  # earlier periods with a similar change
_REMEMBERED_MS: Final = 70 * DAY_MS  # two monthly changes
_CHANGES_MAX: Final = 40
_LEARNING_MS: Final = 3 * DAY_MS
_INCIDENTS_MAX: Final = 10
_OBJECTS_MIN: Final = 10  # a store below both limits is not watched
_BYTES_MIN: Final = 64 * MIB


class SampledVersion(NamedTuple):
    """An object version in a sample."""

    bucket_id: str  # in hex
    key: str  # in hex
    seq_down: int
    etag: str  # in hex
    size: int
    chance: float  # with which it was chosen


class BackupContents(NamedTuple):
    """The contents of a backup."""

    sequence: int
    created_ms: int
    objects: int
    object_bytes: int
    sample: Sequence[SampledVersion] = ()  # empty if only the manifest is known

    @classmethod
    def of(cls, backup: BackupManifest) -> "BackupContents":
        """Without a sample."""
        return cls(backup.sequence, backup.created_ms, backup.database.objects, backup.database.object_bytes)

    @property
    def is_watched(self) -> bool:
        """Whether the store is large enough for a share of it to mean anything."""
        return self.objects >= _OBJECTS_MIN or self.object_bytes >= _BYTES_MIN


class DataChange(NamedTuple):
    """Percentages of a baseline."""

    objects_gone: int = 0  # deleted or replaced
    bytes_gone: int = 0
    objects_drop: int = 0  # by which the total has fallen
    bytes_drop: int = 0


class Series(NamedTuple):
    """One of the two comparisons."""

    baseline: BackupContents
    changes: Sequence[tuple[int, DataChange]] = ()  # time and size of the largest change of each period, oldest first


class Incident(NamedTuple):
    """An unusual change."""

    backup: str  # the name of the last complete backup before it, which is kept
    until_ms: int  # 0 until the date can be trusted
    change: DataChange
    is_provisional: bool  # found while the store's habits were unknown
    is_regular: bool = False  # a provisional one that has recurred since; the backup is still kept
    lost_key: str = ""  # the id of a destroyed KMS key, if that was the change

    def is_kept(self, date: TrustedDate) -> bool:
        """Whether the backup must still be kept."""
        return not self.until_ms or date.reached_since(self.until_ms - KEPT_MS) < self.until_ms


class Turnover(NamedTuple):
    """The record of a destination."""

    database_id: str
    since_ms: int
    recent: Series
    daily: Series
    incidents: Sequence[Incident] = ()
    destroyed_keys: Sequence[str] | None = None  # the ids of the KMS keys that the previous backup lacks, if known

    @classmethod
    def begin(cls, database_id: str, baseline: BackupContents, incidents: Sequence[Incident] = ()) -> "Turnover":
        """A record that knows one backup."""
        return cls(database_id, baseline.created_ms, Series(baseline), Series(baseline), incidents)


class NewBackup(NamedTuple):
    """A backup that is about to be committed."""

    contents: BackupContents
    missing: Callable[[Sequence[SampledVersion]], Sequence[SampledVersion]]  # those of a sample that it lacks
    earlier: Sequence[BackupManifest]  # at the destination, newest first
    interval_ms: int  # of the schedule
    date: TrustedDate


def observed(turnover: Turnover, new: NewBackup) -> Turnover:
    """The record after a backup."""
    now_ms = new.contents.created_ms
    recent = turnover.recent
    daily = turnover.daily
    is_learning = 0 <= now_ms - turnover.since_ms < _LEARNING_MS
    recent_change = _change(recent.baseline, new)
    daily_change = recent_change if daily.baseline == recent.baseline else _change(daily.baseline, new)
    # Ordinary writes can replace a whole store in a day, so only a smaller total counts until that is known.
    judged_change = daily_change._replace(objects_gone=0, bytes_gone=0) if is_learning else daily_change
    habits = [_earlier_changes(recent, now_ms, new.interval_ms), _earlier_changes(daily, now_ms, DAY_MS)]

    incidents = list(turnover.incidents)
    has_incident = False
    for series, change in ((recent, recent_change), (daily, judged_change)):
        if not has_incident and _is_unusual(change, habits):
            has_incident = True
            if name := _last_good(new.earlier, series.baseline.sequence):
                incidents = _with_incident(incidents, Incident(name, 0, change, is_learning))
    if not has_incident and max(recent_change + judged_change) >= _MOST_PERCENT:
        incidents = [_judged_again(incident, habits) for incident in incidents]
    if new.date.is_trusted:
        incidents = [incident._replace(until_ms=incident.until_ms or now_ms + KEPT_MS) for incident in incidents]
        incidents = [incident for incident in incidents if incident.is_kept(new.date)]

    is_day_over = not _is_same_period(daily.baseline.created_ms, now_ms, DAY_MS)
    has_new_day = has_incident or is_day_over or not (daily.baseline.is_watched and daily.baseline.sample)
    return Turnover(
        turnover.database_id,
        turnover.since_ms if recent.baseline.is_watched else now_ms,
        Series(new.contents, _with_change(recent, now_ms, recent_change, new.interval_ms)),
        Series(new.contents if has_new_day else daily.baseline, _with_change(daily, now_ms, daily_change, DAY_MS)),
        tuple(incidents),
        turnover.destroyed_keys,
    )


def with_lost_key(turnover: Turnover, earlier: Sequence[BackupManifest], key_id: str, deletion_ms: int) -> Turnover:
    """Keep the last backup with a destroyed KMS key that objects need. The key existed until `deletion_ms` at least."""
    if turnover.destroyed_keys is None:
        earlier = [backup for backup in earlier if backup.created_ms < deletion_ms]
    if not (name := _last_good(earlier, turnover.recent.baseline.sequence)):
        return turnover
    incident = Incident(name, 0, DataChange(), is_provisional=False, lost_key=key_id)
    return turnover._replace(incidents=_with_incident(turnover.incidents, incident))


def _change(baseline: BackupContents, new: NewBackup) -> DataChange:
    if not baseline.is_watched:
        return DataChange()
    missing = new.missing(baseline.sample)
    objects_drop = _percent(baseline.objects - new.contents.objects, baseline.objects)
    bytes_drop = _percent(baseline.object_bytes - new.contents.object_bytes, baseline.object_bytes)
    objects_gone = _percent(_estimated_objects(missing), _estimated_objects(baseline.sample))
    bytes_gone = _percent(_estimated_bytes(missing), _estimated_bytes(baseline.sample))
    return DataChange(max(objects_gone, objects_drop), max(bytes_gone, bytes_drop), objects_drop, bytes_drop)


def _estimated_objects(sample: Sequence[SampledVersion]) -> float:
    return sum(1 / version.chance for version in sample)


def _estimated_bytes(sample: Sequence[SampledVersion]) -> float:
    return sum(version.size / version.chance for version in sample)


def _percent(part: float, whole: float) -> int:
    return max(0, round(100 * part / whole)) if whole else 0


def _is_same_period(began_ms: int, now_ms: int, period_ms: int) -> bool:
    """A scheduled backup may begin slightly early."""
    return abs(now_ms - began_ms) < 0.9 * period_ms


def _earlier_changes(series: Series, now_ms: int, period_ms: int) -> list[DataChange]:
    """The present period does not count, so that backups on request cannot make a change look regular."""
    return [
        change
        for time_ms, change in series.changes
        if abs(now_ms - time_ms) < _REMEMBERED_MS and not _is_same_period(time_ms, now_ms, period_ms)
    ]


def _is_unusual(change: DataChange, habits: Sequence[Sequence[DataChange]]) -> bool:
    for index, percent in enumerate(change):
        times = max(sum(earlier[index] >= percent - _SIMILAR_PERCENT for earlier in changes) for changes in habits)
        if percent > _MOST_PERCENT and times < _REGULAR_TIMES:
            return True
    return False


def _with_change(series: Series, now_ms: int, change: DataChange, period_ms: int) -> Sequence[tuple[int, DataChange]]:
    changes = tuple(series.changes)
    if max(change) < _MOST_PERCENT - _SIMILAR_PERCENT:
        return changes
    if changes and _is_same_period(changes[-1][0], now_ms, period_ms):
        began_ms, largest = changes[-1]
        return (*changes[:-1], (began_ms, DataChange(*map(max, largest, change))))
    return (*changes, (now_ms, change))[-_CHANGES_MAX:]


def _last_good(backups: Sequence[BackupManifest], sequence: int) -> str:
    """The newest complete backup up to `sequence`, or else the nearest one; "" if there is none."""
    candidates = [backup for backup in backups if backup.is_complete] or backups
    before = [backup for backup in candidates if backup.sequence <= sequence] or candidates[-1:]
    return before[0].name if before else ""


def _with_incident(incidents: Sequence[Incident], incident: Incident) -> list[Incident]:
    """At the limit the newest is replaced, because the oldest backup is the most likely to be good."""
    others = [known for known in incidents if known.backup != incident.backup]
    if keys := [known.lost_key for known in incidents if known.backup == incident.backup and known.lost_key]:
        incident = incident._replace(is_provisional=False, lost_key=keys[0])
    lasting = [known for known in others if known.lost_key]  # no later backup can stand in for these
    changes = [known for known in others if not known.lost_key]
    return [*lasting, *changes[: _INCIDENTS_MAX - 1], incident]


def _judged_again(incident: Incident, habits: Sequence[Sequence[DataChange]]) -> Incident:
    is_regular = incident.is_provisional and not _is_unusual(incident.change, habits)
    return incident._replace(is_regular=incident.is_regular or is_regular)
