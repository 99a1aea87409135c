"""Detects that the database of a running `zapfs server` is damaged, or that its disk is missing, failing or hung.

The front process asks every second. It then kills its children and starts again, which fails over to a standby or
refuses to serve. A busy disk and a stall of all disks are waited out.
"""

import errno
import os
import sqlite3
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.adapters.standby.link import COMPLETE, DAMAGED, DISK_FAILED, CopyLink, LinkState
from app.cli.output import print_error
from app.cli.serve.supervisor import ServerFailed
from app.config.settings import Settings
from app.core.errors import StoreError
from app.core.limits import BUSY_WAIT_FACTOR, DATABASE_DISK_CHECK_SECONDS, DATABASE_DISK_SECONDS_MAX
from app.operations.database import database_run
from app.operations.database.database_choice import Start
from app.operations.database.database_scrub import DatabaseScrub
from app.operations.node import data_dir
from app.operations.node.data_dir import DataDir
from app.runtime.side_thread import SideCall, SideThread, call_within
from app.runtime.stalls import BlockCounters, OtherDisks

_POLL_SECONDS: Final = 0.9
_STANDBY_RESPONSES: Final = 10
_FULL: Final = (errno.ENOSPC, errno.EDQUOT)  # a full disk responds to requests, and must be able to delete


class DatabaseWatch:
    """Detects the loss of a running server's database, and initiates a failover.

    `restarts`: whether the server is to start again. `failed`: the directory that it must then leave out.
    """

    def __init__(self, start: Start, settings: Settings) -> None:
        """Take over the lock of `start`, whose directory must be `settings.data_dir`."""
        self._directory = DataDir(start.directory)
        self._lock = start.lock
        self._link = CopyLink(self._directory.database)
        self._state = self._link.read()
        notice = database_run.damage_notice(start) or database_run.failover_notice(start)
        self.scrub = DatabaseScrub(settings, notice, print_error)
        self._thread = SideThread()
        self._call: SideCall[str] | None = None
        self._began = 0.0
        self._standby_disks = OtherDisks()
        self._standby_responses = 0
        self._polled = 0.0
        self._counters = BlockCounters.of(self._directory.root)
        self._writes = 0
        self._written = 0.0  # when the disk was last seen to complete a write, during the current probe
        self.restarts = False
        self.failed: Path | None = None

    def why_lost(self) -> str:
        """Why the children must end now, "" if they need not. Raises ServerFailed."""
        root, state = self._directory.root, self._read_link()
        detail = f" ({state.detail})" if state.detail else ""
        has_failed = state.fault == DISK_FAILED
        reason, is_gone = (f"the disk of {root} failed{detail}", True) if has_failed else self._trouble()
        if not reason and (self.scrub.damage or state.fault == DAMAGED):
            reason, is_gone = data_dir.why_lost(root, self._lock), True
            if not reason:
                self.restarts = True
                return f"{self.scrub.damage or 'the database is damaged' + detail}; checking all its copies"
        if reason and self._fail_over():
            return f"{reason.removesuffix(f': {data_dir.LOST_ADVICE}')}; failing over to a standby"
        if has_failed:
            self.restarts = not data_dir.why_lost(root, self._lock)
            raise ServerFailed(
                f"{reason}; no other disk has a standby. The next start recovers the database from its log. Check the "
                "kernel log, the disk, and the free space of the storage below it",
                at_once=True,
            )
        return reason if is_gone else ""

    def check_again(self) -> None:
        """After the server ended by itself: a process may have noticed the lost disk or the damage first."""
        if self.restarts:
            return
        try:
            reason = call_within(DATABASE_DISK_SECONDS_MAX, self._probe)
        except OSError as error:
            reason = "" if error.errno in _FULL else str(error)
        if reason:
            self._fail_over()
        elif self._read_link().fault != DISK_FAILED or not self._fail_over():
            self.restarts = bool(self.scrub.damage or self._read_link().fault)

    def close(self, *, is_clean: bool) -> None:
        """Called when the children have ended. Releases the directory, and does not wait for a disk that hangs."""
        self._thread.close()
        if self.failed is None and not data_dir.why_lost(self._directory.root, self._lock):
            try:
                self.scrub.rescue()
                if is_clean and not self.scrub.damage:
                    database_run.end_run(self._directory.root)
            except (OSError, StoreError, sqlite3.Error) as error:
                print_error(f"warning: {self._directory.root}: {error}; the next start checks the database")
        with suppress(OSError):  # the files of a disk that hangs are closed when this process ends
            call_within(DATABASE_DISK_CHECK_SECONDS, self._release)

    def _release(self) -> None:
        os.close(self._lock)
        self.scrub.close()
        self._link.close()

    def _read_link(self) -> LinkState:
        """The standbys of the last valid state are remembered for a link that cannot be read."""
        try:
            state = self._link.read()
        except OSError:
            return self._state._replace(fault=DISK_FAILED)
        self._state = state if state.run else self._state
        return state

    def _fail_over(self) -> bool:
        """Whether the server can start again on a standby."""
        if self.standby_paths():
            self.restarts, self.failed = True, self._directory.root
        return self.failed is not None

    def _trouble(self) -> tuple[str, bool]:
        """What is wrong with the disk, and whether the directory is gone, so that the server must end in any case."""
        if not self._state.has_disks:
            return data_dir.why_lost(self._directory.root, self._lock), True
        now = time.monotonic()
        if self._call is None:
            if now - self._began >= DATABASE_DISK_CHECK_SECONDS:
                self._call, self._began = self._thread.begin(self._probe), now
                self._standby_responses, self._polled = 0, now + DATABASE_DISK_CHECK_SECONDS
                self._writes = self._counters.read().writes
                self._written = now
            return "", False
        if not self._call.is_ready:
            if not self._hangs_alone(now):
                return "", False
            return f"the disk of {self._directory.root} does not respond", False
        try:
            reason = self._call.wait(0)
        except OSError as error:
            self._call = None
            return (
                "" if error.errno in _FULL else f"the disk of {self._directory.root} is failing: {error.strerror}",
                False,
            )
        self._call = None
        return reason, True

    def _hangs_alone(self, now: float) -> bool:
        """Whether the disk completes no write although a standby's disk responds. That must last some seconds, because
        disks are frozen and thawed one after another."""
        writes = self._counters.read().writes
        if writes != self._writes and now - self._began < (BUSY_WAIT_FACTOR - 1) * DATABASE_DISK_SECONDS_MAX:
            self._writes = writes
            self._written = now
        if now - self._polled >= _POLL_SECONDS:
            self._polled = now
            self._standby_responses += self._standby_disks.poll(self.standby_paths())
        return now - self._written >= DATABASE_DISK_SECONDS_MAX and self._standby_responses >= _STANDBY_RESPONSES

    def standby_paths(self) -> list[Path]:
        """The complete standbys, as last seen."""
        return [Path(standby.target) for standby in self._state.standbys if standby.phase == COMPLETE]

    def _probe(self) -> str:
        """Why the directory is no longer the one that was locked. Raises OSError when the disk fails."""
        reason = data_dir.why_lost(self._directory.root, self._lock)
        if not reason:
            _write_probe(self._directory.run / "probe")
        return reason


def _write_probe(path: Path) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.pwrite(fd, b"probe", 0)
        os.fsync(fd)
    finally:
        os.close(fd)
