"""Endpoints for the machines that `zapfs node` runs. Managers serve them. Manual: docs/reference/cluster.md"""

from collections.abc import Callable, Mapping
from typing import Annotated

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, UntypedResponse, build_endpoints
from app.core.cluster.machines import MACHINES_MAX, SealedSettings
from app.services.cluster.machines.coordinator import MachineCoordinator
from app.services.cluster.machines.status import MachineStatus


class JoinTokenIdShape(Shape):
    """The public ID of a join token."""

    token_id: Annotated[str, Field(pattern=r"^[0-9a-f]{8}$")]


class JoinTokenShape(JoinTokenIdShape):
    """A join token from `zapfs node token`. `sealed`: its terms, encrypted under the master key, in hex."""

    sealed: Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$", max_length=8_192)]


class SharedSettingsShape(Shape):
    """A version of the shared settings from `zapfs node configure`, in hex. `sealed`: encrypted under the master key.
    `sealed_storage`: the part for storage-only machines, under the cluster secret."""

    sealed: Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$")]
    sealed_storage: Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$")]
    allow_downtime: bool = False


class MachineNameShape(Shape):
    """The name of a machine."""

    name: str


class MachineRestartShape(Shape):
    """The machines to restart in turn: `names`, or `all`. Neither cancels the remaining restarts. `allow_downtime`:
    accept an outage that the cluster could not avoid even if all its machines were healthy."""

    names: list[str] = Field(default_factory=list, max_length=MACHINES_MAX)
    all: bool = False
    allow_downtime: bool = False


def machine_endpoints(status: MachineStatus, coordinator: MachineCoordinator) -> list[Endpoint]:
    """The list of machines, and their removal and restart."""

    def listed(_: AdminRequest) -> UntypedResponse:
        return UntypedResponse(status.listing())

    def remove(request: AdminRequest) -> UntypedResponse:
        effects = coordinator.remove(request.body.name)["effects"]
        return UntypedResponse({"name": request.body.name, "effects": effects})

    def restart(request: AdminRequest) -> UntypedResponse:
        names = [row["name"] for row in status.listing()["machines"]] if request.body.all else request.body.names
        coordinator.restart(names, allow_downtime=request.body.allow_downtime)
        return listed(request)

    shown = "List the machines with their roles, devices and zones, and those that must not fail."
    removed = "Begin to move the data and the vote of a machine to others. It then leaves the cluster."
    restarted = "Restart machines one at a time, each when the others can serve without it."
    path = "/cluster/machines"
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", path, "ListMachines", shown, listed, None, UntypedResponse),
        ("POST", f"{path}/remove", "RemoveMachine", removed, remove, MachineNameShape, UntypedResponse),
        ("POST", f"{path}/restart", "RestartMachines", restarted, restart, MachineRestartShape, UntypedResponse),
    )


def join_token_endpoints(
    add: Callable[[str, bytes], Mapping[str, str]], revoke: Callable[[str], object]
) -> list[Endpoint]:
    """No request can create a token by itself, because a token can grant the master key. `add` returns the token's
    terms for the audit log."""

    def put(request: AdminRequest) -> None:
        request.call.stages.parameters = {"id": request.body.token_id}  # in case it is refused
        request.call.stages.parameters = add(request.body.token_id, bytes.fromhex(request.body.sealed))

    def delete(request: AdminRequest) -> None:
        request.call.stages.parameters = {"id": request.body.token_id}
        revoke(request.body.token_id)

    added = "Record a join token that `zapfs node token` has created."
    path = "/cluster/machines"
    return build_endpoints(
        SYSTEM_FIELDS,
        ("POST", f"{path}/add-token", "AddJoinToken", added, put, JoinTokenShape, None),
        ("POST", f"{path}/revoke-token", "RevokeJoinToken", "Revoke a join token.", delete, JoinTokenIdShape, None),
    )


def settings_endpoints(publish: Callable[[SealedSettings], object]) -> list[Endpoint]:
    """No request can change a setting by itself, because a stolen key could then redirect or prune the backups."""

    def put(request: AdminRequest) -> None:
        full = bytes.fromhex(request.body.sealed)
        storage = bytes.fromhex(request.body.sealed_storage)
        publish(SealedSettings(full=full, storage=storage, allow_downtime=request.body.allow_downtime))

    text = "Record the shared settings that `zapfs node configure` or `rotate` has encrypted."
    path = "/cluster/machines/settings"
    return build_endpoints(SYSTEM_FIELDS, ("POST", path, "PutSharedSettings", text, put, SharedSettingsShape, None))
