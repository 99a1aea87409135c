"""The statements for the table `writer_fence`, which names the writer of Galera and counts the commits of each slot.

Gateways of release 0.6.0 and older confirm no commits, so the finalization of an upgrade shuts them out. It moves each
row up by SQL_USAGE_SLOTS, and leaves the highest possible counter behind, on which their transactions overflow. The
statements here ignore those retired rows, and so work both before and afterwards.

Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from pymysql.cursors import Cursor

from app.adapters.metadata.mysql_errors import FENCE_COLUMN
from app.core.limits import SQL_USAGE_SLOTS

_RETIRED: Final = 2**63 - 1
_IN_USE: Final = f"{FENCE_COLUMN} < {_RETIRED}"

FENCE: Final = (
    f"UPDATE writer_fence SET {FENCE_COLUMN} = IF(writer = @@wsrep_node_incoming_address, {FENCE_COLUMN} + 1, NULL) "
    f"WHERE slot IN (?, ?) AND {_IN_USE}"
)
"""The first statement of a transaction, for the `rows_of` its slot. The column is NOT NULL, so it fails on all members
but the writer."""
COUNT_OWN_ROWS: Final = f"SELECT count(*) FROM writer_fence WHERE writer = @@wsrep_node_incoming_address AND {_IN_USE}"
LAST_ROW: Final = "SELECT slot, writer FROM {} ORDER BY slot DESC LIMIT 1"
"""For the name of the table. That row is never a retired one."""


class Fence(NamedTuple):
    """The state of the table."""

    writer: str = ""  # that all rows name; "" if one is missing
    commits: int = 0  # grows with every transaction of any gateway


def rows_of(slot: int) -> tuple[int, int]:
    """Only one of the two is in use."""
    return slot, slot + SQL_USAGE_SLOTS


def select_counters(slots: Iterable[int], more_columns: str = "") -> str:
    """A query for each slot and its counter."""
    rows = ",".join(str(row) for slot in slots for row in rows_of(slot))
    columns = f"slot MOD {SQL_USAGE_SLOTS}, {FENCE_COLUMN}{more_columns}"
    return f"SELECT {columns} FROM writer_fence WHERE slot IN ({rows}) AND {_IN_USE}"


def read_fence(cursor: Cursor, locking: str = "") -> Fence:
    """Raises the driver's errors, as the other functions do."""
    columns = f"count(*), min(writer), max(writer), sum({FENCE_COLUMN})"
    cursor.execute(f"SELECT {columns} FROM writer_fence WHERE {_IN_USE}{locking}")
    ((rows, first, last, commits),) = cursor.fetchall()
    return Fence(str(first) if rows == SQL_USAGE_SLOTS and first == last else "", int(commits or 0))


def name_writer(cursor: Cursor, name: str) -> None:
    """In the transaction of a takeover, which conflicts with all others because it changes every row."""
    cursor.executemany(
        f"INSERT INTO writer_fence (slot, writer, {FENCE_COLUMN}) VALUES (%s, %s, %s) "
        "ON DUPLICATE KEY UPDATE writer = VALUES(writer)",
        [(slot, name, 0) for slot in range(SQL_USAGE_SLOTS)],
    )
    cursor.execute("UPDATE writer_fence SET writer = %s", (name,))


def shut_out_old_gateways(cursor: Cursor) -> None:
    """In one transaction on the writer. It can be repeated, and changes nothing on another member."""
    cursor.execute("START TRANSACTION")
    cursor.execute(f"{COUNT_OWN_ROWS} AND slot < {SQL_USAGE_SLOTS} FOR UPDATE")
    if cursor.fetchall()[0][0] == SQL_USAGE_SLOTS:
        cursor.execute(
            f"REPLACE INTO writer_fence (slot, writer, {FENCE_COLUMN}) "
            f"SELECT slot + {SQL_USAGE_SLOTS}, writer, {FENCE_COLUMN} FROM writer_fence WHERE slot < {SQL_USAGE_SLOTS}"
        )
        cursor.execute(f"UPDATE writer_fence SET {FENCE_COLUMN} = {_RETIRED} WHERE slot < {SQL_USAGE_SLOTS}")
    cursor.execute("COMMIT")


def is_finalized(last_slot: int) -> bool:
    """Whether old gateways are shut out, from the slot of LAST_ROW."""
    return last_slot >= SQL_USAGE_SLOTS
