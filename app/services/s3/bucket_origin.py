"""Whether buckets came from another store, by a migration or a takeover. That stays true when the copy has ended."""

from collections.abc import Iterable
from functools import cache

from app.core.model import Bucket
from app.core.s3.migration import MIGRATION_NOTES, Migration
from app.core.s3.versions import SHARED_BY_MIGRATION, SHARED_CONFIG
from app.ports.metadata import MetadataStore
from app.services.lookups import notes_below


def any_migrated(store: MetadataStore, buckets: Iterable[Bucket]) -> bool:
    """Whether a migration has created one of the buckets. Raises StoreError."""

    @cache
    def recorded() -> set[str]:
        """Up to release 0.4.0, a replication rule replaced the mark in the bucket."""
        migrations = map(Migration.parse, notes_below(store, MIGRATION_NOTES).values())
        return {name for migration in migrations for name in migration.buckets}

    shared = (bucket for bucket in buckets if SHARED_CONFIG in bucket.configs)
    return any(bucket.configs[SHARED_CONFIG] == SHARED_BY_MIGRATION or bucket.name in recorded() for bucket in shared)
