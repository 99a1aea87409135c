"""MySQL and MariaDB: address, connections, transactions, and the translation of SQLite's statements.

- Each change is a transaction of its own connection, retried while that is safe. If the connection is lost during
  COMMIT, the outcome is unknown and nothing is retried.
- Statements whose results are not read yet wait, and are sent with the next ones in one round trip.
- Only the primary is used: reads of a replica may be old.

Manual: docs/internals/metadata.md, sections "One set of statements" and "MySQL and MariaDB".
"""

import re
import select
import ssl
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache, lru_cache
from time import monotonic
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, TypeAlias, TypeVar
from urllib.parse import parse_qs, unquote, urlsplit
from zlib import crc32

import gevent
import gevent.socket as green
import gevent.ssl as green_ssl
import pymysql
from gevent import monkey
from gevent.event import Event
from gevent.lock import BoundedSemaphore
from pymysql.constants import CLIENT
from pymysql.converters import escape_string
from pymysql.cursors import Cursor

from app.adapters.metadata.database import SqlSession, Values
from app.adapters.metadata.mysql_results import run_statements
from app.adapters.metadata.store import SqlStore
from app.core.errors import Conflict, Corrupt, Full, OutcomeUnknown, Overloaded, StoreError, Unavailable, WrongDatabase
from app.core.limits import (
    BUCKET_TURN_SECONDS_MAX,
    BUCKETS_REMEMBERED_MAX,
    BUCKETS_REMEMBERED_SECONDS,
    CLOCK_DIFFERENCE_MS_MAX,
    MIB,
    SQL_ANSWER_SECONDS_MAX,
    SQL_CONNECT_SECONDS_MAX,
    SQL_IDLE_SECONDS_MAX,
    SQL_KEY_SLOTS,
    SQL_LOCK_SECONDS_MAX,
    SQL_MIGRATION_SECONDS_MAX,
    SQL_PACKET_BYTES_MIN,
    SQL_PIPELINE_CHARS_MAX,
    SQL_POOL_SECONDS_MAX,
    SQL_PRIMARY_SECONDS,
    SQL_READ_ONLY_RETRY_SECONDS,
    SQL_RETRY_SECONDS_MAX,
    SQL_STATEMENTS_MAX,
    SQL_SWITCHOVER_SECONDS_MAX,
    SQL_TRIES_MAX,
    SQL_USAGE_SLOTS,
)
from app.core.model import Bucket, BucketId

P = ParamSpec("P")
T = TypeVar("T")

PORT = 3306


# Error numbers of the servers and the driver.


# The server rolled back: row changed meanwhile, lock wait timeout, deadlock, Group Replication certification failed. It
# refused the statement: a migration changed the table since the transaction began.
_RETRYABLE: Final = frozenset({1020, 1205, 1213, 1412, 3101})
# 2000 to 2999 are the driver's own. 3169 and 4031: the session was killed, or idle for too long.
_LOST: Final = frozenset({1053, 1152, 1158, 1159, 1160, 1161, 1180, 1927, 2006, 2013, 2014, 2027, 2055, 3169, 4031})
_READ_ONLY_ERRORS: Final = frozenset(
    {
        1047,  # Galera: the node is not part of the primary component, or is not synchronized yet
        1290,  # read_only or super_read_only is on; COMMIT too is refused with it, and undone
        1792,  # the session's transactions are read-only, as its server gives them to new sessions
        1836,  # read-only mode (innodb_read_only, innodb_force_recovery, a replica of a cloud's database)
        1874,  # InnoDB is in read-only mode
        3032,  # offline_mode is on
        3100,  # Group Replication refused the commit before it happened: the member left the group
        3168,  # the server is not available yet, or any more
        3781,  # Group Replication: a new primary has not applied its backlog in time,
        3782,  # was stopped before it had,
        3783,  # or failed over it
    }
)
_NO_TABLES: Final = frozenset({1049, 1146})  # no such database, no such table
_FULL: Final = frozenset({28, 1021, 1114})
_CORRUPT: Final = frozenset({126, 127, 1034, 1194, 1195, 1712, 1877})


class UnsupportedServer(Unavailable):
    """The server's configuration does not suit a metadata store. The text names the variable to change."""


class ReadOnlyServer(UnsupportedServer):
    """The server accepts no writes: it is a replica, or a primary that is being replaced."""


