"""What the roles provide to jobs."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Protocol

from app.core.model import Bucket
from app.core.snapshot_model import Snapshot
from app.ports.metadata import MetadataStore
from app.services.auth.authorization import Authorizer
from app.services.context import ClockAndIds, RequestContext
from app.services.jobs.duplicates import Duplicator
from app.services.jobs.operations import Plan
from app.services.jobs.records import JobDefinition
from app.services.s3.buckets import Buckets
from app.services.s3.copy import ObjectCopier, ObjectRenamer
from app.services.s3.objects import NewObjectBuilder, ObjectDeleter
from app.services.storage.reader import ObjectReader


class BackupOperations(Protocol):
    """The jobs that read backups. Methods raise S3Error, CommandRefused and StoreError."""

    def contents(self, call: RequestContext, query: Mapping[str, Any]) -> dict[str, Any]:
        """A page of what can be restored from a backup."""

    def prepare_repair(self, call: RequestContext, job: JobDefinition, services: "ObjectServices") -> JobDefinition:
        """Check the request."""

    def prepare_restore(
        self,
        call: RequestContext,
        job: JobDefinition,
        services: "ObjectServices",
        buckets: Buckets,
        accounts: frozenset[str],
    ) -> tuple[JobDefinition, Bucket | None]:
        """Check the request and create the bucket. Also returns the bucket if it existed before."""

    def plan_repair(self, job: JobDefinition, services: "ObjectServices") -> Plan:
        """The keys and the operation of a repair."""

    def plan_restore(self, job: JobDefinition, services: "ObjectServices", undo: Snapshot | None) -> Plan:
        """The keys and the operation of a restore. `undo`: None for a dry run or a new bucket."""


class ObjectServices(NamedTuple):
    """The services with which jobs change objects."""

    store: MetadataStore
    guard: Authorizer
    new_objects: NewObjectBuilder
    reader: ObjectReader
    deleter: ObjectDeleter
    copier: ObjectCopier
    renamer: ObjectRenamer
    duplicator: Duplicator
    sources: ClockAndIds
    backups: Callable[[], BackupOperations]
