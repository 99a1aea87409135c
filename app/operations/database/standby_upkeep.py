"""Creates missing standbys, applies their logs, and verifies them. See docs/internals/standbys.md."""

import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from app.adapters.cluster.local import StateFileFollower
from app.adapters.standby import records
from app.adapters.standby.copy_check import describe_damage, verify_logs
from app.adapters.standby.files import FOLDERS, ROOT, SECRETS
from app.adapters.standby.link import COMPLETE, StandbyLink, commits_stopped, read_link
from app.adapters.standby.log_files import DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_scrub import PageScrub
from app.core.callbacks import do_nothing
from app.core.errors import StoreError
from app.core.limits import COPY_AT_START_BYTES_MAX, COPY_RETRY_SECONDS, COPY_STUCK_SECONDS_MAX, SCRUB_PAGES_PER_SECOND
from app.operations.database import standbys
from app.operations.database.standbys import StandbyTarget
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.runtime.tasks import Throttle
from app.runtime.telemetry.log import Log

_PLACEMENT_SECONDS: Final = 3.0  # between two checks of where the standbys belong
_FILES_SECONDS: Final = 10.0  # at least, between two checks of the logs and small files of a standby


def prepare_standbys(settings: NodeOptions, warn: Callable[[str], object], *, create: bool) -> None:
    """At a start, before any process opens the database: give the standbys the small files that the start changed.
    `create`: also create missing standbys, if that takes seconds. Raises OSError, StoreError."""
    directory = DataDir(settings.data_dir)
    if not read_link(directory.database).has_disks:
        return
    with closing(standbys.server_files(settings, *FOLDERS)) as files:
        files.copy_changes()
    if not create or directory.database.stat().st_size > COPY_AT_START_BYTES_MAX:
        return
    targets = standbys.choose_targets(directory, StateFileFollower(directory.cluster).state())
    present = {standby.place for standby in read_link(directory.database).standbys}
    if not targets and not present:
        warn("warning: no other disk is available: the database, accounts and keys are on one disk only")
    for target in (each for each in targets if each.place not in present):
        try:
            if kept := standbys.create_standby(settings, target, do_nothing):
                warn(_kept_notice(target, kept))
        except (OSError, StoreError) as error:
            warn(f"warning: no standby could be created in {target.path}: {error}. The server will retry")


def _kept_notice(target: StandbyTarget, kept: Path) -> str:
    return (
        f"{target.path} contained a database that is damaged or has diverged from this server's; it is kept in {kept}"
    )


class StandbyUpkeep:
    """Applies the logs of complete standbys, and ends those that are gone or damaged. Commits notice neither: the files
    that they have open can still be written."""

    def __init__(self, settings: NodeOptions, log: Log) -> None:
        self._settings = settings
        self._directory = DataDir(settings.data_dir)
        self._log = log
        self._files = standbys.server_files(settings, SECRETS, ROOT)
        self._next_page: dict[int, int] = {}
        self._next_files: dict[int, float] = {}

    def step(self, throttle: Throttle) -> None:
        """One second's work. Raises OSError and StoreError when the disk of the database fails."""
        for standby in read_link(self._directory.database).standbys:
            if standby.phase != COMPLETE:
                continue
            try:
                problem = self._maintain(standby, throttle)
            except (OSError, StoreError) as error:
                problem = f"cannot be used ({error})"
            if problem and read_link(self._directory.database).find(standby.attempt):  # else it was retired meanwhile
                standbys.end_standby(self._directory, standby.attempt)
                reason = f"the standby in {standby.target} {problem}; a new one will be created"
                self._log.write("error", "standby failed", reason=reason)
        self._files.copy_changes()

    def _maintain(self, standby: StandbyLink, throttle: Throttle) -> str:
        target = Path(standby.target)
        found = records.read_record(target)
        if found is None or found.place != standby.place:
            return "is gone"
        with closing(LogFiles(target / DATABASE_FOLDER)) as logs:
            if not logs.lock(wait=False):  # fsck is reading it
                return ""
            for log in logs.finished():
                if log.number < standby.log:
                    logs.apply(log, throttle.spend)
            if logs.finished():  # its pages may be half applied
                return ""
            return self._verify_pages(standby) or self._verify_files(standby)

    def _verify_pages(self, standby: StandbyLink) -> str:
        with closing(PageScrub(DataDir(Path(standby.target)).database)) as scrub:
            begin, pages = self._next_page.get(standby.attempt, 0), scrub.pages()
            end = begin + SCRUB_PAGES_PER_SECOND
            self._next_page[standby.attempt] = end if end < len(pages) else 0
            scrub.learn(pages[begin:end])
            return describe_damage(len(scrub.damaged(pages[begin:end])))

    def _verify_files(self, standby: StandbyLink) -> str:
        now, target = time.monotonic(), Path(standby.target)
        if now < self._next_files.get(standby.attempt, 0):
            return ""
        self._next_files[standby.attempt] = now + max(_FILES_SECONDS, standby.frames / SCRUB_PAGES_PER_SECOND)
        self._files.forget()
        self._files.copy_changes()
        if standbys.files_problem(self._settings, self._directory.root, target):
            with commits_stopped(self._directory.database):  # the files may have been changing
                if problem := standbys.files_problem(self._settings, self._directory.root, target):
                    return problem
        return verify_logs(self._directory.database, target)


class StandbyPlacement:
    """Creates missing standbys, then retires those that are no longer needed."""

    def __init__(self, settings: NodeOptions, log: Log) -> None:
        self._settings = settings
        self._directory = DataDir(settings.data_dir)
        self._log = log
        self._cluster = StateFileFollower(self._directory.cluster)
        self._next = 0.0
        self._tried: dict[Path, float] = {}
        self._is_alone = False

    def step(self, throttle: Throttle) -> None:
        """Create at most one standby. Raises OSError, StoreError."""
        now = time.monotonic()
        if now < self._next:
            return
        self._next = now + _PLACEMENT_SECONDS
        self._cluster.refresh()
        present = {standby.place: standby for standby in read_link(self._directory.database).standbys}
        in_use = {Path(standby.target) for standby in present.values() if standby.phase == COMPLETE}
        failed = {path for path, when in self._tried.items() if now - when < COPY_RETRY_SECONDS} - in_use
        targets = standbys.choose_targets(self._directory, self._cluster.state(), failed)
        self._report_alone(is_alone=not targets and not present)
        missing = [target for target in targets if target.path not in in_use]
        if target := next((each for each in missing if each.path not in failed), None):
            if target.place in present:  # its creation hangs
                standbys.end_standby(self._directory, present[target.place].attempt)
            self._create(target, throttle)
        elif not missing and targets:
            self._retire(
                [each for each in present.values() if each.place not in {one.place for one in targets}], targets
            )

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

    def _retire(self, surplus: list[StandbyLink], targets: list[StandbyTarget]) -> None:
        """A standby stays while there are too few others, unless its disk is being removed."""
        state = self._cluster.state()
        for standby in surplus:
            is_needed = len(targets) < standbys.standbys_wanted(state)
            if not is_needed or not standbys.is_usable(self._directory, state, standby):
                standbys.retire_standby(self._directory, standby.attempt, Path(standby.target))
                self._log.write("info", "standby removed", reason=f"{standby.target} is no longer needed")
