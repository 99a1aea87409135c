"""A worker's side: sends writes to the committer while that saves time, and otherwise commits them itself.

A request is run again by the worker only if it certainly had no effect: it was not sent, or the committer returned it.
"""

import itertools
import math
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Concatenate, Final, NamedTuple, ParamSpec, TypeVar, cast

import gevent
from gevent import socket
from gevent.event import AsyncResult

from app.adapters.metadata.committer import messages
from app.adapters.metadata.committer.channel import Channel
from app.adapters.metadata.committer.messages import WriteReply, WriteRequest
from app.adapters.metadata.committer.rehearsal import WriteRehearsal, has_functions
from app.adapters.metadata.database import Database
from app.adapters.metadata.sqlite import BatchReport, SqliteDatabase, SqliteSession
from app.core.errors import OutcomeUnknown, Overloaded
from app.core.limits import COMMIT_QUEUE_MAX
from app.runtime.telemetry.tolerated import warn

P = ParamSpec("P")
T = TypeVar("T")

REQUEST_COST_SECONDS: Final = 0.00025  # a request must save more than this to be worth sending
_BALANCE_SECONDS_MAX: Final = 8 * REQUEST_COST_SECONDS  # so 8 lone requests end the use of the committer
_NUMBERS: Final = {operation: number for number, operation in enumerate(messages.OPERATIONS)}
_NOT_RUN: Final = WriteReply(messages.RETURNED)


class Payoff:
    """Whether the committer saves more time than it costs, judging by the latest transactions."""

    def __init__(self, workers: int) -> None:
        # The committer alternates between two batches, where each of the workers would commit one.
        self._saved_share = 1 - 2 / workers
        self._balance_seconds = -_BALANCE_SECONDS_MAX

    def is_positive(self) -> bool:
        return self._balance_seconds > 0

    def add(self, saved_seconds: float, requests: int) -> None:
        """Count requests that saved this time, or would have saved it in the committer."""
        balance = self._balance_seconds + saved_seconds - requests * REQUEST_COST_SECONDS
        self._balance_seconds = max(-_BALANCE_SECONDS_MAX, min(_BALANCE_SECONDS_MAX, balance))

    def add_own_batch(self, report: BatchReport) -> None:
        """A batch that waited for the lock could have shared its commit with other workers."""
        self.add(self._saved_share * report.commit_seconds if report.has_waited else 0.0, report.operations)


class _Call(NamedTuple):
    """A request without a reply."""

    end: int  # see Channel.send
    reply: AsyncResult


class _Connection:
    """The requests of this process to one committer."""

    def __init__(self, path: Path) -> None:
        """Never waits. Raises OSError."""
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.setblocking(False)
            connection.connect(str(path))
            connection.setblocking(True)
        except OSError:
            connection.close()
            raise
        self._channel = Channel(connection)
        self._numbers = itertools.count()
        self._calls: dict[int, _Call] = {}
        self._receiver = gevent.spawn(self._receive)

    def is_usable(self) -> bool:
        return self._channel.can_send

    def call(self, request: bytes) -> WriteReply:
        """Wait for the reply, or for the end of the committer. Raises OutcomeUnknown, Overloaded.

        There is no timeout, because a request that was given up could still be committed after later ones.
        """
        if len(self._calls) >= COMMIT_QUEUE_MAX:
            raise Overloaded("too many changes are waiting for the database")
        number = next(self._numbers)
        call = _Call(self._channel.send(number, request), AsyncResult())
        self._calls[number] = call
        return cast("WriteReply", call.reply.get())

    def close(self) -> None:
        """Wait for the replies, then disconnect."""
        gevent.wait([call.reply for call in self._calls.values()])
        self._channel.stop_receiving()
        self._receiver.join()

    def _receive(self) -> None:
        try:
            for number, message in self._channel.messages():
                reply = messages.decode(message)
                self._calls.pop(number).reply.set(reply)
        finally:
            self._channel.close()
            for call in self._calls.values():
                if self._channel.sent < call.end:
                    call.reply.set(_NOT_RUN)
                else:
                    call.reply.set_exception(OutcomeUnknown("the committer process ended before it replied"))
            self._calls.clear()


