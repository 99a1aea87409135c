"""Recognizes Vitess, lists the shards of a keyspace, and keeps Vitess from merging reads.

Vitess enforces unique keys and commits atomically only within one shard. On a sharded keyspace, a connection must
therefore address one shard. See docs/internals/sharding.md.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from app.adapters.metadata.mysql_errors import ShardedKeyspace, UnsupportedServer
from app.core.errors import Unavailable
from app.core.partitions import Shard, parse_shards

SHOW_SHARDS: Final = "SHOW VITESS_SHARDS"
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


def keyspace_shards(connection: Any, database: str) -> tuple[Shard, ...]:
    """The serving shards of a keyspace, in order. Raises UnsupportedServer, Unavailable, and the driver's errors."""
    keyspace = database.removesuffix("@primary")
    if re.search(r"[@:/\[]", keyspace):  # a replica responds with stale data
        raise UnsupportedServer(
            f"the database must be a Vitess keyspace without a shard or tablet type, not {database}"
        )
    cursor = connection.cursor()
    cursor.execute(SHOW_SHARDS)
    names = shard_names(cursor.fetchall(), keyspace)
    if not names:
        raise Unavailable(f"Vitess lists no shard of the keyspace {keyspace}; check its name and its primary tablet")
    try:
        return parse_shards(names)
    except ValueError as error:
        raise UnsupportedServer(f"the Vitess keyspace {keyspace} cannot be used: {error}") from None


def require_unsharded(connection: Any, database: str) -> None:
    """For a connection that addresses no shard. Raises ShardedKeyspace, and as `keyspace_shards`."""
    if len(shards := keyspace_shards(connection, database)) > 1:
        raise ShardedKeyspace(f"the Vitess keyspace {database} has {len(shards)} shards, and none was addressed")
