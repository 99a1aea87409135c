"""What healing requests while a host is down and after it returns."""

from collections import Counter

import pytest

from app.core.placement.cluster_map import erasure_coded_profile, group_of, replicated_profile
from tests.model import healing_world
from tests.support.storage.healing import CODED, SETTLED_S, calm_world, heal, homes, lose, written

COPIES = replicated_profile(0, "COPIES", 3)
TWO = replicated_profile(0, "TWO", 2)
NARROW = erasure_coded_profile(0, "NARROW", 2, 1)
HOSTS = 6


def filled(profile, blobs):
    world = calm_world(profile, HOSTS)
    for _ in range(blobs):
        world.write()
    world.tick(SETTLED_S)
    world.hear()
    heal(world)
    return world


def set_up(world, *names, is_up):
    for name in names:
        world.members[name].up = is_up
        world.members[name].start()
    world.tick(SETTLED_S)
    world.hear()


def requests_of_healing(world):
    requests = Counter()
    world.watch = lambda what, device, fragment: requests.update([what])
    heal(world, rounds=4)
    world.watch = lambda what, device, fragment: None
    return requests


def reports(world):
    return {name: member.healing.ledger() for name, member in world.members.items() if member.up}


def total(world, level):
    return sum(getattr(counts, level) for ledger in reports(world).values() for counts in ledger.values())


@pytest.mark.parametrize(("profile", "level"), [(CODED, "reduced"), (COPIES, "reduced"), (TWO, "critical")])
@pytest.mark.parametrize(("groups", "blobs"), [(16, 50), (128, 1_000)])
def test_host_that_is_down_costs_requests_per_device_and_no_listing(monkeypatch, profile, level, groups, blobs):
    monkeypatch.setattr(healing_world.World, "groups", groups)
    world = filled(profile, blobs)
    affected = sum(any(number == 1 for _, number in homes(world, blob)) for blob in world.live.values())
    set_up(world, "node-1", is_up=False)
    requests = requests_of_healing(world)
    assert requests.keys() == {"digests"}
    assert requests["digests"] <= 2 * (HOSTS - 1) ** 2  # for the comparison, and for the plan of a rebuild
    assert (total(world, level), total(world, "full"), total(world, "unswept")) == (affected, blobs - affected, 0)


@pytest.mark.parametrize("blobs", [100, 1_000])
def test_after_the_return_only_groups_that_changed_are_listed(monkeypatch, blobs):
    monkeypatch.setattr(healing_world.World, "groups", 64)
    world = filled(CODED, blobs)
    set_up(world, "node-1", is_up=False)
    changed = {group_of(written(world).name.blob_id, 64) for _ in range(3)}
    heal(world)
    set_up(world, "node-1", is_up=True)
    requests = requests_of_healing(world)
    assert requests["page"] == 2 * HOSTS * len(changed)  # one listing counts, and one repairs
    assert total(world, "full") == blobs + 3


@pytest.mark.parametrize("profile", [CODED, COPIES, TWO, NARROW], ids=lambda profile: profile.storage_class)
@pytest.mark.parametrize("down", [1, 2, 3])
@pytest.mark.parametrize("change", ["none", "written", "lost"])
def test_digests_give_the_counts_and_margins_of_a_listing(monkeypatch, profile, down, change):
    monkeypatch.setattr(healing_world.World, "groups", 16)
    found = []
    for has_digests in (True, False):
        world = filled(profile, 40)
        set_up(world, *(f"node-{number + 1}" for number in range(down)), is_up=False)
        for blob in list(world.live.values())[:4]:
            if change == "written":
                written(world)
            elif change == "lost":
                lose(world, blob, homes(world, blob)[-1])
        for device in world.devices.values():
            device.has_digests = has_digests
        heal(world, ("compare",))
        found.append(reports(world))
    assert found[0] == found[1]
    assert total(world, "reduced") + total(world, "critical") > 0


def test_blobs_on_hosts_that_have_not_started_yet_count_as_unreadable_only_after_a_while():
    world = filled(CODED, 10)
    first = world.members["node-1"]
    first.start()
    unreadable = []
    for _ in range(2):
        first.health = {name: first.health[name] for name in ("node-1", "node-2")}
        world.turn(first, "compare")
        counts = first.healing.ledger().values()
        assert sum(profile.critical for profile in counts) > 0
        unreadable.append(any(profile.unreadable for profile in counts))
        world.now_s += SETTLED_S
    assert unreadable == [False, True]
