"""Moves never pass through a weaker state, and do not deadlock. The world checks the rule at every deletion."""

from collections import Counter
from dataclasses import replace

import pytest

from app.core import limits
from app.core.cluster.commands import PutHealSettings, PutProfile, RaiseFormats
from app.core.cluster.state import FORMATS
from app.core.errors import Unavailable
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    REPAIR,
    STANDARD,
    HealSettings,
    Layout,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.margins import smallest
from app.core.placement.move_rule import MoveRule
from tests.model.healing import problems
from tests.model.healing_changes import ChangingWorld
from tests.support.storage.healing import SETTLED_S, heal, homes

TWO, THREE = (replicated_profile(0, STANDARD, copies) for copies in (2, 3))


def coded(data, parity):
    return erasure_coded_profile(0, STANDARD, data, parity)


class Layouts(ChangingWorld):
    """Device n is on the machine `machines[n - 1]`."""

    def __init__(self, machines, profile):
        self._machines, self._profile, self.zones = machines, profile, 1
        super().__init__(1, is_server=len(set(machines)) == 1)

    def found_at_random(self):
        self.calm = True
        self.command(RaiseFormats("", FORMATS))
        self.command(PutProfile("", self._profile))
        self.set_state(IN, *map(self.add_device, self._machines))

    def stored(self, count=1):
        """The last of some blobs, which are old enough to be judged."""
        for _ in range(count):
            self.write()
        self.tick(SETTLED_S)
        self.hear()
        return next(reversed(self.live.values()))

    def arrange(self, *numbers, pending=True):
        """Begin an epoch in which every group has these homes."""
        truth, width = self.truth, self._profile.width
        current = Layout(truth.current.epoch + 1, {width: (numbers,) * self.groups})
        moving = {"previous": truth.current, "pending": {width: frozenset(range(self.groups))}} if pending else {}
        self.state = replace(self.state, placement=replace(truth, current=current, **moving))
        self.hear()

    def place(self, blob, *places):
        """The blob has exactly these (index, device)."""
        self.erase(blob)
        for index, number in places:
            self.devices[number].put(blob.named(index), memoryview(blob.fragments[index]))

    def places(self, blob):
        return set(self.floors.places()[blob.name.blob_id])

    def run(self, *turns, rounds=3, members=None):
        for _ in range(rounds):
            self.tick(limits.HEAL_RETRY_SECONDS + 1)
            self.hear()
            self.heal(members or list(self.members.values()), turns)

    def is_at_home(self):
        return all(self.places(blob) == set(homes(self, blob)) for blob in self.live.values())


@pytest.fixture(params=["by group", "in disk order"], autouse=True)
def order(request, monkeypatch):
    if request.param == "in disk order":
        monkeypatch.setattr(limits, "BULK_FRAGMENTS_MIN", 1)


@pytest.mark.parametrize(
    ("machines", "profile"), [("aaaa", coded(2, 2)), ("aaaaaa", coded(4, 2)), ("abc", THREE), ("abcdef", coded(4, 2))]
)
def test_fragment_stays_on_its_disk_until_the_lost_one_is_rebuilt_there(machines, profile):
    world = Layouts(machines, profile)
    world.stored(40)
    world.set_state(OUT, 2)
    world.run("rebalance")
    assert all(world.survived(blob)[1] == 1 for blob in world.live.values())
    assert sum(map(len, world.floors.places().values())) == 40 * (profile.width - 1), "nothing is copied in vain"
    world.run("compare", "repair", "rebalance", rounds=6)
    assert problems(world) == []


@pytest.mark.parametrize(("machines", "profile"), [("aabbccdd", coded(2, 1)), ("aabbccddeeffgg", coded(4, 2))])
def test_added_disks_are_filled_in_one_walk_whichever_machine_is_first(machines, profile):
    world = Layouts(machines, profile)
    world.stored(100)
    world.set_state(IN, *map(world.add_device, sorted(set(machines))))
    world.room = dict.fromkeys(world.devices, 0)
    world.run("rebalance", rounds=1)  # the epoch settles
    world.room = {}
    for member in world.members.values():
        world.run("rebalance", rounds=1, members=[member])
    assert world.is_at_home()


