"""The errors of MySQL, MariaDB and the driver, and the store errors that they become."""

import re
from typing import Final

import pymysql

from app.core.errors import Conflict, Corrupt, Full, StoreError, Unavailable, WrongDatabase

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
        3796,  # Group Replication cannot give the session's consistency: the member is not online,
        3797,  # or could not reach its group before the transaction began
    }
)
FENCE_COLUMN: Final = "fenced_changes"  # gets NULL on a member of Galera that is not the writer
_NULL_REFUSED: Final = 1048
NO_TABLES: Final = frozenset({1049, 1146})  # no such database, no such table
_ROUTING: Final = frozenset({1105, 1203, 1317})  # 1203: the tablet has too many transactions
_VITESS_LIMITS: Final = re.compile("row count exceeded|message larger than", re.IGNORECASE)
_VITESS_DETAILS: Final = re.compile(r" \(CallerID|: Sql:")  # then it quotes the statement, with the data of objects
_FULL: Final = frozenset({28, 1021, 1114})
_CORRUPT: Final = frozenset({126, 127, 1034, 1194, 1195, 1712, 1877})


class UnsupportedServer(Unavailable):
    """The server's configuration does not suit a metadata store. The text names the variable to change."""


class ReadOnlyServer(UnsupportedServer):
    """The server accepts no writes: it is a replica, or a primary that is being replaced."""


class ShardedKeyspace(UnsupportedServer):
    """The keyspace has or may have several shards, and the connection addresses none of them."""


class ShardUnreachable(Unavailable):
    """Vitess did not run a statement, because a primary or the whole shard is being replaced. Nothing was committed."""


class TopologyUnreachable(ShardUnreachable):
    """vtgate cannot list the shards, because its topology service does not respond. It still routes statements."""


class MachineExcluded(UnsupportedServer):
    """The gateway runs on the machine of an excluded member. Its slow transactions would block those of the others."""


def is_connection_lost(error: Exception) -> bool:
    """Whether the connection failed. Its last statement may have been executed."""
    return isinstance(error, OSError | pymysql.InterfaceError) or error_code(error) in _LOST


def is_read_only(error: Exception) -> bool:
    """Whether the server accepts no writes. The transaction was rolled back then, even if COMMIT got this response."""
    number = error_code(error)
    return number in _READ_ONLY_ERRORS or (number == _NULL_REFUSED and f"'{FENCE_COLUMN}'" in error_text(error))


def is_routing_error(error: Exception) -> bool:
    """Whether an error from Vitess means that a tablet or transaction is gone, so that a retry may succeed."""
    return error_code(error) in _ROUTING and not _VITESS_LIMITS.search(error_text(error))


def is_retryable(error: Exception) -> bool:
    """Whether the transaction failed because of a concurrent one, and may be run again."""
    return error_code(error) in _RETRYABLE


def store_error(error: Exception) -> StoreError:
    """The store error for an error of the driver. Programming errors are raised again as they are."""
    number = error_code(error)
    if number in NO_TABLES:
        return _no_tables(error)
    if number in _FULL:
        return Full(error_text(error))
    if number in _CORRUPT:
        return Corrupt(error_text(error))
    if is_read_only(error):
        return Unavailable(error_text(error))
    if isinstance(error, pymysql.IntegrityError):
        return Conflict(error_text(error))
    if isinstance(error, pymysql.ProgrammingError | pymysql.DataError | pymysql.NotSupportedError):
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
    message = _VITESS_DETAILS.split(lines[0])[0] if lines else type(error).__name__
    return f"MySQL {error_code(error)}: {message}"
