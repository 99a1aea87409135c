"""`zapfs database status` and `accept`, and `zapfs migrate` for the data directory of a `zapfs server`.

Manual: docs/reference/recovery.md.
"""

import argparse
import errno
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path

from app.adapters.standby.inspection import INCOMPLETE, integrity_problem, read_only
from app.adapters.standby.log_files import DATABASE_FOLDER, LogFiles
from app.cli.output import print_error, print_line
from app.config.settings import Settings
from app.core.cluster.database import ACCEPT_COMMAND
from app.core.errors import StoreError
from app.operations.database import database_choice, database_recovery, database_run
from app.operations.database.database_check import Checked, check_server, unreadable_directory
from app.operations.database.standby_upkeep import publish_start
from app.operations.node import data_dir, server_places
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, DataDirInUse
from app.operations.node.server_places import Survey, survey_places
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists
from app.runtime.process import act_as_owner
from migrations.run import MigrationError, load_migrations


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns 0, or 1 after a refusal or for a problem that `status` found."""
    try:
        if settings.cluster_secret or settings.metadata_url or data_dir.read_owner(settings.data_dir):
            raise CannotStart(f"this command is for `zapfs server`; in a cluster see `{ACCEPT_COMMAND} --help`")
        survey = survey_places(settings, is_accepting=given.verb == "accept")
        if survey.original is not None:
            raise CannotStart(f"{settings.data_dir} is a copy of {survey.original}; start `zapfs server` on it first")
        if not (survey.present or survey.witnesses or exists(settings.data_dir / MARKER)):
            raise CannotStart(
                f"{settings.data_dir} is not the data directory of a server; specify the server's --data-dir and "
                "--devices, or its --config"
            )
        places = (*survey.copies, *survey.present.values())
        act_as_owner(next(filter(os.path.exists, places), Path("/")))  # any readable one shows the owner
        return _status(settings, survey) if given.verb == "status" else _accept(given, settings, survey)
    except (CannotStart, MigrationError, StoreError) as error:
        print_error(str(error))
    except (OSError, sqlite3.Error) as error:
        print_error(f"{settings.data_dir}: {error}")
    return 1


def _status(settings: Settings, survey: Survey) -> int:
    root, is_running, problems = survey.primary, False, []
    with ExitStack() as lock:
        try:
            is_running = exists(root / MARKER) and not lock.enter_context(data_dir.inspect_data_dir(root))
        except OSError as error:  # without the lock, the rest may be wrong if the server runs
            problems.append(unreadable_directory(root, error))
        except CannotStart as refusal:
            cause = refusal.__cause__
            if not isinstance(cause, OSError) or cause.errno not in (errno.EIO, errno.EROFS):
                raise
            is_running = cause.errno == errno.EROFS and not data_dir.is_stopped(root)
            problems.append(Checked("directory", root, f"cannot be locked ({cause})"))
        return int(print_checks(chain(problems, check_server(settings, survey, is_running=is_running))))


def print_checks(checks: Iterable[Checked], passed: Callable[[str], object] = print_line) -> bool:
    """Print a line for each; returns whether one has a problem. `passed` gets the lines of the others."""
    failed = False
    for kind, path, problem, detail in checks:
        if problem:
            print_line(f"{kind:14} {path} {problem}")
            failed = True
        else:
            passed(f"{kind:14} {path}: {detail}")
    if failed:
        print_line(f"Nothing was changed. See {database_choice.RECOVERY_PAGE} for the next step")
    return failed


def _accept(given: argparse.Namespace, settings: Settings, survey: Survey) -> int:
    source: Path | None = given.source and given.source.absolute()
    root = _directory_to_use(survey, source)
    settings = replace(settings, data_dir=root)
    database_choice.require_unused_disks(survey)
    lock, umask = database_choice.claim(survey, root), os.umask(0o077)
    try:
        directory = DataDir(root)
        if not given.empty:
            _require_usable(DataDir(source or root).database, force=given.force)
        database_recovery.take_newest_state(settings, survey, source or root, print_line)
        if given.empty or source not in (None, root):
            kept = database_recovery.set_aside(directory)
            if kept is not None:
                print_line(f"the replaced database is kept in {kept}")
            if source is not None:
                _copy_database(DataDir(source).database, directory.database)
        data_dir.create_directories(directory)
        reason = "an operator accepted another database; the data of objects that are missing from it would be deleted"
        database_recovery.accept_database(settings, reason, print_line, survey)
    finally:
        os.umask(umask)
        os.close(lock)
    print_line(f"The server will start with {directory.database}.")
    print_line(
        "Garbage collection and lifecycle rules are paused. Check the objects, then run `zapfs admin gc resume`."
    )
    return 0


def _directory_to_use(survey: Survey, source: Path | None) -> Path:
    """Where the accepted database will be. It stays on its disk while that of the data directory is unavailable."""
    home = survey.configured[0]
    responds = home in survey.evidence  # a file system that has shut down still answers lookups from its cache
    try:
        is_stranger = responds and exists(DataDir(home).database) and not survey.place_at(home)
        is_available = responds and not server_places.is_unmounted(survey, home)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        is_stranger = is_available = False
    if source is None:
        return survey.primary if survey.primary in survey.copies and not is_stranger else home
    if is_available:
        return home
    return next((path for path in survey.present.values() if source.is_relative_to(path)), home)


def _require_usable(database: Path, *, force: bool) -> None:
    if not exists(database) or not database.stat().st_size or exists(database.parent / INCOMPLETE):
        raise CannotStart(
            f"{database} is missing or empty. Select another copy with --from (`zapfs database status` lists them), "
            "or abandon all objects with --empty"
        )
    with closing(LogFiles(database.parent)) as logs:
        logs.settle()
    with read_only(database) as db:
        problem = integrity_problem(db)
    if problem and not force:
        raise CannotStart(
            f"{database} is damaged ({problem}). Use `zapfs checkpoint restore` if possible. --force accepts the "
            "damaged database, but some objects may then appear to be missing"
        )


def _copy_database(source: Path, target: Path) -> None:
    """The folder appears when its files are durable."""
    fresh = target.parent.with_name(f"{DATABASE_FOLDER}.new")
    shutil.rmtree(fresh, ignore_errors=True)
    fresh.mkdir(mode=0o700)
    for path in (source, Path(f"{source}-wal")):
        with suppress(FileNotFoundError), path.open("rb") as old, (fresh / path.name).open("wb") as new:
            shutil.copyfileobj(old, new)
            new.flush()
            os.fsync(new.fileno())
    sync_directory(fresh)
    fresh.rename(target.parent)
    sync_directory(target.parent.parent)


def migrate_server(settings: Settings) -> int:
    """Update the schema as a start does, in the database and its standbys; returns the number of the last migration.
    A running server's database is only read. Raises CannotStart, MigrationError, StoreError, OSError, sqlite3.Error."""
    try:
        start = database_choice.choose_database(settings)
    except DataDirInUse:
        return _running_schema(settings)
    try:
        in_use = replace(settings, data_dir=start.directory)
        database_run.take_over(start, in_use, print_line)
        number = database_run.begin_run(start, print_error)
        publish_start(in_use)
        database_run.end_run(start.directory)
        return number
    finally:
        os.close(start.lock)


def _running_schema(settings: Settings) -> int:
    with read_only(DataDir(server_places.with_database(settings).data_dir).database, is_in_use=True) as db:
        number = int(db.execute("SELECT max(number) FROM schema_migration").fetchone()[0])
    if number < len(load_migrations("sqlite")):
        print_line("the server is running; it applies the remaining schema migrations at its next start")
    return number
