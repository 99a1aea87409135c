"""Endpoints of a cluster: status, nodes, devices, redundancy profiles, healing and managers.

They serve the operator's account only. Manual: docs/internals/cluster.md
"""

from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any, Final

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint, Shape, UntypedResponse
from app.ports.cluster import ManagerNode, QuorumStatus
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges, DeviceSelection
from app.services.cluster.control_plane import ManagerMembership
from app.services.cluster.rehearsal import Rehearsal
from app.services.cluster.shard_status import visible_status


class DevicesShape(Shape):
    """Devices, selected by number or node. `waiting`: only devices that are waiting to be added; all of them if none is
    specified. `dry_run`: only report the effect on redundancy and space."""

    devices: list[int] = Field(default_factory=list)
    nodes: list[str] = Field(default_factory=list)
    waiting: bool = False
    dry_run: bool = False


class DrainedDevicesShape(DevicesShape):
    """Devices to drain. `force`: start even if their data does not fit on the other devices."""

    force: bool = False


class CancelledChangeShape(Shape):
    """A cancellation. `dry_run`: only report the effect on redundancy and space."""

    dry_run: bool = False


class SpreadZonesShape(Shape):
    """A correction of the layout. `dry_run`: only report the effect on redundancy and space. `force`: start even if the
    data does not fit."""

    dry_run: bool = False
    force: bool = False


class RemovedDevicesShape(DevicesShape):
    """Devices to remove. `lost`: remove them even if they work or may have the only copy, and discard their data."""

    lost: bool = False


class ReplacedDevicesShape(DrainedDevicesShape):
    """Devices to replace. `by`: the numbers of the replacement devices. `lost`: give up those that are down even if
    they may have the only copy of some data."""

    by: list[int] = Field(min_length=1)
    lost: bool = False


class ProfileShape(Shape):
    """How objects of a storage class are stored: specify either `copies`, or `data` and `parity` fragments.
    `compression`: zstd or none (default). `inline_bytes`: objects up to this size are stored in the database.
    `number`: only to define a profile again that a restore has lost.

    `convert`: also convert existing objects. `force`: even if they do not fit. `dry_run`: only report the effect.
    """

    copies: int | None = None
    data: int | None = None
    parity: int | None = None
    compression: str | None = None
    inline_bytes: int | None = None
    number: int | None = None
    convert: bool = False
    force: bool = False
    dry_run: bool = False


class HealingShape(Shape):
    """A change to the repair or rebalancing settings.

    `rate`: bytes per second on each file host, 0 for the host's own setting. `paused`: pause or resume this work.
    Omitted fields are unchanged.
    """

    rate: int | None = None
    paused: bool | None = None


class ScrubShape(HealingShape):
    """A change to the scrub settings.

    `days`: all data is read once in this many days. `now`: start a pass immediately. `rate`, `paused`: as for
    repair.
    """

    days: int | None = None
    now: bool | None = None


def cluster_endpoints(status: ClusterStatus, changes: ClusterChanges, rehearsal: Rehearsal) -> list[Endpoint]:
    """Managers serve them."""
    return [
        *_status_endpoints(status),
        *_device_endpoints(changes, rehearsal),
        _profile_endpoint(changes, rehearsal),
        *_healing_endpoints(changes),
    ]


def _status_endpoints(status: ClusterStatus) -> list[Endpoint]:
    def as_object(name: str, read: Callable[[], Any]) -> Callable[[AdminRequest], UntypedResponse]:
        return lambda _: UntypedResponse({name: read()})

    lists: tuple[tuple[str, Callable[[], Any], str], ...] = (
        ("nodes", status.nodes, "List every file host, and each gateway that has sent a heartbeat."),
        ("devices", status.devices, "List every device with its state, status and usage."),
    )
    list_endpoints = [
        Endpoint(
            "GET",
            f"/cluster/{name}",
            f"List{name.capitalize()}",
            summary,
            as_object(name, read),
            SYSTEM_SCOPE,
            response=UntypedResponse,
        )
        for name, read, summary in lists
    ]
    return [
        Endpoint(
            "GET",
            "/cluster",
            "GetCluster",
            "Get a summary: epoch, health and its problems, the current transition, pending healing and ETA.",
            lambda request: UntypedResponse(visible_status(status.summary(), shows_buckets=request.call.caller.root)),
            SYSTEM_SCOPE,
            response=UntypedResponse,
        ),
        *list_endpoints,
        _profiles_endpoint(status),
        Endpoint(
            "GET",
            "/cluster/layout",
            "GetLayout",
            "Get the maps from placement groups to devices.",
            lambda _: UntypedResponse(status.layout()),
            SYSTEM_SCOPE,
            response=UntypedResponse,
        ),
    ]


