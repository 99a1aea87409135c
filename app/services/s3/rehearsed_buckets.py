"""A copy of the buckets on which changes can be tried."""

from collections.abc import Callable
from contextlib import suppress

from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Missing
from app.core.model import Bucket, BucketId, Usage
from app.ports.metadata import MetadataStore


class RehearsedBuckets:
    """The methods of MetadataStore that create, read and configure buckets. Reads fall through to the real store, and
    changes stay in memory. It has no other methods, so no write can reach the real store."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._by_name: dict[str, Bucket] = {}
        self._names: dict[BucketId, str] = {}
        self._created = 0
        self._notes: dict[str, bytes | None] = {}

    def begin_reads(self) -> Callable[[], None]:
        """See MetadataStore. Nothing irreversible rests on a rehearsal."""
        return do_nothing

    def bucket_get(self, name: str) -> Bucket:
        """See MetadataStore."""
        return self._by_name.get(name) or self._keep(self._store.bucket_get(name))

    bucket_get_cached = bucket_get

    def bucket_place(self, bucket: Bucket, source_id: BucketId = b"") -> Bucket:
        """See MetadataStore. A rehearsal has no partitions."""
        return bucket

    def bucket_create(self, bucket: Bucket) -> None:
        """See MetadataStore."""
        with suppress(Missing):
            self.bucket_get(bucket.name)
            raise Conflict("the bucket exists")
        self._keep(bucket)
        self._created += 1

    def bucket_amend(self, bucket_id: BucketId, change: Callable[[Bucket], Bucket]) -> Bucket:
        """See MetadataStore. The bucket must have been read or created here."""
        return self._keep(change(self._by_name[self._names[bucket_id]]))

    def buckets_count(self, owner: str) -> int:
        """See MetadataStore. A rehearsal creates buckets for only one owner."""
        return self._store.buckets_count(owner) + self._created

    def bucket_usage(self, bucket_id: BucketId) -> Usage:
        """See MetadataStore."""
        return self._store.bucket_usage(bucket_id)

    def note_get(self, name: str) -> bytes:
        """See MetadataStore."""
        document = self._notes[name] if name in self._notes else self._store.note_get(name)
        if document is None:
            raise Missing("no such note")
        return document

    def note_put(self, name: str, document: bytes | None) -> None:
        """See MetadataStore."""
        self._notes[name] = document

    def _keep(self, bucket: Bucket) -> Bucket:
        self._by_name[bucket.name], self._names[bucket.bucket_id] = bucket, bucket.name
        return bucket
