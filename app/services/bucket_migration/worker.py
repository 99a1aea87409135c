"""Runs bucket migrations: copies the source buckets, follows their changes, and detaches from the source when a
migration ends. A single pass is implemented in scan.py."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import gevent
from gevent.pool import Pool

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Full, Missing, StoreError, describe_error
from app.core.model import NULL_VERSION_REF, Bucket, Version, Versioning
from app.core.s3.migration import (
    MIGRATION_NOTES,
    VOLUME_REMOTE,
    BucketProgress,
    Migration,
    MovingBucket,
    Obstacle,
    SourceMarker,
    moving_bucket,
    progress_note,
    recheck_note,
    removal_notes,
)
from app.core.s3.versions import MIGRATION_CONFIG, MINIO_IDS_CONFIG
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes
from app.services.backoff import Backoff
from app.services.bucket_migration.copier import VersionCopier, is_copy
from app.services.bucket_migration.scan import BucketPass, MovingPlace
from app.services.bucket_migration.settings_check import follow_source, source_of
from app.services.bucket_migration.source import SourceFault, SourceUnreachable
from app.services.bucket_migration.verify import BucketComparer, BucketComparison
from app.services.context import ClockAndIds
from app.services.leases import Lease

FORCED: Final = "finished with --force"
"""Begins the problem of a bucket that was detached although it differs from its source."""
_LEASE_MS: Final = 60_000
_BUCKETS_AT_ONCE: Final = 4
_PAUSE_MS: Final = 30_000  # between two passes
_RETRY_MS: Final = (5_000, 60_000)  # after the first failure of a pass, and at most
_UNREACHABLE_MAX: Final = 16  # passes in a row, after which another node may try
_EXAMPLES_MAX: Final = 3  # of the differences that keep a bucket from finishing
_CLOSINGS_MAX: Final = 100
_NEVER: Final = 2**62
_ENDS: Final = {"finishing": "finished", "cancelling": "cancelled"}
"""What a state becomes when all buckets are let go."""


_PassKey = tuple[str, str, int]
"""Migration, bucket, and `since_ms` of the migration: after each command of an operator, all buckets are due."""


class MigrationStopped(Exception):
    """The migration was paused or changed, or another node works on it."""


class MigrationJob:
    """The background job that runs bucket migrations.

    `holder`: name of this node. `report(event, **fields)`: writes to the log.
    """

    def __init__(
        self,
        store: MetadataStore,
        copier: VersionCopier,
        remotes: Remotes,
        sources: ClockAndIds,
        holder: str,
        report: Callable[..., object],
    ) -> None:
        self._store = store
        self._copier = copier
        self._remotes = remotes
        self._sources = sources
        self._holder = holder
        self._report = report
        self.request_turn: Callable[[], object] = do_nothing
        """Called when a bucket is done, so that the next one need not wait."""
        self._work: dict[tuple[str, str], tuple[Pool, gevent.Greenlet]] = {}
        self._next_ms: dict[_PassKey, int] = {}
        self._begun_ms: dict[_PassKey, int] = {}
        self._unreachable: set[_PassKey] = set()  # whose last pass did not reach the source from this node
        self._unreachable_in_a_row: dict[str, int] = {}  # by migration
        self._backoff = Backoff(sources.now_ms, *_RETRY_MS)

    def turn(self) -> None:
        """Begin what is due of every active migration that no other node works on: a pass over a bucket is a greenlet
        of its own."""
        for note, document in self._store.notes_scan(MIGRATION_NOTES, "", limits.LIST_KEYS_MAX):
            if self._backoff.is_waiting(note):
                continue
            try:
                migration = Migration.parse(document)
                if migration.is_active and not self._is_left(migration) and self._lease(migration.name).take():
                    self._begin(migration)
                self._backoff.succeed(note)
            except Exception as error:  # noqa: BLE001 -- one migration must not stop the others
                self._backoff.fail(note)
                self._log(note.removeprefix(MIGRATION_NOTES), "", error)

    def stop(self) -> None:
        """End the work. What is under way is copied again later."""
        gevent.killall([work for _, work in self._work.values()])

    def _lease(self, name: str) -> Lease:
        return Lease(self._store, MIGRATION_NOTES + name, self._holder, self._sources.now_ms, _LEASE_MS)

    def _is_left(self, migration: Migration) -> bool:
        """Whether this node reaches the source for none of the open buckets, and waits."""
        pass_keys = [pass_key for pass_key in _pass_keys(migration) if self._next_ms.get(pass_key) != _NEVER]
        return bool(pass_keys) and all(
            each in self._unreachable and self._backoff.is_waiting(each) for each in pass_keys
        )

    def _begin(self, migration: Migration) -> None:
        """Begin a pass over each bucket that is due, _BUCKETS_AT_ONCE together, those that waited longest first."""
        now_ms = self._sources.now_ms()
        busy = {name: work for name in migration.buckets if (work := self._work.get((migration.name, name)))}
        busy = {name: work for name, work in busy.items() if not work[1].ready()}
        requests = next(iter(busy.values()))[0] if busy else Pool(self._requests_max(migration))
        due = [
            pass_key for pass_key in _pass_keys(migration) if pass_key[1] not in busy and self._is_due(pass_key, now_ms)
        ]
        for pass_key in sorted(due, key=lambda each: self._begun_ms.get(each, 0))[: _BUCKETS_AT_ONCE - len(busy)]:
            self._begun_ms[pass_key] = now_ms
            self._work[pass_key[:2]] = requests, gevent.spawn(self._run_pass, migration, pass_key, requests)
        is_done = not busy and all(self._next_ms.get(pass_key) == _NEVER for pass_key in _pass_keys(migration))
        if is_done and migration.state in _ENDS:
            ended = replace(migration, state=_ENDS[migration.state], since_ms=now_ms)
            self._store.note_put(MIGRATION_NOTES + migration.name, ended.document())

    def _requests_max(self, migration: Migration) -> int:
        try:
            return max(1, self._remotes.get(migration.remote).remote.requests - _BUCKETS_AT_ONCE)  # the others list
        except Exception:  # noqa: BLE001 -- each pass meets the same error, and reports it
            return 1

    def _is_due(self, pass_key: _PassKey, now_ms: int) -> bool:
        """Remembered from the last visit, so that many buckets that wait cost little."""
        return now_ms >= self._next_ms.get(pass_key, 0) and not self._backoff.is_waiting(pass_key)

    def _run_pass(self, migration: Migration, pass_key: _PassKey, requests: Pool) -> None:
        """A pass over a bucket, if it is due; the last one begins after writes to the source have stopped. Whether
        it has begun is known without the clocks of nodes."""
        name = pass_key[1]
        try:
            progress = read_progress(self._store, migration.name, name)
            if not progress.closed and (self._sources.now_ms() >= progress.next_ms or migration.state in _ENDS):
                if progress.begun_ms != migration.since_ms:
                    _follow_command(migration, progress)
                self._try_pass(migration, pass_key, progress, requests)
            self._next_ms[pass_key] = _NEVER if progress.closed else progress.next_ms
            if progress.closed:
                self.request_turn()
        except MigrationStopped:
            return
        except Exception as error:  # noqa: BLE001 -- the progress cannot be read or saved
            self._backoff.fail(pass_key)
            self._log(migration.name, name, error)

    def _try_pass(self, migration: Migration, pass_key: _PassKey, progress: BucketProgress, requests: Pool) -> None:
        """A pass, or the reason why it failed, is in `progress` afterwards. Raises MigrationStopped."""
        name = pass_key[1]
        self._unreachable.discard(pass_key)
        try:
            self._pass(migration, name, progress, requests)
            self._backoff.succeed(pass_key)
            progress.next_ms = self._sources.now_ms() + _PAUSE_MS
        except MigrationStopped:
            raise
        except Exception as error:  # noqa: BLE001 -- any failure is shown, and tried again later
            self._backoff.fail(pass_key)
            progress.problem, progress.next_ms = _problem(migration, error), 0  # another node may try at once
            self._log(migration.name, name, error)
            if isinstance(error, SourceUnreachable):
                self._unreachable.add(pass_key)
        self._save(migration, name, progress)
        self._offer_lease(migration, pass_key)

    def _offer_lease(self, migration: Migration, pass_key: _PassKey) -> None:
        """Release the lease after a pass if this node does not reach the source. Another node may."""
        note = MIGRATION_NOTES + migration.name
        count = self._unreachable_in_a_row.get(migration.name, 0) + 1 if pass_key in self._unreachable else 0
        self._unreachable_in_a_row[migration.name] = count % _UNREACHABLE_MAX
        if count == _UNREACHABLE_MAX:
            self._backoff.fail(note)
        if self._is_left(migration) or self._backoff.is_waiting(note):
            self._lease(migration.name).release()

    def _pass(self, migration: Migration, name: str, progress: BucketProgress, requests: Pool) -> None:
        found = self._find(migration, name)
        if found is None:
            if not self._resume_closing(migration, name):
                progress.problem = "the bucket was deleted locally"
            elif not progress.problem.startswith(FORCED):
                progress.problem = ""
            progress.closed = True
            return

        def save() -> None:
            self._save(migration, name, progress)
            now = Migration.parse(self._store.note_get(MIGRATION_NOTES + migration.name))
            if (now.state, now.forced) != (migration.state, migration.forced):
                raise MigrationStopped

        is_forced, unfinished = migration.state == "finishing" and migration.forced, ""
        confirm_reads = self._store.begin_reads()
        if not found[1].closed and migration.needs_source:
            try:
                unfinished = self._copy(migration, self._place(*found), progress, requests, save)
            except (SourceUnreachable, RemoteRefusal, SourceFault) as error:
                if not (is_forced and progress.passes):  # without one whole pass, the possible loss is unknown
                    raise
                unfinished = f"the last pass failed: {error}"
        progress.problem = ""
        if migration.state == "finishing" and unfinished and not is_forced:
            advice = f"run `zapfs admin migrate verify {migration.name}`; `finish --force` accepts the differences"
            progress.problem = f"{Obstacle.DIFFERENCES.value}: {unfinished}; {advice}"
            for key, _, reason in progress.failures[:_EXAMPLES_MAX] if migration.remote == VOLUME_REMOTE else ():
                self._log(migration.name, name, SourceFault(f"{key}: {reason}"))  # no operator has started it, or waits
        elif migration.state in _ENDS:
            confirm_reads()  # the copies that the comparison found
            progress.problem = unfinished and f"{FORCED}, although {unfinished}"
            save()
            self._close(*found)
            progress.closed = True

    def _place(self, bucket: Bucket, moving: MovingBucket) -> MovingPlace:
        try:
            remote = self._remotes.get(moving.remote)
        except Missing as error:
            raise SourceFault(f"{error}; add it again with `zapfs admin remote add`") from error
        bucket = follow_source(self._store, bucket, moving, remote)
        moving = moving_bucket(bucket) or moving
        return MovingPlace(bucket, moving, source_of(self._store, moving, remote))

    def _copy(
        self,
        migration: Migration,
        place: MovingPlace,
        progress: BucketProgress,
        requests: Pool,
        save: Callable[[], object],
    ) -> str:
        """Run a pass. Returns why the bucket does not match its source, "" if it does. Listings do not show changed
        tags and locks, so the last pass, and one after a comparison that found differences, requests every version."""
        is_forced = migration.state == "finishing" and migration.forced
        copier = self._copier.using_all_space() if is_forced else self._copier
        BucketPass(self._store, copier, place, progress, requests, save).run(
            salvage=is_forced and place.source.is_volume
        )
        found, recheck = BucketComparison(place.bucket.name), recheck_note(migration.name, place.bucket.name)
        is_last = migration.state == "finishing" and (migration.forced or not progress.open)
        if is_last or self._copier.has_note(recheck):
            save()
            BucketComparer(self._store, self._copier, save).compare(*place, found, requests=requests, repair=True)
            self._store.note_put(recheck, None)
        if progress.open:
            return f"keys are not copied or differ from the source ({progress.open})"
        if not found.is_complete:
            examples = " | ".join(found.differences[:_EXAMPLES_MAX])
            return f"versions differ from the source or could not be checked ({examples})"
        return ""

    def _find(self, migration: Migration, name: str) -> tuple[Bucket, MovingBucket] | None:
        """The bucket, None when it is another one by now."""
        try:
            bucket = self._store.bucket_get(name)
        except Missing:
            return None
        moving = moving_bucket(bucket)
        return None if moving is None or moving.migration != migration.name else (bucket, moving)

    def _save(self, migration: Migration, name: str, progress: BucketProgress) -> None:
        """Raises MigrationStopped when another node works on the migration: how far that is must stay."""
        if not self._lease(migration.name).take():
            raise MigrationStopped
        self._store.note_put(progress_note(migration.name, name), progress.document())

    def _log(self, migration: str, bucket: str, error: Exception) -> None:
        reason = describe_error(error)
        self._report("warning", "migration deferred", task=f"migration {migration}", bucket=bucket, reason=reason)

    # --- the end

    def _close(self, bucket: Bucket, moving: MovingBucket) -> None:
        """Make an ordinary bucket of one that has everything. Its source is not asked any more."""

        def stop_asking(current: Bucket) -> Bucket:
            document = replace(moving_bucket(current) or moving, closed=True).document()
            return replace(current, configs={**current.configs, MIGRATION_CONFIG: document})

        bucket = self._store.bucket_amend(bucket.bucket_id, stop_asking)
        for _ in range(_CLOSINGS_MAX):
            if (moving_bucket(bucket) or moving).unversioned:
                self._remove_markers(bucket)
            try:
                self._store.bucket_amend(bucket.bucket_id, _ordinary)
            except Conflict:  # an object was deleted meanwhile by a request that had begun earlier
                continue
            self._forget(bucket)
            return
        raise Conflict("versioning cannot be disabled, because the bucket still has delete markers")

    def _resume_closing(self, migration: Migration, name: str) -> bool:
        """Whether a bucket that is no longer being migrated was closed just before a crash. Completes that."""
        try:
            bucket = self._store.bucket_get(name)
        except Missing:
            return False
        if migration.state not in _ENDS or bucket.created_ms > migration.since_ms or moving_bucket(bucket) is not None:
            return False
        self._forget(bucket)
        return True

    def _remove_markers(self, bucket: Bucket) -> None:
        """Remove the delete markers that only remembered what was deleted here."""

        def check(found: Version | None) -> None:
            if found is None or not found.delete_marker:
                raise Conflict("the object exists again")

        start, after = b"", None
        while page := self._store.versions_scan(bucket.bucket_id, start, after, None, limits.LIST_KEYS_MAX):
            start, after = page[-1].key, page[-1].seq
            for version in page:
                if version.delete_marker:
                    try:
                        self._store.delete_version(bucket.bucket_id, version.key, NULL_VERSION_REF, check)
                    except Conflict:
                        continue

    def _forget(self, bucket: Bucket) -> None:
        """Remove what only the migration needed: notes, and interrupted copies."""
        while notes := self._store.notes_scan(removal_notes(bucket.bucket_id), "", limits.LIST_KEYS_MAX):
            for name, _ in notes:
                self._store.note_put(name, None)
        key, upload_id = b"", b""
        while page := self._store.uploads_scan(bucket.bucket_id, key, upload_id, None, limits.LIST_KEYS_MAX):
            key, upload_id = page[-1].key, page[-1].upload_id
            for upload in page:
                if is_copy(upload):
                    with suppress(Missing):
                        self._store.upload_abort(upload.upload_id)


def _pass_keys(migration: Migration) -> list[_PassKey]:
    return [(migration.name, bucket, migration.since_ms) for bucket in migration.buckets]


def _follow_command(migration: Migration, progress: BucketProgress) -> None:
    """Before the first attempt after an operator's command. A problem is from now on one of such an attempt."""
    progress.begun_ms = migration.since_ms
    if migration.state == "finishing":
        progress.marker = SourceMarker()
    if not progress.problem.startswith(FORCED):
        progress.problem = ""


