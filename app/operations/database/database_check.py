"""Checks the SQLite database of a data directory, its standbys and its small files, for `zapfs fsck` and
`zapfs database status`. Changes nothing; the server may be running.

This process must have no other SQLite connection to the database.
"""

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby import records, set_aside
from app.adapters.standby.copy_check import compare_standby, verify_database, verify_logs, verify_standby
from app.adapters.standby.inspection import has_valid_sums, integrity_problem, is_damage, read_only
from app.adapters.standby.lineage_notes import read_lineage, schema_version
from app.adapters.standby.link import boot_id, commits_stopped, link_path, read_link
from app.adapters.standby.log_files import CURRENT, DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_sums import SUFFIX
from app.adapters.standby.witness import read_evidence
from app.core.errors import Corrupt
from app.core.lineage import Lineage, shortfall
from app.operations.database import standbys, state_files
from app.operations.node.data_dir import DataDir
from app.operations.node.server_places import Survey
from app.operations.options import NodeOptions
from app.runtime.presence import exists, matching

_DIRECTORY: Final = "directory"


class Checked(NamedTuple):
    """The result of checking one file or database copy.

    `kind`: database, standby, control state, file, directory, outdated or set aside. `problem`: the rest of a sentence
    about it, "" for none. `detail`: what was verified.
    """

    kind: str
    path: Path
    problem: str = ""
    detail: str = ""


def check_server(settings: NodeOptions, survey: Survey, *, is_running: bool) -> Iterator[Checked]:
    """The database first. `survey` must be older than this call, so that no witness is ahead of what is read."""
    root = survey.primary
    database, lineage = check_database(DataDir(root).database, survey, is_running=is_running)
    yield database
    files = list(_in_directory(root, _check_files(settings, survey, lineage)))
    yield from files
    has_files = bool(files) and files[-1].kind != _DIRECTORY
    compare = not database.problem
    recorded = [survey.record.path_of(place) for place in survey.record.standbys] if survey.record else []
    for path in recorded:
        if path not in survey.copies:
            yield Checked("standby", path, "is missing")
            continue
        checked = _check_standby(settings, survey, path, compare=compare, has_files=has_files)
        if checked.kind == _DIRECTORY:
            yield checked
            compare = has_files = False
            checked = _check_standby(settings, survey, path, compare=False, has_files=False)
        yield checked
    for path in dict.fromkeys((root, *survey.present.values())):
        yield from _in_directory(path, _unused_copies(path, database, is_recorded=path in (root, *recorded)))


def unreadable_directory(path: Path, error: OSError) -> Checked:
    """The problem of a directory whose check has ended with an error."""
    return Checked(_DIRECTORY, path, _failure(error))


def _failure(error: Exception) -> str:
    is_read_only = isinstance(error, OSError) and error.errno == errno.EROFS
    return f"cannot be {'verified on a read-only file system' if is_read_only else 'read'} ({error})"


def _in_directory(path: Path, checks: Iterator[Checked]) -> Iterator[Checked]:
    """A failed disk ends only its own checks."""
    try:
        yield from checks
    except OSError as error:
        yield unreadable_directory(path, error)


def _unused_copies(path: Path, database: Checked, *, is_recorded: bool) -> Iterator[Checked]:
    if not is_recorded and exists(DataDir(path).database):
        doubt = "; it may have changes that the database lacks" if database.problem else ""
        yield Checked("outdated", path, detail=_position_of(DataDir(path).database) + doubt)
    for folder in set_aside.folders_in(path):
        yield Checked("set aside", folder, detail=_position_of(DataDir(folder).database))


def check_database(database: Path, survey: Survey | None, *, is_running: bool) -> tuple[Checked, Lineage]:
    """Lineage, structure and page checksums. Without `survey` the lineage is not compared."""
    lineage = Lineage()
    try:
        if not exists(database) or not database.stat().st_size:
            return Checked("database", database, "is empty" if exists(database) else "is missing"), lineage
        with read_only(database, is_in_use=is_running) as db:
            lineage, schema = read_lineage(db), schema_version(db)
            problem = shortfall(lineage, survey.witnesses if survey else ())
            if not problem and (found := integrity_problem(db)):
                problem = f"is damaged ({found})"
        has_sums = has_valid_sums(database, lineage) and schema == lineage.schema
        problem = problem or (verify_database(database) if has_sums else "")
    except (Corrupt, OSError, UnicodeDecodeError, sqlite3.Error) as error:
        is_damaged = is_damage(error) if isinstance(error, sqlite3.Error) else not isinstance(error, OSError)
        return Checked("database", database, f"is damaged ({error})" if is_damaged else _failure(error)), lineage
    checks = "structure and page checksums verified" if has_sums else "structure verified; it has no page checksums"
    detail = f"id {lineage.database_id}, position {lineage.position}; {checks}" if lineage.runs else checks
    return Checked("database", database, problem, "" if problem else detail), lineage


