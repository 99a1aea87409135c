"""Opens a connection to one MySQL or MariaDB server, and checks the server's configuration."""

import math
import ssl
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import cache
from typing import Any, Final, TypeAlias

import gevent.socket as green
import gevent.ssl as green_ssl
import pymysql
from pymysql.constants import CLIENT, ER

from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_errors import (
    NO_TABLES,
    ReadOnlyServer,
    ShardUnreachable,
    UnsupportedServer,
    error_code,
    error_text,
    is_read_only,
    is_routing_error,
)
from app.adapters.metadata.vitess import greets_as_vitess, is_vitess, require_unsharded, without_consolidation
from app.core.errors import Unavailable, WrongDatabase
from app.core.health.database_space import ALONE_TABLE, CLUSTER_PREFIX
from app.core.limits import (
    MARIADB_VERSION_MIN,
    MIB,
    SQL_ABANDONED_SECONDS,
    SQL_CONNECT_SECONDS_MAX,
    SQL_LOCK_SECONDS_MAX,
    SQL_PACKET_BYTES_MIN,
    SQL_RESPONSE_SECONDS_MAX,
)
from app.runtime import pem_files
from app.runtime.memory_file import load_key_and_certificate
from app.runtime.transfer_activity import report_activity


class ReplicationKind(Enum):
    """How a server takes part in a replicated database. GROUP: the plugin is loaded, but may be stopped."""

    NONE = auto()
    GALERA = auto()
    GROUP = auto()


class Connection(pymysql.Connection):
    """A connection to a server whose configuration was checked."""

    replication = ReplicationKind.NONE
    is_mariadb = False
    is_vitess = False
    keyspace = ""  # if it addresses partitions in Vitess
    partition: int | None = None  # the one that it addresses now, if that is known
    checked_variables: tuple[str, ...] = ()  # those that this server has
    checked_values: object = None  # see `recheck_session`
    member_name = ""  # in Galera
    cluster_name = ""
    is_supervised = False  # by `zapfs database serve` of release 0.7.0 or later, so its commits are confirmed
    supported_s = -math.inf  # see `require_second_member`

    def query(self, sql: str | bytes, unbuffered: bool = False) -> Any:
        """Every cursor sends its statements through this, also a streaming one. Only bulk inserts are bytes."""
        if self.is_vitess and isinstance(sql, str):
            sql = without_consolidation(sql)
        return super().query(sql, unbuffered)

    def _read_packet(self, *kind: Any) -> Any:
        """Every response to a login or a cursor passes through this."""
        packet = super()._read_packet(*kind)  # type: ignore[no-untyped-call]
        report_activity()
        return packet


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
    "'group_replication_consistency', 'wsrep_provider_options', 'wsrep_osu_method', 'wsrep_cluster_name', "
    "'wsrep_node_incoming_address')"
)
COUNT_ALONE: Final = f"SELECT count(*) FROM {ALONE_TABLE}"
_IDENTITY: Final = "SELECT @@hostname, @@port, @@server_id, @@datadir, @@read_only"
_RESET_CONNECTION: Final = 0x1F  # a command of the protocol, which the driver does not offer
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
# A primary that is cut off from its group would serve reads with old data. BEFORE makes it ask the group first.
_GROUP_CONSISTENCY: Final = {
    "EVENTUAL": "BEFORE",
    "BEFORE_ON_PRIMARY_FAILOVER": "BEFORE",
    "AFTER": "BEFORE_AND_AFTER",
}
# A member that is partitioned from its cluster would respond with old data. With these it asks the cluster first.
_GALERA_SESSION: Final = "SET SESSION wsrep_sync_wait = 1, wsrep_dirty_reads = OFF, wsrep_trx_fragment_size = 0"
_GALERA_OPTIONS: Final = {
    "pc.recovery": "members can restart after a power failure without the member that has the latest writes",
    "pc.ignore_sb": "both sides of a network partition accept writes",
    "pc.ignore_quorum": "a minority of the members accepts writes",
}
_MYSQL_MIN: Final = (8, 0)