def _problem(migration: Migration, error: Exception) -> str:
    """What `migrate status` shows for a failed pass."""
    if isinstance(error, SourceUnreachable | RemoteRefusal | SourceFault):
        obstacle = Obstacle.SOURCE_UNREACHABLE if isinstance(error, SourceUnreachable) else Obstacle.SOURCE_ERROR
        command = f"zapfs admin migrate cancel {migration.name}{' --force' * (migration.remote == VOLUME_REMOTE)}"
        advice = f"; if it is permanently gone, `{command}` keeps only the objects that were copied"
        return f"{obstacle.value}: {error}{advice}"
    if isinstance(error, Full):
        return (
            f"{Obstacle.LOCAL_STORAGE.value}: the copy waits for free space ({error}); add disks or free other space, "
            "but do not delete this bucket's objects at the source before the migration is finished: ZapFS would "
            "delete its copies too"
        )
    obstacle = Obstacle.LOCAL_STORAGE if isinstance(error, StoreError) else Obstacle.INTERNAL_ERROR
    return f"{obstacle.value}: {describe_error(error)}"


def _ordinary(bucket: Bucket) -> Bucket:
    """The bucket without its configuration `migration`; without versioning again, if it never had any."""
    moving = moving_bucket(bucket)
    configs = {
        kind: document for kind, document in bucket.configs.items() if kind not in (MIGRATION_CONFIG, MINIO_IDS_CONFIG)
    }
    unversioned = moving is not None and moving.unversioned
    return replace(bucket, configs=configs, versioning=Versioning.OFF if unversioned else bucket.versioning)


def read_progress(store: MetadataStore, migration: str, bucket: str) -> BucketProgress:
    """How far a bucket has been copied."""
    try:
        return BucketProgress.parse(store.note_get(progress_note(migration, bucket)))
    except Missing:
        return BucketProgress()
    except (ValueError, TypeError, KeyError) as error:  # a new pass finds what has been copied
        return BucketProgress(problem=f"{Obstacle.INTERNAL_ERROR.value}: unreadable progress: {describe_error(error)}")