@pytest.mark.parametrize(("before", "after"), [((1, 2), (2, 1)), ((1, 2, 3), (2, 3, 1))])
def test_nearly_full_devices_exchange_their_fragments_without_a_sweep(before, after):
    world = Layouts("abc"[: len(before)], TWO if len(before) == 2 else coded(2, 1))
    world.arrange(*before, pending=False)
    world.stored(20)
    world.arrange(*after)
    world.room = dict.fromkeys(world.devices, 21)
    world.run("rebalance", rounds=25)
    assert world.is_at_home()


def test_repair_does_not_fill_devices_with_halves_of_exchanges():
    world = Layouts("abc", coded(2, 1))
    world.arrange(1, 2, 3, pending=False)
    world.stored(40)
    world.arrange(2, 3, 1)
    world.room = {1: 50, 2: 50, 3: 40}
    world.run("compare", "repair", "rebalance", rounds=12)
    assert [len(device.held_by_id) for device in world.devices.values()] == [40, 40, 40]
    world.room[3] += 4
    world.run("compare", "repair", "rebalance", rounds=20)
    assert world.is_at_home()


def test_repair_alone_copies_exchanges_whole_or_in_the_order_of_their_homes():
    world = Layouts("ab", TWO)
    world.arrange(1, 2, pending=False)
    world.stored(40)
    world.arrange(2, 1)
    world.room = {1: 45, 2: 60}
    world.run("compare", "repair", rounds=12)
    assert [len(device.held_by_id) for device in world.devices.values()] == [45, 45]


def test_walk_that_can_move_nothing_takes_at_most_half_of_the_time():
    world = Layouts("aaaa", coded(2, 2))
    world.stored(40)
    world.set_state(OUT, 2)
    world.run("rebalance")
    busy_s, begun_s = [0], world.now_s

    def take_a_second(*_):
        world.now_s += 1
        busy_s[0] += 1

    world.watch = take_a_second
    world.run("rebalance", rounds=100)
    assert 0 < busy_s[0] < 0.6 * (world.now_s - begun_s)


def test_moved_copy_stays_at_its_old_place_too_while_the_other_is_missing_and_is_not_read_again():
    world, calls = Layouts("abc", TWO), Counter()
    world.arrange(1, 2, pending=False)
    blob = world.stored()
    world.arrange(3, 2)
    world.room = {3: 0}
    world.run("rebalance")  # the epoch settles
    world.place(blob, (0, 1))
    world.room = {}
    world.run("rebalance")
    assert world.places(blob) == {(0, 1), (0, 3)}
    world.watch = lambda what, device, fragment: calls.update([what])
    world.run("rebalance")
    assert calls["held"] > calls["verify"] + calls["verify_bulk"] == 0


def test_drain_reports_a_fragment_that_waits_for_an_irreparable_one():
    world = Layouts("abcd", coded(2, 1))
    world.set_state(DRAINING, 4)
    world.state = replace(world.state, placement=replace(world.truth, previous=None, pending={}))
    world.arrange(1, 2, 3, pending=False)
    blob = world.stored()
    world.place(blob, (0, 4), (1, 1), (2, 3))
    world.live.clear()
    for index, number in (1, 1), (2, 3):
        world.devices[number].rot(blob.named(index).blob_id)
    world.run("rebalance")
    assert [one.code for one in world.members["d"].healing.conditions("d")] == ["move_blocked"]


