"""The scrub of the database of a running `zapfs server`, in a thread of its front process.

It verifies pages and small files, notices files that were deleted or replaced, and carries the witness to the other
disks. The front process has no SQLite connection while the server runs.

Manual: docs/internals/standbys.md.
"""

import errno
import os
import shutil
import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress
from functools import cache, partial
from pathlib import Path
from typing import Final

from app.adapters.standby import records, set_aside
from app.adapters.standby.copy_check import describe_damage
from app.adapters.standby.link import DAMAGED, DISK_FAILED, CopyLink, commits_stopped, link_path
from app.adapters.standby.locked_files import keep_log
from app.adapters.standby.page_scrub import PageScrub
from app.adapters.standby.page_sums import SUFFIX
from app.adapters.standby.witness import WITNESS_FILE, read_evidence
from app.core.errors import Corrupt, StoreError
from app.operations.clock import now_ms
from app.operations.database import database_run, state_files
from app.operations.database.scrub_schedule import Activity, ScrubSchedule
from app.operations.database.state_files import MASTER_KEY
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.operations.storage.database_status import ScrubReport, write_report
from app.runtime.durable_files import make_directory, sync_directory
from app.runtime.side_thread import SideCall, SideThread
from app.runtime.telemetry.tolerated import warn, warn_on_error

_DISK_ERRORS: Final = (errno.EIO, errno.ENODATA, errno.EILSEQ, errno.EBADMSG, errno.EUCLEAN)  # of a read
_STEP_SECONDS: Final = 1.0
_REPORT_MS: Final = 60_000  # between two reports that differ only in their time
_END_SECONDS: Final = 3.0  # the thread may hang in a call to a disk

Say = Callable[[str], object]


class HeldFiles:
    """Keeps the database and its log open. If one is deleted or replaced, its contents can then be put back."""

    def __init__(self, directory: DataDir) -> None:
        database = directory.database
        self._directory = directory
        self._rescued = (database, Path(f"{database}-wal"))
        others = (f"{database}-shm", f"{database}{SUFFIX}", f"{database}.commit", link_path(database))
        self._paths = (*self._rescued, *map(Path, others), directory.root / WITNESS_FILE)
        self._held: dict[Path, int] = {}

    def hold(self) -> None:
        """Open the files. Called once the workers have the database open, so that SQLite deletes none of them."""
        for path in self._paths:
            with suppress(FileNotFoundError):
                self._held[path] = os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def keep_log(self, *, is_kept: bool) -> None:
        """Workers that all exit at once must not delete the log, which would be taken for an accident and be put back
        over that of their successors. Raises OSError."""
        if self._directory.database in self._held:
            keep_log(self._held[self._directory.database], is_kept=is_kept)

    def sync_database(self) -> None:
        """Raise OSError if a write to the database file has failed. Linux reports that to every descriptor that was
        open at the time, so this one sees it even if the worker that saw it first was killed."""
        if self._directory.database in self._held:
            os.fdatasync(self._held[self._directory.database])

    def lost(self) -> list[Path]:
        """The files that are no longer at their paths. Raises OSError."""
        return [path for path, fd in self._held.items() if not _is_at(fd, path)]

    def rescue(self, say: Say) -> None:
        """Put lost files back, after all other processes were killed. Raises OSError."""
        for path in set(self.lost()) & set(self._rescued):
            root = self._directory.root
            kept = set_aside.set_aside(root, [str(path.relative_to(root))], now_ms())
            make_directory(path.parent)
            with open(self._held[path], "rb", closefd=False) as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)
                target.flush()
                os.fsync(target.fileno())
            sync_directory(path.parent)
            say(f"restored {path} from the open file" + (f"; its replacement is kept in {kept}" if kept else ""))

    def close(self) -> None:
        """Close the files."""
        while self._held:
            os.close(self._held.popitem()[1])


def _is_at(fd: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), path.stat())
    except (FileNotFoundError, NotADirectoryError):
        return False


