"""New addresses and `continue-alone` on one machine, without its roles."""

import argparse
import os
import socket
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster import state_file
from app.adapters.cluster.state_machine import ControlStateMachine
from app.adapters.raft import StartMode, log
from app.cli.node import enrolment, move, own_address, running_node, sole_voter, survivor
from app.cli.node.plan import read_plan
from app.config.settings import resolve_settings
from app.core.cluster.commands import FoundCluster
from app.core.cluster.machines import VOTING, Machine
from app.core.database_members import MemberLineage
from app.operations.node.data_dir import CannotStart, InvalidSetting


@pytest.fixture
def plan(tmp_path, monkeypatch):
    """Of the first of three voting nodes. The others are silent."""
    settings = resolve_settings({"data_dir": str(tmp_path / "node"), "devices": str(tmp_path / "disk")}, {})
    enrolment.found_cluster(settings, "a", "127.0.0.1", None)
    first = read_plan(settings)
    others = (
        Machine(name, f"127.0.0.{number}", "", name, number, vote=VOTING) for number, name in ((2, "b"), (3, "c"))
    )
    first.directory.write_roster(first.roster.with_machines(*others))
    monkeypatch.setattr(move, "_commit", lambda *_, **__: False)
    monkeypatch.setattr(move, "responds", lambda *_: False)
    monkeypatch.setattr(survivor, "responding_voters", lambda _: [])
    monkeypatch.setattr(running_node, "start", lambda _: None)
    return read_plan(settings)


def run_move(plan, *addresses, not_a_copy=True):
    move.run(argparse.Namespace(addresses=addresses, not_a_copy=not_a_copy), read_plan(plan.settings))
    return [machine.address for machine in plan.directory.read_roster().machines]


def test_move_without_a_majority_needs_a_confirmation(plan):
    with pytest.raises(CannotStart, match=r"two clusters accept writes.*a=127.0.0.9 b=127.0.0.2 c=127.0.0.3 --not-a"):
        run_move(plan, "127.0.0.9", not_a_copy=False)
    assert plan.directory.read_moves() == ()


def test_move_is_refused_while_an_old_address_responds(plan, monkeypatch):
    monkeypatch.setattr(move, "responds", lambda _, address: address == "127.0.0.2")
    with pytest.raises(CannotStart, match=r"b still responds at 127\.0\.0\.2"):
        run_move(plan, "127.0.0.7", "b=127.0.0.8", "c=127.0.0.9")


def test_new_addresses_last_until_the_managers_have_committed_them(plan):
    assert run_move(plan, "127.0.0.2", "B=127.0.0.1") == ["127.0.0.2", "127.0.0.1", "127.0.0.3"]
    assert run_move(plan, "c=127.0.0.9") == ["127.0.0.2", "127.0.0.1", "127.0.0.9"]
    moved = plan.directory.read_roster()
    plan.directory.write_roster(replace(plan.roster, revision=5))
    assert plan.directory.read_roster() == replace(moved, revision=5)
    plan.directory.write_roster(replace(moved, revision=6))
    assert (plan.directory.read_moves(), plan.directory.read_roster().machines) == ((), moved.machines)


@pytest.mark.parametrize(
    ("word", "cause"),
    [
        ("192.0.2.1", "is not an address of this machine"),
        ("127.0.0.2", "two machines would have"),
        ("b=192.0.2.1", "cannot reach a loopback address"),
        ("x=127.0.0.9", "there is no machine x"),
        ("0.0.0.0", "other machines cannot connect"),
    ],
)
def test_unsuitable_address_is_refused(plan, word, cause):
    with pytest.raises(InvalidSetting, match=cause):
        run_move(plan, word)


def test_host_name_gives_its_only_address_on_the_network(monkeypatch):
    names = {"one": ["127.0.1.1", "fd00::1", "10.0.0.1"], "six": ["fd00::1"], "own": ["127.0.1.1"]}
    names["two"] = ["10.0.0.1", "10.0.0.2"]
    monkeypatch.setattr(socket, "getaddrinfo", lambda name, _: [(0, 0, 0, "", (one, 0)) for one in names[name]])
    assert [own_address.resolve_address(text) for text in (" one", "six", "[FD00::2]")] == [
        "10.0.0.1",
        "fd00::1",
        "fd00::2",
    ]
    for name, cause in ("own", "only local addresses"), ("two", "several addresses"):
        with pytest.raises(InvalidSetting, match=cause):
            own_address.resolve_address(name)


@pytest.fixture
def member(plan):
    for role in plan.roles().values():
        role.write()
    directory = sole_voter.member_directory(plan.directory.root)
    directory.data.mkdir(parents=True)
    directory.complete(MemberLineage("id", "first"))
    return directory


@pytest.mark.parametrize("confirmed", [None, ["b"], ["b", "c", "a"]])
def test_survivor_needs_the_names_of_all_lost_machines(plan, member, confirmed):
    with pytest.raises(CannotStart, match=r"two clusters would accept writes.*--never-restart b c`"):
        survivor.run(argparse.Namespace(never_restart=confirmed), plan)
    assert not plan.directory.alone_file.exists()


def test_survivor_is_refused_while_another_voter_responds(plan, member, monkeypatch):
    monkeypatch.setattr(survivor, "responding_voters", lambda _: plan.roster.machines[1:2])
    monkeypatch.setattr(running_node, "start", lambda _: pytest.fail("the node was started"))
    with pytest.raises(CannotStart, match="b responds, so nothing was changed"):
        survivor.run(argparse.Namespace(never_restart=["b", "c"]), plan)
    assert not plan.directory.alone_file.exists()


def test_survivor_without_its_database_is_refused(plan, member):
    (member.data / "zapfs-member.json").unlink()
    with pytest.raises(CannotStart, match="is empty"):
        survivor.run(argparse.Namespace(never_restart=["b", "c"]), plan)


def test_survivor_keeps_its_whole_log_and_refuses_the_lost_managers(plan, member):
    path = plan.directory.root / "manager/raft"
    with closing(log.DirectoryDisk(path)) as disk:
        members = {voter.manager: voter.at(8051) for voter in plan.roster.voters}
        journal, _ = log.open_log(disk, pytest.fail, StartMode.BOOTSTRAP, members)
        journal.add(log.COMMAND_ENTRY + state_file.encode_command(FoundCluster("one", "ab" * 16, 8)), 2, 0)
        journal.sync()
    for _ in range(2):  # as after a crash before its end
        plan.directory.alone_file.touch()
        assert sole_voter.main(plan.directory.root) == 0
    with closing(log.DirectoryDisk(path)) as disk:
        journal, snapshot = log.open_log(disk, pytest.fail, StartMode.RESUME, {})
        assert not log.Incarnations(disk, os.urandom).is_consistent("manager-b-2", os.urandom(16).hex())
    machine = ControlStateMachine(pytest.fail)
    machine.restore(snapshot.state)
    assert (list(snapshot.members), journal.last) == (["manager-a-1"], snapshot.index)
    assert (machine.state().cluster_id, machine.state().roster) == ("ab" * 16, plan.directory.read_roster())
    assert plan.directory.read_roster().members == ("127.0.0.1:8306",)
    assert plan.directory.read_record().needs_pause
    assert member.examine()[1].generation > 0
