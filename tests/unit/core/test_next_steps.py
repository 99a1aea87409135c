"""The chosen steps make sense in every combination of facts, and name only commands that the installation has."""

import re
import shlex
from dataclasses import replace
from functools import cache
from itertools import product

import pytest

from app.cli.command import build_parser
from app.cli.command_tree import list_commands
from app.core.health import codes
from app.core.health.facts import DiskFacts, Facts, HostFacts, HostState, InstallationKind, Outage
from app.core.health.next_steps import (
    CHOSEN_CODES,
    is_only_moving,
    next_steps,
)
from app.core.health.steps import StepKind

ONE_DISK, SERVER, NODES, ROLES = InstallationKind
LACKED_COMMANDS = {
    ONE_DISK: ("node", "database", "admin node", "admin cluster", "admin disk"),
    SERVER: (
        "node",
        "database",
        "admin node",
        *(f"admin cluster {verb}-devices" for verb in ("add", "replace", "remove", "drain")),
    ),
    NODES: ("admin disk",),
    ROLES: ("node", "admin node", "admin disk"),
}
DISK = DiskFacts("d", 7, "h")
DISK_STATES = {
    "working": {},
    "down": {"is_down": True},
    "out": {"is_down": True, "is_out": True},
    "down while draining": {"is_down": True, "is_draining": True},
    "full": {"is_full": True},
    "full while draining": {"is_full": True, "is_draining": True},
    "blocking": {"is_full": True, "blocks_move": True},
    "small": {"is_full": True, "is_small": True},
    "small and draining": {"is_small": True, "is_draining": True},
    "without room": {"lacks_room": True},
    "damaged": {"has_errors": True},
}
MOVES = [
    {},
    *(
        {"is_moving": True, name: True}
        for name in ("is_moving", "is_growing", "is_rebalance_paused", "is_drain_damaged")
    ),
]
OUTAGES = [
    Outage(has_leader, absent, survivor, is_stopped, restarts, absent, emptied, (*absent, *emptied), holder)
    for has_leader, is_stopped, restarts in product((False, True), repeat=3)
    for absent, survivor in [((), ""), (("c",), ""), (("b", "c"), "" if has_leader else "a")]
    for emptied, holder in [((), "a"), (("e",), "a"), (("e",), "")]
]
OF_SERVERS = {
    *("objects_lost", "objects_unreadable", "objects_unconfirmed", "census_incomplete", "redundancy_critical"),
    *("redundancy_reduced", "redundancy_unknown", "reads_unavailable", "writes_unavailable", "move_blocked"),
    *("repair_paused", "disk_down", "disk_full", "disk_nearly_full", "single_point_of_failure"),
    *(codes.SMALL_DISK.code, codes.REBUILD_WAITS_FOR_SPACE.code, codes.NO_ROOM_TO_REBUILD.code),
}
CODES = {
    ONE_DISK: {"disk_down", "redundancy_unknown", "reads_unavailable", "writes_unavailable"},
    SERVER: OF_SERVERS,
    NODES: set(CHOSEN_CODES),
    ROLES: set(CHOSEN_CODES),
}
AWAITING_DATA = {StepKind.AWAIT_MOVE, StepKind.AWAIT_REPAIR}
FOR_HOSTS = {StepKind.START_HOST, StepKind.REPLACE_HOST, StepKind.GIVE_UP_HOST}
FOR_DISKS = {StepKind.REPAIR_DISK, StepKind.REPLACE_DISK, StepKind.GIVE_UP_DISK}


def hosts_of(kind):
    states = {NODES: HostState, ROLES: [HostState.SILENT]}.get(kind, ())
    missing = [HostFacts("c", state, ("file-c",), True, is_out) for state in states for is_out in (False, True)]
    others = [HostFacts("c", state, ("file-c",)) for state in states if kind is NODES]
    return [(), *((host,) for host in (*missing, *others))]


def all_facts(kind):
    if kind is ONE_DISK:
        yield from (Facts(kind, disks=(DiskFacts("d", **DISK_STATES[state]),)) for state in ("down", "full"))
        return
    new = [(), (9,)] if kind is not SERVER else [()]
    for hosts, state, move, is_paused, waits, new_disks in product(
        hosts_of(kind), DISK_STATES.values(), MOVES, (False, True), (False, True), new
    ):
        disk = replace(DISK, **state)
        if move or not disk.blocks_move:
            can_cancel = disk.blocks_move and "is_growing" not in move
            more = {"is_repair_paused": is_paused, "waits_for_space": waits, "can_cancel": can_cancel}
            yield Facts(kind, hosts, (disk,), new_disks, **move, **more)
    for hosts, outage in product(hosts_of(kind), OUTAGES if kind is NODES else ()):
        yield Facts(kind, hosts, (DISK,), outage=outage)