def is_connection_lost(error: Exception) -> bool:
    """Whether the connection failed. Its last statement may have been executed."""
    return isinstance(error, OSError | pymysql.InterfaceError) or error_code(error) in _LOST


def is_read_only(error: Exception) -> bool:
    """Whether the server accepts no writes. The transaction was rolled back then, even if COMMIT got this answer."""
    return error_code(error) in _READ_ONLY_ERRORS


def is_retryable(error: Exception) -> bool:
    """Whether the transaction failed because of a concurrent one, and may be run again."""
    return error_code(error) in _RETRYABLE


def store_error(error: Exception) -> StoreError:
    """The store error for an error of the driver. Programming errors are raised again as they are."""
    number = error_code(error)
    if number in _NO_TABLES:
        return _no_tables(error)
    if number in _FULL:
        return Full(error_text(error))
    if number in _CORRUPT:
        return Corrupt(error_text(error))
    if isinstance(error, pymysql.IntegrityError):
        return Conflict(error_text(error))
    if number not in _READ_ONLY_ERRORS and isinstance(
        error, pymysql.ProgrammingError | pymysql.DataError | pymysql.NotSupportedError
    ):
        raise error
    return Unavailable(error_text(error))


def _no_tables(error: Exception) -> WrongDatabase:
    return WrongDatabase(
        f"the metadata database lacks its tables ({error_text(error)}). Restore the right database, and run "
        "`zapfs migrate` if it is from an earlier release"
    )


def error_code(error: Exception) -> int:
    """The number of a server's or driver's error, 0 when it has none."""
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0


def error_text(error: Exception) -> str:
    """The error's number and the first line of its message. The driver's messages never contain the password."""
    lines = str(error.args[1] if len(error.args) > 1 else error).strip().splitlines()
    return f"MySQL {error_code(error)}: {lines[0] if lines else type(error).__name__}"


@dataclass(frozen=True, slots=True)
class MysqlAddress:
    """A database and its user. Neither str() nor repr() shows the password.

    `ca`: a PEM file of certificates, one of which must have signed the server's. "" does not verify the server.
    """

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    database: str
    socket: str = ""
    ca: str = ""

    def __str__(self) -> str:
        server = self.socket or f"{self.host}:{self.port}"
        return f"{server}/{self.database}"


def parse_mysql_url(url: str) -> MysqlAddress:
    """Parse mysql://USER:PASSWORD@HOST:PORT/NAME[?socket=PATH][&ca=PATH], with user, password and name percent-encoded.

    Raises ValueError. Its text quotes nothing of the URL, which contains a password.
    """
    try:
        parts = urlsplit(url)
        port = parts.port or PORT
    except ValueError:
        raise ValueError("the database URL is not mysql://USER:PASSWORD@HOST:PORT/NAME") from None
    if parts.scheme != "mysql" or not parts.hostname or not parts.username or not parts.path.strip("/"):
        raise ValueError("the database URL is not mysql://USER:PASSWORD@HOST:PORT/NAME")
    parameters = {name: values[-1] for name, values in parse_qs(parts.query, keep_blank_values=True).items()}
    if not parameters.keys() <= {"socket", "ca"} or "" in parameters.values():
        raise ValueError("the database URL may have only the parameters socket and ca, each with a path")
    user, password, database = map(unquote, (parts.username, parts.password or "", parts.path.strip("/")))
    return MysqlAddress(parts.hostname, port, user, password, database, **parameters)


# Connections: opened, their session variables set, and the server's configuration checked.


Connection: TypeAlias = "pymysql.Connection[Cursor]"
ServerIdentity: TypeAlias = tuple[Any, ...]

