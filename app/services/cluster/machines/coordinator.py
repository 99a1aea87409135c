"""Brings the cluster into line with its roster. Manual: docs/internals/nodes.md.

The managers' leader takes the steps. Each is derived from the control state and the heartbeats alone, and is one
command or can be repeated, so any leader continues after a crash.
"""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import combinations
from typing import Final

from app.core.cluster.commands import PutConversion
from app.core.cluster.machines import (
    ANNOUNCED,
    GRPC_PORT,
    RAFT_PORT,
    RESIGNING,
    VOTING,
    VOTING_NODES,
    Machine,
    Restarts,
    Roster,
)
from app.core.cluster.state import SHARED_SETTINGS
from app.core.errors import CommandRefused, Conflict
from app.core.placement.cluster_map import DRAINING, IN, OUT, STANDARD, WAITING, Conversion
from app.core.placement.database_report import UNREACHABLE
from app.core.placement.group_assignment import host_losses_survived
from app.ports.cluster import ManagerNode
from app.services.cluster.catch_up import RESTART_WAIT_SECONDS_MAX, RestartWait
from app.services.cluster.changes import ClusterChanges, DeviceChanges, DeviceSelection
from app.services.cluster.last_copies import NOT_SWEPT, is_given_up, risk_of_loss, working_devices
from app.services.cluster.long_outages import weak_objects
from app.services.cluster.machines.admission import require_machine, require_roster
from app.services.cluster.machines.connections import why_too_old, why_unconnected
from app.services.cluster.machines.settings_rollout import roll_out_settings
from app.services.cluster.machines.view import MachinesView, put_roster
from app.services.cluster.stop_check import StopCheck
from app.services.context import CommandSubmitter

_HOSTS_FOR_REDUNDANCY: Final = 3  # two copies on two hosts would make every write depend on both
_NOTICE_SECONDS: Final = 10  # for which the roster says that a wait was given up; commands poll every 2 s


@dataclass(frozen=True, slots=True)
class CoordinatorDeps:
    """What the coordinator uses. `stop_check` waits for new heartbeats. Changes of managers may be repeated.
    `warn` logs a text."""

    commands: CommandSubmitter
    changes: ClusterChanges
    observe: Callable[[], MachinesView]
    stop_check: Callable[[], StopCheck]
    remove_manager: Callable[[str], object]
    put_manager: Callable[[ManagerNode], object]
    monotonic: Callable[[], float]
    warn: Callable[[str], object]


class _Waiting(Exception):
    """A step that is due cannot be taken yet. The text is for the operator."""


