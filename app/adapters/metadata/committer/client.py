"""A worker's database: sends writes to the committer while that saves time, and otherwise commits them itself.

A request is run again by the worker only if it certainly had no effect: it was not sent, or the committer returned it.
"""

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Concatenate, Final, NamedTuple, ParamSpec, TypeVar, cast

import gevent
from gevent import socket
from gevent.event import AsyncResult

from app.adapters.metadata.committer import messages
from app.adapters.metadata.committer.channel import Channel
from app.adapters.metadata.committer.messages import WriteReply, WriteRequest
from app.adapters.metadata.committer.rehearsal import WriteRehearsal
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


class SharingDatabase(SqliteDatabase):
    """database.Database on SQLite. `committer`: the path of its socket, which need not exist. `workers`: the
    number of processes that use it."""

    def __init__(self, path: str, committer: Path, workers: int) -> None:
        self.payoff = Payoff(workers)
        super().__init__(path, self.payoff.add_own_batch)
        self._committer = committer
        self._connection: _Connection | None = None
        self._is_closing = False

    def change(self, operation: Callable[Concatenate[SqliteSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change. Raises OutcomeUnknown if the committer ends before it replies."""
        if self.payoff.is_positive() and operation in _NUMBERS and self._connect():
            rehearsal = WriteRehearsal(self, operation, args)
            reply = self._call(WriteRequest(_NUMBERS[operation], rehearsal.arguments))
            self.payoff.add(reply.saved_seconds, 1)
            if reply.outcome == messages.COMMITTED:
                return cast("T", reply.value)
            if reply.outcome == messages.REFUSED:
                raise rehearsal.refusals[reply.value]
            if reply.outcome != messages.RETURNED:
                kind, text = reply.value
                raise messages.ERRORS[kind](text)
        return super().change(operation, *args, **kwargs)

    def close(self) -> None:
        """See Database.close."""
        self._is_closing = True
        if self._connection is not None:
            self._connection.close()
        super().close()

    def _connect(self) -> bool:
        """Whether a committer is listening. The supervisor reports one that is not."""
        if self._is_closing:
            return False
        if self._connection is None or not self._connection.is_usable():
            try:
                self._connection = _Connection(self._committer)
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