_SESSION: Final = (
    "SET NAMES utf8mb4 COLLATE utf8mb4_bin;"
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;"
    "SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', time_zone = '+00:00', autocommit = 1, "
    f"innodb_lock_wait_timeout = {SQL_LOCK_SECONDS_MAX};"
    "SHOW SESSION VARIABLES WHERE Variable_name IN ('version', 'version_comment', 'innodb_flush_log_at_trx_commit', "
    "'log_bin', 'sync_binlog', 'binlog_format', 'wsrep_on', 'group_replication_single_primary_mode', 'sql_mode', "
    "'read_only', 'innodb_read_only', 'tx_read_only', 'transaction_read_only', 'offline_mode', 'time_zone', "
    "'max_allowed_packet', 'character_set_client', 'collation_connection', 'tx_isolation', 'transaction_isolation', "
    "'group_replication_consistency')"
)
_IDENTITY: Final = "SELECT @@hostname, @@port, @@server_id, @@datadir, @@read_only"
_OFF: Final = ("OFF", "0")
_READ_ONLY_VARIABLES: Final = ("read_only", "innodb_read_only", "tx_read_only", "transaction_read_only", "offline_mode")
_SESSION_VARIABLES: Final = {
    "sql_mode": "STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION",
    "time_zone": "+00:00",
    "character_set_client": "utf8mb4",
    "collation_connection": "utf8mb4_bin",
    "tx_isolation": "READ-COMMITTED",
    "transaction_isolation": "READ-COMMITTED",
}
# A primary that is cut off from its group would answer reads with old data. BEFORE makes it ask the group first.
_GROUP_CONSISTENCY: Final = {
    "EVENTUAL": "BEFORE",
    "BEFORE_ON_PRIMARY_FAILOVER": "BEFORE",
    "AFTER": "BEFORE_AND_AFTER",
}
_MARIADB_MIN: Final = (10, 6)  # the first with SKIP LOCKED
_MYSQL_MIN: Final = (8, 0)


def connect(address: MysqlAddress, answer_s: int = SQL_ANSWER_SECONDS_MAX) -> Connection:
    """Open a connection in autocommit mode and check the server's configuration. Blocks only the calling greenlet.

    With `address.ca` the connection uses TLS, and the server's certificate and name are verified. Without it, TCP
    connections use TLS if the server offers it, unverified: that protects against eavesdropping only.

    Raises Unavailable when the server does not answer or refuses the user, UnsupportedServer when it is too old or
    misconfigured, ReadOnlyServer when it accepts no writes.
    """
    try:
        sock = _open_socket(address)
        connection: Connection = pymysql.connect(
            host=address.host,
            user=address.user,
            password=address.password.encode(),  # text would be sent as Latin-1
            database=address.database,
            charset="utf8mb4",
            autocommit=None,
            client_flag=CLIENT.MULTI_STATEMENTS,
            read_timeout=answer_s,
            write_timeout=answer_s,
            defer_connect=True,
            ssl_disabled=True,
        )
        _encrypt(connection, address)
        connection.connect(sock)
    except (pymysql.MySQLError, OSError) as error:
        raise _connect_error(address, error) from error
    try:
        server = _set_session(connection)
        _check_server(server)
        if consistency := group_consistency(server):
            connection.cursor().execute(f"SET SESSION group_replication_consistency = '{consistency}'")
    except (pymysql.MySQLError, OSError) as error:
        drop_connection(connection)
        raise _connect_error(address, error) from error
    except UnsupportedServer as error:
        drop_connection(connection)
        raise type(error)(f"{address}: {error}") from error
    return connection


def server_identity(connection: Connection) -> ServerIdentity:
    """What identifies the server of a connection. Raises ReadOnlyServer, and Unavailable when it does not answer."""
    try:
        cursor = connection.cursor()
        cursor.execute(_IDENTITY)
        ((*identity, read_only),) = cursor.fetchall()
    except (pymysql.MySQLError, OSError) as error:
        raise Unavailable(error_text(error)) from error
    if str(read_only) not in _OFF:
        raise ReadOnlyServer("the server has become read-only (read_only is ON)")
    return tuple(identity)


def drop_connection(connection: Connection) -> None:
    """Close the socket without a QUIT. The server rolls back an open transaction."""
    connection._force_close()  # type: ignore[attr-defined] # missing in the stubs


@contextmanager
def cursor(address: MysqlAddress) -> Iterator[Cursor]:
    """A connection of its own for one task, such as a migration, with a long time limit. Raises StoreError."""
    connection = connect(address, SQL_MIGRATION_SECONDS_MAX)
    try:
        yield connection.cursor()
    except (pymysql.MySQLError, OSError) as error:
        raise store_error(error) from error
    finally:
        drop_connection(connection)


def _connect_error(address: MysqlAddress, error: Exception) -> Unavailable:
    """The store error for a failed connection attempt."""
    if error_code(error) in _NO_TABLES:
        return WrongDatabase(f"{address}: {error_text(error)}. Create the database, or restore it if it was lost")
    return (ReadOnlyServer if is_read_only(error) else Unavailable)(f"{address}: {error_text(error)}")