def _check_files(settings: NodeOptions, survey: Survey, lineage: Lineage) -> Iterator[Checked]:
    root = survey.primary
    if not exists(root):
        return
    state = state_files.read_state(root)
    witness = state_files.newest_control_witness(survey.evidence.values(), lineage.witness.run)
    detail = f"version {state.version}" if state else ""
    yield Checked("control state", DataDir(root).cluster, state_files.state_shortfall(state, witness), detail)
    for name in state_files.CHECKED if state else ():
        try:
            data = (root / name).read_bytes() if exists(root / name) else None
        except OSError as error:
            yield Checked("file", root / name, f"cannot be read ({error})")
            continue
        if (data is not None or name == state_files.MASTER_KEY) and not state_files.is_valid(
            settings, lambda: state, name, data
        ):
            yield Checked(
                "file", root / name, "is missing" if data is None else "is damaged or belongs to another server"
            )
    _is_link_current(DataDir(root).database)  # an error belongs to this disk, and not to the standbys
    if root not in survey.evidence:
        read_evidence(root)  # the survey has left the disk out without keeping the error
        with suppress(Corrupt):  # the directory is reported below in any case
            records.read_record(root)
        yield Checked(_DIRECTORY, root, "did not respond at first; its disk may be failing")


def _check_standby(settings: NodeOptions, survey: Survey, path: Path, *, compare: bool, has_files: bool) -> Checked:
    """Compares it with the database only with `compare`, and with the other files only with `has_files`."""
    root = survey.primary
    database, own = DataDir(root).database, DataDir(path).database
    try:
        has_sums = exists(f"{own}{SUFFIX}")
        with closing(LogFiles(path / DATABASE_FOLDER)) as logs:
            logs.lock(wait=True)
            problem = verify_standby(path) if has_sums else ""
            if not problem and has_files and exists(path / DATABASE_FOLDER / CURRENT) and _is_link_current(database):
                problem = verify_logs(database, path)
            problem = problem or (compare_standby(database, path) if compare else _shortfall_at_rest(own, survey))
        if not has_files:
            problem = problem or standbys.files_shortfall(settings, path, None)
        elif not problem and standbys.files_problem(settings, root, path):
            with commits_stopped(database):  # the files may have been changing
                problem = standbys.files_problem(settings, root, path)
    except (Corrupt, OSError, sqlite3.Error) as error:
        if isinstance(error, OSError) and Path(str(error.filename)).is_relative_to(database.parent):
            return unreadable_directory(root, error)
        return Checked("standby", path, _failure(error))
    checks = [*(["page checksums verified"] * has_sums), *(["equal to the database"] * compare)]
    return Checked("standby", path, problem, "" if problem else ", ".join(checks) or "not verified")


def _shortfall_at_rest(standby: Path, survey: Survey) -> str:
    """The lineage of a standby can be read only when it has no logs."""
    if matching(standby.parent, "*.log"):
        return ""
    with read_only(standby) as db:
        return shortfall(read_lineage(db), survey.witnesses)


def _is_link_current(database: Path) -> bool:
    """The link has the digests of the current logs, within the boot that wrote it."""
    return exists(link_path(database)) and read_link(database).boot == boot_id()


def _position_of(database: Path) -> str:
    if not exists(database):
        return "no database"
    try:
        with read_only(database) as db:
            lineage = read_lineage(db)
    except (Corrupt, UnicodeDecodeError, sqlite3.Error):
        return "unreadable database"
    logs = any(matching(database.parent, "*.log")) * " or later"
    return f"id {lineage.database_id}, position {lineage.position}{logs}" if lineage.runs else "no position"
