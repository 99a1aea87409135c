"""Tells lost blobs from deleted ones, which also have too few fragments until every device has deleted them.

A file host cannot ask the database. It leaves such a blob uncounted, and reports its group as not swept, until the
question is decided. See docs/internals/cluster.md.
"""

from collections.abc import Set
from dataclasses import dataclass, field
from typing import Final

from app.core.model import BlobId
from app.services.healing.redundancy import FragmentLocations

CONFIRMATION_MS: Final = 5_000
"""Until the next walk over a group with unconfirmed losses."""
_SUSPECTS_MAX: Final = 16


@dataclass(slots=True)
class Doubts:
    """The doubts of one walk over a group.

    `awaited`: devices that must first catch up with their deletions. `suspects`: the first blobs that look lost.
    `is_unconfirmed`: some of those are not counted. `is_confirmed`: one of them looked lost in the previous walk too.
    `is_partial`: a device that is up did not respond, so blobs that only it holds were not seen.
    """

    awaited: set[int] = field(default_factory=set)
    suspects: set[BlobId] = field(default_factory=set)
    is_unconfirmed: bool = False
    is_confirmed: bool = False
    is_partial: bool = False

    @property
    def is_open(self) -> bool:
        """Whether the counts of the walk may omit lost or weak blobs."""
        return bool(self.awaited) or self.is_unconfirmed or self.is_partial

    def is_leftover(self, blob: FragmentLocations, behind: Set[int]) -> bool:
        """Whether only devices that have missed deletions hold the blob. The walk is then repeated after them."""
        holders = set[int]().union(*blob.where.values())
        if not holders or not holders <= behind:
            return False
        self.awaited |= holders
        return True

    def confirm(self, blob_id: BlobId, previous: "Doubts") -> bool:
        """Whether a blob that looks lost counts. A deletion in progress does not last from one walk to the next."""
        if len(self.suspects) < _SUSPECTS_MAX:
            self.suspects.add(blob_id)
        self.is_confirmed |= blob_id in previous.suspects
        self.is_unconfirmed |= not self.is_confirmed
        return self.is_confirmed