def _open_socket(address: MysqlAddress) -> Any:
    """A connected gevent socket, also in a process that gevent has not patched."""
    if address.socket:
        sock = green.socket(green.AF_UNIX, green.SOCK_STREAM)
        sock.settimeout(SQL_CONNECT_SECONDS_MAX)
        sock.connect(address.socket)
    else:
        sock = green.create_connection((address.host, address.port), timeout=SQL_CONNECT_SECONDS_MAX)
        sock.setsockopt(green.IPPROTO_TCP, green.TCP_NODELAY, 1)
        sock.setsockopt(green.SOL_SOCKET, green.SO_KEEPALIVE, 1)
    return sock


def _encrypt(connection: Connection, address: MysqlAddress) -> None:
    """Set up TLS with a shared context. The driver would load certificates for each connection, which takes 50 ms.

    `_secure` marks a Unix socket, which the driver recognizes only if it connected the socket itself. MySQL 8 may ask
    for the plain password, and the driver sends it only over a secure connection.
    """
    driver: Any = connection
    driver._secure = bool(address.socket)
    if address.ca or not address.socket:
        driver.ctx, driver.ssl, driver._ssl_required = _context(address.ca), True, bool(address.ca)


@cache
def _context(ca: str) -> ssl.SSLContext:
    """A TLS context for gevent sockets. Raises OSError when `ca` cannot be read."""
    context: ssl.SSLContext = green_ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca:
        context.load_verify_locations(ca)
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _set_session(connection: Connection) -> dict[str, str]:
    """Set the session variables; the values the server then has."""
    cursor = connection.cursor()
    cursor.execute(_SESSION)
    rows: list[tuple[Any, ...]] = []
    while True:
        rows += cursor.fetchall()
        if not cursor.nextset():
            return {str(name): str(value) for name, value in rows}


def group_consistency(server: Mapping[str, str]) -> str:
    """The value that group_replication_consistency must get; "" when it suffices, or the plugin is not loaded."""
    if "group_replication_single_primary_mode" not in server:
        return ""
    return _GROUP_CONSISTENCY.get(server.get("group_replication_consistency", ""), "")


def _check_server(server: dict[str, str]) -> None:
    """Raise UnsupportedServer for the first setting that could lose or corrupt acknowledged changes."""
    mariadb = "mariadb" in (server["version"] + server.get("version_comment", "")).lower()
    version = tuple(int(part) for part in server["version"].split("-")[0].split(".")[:2])
    if version < (_MARIADB_MIN if mariadb else _MYSQL_MIN):
        raise UnsupportedServer(f"the server is {server['version']}; MariaDB 10.6, MySQL 8.0 or newer is needed")
    if server["innodb_flush_log_at_trx_commit"] != "1":
        raise UnsupportedServer("innodb_flush_log_at_trx_commit must be 1, or a crash loses acknowledged changes")
    if server["log_bin"] == "ON" and server["sync_binlog"] != "1":
        raise UnsupportedServer("sync_binlog must be 1 while log_bin is ON, or a crash loses acknowledged changes")
    if server["log_bin"] == "ON" and server.get("binlog_format") == "STATEMENT":
        raise UnsupportedServer("binlog_format must be ROW or MIXED: transactions are READ COMMITTED")
    if server.get("wsrep_on") == "ON":
        raise UnsupportedServer("wsrep_on must be OFF: a cluster with several writers does not share row locks")
    if server.get("group_replication_single_primary_mode") in _OFF:
        raise UnsupportedServer(
            "group_replication_single_primary_mode must be ON: a group with several primaries does not share row locks"
        )
    for name in _READ_ONLY_VARIABLES:
        if server.get(name, "OFF") not in _OFF:
            raise ReadOnlyServer(f"{name} must be OFF: reads of a replica may be old")
    if int(server["max_allowed_packet"]) < SQL_PACKET_BYTES_MIN:
        raise UnsupportedServer(f"max_allowed_packet must be {SQL_PACKET_BYTES_MIN // MIB} MiB or more")
    for name, required in _SESSION_VARIABLES.items():
        if server.get(name, required) != required:
            raise UnsupportedServer(f"the session variable {name} is {server[name]} and cannot be set to {required}")


# The connections of one process.


_poll: Final[Callable[[], Any]] = monkey.get_original("select", "poll")  # used without a timeout, so it never blocks


