"""Operator commands for bucket migrations: start, status, pause, verify, finish and cancel."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import gevent
from gevent.event import Event
from gevent.pool import Pool

from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.state import MINIO_VERSION_IDS, REMOTES, SCOPE_BUCKET, Scope
from app.core.errors import CommandRefused, Conflict, Missing, S3Error, StoreError, Unavailable, describe_error
from app.core.foreign_text import printable
from app.core.model import Bucket, Versioning
from app.core.s3.buckets import check_bucket_name
from app.core.s3.migration import (
    MIGRATION_NOTES,
    VOLUME_REMOTE,
    BucketProgress,
    Migration,
    MovingBucket,
    moving_bucket,
    progress_note,
    recheck_note,
)
from app.core.sizes import rounded_size
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.services.bucket_migration.bucket_setup import AdoptedBucket, BucketAdopter, is_redirect
from app.services.bucket_migration.empty_buckets import replacement, why_unusable
from app.services.bucket_migration.room import Measure, room_for_copies
from app.services.bucket_migration.settings_check import (
    SettingsComparison,
    compare_settings,
    follow_source,
    omits_versions,
    record_settings,
    translate_policy,
)
from app.services.bucket_migration.source import SourceBucket, SourceFault
from app.services.bucket_migration.survey import list_buckets, measure_buckets
from app.services.bucket_migration.verify import BucketComparer, BucketComparison
from app.services.bucket_migration.worker import read_progress
from app.services.context import ClockAndIds
from app.services.leases import Lease
from app.services.lookups import has_note

_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?")
_REPORTS: Final = "migration-report/"
_RESPONSE_SECONDS: Final = 20  # a comparison that takes longer continues without the request
_LEASE_MS: Final = 60_000
_SAVE_SECONDS: Final = 10.0  # between two notes of how far a comparison is, which also renew its lease
_ENDED: Final = ("finished", "cancelled")
_ALL_BUCKETS: Final = "migration-all-buckets/"  # notes of the migrations that were started without naming buckets
_BUCKETS_AT_ONCE: Final = 8  # whose settings are read
_NAMED_MAX: Final = 10  # items in one error message
_HIDDEN_KEYS: Final = "not checked: MinIO does not list objects below another object, such as a/b if a exists"
_LATER_COUNTS: Final = ("reread", "removed")  # stored beside the rows of a report, in which 0.6.0 rejects them
_SOURCE_ERRORS: Final = (StoreError, RemoteRefusal, SourceFault, S3Error)


class MigrationView(NamedTuple):
    """A migration, and how far each of its buckets is. `quotas`: of a dry run, in bytes at the source.
    `incomplete`: of a dry run, the buckets with settings that are left out. `accuracies`: of a dry run, how exact the
    sizes in `progress` are; see SurveyedBucket. `room_bytes`: of a dry run, what the copy may take, if known."""

    migration: Migration
    progress: Mapping[str, BucketProgress]
    quotas: Mapping[str, int] = MappingProxyType({})
    incomplete: Sequence[str] = ()
    accuracies: Mapping[str, str] = MappingProxyType({})
    room_bytes: int | None = None

    @property
    def space_warning(self) -> str:
        """Of a dry run; "" unless the buckets are known not to fit."""
        size = sum(bucket.seen_bytes for bucket in self.progress.values())
        if self.room_bytes is None or size <= self.room_bytes:
            return ""
        return (
            f"the buckets hold {rounded_size(size)}, but the copy has room for only {rounded_size(self.room_bytes)}, "
            "and would then wait; add disks, or migrate fewer buckets at a time"
        )

    @property
    def shown_state(self) -> str:
        """A takeover is stored as `finishing` throughout, but is `running` until each bucket has had one pass."""
        is_copying = any(not (bucket.passes or bucket.closed) for bucket in self.progress.values())
        is_takeover = self.migration.remote == VOLUME_REMOTE and not self.migration.forced
        return "running" if is_takeover and is_copying and self.migration.state == "finishing" else self.migration.state


class MigrationRequest(NamedTuple):
    """A migration to start. `account`: name of the owner of its buckets. `buckets`: () for all. `paused`: copy only
    what clients ask for, until it is resumed. `force`: start although settings that protect data cannot be read or
    translated. `use_empty`: accept local buckets that exist but are empty. `finish`: nothing writes to the source, so
    the first pass is the last. `remarks`: on things other than buckets."""

    name: str
    remote: str
    account: str
    buckets: Sequence[str] = ()
    paused: bool = False
    force: bool = False
    use_empty: bool = False
    finish: bool = False
    remarks: Sequence[str] = ()


class MigrationParts(NamedTuple):
    """What Migrations works with. `state()`: the control state. `holder`: name of this node. `comparer`, `space`:
    None in a process that only starts migrations."""

    store: MetadataStore
    state: Callable[[], ClusterState]
    remotes: Remotes
    adopter: BucketAdopter
    comparer: BucketComparer | None
    sources: ClockAndIds
    holder: str
    space: Measure | None = None


class Migrations:
    """Raises CommandRefused, and what the stores raise."""

    def __init__(self, parts: MigrationParts) -> None:
        self._parts = parts
        self._store = parts.store
        self._comparisons: dict[str, gevent.Greenlet] = {}

    def list_migrations(self) -> list[MigrationView]:
        """All of them, by name."""
        notes = self._store.notes_scan(MIGRATION_NOTES, "", limits.LIST_KEYS_MAX)
        return [self._view(Migration.parse(document)) for _, document in notes]

    def find(self, name: str) -> MigrationView:
        """Raises NoSuchEntity."""
        return self._view(self._read(name))

    def _read(self, name: str) -> Migration:
        try:
            return Migration.parse(self._store.note_get(MIGRATION_NOTES + name))
        except Missing:
            raise CommandRefused("NoSuchEntity", f"There is no migration named {name}.") from None

    def _view(self, migration: Migration) -> MigrationView:
        progress = {name: read_progress(self._store, migration.name, name) for name in migration.buckets}
        return MigrationView(migration, progress)

    def _write(self, migration: Migration) -> MigrationView:
        self._store.note_put(MIGRATION_NOTES + migration.name, migration.document())
        return self._view(migration)

    # --- beginning

    def start(self, wanted: MigrationRequest, *, dry_run: bool) -> MigrationView:
        """Create the buckets here, which respond at once, and begin to copy. `dry_run`: only say what cannot come
        along, and whether the data fits."""
        name, remote_name, account, buckets, paused, force, use_empty, finish, _ = wanted
        if not _NAME.fullmatch(name):
            raise CommandRefused("InvalidInput", "name must be 1..64 lower-case letters, digits or inner hyphens")
        state = self._parts.state()
        if not state.all_nodes_read(REMOTES):
            text = "A node runs an older release that does not support bucket migrations. Upgrade all nodes first."
            raise CommandRefused("InvalidInput", text)
        if account not in state.accounts:
            raise CommandRefused("NoSuchEntity", f"There is no account named {account}.")
        try:
            remote = self._parts.remotes.get(remote_name)
            adopted = self._adopt_all(remote, sorted(set(buckets) or list_buckets(remote)))
        except Missing as error:
            raise CommandRefused("NoSuchEntity", str(error)) from error
        except (RemoteRefusal, Unavailable) as error:
            raise CommandRefused("RemoteRefused", f"{remote_name} cannot be read: {error}") from error
        empty = self._require_free(name, adopted, state.accounts[account].canonical_id if use_empty else "")
        if not force:
            _refuse_blockers(adopted, remote_name)
        if dry_run:
            self._parts.adopter.advise(adopted)
        now_ms = self._parts.sources.now_ms()
        migration = Migration(
            name,
            remote_name,
            state.accounts[account].canonical_id,
            now_ms,
            tuple(each.name for each in adopted),
            since_ms=now_ms,
            remarks=_remarks(wanted, adopted),
        )
        if dry_run:
            return self._preview(migration, remote, adopted)
        for bucket in migration.buckets:  # what an earlier migration of this name left
            self._store.note_put(progress_note(name, bucket), None)
        self._store.note_put(_REPORTS + name, None)
        self._store.note_put(_ALL_BUCKETS + name, None if buckets else b"")
        self._write(migration)
        for each in adopted:
            self._create(migration, each, empty.get(each.name))
        return self._write(replace(migration, state="paused" if paused else "finishing" if finish else "running"))

    def _preview(self, migration: Migration, remote: RemoteStore, adopted: Sequence[AdoptedBucket]) -> MigrationView:
        view = MigrationView(
            migration,
            {each.name: BucketProgress() for each in adopted},
            {each.name: each.quota_bytes for each in adopted},
            [each.name for each in adopted if each.incomplete or each.unread],
        )
        if self._parts.space is None:
            return view
        versioned = {each.name for each in adopted if each.versioning is not Versioning.OFF}
        sizes, space = measure_buckets(remote, migration.buckets, versioned)[0], self._parts.space()
        return view._replace(
            progress={each.name: BucketProgress(seen=each.objects, seen_bytes=each.bytes) for each in sizes},
            accuracies={each.name: each.accuracy for each in sizes},
            room_bytes=None if space is None else room_for_copies(space),
        )

    def _adopt(self, remote: RemoteStore, name: str) -> AdoptedBucket:
        adopted = self._parts.adopter.adopt(remote, name)
        if adopted.quota_bytes and not self._has_quota(name):
            command = f"zapfs admin limit set bucket {name} --bytes {adopted.quota_bytes}"
            adopted.remarks.append(f"quota: not migrated; run `{command}`")
        return adopted

    def _has_quota(self, bucket: str) -> bool:
        return bool(self._parts.state().limits_of(Scope(SCOPE_BUCKET, bucket)).bytes)

    def _adopt_all(self, remote: RemoteStore, names: Sequence[str]) -> list[AdoptedBucket]:
        def adopt(name: str) -> AdoptedBucket | Exception:
            try:
                return self._adopt(remote, name)
            except RemoteRefusal as refusal:
                return _bucket_refused(remote, name, refusal)
            except Exception as error:  # noqa: BLE001 -- raised below, in the request
                return error

        adopted, pool = [], Pool(min(_BUCKETS_AT_ONCE, remote.remote.requests))
        for first in range(0, len(names), 4 * _BUCKETS_AT_ONCE):
            for outcome in pool.map(adopt, names[first : first + 4 * _BUCKETS_AT_ONCE]):
                if isinstance(outcome, Exception):
                    raise outcome
                adopted.append(outcome)
        return adopted

    def _require_free(self, name: str, adopted: Sequence[AdoptedBucket], owner: str) -> dict[str, Bucket]:
        """Buckets that exist here are refused, except those that an interrupted start of the same migration made,
        and the empty ones of `owner`, which are returned."""
        if not adopted:
            raise CommandRefused("InvalidInput", "The remote has no buckets.")
        present = next((view.migration for view in self.list_migrations() if view.migration.name == name), None)
        if present is not None and present.remote == VOLUME_REMOTE and present.state != "starting":
            # Without its record, the next start would take the volume over again.
            raise CommandRefused("EntityAlreadyExists", f"{name} is the takeover of a volume. Choose another name.")
        if present is not None and present.state not in (*_ENDED, "starting"):
            raise CommandRefused("EntityAlreadyExists", f"A migration named {name} already exists.")
        taken, empty = [], {}
        for each in adopted:
            try:
                check_bucket_name(each.name, reserved_on_aws=True)
                moving = moving_bucket(local := self._store.bucket_get(each.name))
            except S3Error as error:
                raise CommandRefused("InvalidInput", f"{each.name} is not a valid local bucket name.") from error
            except Missing:
                continue
            if moving is not None and moving.migration == name:
                continue
            if not owner:
                taken.append(each.name)
            elif reason := why_unusable(self._store, local, each, owner):
                taken.append(f"{each.name} ({reason})")
            else:
                empty[each.name] = local
                each.remarks.append("the empty local bucket is used; the source's settings replace its own")
        if taken:
            text = (
                f"These buckets already exist locally: {', '.join(taken)}. Select other buckets with --bucket, or "
                f"delete the local ones.{'' if owner else ' If they are empty, pass --use-empty-buckets.'}"
            )
            raise CommandRefused("EntityAlreadyExists", text)
        return empty

    def _create(self, migration: Migration, adopted: AdoptedBucket, empty: Bucket | None) -> None:
        self._parts.state().site.require_writable()
        unversioned = adopted.versioning.value == "Off"
        now_ms = self._parts.sources.now_ms()
        moving = MovingBucket(migration.name, migration.remote, adopted.name, now_ms, unversioned, adopted.disordered)
        moving = replace(moving, keeps_ids=adopted.is_minio and self._parts.state().all_nodes_read(MINIO_VERSION_IDS))
        bucket = self._store.bucket_place(adopted.bucket(self._parts.sources.new_id(), migration.owner, moving))
        try:
            if empty is not None:  # with a new id, an upload in progress fails instead of being taken for a copy
                bucket = replacement(empty, bucket, adopted, moving)
                self._store.bucket_delete(empty.bucket_id)
            self._store.bucket_create(bucket)
        except Conflict:
            found = moving_bucket(self._store.bucket_get(adopted.name))
            if found is None or found.migration != migration.name:
                raise CommandRefused(
                    "EntityAlreadyExists",
                    f"The bucket {adopted.name} was created or written to locally, or has snapshots.",
                ) from None
        record_settings(self._store, migration.name, adopted)

    # --- changing

    def pause(self, name: str) -> MigrationView:
        """Copy nothing more until `resume`. Its buckets keep serving the source's objects."""
        return self._switch(name, ("running", "finishing"), "paused")

    def resume(self, name: str) -> MigrationView:
        """Continue after `pause`, or after `finish`, and copy at once."""
        state = "finishing" if self._read(name).remote == VOLUME_REMOTE else "running"  # a volume does not change
        view = self._switch(name, ("paused", "finishing", "running"), state)
        for bucket, progress in view.progress.items():
            if progress.next_ms:
                progress.next_ms = 0
                self._store.note_put(progress_note(name, bucket), progress.document())
        return view

    def finish(self, name: str, *, force: bool) -> MigrationView:
        """Copy what has changed since the last pass, and stop querying the source. Writes to the source must
        have ended. Without `force`, differences in settings are refused here, and a bucket whose versions differ stays
        open with the reason."""
        view = self.find(name)
        behind = [bucket for bucket, progress in view.progress.items() if not progress.passes and not progress.closed]
        if behind and not force:
            text = f"Not everything has been copied yet: {', '.join(behind[:10])}. Wait, or use --force."
            raise CommandRefused("InvalidInput", text)
        migration = replace(view.migration, forced=force)
        self._require_state(migration, ("running", "paused", "finishing"))
        if not force:
            _refuse_any(
                self._unfinished(view),
                "The migration was not finished. Fix the cause and try again, or use --force to accept this.",
            )
            self._require_state(self._read(name), ("running", "paused", "finishing"))  # that took some time
        return self._write(replace(migration, state="finishing", since_ms=self._parts.sources.now_ms()))

    def _unfinished(self, view: MigrationView) -> list[str]:
        """Differences that the last pass cannot resolve."""
        migration = view.migration

        def faults(name: str) -> list[str]:
            try:
                bucket = self._store.bucket_get(name)
            except Missing:
                return []
            moving = moving_bucket(bucket)
            if moving is None or moving.closed:
                return []
            try:
                remote = self._parts.remotes.get(migration.remote)
                bucket = follow_source(self._store, bucket, moving, remote)
                source = self._parts.adopter.adopt(remote, moving.source)
                found = self._compare_settings(migration, translate_policy(self._store, bucket, source), source)
            except _SOURCE_ERRORS as error:
                return [f"{name}: the source cannot be read: {error}"]
            return [f"{name}: {line}" for line in (*found.different, *found.unchecked)]

        try:
            left = [f"{name}: this source bucket is not migrated" for name in self._unmigrated(migration)]
        except _SOURCE_ERRORS as error:
            return [f"the buckets of the source cannot be listed: {error}"]
        return left + [line for lines in Pool(_BUCKETS_AT_ONCE).map(faults, migration.buckets) for line in lines]

    def _compare_settings(self, migration: Migration, bucket: Bucket, source: AdoptedBucket) -> SettingsComparison:
        return compare_settings(self._store, migration.name, bucket, source, has_quota=self._has_quota(bucket.name))

    def _unmigrated(self, migration: Migration) -> list[str]:
        """For a migration of all buckets, those that were created at the source since, and that no other one has."""
        if not has_note(self._store, _ALL_BUCKETS + migration.name):
            return []
        others = [view.migration for view in self.list_migrations() if view.migration.remote == migration.remote]
        migrated = {name for other in others if other.state != "cancelled" for name in other.buckets}
        return sorted(list_buckets(self._parts.remotes.get(migration.remote)) - migrated - set(migration.buckets))

    def cancel(self, name: str, *, force: bool = False) -> MigrationView:
        """End a migration as it is. Its buckets keep what is here. A takeover cannot be started again without losing
        the writes since, so it needs `force`."""
        migration, progress, *_ = self.find(name)
        if migration.remote == VOLUME_REMOTE and migration.state not in (*_ENDED, "cancelling") and not force:
            unfinished = [bucket for bucket, state in progress.items() if not state.closed]
            raise CommandRefused(
                "InvalidInput",
                f"Cancelling the takeover permanently drops the objects that have not been copied yet, in "
                f"{len(unfinished)} of {len(progress)} buckets ({', '.join(unfinished[:_NAMED_MAX])}). To return to "
                f"MinIO, stop ZapFS and start MinIO instead. To drop them, run `zapfs admin migrate cancel {name} "
                "--force`.",
            )
        return self._switch(name, ("starting", "running", "paused", "finishing"), "cancelling")

    def _switch(self, name: str, states: Sequence[str], state: str) -> MigrationView:
        migration = self._read(name)
        self._require_state(migration, states)
        return self._write(replace(migration, state=state, forced=False, since_ms=self._parts.sources.now_ms()))

    def _require_state(self, migration: Migration, states: Sequence[str]) -> None:
        if migration.state not in states:
            raise CommandRefused("InvalidInput", f"The migration {migration.name} is {migration.state}.")

    # --- comparing

    def verify(self, name: str) -> Mapping[str, Any]:
        """Compare everything with the source, and return the report; one that is not complete yet continues. If another
        node compares already, its report is returned."""
        migration = self._read(name)
        if not self._is_comparing(name) and self._lease(name).take():
            self._comparisons[name] = gevent.spawn(self._compare, migration)
        for _ in range(_RESPONSE_SECONDS):
            if self._is_comparing(name):
                self._comparisons[name].join(1)
            elif self.report(name)["ended_ms"]:
                break
            else:
                gevent.sleep(1)
        return self.report(name)

    def _is_comparing(self, name: str) -> bool:
        """Whether this node does."""
        return name in self._comparisons and not self._comparisons[name].ready()

    def _lease(self, name: str) -> Lease:
        """The lease of the node that verifies a migration."""
        return Lease(self._store, _REPORTS + name, self._parts.holder, self._parts.sources.now_ms, _LEASE_MS)

    def report(self, name: str) -> Mapping[str, Any]:
        """The last comparison. Raises NoSuchEntity without one."""
        try:
            found: dict[str, Any] = json.loads(self._store.note_get(_REPORTS + name))
        except Missing:
            raise CommandRefused(
                "NoSuchEntity", f"{name} has not been verified. Run: zapfs admin migrate verify"
            ) from None
        if not found["ended_ms"] and not self._is_comparing(name) and self._lease(name).release():
            found["ended_ms"] = self._parts.sources.now_ms()
            found["problem"] = f"the node that ran the comparison was stopped. Run: zapfs admin migrate verify {name}"
            self._store.note_put(_REPORTS + name, json.dumps(found).encode())
        counts = found.pop("counts", {})
        return {**found, "buckets": [row | counts.get(row["bucket"], {}) for row in found["buckets"]]}

    def _compare(self, migration: Migration) -> None:
        begun_ms, found = self._parts.sources.now_ms(), [BucketComparison(name) for name in migration.buckets]
        problems: list[str] = []
        unmigrated: list[str] = []

        def save(ended_ms: int = 0) -> None:
            rows = [asdict(each) for each in found]
            counts = {row["bucket"]: {name: row.pop(name) for name in _LATER_COUNTS} for row in rows}
            head = {
                "migration": migration.name,
                "remote": migration.remote,
                "problem": "; ".join(problems[:_NAMED_MAX]),
                "counts": counts,
            }
            note = {**head, "begun_ms": begun_ms, "ended_ms": ended_ms, "buckets": rows, "unmigrated": unmigrated}
            self._store.note_put(_REPORTS + migration.name, json.dumps(note).encode())

        def keep_saving() -> None:
            while not compared.wait(_SAVE_SECONDS) and self._lease(migration.name).take():
                save()

        save()
        compared = Event()
        saving = gevent.spawn(keep_saving)
        try:
            for comparison in found:
                try:
                    self._compare_bucket(migration, comparison)
                except Exception as error:  # noqa: BLE001 -- the other buckets are still compared
                    comparison.unchecked += 1
                    comparison.differences.append(f"the comparison stopped early: {describe_error(error)}")
                    problems.append(f"{comparison.bucket}: {describe_error(error)}")
            unmigrated += self._unmigrated(migration)
        except Exception as error:  # noqa: BLE001 -- the report must end, and say why
            problems.append(f"the buckets of the source cannot be listed: {describe_error(error)}")
        finally:
            compared.set()
            saving.join()
        save(self._parts.sources.now_ms())
        self._lease(migration.name).release()

    def _compare_bucket(self, migration: Migration, found: BucketComparison) -> None:
        found.removed = read_progress(self._store, migration.name, found.bucket).removed
        remote, bucket = self._parts.remotes.get(migration.remote), self._store.bucket_get(found.bucket)
        moving = moving_bucket(bucket) or MovingBucket("", "", bucket.name, bucket.created_ms, source_versioned=False)
        adopted = self._adopt(remote, moving.source)
        settings = self._compare_settings(migration, bucket, adopted)
        found.different_settings, found.unchecked = len(settings.different), len(settings.unchecked)
        found.differences += [*settings.different, *settings.unchecked]
        found.notes += [remark for remark in adopted.remarks if remark not in settings.unchecked]
        found.notes += [_HIDDEN_KEYS] if adopted.is_minio and migration.remote != VOLUME_REMOTE else []
        is_known = "versioning" not in adopted.unread and not omits_versions(self._store, moving)
        versioned = adopted.versioning is not Versioning.OFF if is_known else moving.lists_versions
        source = SourceBucket(remote, moving.source, versioned=versioned)
        assert self._parts.comparer is not None
        self._parts.comparer.compare(
            replace(bucket, object_lock=adopted.object_lock or bucket.object_lock), moving, source, found
        )
        if found.different and moving.migration:
            self._store.note_put(recheck_note(migration.name, bucket.name), b"")


