"""Builds the services that submit and run durable jobs."""

from collections.abc import Callable
from functools import cache, partial
from typing import NamedTuple

import gevent

from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.library import DestinationLibrary
from app.backup.services.access import BackupAccess
from app.backup.services.job_operations import RestoresAndRepairs
from app.core.callbacks import do_nothing
from app.operations.clock import CLOCK_AND_IDS
from app.runtime.telemetry import metrics
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.jobs.admin import Jobs, JobsDeps
from app.services.jobs.duplicates import Duplicator
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.queue import JobQueue
from app.services.jobs.records import JobCounts
from app.services.jobs.runner import JobRunner, RunnerSettings
from app.services.limits import Quotas
from app.services.s3.buckets import Buckets
from app.services.s3.copy import ObjectCopier, ObjectRenamer
from app.services.s3.objects import NewObjectBuilder, ObjectDeleter, Objects
from app.services.snapshots.admin import Snapshots
from roles.admin.auditing import audit_log
from roles.jobs.read_through import CopierDeps, reading_through
from roles.jobs.transfers import BackgroundDeps, Transfers, live_stores
from roles.node.process import WorkerProcess
from roles.storage.declared_buckets import bucket_defaults


class JobHost(NamedTuple):
    """The process in which jobs run. `holder`: its name in leases."""

    running: WorkerProcess
    deps: BackgroundDeps
    transfers: Transfers
    snapshots: Snapshots
    holder: str


class JobServices(NamedTuple):
    """The services for durable jobs. `jobs` serves the admin API."""

    jobs: Jobs
    runner: JobRunner


def build_job_services(host: JobHost, wake: Callable[[], object], counts: JobCounts) -> JobServices:
    """Build the services for durable jobs. `wake`: makes the runner take a turn."""
    running, deps = host.running, host.deps
    services, queue, state = _object_services(host), JobQueue(deps.store), deps.cluster.state
    failed, minio = partial(running.log.failure, "job failed"), running.config.settings.minio_compatibility
    settings = RunnerSettings(
        host.holder, gevent.sleep, failed, counts, minio, audit_log(running, deps.cluster).record_job_end
    )
    runner = JobRunner(queue, services, state, settings)
    running.at_end(runner.close)
    ownership, defaults = AclResolver(AccountDirectory(deps.cluster)), bucket_defaults(running.config.settings)
    buckets = Buckets(services.store, services.guard, ownership, CLOCK_AND_IDS, defaults)
    return JobServices(Jobs(queue, JobsDeps(services, buckets, host.snapshots, state, wake, gevent.sleep)), runner)


def _object_services(host: JobHost) -> ObjectServices:
    """As in an S3 worker: with quotas, and with what buckets that are being migrated still have at their source."""
    settings, deps = host.running.config.settings, host.deps
    directory, reader, writer = AccountDirectory(deps.cluster), host.transfers.reader, host.transfers.writer
    copying = CopierDeps(deps.store, deps.chunks, directory, deps.sealing, deps.profiles)
    store = reading_through(host.running, copying, lambda: deps.remotes, do_nothing)
    guard, quotas = Authorizer(store, directory), Quotas(store, deps.cluster.state, metrics.count_limited)
    builder = NewObjectBuilder(
        guard, AclResolver(directory), deps.sealing, settings.storage_classes, deps.profiles, quotas
    )
    objects = Objects(store, writer, reader, guard, builder, settings.inline_bytes)
    return ObjectServices(
        store,
        guard,
        builder,
        reader,
        ObjectDeleter(store, guard, CLOCK_AND_IDS),
        ObjectCopier(objects, writer, reader, guard, builder),
        ObjectRenamer(objects, writer, reader, guard, deps.sealing),
        Duplicator(store, reader, writer, builder),
        CLOCK_AND_IDS,
        cache(partial(_backup_operations, host, guard)),
    )


def _backup_operations(host: JobHost, guard: Authorizer) -> RestoresAndRepairs:
    settings, deps = host.running.config.settings, host.deps
    library = DestinationLibrary(settings, deps.store, DestinationAccess(settings, deps.remotes), deps.sealer)
    host.running.at_end(library.close)
    return RestoresAndRepairs(BackupAccess(library, live_stores(host.running, deps), guard))
