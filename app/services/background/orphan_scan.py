"""Schedules the walks over all blobs and all chunk references, and saves their position.

A pass advances while blobs are being written or deleted, when the disks are awake anyway, and in the daily window.
Used by the process that has the lease of garbage collection. Manual: docs/reference/garbage-collection.md.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from itertools import islice
from typing import Final

from app.core import limits
from app.core.model import FoundBlob
from app.core.partitions import created_ms_of
from app.core.s3.lifecycle import DAY_MS
from app.ports.metadata import MetadataStore
from app.ports.storage import BlobName, ChunkStore
from app.services.background.quarantine import Warn
from app.services.lookups import read_note

_NOTE: Final = "gc/scan"
_PAGE: Final = limits.SWEEP_ROWS * 8  # blobs, and references
_BURST_PAGES: Final = 8  # of a run at the start of a pass or in the window: 6 million blobs an hour
_SAVE_MS: Final = 60_000
_AGE_MS: Final = limits.ORPHAN_SECONDS_MIN * 1000

Check = Callable[[list[FoundBlob]], int]
"""Examines blobs, and returns the number of new orphans."""


@dataclass(slots=True)
class _Pass:
    """The note. `blob`, `reference`: the last ids that were checked, in hexadecimal; None when that walk has ended."""

    blob: str | None = None
    reference: list[str] | None = None
    ended_ms: int = 0
    stored: int = -1  # blobs in the chunk store when the pass began
    must_repeat: bool = False  # it found orphans, or skipped blobs whose writes may have been in progress
    ownerless: int = 0  # references
    ownerless_before: int = 0  # in the last complete pass

    @property
    def is_running(self) -> bool:
        return self.blob is not None or self.reference is not None


def _parse(document: bytes) -> _Pass:
    """A damaged note only starts a new pass."""
    try:
        found = _Pass(**json.loads(document))
        for position in (found.blob or "", *(found.reference or ())):
            bytes.fromhex(position)
    except (ValueError, TypeError):
        return _Pass()
    return found


class OrphanScan:
    """Lists the candidates for the quarantine, and counts references without an owner."""

    def __init__(self, store: MetadataStore, chunks: ChunkStore, warn: Warn, is_window: Callable[[], bool]) -> None:
        self._store = store
        self._chunks = chunks
        self._warn = warn
        self._is_window = is_window
        self._pass = _Pass()
        self._names: Iterator[BlobName] | None = None
        self._stored: int | None = None
        self._saved = b""
        self._saved_ms = 0

    @property
    def references_without_owner(self) -> int:
        """As found by the current pass or the last complete one."""
        return max(self._pass.ownerless, self._pass.ownerless_before)

    def run(self, now_ms: int, check: Check, *, hurry: bool) -> bool:
        """Pass the next blobs that are too old for a write in progress to `check`. Returns whether the pass advanced.

        `hurry`: an operator requested the run, so it may wake the disks. Raises StoreError.
        """
        if (saved := read_note(self._store, _NOTE, bytes, b"")) != self._saved:  # by another process
            self._pass, self._saved, self._names = _parse(saved), saved, None
        pages = self._plan(now_ms, hurry)
        current = self._pass
        for _ in range(pages):
            self._check_blobs(now_ms, check)
            self._check_references()
            if not current.is_running:
                current.ended_ms, current.ownerless_before = now_ms, current.ownerless
                break
        # A store that is checked in one run needs no position.
        if (current.is_running or saved) and not (
            pages and current.is_running and abs(now_ms - self._saved_ms) < _SAVE_MS
        ):
            self._save(now_ms)
        return bool(pages)

    def _plan(self, now_ms: int, hurry: bool) -> int:
        """Begin a pass if one is due. Returns the number of pages for this run."""
        last, rested_ms = self._pass, now_ms - self._pass.ended_ms
        if not last.is_running and 0 <= rested_ms < _AGE_MS:
            return 0
        before, self._stored = self._stored, self._chunks.stats().blobs
        is_window = self._is_window()
        if last.is_running:
            return _BURST_PAGES if hurry or is_window else int(before not in (None, self._stored))
        is_recent = 0 <= rested_ms < (DAY_MS // 2 if is_window else 2 * DAY_MS)
        if is_recent and not (hurry or last.must_repeat or last.stored != self._stored):
            return 0
        self._pass = _Pass("", ["", ""], stored=self._stored, ownerless_before=last.ownerless)
        return _BURST_PAGES

    def _check_blobs(self, now_ms: int, check: Check) -> None:
        current = self._pass
        if current.blob is None:
            return
        # After an error, a new iterator repeats the page.
        names, self._names = self._names or self._chunks.names(bytes.fromhex(current.blob)), None
        page = list(islice(names, _PAGE))
        old = [FoundBlob(n.blob_id, n.chunk_id, n.ref_id) for n in page if created_ms_of(n.ref_id) < now_ms - _AGE_MS]
        if old and check(old):
            current.must_repeat = True
        current.must_repeat |= any(abs(created_ms_of(name.ref_id) - now_ms) <= _AGE_MS for name in page)
        current.blob, self._names = (page[-1].blob_id.hex(), names) if len(page) == _PAGE else (None, None)

    def _check_references(self) -> None:
        current = self._pass
        if current.reference is None:
            return
        chunk_id, ref_id = map(bytes.fromhex, current.reference)
        found, after = self._store.references_scrub_step((chunk_id, ref_id), _PAGE)
        current.ownerless += found
        current.reference = None if after is None else [part.hex() for part in after]
        if found:
            reason = "the database is damaged; their chunks are kept. Run zapfs fsck"
            self._warn("chunk references without an owner", found, reason)

    def _save(self, now_ms: int) -> None:
        if (document := json.dumps(asdict(self._pass)).encode()) != self._saved:
            self._store.note_put(_NOTE, document)
            self._saved, self._saved_ms = document, now_ms
