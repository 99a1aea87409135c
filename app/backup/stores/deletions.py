"""The file in which a prune announces the packs that it is about to delete. No new backup relies on those.

A deletion can stall, and take effect after the prune has lost its lock. A listing can also show a pack that is gone.
"""

from collections.abc import Iterable
from typing import Final

from app.backup.rules.manifests import decode_document, encode_document
from app.backup.stores.files import BackupFiles
from app.core.errors import Corrupt, Missing

_FILE: Final = "deletions.json"
BATCH_PACKS: Final = 128  # announced at once; 7 KiB, which a nearly full destination must have room for
_PACKS_MAX: Final = 4_096  # the last ones stay in the file; 230 KiB


class Deletions:
    """For one run. `unfinished`: the announced packs that may still exist. Methods raise StoreError."""

    def __init__(self, files: BackupFiles) -> None:
        self.unfinished: list[str] = []
        self._files = files
        self._earlier: frozenset[str] = frozenset()

    def read(self) -> None:
        """Before the packs are listed."""
        self.unfinished = []
        try:
            self._earlier = frozenset(map(str, decode_document(self._files.read(_FILE))["packs"]))
        except (Missing, Corrupt, LookupError, TypeError):  # as after the prune of an earlier release
            self._earlier = frozenset()

    def was_announced(self, path: str) -> bool:
        """Whether an earlier prune announced this pack."""
        return path in self._earlier

    def note_listed(self, path: str) -> bool:
        """For each pack in the listing. Returns as `was_announced`."""
        if is_announced := self.was_announced(path):
            self.unfinished.append(path)
        return is_announced

    def announce(self, paths: Iterable[str]) -> None:
        """The caller holds the destination's lock, and confirms it between this call and each deletion."""
        self.unfinished = [*self.unfinished, *paths][-_PACKS_MAX:]
        self._files.write(_FILE, encode_document({"packs": self.unfinished}))
