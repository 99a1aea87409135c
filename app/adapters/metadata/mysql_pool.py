"""The database connections of one process."""

import math
import select
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from copy import copy
from time import monotonic
from typing import Any, Final, cast

import gevent
import pymysql
from gevent import monkey
from gevent.event import AsyncResult, Event

from app.adapters.metadata.mysql_connection import (
    Connection,
    ServerIdentity,
    drop_connection,
    interrupt_connection,
    limit_idle_transactions,
    server_identity,
)
from app.adapters.metadata.mysql_errors import (
    ReadOnlyServer,
    UnsupportedServer,
    is_connection_lost,
)
from app.adapters.metadata.mysql_writer import WriterLocator
from app.core.errors import Overloaded, Unavailable
from app.core.limits import (
    SQL_IDLE_SECONDS_MAX,
    SQL_OVERDUE_SECONDS,
    SQL_POOL_SECONDS_MAX,
    SQL_PRIMARY_SECONDS,
    SQL_PROBE_SECONDS_MAX,
    SQL_QUEUE_SECONDS_MAX,
    SQL_READ_ONLY_RETRY_SECONDS,
    SQL_RECONNECT_SECONDS,
    SQL_SWITCHOVER_SECONDS_MAX,
)
from app.runtime.progress_timer import TICK_SECONDS, ProgressTimer
from app.runtime.telemetry.tolerated import warn
from app.runtime.transfer_activity import report_activity

_CHECK_SECONDS_MAX: Final = 2.0  # for which a caller waits for a check of the primary
_IDLE_CHECK_SECONDS: Final = 0.25  # the same on a connection that was idle; then a new one is opened
_REPORT_SECONDS: Final = 1.0  # between two times that a waiting caller looks whether the queue advances
_PAUSE_STEPS_MAX: Final = 5  # the longest backoff, in units of SQL_READ_ONLY_RETRY_SECONDS
_PAUSE_STEPS_WORKING: Final = 25  # the same while the open connections work
_poll: Final[Callable[[], Any]] = monkey.get_original("select", "poll")  # used without a timeout, so it never blocks


class CallsInProgress:
    """A context for each call to the store, so that closing waits for them. Raises Unavailable once it is closed."""

    def __init__(self) -> None:
        self._count = 0
        self._is_closed = False
        self._ended = Event()

    def __enter__(self) -> None:
        if self._is_closed:
            raise Unavailable("the metadata store is closed")
        self._count += 1

    def __exit__(self, *_: object) -> None:
        self._count -= 1
        if self._is_closed and not self._count:
            self._ended.set()

    def close(self) -> None:
        """Refuse new calls, and wait for the others."""
        self._is_closed = True
        if self._count:
            self._ended.wait()


