"""In a takeover, a copy that a client has changed is a local write: it outlasts what MinIO does during a rollback.

The source of another migration still serves clients. Its later writes win, because nothing would report their loss.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import takewhile

from app.core.model import Attributes, Version
from app.core.s3.migration import AMENDMENTS, VOLUME_REMOTE, MovingBucket, amendment_note
from app.ports.metadata import Amend, MetadataStore
from app.services.lookups import has_note


def is_kept(store: MetadataStore, moving: MovingBucket, copy: Version) -> bool:
    """Whether a copy stays although the source has replaced or deleted it. Raises StoreError."""
    return moving.remote == VOLUME_REMOTE and any(has_note(store, amendment_note(copy, name)) for name in AMENDMENTS)


def removable(store: MetadataStore, moving: MovingBucket, copies: Sequence[Version]) -> list[Version]:
    """Of the copies that the source has deleted, newest first, those that are older than every kept one. Removing the
    newer ones could publish the kept one as the current version. Raises StoreError."""
    return list(takewhile(lambda copy: not is_kept(store, moving, copy), reversed(copies)))[::-1]


def stamped(amend: Amend) -> Amend:
    """The same change, which also advances the time of the last change of tags by a millisecond. The transaction that
    replaces or deletes a copy cannot read notes, and would otherwise miss a change that has set the same values."""

    def apply(version: Version) -> Attributes:
        attributes = amend(version)
        tags_ms, *others = attributes.replication.changed_ms
        changed_ms = (tags_ms + 1, others[0], others[1], others[2])
        return replace(attributes, replication=attributes.replication._replace(changed_ms=changed_ms))

    return apply