def connect_server(address: MysqlAddress, response_s: int = SQL_RESPONSE_SECONDS_MAX) -> Connection:
    """Connect to the first server in autocommit mode and check its configuration. Blocks only the calling greenlet.

    With `address.ca` or `address.authority` the connection uses TLS, and the server is verified. Otherwise, TCP
    connections use TLS if the server offers it, unverified: that protects against eavesdropping only.

    Raises Unavailable when the server does not respond or refuses the user, UnsupportedServer when it is too old or
    misconfigured, ReadOnlyServer when it accepts no writes.
    """
    connection = open_connection(address, response_s)
    try:
        prepare_session(connection, address)
    except BaseException as error:
        drop_connection(connection)
        if isinstance(error, pymysql.MySQLError | OSError):
            raise connect_error(address, error) from error
        if isinstance(error, UnsupportedServer):
            raise type(error)(f"{address}: {error}") from error
        raise
    return connection


def open_connection(address: MysqlAddress, response_s: int) -> Connection:
    """As `connect_server`, without any statement."""
    try:
        connection = Connection(
            host=address.host,
            user=address.user,
            password=address.password.encode(),  # text would be sent as Latin-1
            database=address.target,
            charset="utf8mb4",
            autocommit=None,
            client_flag=CLIENT.MULTI_STATEMENTS,
            read_timeout=response_s,
            write_timeout=response_s,
            defer_connect=True,
            ssl_disabled=True,
        )
        _encrypt(connection, address)
        connection.connect(_open_socket(address))
    except (pymysql.MySQLError, OSError, pem_files.PemError) as error:
        raise connect_error(address, error) from error
    return connection


def prepare_session(connection: Connection, address: MysqlAddress) -> None:
    """Set the session's variables, and check the server's configuration. It may be repeated.

    Raises MySQLError, OSError, UnsupportedServer, ReadOnlyServer."""
    if not address.shard and greets_as_vitess(connection):
        require_unsharded(connection, address.database)  # first, because the statements below go to any shard
    try:
        server = _set_session(connection)
        connection.is_vitess = is_vitess(connection, server)
    except pymysql.MySQLError as error:
        if not address.shard and is_routing_error(error):  # vtgate with another greeting, and a shard is down
            with suppress(pymysql.MySQLError):  # it is not Vitess, and the first error is raised
                require_unsharded(connection, address.database)
        raise
    if connection.is_vitess:
        if address.shard:
            connection.keyspace = address.keyspace
            _prepare_for_partitions(connection)
        else:
            if not greets_as_vitess(connection):
                require_unsharded(connection, address.database)
            # This connection only inspects the keyspace. vtgate skips a SET that seems to change nothing, and may
            # get that result from the identical query of another session.
            server = {name: value for name, value in server.items() if name not in _SESSION_VARIABLES}
        server.pop("collation_connection", None)  # that of a pooled connection; the columns have their own collations
    _check_server(server)
    connection.checked_variables = tuple(server)
    connection.is_mariadb = _is_mariadb(server)
    if server.get("wsrep_on") == "ON":
        connection.replication = ReplicationKind.GALERA
        connection.member_name = server.get("wsrep_node_incoming_address", "")
        connection.cluster_name = server.get("wsrep_cluster_name", "")
        connection.is_supervised = connection.cluster_name.startswith(CLUSTER_PREFIX) and _has_alone_table(connection)
        connection.cursor().execute(_GALERA_SESSION)
    elif "group_replication_single_primary_mode" in server:
        connection.replication = ReplicationKind.GROUP
        if consistency := group_consistency(server):
            connection.cursor().execute(f"SET SESSION group_replication_consistency = '{consistency}'")


def _has_alone_table(connection: Connection) -> bool:
    """A supervisor of an earlier release grants no access to it. The query also works without a majority."""
    try:
        connection.cursor().execute(f"SET STATEMENT wsrep_sync_wait = 0, wsrep_dirty_reads = ON FOR {COUNT_ALONE}")
    except pymysql.MySQLError as error:
        if error_code(error) not in (*NO_TABLES, ER.TABLEACCESS_DENIED_ERROR):
            raise
        return False
    return True


