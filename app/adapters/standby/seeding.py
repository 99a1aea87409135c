"""Creates a standby of a SQLite database, while the database is in use.

1. From some commit on, SQLite's log is copied, first the whole of it as it is then.
2. The database file is copied byte by byte. A page that changes meanwhile may be copied old, new or half: it is in the
   copied logs, which are applied later.
3. Each page must match its checksum as it is copied, or else be in those logs, which are verified too.
4. The standby is declared complete: from then on no commit is acknowledged without it.

The process that does this must not use SQLite for the same database: closing the file drops the locks that SQLite
holds.

Manual: docs/internals/standbys.md.
"""

from collections.abc import Callable, Collection
from contextlib import closing
from functools import partial
from pathlib import Path

from app.adapters.standby.copy_check import describe_damage, verify_logs
from app.adapters.standby.failures import last_failure
from app.adapters.standby.file_copy import FileCopy, create_folder
from app.adapters.standby.inspection import INCOMPLETE
from app.adapters.standby.link import COMPLETE, DAMAGED, SEEDING, CopyLink, StandbyLink, commits_stopped
from app.adapters.standby.log_copy import LogCopy
from app.adapters.standby.log_files import DATABASE_FOLDER
from app.adapters.standby.page_scrub import STEP_PAGES, PageScrub
from app.adapters.standby.wal_frames import PAGE_BYTES, page_checksum
from app.core.errors import Corrupt, Unavailable
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists


def seed_standby(
    database: Path, place: str, target: Path, complete: Callable[[], object], spend: Callable[[int], object]
) -> None:
    """Create a standby of `database` in the directory `target`, whose folder `metadata` is absent or incomplete.

    `complete` is called at the end while no commit can happen: it copies what else belongs to the server, and records
    that the standby is complete. `spend` is called with the number of bytes read, and may wait. Raises OSError,
    Corrupt, Unavailable when the standby was ended meanwhile, and what `complete` raises.
    """
    directory = target / DATABASE_FOLDER
    create_folder(directory)
    with closing(CopyLink(database)) as link:
        with commits_stopped(database):
            attempt = link.read().attempts + 1
            link.write(link.read().with_standby(StandbyLink(place, str(target), attempt, SEEDING)))
        try:
            with commits_stopped(database):
                _ship_to(database, link, attempt)
            outdated = _copy_file(database, directory, link, spend)
            with commits_stopped(database):
                _ship_to(database, link, attempt)
            _verify_logs(database, target, outdated, spend)
            with commits_stopped(database):
                standby = _ship_to(database, link, attempt)
                (directory / INCOMPLETE).unlink()
                sync_directory(directory)
                link.write(link.read().with_standby(standby._replace(phase=COMPLETE)))
                complete()
        except BaseException:
            with commits_stopped(database, even_if_abandoned=True):  # no successor has this attempt
                link.write(link.read().without(attempt))
            raise


def ship_commits(database: Path) -> None:
    """Complete what is committed; the caller holds the commit lock. Without a wal-index no process has the database
    open, and all of it is in its file."""
    if exists(f"{database}-shm"):
        with closing(LogCopy(str(database), CopyLink(database))) as copy:
            copy.ship()


def _ship_to(database: Path, link: CopyLink, attempt: int) -> StandbyLink:
    """As `ship_commits`; returns the state of the new standby. Raises Unavailable if that has been dropped."""
    ship_commits(database)
    standby = link.read().find(attempt)
    if standby is None:
        raise Unavailable(last_failure(database.parents[1]) or "the standby was dropped during the copy")
    return standby


def _copy_file(database: Path, directory: Path, link: CopyLink, spend: Callable[[int], object]) -> set[int]:
    """Copy and verify the file. Returns the pages of which the database has a newer version."""
    outdated: set[int] = set()
    with (
        database.open("rb") as source,
        closing(PageScrub(database, partial(commits_stopped, database))) as scrub,
        closing(FileCopy(directory, spend)) as copy,
    ):
        damaged: list[int] = []
        while not damaged and copy.pages % STEP_PAGES == 0:
            piece = memoryview(source.read(STEP_PAGES * PAGE_BYTES))
            step = range(copy.pages + 1, copy.pages + 1 + len(piece) // PAGE_BYTES)
            if not step:
                break
            checksums = {page: page_checksum(piece[at * PAGE_BYTES :][:PAGE_BYTES]) for at, page in enumerate(step)}
            if differing := scrub.differing(step, checksums):
                damaged = scrub.damaged(range(min(differing), max(differing) + 1))
                outdated |= differing
            copy.append(piece[: len(step) * PAGE_BYTES], checksums)
        if problem := describe_damage(len(damaged or scrub.damaged(scrub.pages()[copy.pages :]))):
            with commits_stopped(database):
                link.set_fault(DAMAGED, f"it {problem}")
            raise Corrupt(f"the database {problem}")
        copy.finish()
    return outdated


def _verify_logs(database: Path, target: Path, outdated: set[int], spend: Callable[[int], object]) -> None:
    def on_log(pages: Collection[int]) -> None:
        outdated.difference_update(pages)
        spend(len(pages))  # shows progress

    if problem := verify_logs(database, target, on_log):
        raise Corrupt(f"the new standby {problem}")
    if outdated:
        raise Corrupt(f"the new standby differs from the database in {len(outdated)} of its pages")
