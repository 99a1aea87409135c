"""Builds the admission control of S3 workers, and its view for the node's agent."""

from collections.abc import Callable
from time import monotonic

from app.adapters.shared_load import MappedLoad
from app.operations.node.data_dir import DataDir
from app.ports.admission import RESOURCES
from app.runtime.buffers import BufferPool
from app.runtime.telemetry import metrics
from app.services.admission.bottleneck import Bottleneck
from app.services.admission.overload import OverloadReport
from app.services.admission.uploads import UploadAdmission
from roles.node.process import WorkerProcess


def build_admission(
    running: WorkerProcess, buffers: BufferPool, is_network_slower: Callable[[], bool]
) -> UploadAdmission:
    """The admission control of a worker. `is_network_slower`: see Bottleneck."""
    bottleneck = Bottleneck(buffers.has_waiters, is_network_slower)
    shared = _open_load(running, is_worker=True)
    return UploadAdmission(shared, bottleneck, monotonic, metrics.refusal_counter(RESOURCES))


def report_overload(running: WorkerProcess) -> OverloadReport:
    """Add the waiting uploads to the metrics and conditions of an agent."""
    report = OverloadReport(_open_load(running, is_worker=False), monotonic)

    def readings() -> metrics.Readings:
        waiting = report.waiting()
        counts: dict[metrics.Labels, float] = {
            (("resource", resource),): waiting.uploads if resource == waiting.resource else 0 for resource in RESOURCES
        }
        return {
            "zapfs_uploads_waiting": ("Uploads that wait for their turn, by the resource that limits them.", counts)
        }

    running.readings.append(readings)
    running.conditions.append(report.conditions)
    return report


def _open_load(running: WorkerProcess, *, is_worker: bool) -> MappedLoad:
    settings = running.config.settings
    shared = MappedLoad(DataDir(settings.data_dir).load, settings.worker_budget.rate_columns, is_worker=is_worker)
    running.at_end(shared.close)
    return shared
