"""Makes a stopped `zapfs server` accept a database that it would refuse: an older one, another server's, or none.

Manual: docs/reference/recovery.md.
"""

import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from app.adapters.metadata import sqlite
from app.adapters.standby import set_aside as aside
from app.adapters.standby.files import CONTROL_STATE, SECRETS
from app.adapters.standby.inspection import learn_again
from app.adapters.standby.lineage_notes import read_lineage, write_lineage
from app.adapters.standby.link import link_path
from app.adapters.standby.log_files import DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_sums import SUFFIX
from app.core.errors import Corrupt
from app.core.limits import PLACE_SECONDS_MAX
from app.core.lineage import Lineage
from app.operations.clock import now_ms
from app.operations.database import database_run
from app.operations.node import server_places
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.runtime.side_thread import call_within
from migrations.run import migrate_sqlite


def accept_database(settings: NodeOptions, reason: str, say: Callable[[str], object]) -> None:
    """Declare the database and the control state in `settings.data_dir` to be the server's. The caller holds the lock
    of that directory. Deletes nothing: other copies are set aside, and garbage collection is paused for `reason`.

    Raises CannotStart, MigrationError, StoreError, OSError and sqlite3.Error.
    """
    directory = DataDir(settings.data_dir.absolute())
    survey = server_places.survey_places(settings, is_accepting=True)
    database = directory.database
    database.parent.mkdir(exist_ok=True)
    with closing(LogFiles(database.parent)) as logs:
        logs.settle()
    _keep_log(directory, say)
    for name in (f"{database}{SUFFIX}", link_path(database)):
        Path(name).unlink(missing_ok=True)
    migrate_sqlite(database)
    with closing(sqlite.connect(database)) as db:
        db.execute("BEGIN IMMEDIATE")
        try:
            before = read_lineage(db)
        except Corrupt:
            before = Lineage()
        lineage = before.accepted(database_run.new_run(), database_run.new_id(), survey.witnesses)
        write_lineage(db, lineage)
        database_run.pause_collection(db, reason)
        db.execute("COMMIT")
        pages = db.execute("PRAGMA page_count").fetchone()[0]
    learn_again(database, lineage, pages)
    server_places.register(survey, directory.root, (), database_run.new_id)
    database_run.write_link(directory.root, lineage.witness)
    database_run.write_witnesses(directory.root)
    for path in survey.present.values():
        if path != directory.root and DataDir(path).database.parent.exists():
            try:
                names = [DATABASE_FOLDER, CONTROL_STATE, SECRETS]
                kept = call_within(PLACE_SECONDS_MAX, aside.set_aside, path, names, now_ms())
                say(f"the copy in {path} is kept in {kept}")
            except OSError as error:  # it is not on record any more, and is set aside before its place is used again
                say(f"warning: the copy in {path} could not be set aside: {error}")


def _keep_log(directory: DataDir, say: Callable[[str], object]) -> None:
    """SQLite applies a damaged log up to the damage and then deletes it, with the commits that follow."""
    log = Path(f"{directory.database}-wal")
    if log.exists() and log.stat().st_size:
        kept = aside.new_folder(directory.root, now_ms()) / DATABASE_FOLDER
        kept.mkdir()
        for path in (directory.database, log):
            with suppress(FileNotFoundError):
                shutil.copy(path, kept)
        say(f"the original database and its log are kept in {kept.parent}")


def set_aside(directory: DataDir) -> Path | None:
    """Move the folder of the database away, deleting nothing; returns where it is kept, None if there is none."""
    return aside.set_aside(directory.root, [DATABASE_FOLDER], now_ms())