def test_old_places_that_protect_a_blob_only_together_are_both_kept():
    """Either could go alone, so two machines that each counted on the other's would delete both."""
    world = Layouts("abcde", replicated_profile(0, STANDARD, 4))
    world.arrange(1, 2, 1, 3, pending=False)
    blob = world.stored()
    world.place(blob, (0, 1), (0, 4), (1, 2), (1, 5), (2, 1))
    world.run("rebalance")
    assert {(0, 4), (1, 5)} <= world.places(blob)


@pytest.fixture
def weak():
    """A chunk of 2+2 that lacks fragment 3, and whose fragment 0 is at its home and on device 5."""
    world = Layouts("abcdefghijkl", coded(2, 2))
    world.arrange(1, 2, 3, 4, pending=False)
    world.blob = world.stored()
    world.place(world.blob, (0, 1), (0, 5), (1, 2), (2, 3))
    return world


def test_move_that_weakens_nothing_does_not_wait_for_a_repair(weak):
    weak.run("rebalance")
    assert weak.places(weak.blob) == {(0, 1), (1, 2), (2, 3)}


@pytest.mark.parametrize("doubt", ["down", "silent", "young"])
def test_fragment_of_a_weak_blob_is_kept_while_others_may_be_unknown(weak, doubt):
    def refuse(what, device, fragment):
        if device.number == 12:
            raise Unavailable("silent")

    weak.members["l"].up = doubt != "down"
    weak.watch = refuse if doubt == "silent" else weak.watch
    weak.members["e"].off_ms = -5 * SETTLED_S * 1000 if doubt == "young" else 0
    weak.run("rebalance")
    assert (0, 5) in weak.places(weak.blob)


def test_fragment_on_an_unlikely_device_is_evidence():
    """Device 13 is the last handoff. Its fragment shares a machine with the new place of fragment 0."""
    world = Layouts("abcdefghijkla", coded(2, 2))
    world.arrange(1, 2, 3, 4, pending=False)
    blob = world.stored()
    world.place(blob, (0, 1), (0, 5), (1, 2), (2, 3), (3, 13))
    world.run("rebalance", members=[world.members["e"]])
    assert world.survived(blob)[0] == 2


def test_evidence_takes_as_many_requests_for_many_blobs_as_for_few(monkeypatch):
    monkeypatch.setattr(Layouts, "groups", 1)
    requests = []
    for blobs in (10, 100):
        world, calls = Layouts("abcde", coded(2, 2)), Counter()
        world.arrange(1, 2, 3, 4, pending=False)
        world.stored(blobs)
        world.arrange(5, 2, 3, 4)
        world.watch = lambda what, device, fragment, calls=calls: calls.update([what])
        world.run("rebalance", rounds=2)
        assert world.is_at_home()
        requests.append(calls["held"])
    assert requests[0] == requests[1]


def reported(world):
    ledgers = [counts for member in world.members.values() for counts in member.healing.ledger().values()]
    margins = [(one.hosts_survived, one.disks_survived, 0) for one in ledgers if one.hosts_survived is not None]
    return sum(one.critical for one in ledgers), smallest(margins)[:2]


def test_reported_margin_does_not_count_a_fragment_that_may_be_deleted():
    world = Layouts("aaaa", coded(2, 2))
    world.arrange(2, 1, 3, 4, pending=False)
    blob = world.stored()
    world.arrange(2, 4, 3, 2)
    world.place(blob, (0, 2), (2, 3), (3, 1), (3, 2))
    heal(world, ("compare",))
    assert reported(world) == (0, (0, 0))
    world.place(blob, (0, 2), (2, 3), (3, 2))
    world.tick(SETTLED_S)
    heal(world, ("compare",))
    assert reported(world) == (1, (0, 0)), "the group is counted again, by the disks and not by the fragments"


def test_comparison_finds_the_handoffs_that_protect_a_blob_from_the_loss_of_a_machine():
    world = Layouts("aaabbbccc", coded(4, 2))
    world.arrange(1, 2, 4, 5, 7, 8, pending=False)
    world.place(world.stored(), *enumerate((1, 2, 4, 5, 7, 9)))
    heal(world, ("compare",))
    assert reported(world) == (0, (1, 2))


