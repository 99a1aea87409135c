"""The committer's side: runs the requests of all workers in shared transactions, and replies when they are durable.

It takes the same locks as any other process, so nothing else depends on whether it runs.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import gevent
from gevent import socket
from gevent.pool import Group

from app.adapters.metadata.committer import messages
from app.adapters.metadata.committer.channel import Channel
from app.adapters.metadata.committer.messages import WriteReply, WriteRequest
from app.adapters.metadata.committer.rehearsal import NotRehearsed, RecordedRefusal
from app.adapters.metadata.sqlite import BatchReport, SqliteDatabase, SqliteSession
from app.core.errors import OutcomeUnknown, Overloaded, StoreError, WrongDatabase
from app.runtime.telemetry.tolerated import warn

_BACKLOG: Final = 256  # each worker has one connection
_LAST_REPLIES_SECONDS: Final = 5.0  # for a worker that does not read them
_ACCEPT_RETRY_SECONDS: Final = 0.1


class _WorkerExited(Exception):
    """Its client may already have repeated the request, and then have written a later version."""


@dataclass(slots=True)
class Job:
    """A request in progress."""

    channel: Channel
    request: WriteRequest
    saved_seconds: float = 0.0  # see WriteReply

    def require_worker(self) -> None:
        """Call it while the write holds its lock. A worker that exits later is then ordered before every later
        write."""
        if not self.channel.is_connected():
            raise _WorkerExited


class CommitServer(ABC):
    """Serves from its creation until `close`."""

    def __init__(self, path: Path, count: Callable[[str], object], report_bug: Callable[[Exception], object]) -> None:
        """Listen at `path`. Raises OSError. `count` is called with the outcome of each request."""
        self._path = path
        self._count = count
        self._report_bug = report_bug
        self._channels: set[Channel] = set()
        self._connections = Group()
        try:
            self._listener = _listen(path)
        except OSError:
            self._close_database()
            raise
        self._acceptor = gevent.spawn(self._accept)

    @abstractmethod
    def _commit(self, job: Job) -> object:
        """Run a request, and return its result once it is durable."""

    @abstractmethod
    def _close_database(self) -> None: ...

    def blocked_seconds(self) -> float:
        """How long a commit has been running in a thread, where it has no time limit."""
        return 0.0

    def close(self) -> None:
        """Reply to every request that was sent. Later sends fail, so that the workers commit those by themselves."""
        self._acceptor.kill()
        self._listener.shutdown(socket.SHUT_RD)  # refuses new connections; the waiting ones may have requests
        self._listener.setblocking(False)
        while self._accept_one():
            pass
        self._listener.close()
        for channel in self._channels:
            channel.stop_receiving()
        self._connections.join()
        self._close_database()
        self._path.unlink(missing_ok=True)

    def _accept(self) -> None:
        while True:
            if not self._accept_one():
                gevent.sleep(_ACCEPT_RETRY_SECONDS)

    def _accept_one(self) -> bool:
        try:
            connection, _ = self._listener.accept()
        except BlockingIOError:
            return False
        except OSError as error:
            warn("connection to the committer not accepted", error)
            return False
        channel = Channel(connection)
        self._channels.add(channel)
        self._connections.spawn(self._serve, channel)
        return True

    def _serve(self, channel: Channel) -> None:
        jobs = Group()
        try:
            for number, message in channel.messages():
                jobs.spawn(self._reply, channel, number, message)
            jobs.join()
            channel.finish(_LAST_REPLIES_SECONDS)
        finally:
            self._channels.remove(channel)
            channel.close()

    def _reply(self, channel: Channel, number: int, message: bytes) -> None:
        try:
            job = Job(channel, messages.decode(message))
            outcome, value = self._run(job)
            reply = messages.encode(WriteReply(outcome, value, job.saved_seconds))
        except Exception as bug:  # noqa: BLE001 - the worker waits for a reply, and the bug may have followed the commit
            self._report_bug(bug)
            outcome, value = _failure(OutcomeUnknown("the committer process failed; its log has the traceback"))
            reply = messages.encode(WriteReply(outcome, value))
        channel.send(number, reply)
        self._count(outcome)

    def _run(self, job: Job) -> tuple[str, object]:
        """The outcome and the value of the reply."""
        try:
            return messages.COMMITTED, self._commit(job)
        except RecordedRefusal as refusal:
            return messages.REFUSED, refusal.args[0]
        except (NotRehearsed, Overloaded, WrongDatabase):
            return messages.RETURNED, None
        except _WorkerExited:
            return messages.DROPPED, None
        except StoreError as error:
            return _failure(error)


class Committer(CommitServer):
    """The committer of an SQLite database, which it opens. Raises OSError, StoreError."""

    def __init__(
        self, database: str, path: Path, count: Callable[[str], object], report_bug: Callable[[Exception], object]
    ) -> None:
        self._batch: dict[int, Job] = {}  # by identity, because an operation may run twice
        self.database = SqliteDatabase(database, self._share_savings)
        super().__init__(path, count, report_bug)

    def blocked_seconds(self) -> float:
        """See CommitServer."""
        return self.database.lock_held_seconds()

    def _commit(self, job: Job) -> object:
        return self.database.change(self._apply, job)

    def _close_database(self) -> None:
        self.database.close()

    def _apply(self, db: SqliteSession, job: Job) -> object:
        job.require_worker()
        self._batch[id(job)] = job
        return messages.OPERATIONS[job.request.operation](db, *job.request.arguments)

    def _share_savings(self, report: BatchReport) -> None:
        """Each further worker would have made a commit of its own. One that held the lock could have joined too."""
        jobs = self._batch.values()
        commits = len({job.channel for job in jobs}) - 1 + report.has_waited
        for job in jobs:
            job.saved_seconds = commits * report.commit_seconds / len(jobs)
        self._batch.clear()


def _failure(error: StoreError) -> tuple[str, object]:
    kind = next(number for number, kind in enumerate(messages.ERRORS) if isinstance(error, kind))
    return messages.FAILED, (kind, str(error))


def _listen(path: Path) -> socket.socket:
    """A socket that only this user can connect to."""
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(str(path))
        os.chmod(path, 0o600)  # before `listen`, so no connection can precede it
        listener.listen(_BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener
