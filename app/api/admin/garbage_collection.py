"""Endpoints of garbage collection. Manual: docs/reference/garbage-collection.md"""

from collections.abc import Callable
from dataclasses import asdict
from typing import Annotated, Any

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, UntypedResponse, build_endpoints
from app.core.limits import GC_PAUSE_REASON_CHARS_MAX
from app.core.trusted_date import GapCauses
from app.services.background.garbage_collection import GarbageCollector, GcReport
from app.services.space.meter import SpaceMeter


class CollectionPauseShape(Shape):
    """A request to pause garbage collection.

    `reason`: shown while the pause lasts. `lifecycle`: pause lifecycle rules too.
    """

    reason: Annotated[str, Field(max_length=GC_PAUSE_REASON_CHARS_MAX)] = ""
    lifecycle: bool = False


class CollectionResumeShape(Shape):
    """A request to resume garbage collection.

    `orphans`: confirm that the quarantined blobs are garbage. `clock`: confirm that the date is correct.
    `downtime`: as `clock`, and the machine has never run with an old date, so downtime counts toward expiry and locks.
    `vm_paused`: as `clock`, and each step of the clock while the machine was running was a pause, so it counts too.
    `release_holds`: stop holding deleted data for the existing backups, which makes them incomplete.
    """

    orphans: bool = False
    clock: bool = False
    downtime: bool = False
    vm_paused: bool = False
    release_holds: bool = False


def garbage_collection_endpoints(
    gc: GarbageCollector, collect: Callable[..., GcReport], space: SpaceMeter
) -> list[Endpoint]:
    """Nodes with the metadata database serve them. `collect`: calls `gc.run` if this node may."""

    def status(_: AdminRequest) -> UntypedResponse:
        return UntypedResponse({"space": _space_field(space), **asdict(gc.status())})

    def run(_: AdminRequest) -> UntypedResponse:
        return UntypedResponse(asdict(collect(hurry=True)))

    def pause(request: AdminRequest) -> UntypedResponse:
        gc.pause(request.body.reason or "paused by an operator", lifecycle=request.body.lifecycle)
        return status(request)

    def resume(request: AdminRequest) -> UntypedResponse:
        causes = GapCauses(request.body.downtime, request.body.vm_paused)
        gc.resume(orphans=request.body.orphans, clock=request.body.clock, causes=causes)
        if request.body.release_holds:
            gc.holds.end_all()
        return status(request)

    shown = "Get the used space by category, the garbage collection backlog, any pause, and the last run's result."
    paused = "Pause garbage collection: nothing is deleted until it is resumed."
    resumed = "Resume garbage collection. Returns 409 if it remains paused for a reason that was not confirmed."
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", "/gc", "GetCollection", shown, status, None, UntypedResponse),
        ("POST", "/gc", "RunCollection", "Run garbage collection now.", run, None, UntypedResponse),
        ("POST", "/gc/pause", "PauseCollection", paused, pause, CollectionPauseShape, UntypedResponse),
        ("POST", "/gc/resume", "ResumeCollection", resumed, resume, CollectionResumeShape, UntypedResponse),
    )


def _space_field(meter: SpaceMeter) -> dict[str, Any] | None:
    """None until the first measurement has finished."""
    report = meter.current()
    if report is None:
        return None
    return {
        **asdict(report.summary),
        "incomplete_uploads": meter.uploads._asdict(),
        "other_bytes": report.other_bytes,
        "used_bytes": report.used_bytes,
        "free_bytes": report.free_bytes,
        "external_metadata_bytes": report.external_metadata_bytes,
        "file_system_saved_bytes": report.file_system_saved_bytes,
        "unexplained_blocks": dict(report.unexplained_blocks),
        "pending": [asdict(part) for part in report.pending],
        "unreachable": list(report.unreachable),
        "measured_ms": meter.measured_ms,
    }