def test_group_is_compared_again_when_a_handoff_that_protects_it_fails_or_returns():
    world = Layouts("aabbccdd", THREE)
    world.arrange(1, 3, 5, pending=False)
    world.place(world.stored(), *enumerate((1, 2, 7)))
    heal(world, ("compare",))
    assert reported(world) == (0, (1, 2))
    world.members["d"].up = False
    world.hear()
    assert any(counts.unswept for counts in world.members["a"].healing.ledger().values())
    heal(world, ("compare",))
    assert reported(world) == (1, (0, 1))
    world.members["d"].up = True
    world.hear()
    heal(world, ("compare",))
    assert reported(world) == (0, (1, 2))


def test_blob_that_was_just_written_is_reported_with_its_own_level_and_margin():
    world = Layouts("aabbcc", THREE)
    world.arrange(1, 3, 5, pending=False)
    world.write()
    (blob,) = world.live.values()
    world.place(blob, (0, 1), (1, 2))
    world.room = {3: 0, 4: 0, 5: 0, 6: 0}
    world.members["a"].suspects.blobs.append(blob.name.blob_id)
    heal(world, ("repair_queue",))
    assert reported(world) == (1, (0, 1))


def test_blob_that_is_written_while_repair_is_paused_is_reported_and_then_repaired():
    world = Layouts("aabbcc", THREE)
    world.arrange(1, 3, 5, pending=False)
    world.stored()
    heal(world, ("compare",))
    world.command(PutHealSettings("", REPAIR, HealSettings(paused=True)))
    world.room = {5: 0, 6: 0}
    world.write()
    world.room = {}
    world.run("repair_queue", "compare", "repair", rounds=6)
    assert reported(world) == (0, (1, 1))
    assert not world.is_at_home()
    world.command(PutHealSettings("", REPAIR, HealSettings()))
    world.run("repair_queue", rounds=1)
    assert not any(counts.reduced for counts in world.members["a"].healing.ledger().values())
    assert all(world.survived(blob)[0] == 2 for blob in world.live.values())


@pytest.mark.parametrize(
    ("profile", "at_home", "left", "machines"),
    [
        (THREE, (1, 5, 9), (1, 2, 3), 2),
        (coded(4, 2), (1, 2, 5, 6, 9, 10), (1, 2, 5, 6, 3, 7), 1),
    ],
    ids=["copies", "coded"],
)
def test_blob_on_too_few_machines_is_reported_and_spread(profile, at_home, left, machines):
    world = Layouts("aaaabbbbcccc", profile)
    world.arrange(*at_home, pending=False)
    blob = world.stored()
    world.place(blob, *enumerate(left))
    world.room = dict.fromkeys(range(5, 13), 0)
    world.run("compare", "repair", "rebalance")
    assert (reported(world)[0], reported(world)[1][0], world.survived(blob)[0]) == (1, 0, 0)
    world.room = dict.fromkeys(at_home[1:], 0)  # the homes stay full
    world.run("compare", "repair", "rebalance")
    assert reported(world)[1][0] == world.survived(blob)[0] == machines
    spread = world.places(blob)
    world.run("compare", "repair", "rebalance")
    assert world.places(blob) == spread
    world.room = {}
    world.tick(limits.HEAL_SWEEP_SECONDS)
    world.run("compare", "repair", "rebalance")
    assert world.is_at_home()


@pytest.mark.parametrize("full", [(1, 5, 9), (9,)])
def test_blob_that_only_handoffs_have_is_reported_and_repaired_while_its_home_is_full(full):
    world = Layouts("aaaabbbbcccc", THREE)
    world.arrange(1, 5, 9, pending=False)
    blob = world.stored()
    world.place(blob, (2, 12))
    world.room = dict.fromkeys(full, 0)
    world.run("compare")
    assert reported(world) == (1, (0, 0))
    world.run("compare", "repair", "rebalance")
    assert reported(world)[1][0] == world.survived(blob)[0] == 2


