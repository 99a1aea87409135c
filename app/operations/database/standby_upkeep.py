"""Creates missing standbys, applies their logs, and verifies them. See docs/internals/standbys.md."""

import os
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.local import StateFileFollower
from app.adapters.standby import records
from app.adapters.standby.copy_check import describe_damage, verify_logs
from app.adapters.standby.failures import record_failure
from app.adapters.standby.files import FOLDERS, ROOT, SECRETS, ServerFiles, small_files
from app.adapters.standby.link import COMPLETE, StandbyLink, commits_stopped, read_link
from app.adapters.standby.log_files import CURRENT, DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_scrub import PageScrub
from app.adapters.standby.page_sums import SUFFIX
from app.adapters.standby.space_report import record_space
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.errors import StoreError
from app.core.health.database_space import sqlite_floor
from app.core.limits import COPY_AT_START_BYTES_MAX, COPY_RETRY_SECONDS, COPY_STUCK_SECONDS_MAX, SCRUB_PAGES_PER_SECOND
from app.core.metadata_copies import StandbySpace
from app.operations.database import absent_disks, database_run, standbys
from app.operations.database.scrub_schedule import Activity, ScrubSchedule
from app.operations.database.standby_remains import StandbyRemains
from app.operations.database.standby_room import measure_free
from app.operations.database.standbys import StandbyTarget
from app.operations.database.state_files import CHECKED
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.runtime.presence import matching
from app.runtime.side_thread import map_concurrently
from app.runtime.stalls import BlockCounters
from app.runtime.tasks import Throttle
from app.runtime.telemetry.log import Log

_PLACEMENT_SECONDS: Final = 3.0  # between two checks of where the standbys belong
_FILES_SECONDS: Final = 10.0  # at least, between two checks of the logs and small files of a standby


def publish_start(settings: NodeOptions) -> None:
    """Give the standbys the small files that a start has changed, and then write the witnesses, which must not be
    ahead of any standby. Raises OSError, StoreError, sqlite3.Error."""
    if read_link(DataDir(settings.data_dir).database).has_disks:
        with closing(standbys.server_files(settings, *FOLDERS)) as files:
            files.copy_changes()
    database_run.write_witnesses(settings.data_dir)


def prepare_standbys(settings: NodeOptions, warn: Callable[[str], object]) -> None:
    """At a start, before any process opens the database: create missing standbys, if that takes seconds. Raises
    OSError, StoreError."""
    directory = DataDir(settings.data_dir)
    if not read_link(directory.database).has_disks:
        return
    _review_places(directory)
    state = StateFileFollower(directory.cluster).state()
    targets = standbys.choose_targets(settings, state)
    used = {directory.root.parent, *(target.path.parent for target in targets)}
    unused = [each for each in settings.standby_dirs if Path(each) not in used]
    if unused and len(settings.standby_dirs) - len(unused) < standbys.standbys_wanted(state):
        rule = "each of standby_dirs must exist on a separate disk with enough free space"
        warn(f"warning: no standby in {', '.join(unused)}: {rule}")
    if directory.database.stat().st_size > COPY_AT_START_BYTES_MAX:
        return
    present = {standby.place for standby in read_link(directory.database).standbys}
    if not targets and not present:
        warn("warning: no other disk is available: the database, accounts and keys are on one disk only")
    for target in (each for each in targets if each.place not in present):
        try:
            if kept := standbys.create_standby(settings, target, do_nothing):
                warn(_kept_notice(target, kept))
        except (OSError, StoreError) as error:
            warn(f"warning: no standby could be created in {target.path}: {error}. The server will retry")


def _review_places(directory: DataDir) -> None:
    absent_disks.review_places(directory, partial(standbys.lineage_of, directory.database))


def _kept_notice(target: StandbyTarget, kept: Path) -> str:
    return (
        f"{target.path} contained a database that is damaged or has diverged from this server's; it is kept in {kept}"
    )


class _Outcome(NamedTuple):
    """Of one step on a standby. `is_active`: its disk was used. `is_last`: it rests from now on, unless it changes."""

    problem: str = ""
    is_active: bool = False
    is_last: bool = False


