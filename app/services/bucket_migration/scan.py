"""One pass of a bucket migration: compares the source's listing with the local bucket, and copies the missing
versions.

Keys are copied while further pages are read. The position is saved behind pages that are done, so that a pass resumes
there after a crash; versions that were copied twice as far are found to be here. Copies that the source no longer
has are deleted at the end, when their number is known.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

import gevent
from gevent.pool import Pool

from app.core import limits
from app.core.errors import Conflict, Full, Missing, S3Error, StoreError, Unavailable, describe_error
from app.core.model import NULL_VERSION, Bucket, Version, VersionRef
from app.core.s3.migration import (
    DIFFERS,
    BucketProgress,
    MovingBucket,
    SourceMarker,
    SourceVersion,
    peak_note,
)
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal
from app.services.bucket_migration.copier import Copied, VersionCopier
from app.services.bucket_migration.kept_copies import is_kept, removable
from app.services.bucket_migration.source import KeyPage, SourceBucket, SourceFault

_PAGES_AHEAD: Final = 4
_FAILURES_KEPT: Final = 100  # of each bucket, with their reasons
_REMOVALS_MAX: Final = 100_000  # keys in one pass
_CONFIRMED_LOSS_MAX: Final = 1_000  # keys that are requested one by one although most of the bucket is unlisted
_KEYS_HELD_MAX: Final = 500_000  # local keys compared with one listing of a source that lists out of order
_TURNOVER_MAX: Final = 5  # a bucket with fewer versions may replace them all between two passes
_MOST_ARE_GONE: Final = (
    "it was deleted at the source together with most of the bucket, so the local copy is kept; delete it locally, or "
    "keep it with finish --force"
)
_WENT_BACK: Final = DIFFERS + (
    "the source now has an older object, as after a restore, so the local copy is kept and deletions are not applied; "
    "write the version that you want on either side, or keep the copy with finish --force"
)
_KEPT_AFTER_RESTORE: Final = DIFFERS + (
    "it is no longer at the source, which also has older objects than before; delete it locally, or keep it with "
    "finish --force"
)


class Failure(NamedTuple):
    """Why a key could not be copied. `version`: the newest there."""

    key: bytes
    version: str
    reason: str


class _Peak(NamedTuple):
    """The baseline for detecting mass deletions at the source.

    `versions`: the most that the source has listed since the last pass without deletions. `lost_ms`: after a mass
    deletion, the time of the newest lost version. Objects that are newer do not make up for the loss.
    """

    versions: int = 0
    lost_ms: int = 0


class MovingPlace(NamedTuple):
    """A bucket here, its move, and where it comes from."""

    bucket: Bucket
    moving: MovingBucket
    source: SourceBucket


class BucketPass:
    """One pass that copies a source bucket.

    `requests`: bounds what is asked of the source at once. `save()`: stores the progress, and raises what ends the
    pass early.
    """

    def __init__(
        self,
        store: MetadataStore,
        copier: VersionCopier,
        place: MovingPlace,
        progress: BucketProgress,
        requests: Pool,
        save: Callable[[], object],
    ) -> None:
        self._store = store
        self._copier = copier
        self._place = place
        self._progress = progress
        self._requests = requests
        self._save = save
        self._ordered = True
        self._may_have_deletions = False
        self._went_back = False
        self._salvage = False
        self._down: Unavailable | Full | None = None

    def run(self, *, salvage: bool = False) -> None:
        """Continue from the saved position to the end. Raises Unavailable, Full, RemoteRefusal, and what `save`
        raises. `salvage`: see VersionCopier.salvage_key."""
        progress, self._salvage = self._progress, salvage
        if progress.marker == SourceMarker():
            progress.seen = progress.seen_bytes = progress.failed = 0
            progress.failures = []
        else:
            self._may_have_deletions = True  # before the marker
            self._went_back = any(reason == _WENT_BACK for _, _, reason in progress.failures)
        under_way: deque[tuple[KeyPage, Sequence[gevent.Greenlet]]] = deque()
        start = progress.marker.key.encode() + b"\0" if progress.marker.key else b""
        try:
            for page in self._place.source.whole_keys(progress.marker.key):
                under_way.append((page, self._begin(page, start)))
                start = next(reversed(page.groups), start) + b"\0"
                while len(under_way) > _PAGES_AHEAD or (under_way and all(job.ready() for job in under_way[0][1])):
                    self._settle(*under_way.popleft())
            while under_way:
                self._settle(*under_way.popleft())
        finally:
            gevent.killall([each for _, jobs in under_way for each in jobs])
        if not progress.failed:
            progress.complete_to = None
        progress.marker = SourceMarker()
        if self._may_have_deletions:
            self._follow_deletions()
        else:
            self._store_peak(_Peak())
        progress.passes += 1
        progress.last_seen, progress.last_seen_bytes = progress.seen, progress.seen_bytes
        progress.open = progress.failed

    def _begin(self, page: KeyPage, start: bytes) -> list[gevent.Greenlet]:
        """Start to copy what a page has and this bucket has not."""
        bucket, moving, _ = self._place
        here, is_ordered = versions_beside(self._store, bucket, page, start)
        self._ordered &= is_ordered
        if not is_ordered and self._progress.complete_to is not None:
            self._progress.complete_to = ""
        jobs = []
        for key, listed in page.groups.items():
            self._progress.seen += len(listed)
            self._progress.seen_bytes += sum(version.size for version in listed)
            if self._copier.missing(moving, listed, here.get(key, ())):
                jobs.append(self._requests.spawn(self._copy, listed))
            nulls = [each for each in here.get(key, ()) if each.version_id == NULL_VERSION]
            newer = (copy for copy in nulls if any(version.predates(copy) for version in listed))
            if any(moving.follows_source(copy) and not is_kept(self._store, moving, copy) for copy in newer):
                self._went_back = True
                note_failure(self._progress, Failure(key, "", _WENT_BACK))
        if not is_ordered or any(unlisted_in_page(moving, page, versions) for versions in here.values()):
            self._may_have_deletions = True
        return jobs

    def _settle(self, page: KeyPage, jobs: Sequence[gevent.Greenlet]) -> None:
        """Count what became of a page, and save the position behind it."""
        progress = self._progress
        gevent.joinall(jobs)
        for job in jobs:
            outcome = job.get()
            if isinstance(outcome, Copied):
                progress.copied += outcome.versions
                progress.copied_bytes += outcome.size
            elif isinstance(outcome, Failure):
                self._note_uncopied(outcome)
        if self._down is not None:
            raise self._down
        if any(isinstance(job.value, Copied) and job.value.versions for job in jobs):
            progress.problem = ""  # of an earlier attempt; the rest of this one may take days
        if page.groups:
            last = next(reversed(page.groups))
            if not page.is_last:
                progress.marker = SourceMarker(last.decode("utf-8", "replace"))
            if progress.complete_to is not None and self._ordered and not progress.failed:
                progress.complete_to = max(progress.complete_to, (last + b"\0").decode("latin-1"))
        self._save()

    def _note_uncopied(self, failure: Failure) -> None:
        progress = self._progress
        note_failure(progress, failure)
        key = failure.key.decode("latin-1")
        if progress.complete_to is None or key < progress.complete_to:
            progress.complete_to = key  # listings take it from the source

    def _copy(self, listed: Sequence[SourceVersion]) -> Copied | Failure | None:
        """None when the source or this store does not respond, which is no fault of the key."""
        if self._down is not None:
            return None
        key = listed[0].key
        try:
            copy = self._copier.salvage_key if self._salvage else self._copier.copy_key
            return copy(*self._place, listed)
        except Full as error:
            self._down = error
        except Unavailable as error:
            if self._answers():
                return Failure(key, listed[0].version, str(error))
            self._down = error
        except (SourceFault, RemoteRefusal, StoreError, S3Error) as error:
            return Failure(key, listed[0].version, str(error) or type(error).__name__)
        except Exception as error:  # noqa: BLE001 -- one key must not stop the others
            return Failure(key, listed[0].version, f"internal error: {describe_error(error)}")
        return None

    def _answers(self) -> bool:
        """Whether the source lists its bucket, so that only one object is at fault."""
        try:
            self._place.source.page(SourceMarker(), 1)
        except (Unavailable, RemoteRefusal):
            return False
        return True

    def _follow_deletions(self) -> None:
        """Delete the copies that the source confirms to be deleted, unless it may have lost them."""
        progress, unlisted, newest_ms = self._progress, 0, 0
        found: dict[bytes, None] = {}
        for copies in unlisted_copies(self._store, self._place, self._save, ordered=self._ordered):
            unlisted += len(copies)
            newest_ms = max(newest_ms, *(copy.modified_ms for copy in copies))
            if len(found) <= _REMOVALS_MAX:
                found[copies[0].key] = None
        keys = list(found)
        if unlisted > progress.seen and len(keys) > _CONFIRMED_LOSS_MAX:
            self._store_peak(self._peak_with_loss(newest_ms))
            for key in keys:
                note_failure(progress, Failure(key, "", DIFFERS + _MOST_ARE_GONE))
            return
        if len(keys) > _REMOVALS_MAX:
            note_failure(progress, Failure(keys.pop(), "", f"{DIFFERS}it is left for the next pass"))
        deleted = [copies for copies in self._requests.map(self._confirm_deleted, keys) if copies]
        if self._down is not None:
            raise self._down
        is_loss = self._is_loss(sum(map(len, deleted)), newest_ms)
        for copies in deleted:
            if is_loss:
                note_failure(progress, Failure(copies[0].key, "", DIFFERS + _MOST_ARE_GONE))
            elif self._went_back:
                note_failure(progress, Failure(copies[0].key, "", _KEPT_AFTER_RESTORE))
            else:
                self._delete(copies)

    def _is_loss(self, deleted: int, newest_ms: int) -> bool:
        """Whether the source has lost most of the bucket. `newest_ms`: the time of the newest unlisted copy."""
        if not deleted:
            if not (self._peak().lost_ms and self._progress.failed):  # otherwise the loss may only be unconfirmed
                self._store_peak(_Peak())
            return False
        peak, before = self._peak(), self._progress.last_seen
        is_replaced = not peak.lost_ms and before >= _TURNOVER_MAX and 2 * deleted > before
        if not peak.lost_ms:
            peak = _Peak(max(peak.versions, before, self._progress.seen))
        is_loss = is_replaced or self._has_shrunk(deleted, peak)
        self._store_peak(self._peak_with_loss(newest_ms) if is_loss else peak)
        return is_loss

    def _has_shrunk(self, deleted: int, peak: _Peak) -> bool:
        """Whether the source has less than half of what it had, before these deletions or at any time since the last
        pass without deletions. It is listed again, because it may be losing objects right now."""
        listed = 0
        for page in self._place.source.whole_keys(""):
            times = (version.modified_ms for versions in page.groups.values() for version in versions)
            listed += sum(not peak.lost_ms or time <= peak.lost_ms for time in times)
            if listed >= deleted and 2 * listed >= peak.versions:
                return False
        return True

    def _peak_with_loss(self, newest_ms: int) -> _Peak:
        """The first loss decides."""
        peak = self._peak()
        return peak if peak.lost_ms else _Peak(max(peak.versions, self._progress.last_seen), newest_ms)

    def _peak(self) -> _Peak:
        try:
            return _Peak(*map(int, self._store.note_get(peak_note(self._place.bucket.bucket_id)).split()))
        except Missing:
            return _Peak()

    def _store_peak(self, peak: _Peak) -> None:
        if peak != self._peak():
            self._store.note_put(peak_note(self._place.bucket.bucket_id), b"%d %d" % peak if any(peak) else None)

    def _confirm_deleted(self, key: bytes) -> list[Version]:
        bucket, moving, source = self._place
        if self._down is not None:
            return []
        try:
            copies = [each for each in self._copier.versions_here(bucket, key) if moving.follows_source(each)]
            return removable(self._store, moving, source.deleted_among(copies)) if copies else []
        except Exception as error:  # noqa: BLE001 -- unknown is not deleted
            if isinstance(error, Unavailable) and not self._answers():
                self._down = error
            reason = f"{DIFFERS}it is no longer listed at the source, and is kept: {describe_error(error)}"
            note_failure(self._progress, Failure(key, "", reason))
            return []

    def _delete(self, copies: Sequence[Version]) -> None:
        for version in reversed(copies):  # oldest first, so that none of them becomes current
            if is_kept(self._store, self._place.moving, version):  # since its deletion was confirmed
                return
            try:
                copy = VersionRef(version.seq, version.version_id)
                self._copier.remove(self._place.bucket, version.key, copy, version.attributes)
                self._progress.removed += 1
            except Conflict:  # the next pass decides about the newer ones
                return
            except S3Error as error:
                reason = f"{DIFFERS}it was deleted at the source, and is kept: {error}"
                note_failure(self._progress, Failure(version.key, "", reason))
                return


def note_failure(progress: BucketProgress, failure: Failure) -> None:
    """Count a failure, and keep the first ones."""
    progress.failed += 1
    if len(progress.failures) < _FAILURES_KEPT:
        progress.failures.append((failure.key.decode("utf-8", "replace"), failure.version, failure.reason))


def unlisted_in_page(moving: MovingBucket, page: KeyPage, versions: Sequence[Version]) -> list[Version]:
    """The copies among the versions of one key that a page does not have."""
    listed = {version.stored_id for version in page.groups.get(versions[0].key, ())}
    return [version for version in versions if version.version_id not in listed and moving.follows_source(version)]


def unlisted_copies(
    store: MetadataStore, place: MovingPlace, pause: Callable[[], object], *, ordered: bool
) -> Iterator[list[Version]]:
    """By key, the removable copies that the source does not list. `ordered`: no listing of the source was seen out of
    order; if this one is, listed keys may be returned too. `pause()`: called after each page."""
    return filter(None, (removable(store, place.moving, copies) for copies in _unlisted(store, place, pause, ordered)))


def _unlisted(
    store: MetadataStore, place: MovingPlace, pause: Callable[[], object], ordered: bool
) -> Iterator[list[Version]]:
    bucket, moving, source = place
    if not ordered:
        yield from _unlisted_in_any_order(store, place, pause)
        return
    start = b""
    for page in source.whole_keys(""):
        here, is_ordered = versions_beside(store, bucket, page, start)
        if not is_ordered:
            yield from _unlisted_in_any_order(store, place, pause)
            return
        yield from filter(None, (unlisted_in_page(moving, page, versions) for versions in here.values()))
        start = next(reversed(page.groups), start) + b"\0"
        pause()


def _unlisted_in_any_order(
    store: MetadataStore, place: MovingPlace, pause: Callable[[], object]
) -> Iterator[list[Version]]:
    """Lists the source once for every _KEYS_HELD_MAX local versions."""
    bucket, moving, source = place
    held: set[tuple[bytes, bytes]] = set()
    start, after, is_last = b"", None, False
    while not is_last:
        rows = store.versions_scan(bucket.bucket_id, start, after, None, limits.LIST_KEYS_MAX)
        held.update((row.key, row.version_id) for row in rows if moving.follows_source(row))
        is_last = len(rows) < limits.LIST_KEYS_MAX
        if not is_last:
            start, after = rows[-1].key, rows[-1].seq
        if held and (is_last or len(held) >= _KEYS_HELD_MAX):
            for page in source.whole_keys(""):
                held.difference_update((key, each.stored_id) for key, listed in page.groups.items() for each in listed)
                pause()
            for key in sorted({key for key, _ in held}):
                versions = _versions_by_key(store, bucket, key, key).get(key, ())
                if copies := [version for version in versions if (key, version.version_id) in held]:
                    yield copies
            held.clear()


def versions_beside(
    store: MetadataStore, bucket: Bucket, page: KeyPage, start: bytes
) -> tuple[dict[bytes, list[Version]], bool]:
    """The versions here, by key, from `start` to the end of a page of the source; and whether the page is in order.
    Otherwise only those of its own keys."""
    keys = list(page.groups)
    if keys != sorted(keys) or (keys and keys[0] < start):
        found = (_versions_by_key(store, bucket, key, key) for key in keys)
        return {key: versions for each in found for key, versions in each.items()}, False
    return _versions_by_key(store, bucket, start, None if page.is_last else keys[-1]), True


def _versions_by_key(
    store: MetadataStore, bucket: Bucket, start: bytes, last: bytes | None
) -> dict[bytes, list[Version]]:
    """All versions of the keys from `start` to `last`, None for the end, newest first."""
    rows: list[Version] = []
    stop, after = None if last is None else last + b"\0", None
    while page := store.versions_scan(bucket.bucket_id, start, after, stop, limits.LIST_KEYS_MAX):
        rows += page
        start, after = page[-1].key, page[-1].seq
        if len(page) < limits.LIST_KEYS_MAX:
            break
    return {key: list(found) for key, found in groupby(rows, lambda version: version.key)}
