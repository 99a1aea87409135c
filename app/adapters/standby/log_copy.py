"""The steps between each commit of a server's SQLite database and its acknowledgement.

1. The checksums of its pages are recorded, and the versions that they replace are verified (page_sums.py).
2. The new part of SQLite's log is copied to the same offsets of a log file in each standby, and all logs are made
   durable at the same time. When SQLite restarts its log, the next file begins; log_files.py applies finished ones.
3. Its position is written to the witness file of the data directory.

All of it happens under the commit lock. If a process is killed halfway, the next holder of the lock completes it.

Manual: docs/internals/standbys.md.
"""

import errno
import mmap
import os
import time
from pathlib import Path
from typing import Final

from app.adapters.standby import records, witness
from app.adapters.standby.failures import report_drop
from app.adapters.standby.link import (
    DAMAGED,
    DISK_FAILED,
    ENDING,
    CopyLink,
    LinkState,
    StandbyLink,
    boot_id,
    commits_stopped,
    read_link,
)
from app.adapters.standby.log_files import DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_sums import SumsHead, SumsRecorder
from app.adapters.standby.wal_frames import log_bytes
from app.adapters.standby.wal_index import Committed, WalIndex
from app.core.errors import Corrupt, Unavailable
from app.core.limits import COPY_SECONDS_MAX
from app.core.lineage import Witness
from app.runtime.prewritten import SyncHistory
from app.runtime.side_thread import SideThread
from app.runtime.telemetry.tolerated import warn_on_error

_WRITE_BYTES: Final = 8 << 20  # of one call
_DSYNC: Final[int] = getattr(os, "RWF_DSYNC", 0)  # a Python built for old systems, such as conda-forge's, lacks it
_NO_FLAGS: Final = (errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL)  # Linux has RWF_DSYNC since 4.7
_FAULTS: Final = {
    DISK_FAILED: "the database disk failed: the server must be restarted",
    DAMAGED: "the database is damaged: the server must be restarted",
}


