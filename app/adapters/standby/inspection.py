"""Examines a SQLite database or a standby that is not in use. No stored page is changed or lost.

Manual: docs/internals/standbys.md.
"""

import errno
import os
import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from app.adapters.standby.copy_check import describe_damage
from app.adapters.standby.lineage_notes import read_lineage, schema_version
from app.adapters.standby.link import cache_id, link_path, read_fault
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.page_scrub import POSITION_FILE, PageScrub, steps
from app.adapters.standby.page_sums import CLEAN, PageSums, SumsHead, SumsRecorder
from app.adapters.standby.wal_frames import PAGE_BYTES, page_checksum
from app.adapters.standby.wal_index import read_index
from app.adapters.standby.writeback import reconcile_cache
from app.core.errors import Corrupt
from app.core.limits import COPY_AT_START_BYTES_MAX, MIB
from app.core.lineage import Lineage, Witness, shortfall
from app.runtime.durable_files import write_whole
from app.runtime.presence import exists

INCOMPLETE: Final = "incomplete"
"""A file beside a standby that is being created."""
START_PAGES: Final = COPY_AT_START_BYTES_MAX // PAGE_BYTES  # verified at every start; the scrub does the rest
_DAMAGE_CODES: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)
_PRIMARY: Final = 0xFF  # the low byte of an extended result code
_CHANGE_COUNTER: Final = slice(24, 28)  # https://www.sqlite.org/fileformat2.html#the_database_header
_COUNTER_COPY: Final = slice(92, 96)
_REFUSED_STARTS_MAX: Final = 10_000  # each is a chance of 1 in 2**32 to overlook damage


@dataclass(frozen=True, slots=True)
class Inspection:
    """The result of checking one copy of the database.

    - `lineage`: None if it cannot be read.
    - `problem`: why the database must not be used, as the rest of a sentence about it; "" if there is no reason.
    - `damaged`: pages that do not match their checksums.
    - `is_verified`: whether it had checksums. `is_rewritten`: whether another program ran VACUUM on it.
    - `is_transient`: the problem is one of the disk, such as a lack of space, and says nothing about the database.
    """

    database: Path
    lineage: Lineage | None = None
    problem: str = ""
    damaged: tuple[int, ...] = ()
    is_verified: bool = False
    is_rewritten: bool = False
    is_transient: bool = False


def read_only_uri(database: Path, *, is_in_use: bool) -> str:
    """For a connection that recovers the log, but never checkpoints or deletes it, and creates no log."""
    try:
        mode = "mode=ro" if is_in_use or exists(f"{database}-wal") else "mode=ro&immutable=1"
    except OSError:
        mode = "mode=ro"  # SQLite reads the log, or reports the error
    return f"{database.absolute().as_uri()}?{mode}"


def read_only(database: Path, *, is_in_use: bool = False) -> "closing[sqlite3.Connection]":
    """A connection to `read_only_uri`. Raises sqlite3.Error."""
    return closing(sqlite3.connect(read_only_uri(database, is_in_use=is_in_use), uri=True, isolation_level=None))


def integrity_problem(db: sqlite3.Connection) -> str:
    """The first finding of SQLite's integrity check, "" for none. Raises sqlite3.Error unless that shows damage."""
    try:
        found = db.execute("PRAGMA integrity_check(1)").fetchone()[0]
    except sqlite3.Error as error:
        if not is_damage(error):
            raise
        found = str(error)
    except UnicodeDecodeError:  # the message quotes damaged text
        found = "its schema is malformed"
    return "" if found == "ok" else str(found).splitlines()[-1]


def is_damage(error: sqlite3.Error) -> bool:
    """Whether an error is about the contents of a database, and not about its disk."""
    return getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & _PRIMARY in _DAMAGE_CODES


def inspect_database(database: Path, witnesses: Sequence[Witness] = ()) -> Inspection:
    """Settle the logs of a standby, compare the lineage with the witnesses, and verify the first START_PAGES; all
    pages if the last run noticed damage. Checksums that are missing or out of date are computed again."""
    found = Inspection(database)
    try:
        if not exists(database) or exists(database.parent / INCOMPLETE):
            return replace(found, problem="is missing")
        had_fault = bool(read_fault(database))
        if exists(link_path(database)):  # a standby has none, and is dropped when a write to it fails
            reconcile_cache(database, had_fault=had_fault)
        with closing(LogFiles(database.parent)) as logs:
            if logs.finished():
                logs.lock(wait=True)  # a stop or the upkeep may still be applying them
            logs.settle()
        if not database.stat().st_size:  # SQLite would delete the log
            return replace(found, problem="is empty")
        with read_only(database) as db:
            lineage, schema = read_lineage(db), schema_version(db)
            pages = int(db.execute("PRAGMA page_count").fetchone()[0])
        found = replace(found, lineage=lineage, is_rewritten=bool(lineage.runs) and schema != lineage.schema)
        if not schema:
            return replace(found, problem="is empty")
        if problem := shortfall(lineage, witnesses):
            return replace(found, problem=problem)
        return _verify(found, pages, thorough=had_fault)
    except (Corrupt, UnicodeDecodeError) as error:
        return replace(found, problem=f"is damaged ({error})")
    except sqlite3.Error as error:
        kind = "is damaged" if is_damage(error) else "cannot be read"
        return replace(found, problem=f"{kind} ({error})", is_transient=not is_damage(error))
    except OSError as error:
        return replace(found, problem=f"cannot be read ({error})", is_transient=True)


