"""Values and rules of garbage collection: the pause, the quarantine's limit, and jumps of the clock.

Manual: docs/reference/garbage-collection.md.
"""

import json
from typing import Final, NamedTuple

from app.core import limits
from app.core.model import BlobId, FoundBlob

RESTORED_DATABASE: Final = "the database was restored"  # the reason of a pause
RESTORE_PAUSE: Final = "the server was restored from a backup; lifecycle rules are paused too"
"""The reason of the pause of garbage collection that a restored server starts with."""
PROMOTION_PAUSE: Final = "this site was promoted by force; lifecycle rules are paused too"
PAUSE_NOTE: Final = "gc/pause"
READS_NOTE_PREFIX: Final = "reads/"
"""Followed by a gateway's node id: its oldest read in progress. Gateways of every release write it."""
FORMATS_NOTE_PREFIX: Final = "formats/"
"""Followed by a gateway's node id: the newest format level that it reads. Written from the level SNAPSHOTS on."""
TOTALS_NOTE_PREFIX: Final = "totals/gateway/"
"""Followed by a gateway's node id: when it last ran a release that updates the chunk totals."""


class Pause(NamedTuple):
    """The note PAUSE_NOTE. While it exists nothing is deleted. `lifecycle`: lifecycle rules do not act either.
    `awaits_disks`: a server ends it when it knows that its absent disks have no newer changes."""

    reason: str
    since_ms: int
    lifecycle: bool = False
    awaits_disks: bool = False

    def joined_with(self, later: "Pause") -> "Pause":
        """The pause for both causes. The earlier one keeps its reason, unless it would end by itself."""
        kept = later if self.awaits_disks else self
        return kept._replace(lifecycle=self.lifecycle or later.lifecycle)

    def encode(self) -> bytes:
        """The document of the note."""
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, document: bytes) -> "Pause":
        """A document that cannot be read pauses everything."""
        try:
            fields = json.loads(document)
            lifecycle, awaits_disks = bool(fields.get("lifecycle")), bool(fields.get("awaits_disks"))
            return cls(str(fields["reason"]), int(fields["since_ms"]), lifecycle, awaits_disks)
        except (ValueError, TypeError, LookupError):
            return cls("the pause record is damaged", 0, lifecycle=True)


class QuarantinedBlob(NamedTuple):
    """A blob that no row names. `stored_bytes`: on all devices together."""

    found: FoundBlob
    stored_bytes: int


class ExpiredBlob(NamedTuple):
    """A blob whose quarantine is over, with what the database has of its chunk now: the blob that the row names, if
    any, and whether anything references the chunk."""

    found: FoundBlob
    current: BlobId | None
    referenced: bool


class QuarantineTotals(NamedTuple):
    """The number and size of quarantined blobs.

    `oldest_write_ms`: when the oldest of the blobs was written, 0 without blobs.
    """

    blobs: int = 0
    stored_bytes: int = 0
    oldest_write_ms: int = 0


def are_too_many_orphans(orphans: QuarantineTotals, chunks: int, stored_bytes: int, first_bucket_ms: int) -> bool:
    """Whether interrupted writes are an unlikely explanation for these orphans.

    `chunks`: rows in the database. `stored_bytes`: of all blobs. `first_bucket_ms`: when the oldest bucket was created.
    """
    blobs, total = orphans.blobs, orphans.blobs + chunks
    return (
        blobs >= limits.QUARANTINE_BLOBS_MAX
        or (blobs >= limits.ORPHAN_ALARM_BLOBS_MIN and blobs > total * limits.ORPHAN_ALARM_SHARE)
        or orphans.stored_bytes > max(limits.ORPHAN_ALARM_BYTES_MIN, stored_bytes * limits.ORPHAN_ALARM_SHARE)
        or (blobs >= limits.ORPHAN_ALARM_SMALL_BLOBS_MIN and blobs > total * limits.ORPHAN_ALARM_SMALL_SHARE)
        or (blobs > chunks and orphans.oldest_write_ms < first_bucket_ms)
    )
