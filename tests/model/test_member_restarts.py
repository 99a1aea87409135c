"""The restart of the replicated database, by real supervisors in a simulated world."""

import os
import re
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.core import database_majority
from app.core.database_confirmation import ballot_after_flush
from app.core.database_members import Data, Phase
from tests.model.member_world import NAMES, Member, World

SEEDS = int(os.environ.get("SEEDS", "30"))


@pytest.fixture
def new(monkeypatch):
    """Three synced members, whose upgrade is not finalized."""
    world = World(monkeypatch)
    boot(*world.members.values())
    world.run_until(lambda: len(world.synced()) == 3)
    world.run_for(10)
    yield world
    world.close()


@pytest.fixture
def world(new):
    new.is_finalized = True
    new.run_until(new.is_settled)
    return new


def boot(*members):
    for member in members:
        member.boot()


def cut_power(*members):
    for member in members:
        member.cut_power()


def shut_down(world, member):
    member.is_stopping = True
    world.run_until(lambda: not member.process)


def waits(world, *members):
    """Their reasons, after more time than any restart takes."""
    world.run_for(120)
    assert [member.report.phase for member in members] == [Phase.WAITING] * len(members)
    return " ".join(member.report.detail for member in members)


def assert_serves(world):
    world.run_until(world.is_settled)
    before = len(world.acknowledged)
    world.run_until(lambda: len(world.acknowledged) > before + 3)


def begin_full_copy(world):
    """After a power cut. Returns the founder, the member that copies, and the one that waits for its turn."""
    members = list(world.members.values())
    world.full_copies = 1
    cut_power(*members)
    boot(*members)
    world.run_until(lambda: any(member.disk.marker is None for member in members))
    world.run_for(0.25)
    return sorted(members, key=lambda one: (Phase.SYNCED, Phase.JOINING, Phase.WAITING).index(one.report.phase))


@pytest.mark.parametrize("absent", NAMES)
def test_any_two_members_restart_after_a_power_cut(world, absent):
    a, b, c = world.members.values()
    b.has_slow_disk = True
    world.run_for(5)
    c.has_slow_disk = True
    world.run_for(5)
    cut_power(a, b, c)
    b.has_slow_disk = c.has_slow_disk = False
    boot(*(one for one in (a, b, c) if one.name != absent))
    world.run_for(database_majority.ABSENT_SECONDS)
    assert not any(one.run for one in (a, b, c)), "the absent member may still serve reads"
    assert_serves(world)
    boot(a, b, c)
    assert_serves(world)
    assert a.disk.set_aside + b.disk.set_aside + c.disk.set_aside == [True] * (absent == a.name)


@pytest.mark.parametrize("is_clean", [False, True])
def test_one_member_is_away_and_a_second_restarts(world, is_clean):
    a, b, c = world.members.values()
    c.cut_power()
    world.run_for(10)
    shut_down(world, b) if is_clean else b.cut_power()
    world.run_for(15)
    assert bool(a.run) != is_clean
    b.boot()
    world.run_for(5)
    assert_serves(world)


def test_until_the_finalization_a_last_member_writes_and_a_restart_needs_all(new):
    a, b, c = new.members.values()
    shut_down(new, b)
    shut_down(new, c)
    new.run_for(30)
    assert (a.run.is_alone, a.disk.ballot) == (True, None)
    a.cut_power()
    boot(b, c)
    assert re.match(f"a restart needs all members.* finalization.*continue-without {a.name}`", waits(new, b, c))


def test_the_rule_begins_only_when_all_members_support_it(new, monkeypatch):
    monkeypatch.setattr(new.members["c:1"], "fence", lambda: (False, False))
    new.is_finalized = True
    new.run_for(60)
    assert not any(member.disk.ballot for member in new.members.values())


@pytest.mark.parametrize("ticks", range(0, 48, 2))
def test_a_power_cut_while_the_rule_begins_loses_nothing(new, ticks):
    a, b, c = new.members.values()
    b.has_slow_disk = c.has_slow_disk = True
    new.run_for(5)
    new.is_finalized = True
    new.run_for(ticks / 4)
    cut_power(a, b, c)
    b.has_slow_disk = c.has_slow_disk = False
    boot(b, c)
    new.run_for(40)
    a.boot()
    assert_serves(new)


