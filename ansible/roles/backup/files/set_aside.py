"""Inspects or sets aside what a node has stored, before a restore. It runs with the Python of the installed release.

inspect   print the state of a server or gateway: blank, unused (no objects), used or unknown
tables    rename the tables of metadata_url, on every shard
files     rename the directories of the node, which must be stopped
"""

import os
import sqlite3
import sys
import time
from pathlib import Path
from typing import Final

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_dump import existing_tables, query
from app.adapters.standby.inspection import read_only
from app.backup.procedures.restore import unfinished_backup
from app.backup.procedures.stored_checkpoints import database_directory
from app.config.settings import Settings, resolve_settings
from app.core.errors import StoreError
from app.operations.node import data_dir
from app.operations.storage import stores
from app.runtime.new_directories import is_litter
from migrations.run import mysql_tables

_HAS_OBJECTS: Final = (
    "SELECT EXISTS (SELECT 1 FROM obj_version) OR EXISTS (SELECT 1 FROM upload) OR EXISTS (SELECT 1 FROM snapshot)"
)


def inspect(settings: Settings) -> str:
    """An interrupted restore counts as blank, because the next one resumes it."""
    if unfinished_backup(settings) or not any(map(_contents, _directories(settings))):
        return "blank"
    try:
        if settings.metadata_url:
            return _inspect_shards(settings)
        with read_only(data_dir.DataDir(database_directory(settings)).database) as database:
            return "used" if database.execute(_HAS_OBJECTS).fetchone()[0] else "unused"
    except (StoreError, data_dir.CannotStart, OSError, sqlite3.Error) as error:
        sys.stderr.write(f"the database cannot be read: {error}\n")
        return "unknown"


def _inspect_shards(settings: Settings) -> str:
    state = "unused"
    for address in _shard_addresses(settings):
        with mysql.cursor(address) as cursor:
            if not existing_tables(cursor) >= {"note", "write_position"}:
                state = "unknown"
            elif query(cursor, _HAS_OBJECTS)[0][0]:
                return "used"
    return state


def rename_tables(settings: Settings) -> str:
    """One statement renames all tables of a shard atomically."""
    prefix = time.strftime("set_aside_%Y%m%d%H%M%S_")
    report = ""
    for address in _shard_addresses(settings):
        with mysql.cursor(address) as cursor:
            if tables := existing_tables(cursor).intersection(mysql_tables()):
                cursor.execute("RENAME TABLE " + ", ".join(f"`{name}` TO `{prefix}{name}`" for name in tables))
                report = f"the previous tables have the prefix {prefix}"
    return report


def _shard_addresses(settings: Settings) -> list[MysqlAddress]:
    if not hasattr(stores, "shard_addresses"):  # release 0.4.0, which rejects a sharded keyspace
        return [stores.database_address(settings)]
    return stores.shard_addresses(settings)


def rename_files(settings: Settings) -> str:
    """The files stay on their file system. On a mount point, only lost+found is ignored by a restore."""
    name, lines = time.strftime("set-aside-%Y%m%d%H%M%S"), []
    for directory in filter(_contents, _directories(settings)):
        aside = directory / "lost+found" / name if directory.is_mount() else Path(f"{directory}.{name}")
        aside.mkdir(mode=0o700, parents=True)
        for path in set(directory.iterdir()) - {directory / "lost+found"}:
            path.rename(aside / path.name)
        if directory == settings.raft_dir.resolve() and not any(directory.iterdir()):
            directory.rmdir()  # the playbooks recognize an initialized manager by it
        lines.append(f"the previous files of {directory} are in {aside}")
    return "\n".join(lines)


def _directories(settings: Settings) -> list[Path]:
    raft = [settings.raft_dir] if Path(os.environ["ZAPFS_CONFIG"]).stem == "manager" else []
    return [Path(path).resolve() for path in (*settings.devices, *raft, settings.data_dir)]


def _contents(directory: Path) -> list[Path]:
    paths = directory.iterdir() if directory.exists() else ()
    return [path for path in paths if path.name != data_dir.LOCK and not is_litter(path.name)]


if __name__ == "__main__":
    step = {"inspect": inspect, "tables": rename_tables, "files": rename_files}[sys.argv[1]]
    sys.stdout.write(f"{step(resolve_settings({}, os.environ))}\n")
