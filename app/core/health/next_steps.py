"""Chooses the next steps of the conditions about redundancy, availability and space.

The same condition needs different steps: `redundancy_critical` ends when a machine is started, when a disk is added,
when the repair is resumed, or by itself. So the steps follow from the facts, by one rule: name each obstacle that an
operator must remove, and advise waiting for the repair or the move only if there is none.

The steps of a condition are in the order in which to try them. Those that replace or give up something apply only if
the step before them is impossible.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from app.core.health import codes
from app.core.health.conditions import AdvisedCondition, Condition
from app.core.health.facts import DiskFacts, Facts, HostFacts, HostState, InstallationKind, Outage
from app.core.health.steps import NextStep, StepKind, describe, text_of

_Steps = list[NextStep]


def next_steps(code: str, subject: str, facts: Facts) -> tuple[NextStep, ...]:
    """The steps that end a condition. There are none if its own remedy does not depend on the facts."""
    rule = _RULES.get(code)
    return tuple(dict.fromkeys(rule(facts, subject))) if rule else ()


def with_next_steps(conditions: Iterable[Condition], facts: Facts) -> Iterator[Condition]:
    """Give each condition its `next_steps`, and their text as its remedy."""
    for one in conditions:
        steps = next_steps(one.code, one.subject, facts)
        yield (
            AdvisedCondition(one.code, one.severity, one.subject, one.message, text_of(steps), steps) if steps else one
        )


def is_only_moving(facts: Facts) -> bool:
    """Whether a move proceeds, and nothing else can be the reason why objects lack redundancy."""
    is_impaired = _missing(facts) or _stopped_work(facts) or any(disk.has_errors for disk in facts.disks)
    return facts.is_moving and not is_impaired


def _step(step: StepKind, facts: Facts, hosts: Iterable[HostFacts] = (), disks: Sequence[DiskFacts] = ()) -> NextStep:
    return describe(step, facts.installation, [host.name for host in hosts], disks)


# --- obstacles


def _host_steps(facts: Facts, hosts: Sequence[HostFacts]) -> _Steps:
    """For hosts of which a role does not respond."""
    silent = [StepKind.START_HOST, StepKind.REPLACE_HOST]
    if facts.installation is InstallationKind.ROLES and not facts.waits_for_space:
        silent.append(StepKind.GIVE_UP_HOST)
    by_state = {
        HostState.SILENT: silent,
        HostState.LOST: [StepKind.REPLACE_LOST_HOST],
        HostState.RUNNING: [StepKind.READ_LOG],
        HostState.RESTARTING: [StepKind.AWAIT_RESTART],
        HostState.JOINING: [StepKind.AWAIT_JOIN],
    }
    groups = ((steps, [host for host in hosts if host.state is state]) for state, steps in by_state.items())
    return [_step(step, facts, group) for steps, group in groups if group for step in steps]


def _disk_steps(facts: Facts, disks: Sequence[DiskFacts]) -> _Steps:
    """For disks that are down. One that is being drained needs no successor."""
    groups = {
        StepKind.REPAIR_DISK: disks,
        StepKind.REPLACE_DISK: [disk for disk in disks if not disk.is_draining],
        StepKind.GIVE_UP_DISK: [disk for disk in disks if disk.is_draining],
    }
    return [_step(step, facts, disks=group) for step, group in groups.items() if group]


def _missing(facts: Facts, *, is_out: bool | None = None) -> _Steps:
    """For the hosts and disks that are down. `is_out`: only those that were marked out, or only the others."""
    hosts = [host for host in facts.hosts if host.is_missing and is_out in (None, host.is_out)]
    disks = [disk for disk in facts.disks if disk.is_down and is_out in (None, disk.is_out)]
    return [*_host_steps(facts, hosts), *_disk_steps(facts, disks)]


def _stopped_work(facts: Facts) -> _Steps:
    """What stops the repair or the move, even if all disks work."""
    steps = [_step(StepKind.RESUME_REPAIR, facts)] if facts.is_repair_paused else []
    if facts.is_moving and facts.is_rebalance_paused:
        steps.append(_step(StepKind.RESUME_REBALANCE, facts))
    if facts.is_drain_damaged:  # while a disk is missing, the other fragments may only be unreachable
        steps += _missing(facts) or [_step(StepKind.DELETE_DAMAGED, facts)]
    if (blocking := [disk for disk in facts.disks if disk.blocks_move]) and facts.can_cancel:
        steps.append(_step(StepKind.CANCEL_CHANGE, facts))
    return [*steps, *(_more_space(facts, blocking or _short(facts)) if blocking or facts.waits_for_space else ())]


def _full(facts: Facts) -> list[DiskFacts]:
    return [disk for disk in facts.disks if disk.is_full and not disk.is_draining]


def _short(facts: Facts) -> list[DiskFacts]:
    """The disks that stop a rebuild."""
    return [disk for disk in facts.disks if disk.lacks_room] or _full(facts)


def _more_space(facts: Facts, short: Sequence[DiskFacts]) -> _Steps:
    """More disks do not help where a small one is the limit. `short`: those that lack space, if they are known."""
    small = [disk for disk in short or facts.disks if disk.is_small and not disk.is_draining]
    others = [disk for disk in short if disk not in small]
    steps = [_step(StepKind.REPLACE_SMALL_DISK, facts, disks=small)] if small else []
    if (others or not small) and facts.new_disks:
        steps.append(_use_new_disks(facts))
    elif others or not small:
        steps.append(describe(StepKind.ADD_DISK, facts.installation, [disk.host for disk in others if disk.host]))
    return [*steps, _step(StepKind.FREE_SPACE, facts)]


def _use_new_disks(facts: Facts) -> NextStep:
    return replace(_step(StepKind.USE_NEW_DISKS, facts), devices=facts.new_disks)


def _space(facts: Facts, short: Sequence[DiskFacts]) -> _Steps:
    """As `_more_space`, unless the move that is under way makes room."""
    is_leaving = bool(short) and all(disk.is_draining for disk in short)
    if not (facts.is_moving and (facts.is_growing or is_leaving)):
        return _more_space(facts, short)
    return [*_missing(facts, is_out=False), *_stopped_work(facts)] or [_step(StepKind.AWAIT_MOVE, facts)]


def _majority(facts: Facts) -> _Steps:
    """Without a leader, nothing is repaired or changed, and no heartbeat arrives."""
    outage = facts.outage
    if outage is None or outage.has_leader or not outage.absent:
        return []
    kind = facts.installation
    last = (
        describe(StepKind.CONTINUE_ALONE, kind, [outage.survivor])
        if outage.survivor
        else _step(StepKind.READ_RECOVERY, facts)
    )
    return [describe(StepKind.START_VOTERS, kind, outage.absent), last]


def _members(facts: Facts, outage: Outage) -> _Steps:
    """For a database that has stopped."""
    kind = facts.installation
    running = [one for one in facts.hosts if one.name in outage.unreachable and one.state is HostState.RUNNING]
    silent = [name for name in outage.unreachable if name not in {one.name for one in running}]
    start = [describe(StepKind.START_VOTERS, kind, silent)] if silent else []
    start += _host_steps(facts, running)
    is_premature = running and not outage.restarts_by_itself  # to give up a member that may have the newest writes
    if start and (is_premature or not outage.holder):
        return [*start, _step(StepKind.READ_RECOVERY, facts)]
    if not (outage.holder and outage.addresses) or outage.restarts_by_itself:
        return [_step(StepKind.AWAIT_DATABASE, facts)]
    if outage.survivor:
        return _majority(facts)
    mount = [describe(StepKind.MOUNT_DATABASE_DISK, kind, outage.emptied)] if outage.emptied else []
    return [*start, *mount, describe(StepKind.CONTINUE_WITHOUT, kind, [outage.holder], words=outage.addresses)]


# --- the rule of each condition

_Rule = Callable[[Facts, str], _Steps]


def _after_majority(rule: _Rule) -> _Rule:
    return lambda facts, subject: _majority(facts) or rule(facts, subject)


def _reduced(facts: Facts, _: str) -> _Steps:
    steps = [*_missing(facts), *_stopped_work(facts)]
    if _full(facts) and not (facts.is_moving or facts.waits_for_space):  # they cannot take their missing fragments
        steps += _more_space(facts, _full(facts))
    if steps:
        return steps
    damaged = [disk for disk in facts.disks if disk.has_errors]
    check = [_step(StepKind.CHECK_DISK, facts, disks=damaged)] if damaged else []
    work = StepKind.AWAIT_MOVE if facts.is_moving else StepKind.AWAIT_REPAIR
    return [*check, *(_arrivals(facts) or [_step(work, facts)])]


def _critical(facts: Facts, subject: str) -> _Steps:
    steps = _reduced(facts, subject)
    says_so = (
        {StepKind.START_HOST, StepKind.READ_LOG, StepKind.AWAIT_RESTART}
        if facts.installation is InstallationKind.NODES
        else set()
    )
    is_said = any(one.step in {*says_so, StepKind.AWAIT_MOVE, StepKind.AWAIT_REPAIR} for one in steps)
    return steps if is_said else [*steps, _step(StepKind.KEEP_RUNNING, facts)]


def _arrivals(facts: Facts) -> _Steps:
    return _host_steps(facts, [one for one in facts.hosts if one.state in (HostState.RESTARTING, HostState.JOINING)])


def _unknown(facts: Facts, _: str) -> _Steps:
    return [*_missing(facts, is_out=False), *_stopped_work(facts)] or [_step(StepKind.AWAIT_COMPARISON, facts)]


def _lost(facts: Facts, _: str) -> _Steps:
    missing = _missing(facts)
    return [*missing, _step(StepKind.LIST_LOSSES if missing else StepKind.RESTORE_OBJECTS, facts)]


def _unreadable(facts: Facts, subject: str) -> _Steps:
    """One with a subject comes from `zapfs fsck`, which has its own list."""
    return [] if subject else [*_missing(facts), _step(StepKind.RESTORE_OBJECTS, facts)]


def _census(facts: Facts, subject: str) -> _Steps:
    if majority := _majority(facts):
        return [majority[0], _step(StepKind.RUN_FSCK, facts)]
    return [] if subject else _missing(facts, is_out=False) or [_step(StepKind.AWAIT_CENSUS, facts)]


def _reads(facts: Facts, _: str) -> _Steps:
    """If nothing is down, the disks with the data were given up, and the layout is about to do without them."""
    return _missing(facts) or _stopped_work(facts) or [_step(StepKind.AWAIT_COMPARISON, facts)]


def _writes(facts: Facts, _: str) -> _Steps:
    steps = [*_missing(facts), *(_space(facts, _full(facts)) if _full(facts) else ())]
    return steps or _too_few_devices(facts)


def _too_few_devices(facts: Facts) -> _Steps:
    is_server = facts.installation in (InstallationKind.ONE_DISK, InstallationKind.SERVER)
    if is_server:
        return _space(facts, ())
    if facts.new_disks:
        return [_use_new_disks(facts)]
    return _arrivals(facts) or [_step(StepKind.CHANGE_LAYOUT, facts)]


def _layout(facts: Facts, storage_class: str) -> _Steps:
    """A host that is down changes the layout only once it is marked out."""
    if storage_class:
        return _space(facts, _full(facts)) if storage_class in facts.full_classes else []
    return _awaited_hosts(facts) or _missing(facts, is_out=True) or _too_few_devices(facts)


def _awaited_hosts(facts: Facts) -> _Steps:
    lost = [host for host in facts.hosts if host.state is HostState.LOST]
    return [*_host_steps(facts, lost), *_missing(facts, is_out=True)] if lost else []


def _single_point(facts: Facts, subject: str) -> _Steps:
    """Only machines of `zapfs node` add redundancy by themselves, and none adds a backup."""
    if facts.installation is not InstallationKind.NODES or subject == "backup":
        return []
    absent = [host for host in facts.hosts if host.is_missing or host.state is HostState.LOST]
    return _host_steps(facts, absent) or _arrivals(facts)


def _role_down(facts: Facts, subject: str) -> _Steps:
    hosts = [host for host in facts.hosts if subject in host.roles]
    if facts.outage and hosts and hosts[0].name in facts.outage.absent and hosts[0].state is not HostState.LOST:
        return [_step(StepKind.START_VOTERS, facts, hosts)]
    return _host_steps(facts, hosts)


def _member_down(facts: Facts, subject: str) -> _Steps:
    """A member that copies the database does not respond for a long time, although its machine is up."""
    if subject in facts.copying_members:
        return []
    running = [host for host in facts.hosts if subject in host.roles and host.state is HostState.RUNNING]
    return [_step(StepKind.CHECK_MEMBER, facts, running)] if running else _role_down(facts, subject)


def _named(facts: Facts, subject: str) -> list[DiskFacts]:
    return [disk for disk in facts.disks if disk.name == subject]


def _disk_down(facts: Facts, subject: str) -> _Steps:
    disks = _named(facts, subject)
    steps = _disk_steps(facts, disks)
    if disks and disks[0].own_step and not disks[0].is_draining:  # its one text covers both steps
        return [replace(steps[0], text=disks[0].own_step), *(replace(step, text="") for step in steps[1:])]
    return steps


def _disk_full(facts: Facts, subject: str) -> _Steps:
    disks = _named(facts, subject)
    return _space(facts, disks) if disks else []


def _small_disk(facts: Facts, subject: str) -> _Steps:
    disks = _named(facts, subject)
    if any(disk.is_draining for disk in disks):
        return _unknown(facts, subject)
    return [_step(StepKind.REPLACE_SMALL_DISK, facts, disks=disks)] if disks else []


def _move_blocked(facts: Facts, subject: str) -> _Steps:
    """The subject is a disk, a device of an unreachable host, or all devices of a host with damaged data."""
    disks = _named(facts, subject)
    if any(disk.is_down for disk in disks):
        return _disk_steps(facts, disks)
    hosts = [host for host in facts.hosts if host.is_missing and subject.partition("/")[0] in host.roles]
    return _host_steps(facts, hosts) or _stopped_work(facts)


def _gateways(facts: Facts, _: str) -> _Steps:
    """They cannot serve until the database runs."""
    outage = facts.outage
    if outage is None or not outage.absent:
        return []
    return _members(facts, outage) if outage.is_database_stopped else _majority(facts)


_RULES: Final[Mapping[str, _Rule]] = {
    codes.OBJECTS_LOST.code: _after_majority(_lost),
    codes.OBJECTS_UNREADABLE.code: _unreadable,
    codes.OBJECTS_UNCONFIRMED.code: lambda facts, _: [*_missing(facts, is_out=True), _step(StepKind.RUN_FSCK, facts)],
    codes.CENSUS_INCOMPLETE.code: _census,
    codes.REDUNDANCY_CRITICAL.code: _after_majority(_critical),
    codes.REDUNDANCY_REDUCED.code: _after_majority(_reduced),
    codes.REDUNDANCY_UNKNOWN.code: _after_majority(_unknown),
    codes.READS_UNAVAILABLE.code: _after_majority(_reads),
    codes.WRITES_UNAVAILABLE.code: _after_majority(_writes),
    codes.READS_UNCONFIRMED.code: _after_majority(lambda facts, _: [_step(StepKind.AWAIT_HEARTBEATS, facts)]),
    codes.WRITES_UNCONFIRMED.code: _after_majority(lambda facts, _: [_step(StepKind.AWAIT_HEARTBEATS, facts)]),
    codes.LAYOUT_DEGRADED.code: _after_majority(_layout),
    codes.SINGLE_POINT_OF_FAILURE.code: _single_point,
    codes.MOVE_BLOCKED.code: _move_blocked,
    codes.REPAIR_PAUSED.code: lambda facts, _: [_step(StepKind.RESUME_REPAIR, facts)],
    codes.DISK_DOWN.code: _disk_down,
    codes.DISK_FULL.code: _disk_full,
    codes.DISK_NEARLY_FULL.code: _disk_full,
    codes.SMALL_DISK.code: _small_disk,
    codes.REBUILD_WAITS_FOR_SPACE.code: lambda facts, _: [*_missing(facts), *_more_space(facts, _short(facts))],
    codes.NO_ROOM_TO_REBUILD.code: lambda facts, _: [
        *_space(facts, _short(facts)),
        _step(StepKind.KEEP_SPARE_DISK, facts),
    ],
    codes.HOST_DOWN.code: _role_down,
    codes.GATEWAY_DOWN.code: _role_down,
    codes.MANAGER_DOWN.code: _role_down,
    codes.DATABASE_MEMBER_DOWN.code: _member_down,
    codes.NO_LEADER.code: lambda facts, _: _majority(facts),
    codes.DATABASE_STOPPED.code: lambda facts, _: _members(facts, facts.outage) if facts.outage else [],
    codes.NO_GATEWAY.code: _gateways,
    codes.GATEWAY_UNREADY.code: _gateways,
}
CHOSEN_CODES: Final = tuple(_RULES)
"""The conditions whose steps can depend on the facts."""
