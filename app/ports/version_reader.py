"""The part of the metadata port that reads versions. The store implements it, and so does the view of a snapshot."""

from typing import Protocol

from app.core.model import BucketId, ContentPage, ListedObject, Version, VersionRef


class VersionReader(Protocol):
    """See MetadataStore for each method."""

    def current(self, bucket_id: BucketId, key: bytes) -> Version: ...

    def current_with_content(self, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]: ...

    def version(self, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version: ...

    def version_with_content(
        self, bucket_id: BucketId, key: bytes, place: VersionRef
    ) -> tuple[Version, ContentPage | None]: ...

    def newest(self, bucket_id: BucketId, key: bytes) -> Version: ...

    def currents_scan(
        self, bucket_id: BucketId, start: bytes, inclusive: bool, stop: bytes | None, limit: int
    ) -> list[ListedObject]: ...

    def versions_scan(
        self, bucket_id: BucketId, start: bytes, after_seq: int | None, stop: bytes | None, limit: int
    ) -> list[Version]: ...
