"""Builds the admission control of S3 workers, and its view for the node's agent."""

from collections.abc import Callable
from functools import partial
from time import monotonic

from app.adapters.shared_load import MappedLoad
from app.operations.node.data_dir import DataDir
from app.ports.admission import DELETION, DOWNLOAD, FIXED_LIMITS, NEW_UPLOAD, RESOURCES, UPLOAD, SharedLoad
from app.runtime.buffers import BufferPool
from app.runtime.download_budget import DOWNLOADS
from app.runtime.fair_budget import FairBudget
from app.runtime.http1.new_uploads import NEW_UPLOADS
from app.runtime.telemetry import metrics
from app.services.admission.bottleneck import Bottleneck
from app.services.admission.overload import OverloadReport
from app.services.admission.uploads import UploadAdmission
from app.services.s3.bulk_deletions import BULK_DELETIONS
from roles.node.process import WorkerProcess


def build_admission(
    running: WorkerProcess, buffers: BufferPool, is_network_slower: Callable[[], bool]
) -> UploadAdmission:
    """The admission control of a worker. `is_network_slower`: see Bottleneck."""
    bottleneck = Bottleneck(buffers.has_waiters, is_network_slower)
    shared = _open_load(running, is_worker=True)
    _export(shared, DOWNLOAD, DOWNLOADS.places)
    _export(shared, DELETION, BULK_DELETIONS.large, BULK_DELETIONS.small)
    NEW_UPLOADS.on_waiting = lambda: shared.set_waiting(NEW_UPLOAD, NEW_UPLOADS.waiting)
    return UploadAdmission(
        shared, bottleneck, monotonic, metrics.refusal_counter(UPLOAD, RESOURCES), lambda: running.is_stopping()
    )


def _export(shared: SharedLoad, kind: str, *budgets: FairBudget) -> None:
    resource = FIXED_LIMITS[kind]
    for budget in budgets:
        budget.on_waiting = lambda: shared.set_waiting(kind, sum(each.waiting for each in budgets))
        budget.on_refused = partial(metrics.refusal_counter(kind, [resource]), resource)


def report_overload(running: WorkerProcess) -> OverloadReport:
    """Add the waiting requests to the metrics and conditions of an agent."""
    shared = _open_load(running, is_worker=False)
    report = OverloadReport(shared, monotonic)

    def readings() -> metrics.Readings:
        waiting = report.waiting()
        counts = {(UPLOAD, each): waiting.uploads if each == waiting.resource else 0 for each in RESOURCES}
        counts |= {(kind, resource): shared.count_waiting(kind) for kind, resource in FIXED_LIMITS.items()}
        series: dict[metrics.Labels, float] = {
            (("kind", kind), ("resource", resource)): count for (kind, resource), count in counts.items()
        }
        return {"zapfs_requests_waiting": ("Requests that wait for their turn, by kind and limit.", series)}

    running.readings.append(readings)
    running.conditions.append(report.conditions)
    return report


def _open_load(running: WorkerProcess, *, is_worker: bool) -> MappedLoad:
    settings = running.config.settings
    shared = MappedLoad(DataDir(settings.data_dir).load, settings.worker_budget.rate_columns, is_worker=is_worker)
    running.at_end(shared.close)
    return shared
