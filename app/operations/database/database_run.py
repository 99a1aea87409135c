"""Prepares the database of a `zapfs server` before its other processes start, and closes it after they exit.

Manual: docs/internals/standbys.md.
"""

import os
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Final

from app.adapters.metadata import sqlite
from app.adapters.standby import records
from app.adapters.standby.files import control_witness
from app.adapters.standby.inspection import (
    Inspection,
    fold_log,
    inspect_database,
    integrity_problem,
    learn_again,
    read_only,
    record_log,
)
from app.adapters.standby.lineage_notes import read_lineage, write_lineage
from app.adapters.standby.link import (
    COMPLETE,
    DAMAGED,
    DETAIL_CHARS_MAX,
    DISK_FAILED,
    CopyLink,
    LinkState,
    StandbyLink,
    boot_id,
    cache_id,
    read_fault,
)
from app.adapters.standby.log_files import DATABASE_FOLDER, LogFiles
from app.adapters.standby.page_sums import CLEAN, PageSums, SumsHead
from app.adapters.standby.set_aside import set_aside
from app.adapters.standby.wal_index import read_index
from app.adapters.standby.witness import Evidence, copy_evidence, read_evidence, write_evidence
from app.adapters.standby.writeback import evict_database
from app.core.errors import Corrupt, StoreError
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.limits import COPY_RESUME_SECONDS_MAX, PLACE_SECONDS_MAX, SPIN_UP_SECONDS_MAX
from app.core.lineage import Lineage, Witness
from app.operations.clock import now_ms
from app.operations.database import state_files
from app.operations.database.database_choice import RECOVERY_PAGE, Start
from app.operations.node import server_places
from app.operations.node.data_dir import DataDir, tolerating_full_disk
from app.operations.options import NodeOptions
from app.operations.storage.known_devices import KnownDevices
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists, matching
from app.runtime.side_thread import call_all, call_within, map_concurrently
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.isolation import ISOLATION_NOTE
from migrations.run import migrate_sqlite

Say = Callable[[str], object]
_FAILURES: Final = (OSError, StoreError, sqlite3.Error)
_UNTIL_DISKS: Final = "until one of them is back without such changes, or has been replaced"
_FRAMES_PER_SECOND_MIN: Final = 50  # of a log that is applied twice, with one seek of a hard disk for each page
_BACKLOG_SECONDS: Final = 10.0  # for applying logs at a stop; the next start applies the rest


def new_id() -> str:
    """The id of a database, server or place."""
    return os.urandom(16).hex()


def new_run() -> str:
    """The name of a run."""
    return os.urandom(8).hex()


def take_over(start: Start, settings: NodeOptions, say: Say) -> None:
    """Make the chosen copy the database of this server, with intact small files. `settings.data_dir` is its directory.
    Raises CannotStart, OSError, StoreError.

    The other places learn it before the database changes, so that a lost disk is not taken for the newest when it
    returns. A start that was interrupted is continued by the next one.
    """
    survey = start.survey
    if start.chosen is None or start.chosen.lineage is None:
        return
    others = [path for path in (*start.standbys, *start.rejected) if not _is_unreachable(start, path)]
    witness = state_files.last_control_witness(survey.evidence.values(), start.chosen.lineage)
    if settings.restore_from is not None:  # an interrupted start may have restored an older control state
        witness = state_files.newest_control_witness(survey.evidence.values(), start.chosen.lineage.witness.run)
    state_files.repair_files(settings, others, witness, say)
    if survey.original is not None:
        known = KnownDevices(start.directory)
        known.write({path: device for path, device in known.read().items() if path in settings.devices})
    if start.directory != survey.primary or start.doubt:
        server_places.register(survey, start.directory, start.standbys, new_id, start.chosen.lineage.position)
    if start.directory != survey.primary:
        former = start.rejected.get(survey.primary)
        if survey.primary in start.standbys:
            say(f"moving the database from {survey.primary} back to {start.directory}")
        else:
            why = "is gone" if former is None else f"has a database that {former.problem}"
            say(f"data directory {survey.primary} {why}; failing over to the standby in {start.directory}")


def _is_unreachable(start: Start, path: Path) -> bool:
    return path in start.rejected and start.rejected[path].is_transient


