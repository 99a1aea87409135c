"""An in-process server with a versioned bucket."""

from pathlib import Path

from app.core.checksums import NOTHING_DECLARED
from app.core.model import Version, Versioning, VersionRef
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.listing import ListingQuery
from app.core.s3.versions import version_ref_of
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.objects import DeleteRequest, DeleteResult, ObjectRead, ReadSelection
from tests.support.in_process_server import BytesBody, InProcessServer


class Versioned(InProcessServer):
    """A server with a bucket that has versioning, and what tests do to it."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.buckets.create(self.call(), "bucket", NewBucket())
        self.versioning(Versioning.ENABLED)

    def versioning(self, state: Versioning) -> None:
        self.buckets.set_versioning(self.call(), "bucket", "", state)

    def stack(self, key: bytes, *bodies: bytes) -> list[VersionRef]:
        return [version_ref_of(self.write(key, body)) for body in bodies]

    def write(self, key: bytes, body: bytes, wanted: WriteOptions = NO_WRITE_OPTIONS) -> Version:
        incoming = UploadBody(BytesBody(body), NOTHING_DECLARED)
        return self.objects.put(self.call(), ObjectRef("bucket", key), wanted, incoming).version

    def read(self, key: bytes, place: VersionRef | None = None) -> bytes:
        read = self.objects.get(self.call(), ObjectRef("bucket", key, place), ReadSelection())
        assert read.pieces is not None
        try:
            return b"".join(bytes(piece) for piece in read.pieces)
        finally:
            read.pieces.close()

    def head(self, key: bytes, place: VersionRef | None = None) -> ObjectRead:
        return self.objects.head(self.call(), ObjectRef("bucket", key, place), ReadSelection())

    def remove(self, key: bytes, place: VersionRef | None = None, bypass: bool = False) -> DeleteResult:
        return self.deleting.delete(self.call(), DeleteRequest(ObjectRef("bucket", key, place), bypass=bypass))

    def listed(self, query: ListingQuery = ListingQuery(), after: str = "") -> list[tuple[bytes, bool, bool]]:  # noqa: B008 -- a value
        found = self.listing.versions(self.call(), "bucket", "", query, after)
        return [
            (version.key, version.delete_marker, latest)
            for version, latest in zip(found.page.items, found.latest, strict=True)
        ]