def test_full_home_adds_only_the_handoffs_with_fragments_to_a_listing():
    world = Layouts("aaaabbbbcccc", THREE)
    world.arrange(1, 5, 9, pending=False)
    world.place(world.stored(), *enumerate((1, 5, 12)))
    world.room, listed = {9: 0}, set()
    world.watch = lambda what, device, fragment: listed.update([device.number] * (what == "page"))
    world.run("compare")
    assert listed == {1, 5, 9, 12}


def test_home_that_becomes_full_between_two_comparisons_causes_no_error(monkeypatch):
    """The digests of the later groups were fetched with those of the first, and only from their homes."""
    world = Layouts("aabbcc", THREE)
    world.arrange(1, 3, 5, pending=False)
    world.stored()
    healing = world.members["a"].healing
    with monkeypatch.context() as patched:
        patched.setattr(limits, "HEAL_PAGES_MAX", 1)
        healing.compare_turn()
    world.room = {5: 0}
    world.hear()
    healing.compare_turn()
    assert sum(counts.full - counts.unswept for counts in healing.ledger().values()) == 1


def test_repair_hands_off_no_fragment_to_a_drained_device():
    world = Layouts("abcd", THREE)
    world.set_state(DRAINING, 4)
    world.run("compare", "repair", rounds=60)
    world.room = {3: 0}
    world.stored(5)
    world.run("repair_queue", "compare", "repair")
    assert len(world.live) == 5
    assert not world.devices[4].held_by_id


def test_fragment_that_a_deletion_has_left_on_a_handoff_is_no_loss():
    world = Layouts("aaaabbbbcccc", coded(2, 1))
    world.arrange(1, 5, 9, pending=False)
    world.place(world.stored(), (2, 12))
    world.live.clear()
    world.room = dict.fromkeys((1, 5, 9), 0)
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    world.run("compare", "repair")
    ledgers = [counts for member in world.members.values() for counts in member.healing.ledger().values()]
    assert not any(one.lost or one.critical or one.unswept for one in ledgers)


def test_repair_copies_a_fragment_that_protects_better_although_the_old_one_must_stay():
    rule = MoveRule(Layouts("aaaabbbbcccc", THREE).truth, THREE, (1, 5, 9))
    where = {0: {1}, 1: {2}, 2: {3}}
    assert not rule.can_move(where, [1], is_exhaustive=False)
    assert rule.copied_by_repair(where, [1], {5}, is_exhaustive=False) == ([1], [])


def test_group_is_not_complete_while_a_blob_is_only_on_a_handoff():
    """No home has it, so their digests agree."""
    world = Layouts("aaaaa", TWO)
    world.arrange(1, 2, pending=False)
    blob = world.stored()
    world.place(blob, (1, 5))
    world.arrange(3, 2)
    world.run("compare", rounds=1)
    ledger = world.members["a"].healing._sweeps.ledger
    ledger.set_verified(ledger.groups, is_verified=True)
    world.run("repair")
    assert world.truth.pending


@pytest.mark.parametrize(
    ("behind_s", "places"), [(600, [(1, 2)]), (7200, [(0, 1), (1, 2)])], ids=["lost copy", "unmoved copy"]
)
def test_leader_whose_clock_is_behind_does_not_take_an_incomplete_blob_for_a_new_one(behind_s, places):
    world = Layouts("aaaa", TWO)
    world.arrange(1, 2, pending=False)
    world.place(world.stored(), *places)
    world.arrange(3, 2)
    world.members["a"].off_ms = -behind_s * 1000
    world.run("compare", rounds=1)
    world.tick(behind_s - 600)
    world.run("compare", "repair", rounds=8)
    assert world.truth.pending


