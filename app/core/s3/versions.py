"""Version ids, the versioning configuration, and the position of versions within their key.

A version id is `null`, or 32 characters of base64url: 16 bytes of id and 8 bytes of sequence number. The number
locates the version without an index of ids. Clients must treat it as opaque. A version that came from MinIO is named by
its UUID instead, and has a number in a range of its own.
"""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from typing import Final, NamedTuple
from uuid import UUID

from app.core.errors import S3Error
from app.core.model import NULL_VERSION, NULL_VERSION_REF, UUID_SEQS, Bucket, Version, VersionId, Versioning, VersionRef
from app.core.s3 import xml
from app.core.s3.lifecycle import VersionFacts
from app.core.s3.xml import Writer

NULL_VERSION_ID: Final = "null"
_TEXT_CHARS: Final = 32
_SEQ_END: Final = 2**56
"""Greater than every number. The leading zeros of the number distinguish our ids from those of other stores."""
_CHANCE_BITS: Final = 12
CLOCK_SKEW_MS: Final = 900_000  # as for signatures; a version that is further ahead was dated by a wrong clock
SHARED_CONFIG: Final = "shared"
"""Kind of the configuration that a bucket has once another store has versions of it too. It is never removed, and it is
set only when every node of a cluster reads dated numbers (`ClusterState.all_nodes_read`)."""
SHARED_BY_MIGRATION: Final = b"{}"
"""Its document in a bucket that a migration or takeover has created."""
MIGRATED_HEADER: Final = "x-zapfs-migrated"
"""A HeadBucket or ListBuckets with this header gets it back, with "true" if the bucket, or any bucket of the account,
came from another store, and otherwise with "false"."""


MIGRATION_CONFIG: Final = "migration"
"""Kind of the configuration that a bucket has while it moves in from another store (migration.py)."""
MINIO_IDS_CONFIG: Final = "minio-ids"
"""Kind of the configuration that it has besides, if its versions keep MinIO's ids. Release 0.4.0 ignores it, but would
reject a new field in the other one."""
_UUID: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
"""The version ids of MinIO, which objects keep when they move in. Stores find them by id alone: their number is 0."""
ANY_SEQ: Final = _SEQ_END
"""A scan behind this number begins with the newest version of its key."""


def uuid_seq(made_ms: int) -> int:
    """The number of a version of MinIO, with room on both sides for versions of the same time."""
    return UUID_SEQS.start + 2**32 + (min(max(0, made_ms), 2**42) << 4)


def version_text(version: Version) -> str:
    """The version id in requests and responses."""
    if version.version_id == NULL_VERSION:
        return NULL_VERSION_ID
    if version.seq in UUID_SEQS:
        return str(UUID(bytes=version.version_id))
    return urlsafe_b64encode(version.version_id + version.seq.to_bytes(8, "big")).decode("ascii")


def version_ref_text(ref: VersionRef) -> str:
    """As `version_text`, for a position."""
    if ref.version_id == NULL_VERSION:
        return NULL_VERSION_ID
    if not ref.seq or ref.seq in UUID_SEQS:
        return str(UUID(bytes=ref.version_id))
    return urlsafe_b64encode(ref.version_id + ref.seq.to_bytes(8, "big")).decode("ascii")


def least_seq(bucket: Bucket, made_ms: int, version_id: VersionId) -> int:
    """The least number that a new version may get: 0, so that it gets the next one, or `dated_seq` in a bucket with
    SHARED_CONFIG."""
    return dated_seq(made_ms, version_id) if SHARED_CONFIG in bucket.configs else 0


def dated_seq(made_ms: int, version_id: VersionId) -> int:
    """A number by time, then by chance. So two stores that exchange versions order them alike."""
    return (made_ms << _CHANCE_BITS) + int.from_bytes(version_id[-2:], "big") % (1 << _CHANCE_BITS)


def not_before(version: Version, previous_ms: int) -> Version:
    """A version that becomes the newest of its key, dated no earlier than the one before it.

    A time that is further ahead than clocks may differ is wrong, and is not passed on: lifecycle rules would not reach
    the key's later versions until then. No cache is misled, because If-Modified-Since with a future date is ignored.
    """
    is_behind = 0 < previous_ms - version.modified_ms <= CLOCK_SKEW_MS
    return version._replace(modified_ms=previous_ms) if is_behind else version


def response_version_id(version: Version, versioning: Versioning) -> str:
    """The `x-amz-version-id` of a version; "" (no header) in a bucket that never had versioning."""
    if versioning is Versioning.OFF and version.version_id == NULL_VERSION:
        return ""
    return version_text(version)