class MachineCoordinator:
    """Methods raise CommandRefused and Unavailable."""

    def __init__(self, deps: CoordinatorDeps) -> None:
        self._deps = deps
        self._catch_up: tuple[int, RestartWait] | None = None  # with the number of its turn

    # --- requests of an operator

    def remove(self, name: str) -> DeviceChanges:
        """Begin the removal of a machine: drain its devices, or give up those that are down unless data could be
        lost. It may be repeated."""
        require_machine(require_roster(self._deps.observe()), name)
        view = MachinesView.of(self._deps.stop_check())
        machine = require_machine(view.roster, name)
        if view.roster.voters == [machine]:
            text = f"{name} is the only voting node. It can leave once three other machines have joined"
            raise CommandRefused("InvalidInput", text)
        if machine.vote and not _successors(view, machine):
            raise CommandRefused(
                "InvalidInput",
                f"{name} is a voting node, and no other running machine can take over its manager and database. Join "
                f"one first, or replace {name} with a token from `zapfs node token --replace {name}`",
            )
        devices = view.devices_of(machine)
        selection = DeviceSelection(nodes=(machine.file_host,))
        changes: DeviceChanges = {"effects": []}
        if devices and not view.is_node_up(machine.file_host):
            changes = self._deps.changes.remove(selection)
        elif any(device.state == IN for device in devices):
            changes = self._deps.changes.drain(selection)
        roster = self._deps.commands.cluster.state().roster
        put_roster(self._deps.commands, roster.with_machines(replace(require_machine(roster, name), is_leaving=True)))
        return changes

    def restart(self, names: Sequence[str], *, allow_downtime: bool) -> None:
        """Replace the queue of machines that restart in turn. An empty one cancels the restarts."""
        view = self._deps.observe()
        roster = require_roster(view)
        machines = [require_machine(roster, name) for name in dict.fromkeys(names)]
        if machines and roster.restarts.queue:
            text = "restarts are in progress; run `zapfs admin node restart` with --wait alone, or with --cancel"
            raise CommandRefused("InvalidInput", text)
        if machines and not allow_downtime and len(roster.voters) < VOTING_NODES and roster.voters[0] in machines:
            text = f"restarting {roster.voters[0].name}, the only voting node, interrupts the service"
            raise CommandRefused("InvalidInput", f"{text}; accept that with --allow-downtime")
        ordered = sorted(machines, key=lambda machine: (not machine.vote, not machine.is_full))  # managers come first
        queue = tuple(machine.name for machine in ordered)
        restarts = Restarts(queue, allow_downtime, "", roster.restarts.turn_number)
        put_roster(self._deps.commands, replace(roster, restarts=restarts))

    # --- the steps

    def step(self) -> None:
        """Take the steps that are due, up to the first that changes the roster. Only the leader calls this."""
        view = self._deps.observe()
        roster = view.roster
        reasons = []
        steps = (
            *(self._remove_managers, self._move_managers),
            *(self._change_votes, self._add_devices, self._spread, _forget_reused_profiles),
            *(self._convert_weak_objects, _explain_replacements, self._remove_former_devices),
            *(self._leave, roll_out_settings, self._restart),
        )
        for step in steps if roster.revision else ():
            try:
                changed = step(view)
            except _Waiting as reason:
                reasons.append(str(reason))
            except CommandRefused as refusal:
                reasons.append(refusal.message)
            else:
                if changed is not None:
                    put_roster(self._deps.commands, replace(changed, waiting_for=""))
                    return
        if "; ".join(reasons) != roster.waiting_for:
            put_roster(self._deps.commands, replace(roster, waiting_for="; ".join(reasons)))

    def _remove_managers(self, view: MachinesView) -> Roster | None:
        if not view.roster.former_managers:
            return None
        try:
            self._deps.remove_manager(view.roster.former_managers[0])
        except Conflict as error:
            raise _Waiting(str(error)) from error
        return replace(view.roster, former_managers=view.roster.former_managers[1:])

    def _move_managers(self, view: MachinesView) -> Roster | None:
        """Give Raft and the other nodes the new address of a machine."""
        for machine in view.roster.voters:
            if view.state.managers.get(machine.manager) not in (None, machine.at(GRPC_PORT)):
                try:
                    self._deps.put_manager(ManagerNode(machine.manager, machine.at(GRPC_PORT), machine.at(RAFT_PORT)))
                except Conflict as error:
                    raise _Waiting(str(error)) from error
        return None

    def _change_votes(self, view: MachinesView) -> Roster | None:
        """Two voters are less available than one, so the second and the third are announced together."""
        roster = view.roster
        if announced := [machine for machine in roster.machines if machine.vote == ANNOUNCED]:
            # After a power failure, a member with the old list would restart without the new members' writes.
            voters = (*view.voting, *announced)
            if late := [machine.name for machine in voters if view.report_of(machine).members != roster.members]:
                raise _Waiting(f"{', '.join(late)} must save the new list of database members")
            if roster.former_managers:
                return None
            return roster.with_machines(*(replace(machine, vote=VOTING) for machine in announced))
        if len(roster.voters) == 1 and (chosen := _most_spread(view, roster.voters, VOTING_NODES - 1)):
            _require_able_to_vote(view, chosen)
            return roster.with_machines(*(replace(machine, vote=ANNOUNCED) for machine in chosen))
        return None

    def _add_devices(self, view: MachinesView) -> Roster | None:
        """The first machine's devices are added at once, and the others once three machines have some."""
        working = working_devices(view.health)
        new = (machine for machine in view.roster.machines if machine.is_new and not machine.is_leaving)
        complete = [machine for machine in new if _has_all_devices(view, machine, working)]
        # The first machine's devices depend on no other.
        obstacles = {machine: why_unconnected(view, machine) for machine in complete if machine.number > 1}
        ready = [machine for machine in complete if not obstacles.get(machine)]
        devices = view.state.placement.devices.values()
        hosts = {device.node_id for device in devices if device.state in (IN, DRAINING) or device.silent}
        if not hosts and len(ready) < _HOSTS_FOR_REDUNDANCY:
            ready = ready[:1]
        elif len(hosts | {machine.file_host for machine in ready}) < _HOSTS_FOR_REDUNDANCY and len(hosts) < 2:
            ready = [machine for machine in ready if machine.file_host in hosts]
        if not ready and (late := next(filter(obstacles.get, complete), None)):
            raise _Waiting(f"the devices of {late.name} are not added yet: {obstacles[late]}")
        if not ready:
            return None
        waiting = [device.number for machine in ready for device in view.devices_of(machine) if device.state == WAITING]
        if added := tuple(number for number in waiting if number in working):
            self._deps.changes.add(DeviceSelection(added))
        if absent := tuple(number for number in waiting if number not in working):  # of a machine that was replaced
            self._deps.changes.remove(DeviceSelection(absent))
        return view.roster.with_machines(*(replace(machine, is_new=False) for machine in ready))

    def _spread(self, view: MachinesView) -> Roster | None:
        """Once three hosts store data, convert the objects that one of them stored alone."""
        placement = view.state.placement
        hosts = {device.node_id for device in placement.devices.values() if device.state == IN}
        standard = placement.profile_for(STANDARD)
        if view.roster.is_spread or len(hosts) < _HOSTS_FOR_REDUNDANCY or standard is None:
            return None
        if placement.previous is not None:
            return None
        former = [profile for profile in placement.profiles_in_use() if profile.storage_class == STANDARD]
        if not host_losses_survived(placement, standard) or not view.keeps_write_quorum():
            options = {"copies": 3, "compression": standard.compression, "inline_bytes": standard.inline_bytes}
            self._deps.changes.put_profile(STANDARD, options | {"convert": True})
        elif len(former) > 1:
            conversion = Conversion(STANDARD, self._deps.commands.now_ms())
            self._deps.commands.submit(partial(PutConversion, conversion=conversion))
        in_force = self._deps.commands.cluster.state().placement.classes.values()
        numbers = tuple(profile.number for profile in former if profile.number not in in_force)
        return replace(view.roster, is_spread=True, former_profiles=numbers)

    def _convert_weak_objects(self, view: MachinesView) -> Roster | None:
        """Once the hosts have returned, convert the objects from an outage that lowered the default profile."""
        placement = view.state.placement
        weak = weak_objects(view.state, view.health)
        scheduled = view.roster.former_profiles
        numbers = tuple(profile.number for profile in weak.profiles if profile.number not in scheduled)
        if not (numbers and weak.is_convertible) or placement.previous is not None:
            return None
        number = max([self._deps.commands.now_ms(), *(one.number + 1 for one in placement.conversions)])
        self._deps.commands.submit(partial(PutConversion, conversion=Conversion(STANDARD, number)))
        return replace(view.roster, former_profiles=(*scheduled, *numbers))

    def _remove_former_devices(self, view: MachinesView) -> Roster | None:
        """A file host keeps absent devices, which may only be unmounted. Those of a replaced machine do not return, so
        they are removed once their data is rebuilt, with the guards of `remove-devices`."""
        working = working_devices(view.health)
        for machine in (machine for machine in view.roster.machines if machine.former_devices):
            devices = view.devices_of(machine)
            former = [device for device in devices if device.number in machine.former_devices]
            absent = tuple(device.number for device in former if device.number not in working)
            if not former:
                return view.roster.with_machines(replace(machine, former_devices=()))
            if sum(device.number in working for device in devices) < machine.devices:
                continue
            if absent != machine.former_devices:  # the others were moved into the new machine
                return view.roster.with_machines(replace(machine, former_devices=absent))
            if view.state.placement.previous is None and all(device.state == OUT for device in former):
                try:
                    self._deps.changes.remove(DeviceSelection(absent))
                except CommandRefused as refusal:
                    raise _Waiting(_why_kept(view, machine, absent, refusal)) from refusal
        return None

    def _leave(self, view: MachinesView) -> Roster | None:
        machine = next((machine for machine in view.roster.machines if machine.is_leaving), None)
        if machine is None:
            return None
        devices = view.devices_of(machine)
        if any(device.state == IN for device in devices):  # `cancel-change` or `add-devices` has put them back
            return view.roster.with_machines(replace(machine, is_leaving=False, vote=machine.vote and VOTING))
        if devices:
            if {device.number for device in devices} & view.state.placement.mapped_devices():
                raise _Waiting(f"the data of {machine.name} is moving to other machines")
            if any(device.state == DRAINING for device in devices) and not view.is_node_up(machine.file_host):
                raise _Waiting(f"{machine.name} is down; start it, or repeat `zapfs admin node remove {machine.name}`")
            self._deps.changes.remove(DeviceSelection(nodes=(machine.file_host,)))
            return None
        return _without_voter(view, machine) if machine.vote else view.roster.without(machine)

    def _restart(self, view: MachinesView) -> Roster | None:
        """Outdated gateways come first, because no voting node may stop while they lack a database member."""
        roster = view.roster
        restarts = roster.restarts
        if machine := roster.named(restarts.turn):
            ended = _end_turn(view, machine)
            if restarts.is_whole_turn and view.devices_of(machine):
                self._require_caught_up(view, machine)
            return ended
        may_keep_place = view.state.all_nodes_read(SHARED_SETTINGS)
        if outdated := [one for one in view.outdated_gateways() if may_keep_place or one.name not in restarts.queue]:
            machine = outdated[0]
            self._require_stoppable(machine.gateway, allow_downtime=True)
            restarts = replace(restarts, keeps_place=machine.name in restarts.queue)
        elif restarts.queue:
            machine = require_machine(roster, restarts.queue[0])
            if not view.is_up(machine):
                raise _Waiting(f"{machine.name} is down, so it cannot restart")
            if machine.vote and (reason := why_too_old(view, machine)):
                raise _Waiting(f"{machine.name} would not rejoin the database after a restart: {reason}")
            self._require_stoppable(machine.name, allow_downtime=restarts.allow_downtime)
            restarts = replace(restarts, keeps_place=False)
        else:
            return None
        return replace(roster, restarts=replace(restarts, turn=machine.name, turn_number=restarts.turn_number + 1))

    def _require_caught_up(self, view: MachinesView, machine: Machine) -> None:
        """The turn lasts until then, so a new leader knows what to wait for. It starts the time limit again."""
        turn = view.roster.restarts.turn_number
        if self._catch_up is None or self._catch_up[0] != turn:
            self._catch_up = turn, RestartWait(machine.file_host, self._deps.monotonic)
        wait, limit = self._catch_up[1], f"{RESTART_WAIT_SECONDS_MAX // 60} minutes"
        reason = wait.obstacle(view.state.placement, view.health)
        if not reason:
            return
        if wait.waited_s < RESTART_WAIT_SECONDS_MAX:
            raise _Waiting(f"waiting at most {limit} for {machine.name} to catch up: {reason}")
        notice = f"{machine.name} has not caught up in {limit}, so the restarts continue without that: {reason}"
        if notice not in view.roster.waiting_for:
            self._deps.warn(notice)
        if wait.waited_s < RESTART_WAIT_SECONDS_MAX + _NOTICE_SECONDS:
            raise _Waiting(notice)

    def _require_stoppable(self, name: str, *, allow_downtime: bool) -> None:
        for obstacle in self._deps.stop_check().obstacles([name]):
            if not (obstacle.is_inherent and allow_downtime):
                raise _Waiting(f"{name} cannot restart yet: {obstacle.message}")


