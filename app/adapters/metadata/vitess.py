"""Recognizes Vitess, lists the shards of a keyspace, and keeps Vitess from merging reads.

Vitess enforces unique keys and commits atomically only within one shard. On a sharded keyspace, a connection must
therefore address one shard. vtgate routes statements from its cache, but needs its topology service to list the shards.
See docs/internals/sharding.md.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import gevent
import pymysql

from app.adapters.metadata.mysql_address import keyspace_target
from app.adapters.metadata.mysql_errors import (
    ShardedKeyspace,
    TopologyUnreachable,
    UnsupportedServer,
    error_text,
    is_routing_error,
)
from app.core.errors import Unavailable
from app.core.partitions import PARTITIONS, Shard, parse_shards, shard_of_range

SHOW_SHARDS: Final = "SHOW VITESS_SHARDS"
STORED_PARTITIONS: Final = "SELECT min(number), max(number) + 1 FROM partition_identity"
"""The range of partitions that a shard has. A Reshard divides these rows like all others."""
_TOPOLOGY_SECONDS_MAX: Final = 2  # for a list of the shards; less than SQL_PROBE_SECONDS_MAX, which includes it
_NO_TOPOLOGY: Final = "vtgate cannot list the shards, because the topology service of Vitess does not respond"
_SELECT: Final = re.compile(r"\A[\s(]*SELECT\b", re.IGNORECASE)


def without_consolidation(statement: str) -> str:
    """The statement with a directive that makes vttablet run it, if it is a SELECT.

    By default, a query gets the result of an identical one that is already running, which may have begun before an
    acknowledged write. No session variable turns that off. Vitess reads the directive of the first SELECT of a union.
    """
    return _SELECT.sub(r"\g<0> /*vt+ CONSOLIDATOR=disabled */", statement, count=1)


def greets_as_vitess(connection: Any) -> bool:
    """Whether the server's greeting names Vitess, as it does by default."""
    return "vitess" in str(connection.server_version).lower()


def is_vitess(connection: Any, server: Mapping[str, str]) -> bool:
    """Return whether the connection leads to Vitess.

    `server`: the session's variables. They come from the MySQL server behind vtgate, but the greeting does not.
    """
    if greets_as_vitess(connection):
        return True
    if str(connection.server_version).endswith(server["version"]):
        return False
    cursor = connection.cursor()  # an operator can change the version in the greeting, but not the comment
    cursor.execute("SELECT @@version_comment")
    return re.match(r"Version: \d.*Git revision", str(cursor.fetchall()[0][0])) is not None


def lift_time_limits(connection: Any) -> None:
    """Keep Vitess from ending this session's statements and transactions after 30 s. Raises the driver's errors."""
    connection.cursor().execute("SET workload = dba")


def shard_names(rows: Iterable[Any], keyspace: str) -> list[str]:
    """The serving shards of a keyspace, from the result of SHOW_SHARDS."""
    listed = [str(row[0]).partition("/") for row in rows]
    return [shard for name, _, shard in listed if name == keyspace]


@contextmanager
def asking_topology() -> Iterator[None]:
    """Surrounds SHOW_SHARDS, and raises its failure as TopologyUnreachable."""
    try:
        yield
    except pymysql.MySQLError as error:
        if is_routing_error(error):
            raise TopologyUnreachable(f"{_NO_TOPOLOGY} ({error_text(error)})") from error
        raise


def keyspace_shards(connection: Any, database: str) -> tuple[Shard, ...]:
    """The serving shards of a keyspace, in order. After an error, the connection must be dropped.

    Raises TopologyUnreachable, UnsupportedServer, Unavailable, and the driver's errors."""
    keyspace = database.removesuffix("@primary")
    if re.search(r"[@:/\[]", keyspace):  # a replica responds with stale data
        raise UnsupportedServer(
            f"the database must be a Vitess keyspace without a shard or tablet type, not {database}"
        )
    cursor = connection.cursor()
    with asking_topology(), gevent.Timeout(_TOPOLOGY_SECONDS_MAX, TopologyUnreachable(_NO_TOPOLOGY)):
        cursor.execute(SHOW_SHARDS)
    names = shard_names(cursor.fetchall(), keyspace)
    if not names:
        raise Unavailable(f"Vitess lists no shard of the keyspace {keyspace}; check its name and its primary tablet")
    try:
        return parse_shards(names)
    except ValueError as error:
        raise UnsupportedServer(f"the Vitess keyspace {keyspace} cannot be used: {error}") from None


def stored_shards(connection: Any, keyspace: str) -> tuple[Shard, ...]:
    """The shards according to their own rows, which needs no topology service. Raises the driver's errors.

    The result is empty unless every shard begins with the partition by which it was reached."""
    cursor = connection.cursor()
    shards = []
    partition = 0
    while partition < PARTITIONS:
        cursor.execute(f"USE `{keyspace_target(keyspace, partition)}`")
        cursor.execute(without_consolidation(STORED_PARTITIONS))
        ((first, end),) = cursor.fetchall()
        if first != partition:
            return ()
        shards.append(shard_of_range(first, end))
        partition = end
    return tuple(shards)


def require_unsharded(connection: Any, database: str) -> None:
    """For a connection that addresses no shard. Raises ShardedKeyspace, and as `keyspace_shards`."""
    try:
        shards = keyspace_shards(connection, database)
    except TopologyUnreachable as error:
        raise ShardedKeyspace(f"no shard of the Vitess keyspace {database} was addressed, and {error}") from error
    if len(shards) > 1:
        raise ShardedKeyspace(f"the Vitess keyspace {database} has {len(shards)} shards, and none was addressed")
