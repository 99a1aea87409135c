"""Bucket migration: which versions are missing locally, and the position of each within its key.

Versions from there always get lower numbers than what is written here, so whatever a client writes or deletes here
stays on top, however late a copy comes."""

import heapq
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import Enum
from hashlib import blake2b
from itertools import pairwise
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes
from xml.etree.ElementTree import Element

from app.core.checksums import CLIENT_ALGORITHMS
from app.core.errors import S3Error
from app.core.limits import LIST_KEYS_MAX
from app.core.model import (
    NULL_VERSION,
    Attributes,
    Bucket,
    BucketId,
    Checksum,
    ObjectLock,
    Version,
    VersionId,
    parse_iso_time,
)
from app.core.s3.headers import DEFAULT_CONTENT_TYPE, STANDARD
from app.core.s3.object_lock import COMPLIANCE, GOVERNANCE, LEGAL_HOLD_HEADER, MODE_HEADER, RETAIN_UNTIL_HEADER
from app.core.s3.versions import MIGRATION_CONFIG, MINIO_IDS_CONFIG, dated_seq, parse_version_id, uuid_seq
from app.core.s3.xml import local_name, malformed_xml, parse_flag, parse_xml

_EARLIER_MS: Final = 1 << 38  # 8.7 years: numbers of versions from there are as if they had been made so much earlier
_COUNTED_END: Final = 1 << 44  # greater than the numbers that ZapFS counts; later ones are made of times
_KEPT_HEADERS: Final = (
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
    "x-amz-website-redirect-location",
)
_META: Final = "x-amz-meta-"
_LISTED: Final = ("Version", "DeleteMarker", "Contents")
_ELEMENTS_MAX: Final = 64 * LIST_KEYS_MAX
_FRACTION: Final = re.compile(r"\.([0-9]+)")
_SORTABLE_ID: Final = re.compile(r"[0-9a-f]{32}")  # SeaweedFS: an inverted timestamp, so newer ids sort first