def _end_turn(view: MachinesView, machine: Machine) -> Roster:
    restarts = view.roster.restarts
    is_whole = restarts.is_whole_turn
    if view.report_of(machine).turn_number != restarts.turn_number:
        if is_whole and not view.is_up(machine):
            raise _Waiting(f"{machine.name} is restarting; if it stays down, run `journalctl -u zapfs-node` there")
        if view.is_up(machine) and view.report_of(machine).problem:
            raise _Waiting(f"the restarts wait for {machine.name}")
        if view.is_up(machine):
            raise _Waiting(f"{machine.name} is restarting{'' if is_whole else ' its gateway'}")
    if is_whole and machine.vote == VOTING and not view.is_synced(machine):
        raise _Waiting(f"the database member of {machine.name} is not synced yet; see `zapfs database members`")
    queue = tuple(name for name in restarts.queue if name != machine.name or not is_whole)
    return replace(view.roster, restarts=replace(restarts, queue=queue, turn="", keeps_place=False))


def _has_all_devices(view: MachinesView, machine: Machine, working: Container[int]) -> bool:
    present = sum(device.number in working for device in view.devices_of(machine))
    return present >= max(1, machine.devices)


def _why_kept(view: MachinesView, machine: Machine, absent: Sequence[int], refusal: CommandRefused) -> str:
    """Giving up data is advised only once the work that may make it unnecessary has ended."""
    placement = view.state.placement
    has_failed = any(conversion.failed or conversion.problem for conversion in placement.conversions)
    is_converting = set(view.roster.former_profiles) - set(placement.retired) and not has_failed
    kept = f"the former devices of {machine.name} are kept"
    if not view.roster.is_spread or is_converting or refusal.message == NOT_SWEPT:
        return f"{kept} until the objects have been copied to three machines, and compared"
    if _depends_on_former_profiles(view, absent):
        return (
            f"{kept} until `zapfs admin cluster profiles` shows the former profiles as retired; no action is required "
            "unless these still have objects, which `zapfs admin cluster profile CLASS PROFILE --convert` converts"
        )
    command = f"zapfs admin cluster remove-devices {' '.join(map(str, absent))} --lost"
    down = ", ".join(other.name for other in view.roster.machines if _lacks_devices(view, other))
    first = f"First bring back the devices of {down} that are down. If that is not enough, mount" if down else "Mount"
    return (
        f"{kept}, because objects may need them; `zapfs fsck` lists those that do. {first} the old disks in "
        f"{machine.name}, or to give them up, run `{command}`"
    )


