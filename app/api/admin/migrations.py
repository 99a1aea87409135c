"""Endpoints of bucket migrations from other S3 servers."""

from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.core.model import iso_time_or_empty
from app.services.bucket_migration.admin import MigrationRequest, Migrations, MigrationView
from app.services.bucket_migration.verify import BucketComparison


class NewMigrationShape(Shape):
    """A bucket migration to start. `remote`: the source. `buckets`: the buckets to copy; all of them if none is
    specified. `account`: the name of the account that will own them, by default the operator's. `paused`: copy only
    objects that clients request, until the migration is resumed. `dry_run`: only report sizes, and settings that
    cannot be migrated. `force`: start although settings that protect data cannot be read or translated.
    `use_empty_buckets`: accept local buckets that exist but are empty; the source's settings replace theirs."""

    name: str
    remote: str
    buckets: list[str] = Field(default_factory=list, max_length=10_000)
    account: str = ""
    paused: bool = False
    dry_run: bool = False
    force: bool = False
    use_empty_buckets: bool = False


class FinishShape(Shape):
    """A request to finish a bucket migration.

    `force`: finish although versions or settings differ from the source, or cannot be checked.
    """

    force: bool = False


class CancelMigrationShape(Shape):
    """A request to cancel a bucket migration.

    `force`: also cancel the takeover of a MinIO volume, which drops the objects that have not been copied yet.
    """

    force: bool = False


class FailureShape(Shape):
    """Why a key could not be copied. `version`: the newest one that was missing."""

    key: str
    version: str
    reason: str


class MovingBucketShape(Shape):
    """The progress of one bucket. `passes`: completed comparisons with the source. `at`: the key that the current pass
    has reached. `versions`, `bytes`: totals that the source listed in the last pass. `copied`, `copied_bytes`: totals
    copied in all passes. `removed`: versions deleted at the source after they were copied. `failed`: keys that could
    not be copied in the last pass; `failures` lists the first ones. `problem`: why the bucket makes no progress.
    `quota_bytes`: in a dry run, the quota at the source; otherwise 0. `accuracy`: in a dry run, that of `versions` and
    `bytes`: exact, estimate (MinIO's last scan), minimum (the listing was cut short) or unknown; otherwise "".
    `problem_is_outdated`: the problem is that of an attempt from before the last command, such as `resume`."""

    bucket: str
    passes: int
    at: str
    versions: int
    bytes: int
    copied: int
    copied_bytes: int
    removed: int
    failed: int
    failures: list[FailureShape]
    problem: str
    finished: bool
    remarks: list[str]
    quota_bytes: int = 0
    accuracy: str = ""
    problem_is_outdated: bool = False


class MigrationShape(Shape):
    """A bucket migration. `state`: starting, running, paused, finishing, finished, cancelling or cancelled. The
    `remarks` of each bucket list settings that were not migrated. Its own `remarks` are about the users and
    server settings of a MinIO volume. `room_bytes`: in a dry run, the usable free space without the part that is kept
    for clients. `warning`: in a dry run, says that the buckets do not fit."""

    name: str
    remote: str
    state: str
    created: str
    buckets: list[MovingBucketShape]
    remarks: list[str] = Field(default_factory=list)
    room_bytes: int | None = None
    warning: str = ""


class MigrationsShape(Shape):
    """Every migration, by name."""

    migrations: list[MigrationShape]


class ComparedBucketShape(Shape):
    """The result of comparing one bucket. `listed`: versions and delete markers at the source. `same`: those with an
    identical local copy. `changed_here`: those that clients removed or replaced locally. `written_here`: versions
    written locally. `different`, `missing`, `gone`: copies that differ, are missing locally, or no longer exist at the
    source. `different_settings`: bucket settings that differ. `unchecked`: versions and settings that could not be read
    at the source. `differences` lists the first of all these. `notes`: known limitations. `digest`: SHA-256 over the
    key, id, size and ETag of all identical versions. `reread`: copies whose ETag at MinIO is not the MD5 of their
    data, which two equal reads confirmed instead; 0 once the bucket is finished. `removed`: copies that the migration
    has deleted, because they were deleted at the source."""

    bucket: str
    listed: int
    listed_bytes: int
    same: int
    same_bytes: int
    changed_here: int
    written_here: int
    different: int
    missing: int
    gone: int
    differences: list[str]
    digest: str
    different_settings: int
    unchecked: int
    notes: list[str]
    reread: int = 0
    removed: int = 0


class MigrationReportShape(Shape):
    """A full comparison with the source. `ended`: "" while it runs. `problem`: why it ended early.
    `unmigrated_buckets`: buckets created at the source after a migration of all buckets started. `complete`: the
    comparison has ended, checked everything and found no difference."""

    migration: str
    remote: str
    begun: str
    ended: str
    problem: str
    buckets: list[ComparedBucketShape]
    unmigrated_buckets: list[str]
    complete: bool