def test_a_member_that_has_stored_no_ballot_may_write_alone_so_the_others_wait_for_it(new, monkeypatch):
    a, b, c = new.members.values()
    monkeypatch.setattr(a.disk, "write_ballot", Mock(side_effect=OSError("No space left on device")))
    new.is_finalized = True
    new.run_until(lambda: b.disk.ballot and c.disk.ballot)
    new.run_for(10)
    shut_down(new, b)
    shut_down(new, c)
    new.run_for(10)
    assert a.run.is_alone
    a.cut_power()
    boot(b, c)
    assert f"{a.name} did not respond" in waits(new, b, c)


def test_founder_and_copier_restart_after_a_cut_during_the_copy(world):
    founder, copier, queued = begin_full_copy(world)
    assert queued.report.copied_percent == 0
    cut_power(founder, copier, queued)
    boot(founder, copier)
    assert_serves(world)


def test_the_others_wait_for_a_founder_that_has_acknowledged_alone(world):
    founder, copier, queued = begin_full_copy(world)
    cut_power(founder, copier, queued)
    boot(copier, queued)
    assert f"{founder.name} did not respond. It last restarted the database" in waits(world, copier, queued)
    assert not database_majority.restarts_by_itself({one.name: one.report for one in (copier, queued)})
    founder.boot()
    assert_serves(world)


def test_a_pledge_ends_only_with_the_founders_writes_on_the_own_disk(world):
    a, b, c = world.members.values()
    world.full_copies = 0
    cut_power(a, b, c)
    boot(a, b)
    world.run_until(lambda: b.run and b.run.is_caught_up)
    b.has_slow_disk = True
    world.run_until(lambda: not b.disk.ballot.pledges)
    assert world.acknowledged <= set(b.disk.writes)


@pytest.mark.parametrize(
    ("changes", "ends"), [({}, True), ({"acknowledges_alone": True}, False), ({"position": 10**6}, False)]
)
def test_a_pledge_lasts_until_the_founder_needs_confirmations_and_its_writes_have_arrived(world, changes, ends):
    world.is_writing = False
    world.run_for(5)
    founder, own, _ = (member.report for member in world.members.values())
    own = replace(own, ballot=replace(own.ballot, settled=-1, pledges={founder.name: 0}))
    assert (not ballot_after_flush(own, 2, NAMES[:2], {founder.name: replace(founder, **changes)}).pledges) == ends


def test_a_promise_is_on_the_disk_before_it_is_reported(world):
    a, b, c = world.members.values()
    cut_power(a, b, c)
    boot(a, b)
    world.run_for(5)
    b.wake_s += 60
    world.run_until(lambda: a.report.phase is Phase.BOOTSTRAPPING)
    assert a.disk.ballot.promised == b.disk.ballot.promised == a.report.lineage.generation


@pytest.mark.parametrize("has_begun_copy", [False, True])
def test_an_emptied_member_has_no_vote(world, has_begun_copy):
    a, b, c = world.members.values()
    c.has_slow_disk = True
    world.run_for(10)
    b.wipe()
    if has_begun_copy:
        b.boot()
        world.run_until(lambda: b.disk.ballot)
    cut_power(a, b, c)
    c.has_slow_disk = False
    boot(b, c)
    assert f"continue-without {a.name}" in waits(world, b, c)
    a.boot()
    assert_serves(world)


def test_a_member_in_a_full_copy_votes_with_its_former_position(world):
    a, b, c = world.members.values()
    world.full_copies = 1
    c.cut_power()
    world.run_for(10)
    b.stop(0)
    world.run_until(lambda: b.disk.marker is None)
    cut_power(a, b)
    boot(b, c)
    assert f"the data of {b.name} is incomplete" in waits(world, b, c)
    a.boot()
    assert_serves(world)


def test_a_member_that_loses_its_data_but_not_its_ballot_has_no_vote_during_its_copy(world):
    b = world.members["b:1"]
    for _ in range(2):  # the first copy leaves a floor
        b.cut_power()
        b.boot()
        world.run_until(world.is_settled)
    b.cut_power()
    b.disk.destroy()
    b.boot()
    world.run_until(lambda: b.disk.joining)
    assert b.disk.ballot.floor is None


