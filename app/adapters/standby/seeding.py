"""Creates a standby of a SQLite database, while the database is in use.

1. From some commit on, SQLite's log is copied, first the whole of it as it is then.
2. The database file is copied byte by byte. A page that changes meanwhile may be copied old, new or half: it is in the
   copied logs, which are applied later.
3. The database is verified against its checksums, and the standby is compared with it.
4. The standby is declared complete: from then on no commit is acknowledged without it.

The process that does this must not use SQLite for the same database: closing the file drops the locks that SQLite
holds.

Manual: docs/internals/standbys.md.
"""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from app.adapters.standby.copy_check import compare_standby, verify_database
from app.adapters.standby.inspection import INCOMPLETE
from app.adapters.standby.link import COMPLETE, DAMAGED, SEEDING, CopyLink, StandbyLink, commits_stopped
from app.adapters.standby.log_copy import LogCopy
from app.adapters.standby.log_files import DATABASE, DATABASE_FOLDER
from app.adapters.standby.page_scrub import STEP_PAGES
from app.adapters.standby.page_sums import PageSums, SumsHead
from app.adapters.standby.wal_frames import PAGE_BYTES, page_checksum
from app.core.errors import Corrupt, Unavailable
from app.runtime.durable_files import sync_directory, write_whole


def seed_standby(
    database: Path, place: str, target: Path, complete: Callable[[], object], spend: Callable[[int], object]
) -> None:
    """Create a standby of `database` in the directory `target`, which must have no folder `metadata`.

    `complete` is called at the end while no commit can happen: it copies what else belongs to the server, and records
    that the standby is complete. `spend` is called with the number of bytes read, and may wait. Raises OSError,
    Corrupt, Unavailable when the standby was ended meanwhile, and what `complete` raises.
    """
    directory = target / DATABASE_FOLDER
    directory.mkdir(mode=0o700)  # without parents, so that a disk that has vanished is not created again
    (directory / INCOMPLETE).touch()
    sync_directory(directory)
    sync_directory(target)
    with closing(CopyLink(database)) as link:
        with commits_stopped(database):
            attempt = link.read().attempts + 1
            link.write(link.read().with_standby(StandbyLink(place, str(target), attempt, SEEDING)))
        try:
            with commits_stopped(database):
                ship_commits(database)
            _copy_file(database, directory / DATABASE, spend)
            _verify(database, target, link, spend)
            with commits_stopped(database):
                ship_commits(database)
                standby = link.read().find(attempt)
                if standby is None:
                    raise Unavailable("the disk of the standby failed while the database was copied to it")
                (directory / INCOMPLETE).unlink()
                sync_directory(directory)
                link.write(link.read().with_standby(standby._replace(phase=COMPLETE)))
                complete()
        except BaseException:
            with commits_stopped(database):
                link.write(link.read().without(attempt))
            raise


def ship_commits(database: Path) -> None:
    """Complete what is committed; the caller holds the commit lock. Without a wal-index no process has the database
    open, and all of it is in its file."""
    if Path(f"{database}-shm").exists():
        with closing(LogCopy(str(database), CopyLink(database))) as copy:
            copy.ship()


def _verify(database: Path, target: Path, link: CopyLink, spend: Callable[[int], object]) -> None:
    problem = verify_database(database, spend)
    if problem:
        with commits_stopped(database):
            link.set_fault(DAMAGED, f"it {problem}")
        raise Corrupt(f"the database {problem}")
    problem = compare_standby(database, target, spend)
    if problem:
        raise Corrupt(f"the new standby {problem}")


def _copy_file(source: Path, target: Path, spend: Callable[[int], object]) -> None:
    """Copy the file, and record the checksums of what was copied."""
    pages = 0
    with (
        source.open("rb") as old,
        target.open("wb", buffering=0) as new,
        closing(PageSums(target, create=True)) as sums,
    ):
        while piece := memoryview(old.read(STEP_PAGES * PAGE_BYTES)):
            write_whole(new.fileno(), piece)
            os.fdatasync(new.fileno())
            begins = enumerate(range(0, len(piece) - PAGE_BYTES + 1, PAGE_BYTES), pages + 1)
            sums.put({page: page_checksum(piece[begin : begin + PAGE_BYTES]) for page, begin in begins})
            pages += len(piece) // PAGE_BYTES
            spend(len(piece))
        os.fsync(new.fileno())
        sums.write_head(SumsHead(pages=pages))
