"""Compares the versions of a bucket that is being migrated with its source.

Listings give ids, order, size, ETag and time. Each version is then requested for its headers, metadata, tags, lock,
encryption and checksum. Current versions are checked again with HeadObject and ListObjectsV2, because the copier relies
on the version listing alone.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Final

from gevent.pool import Pool

from app.core.errors import Conflict, Missing
from app.core.model import Attributes, Bucket, Checksum, ObjectLock, Version, iso_time
from app.core.s3.migration import (
    MovingBucket,
    SourceVersion,
    amendment_note,
    changed_attributes,
    checksum_of,
    reread_note,
    settings_note,
)
from app.core.s3.object_lock import COMPLIANCE
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal
from app.services.bucket_migration.copier import VersionCopier
from app.services.bucket_migration.kept_copies import is_kept
from app.services.bucket_migration.scan import MovingPlace, unlisted_copies, unlisted_in_page, versions_beside
from app.services.bucket_migration.source import SourceBucket, SourceFault, SourceObject, SourceUnreachable

_DIFFERENCES_KEPT: Final = 100  # of each bucket
_UNREACHABLE_MAX: Final = 20  # keys in a row, after which the comparison stops
_CONFIRMED_GONE_MAX: Final = 1_000  # further unlisted copies are counted without a request each


@dataclass(slots=True)
class BucketComparison:
    """The findings for one bucket.

    `listed`, `listed_bytes`: versions and delete markers at the source. `same`, `same_bytes`: those with an identical
    copy. `changed_here`: those that clients removed, replaced or retagged locally. `written_here`: versions written
    locally. `different`, `missing`, `gone`: copies that differ, that do not exist, and that the source no longer has.
    `different_settings`: of the bucket. `unchecked`: versions and settings that could not be read at the source.
    `differences` names the first of all these. `notes`: known limits. `digest`: SHA-256 over key, id, size and ETag of
    all identical versions, a line each. `reread`: copies that a second read confirmed, because their ETag did not.
    `removed`: copies that the migration has deleted, because the source had."""

    bucket: str
    listed: int = 0
    listed_bytes: int = 0
    same: int = 0
    same_bytes: int = 0
    changed_here: int = 0
    written_here: int = 0
    different: int = 0
    missing: int = 0
    gone: int = 0
    differences: list[str] = field(default_factory=list)
    digest: str = ""
    different_settings: int = 0
    unchecked: int = 0
    notes: list[str] = field(default_factory=list)
    reread: int = 0
    removed: int = 0

    @property
    def is_complete(self) -> bool:
        """Whether everything was checked, and matches the source unless clients changed it locally."""
        return not (self.different or self.missing or self.gone or self.different_settings or self.unchecked)


class BucketComparer:
    """Compares a migrated bucket with its source. `pause()`: called after each page, lets others work."""

    def __init__(self, store: MetadataStore, copier: VersionCopier, pause: Callable[[], object]) -> None:
        self._store = store
        self._copier = copier
        self._pause = pause

    def compare(
        self,
        bucket: Bucket,
        moving: MovingBucket,
        source: SourceBucket,
        found: BucketComparison,
        *,
        requests: Pool | None = None,
        repair: bool = False,
    ) -> None:
        """Add everything to `found`. `requests`: bounds the requests to the source. `repair`: first give copies the
        tags and locks that were changed at the source. Raises as SourceBucket does."""
        pool = Pool(source.remote.remote.requests) if requests is None else requests
        _Comparison(self._store, self._copier, MovingPlace(bucket, moving, source), found, repair).run(
            pool, self._pause
        )


class _Comparison:
    """One comparison of one bucket."""

    def __init__(
        self, store: MetadataStore, copier: VersionCopier, place: MovingPlace, found: BucketComparison, repair: bool
    ) -> None:
        self._store = store
        self._copier = copier
        self._place = place
        self._found = found
        self._repair = repair
        # A migration that 0.2.0 started has no record of local changes, which a repair must not overwrite.
        self._knows_amendments = copier.has_note(settings_note(place.moving.migration, place.bucket.name))
        self._unreachable = 0
        self._stopped: Exception | None = None

    def run(self, requests: Pool, pause: Callable[[], object]) -> None:
        bucket, moving, source = self._place
        digest, start, ordered, has_unlisted = sha256(), b"", True, False
        for page in source.whole_keys(""):
            here, is_ordered = versions_beside(self._store, bucket, page, start)
            ordered &= is_ordered
            has_unlisted |= any(unlisted_in_page(moving, page, versions) for versions in here.values())
            self._found.written_here += sum(moving.is_own(each) for versions in here.values() for each in versions)
            stacks = [(page.groups[key], here.get(key, [])) for key in sorted(page.groups)]
            for same in requests.map(lambda stack: self._compare_key(*stack), stacks):
                for version in same:
                    digest.update(f"{version.key!r} {version.version} {version.size} {version.etag}\n".encode())
            start = next(reversed(page.groups), start) + b"\0"
            self._continue(pause)
        self._found.digest = digest.hexdigest()
        if has_unlisted or not ordered:
            for copies in unlisted_copies(self._store, self._place, pause, ordered=ordered):
                self._count_gone(copies)
                self._continue(lambda: None)
        if source.versioned and not self._found.missing and not source.is_volume:  # which has only one listing
            self._find_unlisted_objects(pause)

    def _continue(self, pause: Callable[[], object]) -> None:
        if self._stopped is not None:
            raise self._stopped
        pause()

    @contextmanager
    def _asking(self, key: bytes, version: str = "") -> Iterator[None]:
        """Counts what the source does not respond as unchecked."""
        try:
            yield
            self._unreachable = 0
        except (SourceFault, RemoteRefusal, SourceUnreachable) as error:
            self._found.unchecked += 1
            self._note(key, version, f"could not be checked: {error}")
            self._unreachable += isinstance(error, SourceUnreachable)
            if self._unreachable >= _UNREACHABLE_MAX:
                self._stopped = error

    def _note(self, key: bytes, version: str, what: str) -> None:
        if len(self._found.differences) < _DIFFERENCES_KEPT:
            name = key.decode("utf-8", "replace") + (f" ({version})" if version else "")
            self._found.differences.append(f"{name}: {what}")

    def _compare_key(self, listed: Sequence[SourceVersion], here: Sequence[Version]) -> list[SourceVersion]:
        """The versions of one key that have an identical copy."""
        if self._stopped is not None:
            return []
        (bucket, moving, _), found = self._place, self._found
        copies = {version.version_id: version for version in here if not moving.is_own(version)}
        own = {version.version_id for version in here if moving.is_own(version)}
        found.listed += len(listed)
        found.listed_bytes += sum(version.size for version in listed)
        same, above = [], None
        for version in listed:
            copy = copies.get(version.stored_id)
            if copy is not None and not version.is_same(copy) and is_kept(self._store, moving, copy):
                found.changed_here += 1
                continue
            if copy is not None:
                was_reread = self._copier.has_note(reread_note(bucket.bucket_id, version))
                found.reread += was_reread  # not in one statement: other keys are counted meanwhile
                with self._asking(version.key, version.version):
                    same += [version] if self._is_same(version, copy, above) else []
            elif version.stored_id in own or self._copier.was_removed(bucket, version):
                found.changed_here += 1
            else:
                found.missing += 1
                self._note(version.key, version.version, "is missing locally")
            above = copy or above
        found.same += len(same)
        found.same_bytes += sum(version.size for version in same)
        if same and same[0] is listed[0] and not own and self._place.source.versioned:
            self._check_current(copies[listed[0].stored_id])
        return same

    def _is_same(self, version: SourceVersion, copy: Version, above: Version | None) -> bool:
        """Counts a copy that is not. `above`: the copy of the next newer version."""
        faults, amended = _listing_faults(version, copy, above), []
        if not faults and not version.marker:
            bucket, _, source = self._place
            theirs = source.describe(
                version, source.head(version), locks=bucket.object_lock, thorough=not source.is_volume
            )
            wanted = self._copier.attributes(theirs)
            changed = changed_attributes(wanted, copy.attributes)
            amended = [name for name in changed if self._copier.has_note(amendment_note(copy, name))]
            if self._repair and changed != amended:
                copy = self._repaired(copy, wanted, amended)
            faults = _content_faults(theirs, wanted, copy) + self._lock_faults(wanted.lock, copy, amended)
            if wanted.tags != copy.attributes.tags and "tags" not in amended:
                faults.append("its tags differ")
        if faults:
            self._found.different += 1
            self._note(version.key, version.version, "; ".join(faults))
        elif amended:
            self._found.changed_here += 1
        return not faults and not amended

    def _lock_faults(self, theirs: ObjectLock, copy: Version, amended: Sequence[str]) -> list[str]:
        """A lock that a client changed locally may be stronger than the source's, but not weaker."""
        ours, faults = self._in_force(copy.attributes.lock), []
        theirs = self._in_force(theirs)
        if _is_weaker(ours, theirs) or (ours[:2] != theirs[:2] and "retention" not in amended):
            faults.append(f"retention is {_retention_text(theirs)} at the source and {_retention_text(ours)} locally")
        if theirs.legal_hold != ours.legal_hold and (theirs.legal_hold or "hold" not in amended):
            faults.append(f"it has a legal hold only {'at the source' if theirs.legal_hold else 'locally'}")
        return faults

    def _in_force(self, lock: ObjectLock) -> ObjectLock:
        return lock if self._copier.is_in_force(lock) else lock._replace(mode="", until_ms=0)

    def _repaired(self, copy: Version, wanted: Attributes, amended: Sequence[str]) -> Version:
        """The copy with the source's tags and lock, except for those that a client changed locally."""
        attributes, follows = copy.attributes, self._knows_amendments
        ours, theirs = self._in_force(attributes.lock), wanted.lock
        if follows and "tags" not in amended:
            attributes = replace(attributes, tags=wanted.tags)
        may_weaken = follows and ours.mode != COMPLIANCE
        if self._place.bucket.object_lock:
            lock = attributes.lock
            if "retention" not in amended and (may_weaken or not _is_weaker(theirs, ours)):
                lock = lock._replace(mode=theirs.mode, until_ms=theirs.until_ms)
            if "hold" not in amended and (follows or theirs.legal_hold):
                lock = lock._replace(legal_hold=theirs.legal_hold, hold_off=theirs.hold_off)
            attributes = replace(attributes, lock=lock)
        try:
            return self._copier.amend(self._place.bucket, copy, attributes)
        except (Conflict, Missing):  # a client changed it meanwhile; the next comparison decides
            return copy

    def _check_current(self, newest: Version) -> None:
        """Whether the source serves the version that its listing has first."""
        with self._asking(newest.key):
            current = self._place.source.current(newest.key)
            if current is None and not newest.delete_marker:
                fault = "the source returns 404 for it, but it is the current version locally"
            elif current is not None and (newest.delete_marker or not _is_copy_of(newest, current)):
                fault = f"the current version is {current.version} at the source, but a different one locally"
            else:
                return
            self._found.different += 1
            self._note(newest.key, "", fault)

    def _count_gone(self, copies: list[Version]) -> None:
        with self._asking(copies[0].key):
            gone = self._place.source.deleted_among(copies) if self._found.gone < _CONFIRMED_GONE_MAX else copies
            self._found.gone += len(gone)
            for copy in gone:
                self._note(copy.key, "", "no longer exists at the source")

    def _find_unlisted_objects(self, pause: Callable[[], object]) -> None:
        """Find objects that ListObjectsV2 has and the version listing omits."""
        bucket, _, source = self._place
        start = b""
        for page in SourceBucket(source.remote, source.name, versioned=False).whole_keys(""):
            here, _ = versions_beside(self._store, bucket, page, start)
            for key in sorted(page.groups.keys() - here.keys()):
                with self._asking(key):
                    current = source.current(key)
                    if current is not None and not self._copier.was_removed(bucket, current):
                        self._found.missing += 1
                        self._note(
                            key, current.version, "is missing locally, and the source's version listing omits it"
                        )
                self._continue(lambda: None)
            start = next(reversed(page.groups), start) + b"\0"
            pause()