class ConnectionPool:
    """At most `size` connections to the primary. The most recently used one is taken first.

    The address may lead to another server after a failover. It is therefore followed again every SQL_PRIMARY_SECONDS,
    and all connections to a former primary are dropped.
    """

    def __init__(self, connect: Callable[[], Connection], size: int) -> None:
        self._connect = connect
        self._free: list[tuple[Connection, float]] = []
        self._slots = BoundedSemaphore(size)
        self._primary: ServerIdentity | None = None
        self._to_primary: set[Connection] = set()  # free and in use
        self._checked_at = 0.0  # when a connection was last opened to find the primary
        self._reachable = True  # whether that succeeded
        self._answered_at = 0.0  # when a working connection was last returned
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
            answers = self._reachable and monotonic() - self._answered_at < SQL_POOL_SECONDS_MAX
            raise (Overloaded if answers else Unavailable)(
                f"no connection to the database was free within {SQL_POOL_SECONDS_MAX:g} s"
            )
        try:
            if self._free and monotonic() - self._checked_at > SQL_PRIMARY_SECONDS:
                self._check_primary()
            while self._free:
                connection, since = self._free.pop()
                if self._is_usable(connection, monotonic() - since):
                    return connection
                self._drop(connection)
            return self._open()
        except BaseException:
            self._slots.release()
            raise

    def give(self, connection: Connection, *, sound: bool) -> None:
        """Return a connection. It is dropped unless it is `sound` (no open transaction) and leads to the primary."""
        if sound and connection in self._to_primary:
            self._answered_at = monotonic()
            self._free.append((connection, monotonic()))
        else:
            self._drop(connection)
        self._slots.release()

    def forget_primary(self) -> None:
        """Use no present connection again, because the server accepts no writes any more."""
        self._primary = None
        self._to_primary.clear()
        self.close()

    def close(self) -> None:
        """Close the free connections."""
        while self._free:
            self._drop(self._free.pop()[0])

    def _check_primary(self) -> None:
        """Open a connection to see which server the address leads to now. It replaces the oldest free one."""
        self._checked_at = monotonic()
        try:
            connection = self._open()
        except UnsupportedServer:
            self.forget_primary()
            raise
        except Unavailable:  # too many connections, or no answer: the present connections may still work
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


# Translation of SQLite's statements, with values as literals.


_MARK: Final = "\0"  # encloses the name of a value; no statement contains it
_VALUE: Final = re.compile(f"{_MARK}(\\w+){_MARK}")
_ROWS: Final = re.compile(rf"\(([\w., ]+)\) > \(({_MARK}\w+{_MARK}(?:, {_MARK}\w+{_MARK})*)\)")
_NAMED: Final = re.compile(r":([a-z_]+)")
_KEY: Final = re.compile(r"\bkey\b")
_PRIMARY_INDEX: Final = re.compile(r"INDEXED BY (?:sqlite_autoindex_\w+_1|\w+_copy)\b")  # copies exist only in SQLite
_INDEX: Final = re.compile(r"INDEXED BY (\w+)")
_DO_NOTHING: Final = re.compile(r"(INSERT INTO \w+ \((\w+)\b.*) ON CONFLICT DO NOTHING")
_INCREMENT: Final = re.compile(r"ON CONFLICT \([\w, ]+\) DO UPDATE SET ((?:\w+ = \w+ \+ excluded\.\w+(?:, )?)+)$")
_EXCLUDED: Final = re.compile(r"excluded\.(\w+)")
_UPDATE: Final = re.compile(r"ON CONFLICT \(\w+\) DO UPDATE SET (.*) WHERE (.*)")


class StatementTemplate(NamedTuple):
    """A translated statement, split where its values belong: one piece more than values."""

    pieces: tuple[str, ...]
    values: tuple[str, ...]


def render_statement(statement: str, values: Values) -> str:
    """The statement for MySQL, with its values as literals."""
    pieces, names = translate_statement(statement)
    text = [pieces[0]]
    if isinstance(values, Mapping):
        for name, piece in zip(names, pieces[1:], strict=True):
            text += (literal(values[name]), piece)
    else:
        for name, piece in zip(names, pieces[1:], strict=True):
            text += (literal(values[int(name)]), piece)
    return "".join(text)


