"""The model of space.py for some seeds, and the cases that it was written for."""

import pytest

from app.core.cluster.commands import SetDeviceState
from app.core.health import codes
from app.core.placement.cluster_map import OUT, STANDARD, erasure_coded_profile, replicated_profile
from app.services.cluster.catch_up import compared_counts, down_devices
from app.services.cluster.last_copies import risk_of_loss
from tests.model import space, space_count
from tests.model.space_operator import restore_health
from tests.model.space_world import FRAGMENT_BYTES, NODES, OUT_AFTER_S, SERVER, SpaceWorld, small_chunks
from tests.support.seeds import seeds

CODED = erasure_coded_profile(0, STANDARD, 4, 2)
UNEQUAL = [[60, 90, 120, 120], [90, 90, 90, 120], [60, 60, 120, 150]]
MACHINES = ["node-1", "node-2", "node-3"]


@pytest.fixture(autouse=True)
def _small_chunks():
    with small_chunks():
        yield


def filled(percent, profile=CODED, hosts=UNEQUAL):
    world = SpaceWorld(0, NODES, hosts, profile)
    world.fill_to(percent)
    world.wait(60)
    world.settle()
    assert len(world.live) > percent
    return world


def lose_for_long(world, name):
    world.members[name].up = False
    world.wait(11)
    world.wait(OUT_AFTER_S)
    world.settle()


def is_marked_out(world, name):
    return all(one.state == OUT for one in world.truth.devices.values() if one.node_id == name)


@pytest.mark.parametrize("seed", seeds(60, quick=8))
def test_statements_of_the_status_hold_and_its_steps_restore_health(seed):
    space.run(seed)


def test_new_chunk_on_handoffs_lowers_the_margin_although_its_leader_has_restarted():
    """The first and the last machine share a zone, and the third is full."""
    world = SpaceWorld(0, NODES, [[200]] * 4, replicated_profile(0, STANDARD, 3), zones=3)
    world.upload(world.groups)
    world.wait(60)
    world.settle()
    assert world.status.zones()["may_fail"]["data_reads"] == 2
    world.devices[3].bytes_total = 1
    world.wait(2)
    assert world.upload(1)
    for member in world.members.values():
        member.start()
    world.wait(2)
    world.compare_all()
    world.wait(2)
    assert world.status.zones()["may_fail"]["data_reads"] == 1
    space_count.check_what_may_fail(world)


def test_uploads_continue_while_a_machine_of_a_well_filled_cluster_is_down_for_long():
    world = filled(75)
    lose_for_long(world, "node-2")
    assert not is_marked_out(world, "node-2")
    assert codes.REBUILD_WAITS_FOR_SPACE.code in world.status.verdict().codes
    assert world.uploadable(20) == 20


def test_machine_is_rebuilt_although_disks_of_others_are_down():
    world = filled(20, None, [[100, 100]] * 5)
    world.offline |= {3, 5}
    lose_for_long(world, "node-1")
    assert is_marked_out(world, "node-1")


@pytest.mark.parametrize(
    ("profile", "hosts", "is_rebuilt"), [(CODED, UNEQUAL, True), (None, UNEQUAL, False), (None, [[200, 300]] * 5, True)]
)
def test_returning_machine_receives_only_the_fragments_of_missed_uploads(profile, hosts, is_rebuilt):
    world = filled(30, profile, hosts)
    own = world.inside("node-2")
    held = sum(len(world.devices[number].held_by_id) for number in own) / len(world.live)
    lose_for_long(world, "node-2")
    assert is_marked_out(world, "node-2") == is_rebuilt
    missed, before = len(world.upload(world.groups)), world.received()
    restore_health(world, print)
    received = world.received() - before
    assert 0 < sum(received[number] for number in own) <= 1.2 * held * missed


@pytest.mark.parametrize("profile", [CODED, None])
def test_machines_of_a_full_cluster_may_stop_unless_an_object_needs_them(profile):
    world = filled(100, profile)
    held, _ = space_count.holdings(world)
    assert not any(space_count.needs_hosts(world, held, [name]) for name in MACHINES)
    assert [space_count.stop_obstacles(world, name) for name in MACHINES] == [[], [], []]


