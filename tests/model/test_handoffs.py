"""A chunk that full homes have left to handoffs stays counted, whatever happens to those homes."""

import pytest

from app.core.errors import Unavailable
from app.core.limits import HEAL_SWEEP_SECONDS, HEAL_WRITE_IN_PROGRESS_SECONDS
from app.services.healing.group_walk import GroupWalk
from tests.model import space, space_count
from tests.model.space_world import FRAGMENT_BYTES, NODES, SpaceWorld, small_chunks

SIZE = 200


class Case:
    """Three machines with two disks each, and three copies. `homes`: those of the first group, its leader first."""

    def __init__(self):
        world = self.world = SpaceWorld(0, NODES, [[SIZE, SIZE]] * 3)
        world.upload(world.groups - 1)
        world.wait(60)
        world.settle()
        self.homes = world.truth.current.homes(3, 0)
        self.machines = [world.members[world.truth.devices[home].node_id] for home in self.homes]
        self.spares = [next(n for n in world.inside(one.node_id) if n not in self.homes) for one in self.machines]

    def leave_room_on(self, numbers):
        for number, device in self.world.devices.items():
            device.bytes_total = SIZE * FRAGMENT_BYTES if number in numbers else 1
        self.world.wait(2)

    def upload_to(self, numbers):
        """One chunk of the first group."""
        self.leave_room_on(numbers)
        assert self.world.upload(1)

    def compare(self):
        for member in self.world.members.values():
            member.healing._sweeps.ledger.recount(member.healing._sweeps.ledger.groups, 1)
        self.world.wait(60)

    def check(self):
        ledgers = [counts for one in self.world.members.values() if one.up for counts in one.healing.ledger().values()]
        assert sum(one.full + one.reduced + one.critical for one in ledgers) == len(self.world.live)
        space_count.check_what_may_fail(self.world)


@pytest.fixture
def case():
    with small_chunks():
        yield Case()


@pytest.mark.parametrize("event", ["none", "leader stops", "leader restarts", "other home fails"])
@pytest.mark.parametrize("is_on_a_home", [False, True])
def test_chunk_is_counted_after_its_homes_have_room_again(case, is_on_a_home, event):
    world = case.world
    case.upload_to([case.spares[0], case.homes[1] if is_on_a_home else case.spares[1]])
    world.wait(HEAL_SWEEP_SECONDS + 1)
    case.compare()
    case.leave_room_on(world.devices)
    case.compare()
    if event.startswith("leader"):
        case.machines[0].up = event == "leader restarts"
        case.machines[0].start()
    if event == "other home fails":
        world.offline.add(case.homes[1])
    world.wait(11)
    for _ in range(3):
        case.compare()
        case.check()


def test_chunk_is_counted_although_its_homes_were_full_only_between_two_comparisons(case):
    case.upload_to(case.spares[:2])
    case.leave_room_on(case.world.devices)
    for _ in range(2):
        case.compare()
    case.check()


def test_reported_chunk_stays_counted_if_the_leader_never_learned_that_its_homes_were_full(case):
    world, leader = case.world, case.machines[0]
    for home in case.homes:
        world.devices[home].bytes_total = 1
    (blob_id,) = world.upload(1)
    leader.healing._sweeper.postpone_blob(leader.healing._cluster.view(), blob_id, world.now_ms())
    leader.healing._incomplete._postponed.clear()  # as after a repair that failed
    case.leave_room_on(world.devices)
    for member in world.members.values():
        member.healing._sweeps.ledger.recount(member.healing._sweeps.ledger.groups, 1)
    world.compare_all()
    world.wait(90)
    case.check()


def test_handoffs_for_a_failed_home_cause_no_listing_of_the_others(case, monkeypatch):
    case.world.offline.add(case.homes[0])
    assert case.world.upload(1)
    for home in case.homes[1:]:
        monkeypatch.setattr(case.world.devices[home], "list_fragments", lambda *_: pytest.fail("a home was listed"))
    case.world.wait(60)
    case.compare()
    case.check()


def test_chunk_is_counted_if_its_handoffs_have_no_digests(case):
    case.upload_to(case.spares[:2])
    case.leave_room_on(case.world.devices)
    for number in case.spares:
        case.world.devices[number].has_digests = False
    for _ in range(2):
        case.compare()
        case.check()


def test_group_is_not_swept_while_a_handoff_does_not_respond(case, monkeypatch):
    def refuse(*_):
        raise Unavailable("no response")

    case.upload_to(case.spares[:2])
    case.leave_room_on(case.world.devices)
    with monkeypatch.context() as patch:
        for number in case.spares[:2]:
            patch.setattr(case.world.devices[number], "group_digests", refuse)
            patch.setattr(case.world.devices[number], "list_fragments", refuse)
        case.compare()
        assert case.machines[0].healing._sweeps.ledger.groups[3, 0].doubts.is_open
    case.world.wait(HEAL_WRITE_IN_PROGRESS_SECONDS + 1)
    case.check()
    assert not case.machines[0].healing._sweeps.ledger.groups[3, 0].doubts.is_open


def test_chunk_is_counted_although_its_homes_were_full_only_during_one_walk(case):
    world, healing = case.world, case.machines[0].healing
    world.devices[case.homes[0]].has_digests = False  # a walk pauses only while it lists
    began = world.now_ms(), healing._sweeps._clocks.monotonic_ms()
    state = healing._sweeps.ledger.groups[3, 0]
    walk = healing._sweeper.walk(GroupWalk(healing._cluster.view(), (3, 0), began, state, repairs=False))
    next(walk)
    world.devices[case.homes[0]].has_digests = True
    case.upload_to(case.spares[:2])
    case.leave_room_on(world.devices)
    list(walk)
    for _ in range(2):
        case.compare()
    case.check()


def test_history_in_which_deletions_give_the_other_homes_room():
    space.run(448)