@lru_cache(maxsize=SQL_STATEMENTS_MAX)
def translate_statement(statement: str) -> StatementTemplate:
    """Translate a statement from SQLite's dialect to MySQL's. Cached: the source has a fixed number of statements.

    MySQL assigns the columns of an upsert one after another. So where an upsert has a condition, the column in the
    condition must be assigned last.
    """
    parts = statement.split("?")
    text = parts[0] + "".join(f"{_MARK}{at}{_MARK}{part}" for at, part in enumerate(parts[1:]))
    text = _NAMED.sub(rf"{_MARK}\1{_MARK}", text)
    text = _PRIMARY_INDEX.sub("FORCE INDEX (PRIMARY)", text)
    text = _INDEX.sub(r"FORCE INDEX (\1)", text)
    text = _DO_NOTHING.sub(r"\1 ON DUPLICATE KEY UPDATE \2 = \2", text)
    text = _INCREMENT.sub(lambda match: "ON DUPLICATE KEY UPDATE " + _EXCLUDED.sub(r"VALUES(\1)", match[1]), text)
    text = _UPDATE.sub(_update, text)
    text = _ROWS.sub(_range, text)
    pieces = _VALUE.split(text)
    return StatementTemplate(tuple(_KEY.sub("`key`", piece) for piece in pieces[::2]), tuple(pieces[1::2]))


def literal(value: Any) -> str:
    """A value as an SQL literal. Bytes are hexadecimal, so that neither quoting nor a character set matters."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        return f"'{escape_string(value)}'"
    if isinstance(value, int):
        return str(int(value))
    if value is None:
        return "NULL"
    raise TypeError(f"no column has values of type {type(value).__name__}")


def _update(match: re.Match[str]) -> str:
    assignments, condition = match[1].split(", "), match[2]
    columns = [assignment.partition(" = excluded.")[0] for assignment in assignments]
    changed = ", ".join(f"{column} = IF({condition}, VALUES({column}), {column})" for column in columns)
    return f"ON DUPLICATE KEY UPDATE {changed}"


def _range(match: re.Match[str]) -> str:
    """(a, b) > (x, y) as (a > x OR (a = x AND b > y)), for which MySQL uses an index."""
    columns, values = match[1].split(", "), match[2].split(", ")
    text = f"{columns[-1]} > {values[-1]}"
    for column, value in list(zip(columns, values, strict=True))[-2::-1]:
        text = f"({column} > {value} OR ({column} = {value} AND {text}))"
    return text


# Round trips: statements whose results are not read yet wait, and are sent with the next ones.


_LOCK_SLOT: Final = "INSERT INTO key_lock (shard, slot) VALUES (0, ?) ON CONFLICT DO NOTHING"


class PendingResult:
    """database.Result of a statement in a pipeline. Reading it sends the waiting statements."""

    __slots__ = ("_pipeline", "_rowcount", "_rows")

    def __init__(self, pipeline: "Pipeline") -> None:
        self._pipeline: Pipeline | None = pipeline
        self._rows: deque[Any] = deque()
        self._rowcount = -1

    @property
    def rowcount(self) -> int:
        """The number of rows changed."""
        self._send_if_pending()
        return self._rowcount

    def fetchone(self) -> Any:
        """The next row, or None."""
        self._send_if_pending()
        return self._rows.popleft() if self._rows else None

    def fetchall(self) -> list[Any]:
        """The remaining rows."""
        self._send_if_pending()
        rows = list(self._rows)
        self._rows.clear()
        return rows

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchall())

    def set_result(self, rows: Iterable[Any], rowcount: int) -> None:
        """Called by the pipeline when the result has arrived."""
        self._rows.extend(rows)
        self._rowcount = rowcount
        self._pipeline = None

    def _send_if_pending(self) -> None:
        if self._pipeline is not None:
            self._pipeline.send()


class Pipeline:
    """database.SqlSession on a connection: one transaction, or reads in autocommit mode."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.usage_slot = connection.thread_id() % SQL_USAGE_SLOTS  # type: ignore[no-untyped-call]
        self._texts: list[str] = []
        self._statements: list[str] = []  # as in the source, without values
        self._results: list[PendingResult] = []
        self._chars = 0
        self._in_transaction = False
        self._begun = False  # START TRANSACTION was sent, and no COMMIT or ROLLBACK has succeeded
        self.committing = False  # COMMIT was sent and not answered: its outcome is unknown

    def execute(self, statement: str, values: Values = (), /) -> PendingResult:
        """See SqlSession. The statement is sent when a result is read, or with the next that must be."""
        return self._add(render_statement(statement, values), statement)

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> None:
        """See SqlSession."""
        for row in rows:
            self._add(render_statement(statement, row), statement)

    def lock_keys(self, bucket_id: BucketId, *keys: bytes) -> None:
        """See SqlSession. Locks one of SQL_KEY_SLOTS rows for each key, by its hash, in ascending order.

        A key without versions has no row of its own to lock. Keys that share a slot only wait for each other.
        """
        for slot in sorted({crc32(key, crc32(bucket_id)) % SQL_KEY_SLOTS for key in keys}):
            self.execute(_LOCK_SLOT, (slot,))

    def begin(self) -> None:
        """Begin a transaction."""
        self._in_transaction = True
        self._add("START TRANSACTION")

    def commit(self) -> None:
        """Send the waiting statements and COMMIT. The transaction is durable on return."""
        if not self._begun and len(self._texts) == 1:
            return  # only START TRANSACTION is waiting
        self._add("COMMIT")
        self.committing = True
        self.send()
        self._begun = self.committing = False

    def rollback(self) -> None:
        """Discard the waiting statements, and roll back what was sent."""
        self._forget()
        if self._begun:
            self._add("ROLLBACK")
            self.send()
            self._begun = self.committing = False

    def send(self) -> None:
        """Send the waiting statements in one round trip. Raises the first error; later statements were not executed."""
        if not self._texts:
            return
        text, statements, results = ";".join(self._texts), self._statements, self._results
        self._forget()
        self._begun = self._in_transaction
        for result, outcome in zip(results, run_statements(self.connection, text, statements), strict=True):
            result.set_result(*outcome)

    def _forget(self) -> None:
        self._texts, self._statements, self._results, self._chars = [], [], [], 0

    def _add(self, text: str, statement: str = "") -> PendingResult:
        if self._texts and self._chars + len(text) > SQL_PIPELINE_CHARS_MAX:
            self.send()
        result = PendingResult(self)
        self._texts.append(text)
        self._statements.append(statement)
        self._results.append(result)
        self._chars += len(text)
        return result