def raised(facts):
    """The conditions that can occur with these facts, with their subjects."""
    (disk,) = facts.disks
    subjects = {
        "disk_down": ["d"] * disk.is_down,
        "disk_full": ["d"] * disk.is_full,
        "disk_nearly_full": ["d"] * (not (disk.is_down or disk.is_full)),
        codes.SMALL_DISK.code: ["d"] * disk.is_small,
        "move_blocked": ["d"] * (facts.is_moving and (disk.blocks_move or (disk.is_down and not disk.is_out))),
        "repair_paused": [""] * facts.is_repair_paused,
        codes.REBUILD_WAITS_FOR_SPACE.code: [""] * facts.waits_for_space,
        "host_down": ["file-c" for host in facts.hosts if host.is_missing],
        **dict.fromkeys(("gateway_down", "manager_down", "database_member_down"), ["file-c"] * len(facts.hosts)),
    }
    return [(code, subject) for code in CODES[facts.installation] for subject in subjects.get(code, [""])]


def assert_sensible(code, facts, steps):
    (disk,) = facts.disks
    chosen = {one.step for one in steps}
    state = facts.hosts[0].state if facts.hosts else None
    is_missing = any(host.is_missing and not host.is_out for host in facts.hosts) or (disk.is_down and not disk.is_out)
    is_stopped = facts.is_repair_paused or facts.waits_for_space or disk.blocks_move or facts.is_drain_damaged
    is_stopped |= facts.is_rebalance_paused
    # Nothing is started that runs, and nothing is brought back that is not down.
    assert not chosen & FOR_HOSTS or state is HostState.SILENT
    assert not chosen & FOR_DISKS or disk.is_down
    assert StepKind.START_VOTERS not in chosen or facts.outage.absent
    assert StepKind.RESUME_REPAIR not in chosen or facts.is_repair_paused
    assert StepKind.RESUME_REBALANCE not in chosen or facts.is_rebalance_paused
    assert StepKind.USE_NEW_DISKS not in chosen or facts.new_disks
    assert StepKind.ADD_DISK not in chosen or not facts.new_disks
    assert StepKind.ADD_DISK not in chosen or not facts.is_growing or is_stopped
    assert StepKind.REPLACE_SMALL_DISK not in chosen or (disk.is_small and not disk.is_draining)
    assert StepKind.CANCEL_CHANGE not in chosen or facts.can_cancel
    # Nothing is awaited that cannot end.
    assert not chosen & {*AWAITING_DATA, StepKind.AWAIT_COMPARISON} or not (is_missing or is_stopped)
    assert StepKind.AWAIT_MOVE not in chosen or facts.is_moving
    assert StepKind.AWAIT_REPAIR not in chosen or not (disk.is_full and not disk.is_draining)
    assert StepKind.AWAIT_CENSUS not in chosen or not is_missing
    assert StepKind.AWAIT_RESTART not in chosen or state is HostState.RESTARTING
    assert StepKind.AWAIT_JOIN not in chosen or state is HostState.JOINING
    if facts.outage and facts.outage.absent and not facts.outage.has_leader:
        assert not chosen & {
            *AWAITING_DATA,
            StepKind.AWAIT_COMPARISON,
            StepKind.AWAIT_CENSUS,
            StepKind.AWAIT_HEARTBEATS,
        }
    # Advice that cannot help.
    assert StepKind.ADD_DISK not in chosen or not (disk.is_small and not disk.is_draining) or not disk.is_full
    assert StepKind.GIVE_UP_HOST not in chosen or not facts.waits_for_space
    if code in ("redundancy_reduced", "redundancy_critical") and not facts.outage:  # every obstacle is named
        assert (StepKind.REPAIR_DISK in chosen, StepKind.RESUME_REPAIR in chosen) == (
            disk.is_down,
            facts.is_repair_paused,
        )
        assert all(any(one.hosts == ("c",) for one in steps) for host in facts.hosts if host.is_missing)
        assert StepKind.FREE_SPACE in chosen or not (facts.waits_for_space or disk.blocks_move)