def leave_behind(world, member):
    """It keeps running the old branch, while the other two found a new one."""
    others = [one for one in world.members.values() if one is not member]
    member.wake_s = float("inf")  # its supervisor hangs
    for other in others:
        other.stop(0)
        other.cut_power()
    member.is_cut_off = True
    boot(*others)
    world.run_until(lambda: all(one.disk.ballot.promised > member.disk.ballot.promised for one in others))
    return others


@pytest.mark.parametrize("is_wiped", [False, True])
def test_a_voter_never_joins_the_old_branch_even_if_it_has_lost_its_promise(world, is_wiped):
    a = world.members["a:1"]
    b, c = leave_behind(world, a)
    world.run_until(lambda: b.run and b.run.is_admitted)
    c.wipe() if is_wiped else c.cut_power()
    a.is_cut_off, b.is_cut_off = False, True
    a.supervisor._reported_at = float("inf")  # as if its last report were delayed
    c.boot()
    assert ("it joins when b:1 responds" if is_wiped else "earlier generation") in waits(world, c)


def test_a_member_of_an_earlier_generation_is_not_the_best_however_far_it_has_written(world):
    a = world.members["a:1"]
    b, c = leave_behind(world, a)
    world.run_for(100)
    a.cut_power()
    a.is_cut_off = False
    assert_serves(world)
    assert len(a.disk.writes) > len(c.disk.writes)
    cut_power(b, c)
    boot(a, c)
    assert_serves(world)


def test_files_that_are_put_back_do_not_get_the_rank_of_the_ballot(world):
    a = world.members["a:1"]
    b, c = leave_behind(world, a)
    world.run_for(100)
    a.cut_power()
    old = a.disk.writes, a.disk.marker
    a.is_cut_off = False
    a.boot()
    assert_serves(world)
    cut_power(a, b, c)
    a.disk.writes, a.disk.marker = old
    boot(a, b, c)
    assert_serves(world)


def test_an_operators_branch_outranks_one_of_the_abandoned_members_which_keep_their_files(world):
    a, b, c = world.members.values()
    cut_power(a, b, c)
    a.is_cut_off = True
    a.boot()
    world.run_until(lambda: a.supervisor.respond([b.name, c.name]).phase is Phase.SYNCED)
    world.is_writing = False
    for _ in range(2):
        cut_power(b, c)
        boot(b, c)
        world.run_until(lambda: len(world.synced()) == 3)
        world.run_for(15)
    a.is_cut_off, world.is_writing = False, True
    assert_serves(world)
    assert (a.disk.set_aside, b.disk.set_aside, c.disk.set_aside) == ([], [False], [False])


def add_member(world, name, members):
    world.members[name] = added = Member(world, name)
    added.members = members
    added.boot()
    return added


def restart_with(world, member, members):
    shut_down(world, member)
    member.members = members
    member.boot()


@pytest.mark.parametrize("is_dead", [False, True])
def test_a_replacement_joins_before_the_others_list_it_and_the_database_keeps_running(world, is_dead):
    a, b, c = world.members.values()
    if is_dead:
        c.cut_power()
    d = add_member(world, "d:1", ("a:1", "b:1", "d:1"))
    world.run_until(lambda: d in world.synced())
    for member in (a, b):
        restart_with(world, member, d.members)
        world.run_until(lambda member=member: member in world.synced())
    c.cut_power()
    world.run_until(lambda: all(one.disk.ballot.members == d.members for one in (a, b, d)))
    assert len(world.branches) == 1
    cut_power(a, b, d)
    boot(b, c)
    waits(world, b, c)
    d.boot()
    world.run_until(lambda: len(world.synced()) == 2)


def test_new_members_confirm_nothing_while_a_majority_of_the_former_list_could_restart(world, monkeypatch):
    a, b, c = world.members.values()
    for member in (b, c):
        monkeypatch.setattr(member.disk, "write_ballot", Mock(side_effect=OSError("No space left on device")))
    added = [add_member(world, name, (*NAMES, "d:1", "e:1")) for name in ("d:1", "e:1")]
    world.run_for(1000)
    assert [(one.run.is_caught_up, one.run.is_admitted) for one in added] == [(True, False)] * 2
    assert a.disk.ballot.members == ()


