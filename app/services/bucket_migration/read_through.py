"""Serves buckets that are being migrated as if all their objects had already been copied.

ReadThroughStore is a MetadataStore around another one. What is not here yet is copied before it is read, listings have
what either side has, and conditions of writes see the object that is still at the source. Other buckets cost one lookup
in an empty dictionary. GET and HEAD use the files of a MinIO volume without copying them, and read from
other sources what there is no room for.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from itertools import groupby
from typing import Any, Final

import gevent
from gevent.lock import BoundedSemaphore

from app.core.errors import Full, Missing, RemoteUnavailable, S3Error, Unavailable
from app.core.model import (
    NULL_VERSION,
    NULL_VERSION_REF,
    Bucket,
    BucketId,
    ContentPage,
    ListedObject,
    Part,
    RefId,
    Upload,
    Version,
    Versioning,
    VersionRef,
)
from app.core.s3.migration import (
    OTHER_AMENDMENT,
    VOLUME_REMOTE,
    BucketProgress,
    MovingBucket,
    SourceMarker,
    SourceVersion,
    amendment_note,
    changed_attributes,
    listed_version,
    moving_bucket,
    null_removal_note,
    progress_note,
    removal_note,
    removal_notes,
    reread_notes,
)
from app.core.s3.versions import MIGRATION_CONFIG
from app.ports.metadata import (
    Amend,
    Announce,
    Append,
    BucketWithCurrent,
    Commit,
    Completion,
    Deletion,
    MetadataStore,
    VersionCheck,
)
from app.ports.remotes import RemoteRefusal, Remotes
from app.services.bucket_migration.copier import VersionCopier, is_copy
from app.services.bucket_migration.direct_read import DirectRead
from app.services.bucket_migration.kept_copies import stamped
from app.services.bucket_migration.settings_check import source_of
from app.services.bucket_migration.source import (
    SourceArchived,
    SourceBucket,
    SourceChanged,
    SourceFault,
    SourceUnreachable,
)
from app.services.s3.uncopied import NoRoomForCopy, UncopiedVersion

_DESCRIBED_MAX: Final = 1_000
_WAIT_SECONDS_MAX: Final = 50.0  # for a copy; clients wait a minute for a response
_DESCRIPTIONS_MAX: Final = 3  # attempts for an object that is replaced at the source meanwhile
_NOT_MIGRATED: Final = "This bucket is being migrated, and the request needs data from the source"
_PART_LISTS_MAX: Final = 64  # objects that clients download by part number from a source; up to 400 KiB each
_SEE_STATUS: Final = "The operator should run `zapfs admin migrate status`."


class ReadThrough:
    """Fetches from the sources of moving buckets. `copier` and `remotes` are made at the first use.
    `catch_up()`: waits until this process knows the remotes that were added elsewhere.

    Raises Unavailable when a source cannot be read: what it has is unknown then."""

    def __init__(
        self,
        store: MetadataStore,
        copier: Callable[[], VersionCopier],
        remotes: Callable[[], Remotes],
        catch_up: Callable[[], object] = lambda: None,
    ) -> None:
        self._store = store
        self._make_copier = copier
        self._made: VersionCopier | None = None
        self._remotes = remotes
        self._catch_up = catch_up
        self._last_sources: dict[str, SourceBucket] = {}
        self._slots: dict[str, BoundedSemaphore] = {}
        self._copies: dict[tuple[BucketId, bytes], tuple[VersionRef | None, gevent.Greenlet]] = {}
        self._part_lists: OrderedDict[tuple[BucketId, SourceVersion], list[int]] = OrderedDict()

    @property
    def _copier(self) -> VersionCopier:
        if self._made is None:
            self._made = self._make_copier()
        return self._made

    def fetch(self, bucket: Bucket, moving: MovingBucket, key: bytes, wanted: VersionRef | None) -> None:
        """Copy the newest version of a key, or all down to `wanted`. Requests for the same version share one copy, and
        others wait for their turn. A copy that takes too long for this request continues without it. Raises
        NoRoomForCopy."""
        place = bucket.bucket_id, key
        with gevent.Timeout(_WAIT_SECONDS_MAX, RemoteUnavailable(f"{_NOT_MIGRATED}. It is being copied; try again.")):
            while (running := self._copies.get(place)) is not None and running[0] != wanted:
                running[1].join()
            if running is None:
                running = self._copies[place] = wanted, gevent.spawn(self._fetch, bucket, moving, key, wanted)
            error: Exception | None = running[1].get()
        if isinstance(error, Full):
            text = f"{_NOT_MIGRATED}, but there is not enough free space to copy it. {_SEE_STATUS}"
            raise NoRoomForCopy(text, partial(self.uncopied, bucket, moving, key, wanted)) from error
        if error is not None:
            raise error

    def _fetch(self, bucket: Bucket, moving: MovingBucket, key: bytes, wanted: VersionRef | None) -> Exception | None:
        try:
            with _errors_for_clients():
                source = self._source(moving)
                most = source.remote.remote.requests
                with self._slots.setdefault(f"{moving.remote} {most}", BoundedSemaphore(most)):
                    listed = source.versions_of(key)
                    if wanted is None or any(version.stored_id == wanted.version_id for version in listed):
                        self._copier.copy_key(bucket, moving, source, listed, wanted, newest_only=wanted is None)
        except Exception as error:  # noqa: BLE001 -- raised again in every request that waits
            return error
        finally:
            del self._copies[bucket.bucket_id, key]
        return None

    def newest_there(self, bucket: Bucket, moving: MovingBucket, key: bytes) -> Version | None:
        """What the source has as the newest version of a key without one here; None without any."""
        with _errors_for_clients():
            source = self._source(moving)
            for _ in range(_DESCRIPTIONS_MAX):
                missing = self._copier.missing(moving, source.versions_of(key), ())
                newest = next((each for each in missing if not self._copier.was_removed(bucket, each[0])), None)
                try:
                    return None if newest is None else self._copier.describe(bucket, source, *newest)
                except SourceChanged:
                    continue
            raise SourceFault("the source lists it, but does not return it")

    def uncopied(
        self, bucket: Bucket, moving: MovingBucket, key: bytes, wanted: VersionRef | None
    ) -> UncopiedVersion | None:
        """A version that has no copy: `wanted`, or the newest of a key without any version here."""
        with _errors_for_clients():
            source = self._source(moving)
            here = self._copier.versions_here(bucket, key)
            if wanted is None and here:  # it was written or copied meanwhile
                return None
            for listed, seq in self._copier.missing(moving, source.versions_of(key), here):
                is_named = wanted is None or (wanted.version_id == listed.stored_id and wanted.seq in (0, seq))
                if is_named and not self._copier.was_removed(bucket, listed):
                    version = self._copier.describe(bucket, source, listed, seq)
                    direct = DirectRead(source, listed)
                    read = partial(source.read_verified, listed) if source.is_volume else direct.pieces
                    return UncopiedVersion(version, partial(self._part, bucket, source, listed), partial(_pieces, read))
        return None

    def _part(self, bucket: Bucket, source: SourceBucket, version: SourceVersion, number: int) -> Part | None:
        with _errors_for_clients():
            sizes = source.stored_part_sizes(version) if source.is_volume else self._part_sizes(bucket, source, version)
        if number > len(sizes):
            return None
        return Part(b"", number, b"", sizes[number - 1], "", version.modified_ms, start=sum(sizes[: number - 1]))

    def _part_sizes(self, bucket: Bucket, source: SourceBucket, version: SourceVersion) -> list[int]:
        """They are remembered, because they cost a request each."""
        place = bucket.bucket_id, version
        sizes = self._part_lists.pop(place, None) or source.part_sizes(version)[0]
        self._part_lists[place] = sizes
        if len(self._part_lists) > _PART_LISTS_MAX:
            self._part_lists.popitem(last=False)
        return sizes

    def _source(self, moving: MovingBucket) -> SourceBucket:
        try:
            remote = self._remotes().get(moving.remote)
        except Missing:
            self._catch_up()  # it may just have been added
            try:
                remote = self._remotes().get(moving.remote)
            except Missing as error:
                raise SourceFault("the remote of the migration was removed") from error
        source = source_of(self._store, moving, remote)
        last = self._last_sources.get(moving.remote)
        if last is not None and last.remote is remote and last.has_subresources is not None:
            source.has_subresources = last.has_subresources  # saves a request
        else:
            self._last_sources[moving.remote] = source
        return source

    # --- listings

    def keys(
        self, bucket: Bucket, moving: MovingBucket, start: bytes, stop: bytes | None, limit: int
    ) -> tuple[list[list[Version]], bytes | None]:
        """All versions, newest first, of each of the next keys >= `start`, wherever they are; and the last key that was
        looked at, None at the end."""
        there: dict[bytes, list[SourceVersion]] = {}
        last_there = None
        if self.first_open_key(bucket, moving) is not None:
            with _errors_for_clients():
                there, last_there = self._keys_there(moving, start, stop, limit)
        here, last_here = self._keys_here(bucket, start, stop, limit)
        ends = [last for last in (last_there, last_here) if last is not None]
        last = min(ends) if ends else None
        notes = self._store.notes_scan(removal_notes(bucket.bucket_id), "", 1)
        removals = any(not name.startswith(reread_notes(bucket.bucket_id)) for name, _ in notes)
        found = []
        for key in sorted(here.keys() | there.keys()):
            if last is not None and key > last:
                break
            versions = here.get(key, [])
            missing = self._copier.missing(moving, there.get(key, ()), versions)
            if removals:
                missing = [each for each in missing if not self._copier.was_removed(bucket, each[0])]
            union = [*versions, *(listed_version(bucket, version, seq) for version, seq in missing)]
            found.append(sorted(union, key=lambda version: version.seq, reverse=True))
        return found, last

    def _keys_there(
        self, moving: MovingBucket, start: bytes, stop: bytes | None, limit: int
    ) -> tuple[dict[bytes, list[SourceVersion]], bytes | None]:
        """The versions of whole keys, and the last of these keys, None at the end."""
        source = self._source(moving)
        if moving.disordered:
            return _within(source.sorted_keys(), start, stop), None
        after: SourceMarker | None = SourceMarker(_text_before(start))
        while after is not None:
            page = source.page(after, limit + 1)
            after = page.following
            groups = {key: list(each) for key, each in groupby(page.versions, lambda version: version.key)}
            last = next(reversed(groups), None)
            if after is None or last is None or (stop is not None and last >= stop):
                return _within(groups, start, stop), None
            if last < start:
                continue
            if len(groups) > 1:
                del groups[last]  # it may continue behind this page
            else:
                groups[last] = source.versions_of(last)
            return _within(groups, start, stop), next(reversed(groups))
        return {}, None

    def _keys_here(
        self, bucket: Bucket, start: bytes, stop: bytes | None, limit: int
    ) -> tuple[dict[bytes, list[Version]], bytes | None]:
        rows = self._store.versions_scan(bucket.bucket_id, start, None, stop, limit + 1)
        groups = {key: list(each) for key, each in groupby(rows, lambda version: version.key)}
        if len(rows) <= limit:
            return groups, None
        last = rows[-1].key
        if len(groups) > 1:
            del groups[last]
        else:
            groups[last] = self._copier.versions_here(bucket, last)
        return groups, next(reversed(groups))

    def first_open_key(self, bucket: Bucket, moving: MovingBucket) -> bytes | None:
        """Every key below this one is here; None when all are."""
        if moving.closed:
            return None
        try:
            return BucketProgress.parse(
                self._store.note_get(progress_note(moving.migration, bucket.name))
            ).first_open_key
        except Missing:
            return b""


@contextmanager
def _errors_for_clients() -> Iterator[None]:
    """Turns failures of a source into errors that name the cause, and that no caller takes for an absent object."""
    try:
        yield
    except SourceArchived as error:
        raise S3Error("InvalidObjectState", f"{_NOT_MIGRATED}: {error}.") from error
    except SourceUnreachable as error:  # its text names the host
        raise RemoteUnavailable(f"{_NOT_MIGRATED}, which is unreachable. {_SEE_STATUS}") from error
    except RemoteRefusal as error:
        raise RemoteUnavailable(f"{_NOT_MIGRATED}, which responds with {error.code}. {_SEE_STATUS}") from error
    except SourceFault as error:
        raise RemoteUnavailable(f"{_NOT_MIGRATED}: {error}. {_SEE_STATUS}") from error
    except Missing as error:
        raise Unavailable(f"copying from the migration source failed: {error}") from error


def _pieces(read: Callable[[int, int], Iterator[bytes]], start: int, length: int) -> Iterator[bytes]:
    with _errors_for_clients():
        yield from read(start, length)


def _within(
    groups: dict[bytes, list[SourceVersion]], start: bytes, stop: bytes | None
) -> dict[bytes, list[SourceVersion]]:
    return {key: found for key, found in groups.items() if key >= start and (stop is None or key < stop)}


def _text_before(start: bytes) -> str:
    """A text behind which a listing has every key >= `start`, and few others."""
    text = start.decode("utf-8", "ignore")
    if not text:
        return ""
    before = ord(text[-1]) - 1
    if before <= 0 or 0xD800 <= before < 0xE000:
        return text[:-1]
    return f"{text[:-1]}{chr(before)}\U0010ffff"


class ReadThroughStore:
    """app.ports.metadata.MetadataStore. A bucket is known to move in from `bucket_get`, with which every request
    begins."""

    def __init__(self, store: MetadataStore, through: ReadThrough) -> None:
        self._store = store
        self._through = through
        self._moving: dict[BucketId, tuple[Bucket, MovingBucket]] = {}
        self._described: OrderedDict[RefId, tuple[BucketId, bytes]] = OrderedDict()

    def __getattr__(self, name: str) -> Any:
        """The other methods are those of the store. They are kept here at the first use, so that each costs nothing."""
        found = getattr(self._store, name)
        setattr(self, name, found)
        return found

    # --- buckets

    def bucket_get(self, name: str) -> Bucket:
        bucket = self._store.bucket_get(name)
        if MIGRATION_CONFIG not in bucket.configs:
            if self._moving:
                self._moving.pop(bucket.bucket_id, None)
            return bucket
        moving = moving_bucket(bucket)
        if moving is None:
            return bucket
        self._moving[bucket.bucket_id] = bucket, moving
        return _shown(bucket, moving)

    def bucket_with_current(self, name: str, key: bytes) -> BucketWithCurrent | None:
        found = self._store.bucket_with_current(name, key)
        if found is None or MIGRATION_CONFIG in found.bucket.configs or found.bucket.bucket_id in self._moving:
            return None
        return found

    def bucket_amend(self, bucket_id: BucketId, amend: Callable[[Bucket], Bucket]) -> Bucket:
        def amend_shown(bucket: Bucket) -> Bucket:
            moving = moving_bucket(bucket)
            if moving is None or not moving.unversioned:
                return amend(bucket)
            changed = amend(_shown(bucket, moving))
            if changed.versioning is Versioning.OFF:
                return replace(changed, versioning=bucket.versioning)
            versioned = replace(moving, unversioned=False, source_versioned=moving.lists_versions)
            return replace(changed, configs={**changed.configs, MIGRATION_CONFIG: versioned.document()})

        return self._store.bucket_amend(bucket_id, amend_shown)

    # --- versions read

    def _read(self, bucket_id: BucketId, key: bytes, wanted: VersionRef | None, read: Callable[[], Any]) -> Any:
        """What `read` returns, after what is missing for it has been copied. Raises Missing."""
        bucket, moving = self._moving[bucket_id]
        try:
            found = read()
        except Missing:
            if moving.closed:
                raise
            if wanted is not None or not self._is_here(bucket_id, key):
                self._through.fetch(bucket, moving, key, wanted)
            found = read()  # also if nothing was fetched: another process may have copied it meanwhile
        version = found[0] if isinstance(found, tuple) and not isinstance(found, Version) else found
        if moving.unversioned and version.delete_marker:
            raise Missing("the object was deleted")
        return found

    def uncopied(self, bucket: Bucket, key: bytes, place: VersionRef | None) -> UncopiedVersion | None:
        """See UncopiedVersions. Other sources cannot verify a range, so their objects are copied first."""
        known = self._moving.get(bucket.bucket_id)
        if known is None or known[1].remote != VOLUME_REMOTE or known[1].closed:
            return None
        try:
            if place is None:
                self._store.newest(bucket.bucket_id, key)
            else:
                self._store.version(bucket.bucket_id, key, place)
        except Missing:
            return self._through.uncopied(*known, key, place)
        return None

    def _is_here(self, bucket_id: BucketId, key: bytes) -> bool:
        """Whether the key has a version or delete marker here, which decides what is current."""
        try:
            self._store.newest(bucket_id, key)
        except Missing:
            return False
        return True

    def current(self, bucket_id: BucketId, key: bytes) -> Version:
        known = self._moving.get(bucket_id)
        if known is None:
            return self._store.current(bucket_id, key)
        try:
            return self._store.current(bucket_id, key)
        except Missing:  # its bytes are not needed: the source describes it
            there = self._newest_there(*known, key)
            if there is None or there.delete_marker:
                return self._store.current(bucket_id, key)  # another process may have copied it meanwhile
        ref_id = blake2b(bucket_id + key, digest_size=16).digest()
        self._described[ref_id] = bucket_id, key
        self._described.move_to_end(ref_id)
        if len(self._described) > _DESCRIBED_MAX:
            self._described.popitem(last=False)
        return there._replace(ref_id=ref_id)

    def content_page(self, ref_id: RefId, page: int) -> ContentPage:
        """Copies an object that was only described so far. Its reader then finds it replaced, and looks again."""
        self._copy_described(ref_id)
        return self._store.content_page(ref_id, page)

    def part_at(self, upload_id: RefId, offset: int) -> Part:
        """As `content_page`."""
        self._copy_described(upload_id)
        return self._store.part_at(upload_id, offset)

    def _copy_described(self, ref_id: RefId) -> None:
        described = self._described.get(ref_id)
        if described is not None:
            self.current_with_content(*described)
            raise Missing("the object was copied concurrently")

    def parts_scan(self, upload_id: RefId, after_number: int, limit: int) -> list[Part]:
        """Copies an object that was only described so far, and describes its parts. Their content cannot be read with
        the description's attributes, so a reader finds it replaced as in `content_page`."""
        described = self._described.get(upload_id)
        if described is None:
            return self._store.parts_scan(upload_id, after_number, limit)
        try:
            version, _ = self.current_with_content(*described)
        except Missing as error:
            raise RemoteUnavailable(f"{_NOT_MIGRATED}, where it was just deleted. Try again.") from error
        parts = self._store.parts_scan(version.ref_id, after_number, limit)
        return [replace(part, upload_id=upload_id, ref_id=upload_id) for part in parts]

    def _newest_there(self, bucket: Bucket, moving: MovingBucket, key: bytes) -> Version | None:
        """What is current at the source, if the key has no version here."""
        if moving.closed or self._is_here(bucket.bucket_id, key):
            return None
        return self._through.newest_there(bucket, moving, key)

    def current_with_content(self, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]:
        if bucket_id not in self._moving:
            return self._store.current_with_content(bucket_id, key)
        found: tuple[Version, ContentPage | None] = self._read(
            bucket_id, key, None, lambda: self._store.current_with_content(bucket_id, key)
        )
        return found

    def version(self, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version:
        if bucket_id not in self._moving:
            return self._store.version(bucket_id, key, place)
        found: Version = self._read(bucket_id, key, place, lambda: self._store.version(bucket_id, key, place))
        return found

    def version_with_content(
        self, bucket_id: BucketId, key: bytes, place: VersionRef
    ) -> tuple[Version, ContentPage | None]:
        if bucket_id not in self._moving:
            return self._store.version_with_content(bucket_id, key, place)
        found: tuple[Version, ContentPage | None] = self._read(
            bucket_id, key, place, lambda: self._store.version_with_content(bucket_id, key, place)
        )
        return found

    def newest(self, bucket_id: BucketId, key: bytes) -> Version:
        if bucket_id not in self._moving:
            return self._store.newest(bucket_id, key)
        found: Version = self._read(bucket_id, key, None, lambda: self._store.newest(bucket_id, key))
        return found

    def version_amend(
        self,
        bucket_id: BucketId,
        key: bytes,
        place: VersionRef | None,
        amend: Amend,
        announce: Announce | None = None,
    ) -> Version:
        known = self._moving.get(bucket_id)
        if known is None:
            return self._store.version_amend(bucket_id, key, place, amend, announce)
        version = self.newest(bucket_id, key) if place is None else self.version(bucket_id, key, place)
        moving = known[1]
        if moving.is_own(version) or version.delete_marker:
            return self._store.version_amend(bucket_id, key, place, amend, announce)
        changed = changed_attributes(version.attributes, amend(version))
        if moving.remote == VOLUME_REMOTE:
            changed = changed or [OTHER_AMENDMENT]
            amend = stamped(amend)
        self._note_amendments(version, changed)  # first, so that the source's values never replace the change
        amended = self._store.version_amend(bucket_id, key, place, amend, announce)
        if amended.seq != version.seq:  # a newer version was copied meanwhile
            self._note_amendments(amended, changed)
        return amended

    def _note_amendments(self, version: Version, attributes: Iterable[str]) -> None:
        for attribute in attributes:
            self._store.note_put(amendment_note(version, attribute), b"")

    # --- listings

    def currents_scan(
        self, bucket_id: BucketId, start: bytes, inclusive: bool, stop: bytes | None, limit: int
    ) -> list[ListedObject]:
        known = self._moving.get(bucket_id)
        opened = None if known is None else self._through.first_open_key(*known)
        if known is None or opened is None or (stop is not None and stop <= opened):
            return self._store.currents_scan(bucket_id, start, inclusive, stop, limit)
        found: list[ListedObject] = []
        if start < opened:
            found = self._store.currents_scan(bucket_id, start, inclusive, opened, limit)
            start, inclusive = opened, True
        last: bytes | None = start if inclusive else start + b"\0"
        while last is not None and len(found) < limit:
            keys, last = self._through.keys(*known, last, stop, limit - len(found))
            found += [ListedObject.of(versions[0]) for versions in keys if versions and not versions[0].delete_marker]
            last = None if last is None else last + b"\0"
        return found[:limit]

    def versions_scan(
        self, bucket_id: BucketId, start: bytes, after_seq: int | None, stop: bytes | None, limit: int
    ) -> list[Version]:
        known = self._moving.get(bucket_id)
        if known is None:
            return self._store.versions_scan(bucket_id, start, after_seq, stop, limit)
        opened = self._through.first_open_key(*known)
        if opened is None and not known[1].unversioned:
            return self._store.versions_scan(bucket_id, start, after_seq, stop, limit)
        found: list[Version] = []
        last: bytes | None = start + b"\0" if after_seq == 0 else start
        while last is not None and len(found) < limit:
            keys, last = self._through.keys(*known, last, stop, limit - len(found))
            for version in (version for versions in keys for version in versions):
                is_before = version.key == start and after_seq is not None and version.seq >= after_seq
                if not is_before and not (known[1].unversioned and version.delete_marker):
                    found.append(version)
            last = None if last is None else last + b"\0"
        return found[:limit]

    def uploads_scan(
        self, bucket_id: BucketId, start: bytes, after_upload: RefId, stop: bytes | None, limit: int
    ) -> list[Upload]:
        page = self._store.uploads_scan(bucket_id, start, after_upload, stop, limit)
        if bucket_id not in self._moving:
            return page
        found = _clients_own(page)
        while len(found) < limit and len(page) == limit:
            page = self._store.uploads_scan(bucket_id, page[-1].key, page[-1].upload_id, stop, limit)
            found += _clients_own(page)
        return found[:limit]

    # --- changes

    def _informed(self, bucket_id: BucketId, key: bytes, check: VersionCheck | None) -> VersionCheck | None:
        """A check that sees what is current at the source, if the key has no version here."""
        known = self._moving.get(bucket_id)
        if check is None or known is None:
            return check
        there = self._newest_there(*known, key)
        if there is None or there.delete_marker:
            return check
        return lambda version: check(there if version is None else version)

    def commit(self, commit: Commit) -> Version:
        if commit.check is None or not self._moving:
            return self._store.commit(commit)
        version = commit.version
        return self._store.commit(commit._replace(check=self._informed(version.bucket_id, version.key, commit.check)))

    def append(self, appending: Append) -> Version:
        if appending.bucket_id in self._moving:
            raise S3Error("InvalidRequest", "Objects cannot be appended to until the bucket's migration is finished.")
        return self._store.append(appending)

    def complete_upload(self, completion: Completion) -> Version:
        version = completion.version
        check = self._informed(version.bucket_id, version.key, completion.check)
        return self._store.complete_upload(completion._replace(check=check))

    def delete_current(
        self,
        bucket_id: BucketId,
        key: bytes,
        marker: Version,
        check: VersionCheck | None = None,
        replaced_check: VersionCheck | None = None,
        announce: Announce | None = None,
    ) -> Deletion:
        check = self._informed(bucket_id, key, check)
        known = self._moving.get(bucket_id)
        if known is not None and known[1].closed and known[1].unversioned:
            unlocked = replaced_check or (lambda _: None)

            def both(version: Version | None) -> None:
                found = None if version is None or version.delete_marker else version
                for each in (check, unlocked):
                    if each is not None:
                        each(found)

            removed = self._store.delete_version(bucket_id, key, NULL_VERSION_REF, both, announce)
            return Deletion(None if removed is None or removed.delete_marker else removed)
        deletion = self._store.delete_current(bucket_id, key, marker, check, replaced_check, announce)
        return deletion if known is None or not known[1].unversioned else Deletion(deletion.removed)

    def delete_version(
        self,
        bucket_id: BucketId,
        key: bytes,
        place: VersionRef,
        check: VersionCheck | None = None,
        announce: Announce | None = None,
        noncurrent: bool = False,
    ) -> Version | None:
        known = self._moving.get(bucket_id)
        if known is not None:
            confirm_reads = self._store.begin_reads()
            try:
                version = self.version(bucket_id, key, place)
            except Missing:
                if check is not None:
                    check(None)
                confirm_reads()
                return None
            if check is not None:
                check(version)  # a rejected deletion must leave no note
            # The note is written first, so that no crash lets the source bring the version back.
            if version.version_id == NULL_VERSION:  # also a local one: it has replaced the source's
                self._store.note_put(null_removal_note(bucket_id, key), b"")
            elif not known[1].is_own(version):
                self._store.note_put(removal_note(bucket_id, key, version.version_id, version.modified_ms), b"")
        return self._store.delete_version(bucket_id, key, place, check, announce, noncurrent)


def _shown(bucket: Bucket, moving: MovingBucket) -> Bucket:
    """The bucket as clients see it."""
    return replace(bucket, versioning=Versioning.OFF) if moving.unversioned else bucket


def _clients_own(uploads: Iterable[Upload]) -> list[Upload]:
    return [upload for upload in uploads if not is_copy(upload)]