class StandbyUpkeep:
    """Applies the logs of complete standbys, and ends those that are gone or damaged. Commits notice neither: the files
    that they have open can still be written."""

    def __init__(self, settings: NodeOptions, log: Log) -> None:
        self._settings = settings
        self._directory = DataDir(settings.data_dir)
        self._log = log
        self._files: ServerFiles | None = None  # opened by a step, because the disk may hang
        self._own_files = Activity()
        self._watched: dict[int, tuple[Activity, ScrubSchedule]] = {}
        self._next_files: dict[int, float] = {}
        self._counters: dict[int, BlockCounters] = {}
        self._awaited: dict[int, BlockCounters] = {}

    def successor(self) -> "StandbyUpkeep":
        """An object that shares no state with this one, whose step may still be running. Accesses no disk."""
        return StandbyUpkeep(self._settings, self._log)

    def close(self) -> None:
        """Close the files, after the last step."""
        if self._files is not None:
            self._files.close()

    def completed_writes(self) -> dict[int, int]:
        """The kernel's count for each standby that the step waits for. For any thread; accesses no disk."""
        return {attempt: counters.read().writes for attempt, counters in self._awaited.copy().items()}

    def step(self, throttle: Throttle) -> None:
        """One second's work, on all standbys at once. Raises OSError and StoreError when the disk of the database
        fails."""
        complete = [each for each in read_link(self._directory.database).standbys if each.phase == COMPLETE]
        known = self._counters
        self._counters = {
            each.attempt: known.get(each.attempt) or BlockCounters.of(Path(each.target)) for each in complete
        }
        try:
            self._turn_to(complete, throttle)
            outcomes = map_concurrently(partial(self._await, throttle=throttle), complete)
            self._conclude(complete, outcomes, throttle)
        finally:
            self._awaited = {}

    def _turn_to(self, links: list[StandbyLink], throttle: Throttle) -> None:
        """Begin the next part of a step. That is progress, so a disk is not blamed for the time of earlier parts."""
        throttle.spend(1)
        self._awaited = {each.attempt: self._counters[each.attempt] for each in links}

    def _conclude(self, complete: list[StandbyLink], outcomes: list[_Outcome], throttle: Throttle) -> None:
        for standby, outcome in zip(complete, outcomes, strict=True):
            problem = outcome.problem
            if outcome.is_last:
                self._next_files.pop(standby.attempt, None)
            if outcome.is_active and not problem:
                self._turn_to([standby], throttle)
                try:
                    problem = self._verify_files(standby)
                except (OSError, StoreError) as error:
                    problem = f"cannot be used ({error})"
            if problem and read_link(self._directory.database).find(standby.attempt):  # else it was retired meanwhile
                standbys.end_standby(self._directory, standby.attempt)
                record_failure(self._directory.root, f"the standby in {standby.target} {problem}")
                reason = f"the standby in {standby.target} {problem}; a new one will be created"
                self._log.write("error", "standby failed", reason=reason)
        if self._own_files.step([*small_files(self._directory.root), *matching(self._directory.secrets)]):
            self._turn_to(complete, throttle)
            self._server_files().copy_changes()

    def _server_files(self) -> ServerFiles:
        if self._files is None:
            self._files = standbys.server_files(self._settings, SECRETS, ROOT)
        return self._files

    def _await(self, standby: StandbyLink, throttle: Throttle) -> _Outcome:
        try:
            return self._maintain(standby, throttle)
        finally:
            self._awaited.pop(standby.attempt, None)

    def _maintain(self, standby: StandbyLink, throttle: Throttle) -> _Outcome:
        target = Path(standby.target)
        database = DataDir(target).database
        if standby.attempt not in self._watched:
            self._watched[standby.attempt] = Activity(), ScrubSchedule(database, self._settings.scrub_window)
        activity, schedule = self._watched[standby.attempt]
        paths = [database, Path(f"{database}{SUFFIX}"), database.with_name(CURRENT), *small_files(target)]
        paths += [target / name for name in (records.RECORD_FILE, *CHECKED)]
        try:
            with suppress(FileNotFoundError):  # the change of its attributes shows that
                # Unlike `stat`, this fails after ext4 has shut down. Neither wakes an idle disk.
                os.close(os.open(target / records.RECORD_FILE, os.O_RDONLY | os.O_CLOEXEC))
            if not activity.step(paths, standby) and not schedule.is_due():
                schedule.save()
                return _Outcome()
            problem = _apply_and_verify(standby, schedule, throttle)
        except (OSError, StoreError) as error:
            problem = f"cannot be used ({error})"
        if problem is None:
            activity.steps_left += 1
            return _Outcome()
        return _Outcome(problem, is_active=True, is_last=activity.steps_left == 1)

    def _verify_files(self, standby: StandbyLink) -> str:
        now, target = time.monotonic(), Path(standby.target)
        if now < self._next_files.get(standby.attempt, 0):
            return ""
        self._next_files[standby.attempt] = now + max(_FILES_SECONDS, standby.frames / SCRUB_PAGES_PER_SECOND)
        files = self._server_files()
        files.forget()
        files.copy_changes()
        if standbys.files_problem(self._settings, self._directory.root, target):
            with commits_stopped(self._directory.database):  # the files may have been changing
                if problem := standbys.files_problem(self._settings, self._directory.root, target):
                    return problem
        with closing(LogFiles(target / DATABASE_FOLDER)) as logs:
            return verify_logs(self._directory.database, target) if logs.lock(wait=False) else ""