def _prepare_for_partitions(connection: Any) -> None:
    """Make a session safe across cut-overs and failovers, once its variables are set. Raises the driver's errors.

    - Without the single mode, a transaction that is open during a cut-over continues on the new shard.
    - A cached plan has the partition of the session that made it, and sends a buffered statement to a wrong shard.
    - Setting variables ties the session to a tablet, from which it would read after a failover. The reset ends that,
      and vtgate keeps the variables.
    """
    connection.cursor().execute("SET transaction_mode = 'single', skip_query_plan_cache = 1")
    connection._execute_command(_RESET_CONNECTION, b"")
    connection._read_ok_packet()


def recheck_session(connection: Connection, address: MysqlAddress) -> None:
    """As `prepare_session`, which a Galera member repeats only after a change of its variables: SHOW VARIABLES costs
    twenty times as much as reading them by name."""
    values = None
    if connection.replication is ReplicationKind.GALERA:
        cursor = connection.cursor()
        cursor.execute(f"SELECT CONCAT_WS('|', {', '.join(f'@@{name}' for name in connection.checked_variables)})")
        values = cursor.fetchall()
        if values == connection.checked_values:
            return
    prepare_session(connection, address)
    connection.checked_values = values


def limit_idle_transactions(connection: Connection) -> None:
    """Have the server roll back the transaction of a gateway that has lost power or its network. Its row locks would
    otherwise block other gateways until TCP keepalive notices, after hours. MySQL has only a limit for all idle
    connections, which it logs, so only a replicated MySQL gets one. Raises Unavailable, and drops the connection."""
    if not connection.is_mariadb and connection.replication is ReplicationKind.NONE:
        return
    variable = "idle_transaction_timeout" if connection.is_mariadb else "wait_timeout"
    try:
        connection.cursor().execute(f"SET SESSION {variable} = {SQL_ABANDONED_SECONDS}")
    except (pymysql.MySQLError, OSError) as error:
        drop_connection(connection)
        raise Unavailable(error_text(error)) from error


def server_identity(connection: Connection) -> ServerIdentity:
    """What identifies the server of a connection. Raises ReadOnlyServer, and Unavailable when it does not respond."""
    try:
        cursor = connection.cursor()
        cursor.execute(_IDENTITY)
        ((*identity, read_only),) = cursor.fetchall()
    except (pymysql.MySQLError, OSError) as error:
        raise Unavailable(error_text(error)) from error
    if str(read_only) not in _OFF:
        raise ReadOnlyServer("the server has become read-only (read_only is ON)")
    return tuple(identity)


def local_address(connection: Connection) -> str:
    """The IP address of this end of a connection; "" for a Unix socket."""
    name = connection._sock.getsockname()  # type: ignore[attr-defined]
    return str(name[0]) if isinstance(name, tuple) else ""


def drop_connection(connection: Connection) -> None:
    """Close the socket without a QUIT. The server rolls back an open transaction."""
    connection._force_close()  # type: ignore[attr-defined] # missing in the stubs


def interrupt_connection(connection: Connection) -> None:
    """Make the greenlet that waits for this connection see that it is lost. That greenlet then drops it."""
    sock = connection._sock  # type: ignore[attr-defined]
    if sock is not None:  # by a second descriptor, because a TLS socket's own shutdown() breaks a concurrent read
        # The socket is disconnected already, or else the waiting greenlet ends at its own timeout.
        with suppress(OSError), green.fromfd(sock.fileno(), sock.family, sock.type) as duplicate:
            duplicate.shutdown(green.SHUT_RDWR)


def connect_error(address: MysqlAddress, error: Exception) -> Unavailable:
    """The store error for a failed connection attempt."""
    if error_code(error) in NO_TABLES:
        cause = f"metadata_url: {error_text(error)}"  # without the address, because /ready shows this message
        return WrongDatabase(f"{cause}. Create the database, or restore it if it was lost")
    if address.shard and is_routing_error(error):
        return ShardUnreachable(f"{address}: {error_text(error)}")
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
    verifies = bool(address.ca or address.authority)
    if verifies or not address.socket:
        driver.ctx = _context(address.ca, address.authority, address.identity)
        driver.ssl = True
        driver._ssl_required = verifies


