"""SQLite: connections, group commit, checkpoints.

- All changes of a process that wait at the same time run in one transaction with one sync.
- Reads run in the calling greenlet, on one read-only connection per process.
- With many workers, the committer runs their frequent changes in the same way (committer/).
- A file lock orders the transactions of several processes, because SQLite polls its own lock.
- Checkpoints run in a native thread of their own, never as part of a commit.
- The database of `zapfs server` has a position, page checksums and standbys, which each commit updates (log_copy.py).
- A failed sync is never retried. It stops all commits and checkpoints, and the next start replays the whole log.

Manual: docs/internals/metadata.md, section SQLite.
"""

import errno
import fcntl
import os
import sqlite3
import time
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, TypeVar, cast

import gevent
from gevent.event import Event
from gevent.hub import Waiter

from app.adapters.standby.inspection import read_only, read_only_uri
from app.adapters.standby.lineage_notes import advance_position
from app.adapters.standby.link import DAMAGED, DISK_FAILED, CopyLink, commits_stopped, link_path, read_fault
from app.adapters.standby.locked_files import close_deleted
from app.adapters.standby.log_copy import LogCopy
from app.adapters.standby.page_sums import SUFFIX
from app.adapters.standby.wal_frames import log_bytes
from app.adapters.standby.wal_index import WalIndex
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Corrupt, Full, OutcomeUnknown, Overloaded, StoreError, Unavailable
from app.core.limits import (
    COMMIT_BATCH_MAX,
    COMMIT_QUEUE_MAX,
    DEVICE_CHECK_SECONDS,
    KIB,
    MIB,
    SQL_BUSY_SECONDS_MAX,
    SQL_CACHE_BYTES,
    SQL_SHRINK_FREE_BYTES_MIN,
    SQL_SHRINK_FREE_PERCENT,
    SQL_STATEMENTS_MAX,
    SQL_VACUUM_PAGES,
    WAL_BYTES_MAX,
    WAL_CHECKPOINT_COMMITS,
    WAL_READERS_SECONDS_MAX,
)
from app.core.model import BucketId
from app.core.partitions import UNSHARDED
from app.runtime import disk_space
from app.runtime.presence import exists
from app.runtime.tasks import ThreadJob, ThreadPool, seconds_to_moment, wait_or_set
from app.runtime.telemetry.tolerated import warn_on_error

P = ParamSpec("P")
T = TypeVar("T")

_PRIMARY: Final = 0xFF  # the low byte of an extended result code is the primary one
_UNRESERVED_BYTES: Final = 24 * MIB  # left for other files; an allocation that fails keeps all blocks that it got
_SYNC_ERRORS: Final = (sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_DIR_FSYNC)
_TIMED_COMMITS: Final = 16  # the fastest of them shows what the disks need; others also waited for a CPU
_LOG_STEPS: Final = 8  # of WAL_BYTES_MAX
_LONG_LOG_STEPS: Final = 6  # such a log is restarted; the remaining steps take the commits during its checkpoint


class SqliteSession(sqlite3.Connection):
    """database.SqlSession on a SQLite connection."""

    usage_slot = 0  # there is only one writer at a time
    partition = 0  # its rows record none
    shard = UNSHARDED

    def require_shard(self) -> None:
        """Does nothing: there are no shards."""

    def lock_keys(self, bucket_id: BucketId, *keys: bytes) -> None:
        """Does nothing: BEGIN IMMEDIATE has locked the whole database."""


def connect(path: str | os.PathLike[str], *, reader: bool = False) -> SqliteSession:
    """Open a migrated database in autocommit mode. Raises StoreError.

    A transaction is durable when COMMIT returns (WAL, synchronous=FULL). Commits make no checkpoints: `Checkpointer`
    does. Any thread may use the connection, one at a time.
    """
    try:
        connection = sqlite3.connect(
            path,
            timeout=SQL_BUSY_SECONDS_MAX,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=SQL_STATEMENTS_MAX,
            factory=SqliteSession,
        )
        for pragma in (
            "journal_mode=WAL",
            "synchronous=FULL",
            f"cache_size=-{SQL_CACHE_BYTES // KIB}",
            "temp_store=MEMORY",
            "wal_autocheckpoint=0",
            f"query_only={int(reader)}",
        ):
            connection.execute(f"PRAGMA {pragma}")
    except sqlite3.Error as error:
        raise store_error(error) from error
    return connection


