"""The file from which `zapfs fsck --resume` continues: the ids of the blobs that were found intact, 16 bytes each.

It needs no checksums and no syncs. A damaged or lost entry names no blob, which is then read again.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from app.core import limits
from app.core.blob_protocol import ID_BYTES
from app.core.model import BlobId
from app.runtime.presence import exists


class JournalFile:
    """app.services.background.bulk_check.CheckJournal. A check continues without it on a full or read-only disk.

    `clock`: monotonic seconds. `report` gets lines for the operator."""

    NAME: Final = "fsck.progress"

    def __init__(
        self, data_dir: Path, clock: Callable[[], float], report: Callable[[str], None], *, resume: bool
    ) -> None:
        self._path = data_dir / self.NAME
        self._clock = clock
        self._report = report
        self._appends = resume
        self._unsaved = bytearray()
        self._saved_s = clock()
        self._count = 0
        self._has_failed = False

    def earlier(self) -> Iterator[BlobId]:
        """See CheckJournal. Raises OSError."""
        if self._appends and exists(self._path):
            self._count = self._path.stat().st_size // ID_BYTES
            self._report(f"resuming: {self._count} chunks that the interrupted check found intact are not read again")
            with self._path.open("rb") as file:
                while len(blob_id := file.read(ID_BYTES)) == ID_BYTES:
                    yield blob_id
        elif self._appends:
            self._report("no interrupted check was found; checking everything")
        elif exists(self._path):
            self._report("starting again; to continue the interrupted check instead, run `zapfs fsck --resume` now")

    def add(self, blob_id: BlobId) -> None:
        """See CheckJournal."""
        self._unsaved += blob_id
        self._count += 1
        if self._clock() - self._saved_s >= limits.PROGRESS_SAVE_SECONDS:
            self._save()
            self._report(f"{self._count} chunks verified so far")

    def discard(self) -> None:
        """Remove the file of a check that is complete."""
        self._unsaved.clear()
        try:
            if exists(self._path):
                self._path.unlink()
        except OSError as error:
            self._report(f"warning: remove {self._path} before the next `zapfs fsck --resume`: {error}")

    def close(self) -> None:
        """Save the rest, unless that would replace the progress of another check."""
        if self._unsaved and (self._appends or not exists(self._path)):
            self._save()

    def _save(self) -> None:
        unsaved, self._unsaved, self._saved_s = self._unsaved, bytearray(), self._clock()
        try:
            with self._path.open("ab" if self._appends else "wb") as file:
                self._appends = True
                file.write(bytes(-file.tell() % ID_BYTES) + unsaved)
        except OSError as error:
            if not self._has_failed:
                self._report(f"warning: cannot save the progress for --resume: {error}")
            self._has_failed = True