class ConnectionPool:
    """At most `size` connections to the primary. The most recently used one is taken first, and callers wait in turn.

    A login costs as much processor time as many transactions, so it must not be the reaction to overload. One greenlet
    opens all connections, one at a time and with a backoff, and a caller takes whichever becomes free first. A
    connection is dropped only on its own failure, or when a server has said that it is not the primary.

    The address may lead to another server after a failover. It is therefore followed again every SQL_PRIMARY_SECONDS,
    and all connections to a former primary are dropped. With several servers, the primary is confirmed on an open
    connection instead, and operations that wait for a former primary are interrupted as soon as there is a new one.
    """

    def __init__(self, locator: WriterLocator, size: int) -> None:
        self._locator = locator
        self._size = size
        self._in_use: dict[Connection, tuple[ServerIdentity | None, float]] = {}  # to which server, and since when
        self._free: list[tuple[Connection, float]] = []
        self._waiting: deque[AsyncResult] = deque()
        self._opener: gevent.Greenlet[..., None] | None = None
        self._confirmer: gevent.Greenlet[..., None] | None = None
        self._watcher: gevent.Greenlet[..., None] | None = None
        self._primary: ServerIdentity | None = None
        self._to_primary: set[Connection] = set()  # free and in use
        self._checked_at = 0.0  # when the primary was last checked
        self._needs_check = False  # on a new connection
        self._opened_at = 0.0
        self._tried_at = 0.0  # when the last attempt to open one began
        self._failures = 0  # of these attempts, in a row
        self._reachable = True  # false after a failure that leaves open where the address leads
        self._responded_at = 0.0  # when a working connection was last returned
        self._lacks_primary = False  # no primary was found, and no connection has worked since
        self._lacks_primary_since = -math.inf
        self._is_closed = False

    @property
    def awaits_primary(self) -> bool:
        """Whether the primary was lost only recently, so that a failover may still be in progress."""
        return monotonic() - self._lacks_primary_since < SQL_SWITCHOVER_SECONDS_MAX

    def take(self) -> Connection:
        """Take a working connection to the primary. Calls `report_activity` while the queue advances.

        Raises ReadOnlyServer without a primary, Unavailable when no connection can be opened or the database completes
        nothing, and Overloaded after SQL_QUEUE_SECONDS_MAX.
        """
        connection, idle_s = self._next(is_first=False)
        if monotonic() - self._checked_at > SQL_PRIMARY_SECONDS:
            self._check_primary(connection, idle_s)
            connection, idle_s = self._next(is_first=True)
        while not self._is_usable(connection, idle_s):
            self._drop(connection)
            connection, idle_s = self._next(is_first=True)
        return connection

    def give(self, connection: Connection, *, sound: bool) -> None:
        """Return a connection. It is dropped unless it is `sound` (no open transaction) and leads to the primary."""
        if sound and connection in self._to_primary:
            self._responded_at = monotonic()
            self._lacks_primary = False
        self._put_back(connection, 0.0, is_sound=sound)

    def forget_primary(self) -> None:
        """Use no present connection again, because the server accepts no writes any more."""
        self._primary = None
        self._to_primary.clear()
        while self._free:
            self._drop(self._free.pop()[0])

    def close(self) -> None:
        """Close the free connections, when none is in use any more."""
        self._is_closed = True
        gevent.killall([one for one in (self._watcher, self._confirmer, self._opener) if one])
        while self._in_use:  # by a confirmation that had not begun
            self._drop(next(iter(self._in_use)))
        self._locator.close()
        self.forget_primary()

    # --- the queue

    def _next(self, *, is_first: bool) -> tuple[Connection, float]:
        """A connection, and the seconds for which it was idle."""
        if self._free and not self._lacks_primary:
            return self._lend()
        turn = AsyncResult()
        self._waiting.insert(0 if is_first else len(self._waiting), turn)
        try:
            self._start_opener()
            self._wait(turn)
        except BaseException:
            if not turn.ready():
                self._waiting.remove(turn)
            elif turn.successful():
                self._put_back(*turn.value)
            raise
        if turn.exception is not None:
            raise copy(turn.exception) from turn.exception  # each caller adds its own traceback
        return cast("tuple[Connection, float]", turn.value)

    def _wait(self, turn: AsyncResult) -> None:
        began = monotonic()
        while True:
            responded_at = self._responded_at
            turn.wait(min(_REPORT_SECONDS, SQL_POOL_SECONDS_MAX))
            if turn.ready():
                return
            if self._responded_at != responded_at:
                report_activity()
            elif monotonic() - max(began, responded_at) >= SQL_POOL_SECONDS_MAX:
                raise Unavailable(f"no database connection became available within {SQL_POOL_SECONDS_MAX:g} s")
            if monotonic() - began >= SQL_QUEUE_SECONDS_MAX:
                raise Overloaded(f"no database connection became available within {SQL_QUEUE_SECONDS_MAX:g} s")

    def _lend(self) -> tuple[Connection, float]:
        connection, since = self._free.pop()
        now = monotonic()
        self._in_use[connection] = self._primary, now
        if self._locator.fails_over and not self._watcher:  # a greenlet is false when it has ended
            self._watcher = gevent.spawn(self._watch)
        return connection, now - since

    def _put_back(self, connection: Connection, idle_s: float, *, is_sound: bool = True) -> None:
        if not is_sound or connection not in self._to_primary:
            self._drop(connection)
            return
        self._in_use.pop(connection, None)
        self._free.append((connection, monotonic() - idle_s))
        while self._waiting and self._free and not self._lacks_primary:
            self._waiting.popleft().set(self._lend())

    def _drop(self, connection: Connection) -> None:
        self._to_primary.discard(connection)
        self._in_use.pop(connection, None)
        drop_connection(connection)
        self._start_opener()

    # --- checks of the primary

    def _check_primary(self, connection: Connection, idle_s: float) -> None:
        """Takes the connection back. A slow check continues without its caller."""
        self._checked_at = monotonic()
        needs_login = monotonic() - self._opened_at > SQL_RECONNECT_SECONDS or _is_closed_by_server(connection)
        if self._locator.fails_over and self._reachable and not needs_login and not self._confirmer:
            self._confirmer = gevent.spawn(copy_context().run, self._confirm, connection)
            if idle_s < SQL_IDLE_SECONDS_MAX:
                _join_briefly(self._confirmer)
            elif not gevent.wait([self._confirmer], _IDLE_CHECK_SECONDS):  # it may have been lost without notice
                self._request_check()
            return
        self._put_back(connection, idle_s)
        if not self._pause_left():
            self._request_check()
            if not self._locator.fails_over:  # otherwise the servers themselves refuse outdated reads and writes
                _join_briefly(self._opener)

    def _confirm(self, connection: Connection) -> None:
        """Check the primary on an open connection, which saves a login. `_watch` acts if that hangs."""
        is_confirmed = False
        try:
            is_confirmed = self._locator.confirm(connection)
        finally:
            self.give(connection, sound=is_confirmed)
        if not is_confirmed:
            self._request_check()
            _join_briefly(self._opener)

    def _request_check(self) -> None:
        self._needs_check = True
        self._start_opener()

    def _watch(self) -> None:
        """A server that has lost power closes no connections. While an operation is overdue and no other completes,
        look for a new primary. The time is counted in ticks, for the reason given in progress_timer.py."""
        ticks = deque([monotonic()], maxlen=round(SQL_OVERDUE_SECONDS / TICK_SECONDS) + 1)
        while self._in_use:
            gevent.sleep(TICK_SECONDS)
            ticks.append(monotonic())
            overdue = {one: server for one, (server, since) in self._in_use.items() if since < ticks[0]}
            if len(ticks) < (ticks.maxlen or 0) or not overdue:
                continue
            if max(self._responded_at, self._opened_at) < ticks[0] and not self._opener:
                self._request_check()
            for connection, server in overdue.items():
                if self._primary not in (None, server):
                    interrupt_connection(connection)

    # --- new connections

    def _needs_connection(self) -> bool:
        return self._needs_check or (bool(self._waiting) and (self._lacks_primary or len(self._in_use) < self._size))

    def _start_opener(self) -> None:
        if not self._opener and self._needs_connection() and not self._is_closed:
            self._opener = gevent.spawn(self._open_while_needed)

    def _pause_left(self) -> float:
        """The backoff counts from the start of an attempt, so that it does not add to the timeouts of a failover."""
        if not self._failures:
            return 0.0
        is_working = self._to_primary and self._responded_at > self._tried_at
        steps = min(2.0 ** min(self._failures - 1, 10) / 4, _PAUSE_STEPS_WORKING if is_working else _PAUSE_STEPS_MAX)
        return max(0.0, self._tried_at + steps * SQL_READ_ONLY_RETRY_SECONDS - monotonic())

    def _open_while_needed(self) -> None:
        while self._needs_connection():
            if pause_s := self._pause_left():
                gevent.sleep(min(pause_s, SQL_READ_ONLY_RETRY_SECONDS))
                continue
            self._tried_at = monotonic()
            try:
                self._add(*self._open())
            except Exception as error:  # noqa: BLE001 - raised in the callers; `_fail` logs it if they do not need it
                self._fail(error)
            self._needs_check = False

    def _open(self) -> tuple[Connection, ServerIdentity]:
        def progress() -> float:
            return self._responded_at

        connection = self._locator.connect(progress)
        silent = Unavailable(f"the database's writer has not responded for {SQL_PROBE_SECONDS_MAX} s")
        try:
            with ProgressTimer(SQL_PROBE_SECONDS_MAX if self._locator.fails_over else math.inf, silent, progress):
                limit_idle_transactions(connection)
                return connection, server_identity(connection)
        except BaseException:
            drop_connection(connection)
            raise

    def _add(self, connection: Connection, identity: ServerIdentity) -> None:
        """If it leads to another server than the present connections, those are dropped. After a check, it replaces the
        oldest free one."""
        if identity != self._primary:
            self.forget_primary()
            self._primary = identity
        if self._free and (self._needs_check or len(self._in_use) + len(self._free) >= self._size):
            self._drop(self._free.pop(0)[0])
        self._checked_at = monotonic()
        self._opened_at = self._checked_at
        self._failures = 0
        self._reachable = True
        self._lacks_primary = False
        self._to_primary.add(connection)
        self._put_back(connection, 0.0, is_sound=len(self._in_use) < self._size)

    def _fail(self, error: Exception) -> None:
        """Several servers without a writer may only have been slow, and a former writer would refuse transactions."""
        self._failures += 1
        if not isinstance(error, UnsupportedServer):  # too many connections, or no response
            self._reachable = False
        elif not (self._locator.fails_over and isinstance(error, ReadOnlyServer)):
            self.forget_primary()
        if self._to_primary and self._responded_at > self._tried_at - SQL_OVERDUE_SECONDS:
            warn("database connection not opened; the open ones are used", error)
            return
        if self._failures == 1 and _was_ended_by_server(error) and monotonic() - self._tried_at < SQL_PROBE_SECONDS_MAX:
            warn("database connection ended during its login; another one is opened", error)
            return
        if isinstance(error, ReadOnlyServer) and not self._lacks_primary:
            self._lacks_primary = True
            self._lacks_primary_since = monotonic()
        if not self._waiting and not isinstance(error, Unavailable):  # no caller may ever see it
            warn("database connection not opened", error)
        while self._waiting:
            self._waiting.popleft().set_exception(error)
        if self._lacks_primary and self._free and not self._confirmer:  # the open connections may work nevertheless
            self._confirmer = gevent.spawn(self._confirm, self._lend()[0])

    def _identity(self, connection: Connection) -> ServerIdentity:
        """See `server_identity`. The connection is dropped when this fails."""
        try:
            return server_identity(connection)
        except BaseException:
            self._drop(connection)
            raise

    def _is_usable(self, connection: Connection, idle_s: float) -> bool:
        """Whether an idle connection still works and leads to the primary.

        A connection lost without notice (a firewall, a network failure) is found by a query, which is sent only after
        a longer idle time.
        """
        if _is_closed_by_server(connection):
            return False
        if self._reachable and idle_s < SQL_IDLE_SECONDS_MAX:
            return True
        try:
            return self._identity(connection) == self._primary
        except ReadOnlyServer:
            self.forget_primary()
            raise
        except Unavailable:
            return False


def _is_closed_by_server(connection: Connection) -> bool:
    """An idle connection has no other reason for readable bytes."""
    poll = _poll()
    poll.register(connection._sock.fileno(), select.POLLIN)  # type: ignore[attr-defined]
    return bool(poll.poll(0))


def _was_ended_by_server(error: Exception) -> bool:
    """Whether a login failed after the server had accepted its connection."""
    return isinstance(error.__cause__, pymysql.MySQLError) and is_connection_lost(error.__cause__)


def _join_briefly(check: "gevent.Greenlet[..., None] | None") -> None:
    if check:
        with suppress(TimeoutError), ProgressTimer(_CHECK_SECONDS_MAX):
            check.join()