# Transactions, retries, and the store.


class _RetryableError(Exception):
    """The transaction was rolled back, and may succeed when it is run again."""


class MysqlDatabase:
    """database.Database on MySQL or MariaDB."""

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool
        self._running = 0
        self._idle = Event()
        self._closing = False

    def change(self, operation: Callable[Concatenate[Pipeline, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change. OutcomeUnknown: the connection was lost during COMMIT."""

        def transaction(session: Pipeline) -> T:
            session.begin()
            result = operation(session, *args, **kwargs)
            session.commit()
            return result

        return self._run(transaction)

    change_aside = change  # other greenlets run during every round trip

    def read(self, query: Callable[Concatenate[Pipeline, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read."""
        return self._run(lambda session: query(session, *args, **kwargs))

    read_aside = read

    def shrink_step(self) -> int:
        """Does nothing: the server manages its own files."""
        return 0

    def close(self) -> None:
        """See Database.close."""
        self._closing = True
        while self._running:
            self._idle.clear()
            self._idle.wait()
        self._pool.close()

    def _run(self, work: Callable[[Pipeline], T]) -> T:
        if self._closing:
            raise Unavailable("the metadata store is closed")
        self._running += 1
        try:
            return self._run_with_retries(work)
        finally:
            self._running -= 1
            self._idle.set()

    def _run_with_retries(self, work: Callable[[Pipeline], T]) -> T:
        """Run `work` until it succeeds, within SQL_TRIES_MAX and SQL_RETRY_SECONDS_MAX. Waits for a new primary."""
        deadline, tries = monotonic() + SQL_RETRY_SECONDS_MAX, 0
        while True:
            try:
                return self._run_once(work)
            except _RetryableError as error:
                tries += 1
                if tries == SQL_TRIES_MAX or monotonic() > deadline:
                    raise Unavailable(f"the transaction failed {tries} times, at last with: {error}") from error
                pause_s = 0.001 * tries
            except ReadOnlyServer:
                if not self._pool.awaits_primary:
                    raise
                pause_s = SQL_READ_ONLY_RETRY_SECONDS
            gevent.sleep(pause_s)

    def _run_once(self, work: Callable[[Pipeline], T]) -> T:
        """Run `work` on a connection, which is dropped if a transaction stays open, as when the greenlet is killed."""
        connection = self._pool.take()
        session = Pipeline(connection)
        sound = False
        try:
            result = work(session)
            sound = True
        except (pymysql.MySQLError, OSError) as error:
            if is_read_only(error):
                self._pool.forget_primary()
            else:
                sound = not is_connection_lost(error) and _roll_back(session)
            raise _caller_error(error, session.committing) from error
        except Exception:
            sound = _roll_back(session)
            raise
        finally:
            self._pool.give(connection, sound=sound)
        return result


def _roll_back(session: Pipeline) -> bool:
    """Roll back. False when that fails: the server then rolls back when the connection is closed."""
    try:
        session.rollback()
    except (pymysql.MySQLError, OSError):
        return False
    return True


def _caller_error(error: Exception, committing: bool) -> Exception:
    """The error to raise. A COMMIT without an answer is not retried: it may have succeeded."""
    outcome = store_error(error)
    if is_connection_lost(error):
        if committing:
            return OutcomeUnknown(f"the outcome of the commit is unknown: {outcome}")
        return _RetryableError(outcome)
    return _RetryableError(outcome) if is_read_only(error) or is_retryable(error) else outcome


class MysqlStore(SqlStore):
    """The MetadataStore on a migrated MySQL or MariaDB database, for any number of gateways. Created after the fork."""

    def __init__(self, url: str, connections: int) -> None:
        """`url`: see `parse_mysql_url`. `connections`: at most so many at a time.

        Opens the first connection. Raises Unavailable, UnsupportedServer, ReadOnlyServer.
        """
        address = parse_mysql_url(url)
        pool = ConnectionPool(lambda: connect(address), connections)
        pool.give(pool.take(), sound=True)
        super().__init__(MysqlDatabase(pool), FreshBucketResolver())

    def lease_take(self, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        """See MetadataStore. The database's clock counts, so that a host whose clock is ahead takes no lease that
        another holds. Only times that no host can have, as in tests, are taken as they are."""
        clock_ms = self._database.read(_clock_ms)
        is_time = abs(now_ms - clock_ms) <= CLOCK_DIFFERENCE_MS_MAX
        return super().lease_take(name, holder, clock_ms if is_time else now_ms, ttl_ms)


def _clock_ms(db: SqlSession) -> int:
    """The server's time in UTC: its local time is ambiguous for an hour when summer ends."""
    text = "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000"
    return int(db.execute(text).fetchone()[0])


class _SharedRead:
    """A read of one bucket for several requests. `bucket`: None until it succeeds."""

    def __init__(self) -> None:
        self.ended = Event()
        self.bucket: Bucket | None = None


class FreshBucketResolver:
    """A BucketResolver that reads buckets from the database for each request, or for several at once.

    A marker that invalidates caches would have to be read from the database too, and the round trip costs ten times
    as much as the bucket's row. Requests that come while a bucket is being read share the next read of it: that begins
    after each of them, so it sees every change acknowledged before.
    """

    def __init__(self) -> None:
        self._buckets: dict[str, tuple[Bucket, float]] = {}
        self._running: dict[str, _SharedRead] = {}  # the latest read of each bucket that has begun
        self._next: dict[str, _SharedRead] = {}  # one that has not, and waits for that

    def get(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """See BucketResolver."""
        shared = self._next.get(name)
        if shared is not None:
            shared.ended.wait()
            return shared.bucket or self._read(name, read_bucket, _SharedRead())  # it failed: this one may not
        running = self._running.get(name)
        if running is None:
            return self._read(name, read_bucket, _SharedRead())
        shared = self._next[name] = _SharedRead()
        try:
            running.ended.wait(BUCKET_TURN_SECONDS_MAX)
        except BaseException:
            shared.ended.set()
            raise
        finally:
            del self._next[name]
        return self._read(name, read_bucket, shared)

    def _read(self, name: str, read_bucket: Callable[[str], Bucket], read: _SharedRead) -> Bucket:
        began = monotonic()
        self._running[name] = read
        try:
            bucket = read.bucket = read_bucket(name)
        except BaseException:
            self._buckets.pop(name, None)
            raise
        finally:
            if self._running.get(name) is read:
                del self._running[name]
            read.ended.set()
        if len(self._buckets) >= BUCKETS_REMEMBERED_MAX:
            self._buckets.clear()
        self._buckets[name] = bucket, began
        return bucket

    def get_cached(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """See BucketResolver."""
        bucket, since = self._buckets.get(name, (None, 0.0))
        if bucket is None or monotonic() - since > BUCKETS_REMEMBERED_SECONDS:
            return self.get(name, read_bucket)
        return bucket

    def invalidate(self) -> None:
        """See BucketResolver."""
        self._buckets.clear()
