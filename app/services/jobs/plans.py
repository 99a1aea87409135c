"""Combines the source of keys and the operation of each kind of job."""

from functools import partial

from app.core.errors import LaterRelease, Missing
from app.core.harm import UNREADABLE
from app.core.search import SearchFilter
from app.core.snapshot_model import Snapshot, SnapshotDeleted
from app.services.jobs.deletions import ObjectDeletion, Undeletion, VersionDeletion
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import Plan, Tagging
from app.services.jobs.records import (
    BACKUP_RESTORE,
    CLONE,
    COPY,
    DELETE,
    DELETE_VERSIONS,
    MOVE,
    REPAIR,
    RESTORE,
    TAG,
    UNDELETE,
    JobDefinition,
)
from app.services.jobs.restores import Restoration, RestoreScans, RestoreSnapshots
from app.services.jobs.sources import BucketScans, KeySelection, SelectedKeys, ThenVerified
from app.services.jobs.transfers import Transfer, transfer_selection


def plan_job(services: ObjectServices, job: JobDefinition) -> Plan:
    """Raises LaterRelease for an unknown operation."""
    if job.request.operation == REPAIR:
        return services.backups().plan_repair(job, services)
    if job.request.operation == BACKUP_RESTORE:
        return services.backups().plan_restore(job, services, _snapshot(services, job.undo_snapshot_id))
    return _plan_bucket_job(services, job)


def _plan_bucket_job(services: ObjectServices, job: JobDefinition) -> Plan:
    request, store = job.request, services.store
    selection = KeySelection(request.keys, request.prefixes)
    scans = BucketScans(store, services.guard, request.bucket, job.bucket_id)
    objects = partial(scans.matches, SearchFilter(**request.filter)) if request.filter else scans.objects
    if request.operation == DELETE:
        return Plan(SelectedKeys(selection, objects), ObjectDeletion(job, services))
    if request.operation == DELETE_VERSIONS:
        counted = SelectedKeys(selection, scans.versions)
        return Plan(SelectedKeys(selection, scans.oldest_first), VersionDeletion(job, services), counted=counted)
    if request.operation == UNDELETE:
        undeletion = Undeletion(job, services)
        return Plan(SelectedKeys(selection, scans.deleted), undeletion, nothing="None of the selected keys is deleted.")
    if request.operation == TAG:
        return Plan(SelectedKeys(selection, objects), Tagging(job, store, services.guard))
    if request.operation in (COPY, MOVE):
        selection = transfer_selection(request)
        transfer = Transfer(job, services, selection)
        return Plan(SelectedKeys(selection, objects), transfer, transfer.inspect)
    if request.operation not in (RESTORE, CLONE):
        raise LaterRelease(f"this release does not know the operation {request.operation}")
    snapshots = RestoreSnapshots(_snapshot(services, job.snapshot_id), _snapshot(services, job.undo_snapshot_id))
    past = RestoreScans(job, services, snapshots)
    scan = past.contents if request.operation == CLONE else past.differences if job.snapshot_id else past.history
    changed, restoration = SelectedKeys(selection, scan), Restoration(job, services, snapshots)
    if request.operation == CLONE or UNREADABLE in request.allow:
        return Plan(changed, restoration, nothing="")
    return Plan(ThenVerified(changed, SelectedKeys(selection, past.matching)), restoration, nothing="", counted=changed)


def clean_up(services: ObjectServices, job_id: str, job: JobDefinition) -> None:
    """Remove what an interrupted attempt left."""
    if job.request.operation in (COPY, MOVE, RESTORE, CLONE, BACKUP_RESTORE):
        services.duplicator.abort_uploads(bytes.fromhex(job.target_bucket_id or job.bucket_id), job_id)


def _snapshot(services: ObjectServices, snapshot_id: str) -> Snapshot | None:
    try:
        return services.store.snapshot_by_id(bytes.fromhex(snapshot_id)) if snapshot_id else None
    except Missing:
        raise SnapshotDeleted("the snapshot was deleted") from None