def _verify(found: Inspection, pages: int, *, thorough: bool) -> Inspection:
    database, lineage = found.database, found.lineage
    assert lineage is not None
    is_small = thorough or pages <= START_PAGES
    if has_valid_sums(database, lineage):
        record_log(database)
        with closing(PageScrub(database, reads_disk=False)) as scrub:  # clients may be waiting for a failover
            if scrub.damaged(range(1, 2)):
                _restore_change_counter(database)
            damaged = scrub.damaged(scrub.pages() if thorough else scrub.pages()[:START_PAGES])
        if not damaged:
            return replace(found, is_verified=True, is_rewritten=False)
        if not (found.is_rewritten and 1 in damaged):
            return replace(found, problem=describe_damage(len(damaged)), damaged=tuple(damaged))
    if is_small:
        _read_ahead(database)
        with read_only(database) as db:
            if problem := integrity_problem(db):
                return replace(found, problem=f"is damaged ({problem})")
    try:
        learn_again(database, lineage, pages)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        return replace(found, problem="needs a little free space for its page checksums", is_transient=True)
    return found


def _read_ahead(database: Path) -> None:
    """Cache the first START_PAGES with sequential reads. The integrity check would take a seek for each page."""
    with database.open("rb", buffering=0) as file:
        while file.tell() < START_PAGES * PAGE_BYTES and file.read(MIB):
            pass


def _restore_change_counter(database: Path) -> None:
    """Release 0.2.0 increases SQLite's change counter before it refuses a newer database. SQLite does not use the
    counter in WAL mode. It is set back if the first page then matches its checksum, and so its standbys."""
    with closing(PageSums(database)) as sums, database.open("r+b", buffering=0) as file:
        entry, page = sums.entries(range(1, 2)).get(1), bytearray(file.read(PAGE_BYTES))
        if entry is None or page[_CHANGE_COUNTER] != page[_COUNTER_COPY]:
            return
        for counter in range(int.from_bytes(page[_CHANGE_COUNTER], "big"))[::-1][:_REFUSED_STARTS_MAX]:
            page[_CHANGE_COUNTER] = page[_COUNTER_COPY] = counter.to_bytes(4, "big")
            if page_checksum(memoryview(page)) == entry.checksum:
                write_whole(file.fileno(), page, 0)
                os.fdatasync(file.fileno())
                return


def has_valid_sums(database: Path, lineage: Lineage) -> bool:
    """Whether the checksums are durable or were written to the present page cache, and are not an older file or that
    of another database. Those of a standby name no run. A killed process may have left its commit unrecorded."""
    try:
        with closing(PageSums(database)) as sums:
            head = sums.head()
    except FileNotFoundError:
        return False
    if head is None or head.boot not in (CLEAN, cache_id(database)):
        return False
    return not head.run or (head.run == lineage.witness.run.encode() and head.position >= lineage.position - 1)


def learn_again(database: Path, lineage: Lineage, pages: int) -> None:
    """Forget all checksums of a database that is not in use, and compute those of its log and its first START_PAGES.
    Raises OSError, Corrupt."""
    database.with_name(POSITION_FILE).unlink(missing_ok=True)  # so that the scrub computes the others
    with closing(PageSums(database, create=True)) as sums:
        sums.clear(SumsHead(cache_id(database), lineage.witness.run.encode(), lineage.position, pages=pages))
    record_log(database)
    with closing(PageScrub(database)) as scrub:
        scrub.learn(scrub.pages()[:START_PAGES])


def record_log(database: Path) -> SumsHead:
    """Record the checksums of the frames in SQLite's log, for a database that no other process uses. A connection must
    have recovered the log. Raises OSError, Corrupt."""
    committed = read_index(database) if exists(f"{database}-wal") else None
    with closing(PageSums(database)) as sums:
        head = sums.head() or SumsHead()
        if committed is None or not head.lacks(committed):
            return head
        sums.write_head(head._replace(boot=cache_id(database)))
    with closing(SumsRecorder(database, verifies=bool(head.run))) as recorder:
        return recorder.record(lambda: committed)


def fold_log(database: Path) -> None:
    """Leave an inspected standby as a database file with durable checksums and no log. Raises OSError,
    sqlite3.Error."""
    if exists(f"{database}-wal"):
        with closing(sqlite3.connect(database, isolation_level=None)) as db:
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    with closing(PageSums(database)) as sums:
        sums.write_head(SumsHead(pages=(sums.head() or SumsHead()).pages))
    for name in (link_path(database), f"{database}-shm"):
        with suppress(FileNotFoundError):
            os.unlink(name)


def differs(database: Path, standby: Path) -> bool:
    """Whether two inspected databases have different checksums, apart from the pages in the log of the first one.
    Compares the first START_PAGES. Raises OSError."""
    committed = read_index(database)._replace(backfilled=0)
    with closing(PageSums(database)) as own, closing(PageSums(standby)) as other:
        for step in steps(range(1, min((own.head() or SumsHead()).pages, START_PAGES) + 1)):
            theirs = other.entries(step)
            for page, entry in own.entries(step).items():
                if page in theirs and theirs[page].checksum != entry.checksum and not entry.frame_in(committed):
                    return True
    return False


def only_contents_are_damaged(found: Inspection) -> bool:
    """Whether every damaged page is free or holds rows of `content`, which each read verifies, and all structures are
    intact. No object can then appear to be absent or have wrong bytes."""
    if not found.damaged or 1 in found.damaged:
        return False
    try:
        with read_only(found.database) as db:
            if integrity_problem(db):
                return False
            damaged = set(found.damaged)
            return all(
                name == "content" for name, page in db.execute("SELECT name, pageno FROM dbstat") if page in damaged
            )
    except sqlite3.Error:  # also where SQLite was built without dbstat
        return False