def written_version_id(version: Version) -> str:
    """The `x-amz-version-id` in the response to a write; "" (no header) for the null version."""
    return "" if version.version_id == NULL_VERSION else version_text(version)


def version_ref_of(version: Version) -> VersionRef:
    """The position of a version."""
    return NULL_VERSION_REF if version.version_id == NULL_VERSION else VersionRef(version.seq, version.version_id)


def parse_version_id(text: str) -> VersionRef:
    """The position in a version id. Raises InvalidArgument for an id that this server cannot have made."""
    if text == NULL_VERSION_ID:
        return NULL_VERSION_REF
    if _UUID.fullmatch(text):
        return VersionRef(0, UUID(text).bytes)
    if len(text) == _TEXT_CHARS and text.isascii():
        try:
            raw = urlsafe_b64decode(text)
        except ValueError:
            raw = b""
        seq = int.from_bytes(raw[16:], "big")
        if len(raw) == _TEXT_CHARS * 3 // 4 and 0 < seq < _SEQ_END and urlsafe_b64encode(raw).decode("ascii") == text:
            return VersionRef(seq, raw[:16])
    fields = {"ArgumentName": "versionId", "ArgumentValue": text}
    raise S3Error("InvalidArgument", "Invalid version id specified", fields=fields)


# The versioning configuration.

_ROOT: Final = "VersioningConfiguration"
_STATES: Final = {"Enabled": Versioning.ENABLED, "Suspended": Versioning.SUSPENDED}


def parse_versioning(document: bytes) -> Versioning:
    """The state in a VersioningConfiguration. Raises MalformedXML, IllegalVersioningConfigurationException (without a
    state), NotImplemented (MFA delete)."""
    tags = frozenset({"Status", "MfaDelete", "MFADelete"})
    root = xml.parse_xml(document, _ROOT)
    if any(xml.local_name(child) in ("ExcludedPrefixes", "ExcludeFolders") for child in root):
        raise S3Error("NotImplemented", "Versioning applies to every key: prefixes and folders cannot be excluded.")
    texts = xml.child_texts(root, tags)
    mfa = texts.get("MfaDelete") or texts.get("MFADelete") or "Disabled"
    if mfa not in ("Enabled", "Disabled"):
        raise S3Error("MalformedXML", reason="MfaDelete is neither Enabled nor Disabled")
    if mfa == "Enabled":
        raise S3Error("NotImplemented", "MFA delete is not implemented by this server.")
    if "Status" not in texts:
        raise S3Error("IllegalVersioningConfigurationException", "The Versioning element must be specified")
    if texts["Status"] not in _STATES:
        raise S3Error("MalformedXML", reason="Status is neither Enabled nor Suspended")
    return _STATES[texts["Status"]]


def versioning_document(versioning: Versioning) -> Writer:
    """The VersioningConfiguration of a bucket; empty if it never had versioning."""
    writer = Writer(_ROOT)
    if versioning is not Versioning.OFF:
        writer.text("Status", versioning.value)
    return writer


# Versions with what lifecycle rules need to know about their position.


class ScanPosition(NamedTuple):
    """The position of a scan: behind the version `seq` of `key`, which was created at `made_ms`. `newer`: noncurrent
    versions up to and including it. The start has an empty key."""

    key: bytes = b""
    seq: int | None = None
    made_ms: int = 0
    newer: int = 0


class ScannedVersion(NamedTuple):
    """A version, its facts, and the position behind it."""

    version: Version
    facts: VersionFacts
    place: ScanPosition


def describe_versions(
    rows: Sequence[Version], place: ScanPosition, last: bool, keeps_versions: bool
) -> list[ScannedVersion]:
    """The versions of one page of a scan that began at `place`, in order.

    `last`: no page follows. Otherwise the page's last row is left for the next page: it only shows whether the row
    before it is alone. Such a page needs two rows or more.
    """
    found: list[ScannedVersion] = []
    for index, version in enumerate(rows if last else rows[:-1]):
        same = place.seq is not None and place.key == version.key
        follower = rows[index + 1] if index + 1 < len(rows) else None
        newer = place.newer if same else 0
        facts = VersionFacts(
            version.key,
            version.size,
            version.attributes.tags,
            version.attributes.storage_class,
            version.modified_ms,
            version.delete_marker,
            place.made_ms if same else None,
            newer,
            alone=not same and (follower is None or follower.key != version.key),
            keeps_versions=keeps_versions,
        )
        # Delete markers do not count as newer versions, so a rule keeps one version too many rather than one too few.
        counts = same and not version.delete_marker
        place = ScanPosition(version.key, version.seq, version.modified_ms, newer + counts)
        found.append(ScannedVersion(version, facts, place))
    return found