def _lacks_devices(view: MachinesView, machine: Machine) -> bool:
    """Whether a device that may return is down."""
    excused = {*working_devices(view.health), *machine.former_devices}
    return any(device.number not in excused and not is_given_up(device) for device in view.devices_of(machine))


def _depends_on_former_profiles(view: MachinesView, absent: Sequence[int]) -> bool:
    """Whether the devices could be removed if only the profiles in force had chunks, and a conversion can bring that
    about."""
    placement = view.state.placement
    former = placement.profiles.keys() - placement.classes.values()
    classes = {profile.storage_class for profile in placement.profiles_in_use() if profile.number in former}
    if any(conversion.failed and conversion.storage_class in classes for conversion in placement.conversions):
        return False
    devices = [placement.devices[number] for number in absent]
    return risk_of_loss(replace(placement, retired=tuple(former)), view.health, devices) in ("", NOT_SWEPT)


def _forget_reused_profiles(view: MachinesView) -> Roster | None:
    """The objects of a profile that an operator has chosen again must not be converted without a request."""
    in_force = view.state.placement.classes.values()
    former = tuple(number for number in view.roster.former_profiles if number not in in_force)
    return None if former == view.roster.former_profiles else replace(view.roster, former_profiles=former)


def _explain_replacements(view: MachinesView) -> Roster | None:
    """A file host replaces the devices that it lacks by itself, unless that could lose data."""
    working = working_devices(view.health)
    for machine in view.roster.machines:
        devices = view.devices_of(machine)
        new = [device.number for device in devices if device.state == WAITING and device.number in working]
        absent = [device for device in devices if device.state == IN and device.number not in working]
        if new and absent and (risk := risk_of_loss(view.state.placement, view.health, absent)):
            command = f"replace-devices {machine.file_host} {' '.join(f'--by {number}' for number in new)} --lost"
            raise _Waiting(
                f"the former devices of {machine.name} are not given up yet: {risk}. If that persists and they cannot "
                f"return, run `zapfs admin cluster {command}`"
            )
    return None


