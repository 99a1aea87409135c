"""Moves the chunks of a server that had a single disk to its devices."""

from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import Final, Protocol, TypeVar

from app.core.errors import Conflict, Missing
from app.core.model import BlobId, Bucket, BucketId, Upload, Version
from app.core.snapshot_model import HolderCursor
from app.ports.metadata import MetadataStore
from app.runtime.tasks import Throttle
from app.services.background.rewriting import ChunkRewriter
from app.services.lookups import all_buckets
from app.services.storage.storage_classes import ProfileSelector


class FormerDisk(Protocol):
    """The one disk that a server had before it had several."""

    def has_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """Whether it has each blob, in order."""
        ...


_PAGE_VERSIONS: Final = 256
_RESTS_MAX: Final = 8_640  # calls that are skipped between two passes: a day, at one every 10 s
_Stored = TypeVar("_Stored", Version, Upload)


class FormerDiskEmptier:
    """Moves all chunks off the former disk, at a limited rate.

    A pass moves the open multipart uploads first, so one that is completed meanwhile is found among the versions. Each
    pass finds what the last one could not move. The interval doubles with each further pass that moves nothing.
    `is_done`: a whole pass has left nothing behind."""

    def __init__(
        self,
        store: MetadataStore,
        former: FormerDisk,
        rewriter: ChunkRewriter,
        profiles: ProfileSelector,
        throttle: Throttle,
    ) -> None:
        self._store = store
        self._former = former
        self._rewriter = rewriter
        self._profiles = profiles
        self._throttle = throttle
        self._after: HolderCursor | None = None
        self._buckets: Mapping[BucketId, Bucket] = {}
        self._uploads: Iterator[Upload] | None = None  # None between passes
        self._has_left_some = False
        self._futile_passes = 0  # that began since a chunk was last moved
        self._rests = 0
        self.is_done = False

    def step(self) -> bool:
        """Handle a page of uploads or versions. False at the end of a pass. Raises StoreError; the next call continues
        after the one that failed."""
        if self._rests:
            self._rests -= 1
            return False
        try:
            return self._step()
        except BaseException:
            self._has_left_some = True
            raise

    def _step(self) -> bool:
        if self._uploads is None:
            self._has_left_some = False
            self._futile_passes += 1
            self._buckets = {bucket.bucket_id: bucket for bucket in all_buckets(self._store)}
            self._uploads = self._all_uploads()
        has_uploads = False
        for upload in islice(self._uploads, _PAGE_VERSIONS):
            has_uploads = True
            self._move(self._rewriter.move_upload, upload)
        if has_uploads:
            return True
        page = self._store.holders_walk(self._after, _PAGE_VERSIONS)
        for holder in page:
            version, self._after = holder.version, holder.cursor
            if not version.delete_marker and version.bucket_id in self._buckets:
                self._move(self._rewriter.move, version)
        if not page:
            self._after = self._uploads = None
            self.is_done |= not self._has_left_some
            self._rests = min(_RESTS_MAX, (1 << max(0, self._futile_passes - 1)) - 1)
        return bool(page)

    def _move(self, move: Callable[[_Stored, int, Callable[[BlobId], bool]], int], stored: _Stored) -> None:
        profile = self._profiles.options_for(self._buckets[stored.bucket_id], stored.attributes.storage_class).profile
        try:
            moved = move(stored, profile, lambda blob_id: self._former.has_many([blob_id])[0])
        except (Missing, Conflict):
            self._has_left_some = True  # replaced, deleted or appended to meanwhile
            return
        if moved:
            self._futile_passes = 0
        self._throttle.spend(moved)

    def _all_uploads(self) -> Iterator[Upload]:
        for bucket_id in self._buckets:
            key, upload_id = b"", b""
            while page := self._store.uploads_scan(bucket_id, key, upload_id, None, _PAGE_VERSIONS):
                yield from page
                key, upload_id = page[-1].key, page[-1].upload_id