@dataclass(frozen=True, slots=True)
class MovingBucket:
    """The configuration `migration` of a bucket, which it has until it has moved in.

    `migration`: name of the job. `remote`, `source`: the remote, and the bucket's name there. `begun_ms`: since when it
    is served locally. `unversioned`: it never had versioning there. It is Suspended here meanwhile, so that deletions
    are remembered, and responds as if it had none. `disordered`: the source lists keys in an order of its own.
    `closed`: the source is not asked any more. `source_versioned`: whether the source has versioning, once versioning
    was changed on either side; None while that is the opposite of `unversioned`. `keeps_ids`: the bucket has
    MINIO_IDS_CONFIG."""

    migration: str
    remote: str
    source: str
    begun_ms: int
    unversioned: bool = False
    disordered: bool = False
    closed: bool = False
    source_versioned: bool | None = None
    keeps_ids: bool = False

    @property
    def lists_versions(self) -> bool:
        """Whether the source is read with ListObjectVersions."""
        return not self.unversioned if self.source_versioned is None else self.source_versioned

    def document(self) -> bytes:
        """As stored. `source_versioned` is omitted where it is implied, because 0.2.0 rejects unknown fields."""
        fields = asdict(self)
        del fields["keeps_ids"]
        if self.lists_versions != self.unversioned:
            del fields["source_versioned"]
        return json.dumps(fields).encode()

    def is_own(self, version: Version) -> bool:
        """Whether a version was written here, not copied."""
        return version.seq >= dated_seq(self.begun_ms - _EARLIER_MS // 2, NULL_VERSION)

    def follows_source(self, version: Version) -> bool:
        """Whether a version may be deleted or replaced because the source's is. A replica keeps the number that its
        sender gave it, which can be as low as a copy's."""
        return not self.is_own(version) and not version.attributes.replication.replica


def moving_bucket(bucket: Bucket) -> MovingBucket | None:
    """None for a bucket that does not move in."""
    document = bucket.configs.get(MIGRATION_CONFIG)
    if document is None:
        return None
    return MovingBucket(**json.loads(document), keeps_ids=MINIO_IDS_CONFIG in bucket.configs)


class SourceVersion(NamedTuple):
    """A version or delete marker as the source lists it. `version`: its id there; "" in a bucket without versioning.
    `latest`: the listing marks it as the current one. `server_time`: its time is known to be that of the upload, and
    not one that the client chose."""

    key: bytes
    version: str
    modified_ms: int
    size: int = 0
    etag: str = ""
    storage_class: str = STANDARD
    marker: bool = False
    latest: bool = False
    server_time: bool = False

    @property
    def stored_id(self) -> VersionId:
        """Its id here: the same 16 bytes where the source is MinIO or ZapFS, else made of the id there."""
        if self.version in ("", "null"):
            return NULL_VERSION
        try:
            return parse_version_id(self.version).version_id
        except S3Error:
            return blake2b(self.version.encode(), digest_size=16).digest()

    def is_same(self, version: Version) -> bool:
        """Whether the version here is a copy of this one. The null version of a key can be another one each time."""
        if version.version_id != self.stored_id:
            return False
        if version.version_id != NULL_VERSION:
            return True
        return (version.delete_marker, version.modified_ms // 1000, version.size) == (
            self.marker,
            self.modified_ms // 1000,
            self.size,
        ) and (not self.etag or version.etag == self.etag)

    def predates(self, version: Version) -> bool:
        """Whether this null version is older than the copy that it would replace, as after a restore of the source.
        Some responses have only whole seconds."""
        is_older = self.server_time and self.modified_ms <= version.modified_ms - 1000
        return is_older and self.stored_id == version.version_id == NULL_VERSION


def _wanted_seq(moving: MovingBucket, version: SourceVersion) -> int:
    """The number by which a version is where it belongs. That of another ZapFS is kept, since it is part of the id."""
    try:
        counted = parse_version_id(version.version).seq if version.version else 0
    except S3Error:
        counted = 0
    if 0 < counted < _COUNTED_END:
        return counted
    if moving.keeps_ids:
        return uuid_seq(version.modified_ms)
    return max(1, dated_seq(max(0, version.modified_ms - _EARLIER_MS), b"\x08\x00"))


def missing_versions(
    moving: MovingBucket, listed: Sequence[SourceVersion], here: Iterable[Version], is_kept: Callable[[Version], bool]
) -> list[tuple[SourceVersion, int]]:
    """The versions of one key that are not here, each with its number. `listed`: newest first, the newest of all
    included. `here`: the key's versions. `is_kept`: whether a copy must not be replaced.

    Numbers fall strictly in the order of the source, which may date several versions alike.
    """
    rows = list(here)
    copies = {version.version_id: version for version in rows if not moving.is_own(version)}
    if any(version.version_id == NULL_VERSION and not moving.follows_source(version) for version in rows):
        listed = [each for each in listed if each.stored_id != NULL_VERSION]  # it has been replaced or deleted here
    elif NULL_VERSION in copies:
        others = [each for each in listed if each.stored_id != NULL_VERSION or each.is_same(copies[NULL_VERSION])]
        if len(others) < len(listed) and is_kept(copies[NULL_VERSION]):
            listed = others
    same = {each: copies[each.stored_id] for each in listed if _is_copied(each, copies)}
    least, floor = [], 0
    for each in reversed(listed):
        old = copies.get(each.stored_id)
        floor = same[each].seq if each in same else max(floor, 0 if old is None else old.seq) + 1
        least.append(floor)
    taken = {version.seq for version in copies.values()}
    missing, ceiling = [], dated_seq(moving.begun_ms - _EARLIER_MS // 2, NULL_VERSION)
    for each, lowest in zip(listed, reversed(least), strict=True):
        seq = lowest if each in same else max(lowest, min(_wanted_seq(moving, each), ceiling - 1))
        if each not in same:
            while seq in taken and seq + 1 < ceiling:  # by a version that is gone there
                seq += 1
            missing.append((each, seq))
        ceiling = seq
    return missing


def _is_copied(listed: SourceVersion, copies: Mapping[VersionId, Version]) -> bool:
    """Also if the copy is newer, which is then kept."""
    found = copies.get(listed.stored_id)
    return found is not None and (listed.is_same(found) or listed.predates(found))


def removal_note(bucket_id: BucketId, key: bytes, version_id: VersionId, modified_ms: int) -> str:
    """Name of the note that a version from the source was removed here permanently, so that it is not copied again."""
    place = blake2b(key + version_id + (modified_ms // 1000).to_bytes(8, "big", signed=True), digest_size=20)
    return f"{removal_notes(bucket_id)}{place.hexdigest()}"


def null_removal_note(bucket_id: BucketId, key: bytes) -> str:
    """Name of the note that a client permanently deleted the key's null version. It covers every null version that the
    source has or will have, as a delete marker does."""
    return f"{removal_notes(bucket_id)}null/{blake2b(key, digest_size=20).hexdigest()}"


def peak_note(bucket_id: BucketId) -> str:
    """Name of the note with the most versions that the source has listed since the last pass without deletions, and the
    time of what a mass deletion has removed. It is deleted with the removal notes."""
    return f"{removal_notes(bucket_id)}peak"


OTHER_AMENDMENT: Final = "other"
"""A change of the ACL, or one that has set the same values again. Only a takeover records it."""
AMENDMENTS: Final = ("tags", "retention", "hold", OTHER_AMENDMENT)


def amendment_note(version: Version, attribute: str) -> str:
    """Name of the note that a client changed `attribute` (one of AMENDMENTS) of a copied version. It is deleted with
    the removal notes."""
    place = blake2b(version.key + version.version_id + version.seq.to_bytes(8, "big"), digest_size=20)
    return f"{removal_notes(version.bucket_id)}{attribute}/{place.hexdigest()}"


def reread_note(bucket_id: BucketId, version: SourceVersion) -> str:
    """Name of the note that two equal reads confirmed the data of a version, because its ETag did not. It is deleted
    with the removal notes."""
    place = blake2b(version.key + version.stored_id + version.etag.encode(), digest_size=20)
    return f"{reread_notes(bucket_id)}{place.hexdigest()}"


def reread_notes(bucket_id: BucketId) -> str:
    """The name prefix of those notes. It sorts after the notes about removed versions."""
    return f"{removal_notes(bucket_id)}reread/"


def changed_attributes(one: Attributes, other: Attributes) -> list[str]:
    """Which of "tags", "retention" and "hold" differ."""
    pairs = (
        ("tags", one.tags, other.tags),
        ("retention", one.lock[:2], other.lock[:2]),
        ("hold", one.lock.legal_hold, other.lock.legal_hold),
    )
    return [name for name, first, second in pairs if first != second]


def removal_notes(bucket_id: BucketId) -> str:
    """The name prefix of a bucket's removal notes."""
    return f"migration-removed/{bucket_id.hex()}/"


def listed_version(bucket: Bucket, listed: SourceVersion, seq: int, attributes: Attributes | None = None) -> Version:
    """A version that is still at the source only, as responses describe it. It has no content here."""
    return Version(
        bucket.bucket_id,
        listed.key,
        listed.stored_id,
        seq,
        b"",
        listed.size,
        listed.etag,
        listed.modified_ms,
        bucket.owner,
        attributes or Attributes(storage_class=listed.storage_class),
        delete_marker=listed.marker,
    )


# The stored state of a job.


class SourceMarker(NamedTuple):
    """The position behind a version. `version`: its id there, "" behind all versions of the key. `token`: the
    source's continuation token, which is not stored."""

    key: str = ""
    version: str = ""
    token: str = ""


@dataclass(frozen=True, slots=True)
class Migration:
    """A job. `owner`: canonical id of the account that gets the buckets. `state`: starting, running, paused, finishing,
    finished, cancelling or cancelled. `since_ms`: of this state. `forced`: it finishes even if versions cannot be
    copied. `remarks`: what did not come along, by bucket; the rest is under ""."""

    name: str
    remote: str
    owner: str
    created_ms: int
    buckets: tuple[str, ...]
    state: str = "starting"
    since_ms: int = 0
    forced: bool = False
    remarks: Mapping[str, Sequence[str]] = field(default_factory=dict)

    @property
    def is_active(self) -> bool:
        """Whether there is work to do."""
        return self.state in ("running", "finishing", "cancelling")

    @property
    def needs_source(self) -> bool:
        """Whether buckets are copied."""
        return self.state != "cancelling"

    def document(self) -> bytes:
        """As stored."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def parse(cls, document: bytes) -> "Migration":
        """The reverse of `document`."""
        fields = json.loads(document)
        return cls(**{**fields, "buckets": tuple(fields["buckets"])})


MIGRATION_NOTES: Final = "migration/"
"""The name prefix of the notes with Migrations; the rest is the migration's name."""
TAKEOVER: Final = "minio"
"""The name of the migration that takes over a MinIO volume."""
VOLUME_REMOTE: Final = "(volume)"
"""Its source. No other remote can have this name."""
TAKEOVER_NOTE: Final = "takeover-fingerprint"
"""Identifies the bytes of the volume's metadata. Release 0.4.0 has only this note."""
TAKEOVER_CONTENTS_NOTE: Final = "takeover-contents"
"""Digests of the volume's objects, settings and identities, as they were taken over or accepted later."""


def progress_note(migration: str, bucket: str) -> str:
    """Name of the note that says how far a bucket has been copied."""
    return f"migration-bucket/{migration}/{bucket}"


def settings_note(migration: str, bucket: str) -> str:
    """Name of the note with digests of the settings that a bucket got from its source. 0.2.0 wrote none."""
    return f"migration-settings/{migration}/{bucket}"


def recheck_note(migration: str, bucket: str) -> str:
    """Name of the note that makes the next pass copy changed tags and locks, because a comparison found differences."""
    return f"migration-recheck/{migration}/{bucket}"


DIFFERS: Final = "differs from the source: "
"""Begins the reason of a failure whose key has been copied."""


class Obstacle(Enum):
    """Why a bucket makes no progress. `BucketProgress.problem` begins with the value."""

    SOURCE_UNREACHABLE = "the source is unreachable"
    SOURCE_ERROR = "the source returns an error"
    LOCAL_STORAGE = "local storage failed"
    DIFFERENCES = "cannot finish"
    INTERNAL_ERROR = "internal error"


@dataclass(slots=True)
class BucketProgress:
    """How far a bucket has been copied.

    `marker`: the position of the pass under way. `passes`: finished ones. `complete_to`: every key below this one is
    here (latin-1 text); None when all are. `copied`, `copied_bytes`: in all passes. `seen`, `seen_bytes`: what the
    source listed in this pass so far, `last_seen`, `last_seen_bytes`: in the last one. `removed`: versions that were
    deleted there, and here after them. `failures`: (key, version, reason) of this pass, the first of `failed`; `open`:
    how many the last pass left. `problem`: why the bucket makes no progress. `begun_ms`: `since_ms` of the migration
    when the last attempt began. `next_ms`: when the next pass begins. `closed`: it has moved in."""

    marker: SourceMarker = SourceMarker()  # noqa: RUF009 -- a value
    passes: int = 0
    complete_to: str | None = ""
    copied: int = 0
    copied_bytes: int = 0
    seen: int = 0
    seen_bytes: int = 0
    last_seen: int = 0
    last_seen_bytes: int = 0
    removed: int = 0
    failed: int = 0
    failures: list[tuple[str, str, str]] = field(default_factory=list)
    open: int = 0
    problem: str = ""
    begun_ms: int = 0
    next_ms: int = 0
    closed: bool = False

    def document(self) -> bytes:
        """As stored."""
        return json.dumps({**asdict(self), "marker": self.marker[:2]}).encode()

    @classmethod
    def parse(cls, document: bytes) -> "BucketProgress":
        """The reverse of `document`."""
        fields = json.loads(document)
        failures = [(key, version, reason) for key, version, reason in fields["failures"]]
        return cls(**{**fields, "marker": SourceMarker(*fields["marker"]), "failures": failures})

    @property
    def obstacle(self) -> Obstacle | None:
        """The kind of `problem`; None without one, and for a closed bucket."""
        if self.closed or not self.problem:
            return None
        return next((each for each in Obstacle if self.problem.startswith(each.value)), Obstacle.INTERNAL_ERROR)

    @property
    def first_open_key(self) -> bytes | None:
        """Every key below this one is here; None when all are."""
        return None if self.complete_to is None else self.complete_to.encode("latin-1")


# Listings of the source.


class SourcePage(NamedTuple):
    """Versions in the order of the source. `following`: where the next page begins, None at the end."""

    versions: list[SourceVersion]
    following: SourceMarker | None


def read_listing(document: bytes, *, versioned: bool) -> SourcePage:
    """The page in a response to ListObjectVersions or ListObjectsV2, with the versions of each key newest first. A page
    that is not the last one may be empty. Raises MalformedXML."""
    root = parse_xml(document, "ListVersionsResult" if versioned else "ListBucketResult", _ELEMENTS_MAX)
    fields = {local_name(child): child.text or "" for child in root}
    encoded = fields.get("EncodingType") == "url"
    versions = [_listed(child, encoded) for child in root if local_name(child) in _LISTED]
    if versioned:
        versions = _in_version_order(versions)
    if not parse_flag(fields.get("IsTruncated")):
        return SourcePage(versions, None)
    last_key, last_id = (versions[-1].key, versions[-1].version) if versions else (b"", "")
    key = _key(fields.get("NextKeyMarker", ""), encoded) or last_key  # MinIO appends a cache id to the key
    version = fields.get("NextVersionIdMarker") or (last_id if key == last_key else "")
    following = SourceMarker(key.decode("utf-8", "replace"), version, fields.get("NextContinuationToken", ""))
    if following == SourceMarker():
        raise malformed_xml("a truncated page without objects or a marker")
    return SourcePage(versions, following)


def _in_version_order(listed: list[SourceVersion]) -> list[SourceVersion]:
    """A page by key, newest first.

    S3 interleaves versions and delete markers, and that order is authoritative: timestamps are not monotonic. Older
    releases of SeaweedFS and MinIO list the two kinds separately; those are merged by time.
    """
    objects, markers = ([each for each in listed if each.marker is kind] for kind in (False, True))
    is_separated = sum(one.marker != other.marker for one, other in pairwise(listed)) == 1
    by_key: dict[bytes, list[SourceVersion]] = {}
    for each in listed:
        by_key.setdefault(each.key, []).append(each)
    keys = list(by_key)
    if is_separated and all(one.key <= other.key for kind in (objects, markers) for one, other in pairwise(kind)):
        keys.sort()
    ordered = []
    for key in keys:
        stack = by_key[key]
        if is_separated:
            kinds = ([each for each in stack if each.marker is kind] for kind in (stack[0].marker, not stack[0].marker))
            stack = list(heapq.merge(*kinds, key=_age))
        ordered += sorted(stack, key=lambda each: not each.latest)
    return ordered


def _age(version: SourceVersion) -> tuple[bool, int, str]:
    return not version.latest, -version.modified_ms, version.version if _SORTABLE_ID.fullmatch(version.version) else ""


def _key(text: str, encoded: bool) -> bytes:
    return unquote_to_bytes(text.replace("+", " ")) if encoded else text.encode()


def _listed(element: Element, encoded: bool) -> SourceVersion:
    fields = {local_name(child): child.text or "" for child in element}
    key = _key(fields.get("Key", ""), encoded)
    size, modified_ms = fields.get("Size") or "0", _listed_ms(fields.get("LastModified", ""))
    if not key or modified_ms is None or not size.isdecimal():
        raise malformed_xml(f"an object without a key, a size or a time: {key[:64]!r}")
    return SourceVersion(
        key,
        fields.get("VersionId", ""),
        modified_ms,
        int(size),
        fields.get("ETag", "").strip().strip('"').lower(),
        fields.get("StorageClass") or STANDARD,
        local_name(element) == "DeleteMarker",
        fields.get("IsLatest", "").strip().lower() == "true",
    )


def _listed_ms(text: str) -> int | None:
    """A time with its milliseconds, which MinIO reports."""
    seconds = parse_iso_time(text)
    fraction = _FRACTION.search(text)
    return None if seconds is None else seconds * 1000 + (int(fraction[1][:3].ljust(3, "0")) if fraction else 0)


# The object attributes in the headers of a GET or HEAD response.


def attributes_of(headers: Mapping[str, str], tags: Mapping[str, str], is_class: Callable[[str], bool]) -> Attributes:
    """The attributes of an object from another store. `headers`: by lower-case name. `is_class`: whether a storage
    class exists here; others become STANDARD."""
    kept = {"content-type": headers.get("content-type") or DEFAULT_CONTENT_TYPE}
    kept |= {name: headers[name] for name in _KEPT_HEADERS if headers.get(name)}
    metadata = {name[len(_META) :]: value for name, value in headers.items() if name.startswith(_META)}
    storage_class = headers.get("x-amz-storage-class", STANDARD)
    return Attributes(kept, metadata, storage_class if is_class(storage_class) else STANDARD, tags)


def lock_of(headers: Mapping[str, str]) -> ObjectLock:
    """The retention and legal hold in the headers. The date is rounded up to a whole second. Raises ValueError for
    values that S3 does not define."""
    mode, hold = headers.get(MODE_HEADER, "").upper(), headers.get(LEGAL_HOLD_HEADER, "").upper()
    until = headers.get(RETAIN_UNTIL_HEADER, "")
    until_ms = _listed_ms(until) if mode else 0
    if mode not in ("", GOVERNANCE, COMPLIANCE) or hold not in ("", "ON", "OFF") or until_ms is None:
        raise ValueError(f"mode {mode!r} until {until!r}, legal hold {hold!r}")
    if until_ms <= 0:
        mode, until_ms = "", 0
    return ObjectLock(mode, -(-until_ms // 1000) * 1000, hold == "ON", hold == "OFF")


def checksum_of(headers: Mapping[str, str]) -> Checksum | None:
    """The checksum in a response to a request with `x-amz-checksum-mode`."""
    for algorithm in CLIENT_ALGORITHMS:
        if value := headers.get(f"x-amz-checksum-{algorithm.lower()}"):
            is_composite = "-" in value or headers.get("x-amz-checksum-type") == "COMPOSITE"
            return Checksum(algorithm, value, "COMPOSITE" if is_composite else "FULL_OBJECT")
    return None
