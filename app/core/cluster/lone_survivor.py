"""The control state with which the last voting node continues. Manual: docs/internals/nodes.md."""

from dataclasses import replace
from typing import Final

from app.core.cluster.commands import Command, PutProfile, SetDeviceState
from app.core.cluster.machines import ANNOUNCED, GRPC_PORT, LOST_KEY, VOTING, Machine, Restarts, Roster
from app.core.cluster.restore_transitions import RESTORED_VERSION_STEP
from app.core.cluster.state import ClusterState
from app.core.cluster.transitions import apply
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import DRAINING, IN, OUT, STANDARD

_REVISION_STEP: Final = 1 << 20  # more than the survivor can have missed


def with_only_voter(state: ClusterState, own: Machine) -> ClusterState:
    """The version and the revision jump, so that every node prefers this state to any that the lost machines have.
    Their devices are marked out but not given up: they may have the only copies of some objects. Raises
    CommandRefused."""
    lost = [voter for voter in state.roster.voters if voter.name != own.name and voter.vote != ANNOUNCED]
    before = state.placement.classes.get(STANDARD)
    state = _writable(_without_devices(state, {machine.file_host for machine in lost}))
    roster = _without_votes(state.roster, own, lost)
    return replace(
        state,
        version=(state.version // RESTORED_VERSION_STEP + 1) * RESTORED_VERSION_STEP,
        managers={own.manager: own.at(GRPC_PORT)},
        roster=replace(roster, is_spread=roster.is_spread and state.placement.classes.get(STANDARD) == before),
    )


def _without_votes(roster: Roster, own: Machine, lost: list[Machine]) -> Roster:
    spares = (replace(voter, vote="") for voter in roster.voters)
    changed = roster.with_machines(*spares, *map(_without_key, lost), replace(own, vote=VOTING, is_leaving=False))
    nodes = (name for machine in lost for name in (machine.gateway, machine.file_host))
    return replace(
        changed,
        revision=roster.revision + _REVISION_STEP,
        tokens=(),
        former_managers=(),
        former_nodes=(*changed.former_nodes, *nodes),
        restarts=Restarts(turn_number=roster.restarts.turn_number),
        waiting_for="",
    )


def _without_key(machine: Machine) -> Machine:
    """The devices of its replacement are added like new ones, because the old ones cannot be given up yet."""
    return replace(machine, vote="", public_key=f"{LOST_KEY}{machine.number}", is_leaving=False, is_new=True)


def _without_devices(state: ClusterState, hosts: set[str]) -> ClusterState:
    serving = [device for device in state.placement.devices.values() if device.state in (IN, DRAINING)]
    numbers = tuple(device.number for device in serving if device.node_id in hosts)
    if not numbers or len(numbers) == len(serving):
        return state
    return _apply(state, SetDeviceState(f"alone-{state.version}", numbers, OUT, silent=True))


def _writable(state: ClusterState) -> ClusterState:
    """With fewer copies, if the remaining devices cannot acknowledge a write. The coordinator converts those objects
    once three machines have devices again."""
    standard = state.placement.profile_for(STANDARD)
    devices = sum(device.state == IN for device in state.placement.devices.values())
    if standard is None or not 0 < devices < standard.quorum:
        return state
    copies = replace(standard, number=0, data=1, parity=min(devices, 2) - 1, erasure=False)
    return _apply(state, PutProfile(f"alone-{state.version}", copies))


def _apply(state: ClusterState, command: Command) -> ClusterState:
    changed, outcome = apply(state, command)
    if outcome.error:
        raise CommandRefused(outcome.error, outcome.message)
    return changed