@cache
def _context(ca: str, authority: str, identity: str) -> ssl.SSLContext:
    """A TLS context for gevent sockets. Raises OSError, and PemError when `ca` cannot be used."""
    context: ssl.SSLContext = green_ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if authority:
        context.check_hostname = False
        context.load_verify_locations(cadata=authority)
    elif ca:
        pem_files.trust(context, pem_files.read_file(ca, pem_files.parse_authorities))
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if identity:
        load_key_and_certificate(context, identity.encode())
    return context


def _set_session(connection: Connection) -> dict[str, str]:
    """Set the session variables; the values the server then has."""
    cursor = connection.cursor()
    cursor.execute(_SESSION)
    rows: list[tuple[Any, ...]] = []
    while True:
        rows += cursor.fetchall()
        if not cursor.nextset():
            return {str(name).lower(): str(value) for name, value in rows}


def group_consistency(server: Mapping[str, str]) -> str:
    """The value that group_replication_consistency must get; "" when it suffices, or the plugin is not loaded."""
    if "group_replication_single_primary_mode" not in server:
        return ""
    return _GROUP_CONSISTENCY.get(server.get("group_replication_consistency", ""), "")


def _is_mariadb(server: Mapping[str, str]) -> bool:
    return "mariadb" in (server["version"] + server.get("version_comment", "")).lower()


def _check_galera(server: Mapping[str, str]) -> None:
    pairs = (option.partition("=") for option in server.get("wsrep_provider_options", "").split(";"))
    options = {name.strip(): value.strip().lower() for name, _, value in pairs}
    for name, risk in _GALERA_OPTIONS.items():
        if options.get(name) not in ("false", "no", "off", "0"):
            raise UnsupportedServer(f"{name} must be false in wsrep_provider_options, or {risk}")
    if server.get("wsrep_osu_method", "TOI") != "TOI":
        raise UnsupportedServer("wsrep_OSU_method must be TOI, or a schema migration reaches only one member")


def _check_server(server: dict[str, str]) -> None:
    """Raise UnsupportedServer for the first setting that could lose or corrupt acknowledged changes."""
    version = tuple(int(part) for part in server["version"].split("-")[0].split(".")[:2])
    if version < (MARIADB_VERSION_MIN if _is_mariadb(server) else _MYSQL_MIN):
        raise UnsupportedServer(f"the server is {server['version']}; MariaDB 10.6, MySQL 8.0 or newer is required")
    if server["innodb_flush_log_at_trx_commit"] != "1":
        raise UnsupportedServer("innodb_flush_log_at_trx_commit must be 1, or a crash loses acknowledged changes")
    if server["log_bin"] == "ON" and server["sync_binlog"] != "1":
        raise UnsupportedServer("sync_binlog must be 1 while log_bin is ON, or a crash loses acknowledged changes")
    if server["log_bin"] == "ON" and server.get("binlog_format") == "STATEMENT":
        raise UnsupportedServer("binlog_format must be ROW or MIXED: transactions are READ COMMITTED")
    if server.get("wsrep_on") == "ON":
        _check_galera(server)
    if server.get("group_replication_single_primary_mode") in _OFF:
        raise UnsupportedServer(
            "group_replication_single_primary_mode must be ON: a group with several primaries does not share row locks"
        )
    for name in _READ_ONLY_VARIABLES:
        if server.get(name, "OFF") not in _OFF:
            raise ReadOnlyServer(f"{name} must be OFF: reads from a replica may be stale")
    if int(server["max_allowed_packet"]) < SQL_PACKET_BYTES_MIN:
        raise UnsupportedServer(f"max_allowed_packet must be {SQL_PACKET_BYTES_MIN // MIB} MiB or more")
    for name, required in _SESSION_VARIABLES.items():
        if server.get(name, required) != required:
            raise UnsupportedServer(f"the session variable {name} is {server[name]} and cannot be set to {required}")
