"""Multipart uploads that were neither completed nor aborted. Manual: docs/reference/garbage-collection.md."""

from typing import Final, NamedTuple

from app.core import limits
from app.core.model import BucketId, RefId

EXPIRY_NOTE: Final = "uploads/minio-expiry"
"""Exists only in a store that was first created with `minio_compatibility`."""
EXPIRY_NOTE_DOCUMENT: Final = b"on"

ACTIVE_UPLOADS: Final = "active-uploads"
"""The queue of *marks*. A process that has a request of an upload in progress keeps one. Its id is that of the upload
followed by a unique one, and it is due at the date when it was written."""
MARK_RENEWAL_SECONDS: Final = 3_600
MARK_LIFETIME_MS: Final = (limits.INTENT_SECONDS + 2 * MARK_RENEWAL_SECONDS) * 1000  # no request outlasts its intent


class IncompleteUpload(NamedTuple):
    """An upload with a summary of its parts."""

    upload_id: RefId
    bucket_id: BucketId
    key: bytes
    initiator: str
    initiated_ms: int
    parts: int
    bytes: int
    last_part_ms: int  # 0 without parts

    @property
    def used_ms(self) -> int:
        """When it was created or got its last part."""
        return max(self.initiated_ms, self.last_part_ms)

    @property
    def is_internal(self) -> bool:
        """Whether it belongs to a job or a migration, which continue or abort their uploads themselves."""
        return self.initiator.partition(" ")[2].startswith(("arn:aws:zapfs:::jobs/", "migration/"))


class UploadSpace(NamedTuple):
    """The parts of incomplete uploads, in bytes before deduplication and compression. The admin API sends the fields by
    name."""

    uploads: int = 0
    bytes: int = 0
    abandoned_uploads: int = 0  # without a new part for a day
    abandoned_bytes: int = 0