class SmallFiles:
    """Remembers the last valid contents of the small files that no process would write again."""

    def __init__(self, settings: NodeOptions) -> None:
        self._settings = settings
        self._valid: dict[str, bytes | None] = {}

    def invalid(self) -> list[str]:
        """The files that were valid and no longer are. Raises StoreError."""
        root, found = self._settings.data_dir, []
        state = cache(partial(state_files.read_state, root))
        for name in state_files.CHECKED:
            data = state_files.read_file(root, name)
            if data != self._valid.get(name):
                if state_files.is_valid(self._settings, state, name, data):
                    self._valid[name] = data
                elif self._valid.get(name) is not None:
                    found.append(name)
        return found

    def restore(self, names: list[str], say: Say) -> None:
        """Write their last valid contents. Raises OSError."""
        for name in names:
            state_files.restore_files(self._settings.data_dir, {name: self._valid[name]})
            say(f"{self._settings.data_dir / name} was damaged or deleted; restored it from memory")


class DatabaseScrub:
    """Verifies the database of a running server in the background.

    `damage`: why the server must stop using the database, "" while there is no reason.
    """

    def __init__(self, settings: NodeOptions, notice: str, say: Say) -> None:
        """Set up the scrub.

        `settings.data_dir`: has the database. `notice`: a problem that is known already. `say` gets warnings.
        """
        self._directory = DataDir(settings.data_dir)
        self._notice = notice
        self._say = say
        self._held = HeldFiles(self._directory)
        self._small = SmallFiles(settings)
        self._spreading: dict[Path, tuple[SideThread, SideCall[None]]] = {}
        self._set_aside: dict[Path, list[Path]] = {}
        self._record_number = 0
        self._activity = Activity()
        self._witness_activity: dict[Path, Activity] = defaultdict(Activity)
        self._schedule = ScrubSchedule(self._directory.database, settings.scrub_window)
        self._report = ScrubReport(notice, verified_ms=self._schedule.verified_ms)
        self._written: ScrubReport | None = None
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name="scrub", daemon=True)
        self.damage = ""

    def start(self) -> None:
        """Begin, once the server is ready."""
        with suppress(OSError, StoreError):  # the first step reports it
            self._held.hold()
            self._small.invalid()
        with warn_on_error("log of the database not protected from the exit of all workers", OSError):
            self._held.keep_log(is_kept=True)
        self._thread.start()

    def stop(self) -> None:
        """End the thread, and check the files a last time. Called before the workers close the database, which copies
        its log into whatever file is there and deletes the log."""
        self.halt()
        with warn_on_error("files of the database not checked before the stop", OSError):
            self.damage = self.damage or self._lost_files()
            self._held.keep_log(is_kept=False)

    def halt(self) -> None:
        """End the thread."""
        self._ending.set()
        if self._thread.is_alive():
            self._thread.join(_END_SECONDS)

    def rescue(self) -> None:
        """After the other processes have ended: put back what was deleted or replaced. Raises OSError, StoreError."""
        if self.damage:
            self._held.rescue(self._say)
        self._small.restore(self._small.invalid(), self._say)

    def close(self) -> None:
        """Release the files and threads."""
        self._held.close()
        for thread, call in self._spreading.values():
            call.abandon()
            thread.close()

    def _run(self) -> None:
        while not self.damage:
            try:
                self._step()
            except Corrupt as error:
                self.damage = str(error)
            except (OSError, StoreError) as error:
                self._report = self._report._replace(problem=f"the database scrub failed: {error}")
            with warn_on_error("report of the database scrub not written", OSError):
                self._write_report()
            if self._ending.wait(0 if self.damage else _STEP_SECONDS):
                break
        if self.damage:
            self._set_fault(DAMAGED, self.damage)
        else:
            with suppress(OSError):  # the next run repeats a minute of the pass
                self._schedule.save()

    def _set_fault(self, fault: str, detail: str) -> None:
        """If the link cannot be written, commits fail too, and DatabaseWatch notices the disk."""
        database = self._directory.database
        with (
            warn_on_error("fault of the database not recorded", OSError),
            closing(CopyLink(database)) as link,
            commits_stopped(database),
        ):
            link.set_fault(fault, detail)

    def _verify_disk(self) -> str:
        """As `_verify_pages`, but a failed sync or read also stops the commits. Leaves an idle disk alone."""
        database = self._directory.database
        if (
            not self._activity.step(Path(f"{database}{each}") for each in ("", "-wal", SUFFIX))
            and not self._schedule.is_due()
        ):
            self._schedule.save()
            return ""
        is_synced = False
        try:
            self._held.sync_database()
            is_synced = True
            return self._verify_pages()
        except OSError as error:
            self._activity.steps_left += 1  # so that the problem stays reported
            if not is_synced or error.errno in _DISK_ERRORS:
                self._set_fault(DISK_FAILED, f"{'reading' if is_synced else 'writing'} the database: {error.strerror}")
            raise

    def _step(self) -> None:
        self.damage = self._lost_files() or self._wrong_record() or self._verify_disk()
        if self.damage:
            return
        self._spread_evidence()
        invalid = self._small.invalid()
        self._small.restore([name for name in invalid if name != MASTER_KEY], self._say)
        problem = self._notice
        if MASTER_KEY in invalid:  # an operator may be editing it
            problem = (
                f"{self._directory.root / MASTER_KEY} is missing or lacks a key that is in use. The server still has "
                "its keys in memory. Restore the file, or restart the server to have it restored"
            )
        self._report = self._report._replace(problem=problem)

    def _lost_files(self) -> str:
        return "; ".join(f"{path} was deleted or replaced" for path in self._held.lost())

    def _wrong_record(self) -> str:
        found = records.read_record(self._directory.root)
        number = 0 if found is None else found.record.number
        if number < self._record_number:
            return f"{self._directory.root / records.RECORD_FILE} was deleted or replaced"
        self._record_number = number
        return ""

    def _verify_pages(self) -> str:
        database = self._directory.database
        with closing(PageScrub(database, partial(commits_stopped, database))) as scrub:
            if damaged := self._schedule.step(scrub):
                return f"the database {database} {describe_damage(len(damaged))}"
        self._report = self._report._replace(verified_ms=self._schedule.verified_ms)
        return ""

    def _spread_evidence(self) -> None:
        """Each directory has a thread of its own; one that hangs is left alone until it responds."""
        root = self._directory.root
        state = read_evidence(root), self._record_number  # before the tasks read them
        tasks = database_run.evidence_tasks(root)
        tasks[root] = partial(_sync, root / WITNESS_FILE)
        for path, task in tasks.items():
            thread, call = self._spreading.get(path) or (SideThread(), None)
            if call is not None and not call.is_ready:
                continue
            try:
                if call is not None:
                    call.wait(0)
            except (OSError, StoreError) as error:  # a witness may be behind
                warn("position of the database not recorded", error, path=str(path))
            self._spreading[path] = thread, thread.begin(self._run_task, path, task, state)

    def _run_task(self, path: Path, task: Callable[[], object], state: object) -> None:
        watched = (path / name for name in (WITNESS_FILE, records.RECORD_FILE, set_aside.FOLDER))
        if self._witness_activity[path].step(watched, state):
            self._set_aside[path] = set_aside.folders_in(path)
            task()

    def _write_report(self) -> None:
        kept = tuple(sorted(str(folder) for folders in list(self._set_aside.values()) for folder in folders))
        report, last = self._report._replace(set_aside=kept), self._written
        if last is None or report[:2] != last[:2] or report.verified_ms - last.verified_ms >= _REPORT_MS:
            write_report(self._directory.root, report)
            self._written = report


def _sync(path: Path) -> None:
    with path.open("rb") as file:
        os.fdatasync(file.fileno())