def begin_run(start: Start, say: Say, notes: Sequence[tuple[str, bytes]] = ()) -> int:
    """Migrate the database, record a new run in it, and bring the standbys to the same state. Returns the number of the
    last migration. `notes`: stored with the run. Raises MigrationError, StoreError, OSError, sqlite3.Error."""
    database = DataDir(start.directory).database
    if start.chosen is None or start.chosen.problem:
        _learn_checksums(start, say)
    sqlite.prepare_for_full_disk(database)
    corruption = _remaining_corruption(database, say)
    with closing(PageSums(database)) as sums:
        sums.write_head((sums.head() or SumsHead())._replace(boot=cache_id(database)))
    with closing(sqlite.connect(database)) as db:  # keeps SQLite's log until the standbys have it
        try:
            number = migrate_sqlite(database)
            lineage = _record_run(db, start, corruption, notes)
        finally:
            head = record_log(database)
        head = head._replace(run=lineage.witness.run.encode(), position=lineage.position)
        with closing(PageSums(database)) as sums:
            sums.write_head(head)
        is_current = map_concurrently(lambda path: _try_catch_up(database, head, path, say), start.standbys)
        standbys = list(compress(start.standbys, is_current))
        server_places.register(_recorded(start), start.directory, standbys, new_id, lineage.position)
    if start.doubt:
        say(f"warning: {_doubt_notice(start, lineage)}")
    if notice := _kept_log_notice(start.directory):
        say(f"warning: {notice}")
        evict_database(database)
    write_link(start.directory, lineage.witness, corruption)
    _set_rejected_aside(start, say)
    return number


def _doubt_notice(start: Start, lineage: Lineage) -> str:
    if start.chosen is not None and start.chosen.lineage is not None and start.chosen.lineage.runs == lineage.runs:
        return f"{start.doubt}. The disk is too full to pause garbage collection: free space, then restart the server"
    return f"{start.doubt}. Garbage collection and lifecycle rules are paused {_UNTIL_DISKS}"


def _remaining_corruption(database: Path, say: Say) -> str:
    """Corruption that ended the last run, but is older than the checksums. Another restart would not repair it."""
    if read_fault(database) != DAMAGED:
        return ""
    with read_only(database) as db:
        problem = integrity_problem(db)
    if not problem:
        return ""
    text = f"the database failed its integrity check ({problem})"
    say(f"warning: {text}. Some requests will fail, and garbage collection is paused. See {RECOVERY_PAGE}")
    return text


def _kept_log_notice(directory: Path) -> str:
    """A warning if the log remains after the last connection was closed, else "". SQLite does not report a failure of
    that checkpoint. Raises OSError."""
    database = DataDir(directory).database
    if not read_index(database).frames:
        return ""
    return (
        f"{database}-wal could not be copied into the database, and must not be deleted. Unless another program has "
        "the database open, check the disk and its free space"
    )


def _recorded(start: Start) -> server_places.Survey:
    """The survey with the record that `take_over` may have written."""
    found = records.read_record(start.directory) if start.directory != start.survey.primary or start.doubt else None
    return start.survey if found is None else replace(start.survey, record=found.record)


def _learn_checksums(start: Start, say: Say) -> None:
    """Of a new database, or of one whose damaged pages stay in use."""
    database = DataDir(start.directory).database
    if start.chosen is None:
        _create_database(database)
        with read_only(database) as db:
            learn_again(database, Lineage(), db.execute("PRAGMA page_count").fetchone()[0])
        return
    say(f"warning: {damage_notice(start)}")
    with closing(PageSums(database)) as sums:
        for page in start.chosen.damaged:
            sums.forget(range(page, page + 1))


def _create_database(database: Path) -> None:
    """It gets its name only when it is complete. After an interrupted first start, the next one would take a file
    without tables for a lost database."""
    partial_file = database.with_name(f"{database.name}.new")
    for leftover in matching(database.parent, f"{partial_file.name}*"):
        leftover.unlink()
    migrate_sqlite(partial_file)
    if exists(f"{partial_file}-wal"):  # SQLite does not report a failed checkpoint when it closes
        raise OSError(f"{partial_file} could not be written; check the disk and its free space")
    Path(f"{partial_file}.migrate").unlink()
    Path(f"{database}-wal").unlink(missing_ok=True)  # SQLite would apply it to the new file
    partial_file.rename(database)
    sync_directory(database.parent)


def damage_notice(start: Start) -> str:
    """What an operator must know about a database that serves in spite of damage; "" for an intact one."""
    if start.chosen is None or not start.chosen.problem:
        return ""
    return (
        f"the database {start.chosen.database} {start.chosen.problem}, and no standby is intact. All object names are "
        f"intact; objects with damaged contents return errors. `zapfs fsck` lists them. Restore or delete them, then "
        f"restart the server to clear this condition. See {RECOVERY_PAGE}"
    )