def test_group_is_unswept_until_a_device_that_did_not_respond_is_listed():
    world = Layouts("abc", TWO)
    world.arrange(1, 2, pending=False)
    world.place(world.stored(), (1, 2))

    def refuse(what, device, fragment):
        if device.number == 2:
            raise Unavailable("silent")

    def unswept():
        return sum(one.unswept for one in world.members["a"].healing.ledger().values())

    watch, world.watch = world.watch, refuse
    world.run("compare")
    assert unswept() == world.groups
    world.watch = watch
    world.run("compare")
    assert (unswept(), reported(world)) == (0, (1, (0, 0)))


@pytest.mark.parametrize(("offline", "critical"), [({1}, 1), (set(), 0)])
def test_young_blob_is_critical_if_it_has_lost_a_disk_but_not_if_its_write_is_slow(offline, critical):
    world = Layouts("aaa", TWO)
    world.arrange(1, 2, pending=False)
    world.write()
    world.place(*world.live.values(), (1, 2))
    world.offline.update(offline)
    world.arrange(3, 2)
    heal(world, ("compare",))
    assert reported(world) == (critical, (0, 0))


@pytest.mark.parametrize("damaged", [(0, 1), (0, 2), (1, 2)])
def test_irreparable_blob_does_not_keep_an_exchange_from_ending(damaged):
    world = Layouts("abc", coded(2, 1))
    world.arrange(1, 2, 3, pending=False)
    blob = world.stored()
    world.live.clear()
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    for index in damaged:
        world.devices[index + 1].rot(blob.named(index).blob_id)
    world.arrange(2, 3, 1)
    world.run("compare", "repair", "rebalance", rounds=15)
    assert not world.truth.pending


def test_move_that_waits_for_a_failed_disk_is_rarely_listed_and_resumes_at_its_return(monkeypatch):
    monkeypatch.setattr(Layouts, "groups", 1)
    world, turns = Layouts("aaaaa", coded(2, 2)), ("compare", "repair", "rebalance")
    world.arrange(1, 2, 3, 4, pending=False)
    world.stored(5)
    world.arrange(5, 2, 3, 4)
    world.offline.add(2)
    world.run(*turns, rounds=40)
    for turn in "compare", "rebalance":
        busy_rounds = set()
        world.watch = lambda *_, rounds=busy_rounds: rounds.add(world.now_s // limits.HEAL_RETRY_SECONDS)
        world.run(turn, rounds=40)
        assert 0 < len(busy_rounds) <= 3, turn
    world.offline.clear()
    world.run("rebalance", rounds=1)
    assert world.is_at_home()


def test_blob_that_gains_only_from_two_copies_is_spread_while_another_disk_is_down():
    world = Layouts("aaaabbbbcccc", coded(4, 2))
    world.arrange(1, 2, 5, 6, 9, 10, pending=False)
    blob = world.stored()
    world.place(blob, *enumerate((1, 2, 3, 6, 4, 10)))
    world.room = {5: 0, 9: 0}
    world.offline.add(12)
    world.run("compare", "repair", "rebalance")
    assert world.survived(blob)[0] == 1


@pytest.mark.parametrize("is_settled", [False, True])
def test_copy_that_fails_its_verification_does_not_justify_the_deletion_of_another_fragment(is_settled):
    world = Layouts("abc", coded(2, 1))
    world.arrange(1, 2, 3, pending=False)
    blob = world.stored()
    world.arrange(2, 1, 3)
    if is_settled:  # the other machine then finds the copy only while it plans
        world.room = {1: 0, 2: 0}
        world.run("rebalance")
        world.room = {}
    watch, copy, faulty = world.watch, blob.named(0).blob_id, world.devices[2]

    def damage_the_copy(*_):
        if copy in faulty.held_by_id and faulty.is_sound(copy):
            faulty.rot(copy)

    world.watch = damage_the_copy
    world.run("rebalance")
    assert {(0, 1), (1, 2)} <= world.places(blob)
    world.watch = watch
    world.run("rebalance")
    assert world.is_at_home()