def store_error(error: sqlite3.Error) -> StoreError:
    """The store error for an error of the driver. Programming errors are raised again as they are."""
    code = getattr(error, "sqlite_errorcode", None)
    text = f"{getattr(error, 'sqlite_errorname', 'sqlite3')}: {error}"
    if code is None or code & _PRIMARY in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_MISUSE, sqlite3.SQLITE_RANGE):
        raise error
    if code & _PRIMARY == sqlite3.SQLITE_FULL:
        return Full(text)
    if code & _PRIMARY == sqlite3.SQLITE_CONSTRAINT:
        return Conflict(text)
    if code & _PRIMARY in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return Corrupt(text)
    return Unavailable(text)


def _fault_of(error: Exception) -> str:
    """DISK_FAILED or DAMAGED if the database must be checked after this error, else "".

    A rejected write() is no fault: it may be due to a full disk or a quota, and SQLite writes the same pages again.
    """
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_OK)
    if code in (*_SYNC_ERRORS, sqlite3.SQLITE_IOERR_READ, sqlite3.SQLITE_IOERR_CORRUPTFS):
        return DISK_FAILED
    is_corrupt = code & _PRIMARY in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
    return DAMAGED if is_corrupt or code == sqlite3.SQLITE_IOERR_SHORT_READ else ""


def _report_fault(copy: LogCopy | None, error: Exception) -> None:
    """Make the server check its database if the error requires it. The caller holds the commit lock."""
    if copy is not None and (fault := _fault_of(error)):
        with warn_on_error("fault of the database not recorded", OSError):
            copy.report(fault, str(_caller_error(error)))


def _close_without_checkpoint(connection: SqliteSession, path: str) -> None:
    """Close a connection and keep the log. Only the last connection checkpoints, and a read-only one cannot."""
    with (
        warn_on_error("database not closed after a fault", sqlite3.Error, path=path),
        read_only(Path(path), is_in_use=True) as last,
    ):
        with suppress(sqlite3.Error):  # it opens the log before it can find corruption
            last.execute("PRAGMA schema_version").fetchall()
        connection.close()


def _call_operation(operation: Callable[..., T], *args: object) -> T:
    try:
        return operation(*args)
    except Exception as error:
        _release_cursors(error)
        raise


def _release_cursors(error: Exception) -> None:
    """Drop the local variables of a failed operation. Its traceback would keep an unread result open, and with it a
    read transaction: that connection would not see later commits, and could not write (SQLITE_BUSY_SNAPSHOT)."""
    traceback.clear_frames(error.__traceback__ and error.__traceback__.tb_next)


class BatchReport(NamedTuple):
    """What happened in one transaction of a GroupCommit."""

    operations: int
    has_waited: bool  # for the commit lock
    commit_seconds: float = 0.0  # for COMMIT, the sync and the standbys, in the fastest recent transaction
    log_frames: tuple[int, int] | None = None  # before and after it; None unless it committed a change