def failover_notice(start: Start) -> str:
    """What an operator must know about a server that runs on a former standby; "" for one that does not."""
    home = start.survey.configured[0]
    if start.directory == home:
        return ""
    return (
        f"the server has failed over from {home} to {start.directory}. Check or replace that disk, then restart the "
        f"server. See {RECOVERY_PAGE}"
    )


def _record_run(db: sqlite3.Connection, start: Start, corruption: str, notes: Sequence[tuple[str, bytes]]) -> Lineage:
    """On a full disk the last run continues, so that the server can start and objects can be deleted."""
    before = read_lineage(db)
    lineage = before.begin_run(new_run(), new_id())
    try:
        db.execute("BEGIN IMMEDIATE")
        write_lineage(db, lineage)
        db.executemany("INSERT OR REPLACE INTO note (name, document) VALUES (?, ?)", notes)
        if reason := damage_notice(start) or _doubt(start) or corruption:
            pause_collection(db, reason)
        elif start.doubt:
            _pause_for_disks(db, f"{start.doubt}. The pause lasts {_UNTIL_DISKS}")
        if start.survey.original is not None:  # a copy must not act on the tiers, replicas and backups of the original
            note = ISOLATION_NOTE, os.fsencode(start.survey.original)
            db.execute("INSERT OR REPLACE INTO note (name, document) VALUES (?, ?)", note)
        db.execute("COMMIT")
    except sqlite3.Error as error:
        if db.in_transaction:
            db.execute("ROLLBACK")
        if not before.runs or start.survey.original is not None or error.sqlite_errorcode != sqlite3.SQLITE_FULL:
            raise
        return before
    return lineage


def _doubt(start: Start) -> str:
    """Why it is not certain that the right copy was chosen: they differ, and none had checksums."""
    assert start.chosen is not None or not start.rejected
    if start.chosen is None or start.chosen.is_verified or start.chosen.is_rewritten:
        return ""
    other = next((each for each in start.rejected.values() if each.problem.startswith("differs")), None)
    return "" if other is None else f"the standby {other.database} {other.problem}; run `zapfs fsck`"


def pause_collection(db: sqlite3.Connection, reason: str) -> None:
    """Pause garbage collection and lifecycle rules until an operator resumes them, in the open transaction. A doubtful
    database may have rules that were removed since."""
    note = PAUSE_NOTE, Pause(reason, now_ms(), lifecycle=True).encode()
    db.execute("REPLACE INTO note (name, document) VALUES (?, ?)", note)


def _pause_for_disks(db: sqlite3.Connection, reason: str) -> None:
    """A pause with another cause must outlast the return of the disks."""
    pause = Pause(reason, now_ms(), lifecycle=True, awaits_disks=True)
    if row := db.execute("SELECT document FROM note WHERE name = ?", (PAUSE_NOTE,)).fetchone():
        pause = Pause.decode(row[0]).joined_with(pause)
    db.execute("REPLACE INTO note (name, document) VALUES (?, ?)", (PAUSE_NOTE, pause.encode()))


def _try_catch_up(database: Path, head: SumsHead, standby: Path, say: Say) -> bool:
    """Whether a standby could be given SQLite's log, which has all that it lacks."""
    has_log = bool(read_index(database).frames)
    seconds = COPY_RESUME_SECONDS_MAX + head.frames / _FRAMES_PER_SECOND_MIN
    try:
        call_within(seconds, _catch_up, Path(f"{database}-wal") if has_log else None, head, standby)
    except _FAILURES as error:
        say(f"warning: the standby in {standby} is not used: {error}")
        return False
    return True


def _catch_up(log: Path | None, head: SumsHead, standby: Path) -> None:
    fold_log(DataDir(standby).database)
    if log is not None:
        with closing(LogFiles(standby / DATABASE_FOLDER)) as logs:
            logs.add_finished(log, head)
            logs.settle()


def _set_rejected_aside(start: Start, say: Say) -> None:
    for path, found in start.rejected.items():
        if found.is_transient or not exists(found.database.parent) or _is_outdated(found, start.chosen):
            continue
        try:
            kept = call_within(PLACE_SECONDS_MAX, set_aside, path, [DATABASE_FOLDER], now_ms())
            say(f"{found.database} {found.problem}; it is kept in {kept}")
        except OSError as error:
            say(f"warning: {found.database} {found.problem}, and could not be set aside: {error}")


def _is_outdated(found: Inspection, chosen: Inspection | None) -> bool:
    """Whether a copy is merely an earlier state of the verified one. A new standby will replace it."""
    if chosen is None or chosen.lineage is None or found.lineage is None or not chosen.is_verified:
        return False
    return found.lineage.position < chosen.lineage.position and chosen.lineage.includes(found.lineage.witness)


