"""The exclusion of sick database members: single cases, and a seeded model of members with faulty links."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import permutations

import pytest

from app.core import sick_members
from app.core.database_members import Action, Data, MemberLineage, Phase, Report, decide, must_leave, stop_reason
from app.core.health.database_space import member_space
from app.core.limits import GIB
from app.core.sick_members import VOTE_SECONDS_MAX, Link, LinkSample, Reach, Symptom, Vote
from tests.support.seeds import seeds

Fault = Callable[[float, random.Random], LinkSample | None]
"""The probe that begins at a time."""
FULL = member_space(0, 100 * GIB)
LOW = member_space(2 * GIB, 100 * GIB)
AMPLE = member_space(3 * GIB, 100 * GIB)


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.system)


def probe(began_s, seconds, reach=Reach.TRANSFER, round_trip_s=0.001, *, retransmitted=False):
    return LinkSample(began_s + seconds, seconds, reach, round_trip_s, 0.001, 0.2 * retransmitted)


def healthy(now_s, dice):
    return probe(now_s, dice.uniform(0.001, 0.05))


def dead(now_s, dice):
    return LinkSample(now_s + 1.5, 1.5, Reach.NOTHING)


def unknown(now_s, dice):
    return None


def mtu(now_s, dice):
    return probe(now_s, 1.5, Reach.RESPONSE, retransmitted=True)


def loss(share):
    def fault(now_s, dice):
        if dice.random() < share:
            return probe(now_s, dice.uniform(0.25, 1.4), retransmitted=True)
        return probe(now_s, 0.01, retransmitted=dice.random() < 2 * share)

    return fault


def flapping(now_s, dice):
    return dead(now_s, dice) if now_s % 6 < 3 else healthy(now_s, dice)


def low_bandwidth(now_s, dice):
    return probe(now_s, 1.1, round_trip_s=0.3)


def starved(now_s, dice):
    return probe(now_s, 1.5, Reach.KERNEL) if dice.random() < 0.3 else probe(now_s, dice.uniform(0.3, 1.4))


def distant(now_s, dice):
    return LinkSample(now_s + 0.6, 0.6, Reach.TRANSFER, 0.1, 0.1)


FAULTS = {
    Symptom.MTU: mtu,
    Symptom.PACKET_LOSS: loss(0.9),
    Symptom.FLAPPING: flapping,
    Symptom.LOW_BANDWIDTH: low_bandwidth,
    Symptom.STARVED: starved,
}


@dataclass
class Member:
    links: dict[str, Link]
    probing: dict[str, tuple[float, LinkSample | None]] = field(default_factory=dict)
    heard: dict[str, tuple[float, Vote]] = field(default_factory=dict)
    excluded: dict[str, str] = field(default_factory=dict)


class Model:
    """Members act as MemberWatch does. An evicted member does not know it, and continues to vote and to evict."""

    def __init__(self, names, seed=0):
        self.dice = random.Random(seed)
        self.members = {name: Member({other: Link() for other in names if other != name}) for name in names}
        self.faults: dict[tuple[str, str], Fault] = {}
        self.in_cluster = set(names)
        self.operational = set(names)
        self.disks = dict.fromkeys(names, AMPLE)
        self.evictions: list[tuple[float, str]] = []
        self.now_s = 0.0
        self.run(12)

    def impair(self, names, fault):
        self.faults |= {pair: fault for pair in permutations(self.members, 2) if set(pair) & set(names)}

    @property
    def excluded(self):
        return {name: symptom for member in self.members.values() for name, symptom in member.excluded.items()}

    def run(self, seconds):
        for _ in range(int(2 * seconds)):
            self.now_s += 0.5
            for name in self.dice.sample(list(self.members), len(self.members)):
                self._probe(name)
                self._act(name)
        return self.excluded

    def seconds_until(self, done):
        began_s = self.now_s
        while not done():
            assert self.now_s - began_s < 1000
            self.run(0.5)
        return self.now_s - began_s

    def _vote(self, name):
        member = self.members[name]
        own = self.disks.get(name)
        links = sick_members.note_disks(member.links, self.disks, own, self.operational, self.in_cluster)
        member.links, vote = sick_members.review(links, self.in_cluster, self.now_s)
        return vote

    def _probe(self, name):
        member = self.members[name]
        for other in member.links:
            due_s, result = member.probing.get(other, (0.0, None))
            if result is not None and result.ended_s <= self.now_s:
                member.links[other] = sick_members.record(member.links[other], result)
                member.probing[other] = due_s, None
            if due_s <= self.now_s:
                result = self.faults.get((name, other), healthy)(self.now_s, self.dice)
                member.probing[other] = max(self.now_s + 1, result.ended_s if result else 0), result
                if result is None:
                    member.links[other] = sick_members.record(member.links[other], None)
                elif not result.is_silent:
                    member.heard[other] = self.now_s, self._vote(other)

    def _votes(self, name, age_s_max):
        heard = self.members[name].heard.items()
        return {other: vote for other, (at_s, vote) in heard if self.now_s - at_s <= age_s_max}

    def _act(self, name):
        member = self.members[name]
        own = {name: self._vote(name)}
        evicted = sick_members.evictable(name, own | self._votes(name, VOTE_SECONDS_MAX), len(self.members))
        self.evictions += [(self.now_s, other) for other in evicted]
        kept = sick_members.still_excluded(member.excluded, own | self._votes(name, 15), len(self.members))
        for other in evicted | kept:
            is_new = other not in member.excluded
            member.links[other] = sick_members.note_exclusion(member.links[other], self.now_s, is_new=is_new)
        member.excluded = evicted | kept


@pytest.mark.parametrize("symptom", FAULTS)
@pytest.mark.parametrize(("names", "sick"), [("abc", "c"), slow("abcde", "c"), slow("abcde", "de")])
def test_the_majority_excludes_sick_members_and_names_the_symptom(symptom, names, sick):
    model = Model(names)
    model.impair(sick, FAULTS[symptom])
    assert model.seconds_until(lambda: model.excluded.keys() == set(sick)) <= 14
    assert model.run(30) == dict.fromkeys(sick, symptom)
    assert {name for _, name in model.evictions} == set(sick)


@pytest.mark.parametrize("symptom", FAULTS)
def test_a_network_fault_of_all_machines_is_named_until_it_ends(symptom):
    model = Model("abc")
    model.impair("abc", FAULTS[symptom])
    assert model.run(32) == {}
    assert sick_members.network_symptom(model.members["a"].links["b"]) == (
        "" if symptom is Symptom.STARVED else symptom
    )
    model.faults.clear()
    model.run(10)
    assert sick_members.network_symptom(model.members["a"].links["b"]) == ""


def test_a_stopped_machine_is_no_bad_link():
    model = Model("abc")
    model.impair("c", dead)
    model.in_cluster.remove("c")
    model.run(20)
    assert sick_members.network_symptom(model.members["a"].links["c"]) == ""


def test_the_time_until_a_return_is_known_only_after_the_repair():
    model = Model("abc")

    def remaining():
        return sick_members.seconds_until_return(model.members["a"].links["c"], model.now_s)

    model.impair("c", mtu)
    model.run(30)
    assert remaining() is None
    model.faults.clear()
    model.seconds_until(remaining)
    announced = remaining()
    assert model.seconds_until(lambda: not model.excluded) == pytest.approx(announced, abs=2)


def test_round_trips_that_include_retransmission_timeouts_are_no_sign_of_low_bandwidth():
    model = Model("abc")
    model.impair("c", lambda now_s, _: probe(now_s, 0.9, round_trip_s=0.1, retransmitted=True))
    assert model.run(30) == {"c": Symptom.PACKET_LOSS}


def test_large_probes_that_time_out_in_a_full_queue_are_no_mtu_mismatch():
    model = Model("abc")
    model.impair("c", lambda now_s, _: probe(now_s, 1.5, Reach.RESPONSE, round_trip_s=0.3))
    assert model.run(30) == {"c": Symptom.LOW_BANDWIDTH}


@pytest.mark.parametrize("fault", [*FAULTS.values(), loss(0.15), loss(0.3), loss(0.5)])
@pytest.mark.parametrize(("names", "sick"), [slow("abc", "abc"), ("abc", "bc"), slow("abcde", "cde"), ("ab", "b")])
def test_a_fault_of_most_machines_excludes_none(fault, names, sick):
    model = Model(names)
    model.impair(sick, fault)
    model.run(45)
    model.faults.clear()
    model.run(20)
    assert not model.evictions


@pytest.mark.parametrize("absence", [dead, unknown])
def test_a_sick_member_stays_while_the_majority_needs_it(absence):
    model = Model("abc")
    model.impair("c", mtu)
    model.impair("b", absence)
    model.in_cluster.remove("b")
    model.run(60)
    assert not model.evictions


@pytest.mark.parametrize("fault", [dead, unknown])
def test_a_member_that_restarts_or_has_no_probes_is_not_sick(fault):
    model = Model("abc")
    model.impair("c", fault)
    model.run(7)
    model.in_cluster.remove("c")
    model.run(20)
    model.faults.clear()
    model.in_cluster.add("c")
    model.run(40)
    assert not model.evictions


def test_a_silent_member_is_excluded_if_galera_keeps_waiting_for_it():
    model = Model("abc")
    model.impair("c", lambda now_s, _: probe(now_s, 1.5, Reach.KERNEL))
    assert model.run(14) == {"c": Symptom.STARVED}


def test_the_busiest_of_three_busy_machines_is_not_excluded():
    model = Model("abc")
    model.impair("abc", lambda now_s, dice: probe(now_s, dice.uniform(0.02, 0.2)))
    model.run(30)
    model.impair("c", lambda now_s, dice: probe(now_s, dice.uniform(0.1, 0.9)))
    model.run(60)
    assert not model.evictions


def test_a_burst_of_work_on_one_machine_is_no_symptom():
    model = Model("abc")
    model.impair("c", lambda now_s, _: probe(now_s, 1.0))
    model.run(7)
    model.faults.clear()
    model.run(30)
    assert not model.evictions


def test_distance_and_one_bad_link_are_no_symptoms():
    model = Model("abc")
    model.members["a"].links["c"] = model.members["b"].links["c"] = Link()
    model.impair("c", distant)
    model.run(60)
    model.faults = {("a", "b"): mtu, ("b", "a"): mtu}
    model.run(60)
    assert not model.evictions


def test_each_return_takes_longer_until_the_member_has_been_well_for_an_hour():
    model = Model("abc")

    def absence():
        model.impair("c", mtu)
        model.seconds_until(lambda: model.excluded)
        model.run(3)
        model.faults.clear()
        return model.seconds_until(lambda: not model.excluded)

    first, second, third = absence(), absence(), absence()
    assert 10 <= first <= 20
    assert (second - first, third - first) == pytest.approx((10, 30), abs=4)
    model.now_s += 3600
    model.run(12)
    assert absence() == pytest.approx(first, abs=3)


@pytest.mark.parametrize("seed", seeds(12, quick=2))
def test_evictions_at_about_the_same_time_always_leave_a_majority(seed):
    model = Model("abc" if seed % 2 else "abcde", seed)
    dice, names = model.dice, list(model.members)
    model.impair("a", mtu)
    model.run(10)
    for _ in range(14):
        if dice.random() < 0.7:
            model.faults.clear()
        fault = dice.choice([*FAULTS.values(), dead, unknown])
        model.impair(dice.sample(names, dice.choice((0, 1, 1, len(names) // 2))), fault)
        model.faults |= {pair: fault for pair in permutations(names, 2) if dice.random() < 0.03}
        model.run(dice.choice((2, 5, 12, 25)))
    assert model.evictions
    for at_s, _ in model.evictions:
        together = {name for other_s, name in model.evictions if at_s <= other_s <= at_s + VOTE_SECONDS_MAX}
        assert 2 * len(together) < len(names)


def test_a_member_does_not_accuse_one_that_it_has_just_trusted():
    good = sick_members.record(Link(), probe(0, 0.01))
    links, vote = sick_members.review({"b": good, "c": good}, "bc", 100)
    assert vote == Vote({}, ("b", "c"))
    for _ in range(8):
        links["c"] = sick_members.record(links["c"], mtu(0, None))
    assert sick_members.review(links, "bc", 100 + VOTE_SECONDS_MAX)[1] == Vote({}, ("b",))
    assert sick_members.review(links, "bc", 105)[1] == Vote({"c": Symptom.MTU}, ("b",))


@pytest.mark.parametrize(("seconds", "reach", "accused"), [(1.4, Reach.TRANSFER, False), (1.5, Reach.RESPONSE, True)])
def test_a_donor_and_the_peer_of_an_overloaded_member_are_accused_only_of_network_faults(seconds, reach, accused):
    links = {"b": sick_members.record(Link(), probe(0, 0.01)), "c": Link()}
    for number in range(10):
        links["c"] = sick_members.record(links["c"], probe(2 * number, seconds, reach, retransmitted=accused))
    assert sick_members.review(links, "bc", 20)[1].accused
    assert bool(sick_members.review(links, "bc", 20, donors="c")[1].accused) == accused
    assert bool(sick_members.review(links, "bc", 20, load=30)[1].accused) == accused


def test_large_probes_that_time_out_without_loss_are_no_mtu_mismatch():
    links = {"b": sick_members.record(Link(), probe(0, 0.01)), "c": Link()}
    for number in range(10):
        links["c"] = sick_members.record(links["c"], probe(2 * number, 1.5, Reach.RESPONSE))
    assert sick_members.review(links, "bc", 20)[1].accused == {"c": Symptom.STARVED}
    assert not sick_members.review(links, "bc", 20, load=30)[1].accused


def test_accusers_that_do_not_trust_each_other_evict_no_member():
    votes = {"a": Vote({"c": "mtu"}, ("b",)), "b": Vote({"c": "mtu"}, ("a",))}
    assert sick_members.evictable("a", votes, 3) == {"c": "mtu"}
    assert not sick_members.evictable("a", votes, 4)
    assert not sick_members.evictable("a", votes | {"b": Vote({"c": "mtu"})}, 3)
    assert not sick_members.still_excluded({"c": "mtu"}, {"a": votes["a"]}, 3), "the cluster needs it now"


def with_full_member_excluded():
    model = Model("abc")
    model.disks["c"] = FULL
    assert VOTE_SECONDS_MAX < model.seconds_until(lambda: model.excluded) <= 6
    assert model.run(2) == {"c": Symptom.DISK_FULL}
    model.in_cluster.remove("c")
    model.operational.remove("c")
    return model


@pytest.mark.parametrize(
    ("disks", "excluded"),
    [
        ((AMPLE, AMPLE, FULL), "c"),
        ((AMPLE, AMPLE, AMPLE, FULL, FULL), "de"),
        ((AMPLE, AMPLE, LOW), ""),
        ((AMPLE, FULL, FULL), ""),
        ((AMPLE, LOW, FULL), ""),  # the database itself fills all disks
        ((AMPLE, None, FULL), ""),
        ((AMPLE, AMPLE, None), ""),
    ],
)
def test_full_members_are_excluded_only_by_a_majority_that_is_known_to_have_ample_space(disks, excluded):
    names = "abcde"[: len(disks)]
    model = Model(names)
    model.disks = {name: disk for name, disk in zip(names, disks, strict=True) if disk}
    assert model.run(30) == dict.fromkeys(excluded, Symptom.DISK_FULL)


def test_a_full_member_returns_only_when_its_space_is_known_to_be_ample():
    model = with_full_member_excluded()
    model.disks["c"] = LOW
    assert model.run(30)
    del model.disks["c"]
    assert model.run(30)
    model.disks["c"] = AMPLE
    assert model.seconds_until(lambda: not model.excluded) == pytest.approx(sick_members.HOLD_SECONDS, abs=2)


def test_a_full_member_is_readmitted_at_once_when_no_majority_has_space():
    model = with_full_member_excluded()
    model.disks["b"] = LOW
    assert model.run(30)
    model.disks["b"] = FULL
    assert not model.run(2)


def test_a_full_member_stays_out_during_a_short_fault_of_another():
    model = with_full_member_excluded()
    model.impair("b", dead)
    assert model.run(4) == {"c": Symptom.DISK_FULL}


def test_a_full_member_helps_to_evict_a_sick_one():
    model = Model("abc")
    model.impair("b", mtu)
    model.disks["c"] = FULL
    assert model.run(30) == {"b": Symptom.MTU}


def test_a_full_member_is_not_accused_while_another_has_no_working_server():
    model = with_full_member_excluded()
    model.in_cluster.add("c")
    model.operational = {"a", "c"}
    model.run(1)
    assert model.members["a"].links["c"].symptom == ""


def test_a_slow_donor_with_a_full_disk_is_not_accused_of_starvation():
    links = {"b": sick_members.record(Link(), probe(0, 0.01)), "c": Link(symptom=Symptom.DISK_FULL)}
    for number in range(10):
        links["c"] = sick_members.record(links["c"], probe(2 * number, 1.4))
    assert sick_members.review(links, "b", 20, donors="c")[1].accused == {"c": Symptom.DISK_FULL}


def report(name, phase=Phase.SYNCED, **changes):
    return replace(Report(name, ("a", "b", "c"), phase, Data.INTACT, MemberLineage("db"), ord(name), name), **changes)


def test_an_excluded_member_stops_and_waits_but_takes_part_in_a_restart_of_all():
    running = {name: report(name, excluded={"c": Symptom.MTU}) for name in "ab"}
    assert "MTU mismatch" in stop_reason(report("c"), 0, running)
    waiting = report("c", Phase.WAITING)
    assert decide(waiting, running, running).action is Action.WAIT
    stopped = {name: replace(other, phase=Phase.WAITING) for name, other in running.items()} | {"c": waiting}
    assert decide(waiting, stopped, stopped).action is Action.BOOTSTRAP


def test_a_member_whose_disk_hangs_stays_if_another_may_be_excluded():
    own = report("a", Phase.DETACHED)
    others = {"b": report("b"), "c": report("c")}
    assert must_leave(own, 60, others)
    assert not must_leave(own, 60, others | {"b": report("b", vote=Vote({"c": Symptom.MTU}))})


def test_a_member_that_is_excluded_for_its_disk_waits_for_space():
    running = {name: report(name, excluded={"c": Symptom.DISK_FULL}) for name in "ab"}
    reason = decide(report("c", Phase.WAITING), running, running).reason
    assert reason.endswith("its disk is full. It rejoins when it has free space")
