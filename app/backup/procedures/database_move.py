"""Moves the SQLite database of a stopped server or gateway to MySQL or MariaDB. Object data is not touched."""

from dataclasses import replace

from app.adapters.standby.inspection import read_only
from app.backup.procedures.sql_loading import SqlTarget
from app.backup.rules.manifests import DatabaseSummary
from app.backup.rules.progress import Progress
from app.backup.stores.snapshot import DatabaseRows
from app.operations.database import gateway_database
from app.operations.database.database_check import check_server
from app.operations.node import data_dir, server_places
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.options import NodeOptions
from app.operations.storage import stores
from app.runtime.durable_files import write_durably
from app.runtime.presence import exists
from migrations.run import load_migrations


def move_database(settings: NodeOptions, progress: Progress) -> DatabaseSummary:
    """Load the database of `data_dir` into that of `metadata_url`. The file stays, but no node starts on it again.
    Raises CannotStart, MigrationError, StoreError, OSError, sqlite3.Error."""
    directory, target = DataDir(settings.data_dir), SqlTarget(settings)
    with data_dir.inspect_data_dir(directory.root) as is_stopped:
        if not is_stopped:
            raise CannotStart(f"{directory.root} is in use: stop its server or gateway first")
        if not exists(directory.database):
            raise CannotStart(f"{directory.root} has no SQLite database: specify the server's --data-dir")
        if exists(directory.database_moved) and not target.is_loading():
            data_dir.require_unmoved_database(directory.root)
        target.require_unused()
        progress.begin("checking the database")
        _require_current(replace(settings, metadata_url=""))
        with read_only(directory.database) as db:
            if db.execute("SELECT max(number) FROM schema_migration").fetchone()[0] != len(load_migrations("sqlite")):
                raise CannotStart(
                    f"{directory.database} is of another release: run `zapfs migrate` without metadata_url"
                )
            summary = DatabaseRows(db).verify()
            with target.loaded(db, progress):
                write_durably(directory.database_moved, f"{stores.database_address(settings)}\n".encode())
    return summary


def _require_current(settings: NodeOptions) -> None:
    """An outdated or damaged copy must not become the database."""
    if data_dir.read_owner(settings.data_dir):
        problem = gateway_database.refusal_reason(settings)
    elif (survey := server_places.survey_places(settings)).primary.resolve() != settings.data_dir.resolve():
        problem = f"the database has been in {survey.primary} since a failover; start and stop the server once"
    else:
        checks = check_server(settings, survey, is_running=False)
        problem = next((f"{path} {found}; see `zapfs database status`" for _, path, found, _ in checks if found), "")
    if problem:
        raise CannotStart(f"nothing was moved: {problem}")
