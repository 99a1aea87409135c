"""Verifies the pages of a SQLite database against their checksums, and learns those that are unknown.

The process that does this must have no SQLite connection to the database: closing the file drops SQLite's locks.

Manual: docs/internals/standbys.md.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext, suppress
from pathlib import Path
from typing import Final

from app.adapters.standby.page_sums import CLEAN, Entry, PageSums, SumsHead
from app.adapters.standby.wal_frames import PAGE_BYTES, frame_heads, log_salts, page_checksum, page_offset
from app.adapters.standby.wal_index import Committed, read_index, read_valid_index
from app.adapters.standby.writeback import read_from_disk
from app.core.errors import Corrupt
from app.runtime.abandonment import stop_if_abandoned

STEP_PAGES: Final = 1_024  # read at once
POSITION_FILE: Final = "scrub.json"  # beside the database
Lock = Callable[[], AbstractContextManager[object]]


def steps(pages: range) -> Iterator[range]:
    """These pages in pieces of STEP_PAGES."""
    return (pages[begin : begin + STEP_PAGES] for begin in range(0, len(pages), STEP_PAGES))


class PageScrub:
    """The files of one database, open until `close`. All methods raise OSError, and Corrupt if the checksums have no
    valid head."""

    def __init__(self, database: Path, lock: Lock = nullcontext, *, reads_disk: bool = True) -> None:
        """Open the files to verify.

        `lock` stops the commits of a database that is in use. `reads_disk`: verify the database file on the disk as
        well as in the page cache, from which SQLite reads it.
        """
        self._reads_disk = reads_disk
        self._path = database
        self._lock = lock
        with ExitStack() as files:
            self._sums = files.enter_context(closing(PageSums(database)))
            self._file = files.enter_context(database.open("rb", buffering=0)).fileno()
            self._files = files.pop_all()

    def close(self) -> None:
        """Close the files."""
        self._files.close()

    def pages(self) -> range:
        """All pages of the database. The size of the file does not count: it may be truncated."""
        return range(1, self._head().pages + 1)

    def damaged(self, pages: range) -> list[int]:
        """Those of these pages that do not match their known checksum. Commits wait only to confirm a mismatch."""
        found: list[int] = []
        for step in steps(pages):
            suspects = self._mismatches(self._sums.entries(step), read_index(self._path))
            if suspects:
                with self._lock():
                    committed, entries = self._committed(), self._sums.entries(step)
                    confirmed = self._mismatches({page: entries[page] for page in suspects & entries.keys()}, committed)
                    found += sorted(self._without_unrecorded(confirmed))
        return found

    def is_known(self) -> bool:
        """Whether the checksums are those of a standby or a stopped server, and the last pages have theirs. They are
        learned in order, so few others can be missing."""
        last = self.pages()[-STEP_PAGES:]
        return self._head().boot == CLEAN and len(self._sums.entries(last)) == len(last)

    def differing(self, pages: range, checksums: dict[int, int]) -> set[int]:
        """Those of these pages whose newest version is known to have another checksum."""
        return {page for page, entry in self._sums.entries(pages).items() if checksums[page] != entry.checksum}

    def learn(self, pages: range) -> None:
        """Record the unknown checksums among these pages from the database file."""
        in_log = None
        for step in steps(pages):
            unknown = set(step) - self._sums.entries(step).keys()
            stop_if_abandoned()
            if unknown and in_log is None:  # before the file is read: a checkpoint may copy these pages at any time
                with self._lock():
                    self._sums.reserve(pages.stop - 1)
                in_log = {page for page, _ in self._read_log()[1]}
            checksums = dict(self._checksums(unknown - (in_log or set())))
            if checksums:
                stop_if_abandoned()
                with self._lock():
                    head = self._head()
                    if head.recorded(committed := self._committed()) >= committed.frames:
                        new = checksums.keys() - self._sums.entries(step).keys()
                        self._sums.put({page: checksums[page] for page in new if page <= head.pages})

    def _head(self) -> SumsHead:
        head = self._sums.head()
        if head is None:
            with self._lock():  # a commit may have been writing it
                head = self._sums.head()
        if head is None:
            raise Corrupt(f"the page checksums of {self._path} are damaged")
        return head

    def _mismatches(self, entries: dict[int, Entry], committed: Committed) -> set[int]:
        frames = {page: frame for page, entry in entries.items() if (frame := entry.frame_in(committed))}
        in_file = entries.keys() - frames.keys()
        found = dict(self._checksums(in_file))
        if self._reads_disk:
            found = dict(found.items() & self._checksums(in_file, from_disk=True))
        with suppress(FileNotFoundError), open(f"{self._path}-wal", "rb", buffering=0) as log:
            for page, frame in frames.items():
                found[page] = page_checksum(os.pread(log.fileno(), PAGE_BYTES, page_offset(frame)))
        return {page for page, entry in entries.items() if found.get(page) != entry.checksum}

    def _checksums(self, pages: Iterable[int], *, from_disk: bool = False) -> Iterator[tuple[int, int]]:
        """Of those pages of one step that the database file has."""
        ordered = sorted(pages)
        if not ordered:
            return
        first = ordered[0]
        length, offset = (ordered[-1] - first + 1) * PAGE_BYTES, (first - 1) * PAGE_BYTES
        stored = read_from_disk(self._path, length, offset) if from_disk else None
        data = memoryview(os.pread(self._file, length, offset) if stored is None else stored)
        for page in ordered:
            if (end := (page - first + 1) * PAGE_BYTES) <= len(data):
                yield page, page_checksum(data[end - PAGE_BYTES : end])

    def _committed(self) -> Committed:
        """The state of the log, from the log itself if it has no valid index. The caller holds the lock."""
        if committed := read_valid_index(self._path):
            return committed
        salts, heads = self._read_log()
        return Committed(len(heads), salts)

    def _without_unrecorded(self, pages: set[int]) -> set[int]:
        """Omit the pages that a commit changed or truncated if its process was killed before it recorded them."""
        committed = self._committed()
        recorded = self._head().recorded(committed)
        heads = self._read_log()[1][recorded:] if recorded < committed.frames else []
        if not heads:
            return pages
        _, size = heads[-1]
        return {page for page in pages if page <= size} - {page for page, _ in heads}

    def _read_log(self) -> tuple[int, list[tuple[int, int]]]:
        """The salts and `frame_heads` of the log. It is opened each time: SQLite creates and deletes it."""
        with suppress(FileNotFoundError), open(f"{self._path}-wal", "rb", buffering=0) as log:
            return log_salts(log.fileno()), frame_heads(log.fileno())
        return 0, []