@cache
def commands():
    return {command.words: command for command in list_commands(build_parser())}


def assert_exists(text, kind):
    words = shlex.split(text)[1:]
    assert not any(f"{' '.join(words)} ".startswith(f"{lacked} ") for lacked in LACKED_COMMANDS[kind]), text
    command = commands()[max((known for known in commands() if tuple(words[: len(known)]) == known), key=len)]
    assert not command.subcommands, text
    assert {word for word in words if word.startswith("--")} <= {one.flag for one in command.flags}, text


@pytest.mark.parametrize("kind", InstallationKind)
def test_steps_are_sensible_and_their_commands_exist_in_every_combination_of_facts(kind):
    texts, used = set(), set()
    for facts in all_facts(kind):
        for code, subject in raised(facts):
            steps = next_steps(code, subject, facts)
            try:
                assert_sensible(code, facts, steps)
                assert steps or code not in OF_SERVERS - {"single_point_of_failure"}
            except AssertionError as error:
                error.add_note(f"{code}: {[one.step for one in steps]} for {facts}")
                raise
            texts |= {one.text for one in steps}
            used |= {one.step for one in steps}
    for command in {command for text in texts for command in re.findall("`(zapfs .*?)`", text)}:
        assert_exists(command, kind)
    assert kind is not NODES or used == set(StepKind) - {StepKind.GIVE_UP_HOST}


def chosen(kind, facts):
    return [one.step for one in next_steps(kind.code, "", facts)]


def test_full_disks_and_damaged_data_have_steps_of_their_own():
    facts = Facts(SERVER, disks=(replace(DISK, is_full=True),))
    assert chosen(codes.WRITES_UNAVAILABLE, facts) == [StepKind.ADD_DISK, StepKind.FREE_SPACE]
    assert chosen(codes.OBJECTS_LOST, facts) == [StepKind.RESTORE_OBJECTS]


def test_damage_during_a_move_is_not_attributed_to_the_move():
    facts = Facts(ROLES, disks=(DISK,), is_moving=True)
    assert (is_only_moving(facts), chosen(codes.REDUNDANCY_REDUCED, facts)) == (True, [StepKind.AWAIT_MOVE])
    damaged = replace(facts, disks=(replace(DISK, has_errors=True),))
    assert (is_only_moving(damaged), chosen(codes.REDUNDANCY_REDUCED, damaged)[0]) == (False, StepKind.CHECK_DISK)
    assert chosen(codes.REDUNDANCY_REDUCED, replace(facts, is_drain_damaged=True)) == [StepKind.DELETE_DAMAGED]


def test_disk_with_earlier_errors_is_not_blamed_for_a_lack_of_space():
    facts = Facts(SERVER, disks=(replace(DISK, has_errors=True, is_full=True),))
    assert chosen(codes.REDUNDANCY_REDUCED, facts) == [StepKind.ADD_DISK, StepKind.FREE_SPACE]


def test_deletion_of_damaged_objects_is_not_advised_while_a_disk_is_missing():
    facts = Facts(ROLES, disks=(replace(DISK, is_down=True),), is_drain_damaged=True)
    assert StepKind.DELETE_DAMAGED not in chosen(codes.REDUNDANCY_REDUCED, facts)


def test_text_names_few_of_many_disks_and_the_step_has_all():
    disks = tuple(DiskFacts(f"/disks/{number}", number, is_down=True) for number in range(12))
    first, _ = next_steps("reads_unavailable", "", Facts(SERVER, disks=disks))
    assert (first.devices, "disks /disks/0, /disks/1, /disks/2 and 9 more" in first.text) == (tuple(range(12)), True)


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (HostState.SILENT, [StepKind.START_VOTERS, StepKind.CONTINUE_WITHOUT]),
        (HostState.RUNNING, [StepKind.READ_LOG, StepKind.READ_RECOVERY]),
    ],
)
def test_database_member_of_a_running_machine_is_not_given_up(state, expected):
    outage = Outage(has_leader=True, is_database_stopped=True, unreachable=("c",), addresses=("c",), holder="a")
    facts = Facts(InstallationKind.NODES, (HostFacts("c", state, ()),), outage=outage)
    assert [one.step for one in next_steps("database_stopped", "", facts)] == expected