def _profiles_endpoint(status: ClusterStatus) -> Endpoint:
    def listed(request: AdminRequest) -> UntypedResponse:
        suggestions = status.profile_suggestions() if request.query.get("suggestions") == "true" else {}
        return UntypedResponse({"profiles": status.profiles(), **suggestions})

    return Endpoint(
        "GET",
        "/cluster/profiles",
        "ListProfiles",
        "List every redundancy profile, with counts of its blobs by redundancy.",
        listed,
        SYSTEM_SCOPE,
        response=UntypedResponse,
        query={"suggestions": "true: also compare profiles for the devices in service, and recommend one."},
    )


def _selected(body: Any) -> DeviceSelection:
    lost, force = getattr(body, "lost", False), getattr(body, "force", False)
    return DeviceSelection(tuple(body.devices), tuple(body.nodes), body.waiting, lost, force)


DeviceChange = Callable[[ClusterChanges, Any], Mapping[str, Any]]
_DEVICE_CHANGES: Final[tuple[tuple[str, str, DeviceChange, type[Shape]], ...]] = (
    (
        "add",
        "Add devices to the layout. Data is rebalanced onto them, starting with the next epoch.",
        lambda changes, body: changes.add(_selected(body)),
        DevicesShape,
    ),
    (
        "drain",
        "Move all data off devices. They serve reads until they are empty.",
        lambda changes, body: changes.drain(_selected(body)),
        DrainedDevicesShape,
    ),
    (
        "remove",
        "Remove devices that are empty or lost.",
        lambda changes, body: changes.remove(_selected(body)),
        RemovedDevicesShape,
    ),
    (
        "replace",
        "Replace devices with new ones. The data of the old devices is moved or rebuilt.",
        lambda changes, body: changes.replace(_selected(body), tuple(body.by)),
        ReplacedDevicesShape,
    ),
    (
        "cancel-change",
        "Cancel the unfinished drains and additions of devices or, without any, the running conversions.",
        lambda changes, _: changes.cancel(),
        CancelledChangeShape,
    ),
    (
        "spread-zones",
        "Move data so that as many zones may fail as the devices allow.",
        lambda changes, body: changes.spread_over_zones(force=body.force),
        SpreadZonesShape,
    ),
)
"""Verb of the path, summary, what is done, and the body."""
_OPERATIONS: Final = {"cancel-change": "CancelLayoutChange", "spread-zones": "SpreadOverZones"}


def _device_endpoints(changes: ClusterChanges, rehearsal: Rehearsal) -> list[Endpoint]:
    def changing(change: DeviceChange) -> Callable[[AdminRequest], UntypedResponse]:
        def handle(request: AdminRequest) -> UntypedResponse:
            body = request.body
            if body.dry_run:
                return UntypedResponse(rehearsal.devices(lambda copy: change(copy, body)))
            return UntypedResponse(dict(change(changes, body)))

        return handle

    return [
        Endpoint(
            "POST",
            f"/cluster/{verb}",
            _OPERATIONS.get(verb, f"{verb.capitalize()}Devices"),
            summary,
            changing(change),
            SYSTEM_SCOPE,
            body=body,
            response=UntypedResponse,
        )
        for verb, summary, change, body in _DEVICE_CHANGES
    ]


def _profile_endpoint(changes: ClusterChanges, rehearsal: Rehearsal) -> Endpoint:
    def put(request: AdminRequest) -> UntypedResponse | None:
        storage_class, options = request.path_parameters["storage_class"], request.body.model_dump(exclude_none=True)
        if request.body.dry_run:
            return UntypedResponse(rehearsal.profile(storage_class, options))
        conversion = changes.put_profile(storage_class, options)
        warnings = {"warnings": changes.profile_warnings(storage_class)}
        if conversion is not None:
            return UntypedResponse({"conversion": asdict(conversion), **warnings})
        return UntypedResponse(warnings) if request.query.get("warnings") == "true" else None  # programs expect 204

    return Endpoint(
        "PUT",
        "/cluster/profiles/{storage_class}",
        "PutProfile",
        "Set how objects of a storage class are stored. With `convert`, `dry_run` or `warnings`, the response is 200 "
        "with JSON, whose `warnings` say if the profile stops uploads or does not survive the loss of a host.",
        put,
        SYSTEM_SCOPE,
        body=ProfileShape,
        query={"warnings": "true: respond with the warnings about the profile instead of with 204."},
    )


