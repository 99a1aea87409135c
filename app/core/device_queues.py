"""The stored format of deletions that wait for an unreachable or slow device.

The blob keeps its row in the deletion queue, with the due time WAITING_MS, until no device has a task for it. A task
has the blob's id, the time at which it was added, and the estimated bytes on that device as decimal text.
See docs/internals/storage.md (Garbage collection).
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from app.core.backup_holds import BLOB_QUEUE, HELD_MS, TOTALS_NOTE

QUEUE_PREFIX: Final = "deletions/"
"""Followed by the number of a device."""
TOTAL_NOTE: Final = "gc/device/"
"""Followed by the number of a device. It exists while the device has tasks, and holds their QueueTotal."""
WAITING_MS: Final = HELD_MS
MARKER_NOTE: Final = f"{TOTALS_NOTE}0/{BLOB_QUEUE}"
"""Exists while any deletion waits. Release 0.4.0 takes it for the total of an ended hold, and makes the rows due."""


def queue_of(device: int) -> str:
    """The name of a device's queue."""
    return f"{QUEUE_PREFIX}{device}"


class QueueTotal(NamedTuple):
    """The tasks of one device."""

    blobs: int = 0
    stored_bytes: int = 0

    def plus(self, blobs: int, stored_bytes: int) -> "QueueTotal":
        """The total after a change, which may be negative."""
        return QueueTotal(max(0, self.blobs + blobs), max(0, self.stored_bytes + stored_bytes))

    def encode(self) -> bytes:
        """The document of its note."""
        return b"%d %d" % self

    @classmethod
    def by_device(cls, notes: Mapping[str, bytes]) -> dict[int, "QueueTotal"]:
        """From the notes below TOTAL_NOTE. A damaged total counts as zero, and its queue is still worked off."""
        return {
            int(name): cls(*(int(field) for field in document.split()[:2] if field.isdigit()))
            for name, document in notes.items()
            if name.isdecimal()
        }
