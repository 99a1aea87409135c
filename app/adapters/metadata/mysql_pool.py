"""The database connections of one process."""

import select
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Any, Final

import gevent
from gevent import monkey
from gevent.event import Event
from gevent.lock import BoundedSemaphore

from app.adapters.metadata.mysql_connection import (
    Connection,
    ServerIdentity,
    drop_connection,
    interrupt_connection,
    server_identity,
)
from app.adapters.metadata.mysql_errors import (
    ReadOnlyServer,
    UnsupportedServer,
)
from app.core.errors import Overloaded, Unavailable
from app.core.limits import (
    SQL_IDLE_SECONDS_MAX,
    SQL_OVERDUE_SECONDS,
    SQL_POOL_SECONDS_MAX,
    SQL_PRIMARY_SECONDS,
    SQL_READ_ONLY_RETRY_SECONDS,
    SQL_RECONNECT_SECONDS,
    SQL_SWITCHOVER_SECONDS_MAX,
)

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
    """At most `size` connections to the primary. The most recently used one is taken first.

    The address may lead to another server after a failover. It is therefore followed again every SQL_PRIMARY_SECONDS,
    and all connections to a former primary are dropped.

    An address that lists several servers has `confirm`, which checks the primary on an open connection instead.
    Operations that wait for a former primary are then interrupted as soon as there is a new one.
    """

    def __init__(
        self, connect: Callable[[], Connection], size: int, confirm: Callable[[Connection], bool] | None = None
    ) -> None:
        self._connect = connect
        self._confirm = confirm
        self._fails_over = confirm is not None
        self._in_use: dict[Connection, tuple[ServerIdentity | None, float]] = {}  # to which server, and since when
        self._watcher: gevent.Greenlet[..., None] | None = None
        self._free: list[tuple[Connection, float]] = []
        self._slots = BoundedSemaphore(size)
        self._primary: ServerIdentity | None = None
        self._to_primary: set[Connection] = set()  # free and in use
        self._checked_at = 0.0  # when the primary was last checked
        self._opened_at = 0.0
        self._reachable = True  # whether that succeeded
        self._responded_at = 0.0  # when a working connection was last returned
        self._read_only: ReadOnlyServer | None = None  # the last refusal, until a primary is found
        self._read_only_at = self._read_only_since = 0.0

    @property
    def awaits_primary(self) -> bool:
        """Whether the primary became read-only only recently, so that a failover may still be in progress."""
        return monotonic() - self._read_only_since < SQL_SWITCHOVER_SECONDS_MAX

    def take(self) -> Connection:
        """Take a working connection to the primary.

        Raises ReadOnlyServer without a primary, Unavailable when no connection becomes free in time or can be opened.
        """
        if not self._slots.acquire(timeout=SQL_POOL_SECONDS_MAX):
            responses = self._reachable and monotonic() - self._responded_at < SQL_POOL_SECONDS_MAX
            raise (Overloaded if responses else Unavailable)(
                f"no database connection became available within {SQL_POOL_SECONDS_MAX:g} s"
            )
        try:
            if self._free and monotonic() - self._checked_at > SQL_PRIMARY_SECONDS and not self._confirm_primary():
                self._check_primary()
            while self._free:
                connection, since = self._free.pop()
                self._lend(connection)
                if self._is_usable(connection, monotonic() - since):
                    return connection
                self._drop(connection)
            return self._lend(self._open())
        except BaseException:
            self._slots.release()
            raise

    def give(self, connection: Connection, *, sound: bool) -> None:
        """Return a connection. It is dropped unless it is `sound` (no open transaction) and leads to the primary."""
        self._in_use.pop(connection, None)
        if sound and connection in self._to_primary:
            self._responded_at = monotonic()
            self._free.append((connection, monotonic()))
        else:
            self._drop(connection)
        self._slots.release()

    def forget_primary(self) -> None:
        """Use no present connection again, because the server accepts no writes any more."""
        self._primary = None
        self._to_primary.clear()
        self._drop_free()

    def close(self) -> None:
        """Close the free connections, when none is in use any more."""
        if self._watcher is not None:
            self._watcher.kill()
        self._drop_free()

    def _lend(self, connection: Connection) -> Connection:
        if self._fails_over:
            self._in_use[connection] = self._primary, monotonic()
            if not self._watcher:  # also false when it has ended
                self._watcher = gevent.spawn(self._watch)
        return connection

    def _watch(self) -> None:
        """A server that has lost power closes no connections. While an operation is overdue, look for a new primary."""
        while self._in_use:
            gevent.sleep(SQL_OVERDUE_SECONDS / 2)
            overdue = {one: use for one, use in self._in_use.items() if monotonic() - use[1] > SQL_OVERDUE_SECONDS}
            if overdue and not self._is_responding():  # otherwise it is only busy, and a search would add to that
                with suppress(Unavailable):  # the primary is forgotten, so the next request gets this error
                    self._check_primary()
            for connection, use in overdue.items():
                if self._in_use.get(connection) == use and self._primary not in (None, use[0]):
                    interrupt_connection(connection)

    def _is_responding(self) -> bool:
        return monotonic() - self._responded_at < SQL_OVERDUE_SECONDS

    def _drop_free(self) -> None:
        while self._free:
            self._drop(self._free.pop()[0])

    def _confirm_primary(self) -> bool:
        """Check the primary on a free connection, which saves a TLS handshake. False if a new one must be opened."""
        if self._confirm is None or not self._reachable or monotonic() - self._opened_at > SQL_RECONNECT_SECONDS:
            return False
        self._checked_at = monotonic()
        connection, since = self._free.pop()
        is_confirmed = False
        try:
            # An old connection may have been lost without notice, and its timeout would count against the primary.
            is_recent = monotonic() - since < SQL_IDLE_SECONDS_MAX
            is_confirmed = is_recent and self._confirm(connection) and connection in self._to_primary
        finally:
            if is_confirmed:
                self._free.append((connection, monotonic()))
            else:
                self._drop(connection)
        return is_confirmed

    def _check_primary(self) -> None:
        """Open a connection to see which server the address leads to now. It replaces the oldest free one."""
        self._checked_at = monotonic()
        try:
            connection = self._open()
        except UnsupportedServer as error:
            if self._fails_over and isinstance(error, ReadOnlyServer) and self._is_responding():
                return  # the search timed out on a busy writer, and a former writer would refuse these connections
            self.forget_primary()
            raise
        except Unavailable:  # too many connections, or no response: the present connections may still work
            self._reachable = False
            return
        if self._free:
            self._drop(self._free.pop(0)[0])
        self._free.append((connection, monotonic()))

    def _open(self) -> Connection:
        """A new connection. If it leads to another server than the present ones, those are dropped."""
        if self._read_only is not None and monotonic() - self._read_only_at < SQL_READ_ONLY_RETRY_SECONDS:
            raise ReadOnlyServer(str(self._read_only))
        try:
            connection = self._connect()
            identity = self._identity(connection)
        except ReadOnlyServer as error:
            if self._read_only is None:
                self._read_only_since = monotonic()
            self._read_only, self._read_only_at = error, monotonic()
            raise
        if identity != self._primary:
            self.forget_primary()
            self._primary = identity
        self._to_primary.add(connection)
        self._checked_at, self._reachable, self._read_only = monotonic(), True, None
        self._opened_at = monotonic()
        return connection

    def _identity(self, connection: Connection) -> ServerIdentity:
        """See `server_identity`. The connection is dropped when this fails."""
        try:
            return server_identity(connection)
        except BaseException:
            self._drop(connection)
            raise

    def _drop(self, connection: Connection) -> None:
        self._to_primary.discard(connection)
        self._in_use.pop(connection, None)
        drop_connection(connection)

    def _is_usable(self, connection: Connection, idle_s: float) -> bool:
        """Whether an idle connection still works and leads to the primary.

        Readable bytes mean that the server closed it. A connection lost without notice (a firewall, a network failure)
        is found by a query, which is sent only after a longer idle time.
        """
        poll = _poll()
        poll.register(connection._sock.fileno(), select.POLLIN)  # type: ignore[attr-defined]
        if poll.poll(0):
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
