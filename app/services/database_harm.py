"""The harm of continuing with an older database, when the newer one is gone and cannot be compared."""

from collections.abc import Iterator
from typing import Final

from app.core.errors import S3Error, StoreError
from app.core.harm import PUBLIC, UNLOCKED, Harm, summarize
from app.ports.metadata import MetadataStore
from app.services.auth.acls import is_public
from app.services.lookups import all_buckets

_UNDONE: Final = Harm(
    UNLOCKED, "newer object locks, legal holds, snapshots and access restrictions, which are undone", 0, complete=False
)


def older_database_harm(store: MetadataStore) -> tuple[Harm, ...]:
    """It needs no consent. A failed check is reported as unknown harm, because the recovery has succeeded."""
    return summarize((_UNDONE, *_public_buckets(store)), (PUBLIC, UNLOCKED))


def _public_buckets(store: MetadataStore) -> Iterator[Harm]:
    try:
        for bucket in filter(is_public, all_buckets(store)):
            yield Harm(PUBLIC, "buckets that are public", examples=(bucket.name,))
    except (StoreError, S3Error, ValueError) as error:  # the last two: a damaged row
        yield Harm(PUBLIC, f"buckets that could not be checked ({error})", 0, complete=False)
