"""The store a model is held to: SQLite, or MariaDB where ZAPFS_MODEL_ON says so (tests/model/__main__.py sets it)."""

import os
from pathlib import Path

from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.store import SqliteStore, SqlStore
from migrations.run import migrate_sqlite
from tests.support import sql_server


def opened(directory: Path) -> SqlStore:
    """Empty and migrated."""
    if os.environ.get("ZAPFS_MODEL_ON") == "mariadb":
        sql_server.shared().wipe()
        return MysqlStore(sql_server.shared().url(), 4)
    path = directory / "zapfs.db"
    migrate_sqlite(path)
    return SqliteStore(path)


def count(store: SqlStore, table: str) -> int:
    """Rows of a table that no port exposes."""
    ((rows,),) = store._database.read(lambda db: db.execute(f"SELECT count(*) FROM {table}").fetchall())
    return rows