def _apply_and_verify(standby: StandbyLink, schedule: ScrubSchedule, throttle: Throttle) -> str | None:
    """Returns the problem of a standby, "" for none, and None if it cannot be verified now."""
    target = Path(standby.target)
    found = records.read_record(target)
    if found is None or found.place != standby.place:
        return "is gone"
    with closing(LogFiles(target / DATABASE_FOLDER)) as logs:
        if not logs.lock(wait=False):  # fsck is reading it
            return None
        logs.apply([log for log in logs.finished() if log.number < standby.log], throttle.spend)
        if logs.finished():  # its pages may be half applied
            return None
        with closing(PageScrub(DataDir(target).database)) as scrub:
            return describe_damage(len(schedule.step(scrub)))


class StandbyPlacement:
    """Creates missing standbys, then retires those that are no longer needed, and deletes those that were dropped."""

    def __init__(self, settings: NodeOptions, log: Log) -> None:
        self._settings = settings
        self._directory = DataDir(settings.data_dir)
        self._log = log
        self._cluster: StateFileFollower | None = None  # read by a step, because the disk may hang
        self._next = 0.0
        self._tried: dict[Path, float] = {}
        self._remains = StandbyRemains(settings, log)
        self._is_alone = False

    def successor(self) -> "StandbyPlacement":
        """An object that shares no state with this one, whose step may still be running. It knows which disks were
        tried, so that it prefers others. Accesses no disk."""
        successor = StandbyPlacement(self._settings, self._log)
        successor._tried = self._tried.copy()
        successor._remains = self._remains.successor()
        return successor

    def close(self) -> None:
        """No file stays open between steps."""

    def completed_writes(self) -> dict[int, int]:
        """None count: a creation that stalls is better continued on another disk, and resumes where it stopped."""
        return {}

    def step(self, throttle: Throttle) -> None:
        """Create at most one standby. Raises OSError, StoreError."""
        now = time.monotonic()
        if now < self._next:
            return
        self._next = now + _PLACEMENT_SECONDS
        if self._cluster is None:
            self._cluster = StateFileFollower(self._directory.cluster)
        self._cluster.refresh()
        state = self._cluster.state()
        _review_places(self._directory)
        present = {standby.place: standby for standby in read_link(self._directory.database).standbys}
        in_use = {Path(standby.target) for standby in present.values() if standby.phase == COMPLETE}
        failed = {path for path, when in self._tried.items() if now - when < COPY_RETRY_SECONDS} - in_use
        targets = standbys.choose_targets(self._settings, state, failed)
        self._report_alone(is_alone=not targets and not present)
        missing = [target for target in targets if target.path not in in_use]
        if target := next((each for each in missing if each.path not in failed), None):
            if target.place in present:  # its creation hangs
                standbys.end_standby(self._directory, present[target.place].attempt)
            self._create(target, throttle)
            return
        if not missing and targets:
            wanted = {target.place for target in targets}
            self._retire([each for each in present.values() if each.place not in wanted], targets, state)
        staying = [each.path for each in targets if each.path in in_use]
        remains = self._remains.review(state, failed, throttle.spend)
        record_space(self._directory.root, StandbySpace(self._nearly_full(staying), remains))

    def _nearly_full(self, places: list[Path]) -> tuple[str, ...]:
        floor = sqlite_floor(self._settings.disk_reserve_bytes)
        return tuple(str(path) for path in places if (free := measure_free(path)) is not None and free < floor)

    def _report_alone(self, *, is_alone: bool) -> None:
        if is_alone and not self._is_alone:
            self._log.write("warning", "no second disk", reason="the database is on one disk only")
        self._is_alone = is_alone

    def _create(self, target: StandbyTarget, throttle: Throttle) -> None:
        self._log.write("warning", "copy begins", reason=f"creating a standby of the database in {target.path}")
        self._tried[target.path] = time.monotonic() + COPY_STUCK_SECONDS_MAX  # in case it hangs
        try:
            kept = standbys.create_standby(self._settings, target, throttle.spend)
        finally:
            self._tried[target.path] = time.monotonic()
        if kept:
            self._log.write("warning", "database set aside", reason=_kept_notice(target, kept))
        self._log.write("info", "copy complete", reason=f"the standby in {target.path} is current")
        self._next = 0.0

    def _retire(self, surplus: list[StandbyLink], targets: list[StandbyTarget], state: ClusterState) -> None:
        """A standby stays while there are too few others, unless its disk is being removed."""
        for standby in surplus:
            is_needed = len(targets) < standbys.standbys_wanted(state)
            if not is_needed or not standbys.is_usable(self._directory, state, standby):
                standbys.retire_standby(self._directory, standby.attempt, Path(standby.target))
                self._log.write("info", "standby removed", reason=f"{standby.target} is no longer needed")
