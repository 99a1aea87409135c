"""Disk endpoints of a single server. They require the operator's account."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint, Shape, UntypedResponse
from app.core.errors import CommandRefused
from app.services.cluster.disks import DiskChanges
from app.services.cluster.shard_status import visible_status

Summary = Callable[[], Mapping[str, Any]]


class ChangedDisks(NamedTuple):
    """The dependencies of the endpoints that change disks.

    `rehearse(change)`: what a change would mean. `candidates()`: directories that could become disks.
    """

    changes: DiskChanges
    rehearse: Callable[[Callable[[DiskChanges], object]], Mapping[str, Any]]
    candidates: Callable[[], list[dict[str, Any]]]


class DiskChangeShape(Shape):
    """The options of any disk change. `dry_run`: only report the effect on redundancy and space."""

    dry_run: bool = False


class NewDisksShape(DiskChangeShape):
    """A request to add disks. `paths`: directories on the server, each on a separate disk."""

    paths: list[str] = Field(min_length=1)


class DiskShape(DiskChangeShape):
    """A request to change one disk.

    `path`: the directory of a disk, as shown in the list of disks. `lost`: give up the old disk even if it may have
    the only copy of some data.
    """

    path: str
    lost: bool = False


class RemovedDiskShape(DiskShape):
    """A request to remove a disk. `lost`: do not move data off the disk first; rebuild it from the other disks.
    `force`: start even if its data does not fit on them."""

    force: bool = False


_CHANGES: Final[tuple[tuple[str, str, str, Callable[[DiskChanges, Any], object], type[Shape]], ...]] = (
    (
        "add",
        "AddDisks",
        "Add new disks. Data is rebalanced onto them.",
        lambda disks, body: disks.add(body.paths),
        NewDisksShape,
    ),
    (
        "replace",
        "ReplaceDisk",
        "Use the new disk that is mounted at a path. The data of the old disk is rebuilt from the other disks.",
        lambda disks, body: disks.replace(body.path, body.lost),
        DiskShape,
    ),
    (
        "remove",
        "RemoveDisk",
        "Move all data off a disk, then stop using it.",
        lambda disks, body: disks.remove(body.path, body.lost, body.force),
        RemovedDiskShape,
    ),
)
"""Verb of the path, action, summary, what is done, and the body."""


def disk_endpoints(summary: Summary, disks: ChangedDisks | None) -> list[Endpoint]:
    """Build the disk endpoints. `disks` is None on a server that stores its objects in its data directory."""

    def changed(change: Callable[[DiskChanges, Any], object]) -> Callable[[AdminRequest], UntypedResponse]:
        def handle(request: AdminRequest) -> UntypedResponse:
            if disks is None:
                raise CommandRefused(
                    "InvalidInput",
                    "this server stores objects only in its data directory. Start it with `devices`, one directory "
                    "for each disk; it then moves the objects to those disks",
                )
            if request.body.dry_run:
                return UntypedResponse(dict(disks.rehearse(lambda copy: change(copy, request.body))))
            change(disks.changes, request.body)
            return UntypedResponse(visible_status(summary(), shows_buckets=False))  # the audit log records it

        return handle

    text = "List the disks with their state, the redundancy of all objects, and how many disks may fail."
    shown = Endpoint("GET", "/disks", "ListDisks", text, _answer(summary), SYSTEM_SCOPE, response=UntypedResponse)
    text = "List mounted file systems that could become disks, with any reasons not to use them."
    found = Endpoint(
        "GET",
        "/disks/candidates",
        "ListDiskCandidates",
        text,
        lambda _: UntypedResponse({"candidates": [] if disks is None else disks.candidates()}),
        SYSTEM_SCOPE,
        response=UntypedResponse,
    )
    return [
        shown,
        found,
        *(
            Endpoint(
                "POST",
                f"/disks/{verb}",
                action,
                about,
                changed(change),
                SYSTEM_SCOPE,
                body=body,
                response=UntypedResponse,
            )
            for verb, action, about, change, body in _CHANGES
        ),
    ]


def _answer(summary: Summary) -> Callable[[AdminRequest], UntypedResponse]:
    return lambda request: UntypedResponse(visible_status(summary(), shows_buckets=request.call.caller.root))
