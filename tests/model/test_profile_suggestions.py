"""Each statement of `zapfs admin cluster profiles` about the installations of space.py is checked by running the
printed command, uploading through the real write path, and counting what the disks then hold."""

from contextlib import suppress
from itertools import product

import pytest

from app.core.errors import CommandRefused
from tests.model import space, space_count
from tests.model.healing_margins import failures_survived, weaker
from tests.model.space_world import FRAGMENT_BYTES, NODES, SpaceWorld, small_chunks
from tests.support.cluster.profile_commands import profile_request
from tests.support.seeds import seeds


@pytest.fixture(autouse=True)
def _small_chunks():
    with small_chunks():
        yield


def seeded_world(seed):
    """Every third has grown, so that its maps are not those of a new installation."""
    history = space.History(seed, lambda *_: None)
    if seed % 3 == 2:
        with suppress(CommandRefused):
            history.add()
        history.world.settle()
    return history.world


def devices_by_host(world):
    return {name: set(numbers) for name in world.truth.nodes if (numbers := world.inside(name))}


def check_survival(world, row):
    held, kinds = space_count.holdings(world)
    assert len(held) == kinds > 0
    hosts, disks, zones = weaker(*(failures_survived(world.truth, profile, places) for profile, places in held))
    assert row["disks_may_fail"] == disks
    if not world.is_server:
        assert (row["hosts_may_fail"], row["zones_may_fail"]) == (hosts, zones)
        assert row["survives_host_and_disk"] == all(
            len({index for index, number in places if number not in host and number != disk}) >= profile.needed
            for (profile, places), host in product(held, devices_by_host(world).values())
            for _, disk in places
        )


def writes_without(world, numbers):
    world.offline = set(numbers)
    accepted = world.uploadable(world.groups)
    world.offline = set()
    return accepted == world.groups


def check_writes(world, row):
    if world.is_server:
        assert row["writes_with_disk_down"] == all(writes_without(world, [number]) for number in world.inside())
    else:
        hosts = devices_by_host(world).values()
        assert row["writes_with_host_down"] == all(writes_without(world, numbers) for numbers in hosts)


def check_usable(world, row):
    """The fill after one object in each group gives the number of objects at which the first disk is full."""
    devices = [world.devices[number] for number in world.inside()]
    objects = min(one.size * world.groups / len(one.held_by_id) for one in devices if one.held_by_id)
    assert 0.97 * objects <= world.objects_in(row["bytes_usable"]) <= objects + 0.01
    raw_objects = world.objects_in(sum(one.bytes_total for one in devices))
    assert row["usable_percent"] == pytest.approx(100 * objects / raw_objects, abs=3)
    assert world.status.capacity()["bytes_usable"] == row["bytes_usable"]


def check_suggestions(create):
    rows = create().status.profile_suggestions()["suggestions"]
    assert sum(row["recommended"] for row in rows) == sum(row["in_force"] for row in rows) == 1
    for row in rows:
        world = create()
        world.cluster_changes().put_profile(*profile_request(row["command"]))
        profile = world.truth.profile_for("STANDARD")
        assert profile.text == row["redundancy"]
        world.chunk_bytes = FRAGMENT_BYTES * profile.needed
        world.beat()
        for device in world.devices.values():  # the statements about failures assume room
            device.bytes_total *= 100
        check_writes(world, row)
        assert len(world.upload(world.groups)) == world.groups
        check_survival(world, row)
        for device in world.devices.values():
            device.bytes_total //= 100
        check_usable(world, row)
        if row["recommended"]:
            check_recommended(world, row)
    return rows


def check_recommended(world, row):
    """The space can really be filled, and no further change is advised."""
    assert not world.status.profile_suggestions()["mention"]
    world.live.clear()
    for device in world.devices.values():
        device.held_by_id.clear()
    space_count.check_free_space(world, row["bytes_usable"], "the suggestion")


@pytest.mark.parametrize("seed", seeds(60, quick=6))
def test_statements_about_each_suggested_profile_hold(seed):
    check_suggestions(lambda: seeded_world(seed))


@pytest.mark.parametrize(("disks", "writes"), [(3, False), (4, True)])
def test_five_and_four_writes_without_a_machine_only_from_four_disks_each(disks, writes):
    rows = check_suggestions(lambda: SpaceWorld(0, NODES, [[60] * disks] * 3))
    (row,) = (one for one in rows if one["redundancy"] == "5+4")
    assert row["writes_with_host_down"] == row["recommended"] == writes