class SqliteDatabase:
    """database.Database on SQLite. `path`: a migrated database. `on_batch` is called after each transaction, before
    its callers continue."""

    def __init__(self, path: str, on_batch: Callable[[BatchReport], object] = do_nothing) -> None:
        self._path = path
        self._on_batch = on_batch
        self._aside: tuple[SqliteSession, ThreadPool] | None = None
        self._reader: SqliteSession | None = connect(path, reader=True)
        self._copy = open_copy(path)
        self._checkpointer = Checkpointer(path, f"{path}.commit", self._copy)
        self._writer = GroupCommit(path, self._after_batch, self._copy)
        self.change_aside = self._writer.run_aside
        self.is_failing = self._writer.failure.is_raised
        self.lock_held_seconds = self._writer.lock_held_seconds

    def change(self, operation: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change."""
        return self._writer.run(operation, *args, **kwargs)

    def _after_batch(self, report: BatchReport) -> None:
        self._on_batch(report)
        if report.log_frames is not None:
            self._checkpointer.on_commit(report.operations)
            self._checkpointer.on_log_growth(*report.log_frames)

    def change_stamp(self) -> int | None:
        """See MetadataStore.change_stamp."""
        return self.read(lambda db: int(db.execute("PRAGMA data_version").fetchall()[0][0]))

    def read(self, query: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read. Runs in the calling greenlet: reading a page takes microseconds."""
        if self._reader is None:
            raise Unavailable("the metadata store is closed")
        try:
            return query(self._reader, *args, **kwargs)
        except Exception as error:
            _release_cursors(error)
            if isinstance(error, sqlite3.Error):
                self._checkpointer.on_read_error(error)
                raise store_error(error) from error
            raise

    def read_aside(self, query: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read_aside. Runs in a native thread with a connection of its own."""
        if self._reader is None:
            raise Unavailable("the metadata store is closed")
        if self._aside is None:
            self._aside = connect(self._path, reader=True), ThreadPool(1)
        connection, native = self._aside
        try:
            return native.call(_call_operation, partial(query, connection, *args, **kwargs))
        except sqlite3.Error as error:
            self._checkpointer.on_read_error(error)
            raise store_error(error) from error

    def shrink_step(self) -> int:
        """See MetadataStore.shrink_step. The file is truncated by the next checkpoint that copies the whole log."""
        if freed := self._checkpointer.shrink_log(lambda: self.change_aside(lambda _: None)):
            return freed
        pages, free, page_bytes = self.read(_page_usage)
        if free * page_bytes < SQL_SHRINK_FREE_BYTES_MIN or free * 100 < pages * SQL_SHRINK_FREE_PERCENT:
            return 0
        self.change_aside(_vacuum)
        self._checkpointer.on_commit(WAL_CHECKPOINT_COMMITS)
        return (pages - self.read(_page_usage)[0]) * page_bytes

    def close(self) -> None:
        """See Database.close. The last connection to close checkpoints the log and deletes it, except after a fault."""
        if self._aside is not None:
            connection, native = self._aside
            native.close()
            connection.close()
            self._aside = None
        self._writer.close()
        if self._reader is not None:
            reader, self._reader = self._reader, None
            self._checkpointer.close()
            try:
                with nullcontext() if self._copy is None else commits_stopped(self._path):
                    self._close_last(reader)
            finally:
                if self._copy is not None:
                    self._copy.close()
                close_deleted()

    def _close_last(self, connection: SqliteSession) -> None:
        may_checkpoint = False
        try:
            if self._copy is not None and self._copy.is_behind():
                self._copy.ship()  # the commit of a killed process; raises after a fault
            may_checkpoint = not self._checkpointer.has_failed
        finally:
            if may_checkpoint:
                connection.close()
            else:
                _close_without_checkpoint(connection, self._path)


def open_copy(path: str) -> LogCopy | None:
    """What completes the commits of a server's database; None for another database. A connection must have read the
    database, and be closed before the result. Raises Unavailable, Corrupt."""
    try:
        if not exists(link_path(path)) and not exists(f"{path}{SUFFIX}"):
            return None
        return LogCopy(path, CopyLink(path))
    except OSError as error:
        raise Unavailable(f"{error.filename or path}: {error.strerror}; restart the server") from error


class ReadOnlyDatabase:
    """database.Database for checks. It never changes the file or its log, which may be damaged."""

    def __init__(self, path: str, *, is_in_use: bool) -> None:
        """Raises StoreError."""
        try:
            uri = read_only_uri(Path(path), is_in_use=is_in_use)
            self._reader = sqlite3.connect(
                uri, timeout=SQL_BUSY_SECONDS_MAX, isolation_level=None, factory=SqliteSession, uri=True
            )
        except sqlite3.Error as error:
            raise store_error(error) from error
        self._is_prepared = False

    def read(self, query: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read."""
        try:
            if not self._is_prepared:
                _add_snapshot_views(self._reader)
                self._is_prepared = True
            return query(self._reader, *args, **kwargs)
        except sqlite3.Error as error:
            raise store_error(error) from error

    def change(self, operation: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Always raises Unavailable."""
        raise Unavailable("the database is open read-only")

    read_aside = read
    change_aside = change

    def change_stamp(self) -> int | None:
        """Unknown."""
        return None

    def shrink_step(self) -> int:
        """Does nothing."""
        return 0

    def close(self) -> None:
        """Close the connection."""
        self._reader.close()


def _add_snapshot_views(db: SqliteSession) -> None:
    """Let a check read a database that was not migrated to schema 8 yet. The views exist only in this connection."""
    if db.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'snapshot'").fetchall():
        return
    db.execute("PRAGMA temp_store=MEMORY")
    for name, rows in (
        ("obj_held", "* FROM obj_head WHERE 0"),
        ("obj_past", "*, 0 AS died, ref_id AS held_id FROM obj_head WHERE 0"),
        ("bucket_usage", "*, 0 AS snapshot_bytes FROM main.bucket_usage"),
    ):
        db.execute(f"CREATE TEMP VIEW IF NOT EXISTS {name} AS SELECT {rows}")


def _page_usage(db: SqliteSession) -> tuple[int, int, int]:
    """The number of pages, the number of free ones, and the bytes of a page."""
    pages, free, page_bytes = (
        db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "freelist_count", "page_size")
    )
    return pages, free, page_bytes


def _vacuum(db: SqliteSession) -> None:
    """Move pages from the end of the file into free ones.

    One page per statement: the pragma moves a page per step, and Python's driver makes only one step of a statement
    without result columns.
    """
    for _ in range(SQL_VACUUM_PAGES):
        db.execute("PRAGMA incremental_vacuum(1)")


class _QueuedOperation:
    """An operation that waits for the next batch. `aside`: it runs in the native thread."""

    __slots__ = ("args", "aside", "done", "error", "operation", "result")

    def __init__(self, operation: Callable[..., Any], args: tuple[Any, ...], aside: bool) -> None:
        self.operation = operation
        self.aside = aside
        self.args = args
        self.result: Any = None
        self.error: BaseException | None = None
        self.done: Any = Waiter()


class _FailureFlag:
    """Shows all processes that the last commit of one has failed. It is a lock, which works on a failed disk too."""

    def __init__(self, directory: Path) -> None:
        self._fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._is_own = False

    def set(self, *, has_failed: bool) -> None:
        if has_failed != self._is_own:
            with suppress(OSError):  # another process is testing it; the next failure tries again
                fcntl.flock(self._fd, fcntl.LOCK_SH | fcntl.LOCK_NB if has_failed else fcntl.LOCK_UN)
                self._is_own = has_failed

    def is_raised(self) -> bool:
        if self._is_own:
            return True
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.flock(self._fd, fcntl.LOCK_UN)
            space = os.fstatvfs(self._fd)
        except OSError:
            return True
        return bool(space.f_flag & os.ST_RDONLY) or not space.f_bavail

    def close(self) -> None:
        os.close(self._fd)


class GroupCommit:
    """Runs the changes of many greenlets in one transaction with one sync. The only writer of its process.

    Used by greenlets of the thread that created it.
    """

    def __init__(self, path: str, on_batch: Callable[[BatchReport], None], copy: LogCopy | None = None) -> None:
        """Set up batched commits to the database at `path`. `copy`: see open_copy."""
        self._db = connect(path)
        self._index = WalIndex(path)
        self._copy = copy
        if copy is not None and copy.syncs:
            self._db.execute("PRAGMA synchronous=NORMAL")  # `copy` syncs the log, on all disks at the same time
        self._lock_fd = os.open(f"{path}.commit", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._locked_at: float | None = None
        self._commit_seconds: deque[float] = deque(maxlen=_TIMED_COMMITS)
        self._on_batch = on_batch
        self.failure = _FailureFlag(Path(path).parent)
        self._native = ThreadPool(1)
        self._queue: deque[_QueuedOperation] = deque()
        self._wake = Event()
        self._closing = False
        self._next_release_s = 0.0
        self._leader = gevent.spawn(self._run_leader)

    def run(self, operation: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run `operation(connection, *args)` in the next batch; its result, once the batch is durable.

        An operation that raises is undone without the others. Raises Unavailable when the queue is full or the store
        is closing, and Full or Unavailable when the batch failed; nothing of it was written then.
        """
        return cast("T", self._run_queued(_QueuedOperation(operation, args, aside=False)))

    def run_aside(self, operation: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """As `run`, for an operation of thousands of statements: it runs in the native thread."""
        return cast("T", self._run_queued(_QueuedOperation(operation, args, aside=True)))

    def lock_held_seconds(self) -> float:
        """For how long the running transaction has had the commit lock; 0 without one."""
        return 0.0 if self._locked_at is None else time.monotonic() - self._locked_at

    def close(self) -> None:
        """Commit waiting operations, then close the connection. Idempotent."""
        if self._closing:
            return
        self._closing = True
        self._wake.set()
        self._leader.join()
        self._native.close()
        self._db.close()
        self._index.close()
        os.close(self._lock_fd)
        self.failure.close()

    def _run_queued(self, queued: _QueuedOperation) -> Any:
        if self._closing:
            raise Unavailable("the metadata store is closed")
        if len(self._queue) >= COMMIT_QUEUE_MAX:
            raise Overloaded("too many changes are waiting for the database")
        self._queue.append(queued)
        self._wake.set()
        queued.done.get()
        if queued.error is not None:
            raise queued.error
        return queued.result

    def _run_leader(self) -> None:
        while self._queue or not self._closing:
            if self._queue:
                self._commit_batch()
            elif self._copy is not None and self._copy.syncs:
                self._watch_standbys(self._copy)
            else:
                self._wake.clear()
                self._wake.wait()

    def _watch_standbys(self, copy: LogCopy) -> None:
        """Wait for an operation. A process that commits nothing must also release the standby of a failed disk."""
        self._wake.clear()
        if copy.has_standby_files and time.monotonic() >= self._next_release_s:
            self._next_release_s = time.monotonic() + DEVICE_CHECK_SECONDS / 2
            with warn_on_error("files of ended standbys not closed", OSError):
                self._native.call(copy.release_ended)
        wait_or_set(self._wake, seconds_to_moment(DEVICE_CHECK_SECONDS))

    def _commit_batch(self) -> None:
        """Run one transaction. The batch is taken after the lock, so that it has what was queued during the wait."""
        batch: list[_QueuedOperation] = []
        try:
            has_waited = self._lock()
            self._locked_at = time.monotonic()
            if self._copy is not None and self._copy.is_behind():
                self._native.call(self._copy.ship)
            batch = self._next_batch()
            report = self._run_transaction(batch, has_waited)
        except Exception as error:  # noqa: BLE001 - raised in the waiting greenlets; this one must continue
            batch = batch or self._next_batch()  # without the lock: retrying at once would block every greenlet
            _report_fault(self._copy, error)
            self._fail(batch, error)
            self.failure.set(has_failed=True)
            report = BatchReport(len(batch), has_waited=False)
        finally:
            self._locked_at = None
            fcntl.flock(self._lock_fd, fcntl.LOCK_UN)
        resume = gevent.get_hub().loop.run_callback
        for queued in batch:
            resume(queued.done.switch, None)
        if report.log_frames is not None:
            self.failure.set(has_failed=False)
        self._on_batch(report)

    def _next_batch(self) -> list[_QueuedOperation]:
        return [self._queue.popleft() for _ in range(min(len(self._queue), COMMIT_BATCH_MAX))]

    def _run_transaction(self, batch: list[_QueuedOperation], has_waited: bool) -> BatchReport:
        """Run and commit a batch. When this raises, nothing was written, unless it is OutcomeUnknown.

        Savepoints would add a fifth to the statements' time, and nearly every operation that fails does so before its
        first write. So a batch runs without savepoints first. Only if an operation fails after a write, the batch is
        rolled back and run again with one for each. Operations have no other side effects, so they may run twice.
        """
        db = self._db
        frames = self._index.committed().frames
        before = db.total_changes
        db.execute("BEGIN IMMEDIATE")
        if not all(self._apply(queued) for queued in batch):
            if db.in_transaction:
                db.execute("ROLLBACK")
            before = db.total_changes
            db.execute("BEGIN IMMEDIATE")
            for queued in batch:
                self._apply_with_savepoint(queued)
        # An incremental vacuum changes pages but no rows, and runs aside.
        if db.total_changes == before and not any(queued.aside for queued in batch):
            self._commit(None, 0)
            return BatchReport(len(batch), has_waited)
        position = 0 if self._copy is None else advance_position(db)
        seconds, frames_after = self._native.call(self._commit, self._copy, position)
        self._commit_seconds.append(seconds)
        return BatchReport(len(batch), has_waited, min(self._commit_seconds), (frames, frames_after))

    def _lock(self) -> bool:
        """Take the lock between processes; whether another one had it. SQLite polls its own lock, which may take
        seconds."""
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._native.call(fcntl.flock, self._lock_fd, fcntl.LOCK_EX)
            return True
        return False

    def _apply(self, queued: _QueuedOperation) -> bool:
        """Run one operation and keep its result or error. False when it failed after a write."""
        before = self._db.total_changes
        try:
            queued.result = self._call(queued)
        except sqlite3.Error:
            return False
        except Exception as error:  # noqa: BLE001 - raised in the greenlet that waits for the operation
            queued.error = error
            return self._db.total_changes == before
        return True

    def _apply_with_savepoint(self, queued: _QueuedOperation) -> None:
        """Run one operation in a savepoint. Raises only after a fault, or when SQLite has rolled back everything."""
        db = self._db
        queued.result, queued.error = None, None
        db.execute("SAVEPOINT operation")
        try:
            queued.result = self._call(queued)
        except Exception as error:
            if not db.in_transaction or _fault_of(error):
                raise
            queued.error = _caller_error(error) if isinstance(error, sqlite3.Error) else error
            db.execute("ROLLBACK TO operation")
        db.execute("RELEASE operation")

    def _call(self, queued: _QueuedOperation) -> Any:
        if queued.aside:
            return self._native.call(_call_operation, queued.operation, self._db, *queued.args)
        return _call_operation(queued.operation, self._db, *queued.args)

    def _commit(self, copy: LogCopy | None, position: int) -> tuple[float, int]:
        """Commit, and release the lock at once: another process may be waiting for it. Returns the seconds that it
        took, and the frames in the log."""
        began = time.monotonic()
        try:
            self._db.execute("COMMIT")
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode not in _SYNC_ERRORS:
                raise
            _report_fault(self._copy, error)
            raise OutcomeUnknown(str(store_error(error))) from error  # the next start may recover its frames
        try:
            if copy is not None:
                copy.ship(position)
            frames = self._index.committed().frames
        except (OSError, StoreError) as error:
            raise OutcomeUnknown(str(_caller_error(error))) from error
        seconds = time.monotonic() - began
        fcntl.flock(self._lock_fd, fcntl.LOCK_UN)
        return seconds, frames

    def _fail(self, batch: list[_QueuedOperation], error: Exception) -> None:
        """Roll back, and give the error to every operation of the batch, also to those that failed by themselves."""
        if self._db.in_transaction:
            with suppress(sqlite3.Error):  # if this fails, the next BEGIN fails too: nothing is committed
                self._db.execute("ROLLBACK")
        for queued in batch:
            queued.error = _caller_error(error)


def _caller_error(error: Exception) -> BaseException:
    """A new store error for each caller, since greenlets must not share a traceback. Bugs are returned as they are."""
    if isinstance(error, StoreError):
        return type(error)(str(error))
    if isinstance(error, OSError):
        return Unavailable(f"the database disk failed: {error}")
    if not isinstance(error, sqlite3.Error):
        return error
    try:
        return store_error(error)
    except sqlite3.Error as bug:
        return bug


class Checkpointer:
    """Copies the write-ahead log into the database, in a native thread, one process at a time."""

    def __init__(self, path: str, commit_lock_path: str, copy: LogCopy | None = None) -> None:
        self._path = path
        self._copy = copy
        self._db = connect(path)
        self._db.execute(f"PRAGMA busy_timeout={int(WAL_READERS_SECONDS_MAX * 1000)}")
        self._index = WalIndex(path)
        _reserve_log_space(f"{path}-wal")
        self._turn_fd = os.open(f"{path}.checkpoint", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)  # for its lock
        self._commit_fd = os.open(commit_lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._native = ThreadPool(1)
        self._job: ThreadJob[None] | None = None
        self._reporting: ThreadJob[None] | None = None
        self._since = 0
        self.has_failed = False

    def on_read_error(self, error: sqlite3.Error) -> None:
        """Report a fault from the native thread, because a reading greenlet must not wait for the commit lock."""
        if _fault_of(error) and (self._reporting is None or self._reporting.done):
            self._reporting = self._native.submit(self._report, error)

    def on_commit(self, operations: int) -> None:
        """Count operations. After WAL_CHECKPOINT_COMMITS of them, start a checkpoint unless one is running."""
        self._since += operations
        if self._since >= WAL_CHECKPOINT_COMMITS:
            self._start()

    def on_log_growth(self, frames_before: int, frames_after: int) -> None:
        """Start a checkpoint if a commit has made a long log one step longer. Only one process sees each step, so
        neither the size of the log nor the number of attempts depends on the number of processes."""
        steps = _log_steps(frames_after)
        if steps >= _LONG_LOG_STEPS and steps > _log_steps(frames_before):
            self._start()

    def _start(self) -> None:
        if self._job is None or self._job.done:
            self._since = 0
            self._job = self._native.submit(self._step)

    def shrink_log(self, commit: Callable[[], object]) -> int:
        """Truncate the log to its preallocated size, unless a reader needs it. Returns the bytes freed. Raises
        StoreError. `commit` restarts a copied log in the usual way, which the standbys and the checksums follow."""
        try:
            if (excess := os.stat(f"{self._path}-wal").st_size - WAL_BYTES_MAX) <= 0:
                return 0
            self._native.call(self._step)
            if self._native.call(self._index.is_copied):
                commit()
            return excess if self._native.call(self._truncate_log) else 0
        except (OSError, sqlite3.Error) as error:
            raise _caller_error(error) from error

    def _truncate_log(self) -> bool:
        """Remove only frames of earlier logs, which no process reads, not even through a memory map.

        The log must have a commit: SQLite has then synced its new header. With the old header, a recovery would replay
        the beginning of the old log over newer pages.
        """
        with commits_stopped(self._path):
            if self.has_failed or read_fault(self._path):
                return False
            self._db.execute("BEGIN IMMEDIATE")  # excludes programs that ignore the commit lock
            try:
                frames = self._index.committed().frames
                if not frames or log_bytes(frames) > WAL_BYTES_MAX:
                    return False
                os.truncate(f"{self._path}-wal", WAL_BYTES_MAX)
                return True
            finally:
                self._db.execute("ROLLBACK")

    def close(self) -> None:
        """Wait for a running checkpoint, then close the connection."""
        for job in filter(None, (self._job, self._reporting)):
            job.wait()
        self._native.close()
        self._db.close()
        self._index.close()
        os.close(self._turn_fd)
        os.close(self._commit_fd)

    def _step(self) -> None:
        """Make a checkpoint, in the native thread. If the log is busy or the disk is full, the next one tries again.

        None may follow a failed sync. Partial checkpoints mark frames as copied without a sync, and Linux does not
        write failed pages again. The next checkpoint would succeed and discard the log, which has their only copy.

        SQLite up to 3.51.2 can lose data when a commit starts the log over at the beginning of a checkpoint
        (https://www.sqlite.org/wal.html#walresetbug). That is possible only while the whole log is copied already, so
        commits then wait for the checkpoint.
        """
        try:
            fcntl.flock(self._turn_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        try:
            if self.has_failed or read_fault(self._path):
                return
            if self._index.is_copied():
                self._checkpoint_without_commits("PASSIVE")
            else:
                self._checkpoint("PASSIVE")
            if _log_steps(self._index.committed().frames) >= _LONG_LOG_STEPS:
                self._checkpoint_without_commits("RESTART")
        except sqlite3.DatabaseError as error:
            self.has_failed = _fault_of(error) == DISK_FAILED
            self._report(error)
        finally:
            if not self.has_failed:  # else the lock stops other processes, even if the link cannot be written
                fcntl.flock(self._turn_fd, fcntl.LOCK_UN)

    def _report(self, error: sqlite3.Error) -> None:
        fcntl.flock(self._commit_fd, fcntl.LOCK_EX)
        try:
            _report_fault(self._copy, error)
        finally:
            fcntl.flock(self._commit_fd, fcntl.LOCK_UN)

    def _checkpoint_without_commits(self, mode: str) -> None:
        fcntl.flock(self._commit_fd, fcntl.LOCK_EX)
        try:
            self._checkpoint(mode)
        finally:
            fcntl.flock(self._commit_fd, fcntl.LOCK_UN)

    def _checkpoint(self, mode: str) -> None:
        self._db.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()


def _log_steps(frames: int) -> int:
    return log_bytes(frames) * _LOG_STEPS // WAL_BYTES_MAX


def prepare_for_full_disk(database: Path) -> None:
    """Let btrfs overwrite the log and the mapped files in place. The existing database file keeps copy-on-write, and
    with it the checksums of btrfs. No process may use the database. Raises OSError."""
    for path in (database.parent, Path(f"{database}{SUFFIX}"), Path(f"{database}.namespace")):
        disk_space.disable_copy_on_write(path)


def _reserve_log_space(log: str) -> None:
    """Allocate WAL_BYTES_MAX for the log, so that deletions can be logged on a full disk. Raises OSError.

    The space reads as zeros, which SQLite does not take for frames. A disk that is full already is no error.
    """
    fd = os.open(log, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        size = min(WAL_BYTES_MAX, os.fstat(fd).st_size + disk_space.free_bytes(fd) - _UNRESERVED_BYTES)
        if size > 0:
            disk_space.allocate(fd, 0, size)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
    finally:
        os.close(fd)