_ALL = "/migrations"
_ONE = _ALL + "/{name}"


def migration_endpoints(migrations: Migrations) -> list[Endpoint]:
    """For nodes with the metadata database."""

    def list_all(_: AdminRequest) -> MigrationsShape:
        return MigrationsShape(migrations=[_shape(view) for view in migrations.list_migrations()])

    def start(request: AdminRequest) -> MigrationShape:
        body = request.body
        account = body.account or request.account
        wanted = MigrationRequest(
            body.name, body.remote, account, body.buckets, body.paused, body.force, body.use_empty_buckets
        )
        return _shape(migrations.start(wanted, dry_run=body.dry_run))

    def change(act: Callable[[str], MigrationView]) -> Callable[[AdminRequest], MigrationShape]:
        return lambda request: _shape(act(request.path_parameters["name"]))

    def finish(request: AdminRequest) -> MigrationShape:
        return _shape(migrations.finish(request.path_parameters["name"], force=request.body.force))

    def cancel(request: AdminRequest) -> MigrationShape:
        return _shape(migrations.cancel(request.path_parameters["name"], force=request.body.force))

    def verify(request: AdminRequest) -> MigrationReportShape:
        return _report(migrations.verify(request.path_parameters["name"]))

    def report(request: AdminRequest) -> MigrationReportShape:
        return _report(migrations.report(request.path_parameters["name"]))

    one, compared = MigrationShape, MigrationReportShape
    starting = "Start migrating buckets from another S3 server. They can be used on this server immediately."
    ending = "Copy the last changes and stop reading from the source. Stop all writes to the source first."
    comparing = "Compare all data with the source. A long comparison continues after the response."
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _ALL, "ListMigrations", "List bucket migrations.", list_all, None, MigrationsShape),
        ("POST", _ALL, "CreateMigration", starting, start, NewMigrationShape, one),
        ("GET", _ONE, "GetMigration", "Get a bucket migration.", change(migrations.find), None, one),
        ("POST", _ONE + "/pause", "PauseMigration", "Pause a migration.", change(migrations.pause), None, one),
        ("POST", _ONE + "/resume", "ResumeMigration", "Resume a migration.", change(migrations.resume), None, one),
        ("POST", _ONE + "/finish", "FinishMigration", ending, finish, FinishShape, one),
        ("POST", _ONE + "/cancel", "CancelMigration", "Cancel a migration.", cancel, CancelMigrationShape, one),
        ("POST", _ONE + "/verify", "VerifyMigration", comparing, verify, None, compared),
        ("GET", _ONE + "/report", "GetMigrationReport", "Get the last comparison.", report, None, compared),
    )


def _shape(view: MigrationView) -> MigrationShape:
    migration, buckets = view.migration, []
    for name, progress in view.progress.items():
        is_first = not progress.passes
        buckets.append(
            MovingBucketShape(
                bucket=name,
                passes=progress.passes,
                at=progress.marker.key,
                versions=progress.seen if is_first else progress.last_seen,
                bytes=progress.seen_bytes if is_first else progress.last_seen_bytes,
                copied=progress.copied,
                copied_bytes=progress.copied_bytes,
                removed=progress.removed,
                failed=max(progress.open, progress.failed),
                failures=[FailureShape(key=key, version=id_, reason=why) for key, id_, why in progress.failures],
                problem=progress.problem,
                finished=progress.closed,
                remarks=list(migration.remarks.get(name, ())),
                quota_bytes=view.quotas.get(name, 0),
                accuracy=view.accuracies.get(name, ""),
                problem_is_outdated=bool(progress.obstacle) and progress.begun_ms != migration.since_ms,
            )
        )
    return MigrationShape(
        name=migration.name,
        remote=migration.remote,
        state=view.shown_state,
        created=iso_time_or_empty(migration.created_ms),
        buckets=buckets,
        remarks=list(migration.remarks.get("", ())),
        room_bytes=view.room_bytes,
        warning=view.space_warning,
    )


def _report(found: Any) -> MigrationReportShape:
    buckets, unmigrated = [BucketComparison(**bucket) for bucket in found["buckets"]], found.get("unmigrated", [])
    has_ended = bool(found["ended_ms"]) and not found["problem"]
    return MigrationReportShape(
        migration=found["migration"],
        remote=found["remote"],
        begun=iso_time_or_empty(found["begun_ms"]),
        ended=iso_time_or_empty(found["ended_ms"]),
        problem=found["problem"],
        buckets=[ComparedBucketShape(**asdict(bucket)) for bucket in buckets],
        unmigrated_buckets=unmigrated,
        complete=has_ended and not unmigrated and all(bucket.is_complete for bucket in buckets),
    )