def _healing_endpoints(changes: ClusterChanges) -> list[Endpoint]:
    def changing(kind: str) -> Callable[[AdminRequest], UntypedResponse]:
        return lambda request: UntypedResponse(
            {"kind": kind, **asdict(changes.heal(kind, request.body.model_dump(exclude_none=True)))}
        )

    rows: tuple[tuple[str, str, type[Shape], str], ...] = (
        ("repair", "Repair", HealingShape, "Set the rate at which missing fragments are rebuilt, or pause repair."),
        (
            "rebalance",
            "Rebalance",
            HealingShape,
            "Set the rate at which copies and fragments move between devices, or pause rebalancing.",
        ),
        ("scrub", "Scrub", ScrubShape, "Set the rate at which stored data is verified, or pause scrubbing."),
    )
    return [
        Endpoint(
            "POST",
            f"/cluster/{kind}",
            f"Set{word}",
            summary,
            changing(kind),
            SYSTEM_SCOPE,
            body=body,
            response=UntypedResponse,
        )
        for kind, word, body, summary in rows
    ]


# Managers. They are added, removed and replaced one at a time.


_NODE: Final = r"^[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?$"  # the same forms as in a manager's own settings
_ADDRESS: Final = r"^(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9][A-Za-z0-9.-]{0,252}):[1-9][0-9]{0,4}$"


class SeatShape(Shape):
    """A manager, and the addresses (HOST:PORT) at which the others reach it."""

    node_id: str = Field(pattern=_NODE)
    grpc_address: str = Field(pattern=_ADDRESS)
    raft_address: str = Field(pattern=_ADDRESS)


class ReplacementShape(SeatShape):
    """A new manager, and the id of the one it replaces."""

    replaced: str = Field(min_length=1)


class NodeShape(Shape):
    """A manager's node id."""

    node_id: str


class ManagerShape(Shape):
    """A manager. An address is "" if adding or removing the manager was interrupted."""

    node_id: str
    grpc_address: str
    raft_address: str
    leader: bool
    reachable: bool


class ManagersShape(Shape):
    """All managers, as reported by the manager `told_by`."""

    managers: list[ManagerShape]
    leader: str
    term: int
    told_by: str


def manager_endpoints(membership: ManagerMembership) -> list[Endpoint]:
    """Managers serve them. A change that was interrupted is completed by repeating the request."""

    def listed(_: AdminRequest) -> ManagersShape:
        return _managers_shape(membership, membership.status())

    def add(request: AdminRequest) -> ManagersShape:
        return _managers_shape(membership, membership.add(ManagerNode(**request.body.model_dump())))

    def remove(request: AdminRequest) -> ManagersShape:
        return _managers_shape(membership, membership.remove(request.body.node_id))

    def replace(request: AdminRequest) -> ManagersShape:
        node = request.body.model_dump()
        return _managers_shape(membership, membership.replace(node.pop("replaced"), ManagerNode(**node)))

    rows = (
        ("GET", "", "ListManagers", "List every manager.", listed, None),
        ("POST", "/add", "AddManager", "Add a manager to the voting members.", add, SeatShape),
        ("POST", "/remove", "RemoveManager", "Remove a manager from the voting members.", remove, NodeShape),
        (
            "POST",
            "/replace",
            "ReplaceManager",
            "Replace a manager: add the new one, then remove the old one.",
            replace,
            ReplacementShape,
        ),
    )
    return [
        Endpoint(
            method,
            f"/cluster/managers{path}",
            action,
            summary,
            handler,
            SYSTEM_SCOPE,
            body=body,
            response=ManagersShape,
        )
        for method, path, action, summary, handler, body in rows
    ]


def _managers_shape(membership: ManagerMembership, status: QuorumStatus) -> ManagersShape:
    reachable = membership.reachable()
    managers = [
        ManagerShape(
            node_id=node.node_id,
            grpc_address=node.grpc_address,
            raft_address=node.raft_address,
            leader=node.node_id == status.leader,
            reachable=node.node_id in reachable,
        )
        for node in status.nodes
    ]
    return ManagersShape(managers=managers, leader=status.leader, term=status.term, told_by=status.reported_by)
