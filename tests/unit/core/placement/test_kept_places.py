"""A device that returns gets its places back, and other changes keep the positions of hosts."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from app.adapters.cluster.state_file import placement_from_json, placement_to_json
from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import (
    FoundCluster,
    GroupsMoved,
    PutProfile,
    RaiseFormats,
    RegisterNode,
    RemoveDevices,
    ReplaceDevices,
    SetDeviceState,
)
from app.core.cluster.state import FINALIZED, ROLLBACK_FORMATS
from app.core.placement.cluster_map import DRAINING, IN, OUT, STANDARD, erasure_coded_profile, replicated_profile
from app.core.placement.group_assignment import host_losses_survived, maps_of_data
from app.core.placement.zones import zone_losses_survived
from tests.support.seeds import seeds

GROUPS = 128
COPIES = replicated_profile(0, STANDARD, 3)
CODED = erasure_coded_profile(0, STANDARD, 4, 2)
NARROW = erasure_coded_profile(0, STANDARD, 2, 1)


class Cluster:
    """A control state with the hosts h0, h1 and so on. `hosts`: the sizes of the disks of each."""

    def __init__(self, hosts, profile, formats=FINALIZED, zones=1):
        self.state, self.zones, self.width = ClusterState(), zones, profile.width
        self.run(FoundCluster("", "c" * 32, GROUPS))
        self.run(RaiseFormats("", formats))
        self.run(PutProfile("", profile))
        self.set(IN, [number for host, sizes in enumerate(hosts) for number in self.register(host, *sizes)])

    @property
    def placement(self):
        return self.state.placement

    @property
    def map(self):
        return self.placement.current.maps[self.width]

    def run(self, command):
        self.state, outcome = apply(replace(self.state, outcomes={}), command)
        assert not outcome.error, outcome.message

    def register(self, host, *sizes):
        new = {self.placement.numbered + 1 + index: size for index, size in enumerate(sizes)}
        disks = {f"{number:032x}": size << 40 for number, size in new.items()}
        self.run(RegisterNode("", f"h{host}", f"h{host}:1", f"z{host % self.zones}", disks, 0))
        return list(new)

    def of(self, host):
        return [number for number, device in self.placement.devices.items() if device.node_id == f"h{host}"]

    def set(self, state, numbers, *, silent=False, finish=True):
        self.run(SetDeviceState("", tuple(numbers), state, silent))
        for width, groups in self.placement.pending.items() if finish else ():
            self.run(GroupsMoved("", self.placement.current.epoch, width, tuple(groups)))

    def places(self, numbers=None):
        found = {(group, *place) for group, homes in enumerate(self.map) for place in enumerate(homes)}
        return {place for place in found if numbers is None or place[2] in numbers}

    def hosts(self, groups):
        return [[self.placement.devices[number].node_id for number in homes] for homes in groups]


UNEQUAL = [(1, 2, 2, 4), (2, 2, 3, 3), (1, 1, 4, 4)]


@pytest.mark.parametrize("finish", [True, False])
@pytest.mark.parametrize(
    ("hosts", "profile"),
    [(UNEQUAL, CODED), (UNEQUAL, COPIES), ([(1,)] * 3, COPIES), ([(1, 2)] * 7, CODED), ([(1,)] * 6, CODED)],
)
def test_machine_that_was_marked_out_returns_to_the_former_map(hosts, profile, finish):
    cluster = Cluster(hosts, profile)
    before = cluster.map
    cluster.set(OUT, cluster.of(1), silent=True, finish=finish)
    assert not cluster.places(cluster.of(1))
    cluster.set(IN, cluster.of(1))
    assert cluster.map == before
    assert not cluster.placement.whole


def test_disk_of_a_server_returns_to_the_former_map():
    cluster = Cluster([(1, 2, 2, 3, 3, 4)], erasure_coded_profile(0, STANDARD, 2, 2))
    before = cluster.map
    cluster.set(OUT, [4], silent=True)
    cluster.set(IN, [4])
    assert cluster.map == before


def test_first_of_two_absent_machines_gets_its_places_before_the_second_returns():
    cluster = Cluster([(1, 2)] * 6, COPIES)
    before, own = cluster.map, cluster.places(cluster.of(1))
    cluster.set(OUT, cluster.of(1), silent=True)
    cluster.set(OUT, cluster.of(2), silent=True)
    cluster.set(IN, cluster.of(1))
    assert len(own & cluster.places()) >= 0.9 * len(own)
    cluster.set(IN, cluster.of(2))
    assert cluster.map == before


def test_machine_gets_no_new_place_if_disks_were_added_while_it_was_away():
    cluster = Cluster([(2, 2)] * 5, COPIES)
    own = cluster.places(cluster.of(1))
    cluster.set(OUT, cluster.of(1), silent=True)
    added = cluster.register(0, 2)
    cluster.set(IN, added)
    of_added = cluster.places(added)
    cluster.set(IN, cluster.of(1))
    assert cluster.places(cluster.of(1)) <= own
    assert len(cluster.places(added) & of_added) >= 0.9 * len(cluster.places(added))


def test_absent_disk_can_be_removed_while_a_machine_is_still_away():
    cluster = Cluster([(2, 2, 2)] * 5, COPIES, zones=3)
    own = cluster.places(cluster.of(1))
    cluster.set(OUT, cluster.of(1), silent=True)
    cluster.set(OUT, cluster.of(2), silent=True)
    cluster.run(RemoveDevices("", tuple(cluster.of(2))))
    assert {number for homes in cluster.placement.whole[3] for number in homes} == cluster.placement.devices.keys()
    cluster.set(IN, cluster.of(1))
    assert own <= cluster.places()


def test_places_of_a_machine_that_was_given_up_do_not_affect_a_later_outage():
    cluster = Cluster([(1, 2)] * 6, COPIES)
    cluster.set(OUT, cluster.of(1), silent=True)
    cluster.set(OUT, cluster.of(1))
    before = cluster.map
    cluster.set(OUT, cluster.of(2), silent=True)
    cluster.set(IN, cluster.of(2))
    assert cluster.map == before


def test_return_keeps_the_zone_tolerance_that_was_gained_meanwhile():
    cluster = Cluster([(1, 2, 4)] * 2, replicated_profile(0, STANDARD, 4), zones=3)
    away = cluster.of(1)
    cluster.set(OUT, away, silent=True)
    cluster.set(IN, [*cluster.register(1, 2), *cluster.register(2, 2)])
    cluster.set(IN, away)
    assert zone_losses_survived(cluster.placement, cluster.placement.profile_for(STANDARD)) == 2


def test_kept_places_are_stored_only_after_the_finalization():
    for formats in (ROLLBACK_FORMATS, FINALIZED):
        cluster = Cluster(UNEQUAL, CODED, formats)
        cluster.set(OUT, cluster.of(1), silent=True)
        stored = placement_to_json(cluster.placement)
        assert ("whole" in stored) == (formats == FINALIZED)
        assert placement_from_json(stored) == cluster.placement


def changed_positions(before, after):
    """The groups in which a host receives a fragment at one position, and gives one up at another."""
    return [
        (old, new)
        for old, new in zip(before, after, strict=True)
        if sum(one == other for one, other in zip(old, new, strict=True)) < (Counter(old) & Counter(new)).total()
    ]


@pytest.mark.parametrize(("hosts", "profile"), [([(1, 1)] * 4, NARROW), ([(1,) * 4] * 4, CODED), ([(1, 1)] * 7, CODED)])
def test_hosts_keep_their_positions_when_each_gets_a_disk(hosts, profile):
    cluster = Cluster(hosts, profile)
    before = cluster.hosts(cluster.map)
    cluster.set(IN, [number for host in range(len(hosts)) for number in cluster.register(host, 1)])
    assert not changed_positions(before, cluster.hosts(cluster.map))


def test_second_change_keeps_the_positions_at_which_the_data_is():
    cluster = Cluster([(1,) * 4], erasure_coded_profile(0, STANDARD, 2, 2))
    cluster.set(IN, cluster.register(0, 1), finish=False)
    cluster.set(DRAINING, [1], finish=False)
    assert not changed_positions(maps_of_data(cluster.placement)[4], cluster.map)


@pytest.mark.parametrize("seed", seeds(60, quick=4))
def test_kept_places_leave_the_layout_as_safe_and_as_even_as_before(seed):
    """Beside a cluster that follows the rules of the previous release through the same changes."""
    random = Random(seed)
    hosts = [[random.randint(1, 4) for _ in range(random.randint(2, 4))] for _ in range(random.randint(5, 8))]
    profile, zones = random.choice((COPIES, CODED, NARROW)), random.choice((1, 3))
    clusters = new, old = Cluster(hosts, profile, FINALIZED, zones), Cluster(hosts, profile, ROLLBACK_FORMATS, zones)
    for _ in range(10):
        host, change, finish = random.randrange(len(hosts)), random.randrange(4), random.random() < 0.5
        for cluster in clusters:
            devices = [cluster.placement.devices[number] for number in cluster.of(host)]
            inside = [one.number for one in devices if one.state == IN]
            if silent := [one.number for one in devices if one.silent]:
                cluster.set(IN, silent, finish=finish)
            elif change == 0:
                cluster.set(IN, cluster.register(host, 3), finish=finish)
            elif change == 1:
                cluster.run(ReplaceDevices("", tuple(cluster.register(host, 2)), (), (inside[0],)))
            elif host < 2:
                cluster.set(OUT, inside, silent=True, finish=finish)
        stored = new.placement.profile_for(STANDARD)
        for survived in (host_losses_survived, zone_losses_survived):
            assert survived(new.placement, stored) >= survived(old.placement, stored)
        shares, former_shares = (Counter(number for homes in one.map for number in homes) for one in clusters)
        assert all(len(set(homes)) == len(homes) for homes in new.map)
        assert max(abs(shares[number] - former_shares[number]) for number in shares | former_shares) <= 3