def _listing_faults(version: SourceVersion, copy: Version, above: Version | None) -> list[str]:
    pairs = (
        ("size", version.size, copy.size),
        ("ETag", copy.etag if version.marker else version.etag or copy.etag, copy.etag),
        ("time", version.modified_ms // 1000, copy.modified_ms // 1000),
        ("kind", version.marker, copy.delete_marker),
    )
    for name, there, here in pairs:
        if there != here:
            return [f"{name} is {there} at the source and {here} locally"]
    return ["the order of its versions differs"] if above is not None and above.seq < copy.seq else []


def _content_faults(theirs: SourceObject, wanted: Attributes, copy: Version) -> list[str]:
    """Differences in what cannot change after the copy. Values are not quoted: they are users' data."""
    ours, faults = copy.attributes, []
    if theirs.is_encrypted and ours.encryption is None:
        faults.append("it is encrypted at the source, but not locally")
    for what, there, here in (("headers", wanted.headers, ours.headers), ("metadata", wanted.metadata, ours.metadata)):
        if names := sorted(name for name in {*there, *here} if there.get(name) != here.get(name)):
            faults.append(f"differences in {what}: {', '.join(names)}")
    checksum, stored = checksum_of(theirs.headers), copy.checksum
    if checksum is not None and stored is not None and _contradicts(checksum, stored):
        faults.append(f"its {checksum.algorithm} checksum differs")
    return faults


def _contradicts(one: Checksum, other: Checksum) -> bool:
    is_comparable = (one.algorithm, one.kind) == (other.algorithm, other.kind)
    return is_comparable and one.value.partition("-")[0] != other.value.partition("-")[0]


def _is_copy_of(copy: Version, current: SourceVersion) -> bool:
    """Return whether the version id, size and ETag match.

    `current`: from HeadObject, where some stores omit the version id.
    """
    has_id = current.version == "null" or current.stored_id == copy.version_id
    return has_id and current.size == copy.size and current.etag in ("", copy.etag)


def _is_weaker(lock: ObjectLock, other: ObjectLock) -> bool:
    return lock.until_ms < other.until_ms or (other.mode == COMPLIANCE and lock.mode != COMPLIANCE)


def _retention_text(lock: ObjectLock) -> str:
    return f"{lock.mode} until {iso_time(lock.until_ms)}" if lock.mode else "not set"
