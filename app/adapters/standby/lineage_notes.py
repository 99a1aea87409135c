"""SQL for the id, position and runs of the SQLite database of `zapfs server` (app/core/lineage.py)."""

import json
import sqlite3
from typing import Final

from app.core.errors import Corrupt
from app.core.lineage import Lineage

_ID: Final = "database"  # a cluster that takes over the database uses the same note
POSITION_NOTE: Final = "server/position"
_RUNS: Final = "server/runs"
_GET: Final = "SELECT document FROM note WHERE name = ?"


def read_lineage(db: sqlite3.Connection) -> Lineage:
    """Raises Corrupt and sqlite3.Error.

    A database of an earlier release has no position. The time of its last lease, which garbage collection renews every
    few seconds, orders its copies instead.
    """
    tables = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
    if not {"note", "lease"} <= tables:
        return Lineage()
    database_id, position, runs = (db.execute(_GET, (name,)).fetchone() for name in (_ID, POSITION_NOTE, _RUNS))
    try:
        if position is None and runs is None:
            ((last_ms,),) = db.execute("SELECT coalesce(max(expires_ms), 0) FROM lease").fetchall()
            return Lineage(database_id[0].decode() if database_id else "", int(last_ms))
        found = json.loads(runs[0])
        names = tuple((str(name), int(first)) for name, first in found["runs"])
        return Lineage(database_id[0].decode(), int(position[0]), names, int(found["floor"]), int(found["schema"]))
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise Corrupt(f"the notes with its id and position cannot be read: {error!r}") from error


def write_lineage(db: sqlite3.Connection, lineage: Lineage) -> None:
    """Store it, with the present schema version. The caller begins and commits the transaction."""
    runs = json.dumps({"runs": lineage.runs, "floor": lineage.floor, "schema": schema_version(db)})
    notes = {_ID: lineage.database_id, POSITION_NOTE: str(lineage.position), _RUNS: runs}
    db.executemany(
        "REPLACE INTO note (name, document) VALUES (?, ?)", [(n, text.encode()) for n, text in notes.items()]
    )


def schema_version(db: sqlite3.Connection) -> int:
    """SQLite increases it with every change of the schema, and with VACUUM."""
    return int(db.execute("PRAGMA schema_version").fetchone()[0])


def advance_position(db: sqlite3.Connection) -> int:
    """Count the open transaction; returns its position. Raises Corrupt and sqlite3.Error."""
    try:
        position = int(db.execute(_GET, (POSITION_NOTE,)).fetchone()[0]) + 1
    except (ValueError, TypeError) as error:
        raise Corrupt("the position of the database cannot be read") from error
    db.execute("UPDATE note SET document = ? WHERE name = ?", (b"%d" % position, POSITION_NOTE))
    return position