def _bucket_refused(remote: RemoteStore, name: str, refusal: RemoteRefusal) -> CommandRefused:
    if refusal.is_missing:
        return CommandRefused("NoSuchEntity", f"The remote has no bucket {name}: {refusal}")
    if is_redirect(refusal):
        where = f"in the region {refusal.region}" if refusal.region else "in another region"
        text = f"The bucket {name} is {where}, not in {remote.remote.region}. Add a remote for each region, with its "
        return CommandRefused("RemoteRefused", f"{text}endpoint and --region, and choose its buckets with --bucket.")
    return CommandRefused(
        "RemoteRefused", f"The bucket {name} cannot be listed with the remote's access key: {refusal}"
    )


def _remarks(wanted: MigrationRequest, adopted: Sequence[AdoptedBucket]) -> dict[str, Sequence[str]]:
    remarks = {"": wanted.remarks, **{each.name: each.remarks for each in adopted}}
    return {name: lines for name, lines in remarks.items() if lines}


def _refuse_blockers(adopted: Sequence[AdoptedBucket], remote: str) -> None:
    advice = " Fix the cause and try again, or use --force to migrate without these settings."
    blockers = [f"{each.name}: {blocker}" for each in adopted for blocker in each.blockers]
    if blockers and remote == VOLUME_REMOTE:
        raise CommandRefused("InvalidInput", "\n".join(map(printable, blockers)))
    _refuse_any(blockers, f"Nothing was started.{advice}")


def _refuse_any(reasons: Sequence[str], advice: str) -> None:
    if reasons:
        more = [f"and {len(reasons) - _NAMED_MAX} more"] if len(reasons) > _NAMED_MAX else []
        raise CommandRefused("InvalidInput", "".join(f"{each}. " for each in (*reasons[:_NAMED_MAX], *more)) + advice)