def _without_voter(view: MachinesView, machine: Machine) -> Roster | None:
    """The next step of passing the vote of a machine to another."""
    successors = _successors(view, machine)
    if not (successors and view.has_majority_without(machine)):
        if machine.vote == RESIGNING:  # a stopped database needs all its members
            return view.roster.with_machines(replace(machine, vote=VOTING))
        raise _Waiting(f"{machine.name} can leave once the other voting nodes and a successor are running")
    if machine.vote == VOTING:
        _require_able_to_vote(view, successors)
        return view.roster.with_machines(replace(machine, vote=RESIGNING))
    if view.member_states(machine) - {UNREACHABLE}:
        raise _Waiting(f"{machine.name} is stopping its database member")
    if why_unconnected(view, successors[0]) or why_too_old(view, successors[0]):
        return view.roster.with_machines(replace(machine, vote=VOTING))  # instead of waiting with two members
    return view.roster.without(machine).with_machines(replace(successors[0], vote=ANNOUNCED))


def _successors(view: MachinesView, machine: Machine) -> Sequence[Machine]:
    """The machine that would take over a vote, if there is one."""
    remaining = [voter for voter in view.roster.voters if voter.name != machine.name]
    return _most_spread(view, remaining, 1) if remaining else ()


def _spares(view: MachinesView) -> list[Machine]:
    full = (machine for machine in view.roster.machines if machine.is_full and not (machine.vote or machine.is_leaving))
    return [machine for machine in full if view.is_node_up(machine.gateway)]


def _most_spread(view: MachinesView, voters: Sequence[Machine], count: int) -> Sequence[Machine]:
    """The `count` spares with which the voters span the most zones; none if there are too few. Those that can copy the
    database are preferred."""
    spares = _spares(view)
    suitable = [machine for machine in spares if not why_too_old(view, machine)]
    return max(
        combinations(suitable if len(suitable) >= count else spares, count),
        key=lambda chosen: len({machine.zone for machine in (*voters, *chosen)}),
        default=(),
    )


def _require_able_to_vote(view: MachinesView, machines: Sequence[Machine]) -> None:
    for machine in machines:
        if reason := why_unconnected(view, machine) or why_too_old(view, machine):
            raise _Waiting(f"{machine.name} does not become a voting node yet: {reason}")
