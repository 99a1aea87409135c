"""Endpoints of server backups and metadata checkpoints. Both run in the background; their status has the result."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Protocol

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, ExtraPermission, Shape, build_endpoints
from app.api.admin.harm import HarmShape, allowed_kinds, harm_shapes
from app.backup.rules.promotion import PromotionPreview
from app.backup.services.jobs import BackupJob, BackupJobs
from app.core.backup_destination import BackupDestination, destination_arn
from app.core.errors import CommandRefused, Conflict
from app.core.health.conditions import Condition
from app.core.health.verdict import joined
from app.core.limits import BACKUP_CANCEL_SECONDS

_BACKUPS = "/server-backups"
_CHECKPOINTS = "/checkpoints"


class JobShape(Shape):
    """A checkpoint, backup or prune. `state`: running, done or failed. `done_bytes`, `total_bytes`: progress of the
    current `phase`; the total is 0 if unknown. `result`: what was created or deleted. `waiting`: the outage of the
    destination that the job waits out, else an empty string. `node`: the gateway that runs it. `created_ms`: the date
    of the backup or checkpoint, which is when its snapshot was opened; 0 without one."""

    job_id: str
    kind: str
    destination: str
    state: str
    phase: str
    done_bytes: int
    total_bytes: int
    started_ms: int
    created_ms: int
    finished_ms: int
    error: str
    waiting: str
    node: str
    result: dict[str, Any]


class ScheduleShape(Shape):
    """The status of scheduled backups or checkpoints.

    `destination`: where scheduled backups are stored. `interval_s`: 0 without a schedule. `last_ms`: when the newest
    complete backup or checkpoint began, 0 for none. `warning`: as in /ready. `jobs`: the latest jobs, newest first.
    """

    destination: str
    interval_s: int
    last_ms: int
    warning: str
    jobs: list[JobShape]


class ServerBackupStatusShape(ScheduleShape):
    """The status of backups, with the fields of ScheduleShape.

    `encrypted`, `recovery_file`: of the scheduled destination, or else of the last one used; null and "" without one.
    `recovery_file` is "current", "not written", or "outdated" with the cause. `held_bytes`, `held_tiered_bytes`:
    deleted data that backups need, on the devices and in tiers. `hold_warning`: why a hold ended early.
    `protected`: "everything", "metadata" or "nothing", by the complete backup of `protected_ms` at `protected_at`;
    "partly" if that is outdated, if it lacks data that is only in tiers, or if a bucket migration had not finished.
    `locked_until_ms`: until when Object Lock protects every file of the backups, 0 without it.
    `restored_ms`: when a restore drill last succeeded there, 0 for never. `drill_warning`: it failed or is overdue.
    `disk_warning`: every backup of the object data shares a disk with the server.
    """

    protected: str
    protected_at: str
    protected_ms: int
    locked_until_ms: int
    restored_ms: int
    drill_warning: str
    encrypted: bool | None
    recovery_file: str
    held_bytes: int
    held_tiered_bytes: int
    hold_warning: str
    disk_warning: str


class BackupDestinationShape(Shape):
    """The destination of server backups.

    `destination`: an absolute directory on the server, remote:NAME/BUCKET[/PREFIX] or the URL of a bucket; "" for
    the setting server_backup_to.
    """

    destination: str = ""


class NewServerBackupShape(BackupDestinationShape):
    """A request to back up the server.

    `destination`: an absolute directory on the server, remote:NAME/BUCKET[/PREFIX] or the URL of a bucket; "" for
    the setting server_backup_to. `initialize`: use it although it had backups before and is empty now.
    """

    initialize: bool = False


class PromotionShape(Shape):
    """The preview of a promotion.

    `original`: "running", "recent" or "unreadable", which need `force`; "silent" if its heartbeat has ended; "unknown"
    if none was found; "none" if this is not a copy. `evidence`: the reason. `retry_after_s`: until its signs of life
    expire. `harm`: the remotes that pass to the copy, and the queued deletions; only the operator's root user gets
    examples. `refusal`: why a promotion with these parameters would be refused, else an empty string. `scheduled`: the
    setting server_backup_to.
    """

    original: str
    evidence: str
    retry_after_s: int
    harm: list[HarmShape]
    refusal: str
    scheduled: str


class PromotionActions(Protocol):
    """Methods raise CommandRefused and StoreError."""

    def preview(self, allow: Collection[str], *, force: bool) -> PromotionPreview: ...

    def promote(self, allow: Collection[str], *, force: bool) -> None: ...


class ScheduledCopies(Protocol):
    """What both kinds of copies report."""

    jobs: BackupJobs

    def status(self) -> tuple[str, int, int]:
        """Return `destination`, `interval_s` and `last_ms` of ScheduleShape."""

    def conditions(self) -> Iterable[Condition]:
        """Report failures, for the health model."""


class ServerBackupActions(ScheduledCopies, Protocol):
    """Methods raise CommandRefused and StoreError."""

    def destination(self, text: str) -> BackupDestination: ...

    def start_backup(self, destination: BackupDestination, *, initialize: bool) -> BackupJob: ...

    def start_prune(self, destination: BackupDestination) -> BackupJob: ...


def checkpoint_endpoints(schedule: ScheduledCopies, start: Callable[[], BackupJob]) -> list[Endpoint]:
    """For `zapfs server`."""

    def status(_: AdminRequest) -> ScheduleShape:
        return _schedule_shape(schedule)

    def create(_: AdminRequest) -> JobShape:
        return _job_shape(start())

    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _CHECKPOINTS, "GetCheckpointStatus", "Get the status of checkpoints.", status, None, ScheduleShape),
        ("POST", _CHECKPOINTS, "CreateCheckpoint", "Start a metadata checkpoint.", create, None, JobShape),
    )


def server_backup_endpoints(
    backups: ServerBackupActions,
    safeguards: Callable[[], Mapping[str, Any]],
    start_drill: Callable[[BackupDestination], BackupJob],
) -> list[Endpoint]:
    """A backup has the data of every account, so policies can limit its destination: the resource
    is arn:aws:zapfs:::server-backups/DESTINATION, and a remote needs admin:UseRemote too."""

    def create(request: AdminRequest) -> JobShape:
        destination = backups.destination(request.body.destination)
        return _job_shape(backups.start_backup(destination, initialize=request.body.initialize))

    def prune(request: AdminRequest) -> JobShape:
        return _job_shape(backups.start_prune(backups.destination(request.body.destination)))

    def drill(request: AdminRequest) -> JobShape:
        return _job_shape(start_drill(backups.destination(request.body.destination)))

    def status(_: AdminRequest) -> ServerBackupStatusShape:
        return ServerBackupStatusShape(**dict(_schedule_shape(backups)), **safeguards())

    def cancel(_: AdminRequest) -> None:
        if not backups.jobs.cancel(BACKUP_CANCEL_SECONDS):
            raise Conflict("the job was asked to stop but is still running; `zapfs backup status` shows when it ends")

    writing = build_endpoints(
        SYSTEM_FIELDS,
        ("POST", _BACKUPS, "CreateServerBackup", "Start a server backup.", create, NewServerBackupShape, JobShape),
        ("POST", _BACKUPS + "/prune", "PruneServerBackups", "Start a prune.", prune, BackupDestinationShape, JobShape),
        ("POST", _BACKUPS + "/drill", "StartRestoreDrill", "Start a drill.", drill, BackupDestinationShape, JobShape),
    )
    others = build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _BACKUPS, "GetServerBackupStatus", "Get the backup status.", status, None, ServerBackupStatusShape),
        ("POST", _BACKUPS + "/cancel", "CancelServerBackup", "Stop the running backup or prune.", cancel, None, None),
    )
    return [*_authorized_by_destination(backups, writing), *others]


def promotion_endpoints(promotion: PromotionActions) -> list[Endpoint]:
    """The preview has its own path, because 0.4.0 would ignore a parameter and promote."""

    def allowed(request: AdminRequest) -> tuple[str, ...]:
        return allowed_kinds(filter(None, [request.query.get("allow", "")]))

    def is_forced(request: AdminRequest) -> bool:
        if (force := request.query.get("force", "false")) not in ("true", "false"):
            raise CommandRefused("InvalidInput", "force: must be true or false")
        return force == "true"

    def preview(request: AdminRequest) -> PromotionShape:
        force = is_forced(request)
        found = promotion.preview(allowed(request), force=force)
        refusal = ""
        try:
            found.require_safe(force=force)
        except CommandRefused as error:
            refusal = error.message
        is_root = request.call.caller.root
        return PromotionShape(
            original=found.original.state,
            evidence=found.original.evidence,
            retry_after_s=found.original.retry_after_s,
            harm=harm_shapes(harm if is_root else harm._replace(examples=()) for harm in found.harm),
            refusal=refusal,
            scheduled=found.scheduled,
        )

    def promote(request: AdminRequest) -> None:
        promotion.promote(allowed(request), force=is_forced(request))

    query = {
        "allow": "The kinds of harm to accept, separated by commas.",
        "force": "true: promote although the original may still be running.",
    }
    resource = f"arn:aws:zapfs:::{_BACKUPS.lstrip('/')}/promote"
    common = {**SYSTEM_FIELDS, "query": query, "resource": lambda *_: resource}
    return [
        *build_endpoints(
            common,
            ("POST", _BACKUPS + "/promote", "PromoteServer", "End the isolation after a restore.", promote, None, None),
        ),
        *build_endpoints(
            common | {"operation": "PreviewPromotion"},
            ("GET", _BACKUPS + "/promotion", "PromoteServer", "Preview a promotion.", preview, None, PromotionShape),
        ),
    ]


def _authorized_by_destination(backups: ServerBackupActions, endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    def named(body: Any) -> BackupDestination:
        try:
            return backups.destination(body.destination if body is not None else "")
        except CommandRefused:  # the handler says why, after authorization
            return BackupDestination(directory="/")

    def resource(_account: str, _path: Mapping[str, str], body: Any) -> str:
        return destination_arn(named(body))

    def use_remote(_account: str, _path: Mapping[str, str], body: Any) -> Sequence[ExtraPermission]:
        remote = named(body).remote
        return [ExtraPermission(f"arn:aws:zapfs:::remotes/{remote}", "UseRemote")] if remote else []

    return [replace(each, resource=resource, extra_permissions=use_remote) for each in endpoints]


def _schedule_shape(schedule: ScheduledCopies) -> ScheduleShape:
    destination, interval_s, last_ms = schedule.status()
    jobs = [_job_shape(job) for job in schedule.jobs.latest()]
    return ScheduleShape(
        destination=destination,
        interval_s=interval_s,
        last_ms=last_ms,
        warning=joined(schedule.conditions()),
        jobs=jobs,
    )


def _job_shape(job: BackupJob) -> JobShape:
    return JobShape(
        job_id=job.job_id,
        kind=job.kind,
        destination=job.destination,
        state=job.state,
        phase=job.progress.phase,
        done_bytes=job.progress.done_bytes,
        total_bytes=job.progress.total_bytes,
        started_ms=job.started_ms,
        created_ms=job.created_ms,
        finished_ms=job.finished_ms,
        error=job.error,
        waiting=job.waiting,
        node=job.node,
        result=dict(job.result),
    )
