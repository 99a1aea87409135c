"""Finds the server that accepts the transactions of a database with several servers.

Group Replication elects a primary itself. Galera accepts writes on every member, but its members do not share row
locks, on which deduplication and garbage collection depend. The table `writer_fence` therefore names one writer. Every
transaction updates one of its rows and fails on any other member. A takeover updates all rows, so Galera's
certification aborts the transactions that are still open on the former writer. A takeover is thus always safe, and the
rules for when to take over affect only availability. Every vtgate of Vitess leads to the same primaries, so any may be
used.

Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from time import monotonic
from typing import Final, NamedTuple, cast

import gevent
import pymysql

from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_confirmation import require_second_member
from app.adapters.metadata.mysql_connection import (
    Connection,
    ReplicationKind,
    connect_error,
    drop_connection,
    local_address,
    recheck_session,
)
from app.adapters.metadata.mysql_errors import (
    NO_TABLES,
    MachineExcluded,
    ReadOnlyServer,
    ShardedKeyspace,
    ShardUnreachable,
    UnsupportedServer,
    error_code,
)
from app.adapters.metadata.mysql_fence import COUNT_OWN_ROWS, Fence, name_writer, read_fence
from app.adapters.metadata.mysql_peers import PeerView, read_peer_view
from app.core.callbacks import do_nothing
from app.core.errors import Unavailable, WrongDatabase
from app.core.limits import SQL_PROBE_SECONDS_MAX, SQL_TAKEOVER_SECONDS, SQL_USAGE_SLOTS
from app.core.sick_members import describe_symptom
from app.runtime.progress_timer import ProgressTimer

_GALERA_STATUS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_ready', 'wsrep_incoming_addresses', 'wsrep_cluster_size')"
)
_GROUP_STATUS: Final = (
    "SELECT count(*), sum(member_state = 'ONLINE'), "
    "sum(member_id = @@server_uuid AND member_state = 'ONLINE' AND member_role = 'PRIMARY') "
    "FROM performance_schema.replication_group_members"
)
_ACCESS_DENIED: Final = 1142


class _Candidate(NamedTuple):
    """A server that accepts writes. Only a member of Galera may not be the writer. `name`: its own name in the fence.
    `is_orphaned`: the fence's writer is not in the cluster. `is_doubtful`: see PeerView. `is_vtgate`: it is used
    only after all other servers have responded or failed, because they must be vtgates too."""

    server: MysqlAddress
    connection: Connection
    is_writer: bool = True
    name: str = ""
    fence: Fence = Fence()
    is_orphaned: bool = False
    is_doubtful: bool = False
    is_vtgate: bool = False

    @property
    def needs_no_delay(self) -> bool:
        return self.is_writer or (self.is_orphaned and not self.is_doubtful)


class _Unfinished(Unavailable):
    """The probe of a server has not ended yet."""


class _SlowServer(_Unfinished):
    """The server responds meanwhile."""


class _Probe:
    """A login to one server and its examination, which continue when a search no longer waits for them."""

    def __init__(self, run: Callable[[], _Candidate | Unavailable]) -> None:
        self._timer = ProgressTimer()
        self.greenlet = gevent.spawn(self._timed, run)

    @property
    def is_silent(self) -> bool:
        return self._timer.silent_seconds >= SQL_PROBE_SECONDS_MAX / 2

    def cancel(self) -> None:
        self.greenlet.kill()
        if isinstance(self.greenlet.value, _Candidate):
            drop_connection(self.greenlet.value.connection)

    def _timed(self, run: Callable[[], _Candidate | Unavailable]) -> _Candidate | Unavailable:
        with self._timer:
            return run()


class WriterLocator:
    """Opens connections to the writer of `address`. `connect_server` opens one to a single server.

    Logins are the expensive part of a search, so they last until there is a writer: a slow one continues, and the
    connections to the other members serve the next search too. `connect` is for one greenlet at a time.
    """

    def __init__(self, address: MysqlAddress, connect_server: Callable[[MysqlAddress], Connection]) -> None:
        self._servers = tuple(dict.fromkeys(address.servers))
        self._connect_server = connect_server
        self.fails_over = len(self._servers) > 1
        self._writer: MysqlAddress | None = None  # the last one that was found
        self._is_known = False  # whether it is still believed to be the writer
        self._has_other_kind = False  # whether a server that is no vtgate has ever responded
        self._probes: dict[MysqlAddress, list[_Probe]] = {server: [] for server in self._servers}
        self._kept: dict[MysqlAddress, Connection] = {}
        self._unusable: tuple[Fence, float] | None = None  # without a usable writer, and since when it is unchanged

    def connect(self, progress: Callable[[], object] = do_nothing) -> Connection:
        """A connection to the writer. `progress()` changes while the writer responds on other connections; a slow login
        then causes no search.

        Raises ReadOnlyServer while there is no writer, UnsupportedServer if a server's settings are the reason, and for
        a single server what `connect_server` raises.
        """
        found = self._connect_known(progress) or self._search()
        self._writer = found.server
        self._is_known = True
        self._unusable = None
        with _dropped_on_error(found.connection):
            self.close()
        return found.connection

    def confirm(self, connection: Connection) -> bool:
        """Whether a connection still leads to the writer. If not, it must be dropped, and `connect` searches again."""
        server = self._writer
        if server is None:
            return False
        is_writer = False
        with suppress(pymysql.MySQLError, OSError, Unavailable):  # the search reports the cause
            recheck_session(connection, server)
            if connection.replication is ReplicationKind.GALERA:
                is_writer = _is_galera_writer(connection)
            else:
                is_writer = self._examine(server, connection).is_writer
        if self._writer == server:
            self._is_known = is_writer
        return is_writer

    def close(self) -> None:
        """End what an unsuccessful search has left. The locator remains usable."""
        for probes in self._probes.values():
            while probes:
                probes.pop().cancel()
        while self._kept:
            drop_connection(self._kept.popitem()[1])

    def _connect_known(self, progress: Callable[[], object]) -> _Candidate | None:
        if self._writer is None or not self._is_known or not self.fails_over:
            return None
        (found,) = self._ask([self._writer], progress)
        if isinstance(found, _Candidate):
            if found.is_writer:
                return found
            self._keep(found)
        self._is_known = False
        return None

    def _search(self) -> _Candidate:
        """Ask all servers concurrently, so that one that does not respond delays no takeover."""
        outcomes = self._ask(self._servers)
        while not self.fails_over and isinstance(outcomes[0], _Unfinished):  # only its connection's timeouts apply
            outcomes = self._ask(self._servers)
        chosen = None
        try:
            chosen = self._choose(outcomes)
        finally:
            for one in outcomes:
                if not isinstance(one, _Candidate) or one is chosen:
                    continue
                if one.name:  # a member of Galera
                    self._keep(one)
                else:
                    drop_connection(one.connection)
        return chosen

    def _ask(
        self, servers: Sequence[MysqlAddress], progress: Callable[[], object] = do_nothing
    ) -> list[_Candidate | Unavailable]:
        """The outcomes, in the order of their arrival. Waits for SQL_PROBE_SECONDS_MAX, unless an outcome suffices."""
        for server in servers:
            self._start_probe(server)
        waiting = list(servers)
        outcomes: list[_Candidate | Unavailable] = []
        with suppress(TimeoutError), ProgressTimer(SQL_PROBE_SECONDS_MAX, progress=progress):
            while waiting and not any(map(_ends_search, outcomes)):
                gevent.wait([probe.greenlet for server in waiting for probe in self._probes[server]], count=1)
                for server in list(waiting):
                    if (outcome := self._take_outcome(server)) is not None:
                        outcomes.append(outcome)
                        waiting.remove(server)
        for server in waiting:
            is_silent = all(probe.is_silent for probe in self._probes[server])
            silent = _Unfinished(f"{server}: no response within {SQL_PROBE_SECONDS_MAX} s")
            outcomes.append(silent if is_silent else _SlowServer(f"{server}: it responds slowly"))
        return outcomes

    def _start_probe(self, server: MysqlAddress) -> None:
        """A silent probe may have lost its connection without notice, so it gets a second one beside it."""
        if isinstance(earlier := self._take_outcome(server), _Candidate):
            self._keep(earlier)  # what it has found may be out of date
        probes = self._probes[server]
        if all(probe.is_silent for probe in probes):
            if len(probes) > 1:
                probes.pop().cancel()
            probes.append(_Probe(partial(self._probe, server)))

    def _take_outcome(self, server: MysqlAddress) -> _Candidate | Unavailable | None:
        """That of a probe that has ended. Never waits."""
        probes = self._probes[server]
        ended = next((probe for probe in probes if probe.greenlet.ready()), None)
        if ended is None:
            return None
        probes.remove(ended)
        return cast("_Candidate | Unavailable", ended.greenlet.get())

    def _keep(self, candidate: _Candidate) -> None:
        if earlier := self._kept.get(candidate.server):
            drop_connection(earlier)
        self._kept[candidate.server] = candidate.connection

    def _choose(self, outcomes: Sequence[_Candidate | Unavailable]) -> _Candidate:
        candidates = [one for one in outcomes if isinstance(one, _Candidate)]
        failures = [one for one in outcomes if isinstance(one, Unavailable)]
        self._has_other_kind |= any(not candidate.is_vtgate for candidate in candidates)
        if self._has_other_kind and len(self._servers) > 1:
            failures += [_mixed_with_vtgate(candidate.server) for candidate in candidates if candidate.is_vtgate]
            candidates = [candidate for candidate in candidates if not candidate.is_vtgate]
        for failure in failures:
            if isinstance(failure, MachineExcluded):
                raise failure
        if not candidates:
            raise failures[0] if len(self._servers) == 1 else _no_writer(failures)
        best = max(candidates, key=lambda one: (one.is_writer, not one.is_doubtful, one.is_orphaned))
        if best.is_writer:
            return best
        if self._unusable is None or self._unusable[0] != best.fence:
            self._unusable = best.fence, monotonic()
        is_due = monotonic() - self._unusable[1] >= SQL_TAKEOVER_SECONDS
        is_due &= best.is_orphaned or not any(isinstance(failure, _SlowServer) for failure in failures)
        # A doubtful member is the last resort when the writer has left, and never replaces one that is present.
        if not (best.needs_no_delay or (is_due and (best.is_orphaned or not best.is_doubtful))):
            reasons = "; ".join(map(str, failures)) or "metadata_url does not list it"
            raise ReadOnlyServer(f"the database's writer {best.fence.writer} cannot be used: {reasons}")
        try:
            with _dropped_on_error(best.connection), ProgressTimer(SQL_PROBE_SECONDS_MAX):
                _take_over(best)
        except (pymysql.MySQLError, OSError) as error:
            raise ReadOnlyServer(f"the takeover failed: {connect_error(best.server, error)}") from error
        return best

    def _probe(self, server: MysqlAddress) -> _Candidate | Unavailable:
        if kept := self._kept.pop(server, None):
            with suppress(pymysql.MySQLError, OSError, Unavailable), _dropped_on_error(kept):  # a login finds the cause
                recheck_session(kept, server)
                return self._examine(server, kept)
        try:
            connection = self._connect_server(server)
            with _dropped_on_error(connection):
                return self._examine(server, connection)
        except (pymysql.MySQLError, OSError) as error:
            return connect_error(server, error)
        except Unavailable as error:
            return error

    def _examine(self, server: MysqlAddress, connection: Connection) -> _Candidate:
        if connection.is_vitess:
            return _Candidate(server, connection, is_vtgate=True)
        if connection.replication is ReplicationKind.GALERA:
            return _examine_galera(server, connection)
        if connection.replication is ReplicationKind.GROUP and len(self._servers) > 1:
            _require_group_primary(server, connection)
        elif server != self._servers[0]:  # the first may be a single server that is about to be converted
            raise UnsupportedServer(
                f"{server}: wsrep_on must be ON, or Group Replication must run: metadata_url lists several servers, "
                "and nothing else prevents writes to two of them"
            )
        return _Candidate(server, connection)


@contextmanager
def _dropped_on_error(connection: Connection) -> Iterator[None]:
    try:
        yield
    except BaseException:
        drop_connection(connection)
        raise


def _ends_search(outcome: _Candidate | Unavailable) -> bool:
    if isinstance(outcome, _Candidate):
        return outcome.needs_no_delay and not outcome.is_vtgate
    return isinstance(outcome, MachineExcluded)


def _mixed_with_vtgate(server: MysqlAddress) -> UnsupportedServer:
    return UnsupportedServer(f"{server}: it is a vtgate, but metadata_url also lists a database server; list one kind")


def lists_all_members(status: Mapping[str, str]) -> bool:
    """A Galera member's `wsrep_incoming_addresses` can lack another member that joined during its state transfer,
    until the membership changes again."""
    return len(status["wsrep_incoming_addresses"].split(",")) == int(status["wsrep_cluster_size"])


def _read_peers(connection: Connection) -> PeerView:
    """Raises MachineExcluded."""
    peers = read_peer_view(connection.cursor())
    for exclusion in peers.exclusions:
        if exclusion.machine and exclusion.machine == local_address(connection):
            symptom = describe_symptom(exclusion.symptom)
            raise MachineExcluded(f"this gateway is on the machine of the excluded member {exclusion.name}: {symptom}")
    return peers


def _is_galera_writer(connection: Connection) -> bool:
    """Needs no status variables, which are costly: a member without a majority refuses to read the fence."""
    _read_peers(connection)
    cursor = connection.cursor()
    cursor.execute(COUNT_OWN_ROWS)
    return bool(cursor.fetchall()[0][0] == SQL_USAGE_SLOTS)


def _examine_galera(server: MysqlAddress, connection: Connection) -> _Candidate:
    cursor = connection.cursor()
    cursor.execute("SELECT @@wsrep_node_incoming_address")
    name = str(cursor.fetchall()[0][0])
    peers = _read_peers(connection)
    try:
        fence = read_fence(cursor)  # before the members, which are then at least as new
    except pymysql.MySQLError as error:
        if error_code(error) not in NO_TABLES:
            raise
        fence = None
    cursor.execute(_GALERA_STATUS)
    status = {str(variable): str(value) for variable, value in cursor.fetchall()}
    if status["wsrep_ready"] != "ON":
        raise ReadOnlyServer(f"{server}: the member is not synced with a majority (wsrep_ready is OFF)")
    require_second_member(connection)
    members = status["wsrep_incoming_addresses"].split(",")
    if members.count(name) != 1 or name in ("", "AUTO"):
        raise UnsupportedServer(f"{server}: wsrep_node_incoming_address must be this member's own HOST:PORT")
    if fence is None:  # before the schema migration, and without the table no transaction can begin
        return _Candidate(server, connection)
    is_orphaned = not fence.writer or (fence.writer not in members and lists_all_members(status))
    return _Candidate(server, connection, fence.writer == name, name, fence, is_orphaned, peers.is_doubtful)


def _take_over(candidate: _Candidate) -> None:
    """Make the candidate the writer, unless another gateway has used the writer or moved it to a third member."""
    cursor = candidate.connection.cursor()
    cursor.execute("START TRANSACTION")
    fence = read_fence(cursor, " FOR UPDATE")
    if fence.writer != candidate.name:
        if fence.writer != candidate.fence.writer:
            raise ReadOnlyServer(f"the database's writer has just changed to {fence.writer}")
        if fence != candidate.fence and not candidate.is_orphaned:
            raise ReadOnlyServer(f"the database's writer {fence.writer} serves other gateways")
        name_writer(cursor, candidate.name)
    cursor.execute("COMMIT")


def _require_group_primary(server: MysqlAddress, connection: Connection) -> None:
    """A primary that is partitioned from its group stays writable for some time, and its commits hang."""
    cursor = connection.cursor()
    try:
        cursor.execute(_GROUP_STATUS)
    except pymysql.MySQLError as error:
        if error_code(error) != _ACCESS_DENIED:
            raise
        raise UnsupportedServer(
            f"{server}: the user needs SELECT on performance_schema.replication_group_members to find the primary"
        ) from error
    ((members, online, is_primary),) = cursor.fetchall()
    if not is_primary or 2 * online <= members:
        raise ReadOnlyServer(f"{server}: it is not the primary of a group with a majority of members online")


def _no_writer(failures: Sequence[Unavailable]) -> Unavailable:
    """Callers wait for a writer only after ReadOnlyServer, so any cause but a failover keeps its type."""
    for failure in failures:
        if type(failure) in (UnsupportedServer, WrongDatabase, ShardedKeyspace, ShardUnreachable):
            return failure
    return ReadOnlyServer(f"no database server accepts writes: {'; '.join(sorted(map(str, failures)))}")