def test_the_former_list_cannot_restart_from_two_once_new_members_confirm(world):
    a, b, c = world.members.values()
    d = add_member(world, "d:1", (*NAMES, "d:1"))
    world.run_until(lambda: d in world.synced(), 30)
    b.has_slow_disk = c.has_slow_disk = True
    world.run_for(10)
    cut_power(a, b, c, d)
    boot(b, c)
    assert re.search(f"a change of members.*{a.name} did not respond", waits(world, b, c))


def test_two_members_restart_with_a_list_whose_new_member_has_not_appeared(world):
    a, b, c = world.members.values()
    c.cut_power()
    world.run_for(10)
    for member in (a, b):
        restart_with(world, member, ("a:1", "b:1", "d:1"))
        world.run_for(60)
    assert_serves(world)


def test_a_copy_that_hangs_does_not_keep_the_next_member_out(world):
    _, copier, queued = begin_full_copy(world)
    copier.run.copy_ticks = 10**9
    world.run_until(lambda: queued in world.synced(), 400)


def test_spare_copies_are_kept_once_an_operator_has_given_up_writes(world):
    a, b, c = world.members.values()
    a.disk.set_aside = [True]
    cut_power(a, b, c)
    a.boot()
    world.run_until(lambda: a.supervisor.respond([b.name, c.name]).phase is Phase.SYNCED)
    assert a.disk.set_aside == [False]


def test_a_database_shrinks_to_one_member_and_grows_again(world):
    a, b, c = world.members.values()
    for leaving, remaining in (c, NAMES[:2]), (b, NAMES[:1]):
        shut_down(world, leaving)
        a.members = b.members = remaining
        world.run_for(30)
        assert (a.report.phase, a.disk.ballot) == (Phase.SYNCED, None)
    assert a.run.is_alone
    for name, members in ("b:1", NAMES[:2]), ("c:1", NAMES):
        a.members = world.members["b:1"].members = members
        add_member(world, name, members)
        world.run_until(lambda members=members: len(world.synced()) == len(members))
    assert_serves(world)
    assert len(world.branches) == 1


def strike(world, member):
    """At most one disk is lost until all members are whole again."""
    members = world.members.values()
    faults = {
        "boot": 10,
        "cut": 3,
        "cut all": 2,
        "stop": 2,
        "link": 2,
        "slow": 2,
        "hang": 1,
        "wipe": 0.5,
        "ballot": 0.3,
    }
    (fault,) = world.dice.choices(list(faults), list(faults.values()))
    is_whole = all(one.disk.marker and one.disk.ballot and one.disk.ballot.members for one in members)
    if fault == "boot":
        member.boot()
    elif fault in ("cut", "cut all"):
        cut_power(*(members if fault == "cut all" else [member]))
        boot(*world.dice.sample(list(members), 2))
    elif fault == "stop":
        member.is_stopping = True
    elif fault == "link":
        member.is_cut_off = not member.is_cut_off and world.dice.random() < 0.4
    elif fault == "slow":
        member.has_slow_disk = not member.has_slow_disk
    elif fault == "hang":
        member.wake_s += 10
    elif is_whole and fault == "wipe":
        member.wipe()
    elif is_whole:
        member.cut_power()
        member.disk.ballot = None


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_order_of_faults_loses_a_write_or_gives_two_clusters(monkeypatch, seed):
    monkeypatch.setattr(database_majority, "ABSENT_SECONDS", 0)  # only reads depend on it
    world = World(monkeypatch, seed)
    members = list(world.members.values())
    boot(*members)
    world.is_finalized = seed % 3 > 0
    world.run_until(world.is_settled if world.is_finalized else world.synced)
    for step in range(250):
        world.is_finalized |= step > 20
        world.run_for(world.dice.expovariate(1 / 5))
        strike(world, world.dice.choice(members))
    for member in members:
        member.is_cut_off = member.has_slow_disk = False
        member.cut_power()
    boot(*members)
    world.run_for(5)
    if all(member.report.data is not Data.EMPTY for member in members):
        assert_serves(world)
    world.close()
    assert world.acknowledged