def test_only_the_machine_of_a_failed_disk_may_stop():
    world = filled(50)
    world.offline.add(world.inside("node-2")[0])
    world.settle()
    assert [not space_count.stop_obstacles(world, name) for name in MACHINES] == [False, True, False]


@pytest.mark.parametrize(("data", "parity", "hosts", "level"), [(5, 4, 1, "reduced"), (4, 2, 0, "critical")])
def test_failed_disk_is_critical_only_if_no_machine_may_fail_beside_it(data, parity, hosts, level):
    world = filled(20, erasure_coded_profile(0, STANDARD, data, parity))
    world.offline.add(world.inside("node-2")[0])
    world.settle()
    shown = world.status.redundancy()
    assert (shown["data_hosts_may_fail"], shown["level"]) == (hosts, level)
    space_count.check_what_may_fail(world)


def test_failed_disk_of_a_running_machine_is_not_said_to_wait_for_an_automatic_rebuild():
    world = filled(85)
    world.offline.add(max(world.inside("node-2"), key=lambda number: world.devices[number].size))
    world.settle()
    (waits,) = (one for one in world.status.verdict().problems if one.code == codes.REBUILD_WAITS_FOR_SPACE.code)
    assert "can only be rebuilt on a new disk, because otherwise device" in waits.message


def test_weak_upload_stays_in_the_status_while_no_repair_gets_to_it():
    world = SpaceWorld(0, SERVER, [[40, 300, 300, 300]])
    world.upload(50)
    world.work(1, ["repair_queue"])
    world.wait(120)
    assert world.status.redundancy()["devices_may_fail"] == 1
    space_count.check_what_may_fail(world)


def test_no_failure_is_said_to_be_survived_while_objects_may_be_only_on_absent_machines():
    world = filled(20, erasure_coded_profile(0, STANDARD, 2, 1), [[200]] * 6)
    for name in ("node-1", "node-2"):
        world.members[name].up = False
    world.wait(11)
    world.command(SetDeviceState("", (*world.inside("node-1"), *world.inside("node-2")), OUT, silent=True))
    world.settle()
    assert codes.OBJECTS_UNCONFIRMED.code in world.status.verdict().codes
    space_count.check_what_may_fail(world)


@pytest.mark.parametrize("kind", [0, 1], ids=["repair", "rebalance"])
def test_work_whose_attempts_fail_for_space_does_not_seem_to_proceed(kind):
    world = filled(50)
    healing = world.members["node-1"].healing
    counters = (healing._repair, healing._rebalancer.counters)[kind]
    healing.work()
    (healing._repair_throttle, healing._rebalance_throttle)[kind].spend(100 * FRAGMENT_BYTES)
    world.tick(1)
    assert healing.work()[kind].bytes_per_s > 0
    counters.errors += 1
    assert [healing.work()[kind].bytes_per_s for _ in range(2)] == [0, 0]
    counters.done += 1
    assert healing.work()[kind].bytes_per_s > 0


def test_verification_has_a_rate_long_after_an_error():
    world = filled(50)
    healing = world.members["node-1"].healing
    healing._rebalancer.counters.errors += 1
    for _ in range(4):
        healing.work()
        healing._rebalance_throttle.spend(100 * FRAGMENT_BYTES)
        world.tick(10)
    assert healing.work()[1].bytes_per_s > 0


def test_groups_are_compared_without_a_disk_that_its_host_no_longer_reports():
    """`zapfs node replace-disk` waits for that, after the new disk has taken the path of the old one."""
    world = filled(50)
    old = world.inside("node-1")[0]
    world.dead.add(old)
    world.unlisted.add(old)
    cluster = world.members["node-1"].healing._cluster
    object.__setattr__(cluster, "own", lambda own=cluster.own: own() - world.unlisted)
    world.wait(60)
    world.settle()
    assert down_devices(world.truth, world.health()) == {old}
    for profile in world.truth.profiles_in_use():
        assert compared_counts(world.truth, world.health(), profile) is not None
    assert not risk_of_loss(world.truth, world.health(), [world.truth.devices[old]])
