"""The messages between two sites, as MessagePack maps.

The sites may run different releases, so names are never changed, new fields have defaults, and unknown ones are
ignored. Versions and buckets travel as their stored rows.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, TypeVar

import msgpack
from xxhash import xxh3_128_digest

from app.adapters.metadata.database import (
    Row,
    bucket_of,
    bucket_row,
    pack_entries,
    page_of,
    version_of,
    version_values,
)
from app.core.errors import Corrupt
from app.core.model import Bucket, BucketId, ContentPage, Version
from app.core.s3.notifications import WATCH_CONFIG
from app.core.s3.versions import MIGRATION_CONFIG
from app.core.site_changes import MARK_CONFIG
from app.ports.sites import KeyState, NamedConfig, VersionWithPage

M = TypeVar("M")

ATTACH_PURPOSE: Final = "site"
"""Of the token that proves the primary's master key."""
_LOCAL_CONFIGS: Final = (MARK_CONFIG, MIGRATION_CONFIG, WATCH_CONFIG)


class Ask(NamedTuple):
    """The request of every call."""

    term: str = ""
    turn: int = 0  # the highest that the follower has received
    arguments: Any = ()


class Hello(NamedTuple):
    """What a site says of itself."""

    role: str
    term: str
    root_id: str  # the canonical id of its root account
    probe: bytes  # the note by which a site recognizes itself
    root_keys: tuple[str, ...]  # the access keys of root that follow
    own_keys: tuple[str, ...]  # those that do not
    has_follower: bool
    peer_url: str
    complete_ms: int
    versions: int
    stored_bytes: int
    unfinished: str  # work that prevents a planned switch; "" for none
    features: tuple[str, ...] | None = None  # see fitness.py; None from release 0.6.0
    replaced_term: str = ""  # of the primary that it took over from, unless it has had another follower since


class PassCursor(NamedTuple):
    """The position of a pass over the queue. The default begins one."""

    queue: str = ""
    began_ms: int = 0  # 0 if the pass proves nothing
    until_ms: int = 0  # the newest change at its beginning
    after_ms: int = -1
    after_id: bytes = b""


class ChangesPage(NamedTuple):
    """The next changes, and the present state of everything that they name."""

    turn: int
    has_gap: bool  # changes were confirmed that the follower does not remember
    cursor: Row  # a PassCursor
    is_last: bool
    identities: str  # their digest; "" if it is unknown
    changes: Any  # the fields of each Change
    keys: Any  # see `key_row`
    buckets: Any  # the id, and `settings_row` or None for a deleted bucket


class ReportResponse(NamedTuple):
    """The primary's response to a report."""

    identities: str
    is_handed_over: bool  # no bucket accepts writes
    settle_s: float  # how long a gateway may still create buckets after that
    features: tuple[str, ...] | None = None  # as in Hello


class FollowedBucket(NamedTuple):
    """A bucket of the primary. `named`: None if they were not read."""

    bucket: Bucket
    named: list[NamedConfig] | None


def pack(message: Any) -> bytes:
    """A named tuple becomes a map, and those within it become arrays."""
    fields = message._asdict() if hasattr(message, "_asdict") else message
    return bytes(msgpack.packb(fields, unicode_errors="surrogatepass"))


def unpack(data: bytes) -> Any:
    """Arrays become tuples. Raises Corrupt."""
    try:
        return msgpack.unpackb(data, use_list=False, unicode_errors="surrogatepass")
    except ValueError as error:
        raise Corrupt(f"the other site sent an invalid message: {error}") from None


def from_fields(kind: type[M], fields: Mapping[str, Any]) -> M:
    """A named tuple from a map. Raises Corrupt."""
    try:
        return kind(**{name: fields[name] for name in kind._fields if name in fields})  # type: ignore[attr-defined]
    except TypeError as error:
        raise Corrupt(f"the other site sent an invalid message: {error}") from None


def settings_row(bucket: Bucket, named: list[NamedConfig] | None) -> Row:
    """Without the configurations that concern only one site."""
    configs = {kind: document for kind, document in bucket.configs.items() if kind not in _LOCAL_CONFIGS}
    return bucket_row(bucket), configs, named


def settings_of(row: Row | None) -> FollowedBucket | None:
    """The inverse of `settings_row`."""
    if row is None:
        return None
    return FollowedBucket(bucket_of(row[0], row[1]), None if row[2] is None else list(row[2]))


def page_row(page: ContentPage) -> Row:
    """To PAGE_COLUMNS."""
    return page.page, page.start, page.more, page.inline, pack_entries(page.chunks)


def key_row(state: KeyState) -> Row:
    """A key of a ChangesPage."""
    versions = [
        (version.seq, version.delete_marker, version_values(version), page and page_row(page))
        for version, page in state.versions
    ]
    return state.bucket_id, state.key, versions, state.absent


def key_state_of(row: Row) -> KeyState:
    """The inverse of `key_row`."""
    bucket_id, key, versions, absent = row
    return KeyState(bucket_id, key, tuple(_stored_version(bucket_id, key, each) for each in versions), absent)


def _stored_version(bucket_id: BucketId, key: bytes, row: Row) -> VersionWithPage:
    seq, delete_marker, values, page = row
    version = version_of(bucket_id, key, seq, values, delete_marker)
    return VersionWithPage(version, page and page_of(version.ref_id, page))


def identity(version: Version) -> tuple[object, ...]:
    """What no change of a stored version alters, and what is the same in its copy."""
    encryption = version.attributes.encryption
    return (
        version.version_id,
        version.seq,
        version.delete_marker,
        version.size,
        version.etag,
        version.modified_ms,
        version.owner,
        version.part_count,
        version.checksum,
        encryption and encryption.wrapped,
    )


def fingerprint(version: Version) -> bytes:
    """Equal at both sites for a version that has followed. Each site decides where it stores the data."""
    chosen = version.attributes
    named = [sorted(each.items()) for each in (chosen.headers, chosen.metadata, chosen.tags)]
    return xxh3_128_digest(pack([identity(version), named, chosen.acl, chosen.lock]))
