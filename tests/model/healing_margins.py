"""The rule of healing's model: a chunk survives as many failures as it did before a change, or as the change aims at.

Failures are counted by trying every combination, so that nothing is shared with the code under test.
"""

from functools import lru_cache
from itertools import combinations

from app.core.placement.cluster_map import blob_id_of, fragment_index

KINDS = ("machines", "disks", "zones")


def _survived(holdings, needed):
    """Of failure domains with these `holdings`, which are sets of fragment indexes."""
    for failures in range(1, len(holdings) + 1):
        for remaining in combinations(holdings, len(holdings) - failures):
            if len(frozenset().union(*remaining)) < needed:
                return failures - 1
    return 0


def failures_survived(placement, profile, places):
    """By KINDS. `places`: (fragment index, device number)."""
    hosts = {number: placement.devices[number].node_id for _, number in places}
    domains = frozenset((index, hosts[n], n, placement.nodes[hosts[n]].zone) for index, n in places)
    return _survived_by_kind(domains, profile.needed)


@lru_cache(100_000)
def _survived_by_kind(places, needed):
    holdings = {}, {}, {}
    for index, *domains in places:
        for held, domain in zip(holdings, domains, strict=True):
            held.setdefault(domain, set()).add(index)
    return tuple(_survived(list(held.values()), needed) for held in holdings)


def survived_at_home(placement, profile, homes):
    return failures_survived(placement, profile, [(index, homes[index % len(homes)]) for index in range(profile.width)])


def weaker(*margins):
    return tuple(map(min, zip(*margins, strict=True)))


def check_at_least(found, required, what):
    for kind, count, least in zip(KINDS, found, required, strict=True):
        assert count >= least, f"{what} survives the failure of {count} {kind} instead of {least}"


class Floors:
    """What each live blob must survive: with all devices that are in service, and with those that respond."""

    def __init__(self, world):
        self._world = world
        self._floors = {}
        self.checked = 0

    def places(self):
        """By blob. A fragment with undetected damage counts."""
        world, found = self._world, {}
        for number, device in world.devices.items():
            for fragment in device.held_by_id if world.counts(device) else ():
                found.setdefault(blob_id_of(fragment), []).append((fragment_index(fragment), number))
        return found

    def _margins(self, blob, places):
        world = self._world
        responding = [place for place in places if world.answers(place[1])]
        return [failures_survived(world.truth, blob.profile, each) for each in (places, responding)]

    def follow(self, *, may_rise):
        """To be called after failures and changes. A floor may rise only when no node can act on an earlier epoch."""
        truth, places, floors = self._world.truth, self.places(), {}
        for blob_id, blob in self._world.live.items():
            aim = survived_at_home(truth, blob.profile, truth.homes(blob_id))
            floors[blob_id] = [weaker(aim, margin) for margin in self._margins(blob, places.get(blob_id, ()))]
            if not may_rise and blob_id in self._floors:
                floors[blob_id] = list(map(weaker, floors[blob_id], self._floors[blob_id]))
        self._floors = floors

    def forgive(self, blob_id):
        """Damage is a real failure."""
        self._floors[blob_id] = [(0, 0, 0)] * 2

    def check_deletion(self, number, fragment):
        world, blob_id = self._world, blob_id_of(fragment)
        blob = world.live[blob_id]
        places = [
            (index, other)
            for other, device in world.devices.items()
            for index in (range(blob.profile.width) if world.counts(device) else ())
            if blob.named(index).blob_id in device.held_by_id and (index, other) != (fragment_index(fragment), number)
        ]
        self.checked += 1
        for found, floor in zip(self._margins(blob, places), self._floors.get(blob_id, ()), strict=False):
            what = f"without fragment {fragment_index(fragment)} on device {number}, a blob of {blob.profile.text}"
            check_at_least(found, floor, what)
