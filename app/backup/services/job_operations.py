"""Offers restores and repairs to the job service, which does not import the backup code."""

from collections.abc import Mapping
from typing import Any

from app.backup.services.access import BackupAccess, ContentsQuery
from app.backup.services.repairs import plan_repair, prepare_repair
from app.backup.services.restores import BackupRestoration, prepare_restore
from app.core.model import Bucket
from app.core.snapshot_model import Snapshot
from app.services.context import RequestContext
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import Plan
from app.services.jobs.records import JobDefinition
from app.services.jobs.sources import KeySelection, SelectedKeys
from app.services.s3.buckets import Buckets


class RestoresAndRepairs:
    """app.services.jobs.object_services.BackupOperations."""

    def __init__(self, access: BackupAccess) -> None:
        self._access = access

    def contents(self, call: RequestContext, query: Mapping[str, Any]) -> dict[str, Any]:
        return self._access.contents(call, ContentsQuery(**query))

    def prepare_repair(self, call: RequestContext, job: JobDefinition, services: ObjectServices) -> JobDefinition:
        return prepare_repair(call, job, services, self._access)

    def prepare_restore(
        self,
        call: RequestContext,
        job: JobDefinition,
        services: ObjectServices,
        buckets: Buckets,
        accounts: frozenset[str],
    ) -> tuple[JobDefinition, Bucket | None]:
        return prepare_restore(call, job, services, self._access, buckets, accounts)

    def plan_repair(self, job: JobDefinition, services: ObjectServices) -> Plan:
        return plan_repair(job, services, self._access)

    def plan_restore(self, job: JobDefinition, services: ObjectServices, undo: Snapshot | None) -> Plan:
        restore = BackupRestoration(job, services, self._access, undo)
        selection = KeySelection(job.request.keys, job.request.prefixes)
        return Plan(SelectedKeys(selection, restore.scan), restore, nothing="")
