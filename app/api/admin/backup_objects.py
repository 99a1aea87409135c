"""Endpoints that list the contents of backups, and restore or repair objects from them.

Manual: docs/reference/jobs.md
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from pydantic import Field

from app.api.admin.backups import BackupDestinationShape
from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.api.admin.harm import allowed_kinds
from app.api.admin.jobs import NAMES_MAX, RATE_MAX, JobReportShape, job_report
from app.core.backup_destination import BackupDestination, destination_arn, requested_destination
from app.core.errors import CommandRefused
from app.core.limits import KEY_BYTES_MAX, LIST_KEYS_MAX
from app.services.jobs.records import ALL_BUCKETS, BACKUP_RESTORE, REPAIR, JobRequest

if TYPE_CHECKING:
    from app.services.jobs.admin import Jobs


class BackupQueryShape(BackupDestinationShape):
    """The buckets of the backup `name` (default: the newest) at `destination` (default: server_backup_to), or the
    objects of one `bucket`. `versions`: also old versions and delete markers. `after`: the previous page's `next`; send
    that page's `name` with it."""

    name: str = Field("", max_length=255)
    bucket: str = Field("", max_length=255)
    prefix: str = Field("", max_length=KEY_BYTES_MAX)
    versions: bool = False
    limit: int = Field(LIST_KEYS_MAX, ge=1, le=LIST_KEYS_MAX)
    after: str = ""


class BackupBucketShape(Shape):
    """A bucket in a backup. `versions` includes delete markers."""

    name: str
    versions: int
    size_bytes: int


class BackupObjectShape(Shape):
    """An object in a backup. `version_id`: "" unless versions were requested."""

    key: str
    size_bytes: int
    modified_ms: int
    etag: str
    version_id: str = ""
    delete_marker: bool = False


class BackupContentsShape(Shape):
    """A page of the backup `name`. `backups`: all names at the destination, newest first. `next`: "" at the end."""

    name: str
    created_ms: int
    backups: list[str]
    buckets: list[BackupBucketShape] = Field([])
    objects: list[BackupObjectShape] = Field([])
    next: str


class BackupRepairShape(BackupDestinationShape):
    """A repair from the backups at `destination` (default: server_backup_to). Without `bucket`, it covers the known
    losses. Otherwise it reads every version of the `keys` and `prefixes`, or of the whole bucket. `rate`: versions per
    second, 0 for no limit."""

    bucket: str = Field("", max_length=255)
    keys: list[str] = Field([], max_length=NAMES_MAX)
    prefixes: list[str] = Field([], max_length=NAMES_MAX)
    dry_run: bool = False
    rate: int = Field(0, ge=0, le=RATE_MAX)


class BackupRestoreShape(BackupRepairShape):
    """A restore of `keys` and `prefixes`, or of the whole `bucket`, from the backup `name` (default: the newest) at
    `destination` (default: server_backup_to). `target_bucket` (default: the same) is created if necessary. `versions`:
    add all missing versions under their IDs. `version_id`: make this version of one key current. `allow`: the accepted
    kinds of harm."""

    bucket: str = Field(min_length=1, max_length=255)
    name: str = Field("", max_length=255)
    target_bucket: str = Field("", max_length=255)
    versions: bool = False
    version_id: str = Field("", max_length=255)
    allow: list[str] = Field([])


def backup_object_endpoints(jobs: Callable[[], "Jobs"], scheduled: str) -> list[Endpoint]:
    """Nodes with the metadata database serve them. `scheduled`: the setting server_backup_to."""

    def contents(request: AdminRequest) -> BackupContentsShape:
        query = {**dict(request.body), "destination": str(requested_destination(request.body.destination, scheduled))}
        return BackupContentsShape.model_validate(jobs().backup_contents(request.call, query))

    def restore(request: AdminRequest) -> JobReportShape:
        return job_report(jobs().submit(request.call, _restore_request(request.body, scheduled)))

    def repair(request: AdminRequest) -> JobReportShape:
        return job_report(jobs().submit(request.call, _job_request(REPAIR, request.body, scheduled)))

    def resource(_account: str, _path: Mapping[str, str], body: Any) -> str:
        try:
            return destination_arn(requested_destination(body.destination if body else "", scheduled))
        except CommandRefused:  # the handler reports it, after authorization
            return destination_arn(BackupDestination(directory="/"))

    listed, path = "List the buckets or objects in a backup.", "/server-backups"
    restored, repaired = "Start a job that restores objects.", "Start a job that repairs damaged objects."
    listing, *starting = build_endpoints(
        {**SYSTEM_FIELDS, "resource": resource},
        ("POST", f"{path}/contents", "ListBackupContents", listed, contents, BackupQueryShape, BackupContentsShape),
        ("POST", f"{path}/restore", "RestoreFromBackup", restored, restore, BackupRestoreShape, JobReportShape),
        ("POST", f"{path}/repair", "RepairFromBackup", repaired, repair, BackupRepairShape, JobReportShape),
    )
    return [listing, *(replace(each, status=201) for each in starting)]


def _job_request(operation: str, body: BackupRepairShape, scheduled: str) -> JobRequest:
    bucket, is_selective = body.bucket or ALL_BUCKETS, bool(body.keys or body.prefixes)
    if is_selective and bucket == ALL_BUCKETS:
        raise CommandRefused("InvalidInput", "Specify the bucket of the keys and prefixes.")
    selection = tuple(body.keys), tuple(body.prefixes) if is_selective else ("",)
    destination = str(requested_destination(body.destination, scheduled))
    return JobRequest(operation, bucket, *selection, body.rate, dry_run=body.dry_run, destination=destination)


def _restore_request(body: BackupRestoreShape, scheduled: str) -> JobRequest:
    if body.version_id and (len(body.keys) != 1 or body.prefixes or body.versions):
        raise CommandRefused("InvalidInput", "A version ID requires exactly one key, and excludes all versions.")
    return replace(
        _job_request(BACKUP_RESTORE, body, scheduled),
        target_bucket=body.target_bucket or body.bucket,
        backup=body.name,
        versions=body.versions,
        version_id=body.version_id,
        allow=allowed_kinds(body.allow),
    )
