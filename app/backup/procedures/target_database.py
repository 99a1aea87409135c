"""The database that a restore fills: that of `metadata_url`, or the SQLite database of a stopped node."""

import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from app.adapters.metadata.verified import MARK_QUERY
from app.adapters.standby.inspection import read_only
from app.backup.procedures.restore_source import RestoreRequest
from app.core.cluster.database import DatabaseMark, FoundDatabase
from app.core.errors import Conflict
from app.operations.database import database_recovery
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists, matching

if TYPE_CHECKING:
    from app.backup.procedures.sql_loading import SqlTarget


class TargetDatabase:
    """Methods raise StoreError, MigrationError, OSError and sqlite3.Error."""

    def __init__(self, settings: StorageOptions, request: RestoreRequest) -> None:
        self._request = request
        self._directory = DataDir(settings.data_dir)
        self._shared: SqlTarget | None = None
        if settings.metadata_url:
            from app.backup.procedures import sql_loading  # 11 MiB that SQLite does not need

            self._shared = sql_loading.SqlTarget(settings, request.declared_buckets)

    def require_unused(self) -> None:
        """Raises Conflict if the database has buckets or objects. Changes nothing."""
        if self._shared is not None:
            self._shared.require_unused()
        elif exists(path := self._directory.database) and (problem := _why_used(path, self._request.declared_buckets)):
            raise Conflict(f"{path} {problem}, so nothing was restored. To replace it, move {path.parent} elsewhere")

    def mark(self) -> FoundDatabase:
        """Its id and position, also during a restore; empty for a database without tables."""
        if self._shared is not None:
            rows = self._shared.query(MARK_QUERY)
        elif exists(self._directory.database):
            with read_only(self._directory.database) as db:
                rows = db.execute(MARK_QUERY).fetchall()
        else:
            rows = []
        database_id, position = rows[0] if rows else (None, None)
        return FoundDatabase(bytes(database_id or b"").decode(), int(position or 0))

    def has_partitions_of(self, expected: DatabaseMark) -> bool:
        """Whether no shard is empty, older or of another database. `mark` covers only partition 0."""
        return self._shared is None or self._shared.has_partitions_of(expected)

    def claim(self) -> None:
        """Keep running gateways from using the database until `install` has succeeded."""
        if self._shared is not None:
            self._shared.claim()

    def install(self, path: Path) -> None:
        """Put a finished SQLite file in force."""
        if self._shared is not None:
            with read_only(path) as source, self._shared.loaded(source, self._request.progress):
                return
        database = self._directory.database
        if matching(database.parent, f"{database.name}*"):
            self._request.say(f"the replaced database is in {database_recovery.set_aside(self._directory)}")
        database.parent.mkdir(mode=0o700, exist_ok=True)
        path.replace(database)
        sync_directory(database.parent)
        sync_directory(self._directory.root)


def _why_used(path: Path, expendable: Sequence[str]) -> str:
    try:
        with read_only(path) as db:
            has_objects = db.execute(
                "SELECT 1 FROM obj_version UNION ALL SELECT 1 FROM upload UNION ALL SELECT 1 FROM snapshot"
            ).fetchone()
            has_buckets = any(name not in expendable for (name,) in db.execute("SELECT name FROM bucket"))
    except sqlite3.Error as error:
        return f"cannot be read ({error})"
    return "has buckets or objects" if has_objects or has_buckets else ""