def write_link(directory: Path, witness: Witness, corruption: str = "") -> None:
    """Begin the link of a run, with the standbys that are on record. They must have no logs. Raises OSError and
    Corrupt."""
    found, database = records.read_record(directory), DataDir(directory).database
    state = LinkState(boot_id(), witness.database_id, witness.run, has_disks=found is not None)
    for attempt, place in enumerate(found.record.standbys if found else (), 1):
        assert found is not None
        state = state.with_standby(StandbyLink(place, str(found.record.path_of(place)), attempt, COMPLETE))
    with closing(CopyLink(database, create=True)) as link:
        link.write(state._replace(detail=corruption[:DETAIL_CHARS_MAX]))
        link.sync()  # an unreadable link counts as a fault, after which a start verifies the whole database
    Path(f"{database}.copy").unlink(missing_ok=True)  # the link of release 0.2.0


def write_witnesses(directory: Path) -> None:
    """Witness the database and the control state of a data directory in all places. Raises OSError, StoreError,
    sqlite3.Error."""
    with read_only(DataDir(directory).database) as db:
        witness = read_lineage(db).witness
    state = state_files.read_state(directory)
    with tolerating_full_disk():
        write_evidence(directory, Evidence(witness, None if state is None else control_witness(state, witness.run)))
    spread_evidence(directory)


def evidence_tasks(directory: Path) -> dict[Path, Callable[[], object]]:
    """For each other directory that has a witness file, the call that makes it equal to the data directory's. The calls
    raise OSError and StoreError, and so does this function."""
    evidence, found = read_evidence(directory), records.read_record(directory)
    tasks: dict[Path, Callable[[], object]] = {}
    if exists(device := DataDir(directory).device):
        tasks[device] = partial(copy_evidence, device, evidence)
    for place in found.record.places.keys() - {found.place} if found else ():
        assert found is not None
        tasks[found.record.path_of(place)] = partial(server_places.publish_evidence, place, found.record, evidence)
    return tasks


def spread_evidence(directory: Path) -> None:
    """Run all `evidence_tasks` at once. Places that fail or hang are left out. Raises OSError, StoreError."""
    call_all(PLACE_SECONDS_MAX, evidence_tasks(directory).values(), StoreError)


def end_run(directory: Path) -> None:
    """After a clean stop: make checksums and witnesses durable, and leave each standby as a plain database file if that
    takes seconds. Does nothing that the next start needs. Raises OSError, StoreError, sqlite3.Error."""
    database = DataDir(directory).database
    with closing(CopyLink(database)) as link:
        state, evidence = link.read(), read_evidence(directory)
        if state.fault or evidence.database is None:
            return
        write_evidence(directory, evidence)
        spread_evidence(directory)
        with closing(PageSums(database)) as sums:
            try:
                if (head := sums.head()) is not None:
                    sums.write_head(head._replace(boot=CLEAN))
            except OSError as error:
                link.set_fault(DISK_FAILED, str(error))  # the next start would not see the error
                raise
        if read_index(database).frames:
            return
        kept = map_concurrently(partial(_close_standby, witness=evidence.database), state.standbys)
        failed = (standby.attempt for standby, is_kept in zip(state.standbys, kept, strict=True) if not is_kept)
        records.end_standbys(directory, link, *failed)
        closed = (one._replace(log=one.log + 1, salts=0, frames=0, digest=0) for one in compress(state.standbys, kept))
        link.write(state._replace(detail="", standbys=tuple(closed)))


def _close_standby(standby: StandbyLink, witness: Witness) -> bool:
    """Finish the current log and apply the backlog. Returns whether the standby is still complete."""
    database = DataDir(Path(standby.target)).database

    def finish() -> None:
        with closing(LogFiles(database.parent)) as logs:
            if standby.frames:
                logs.begin(standby.log, standby.frames, standby.digest)

    def apply() -> None:
        with closing(LogFiles(database.parent)) as logs:
            logs.lock(wait=True)  # this thread may outlive the lock of the data directory
            logs.apply(logs.finished())

    def fold() -> None:
        found = inspect_database(database, [witness])
        if found.problem:
            raise Corrupt(f"it {found.problem}")
        fold_log(database)

    if standby.phase != COMPLETE:
        return False
    with warn_on_error("standby dropped", *_FAILURES, path=standby.target):
        call_within(SPIN_UP_SECONDS_MAX, finish)
        try:
            call_within(_BACKLOG_SECONDS, apply)
        except TimeoutError:  # its logs have every commit, and the exit of this process is like any other crash
            return True
        call_within(COPY_RESUME_SECONDS_MAX, fold)
        return True
    return False