class CommitterClient:
    """Sends the writes of one worker to the committer whose socket is `path`, which need not exist."""

    def __init__(self, path: Path, payoff: Payoff) -> None:
        self._path = path
        self._payoff = payoff
        self._connection: _Connection | None = None
        self._is_closing = False

    def takes(self, operation: Callable[..., object]) -> bool:
        """Whether to send this operation now."""
        return self._payoff.is_positive() and operation in _NUMBERS and self._connect()

    def change(self, operation: Callable[..., T], rehearsal: WriteRehearsal, run_here: Callable[[], T]) -> T:
        """The result of an operation that it `takes`. Raises OutcomeUnknown if the committer ends before it replies."""
        reply = self._call(WriteRequest(_NUMBERS[operation], rehearsal.arguments))
        self._payoff.add(reply.saved_seconds, 1)
        if reply.outcome == messages.COMMITTED:
            return cast("T", reply.value)
        if reply.outcome == messages.REFUSED:
            raise rehearsal.refusals[reply.value]
        if reply.outcome != messages.RETURNED:
            kind, text = reply.value
            raise messages.ERRORS[kind](text)
        return run_here()

    def close(self) -> None:
        """Wait for the replies."""
        self._is_closing = True
        if self._connection is not None:
            self._connection.close()

    def _connect(self) -> bool:
        """Whether a committer is listening. The supervisor reports one that is not."""
        if self._is_closing:
            return False
        if self._connection is None or not self._connection.is_usable():
            try:
                self._connection = _Connection(self._path)
            except OSError:
                return False
        return True

    def _call(self, request: WriteRequest) -> WriteReply:
        assert self._connection is not None
        if not self._connection.is_usable():
            return _NOT_RUN
        try:
            message = messages.encode(request)
        except (TypeError, ValueError, OverflowError) as error:
            warn("write not sent to the committer", error)
            return _NOT_RUN
        return self._connection.call(message)


class SharingDatabase(SqliteDatabase):
    """database.Database on SQLite. `committer`: the path of its socket, which need not exist. `workers`: the
    number of processes that use it."""

    def __init__(self, path: str, committer: Path, workers: int) -> None:
        self.payoff = Payoff(workers)
        super().__init__(path, self.payoff.add_own_batch)
        self._committer = CommitterClient(committer, self.payoff)

    def change(self, operation: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change. Raises OutcomeUnknown if the committer ends before it replies."""
        if not self._committer.takes(operation):
            return super().change(operation, *args, **kwargs)
        run_here = partial(super().change, operation, *args, **kwargs)
        return self._committer.change(operation, WriteRehearsal(self, operation, args), run_here)

    def close(self) -> None:
        """See Database.close."""
        self._committer.close()
        super().close()


class SharedWrites:
    """The object writes of a gateway's worker. They go to the committer while they overlap with others.

    `admit()` raises while this worker must not write."""

    def __init__(self, committer: Path, workers: int, admit: Callable[[], object]) -> None:
        self.payoff = Payoff(workers)
        self._committer = CommitterClient(committer, self.payoff)
        self._admit = admit
        self._running = 0

    def change(
        self, database: Database, operation: Callable[..., T], args: Sequence[object], run_here: Callable[[], T]
    ) -> T:
        """A write with checks or events stays here, because its rehearsal would cost what sharing saves."""
        if has_functions(args):
            return run_here()
        if self._running:
            self.payoff.add(math.inf, 0)
        self._running += 1
        try:
            if not self._committer.takes(operation):
                return run_here()
            self._admit()
            return self._committer.change(operation, WriteRehearsal(database, operation, args), run_here)
        finally:
            self._running -= 1

    def close(self) -> None:
        """Wait for the replies."""
        self._committer.close()
