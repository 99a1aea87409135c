"""Waits until a commit of Galera is on the disk of a second member.

A causal read waits until the member has applied all the writes that it has received, and an applier flushes its log
before it counts as finished. A plain read would see the commit before that flush. The read also returns the commit's
counter in `writer_fence`, because a member that is cut off responds to causal reads for up to a second.

Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from time import monotonic
from typing import Any, Final, NamedTuple

import gevent
import pymysql
from gevent.event import AsyncResult

from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_connection import COUNT_ALONE, Connection, connect_server, drop_connection
from app.adapters.metadata.mysql_errors import ReadOnlyServer
from app.adapters.metadata.mysql_fence import select_counters
from app.adapters.metadata.mysql_results import run_statements
from app.core.errors import OutcomeUnknown, Unavailable
from app.core.limits import (
    SQL_ABANDONED_SECONDS,
    SQL_READ_LEASE_SECONDS,
    SQL_READ_ONLY_RETRY_SECONDS,
    SQL_RETRY_SECONDS_MAX,
)

_HEDGE_SECONDS: Final = 0.05  # before the other followers are asked too
_RACE_SECONDS: Final = 1.0  # between two commits for which all are asked at once, to find the quickest
_SIZE: Final = "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_size'"
_ADDRESSES: Final = "SHOW GLOBAL STATUS LIKE 'wsrep_incoming_addresses'"
_WITH_ALONE: Final = f", ({COUNT_ALONE})"


class Receipt(NamedTuple):
    """Identifies a commit. `cluster_name` differs for each branch, whose counters count different commits."""

    writer: str
    cluster_name: str
    slot: int
    counter: int


def after_commit(slot: int) -> str:
    """The statement that follows COMMIT in its round trip. Before COMMIT, it could miss the end of a time alone."""
    return f"SET STATEMENT wsrep_sync_wait = 0 FOR {select_counters([slot], _WITH_ALONE)}"


def receipt_of(connection: Connection, row: Sequence[Any] | None) -> Receipt | None:
    """From the result of `after_commit`. None if the writer acknowledges alone. Raises OutcomeUnknown."""
    if row is None:
        raise OutcomeUnknown("the commit cannot be confirmed, because the table writer_fence lacks a row")
    slot, counter, is_alone = row
    return None if is_alone else Receipt(connection.member_name, connection.cluster_name, slot, counter)


def require_second_member(connection: Connection) -> None:
    """Galera keeps its last member running after clean stops of the others, which may then restart without it. They
    wait for longer than this check is valid. Raises ReadOnlyServer, and the driver's errors."""
    began_s = monotonic()
    if not connection.is_supervised or began_s - connection.supported_s < SQL_READ_LEASE_SECONDS:
        return
    (sizes, _), (alone, _) = run_statements(connection, f"{_SIZE};{COUNT_ALONE}", [_SIZE, COUNT_ALONE])
    if int(sizes[0][1]) <= 1 and not alone[0][0]:
        raise ReadOnlyServer(f"{connection.member_name}: it is the last running member, so its data may be outdated")
    connection.supported_s = began_s


class _Member:
    """One connection, and one query at a time for all waiting commits. `learn` gets the names of other members."""

    def __init__(self, server: MysqlAddress, learn: Callable[[str], None]) -> None:
        self.name = server.name  # its own, once it has responded
        self.failure = ""
        self.waiting: dict[AsyncResult, Receipt] = {}
        self._server = server
        self._learn = learn
        self._connection: Connection | None = None
        self._asker: gevent.Greenlet[..., None] | None = None

    def ask(self, receipt: Receipt, confirmed: AsyncResult) -> None:
        self.waiting[confirmed] = receipt
        if not self._asker:  # a greenlet is false when it has ended
            self._asker = gevent.spawn(self._ask_while_needed)

    def close(self) -> None:
        if self._asker:
            self._asker.kill()
        self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            drop_connection(self._connection)
            self._connection = None

    def _ask_while_needed(self) -> None:
        while asked := dict(self.waiting):  # only commits from before the query
            try:
                self._confirm(asked)
                self.failure = ""
            except (pymysql.MySQLError, OSError, Unavailable) as error:
                self.failure = str(error)
                self._disconnect()
            if not asked.keys().isdisjoint(self.waiting):
                gevent.sleep(SQL_READ_ONLY_RETRY_SECONDS)

    def _confirm(self, asked: dict[AsyncResult, Receipt]) -> None:
        if self._connection is None:  # refused while the member is read-only, because its copy may be unflushed
            self._connection = connect_server(self._server, SQL_ABANDONED_SECONDS)
            self.name = self._connection.member_name
        connection = self._connection
        is_writer = any(receipt.writer == self.name for receipt in asked.values())
        text = select_counters({receipt.slot for receipt in asked.values()}, _WITH_ALONE if is_writer else ", 0")
        ((rows, _),) = run_statements(connection, text, ["counters"])
        counters = {slot: counter for slot, counter, _ in rows}
        is_alone = any(row[2] for row in rows)
        for confirmed, receipt in asked.items():
            may_confirm = connection.cluster_name == receipt.cluster_name and (self.name != receipt.writer or is_alone)
            if may_confirm and counters.get(receipt.slot, -1) >= receipt.counter:
                self.waiting.pop(confirmed, None)
                if not confirmed.ready():
                    confirmed.set(self)
        if is_writer and not is_alone:
            ((addresses, _),) = run_statements(connection, _ADDRESSES, [_ADDRESSES])
            for name in addresses[0][1].split(","):
                self._learn(name)


class Confirmations:
    """Asks the follower that confirmed last, and the others if that is slow. The writer is asked last: it may have
    begun to acknowledge alone, and it knows the members that were added after this gateway's start."""

    def __init__(self, address: MysqlAddress) -> None:
        self._address = address
        self._members = {server.name: _Member(server, self._learn) for server in address.servers}
        self._preferred: _Member | None = None
        self._raced_s = 0.0

    def wait(self, receipt: Receipt) -> None:
        """Raises OutcomeUnknown."""
        confirmed, deadline = AsyncResult(), monotonic() + SQL_RETRY_SECONDS_MAX
        asked = [member for member in self._members.values() if member.name != receipt.writer]
        if self._preferred in asked and monotonic() - self._raced_s < _RACE_SECONDS:
            asked = [self._preferred]
        else:
            self._raced_s = monotonic()
        try:
            while monotonic() < deadline:
                for member in asked:
                    member.ask(receipt, confirmed)
                if confirmed.wait(_HEDGE_SECONDS):
                    self._preferred = confirmed.value
                    return
                followers = [member for member in self._members.values() if member.name != receipt.writer]
                asked = followers if len(asked) < len(followers) else list(self._members.values())
        finally:
            for member in self._members.values():
                member.waiting.pop(confirmed, None)
        failures = "".join(f"; {member.failure}" for member in self._members.values() if member.failure)
        raise OutcomeUnknown(f"the outcome of the commit is unknown: no second database member confirmed it{failures}")

    def close(self) -> None:
        for member in list(self._members.values()):
            member.close()

    def _learn(self, name: str) -> None:
        host, _, port = name.rpartition(":")
        if port.isdigit() and all(name not in (listed, one.name) for listed, one in self._members.items()):
            server = replace(self._address, host=host.strip("[]"), port=int(port), socket="", others=())
            self._members[name] = _Member(server, self._learn)