class LogCopy:
    """The share of one process. Methods that commit or report are called under the commit lock of the database."""

    def __init__(self, database: str, link: CopyLink) -> None:
        """Prepare to copy the write-ahead log of a database.

        `database`: its path. Connections that read it must be open as long as this, here or in other processes.
        Raises OSError, Corrupt.
        """
        self._database = database
        self._directory = Path(database).parents[1]
        self._link = link
        self._boot = boot_id()
        self._index = WalIndex(database)
        self._sums = SumsRecorder(database)
        self._log = os.open(f"{database}-wal", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._witness = witness.open_witness(self._directory)
        self._copiers: dict[int, _Copier] = {}
        self._before = Committed()
        self.syncs = link.read().has_disks
        """Whether `ship` syncs SQLite's log, so that COMMIT need not."""

    def is_behind(self) -> bool:
        """Whether `ship` must be called before the next transaction: a process was killed after its commit, or nothing
        more must be committed."""
        state, head = self._link.read(), self._sums.head()
        self._before = self._index.committed()
        if state.fault or state.boot != self._boot or head is None or head.lacks(self._before):
            return True
        return any(each.phase == ENDING or self._lacks(each, head) for each in state.standbys)

    def ship(self, position: int = 0) -> None:
        """Complete everything that is committed. `position`: of the commit that this process has just made, without
        releasing the lock since `is_behind`; else 0. Called in a native thread.

        A standby that fails or does not respond in time is ended before this returns. Raises OSError, Corrupt and
        Unavailable when the database is damaged or its disk fails. Whether the last commit lasts is unknown then.
        """
        state = self._link.last if position else self._link.read()
        if state.fault or state.boot != self._boot:
            raise Unavailable(_FAULTS.get(state.fault, "the machine has restarted: start the server first"))
        try:
            head = self._sums.record(self._index.committed, position, self._before if position else None)
        except Corrupt as error:
            self._link.set_fault(DAMAGED, str(error))
            raise
        except OSError as error:
            if error.errno == errno.EIO:
                self._link.set_fault(DISK_FAILED, str(error))
            raise
        if self.syncs:
            self._copy(state, head)
        if position:
            with warn_on_error("position of the database not recorded", OSError):  # a witness may be behind
                witness.note_commit(self._witness, Witness(state.database_id, state.run, position))

    def report(self, fault: str, detail: str) -> None:
        """Stop the commits of all processes after an error of SQLite, so that the server checks all copies. Does
        nothing for corruption that such a check has already failed to repair. Raises OSError."""
        if fault != DAMAGED or not self._link.read().detail:
            self._link.set_fault(fault, detail)

    @property
    def has_standby_files(self) -> bool:
        """Whether this process keeps files of standbys open."""
        return bool(self._copiers)

    def release_ended(self) -> None:
        """Close the files of standbys that other processes have ended, so that their disks can be unmounted. Called in
        a native thread, without the commit lock. Raises OSError."""
        state = read_link(self._database)
        if not all(map(state.find, list(self._copiers))):
            with commits_stopped(self._database):
                self._drop_copiers(self._link.read())

    def close(self) -> None:
        """Close the files. Called after the connections of this process are closed."""
        self._drop_copiers(LinkState())
        self._index.close()
        self._sums.close()
        os.close(self._log)
        os.close(self._witness)
        self._link.close()

    def _lacks(self, standby: StandbyLink, head: SumsHead) -> bool:
        """Whether a standby lacks frames of the present log. `head` may describe one that is in the database file."""
        return (standby.salts, standby.frames) != (head.salts, head.frames) and bool(self._index.committed().frames)

    def _copy(self, state: LinkState, head: SumsHead) -> None:
        failed = [each.attempt for each in state.standbys if each.phase == ENDING]
        calls = []
        for standby in state.standbys:
            if standby.phase != ENDING and self._lacks(standby, head):
                if standby.attempt not in self._copiers:
                    self._copiers[standby.attempt] = _Copier(self._log)
                copier = self._copiers[standby.attempt]
                calls.append((standby, copier.thread.begin(copier.copy, standby, head)))
        try:
            os.fdatasync(self._log)
        except OSError as error:
            self._link.set_fault(DISK_FAILED, str(error))  # the next sync would succeed without writing anything
            raise
        began = time.monotonic()  # a stall that other disks share does not count against a standby
        for standby, call in calls:
            try:
                elapsed = time.monotonic() - began
                copied = witness.await_standby(call, Path(standby.target), self._directory, COPY_SECONDS_MAX, elapsed)
                state = state.with_standby(copied)
                began = time.monotonic()
            except (OSError, Corrupt) as error:
                report_drop(self._directory, standby.target, error)
                failed.append(standby.attempt)
        if calls:
            self._link.write(state)
        if failed:
            records.end_standbys(self._directory, self._link, *failed)
        if failed or len(self._copiers) > len(state.standbys):
            self._drop_copiers(self._link.read())

    def _drop_copiers(self, state: LinkState) -> None:
        """Leave those of ended standbys to their threads, which may hang."""
        for attempt in [each for each in self._copiers if state.find(each) is None]:
            copier = self._copiers.pop(attempt)
            copier.thread.begin(copier.close)
            copier.thread.close()


class _Copier:
    """Writes the log files of one standby. All methods run in its thread, and raise OSError."""

    def __init__(self, source: int) -> None:
        """Copy from `source`, the file descriptor of SQLite's log."""
        self.thread = SideThread()
        self._source = os.dup(source)
        self._frames: mmap.mmap | None = None
        self._files: LogFiles | None = None
        self._log = -1
        self._number = -1
        self._history = SyncHistory()
        self._flags = _DSYNC

    def copy(self, standby: StandbyLink, head: SumsHead) -> StandbyLink:
        """Copy the recorded frames that the standby lacks; returns its state after them."""
        if self._files is None:
            self._files = LogFiles(Path(standby.target, DATABASE_FOLDER))
        if head.salts != standby.salts:
            self._files.begin(standby.log, standby.frames, standby.digest)
            standby = standby._replace(log=standby.log + 1, salts=head.salts, frames=0)
        if self._number != standby.log:
            self._close_log()
            self._log, self._number = self._files.open_current(), standby.log
        with self._history.timing():
            self._write(log_bytes(standby.frames) if standby.frames else 0, log_bytes(head.frames))
        if self._history.extend_log(self._log, log_bytes(head.frames)):
            os.fdatasync(self._log)
        return standby._replace(frames=head.frames, digest=head.digest)

    def close(self) -> None:
        """Close the files."""
        self._close_log()
        if self._files is not None:
            self._files.close()
        os.close(self._source)

    def _close_log(self) -> None:
        if self._log >= 0:
            os.close(self._log)
            self._log = -1

    def _write(self, begin: int, end: int) -> None:
        """Copy a range of SQLite's log to the same place, durably."""
        if self._frames is None or end > len(self._frames):
            self._frames = mmap.mmap(self._source, 0, prot=mmap.PROT_READ)
        if end > len(self._frames):
            raise OSError("the log of the database was truncated")
        frames = memoryview(self._frames)
        while begin < end:
            try:
                begin += os.pwritev(self._log, [frames[begin : min(end, begin + _WRITE_BYTES)]], begin, self._flags)
            except OSError as error:
                if not self._flags or error.errno not in _NO_FLAGS:
                    raise
                self._flags = 0
        if not self._flags:
            os.fdatasync(self._log)
