"""Makes a stopped `zapfs server` accept a database that it would refuse: an older one, another server's, or none.

Manual: docs/reference/recovery.md.
"""

import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from app.adapters.metadata import sqlite
from app.adapters.standby import set_aside as aside
from app.adapters.standby.files import CLUSTER_FILES, CONTROL_STATE, SECRETS
from app.adapters.standby.inspection import learn_again
from app.adapters.standby.lineage_notes import read_lineage, write_lineage
from app.adapters.standby.link import link_path
from app.adapters.standby.log_files import DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_sums import SUFFIX
from app.core.errors import Corrupt
from app.core.limits import PLACE_SECONDS_MAX
from app.core.lineage import Lineage
from app.operations.clock import now_ms
from app.operations.database import absent_disks, database_run, histories, state_files
from app.operations.node import server_places
from app.operations.node.data_dir import MARKER, DataDir
from app.operations.node.server_places import Survey
from app.operations.options import NodeOptions
from app.runtime.durable_files import make_directory, sync_directory, sync_file
from app.runtime.presence import exists
from app.runtime.side_thread import call_within
from migrations.run import migrate_sqlite


def accept_database(
    settings: NodeOptions, reason: str, say: Callable[[str], object], survey: Survey | None = None
) -> None:
    """Declare the database and the control state in `settings.data_dir` to be the server's. The caller holds the lock
    of that directory. Deletes nothing: other copies are set aside, and garbage collection is paused for `reason`.
    `survey`: of the configured places, if the data directory is not the configured one.

    Raises CannotStart, MigrationError, StoreError, OSError and sqlite3.Error.
    """
    directory = DataDir(settings.data_dir.absolute())
    survey = survey or server_places.survey_places(settings, is_accepting=True)
    survey = replace(survey, record=survey.record and absent_disks.without_doubt(survey.record))
    database = directory.database
    make_directory(database.parent)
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
    server_places.register(survey, directory.root, (), database_run.new_id, lineage.position)
    database_run.write_link(directory.root, lineage.witness)
    database_run.write_witnesses(directory.root)
    for path in survey.present.values():
        try:
            if path != directory.root and exists(DataDir(path).database.parent):
                names = [DATABASE_FOLDER, CONTROL_STATE, SECRETS]
                kept = call_within(PLACE_SECONDS_MAX, aside.set_aside, path, names, now_ms())
                say(f"the copy in {path} is kept in {kept}")
        except OSError as error:  # it is not on record any more, and is set aside before its place is used again
            say(f"warning: the copy in {path} could not be set aside: {error}")


def take_newest_state(settings: NodeOptions, survey: Survey, source: Path, say: Callable[[str], object]) -> None:
    """Give `settings.data_dir` the newest control state that belongs to the database in `source`, with its keys, and
    report the changes that are given up. Must precede the replacement of the database. Raises OSError."""
    root = settings.data_dir
    copies = histories.read_copies([source, root, *survey.present.values()])
    newest = histories.newest_state(survey, copies, root, source)
    if newest is None or (state := newest.state) is None:
        return
    if newest.path != root:
        files = {name: state_files.read_file(newest.path, name) for name in state_files.CHECKED if name != MARKER}
        is_valid = partial(state_files.is_valid, settings, lambda: state)
        files = {name: data for name, data in files.items() if data is not None and is_valid(name, data)}
        for name in CLUSTER_FILES:
            files[f"{CONTROL_STATE}/{name}"] = state_files.read_file(newest.path, f"{CONTROL_STATE}/{name}")
        state_files.restore_files(root, files)
    state_files.repair_files(settings, [copy.path for copy in copies if copy.path != root], None, say)
    say(f"the control state (accounts, keys and policies) is that of {newest.path}, at version {state.version}")
    versions = {path: each.control.position for path, each in survey.evidence.items() if each.control}
    versions = {path: version for path, version in versions.items() if version > state.version}
    for copy in copies:
        if copy.state is not None and copy.state != state and histories.have_diverged(survey, newest, copy):
            versions[copy.path] = copy.state.version
    if versions:
        path = max(versions, key=versions.__getitem__)
        say(
            f"warning: according to {path}, another control state had changes that this one lacks (up to its version "
            f"{versions[path]}). They are given up, so deleted access keys may work again: check the keys and policies"
        )


def _keep_log(directory: DataDir, say: Callable[[str], object]) -> None:
    """SQLite applies a damaged log up to the damage and then deletes it, with the commits that follow."""
    log = Path(f"{directory.database}-wal")
    if exists(log) and log.stat().st_size:
        kept = aside.new_folder(directory.root, now_ms()) / DATABASE_FOLDER
        make_directory(kept)
        for path in (directory.database, log):
            with suppress(FileNotFoundError):
                sync_file(Path(shutil.copy(path, kept)))
        sync_directory(kept)
        say(f"the original database and its log are kept in {kept.parent}")


def set_aside(directory: DataDir) -> Path | None:
    """Move the folder of the database away, deleting nothing; returns where it is kept, None if there is none."""
    return aside.set_aside(directory.root, [DATABASE_FOLDER], now_ms())
