"""Healing on devices in memory, one rule at a time; tests/model/healing.py is everything at once."""

from dataclasses import replace
from unittest.mock import Mock, patch

import pytest

from app.core import limits
from app.core.cluster.commands import PutHealSettings, RemoveDevices, SetDeviceState
from app.core.health.census_report import CensusReport
from app.core.placement.cluster_map import (
    DRAINING,
    OUT,
    REBALANCE,
    REPAIR,
    SCRUB,
    DeviceReport,
    HealSettings,
    NodeHealth,
    NodeReport,
    fragment_id,
    replicated_profile,
)
from app.ports.storage import ChunkStoreStats, DeviceHealth
from app.services.healing.doubts import CONFIRMATION_MS
from app.services.healing.redundancy import CRITICAL, FULL, LOST, REDUCED
from app.services.healing.repair import FragmentRepairer
from roles.storage.node_devices import NodeDevices
from tests.model.healing import problems
from tests.support.storage.healing import SETTLED_S, calm_world, heal, holds, homes, lose, written


def ledger(world):
    """(full, reduced, critical, lost) of all nodes together."""
    reports = [report for member in world.members.values() for report in member.healing.ledger().values()]
    return tuple(sum(getattr(report, word) for report in reports) for word in (FULL, REDUCED, CRITICAL, LOST))


def heal_twice(world, turns):
    """A loss counts when a second walk confirms it."""
    heal(world, turns)
    world.tick(CONFIRMATION_MS / 1000)
    heal(world, turns)


def report_behind(world, *numbers, is_up=True):
    """Every member hears of a gateway that reports these devices as having missed deletions."""
    world.hear()
    report = NodeReport("gateway", "metadata", 0, 0, census=CensusReport(basis="known", behind=numbers))
    for member in world.members.values():
        member.health = {**member.health, "gateway": NodeHealth("gateway", is_up, 0, report)}


def test_fragment_lost_at_home_is_rebuilt_identically():
    world = calm_world()
    blob = written(world)
    lost = homes(world, blob)[1:3]
    lose(world, blob, *lost)
    heal(world)
    for index, number in lost:
        assert world.devices[number].held_by_id[fragment_id(blob.name.blob_id, index)][1] == blob.fragments[index]
    assert ledger(world) == (1, 0, 0, 0)


def test_ledger_counts_degraded_blobs_before_repair():
    world = calm_world()
    for missing in range(4):
        blob = written(world)
        lose(world, blob, *homes(world, blob)[:missing])
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    world.hear()
    heal_twice(world, ("compare",))
    assert ledger(world) == (1, 1, 1, 1)


def test_blob_that_is_being_deleted_is_neither_lost_nor_swept():
    world = calm_world()
    blob = written(world)
    world.live.clear()
    lose(world, blob, *homes(world, blob)[1:])
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    world.hear()
    heal(world, ("compare",))
    assert (ledger(world), unswept(world) > 0) == ((0, 0, 0, 0), True)
    lose(world, blob, homes(world, blob)[0])
    heal_twice(world, ("compare",))
    assert (ledger(world), unswept(world)) == ((0, 0, 0, 0), 0)


@pytest.mark.parametrize(("is_deleted", "is_gateway_up"), [(True, True), (True, False), (False, True)])
def test_fragments_on_a_device_that_missed_deletions_are_judged_when_it_has_caught_up(is_deleted, is_gateway_up):
    world = calm_world()
    blob = written(world)
    world.live.clear()
    left = homes(world, blob)[0]
    lose(world, blob, *homes(world, blob)[1:])
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    report_behind(world, left[1], is_up=is_gateway_up)
    heal_twice(world, ("compare", "repair"))
    assert (ledger(world), unswept(world) > 0) == ((0, 0, 0, 0), True)
    lose(world, blob, *([left] if is_deleted else []))
    report_behind(world)
    heal_twice(world, ("compare",))
    assert (ledger(world), unswept(world)) == ((0, 0, 0, 0 if is_deleted else 1), 0)


def test_blob_with_too_few_fragments_is_not_lost_while_node_is_down():
    world = calm_world()
    blob = written(world)
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    lose(world, blob, *homes(world, blob)[:3])
    world.node_of(homes(world, blob)[5][1]).up = False
    world.hear()
    heal(world)
    assert ledger(world) == (0, 0, 1, 0)


@pytest.mark.parametrize("turns", [("compare",), ("compare", "repair")])
def test_leftover_fragments_are_kept_but_only_needed_blobs_count_as_lost(turns):
    world = calm_world()
    *deleted, needed = sorted((written(world) for _ in range(40)), key=lambda blob: blob.name.blob_id)
    for blob in (*deleted, needed):
        lose(world, blob, *homes(world, blob)[1:])
    for member in world.members.values():
        member.start(lambda name: name != needed.name)
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    world.hear()
    heal_twice(world, turns)
    assert ledger(world) == (0, 0, 0, 1)
    assert all(holds(world, blob, homes(world, blob)[0]) for blob in deleted)


@pytest.mark.parametrize("is_written", [True, False])
def test_a_write_during_the_listing_of_a_moving_group_does_not_exhaust_the_margin(monkeypatch, is_written):
    world = calm_world()
    world.write()
    (blob,) = world.live.values()
    *late, (_, leaving) = homes(world, blob)[:3]
    for _, number in late:
        monkeypatch.setattr(world.devices[number], "list_fragments", lambda *_: [])
    lose(world, blob, *([] if is_written else late))
    world.command(SetDeviceState("", (leaving,), DRAINING))
    world.hear()
    heal(world, ("compare",))
    margins = {one.hosts_survived for member in world.members.values() for one in member.healing.ledger().values()}
    assert margins - {None} == {2 if is_written else 0}


@pytest.mark.parametrize("is_counted_first", [False, True])
def test_remains_of_a_failed_upload_are_deleted_but_the_last_copy_of_another_blob_is_repaired(is_counted_first):
    world = calm_world(replicated_profile(0, "COPIES", 3), devices=3)
    failed, needed = written(world), written(world)
    del world.live[failed.name.blob_id]
    for blob in (failed, needed):
        lose(world, blob, *homes(world, blob)[1:])
    if is_counted_first:
        heal(world, ("compare",))
        assert ledger(world) == (0, 0, 2, 0)
    for member in world.members.values():
        member.suspects.blobs.append(failed.name.blob_id)
        member.suspects.discarded.append(failed.name.blob_id)
        member.healing.repair_queue_turn()
    heal(world, ("compare",))
    assert ledger(world) == (0, 0, 1, 0)
    assert [holds(world, failed, place) for place in homes(world, failed)] == [True, False, False]
    heal(world)
    assert ledger(world) == (1, 0, 0, 0)
    assert not any(holds(world, failed, place) for place in homes(world, failed))


def test_fragments_of_abandoned_write_are_not_counted_as_lost():
    world = calm_world()
    blob = written(world)
    lose(world, blob, *homes(world, blob)[:3])
    heal(world)
    assert ledger(world) == (0, 0, 0, 0)


def test_incomplete_write_is_counted_immediately_and_repaired_when_device_returns():
    world = calm_world()
    world.write()
    blob = next(iter(world.live.values()))
    place = homes(world, blob)[0]
    lose(world, blob, place)
    away = world.node_of(place[1])
    away.up = False
    world.hear()
    other = next(member for member in world.members.values() if member is not away)
    other.suspects.blobs.append(blob.name.blob_id)
    world.heal([other], ("repair_queue",))
    assert ledger(world) == (0, 1, 0, 0)
    away.up = True
    world.hear()
    world.heal([other], ("repair_queue",))
    assert holds(world, blob, place)
    assert ledger(world) == (0, 0, 0, 0)


def test_incomplete_write_leaves_the_counts_when_a_sweep_finds_it_complete():
    world = calm_world()
    world.write()
    blob = next(iter(world.live.values()))
    (_, first), *_, place = homes(world, blob)
    leader, other = world.node_of(first), world.node_of(homes(world, blob)[1][1])
    lose(world, blob, place)
    with patch.object(FragmentRepairer, "restore_missing", return_value=[]):
        leader.suspects.blobs.append(blob.name.blob_id)
        world.heal([leader], ("repair_queue",))
    assert ledger(world) == (0, 1, 0, 0)
    other.suspects.blobs.append(blob.name.blob_id)
    world.heal([other], ("repair_queue",))
    assert holds(world, blob, place)
    world.tick(limits.HEAL_RETRY_SECONDS + 1)
    world.hear()
    world.heal([leader], ("compare", "repair"))
    world.tick(SETTLED_S)
    world.hear()
    assert ledger(world) == (1, 0, 0, 0)


def test_a_blob_its_writer_may_still_be_at_is_not_judged():
    world = calm_world()
    world.write()
    blob = next(iter(world.live.values()))
    lose(world, blob, homes(world, blob)[0])
    heal(world)
    assert ledger(world) == (0, 0, 0, 0)
    assert not holds(world, blob, homes(world, blob)[0])
    world.tick(SETTLED_S)
    world.hear()
    heal(world)
    assert ledger(world) == (1, 0, 0, 0)


@pytest.mark.parametrize("age_s", [0, SETTLED_S])
def test_suspect_of_any_age_is_repaired_in_one_step_by_any_node(age_s):
    world = calm_world()
    world.write()
    world.tick(age_s)
    world.hear()
    blob = next(iter(world.live.values()))
    gone, damaged = homes(world, blob)[:2]
    lose(world, blob, gone)
    if age_s:  # what was just written is short rather than damaged
        world.devices[damaged[1]].rot(fragment_id(blob.name.blob_id, damaged[0]))
    member = world.members["node-8"]
    member.suspects.blobs.append(blob.name.blob_id)
    world.heal([member], ("repair_queue",))
    assert all(holds(world, blob, place) for place in homes(world, blob))


def test_a_suspect_just_written_while_a_home_was_down_is_not_read_again():
    world = calm_world()
    world.members["node-3"].up = False
    world.hear()
    for _ in range(8):
        world.write()
    asked = []
    world.watch = lambda what, device, fragment: asked.append(what)
    member = world.members["node-8"]
    member.suspects.blobs += [b for b, blob in world.live.items() if 3 in world.truth.homes(b)]
    assert member.suspects.blobs
    world.heal([member], ("repair_queue",))
    assert set(asked) <= {"page", "held"}


def test_unrepairable_blob_is_lost_and_does_not_block_epoch():
    world = calm_world()
    blob = written(world)
    world.live.clear()
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    lose(world, blob, *homes(world, blob)[:2])
    index, number = homes(world, blob)[5]
    world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    world.set_state(DRAINING, homes(world, blob)[2][1])
    settle(world, rounds=20)
    heal_twice(world, ("compare",))
    assert world.truth.previous is None
    assert ledger(world) == (0, 0, 0, 1) or ledger(world) == (0, 0, 1, 0)


def test_while_a_home_is_down_nothing_is_moved_and_its_blobs_count_as_reduced():
    world = calm_world()
    blob = written(world)
    world.node_of(homes(world, blob)[0][1]).up = False
    world.hear()
    heal(world, ("compare", "repair", "rebalance"))
    assert ledger(world) == (0, 1, 0, 0)
    assert sum(len(device.held_by_id) for device in world.devices.values()) == 6
    world.node_of(homes(world, blob)[0][1]).up = True
    world.hear()
    heal(world)
    assert ledger(world) == (1, 0, 0, 0)


def test_a_group_whose_leader_went_down_is_led_and_counted_by_the_next():
    world = calm_world()
    blob = written(world)
    heal(world)
    leader, following = homes(world, blob)[0][1], homes(world, blob)[1][1]
    world.node_of(leader).up = False
    world.hear()
    assert world.node_of(following).healing.ledger()
    heal(world)
    reports = [r for r in world.node_of(following).healing.ledger().values() if r.reduced]
    assert len(reports) == 1


def test_two_nodes_that_both_believe_they_lead_do_each_other_no_harm():
    world = calm_world()
    blob = written(world)
    lose(world, blob, *homes(world, blob)[2:4])
    first, second = (world.node_of(homes(world, blob)[place][1]) for place in (0, 1))
    second.cut_off = True  # and so it still believes that the first is down
    second.health = {node: each for node, each in second.health.items() if node != first.node_id}
    for turn in ("compare", "repair"):
        world.heal([first, second], (turn,))
    assert not problems_of_blob(world, blob)


def problems_of_blob(world, blob):
    return [place for place in homes(world, blob) if not holds(world, blob, place)]


def test_a_lost_device_that_is_out_has_its_fragments_made_again_on_another():
    world = calm_world()
    blobs = [written(world) for _ in range(8)]
    world.devices[3].held_by_id.clear()
    world.dead.add(3)
    world.set_state(OUT, 3)
    settle(world)
    assert all(not problems_of_blob(world, blob) for blob in blobs)
    assert world.truth.previous is None
    assert ledger(world) == (8, 0, 0, 0)


def settle(world, rounds=12):
    for _ in range(rounds):
        world.tick(limits.HEAL_RETRY_SECONDS + 1)
        world.hear()
        heal(world, ("compare", "repair", "rebalance"))


def test_a_drained_device_ends_up_empty_and_can_be_removed():
    world = calm_world()
    for _ in range(8):
        written(world)
    world.set_state(DRAINING, 3)
    settle(world)
    assert world.devices[3].held_by_id == {}
    assert not world.command(RemoveDevices("", (3,))).error


@pytest.mark.parametrize(("copies", "damaged"), [(1, 1), (2, 2), (2, 1)])
def test_a_drain_reports_irreparable_fragments_and_counts_each_once(copies, damaged):
    world = calm_world(replicated_profile(0, "COPIES", copies), devices=4)
    blob = written(world)
    world.tick(limits.HEAL_ABANDONED_WRITE_SECONDS)
    places = homes(world, blob)
    for index, number in places[:damaged]:
        world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    drained, is_lost = places[0][1], damaged == copies
    if is_lost:
        world.live.clear()  # the model requires that live blobs reach their homes
    healing = world.node_of(drained).healing
    world.set_state(DRAINING, drained)
    for _ in range(14):
        settle(world, 1)
        assert is_lost or not healing.conditions("node")
    assert healing.device_errors(drained) == 1
    assert [one.code for one in healing.conditions("node")] == ["move_blocked"] * is_lost
    assert healing.irreparable() == (blob.name.blob_id.hex(),) * is_lost
    assert len(world.devices[drained].held_by_id) == is_lost
    world.erase(blob)
    settle(world, 1)
    assert not healing.conditions("node")


def test_an_epoch_does_not_end_while_a_device_that_may_hold_something_is_down():
    world = calm_world()
    written(world)
    world.members["node-8"].up = False
    world.set_state(DRAINING, 3)
    settle(world)
    assert world.truth.previous is not None
    world.members["node-8"].up = True
    settle(world)
    assert world.truth.previous is None


@pytest.mark.parametrize("doubt", ["young", "unconfirmed"])
def test_a_stray_is_deleted_only_when_its_home_is_beyond_doubt(doubt):
    world = calm_world()
    blob = written(world)
    index, number = homes(world, blob)[0]
    away = next(n for n in world.devices if n not in {home for _, home in homes(world, blob)})
    world.devices[away].put(blob.named(index), memoryview(blob.fragments[index]))
    member = world.node_of(away)
    if doubt == "young":
        member.start()  # a process that just began does not know how old the epoch is
    else:
        world.heal([member], ("rebalance",))
        world.tick(limits.HEAL_SWEEP_SECONDS)
        member.reported_s -= 60
    world.heal([member], ("rebalance",))
    assert world.devices[away].held_by_id
    settle(world)
    assert not world.devices[away].held_by_id
    assert holds(world, blob, (index, number))


def test_scrub_replaces_a_damaged_fragment():
    world = calm_world()
    blob = written(world)
    index, number = homes(world, blob)[4]
    world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    heal(world, ("scrub",))
    assert holds(world, blob, (index, number))
    assert world.node_of(number).healing.device_errors(number) == 1


def test_a_damaged_fragment_stays_until_enough_others_can_be_read_and_is_replaced_then():
    world = calm_world()
    blob = written(world)
    damaged, others = homes(world, blob)[0], homes(world, blob)[1:4]
    world.devices[damaged[1]].rot(fragment_id(blob.name.blob_id, damaged[0]))
    for _, number in others:
        world.node_of(number).up = False
    world.hear()
    heal(world, ("scrub",))
    assert fragment_id(blob.name.blob_id, damaged[0]) in world.devices[damaged[1]].held_by_id
    for _, number in others:
        world.node_of(number).up = True
    world.tick(limits.HEAL_RETRY_SECONDS + 1)
    world.hear()
    heal(world, ("scrub",))
    assert holds(world, blob, damaged)


@pytest.mark.parametrize("turn", ["scrub", "repair_queue"])
def test_unrepairable_damage_stays_reported_although_listings_are_complete(turn):
    world = calm_world()
    blob = written(world)
    world.live.clear()
    heal(world)
    found = dict(homes(world, blob)[:3])
    sound = {number: world.devices[number].held_by_id.copy() for number in found.values()}
    for index, number in found.items():
        world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    member = world.node_of(found[0])
    member.suspects.blobs.append(blob.name.blob_id)
    world.heal([member], (turn,))
    heal(world)
    assert ledger(world) == (1, 0, 0, 1)
    repaired = found[2]
    world.devices[repaired].held_by_id.update(sound[repaired])
    world.devices[repaired].rotten.clear()
    world.tick(limits.HEAL_RETRY_SECONDS + 1)
    world.hear()
    heal(world, ("repair_queue", "repair"))
    assert all(holds(world, blob, place) for place in homes(world, blob))
    assert ledger(world) == (1, 0, 0, 0)


def report_damage(world, blob, places):
    """Damage fragments, and let a node check the blob as if a reader had reported it; returns that node."""
    for index, number in places:
        world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    member = world.node_of(places[0][1])
    member.suspects.blobs.append(blob.name.blob_id)
    world.heal([member], ("repair_queue",))
    return member


def test_known_damage_is_reported_after_a_restart_until_the_blob_is_deleted():
    world = calm_world()
    blob = written(world)
    world.live.clear()
    heal(world)
    member = report_damage(world, blob, homes(world, blob)[:3])
    member.start()
    assert ledger(world)[3] == 1
    heal(world)
    assert ledger(world)[3] == 1
    lose(world, blob, *homes(world, blob))
    member.start()
    heal(world, ("repair_queue",))
    member.start()
    assert ledger(world)[3] == 0


def test_damage_is_reported_while_another_device_of_the_blob_is_down():
    world = calm_world()
    blob = written(world)
    world.live.clear()
    away = world.node_of(homes(world, blob)[5][1])
    away.up = False
    world.hear()
    heal(world)
    report_damage(world, blob, homes(world, blob)[:2])
    assert ledger(world)[3] == 1
    away.up = True
    world.tick(limits.HEAL_RETRY_SECONDS + 1)
    world.hear()
    heal(world, ("repair_queue", "repair"))
    assert all(holds(world, blob, place) for place in homes(world, blob))
    assert ledger(world)[3] == 0


def test_a_young_blob_that_damage_keeps_from_being_rebuilt_is_lost_and_not_an_abandoned_write():
    world = calm_world()
    world.write()
    blob = world.live.popitem()[1]
    world.tick(limits.HEAL_WRITE_IN_PROGRESS_SECONDS + 1)
    world.hear()
    places = homes(world, blob)
    for index, number in places[:2]:
        world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    lose(world, blob, places[2])
    heal(world)
    assert ledger(world)[3] == 1


@pytest.mark.parametrize("away", [3, 6])
def test_known_damage_is_not_forgotten_while_the_devices_that_have_it_are_down(away):
    world = calm_world()
    blob = written(world)
    world.live.clear()
    heal(world)
    places = homes(world, blob)
    member = next(each for each in world.members.values() if all(each is not world.node_of(n) for _, n in places))
    for index, number in places[:3]:
        world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    member.suspects.blobs.append(blob.name.blob_id)
    for is_up in (True, False, True):
        for _, number in places[:away]:
            world.node_of(number).up = is_up
        world.tick(limits.HEAL_RETRY_SECONDS + 1)
        world.hear()
        world.heal([member], ("repair_queue",))
        assert sum(report.lost for report in member.healing.ledger().values()) == 1, is_up


def test_a_device_with_more_damage_than_its_budget_counts_as_failing():
    world = calm_world(replicated_profile(0, "ONE", 1), devices=1)
    for _ in range(limits.HEAL_DEVICE_ERRORS_MAX + 1):
        world.write()
    for fragment in world.devices[1].held_by_id:
        world.devices[1].rot(fragment)
    heal(world, ("scrub",))
    assert world.members["node-1"].healing.is_failing(1)


@pytest.mark.parametrize(("fragments", "status"), [(1, "failing"), (0, "up")])
def test_a_drained_device_is_no_longer_reported_as_failing(fragments, status):
    world = calm_world()
    world.set_state(DRAINING, 1)
    stats = ChunkStoreStats(fragments, 0, 0, 0, 0)
    device = Mock(health=lambda: DeviceHealth("up"), stats=lambda: stats, backing=None, times_opened=1)
    node = NodeDevices(Mock(), "node-1", {world.truth.devices[1].device_id: device}, lambda: world.truth)
    node._healing = Mock(is_failing=lambda _: True, device_errors=lambda _: 100)
    assert [one.status for one in node.report("").devices] == [status]


def test_reads_of_unreachable_device_do_not_count_as_its_errors():
    world = calm_world(replicated_profile(0, "ONE", 1), devices=1)
    world.write()
    world.dead.add(1)
    heal(world, ("scrub",))
    healing = world.members["node-1"].healing
    assert healing.work()[2].errors > 0
    assert healing.device_errors(1) == 0


def test_a_full_home_leaves_the_fragment_to_another_device_until_it_has_room():
    world = calm_world()
    blob = written(world)
    index, number = homes(world, blob)[0]
    lose(world, blob, (index, number))
    world.full.add(number)
    heal(world)
    assert not holds(world, blob, (index, number))
    assert world.sound(blob) == set(range(6))
    world.full.clear()
    settle(world)
    assert not problems_of_blob(world, blob)
    assert sum(len(device.held_by_id) for device in world.devices.values()) == 6


def test_paused_work_does_not_run():
    world = calm_world()
    blob = written(world)
    lose(world, blob, homes(world, blob)[0])
    for kind in (REPAIR, REBALANCE, SCRUB):
        world.command(PutHealSettings("", kind, HealSettings(paused=True)))
    world.hear()
    heal(world, ("repair_queue", "compare", "repair", "rebalance", "scrub"))
    assert problems_of_blob(world, blob)
    assert ledger(world) == (0, 1, 0, 0)


@pytest.mark.parametrize("blobs", [0, 40])
def test_healthy_groups_cost_one_request_of_each_leader_to_each_device_and_then_only_to_homes(blobs):
    world = calm_world()
    for _ in range(blobs):
        written(world)
    asked = []
    world.watch = lambda what, device, fragment: asked.append(what)
    heal(world, ("compare",))
    pairs = {(homes[0], home) for groups in world.truth.current.maps.values() for homes in groups for home in homes}
    assert asked == ["digests"] * len({leader for leader, _ in pairs}) * len(world.devices)
    asked.clear()
    for member in world.members.values():
        member.healing._sweeps.ledger.recount(member.healing._sweeps.ledger.groups, 1)
    heal(world, ("compare",))
    assert asked == ["digests"] * len(pairs)
    heal(world, rounds=5)
    assert len(asked) == len(pairs)
    heal(world, ("rebalance",))
    assert asked[len(pairs) :] == ["digests"] * len(world.devices)
    assert ledger(world) == (blobs, 0, 0, 0)


@pytest.mark.parametrize("has_digests", [True, False])
def test_homes_with_equally_many_but_different_fragments_are_listed(has_digests):
    world = calm_world(replicated_profile(0, "TWO", 2), devices=2)
    world.devices[1].has_digests = has_digests
    blobs = [written(world) for _ in range(20)]
    same_group = [blob for blob in blobs if blob.name.blob_id[0] < 64]
    for index in (0, 1):
        lose(world, same_group[index], homes(world, same_group[index])[index])
    heal(world, ("compare",))
    assert ledger(world) == (18, 0, 2, 0)


def unswept(world):
    return sum(one.unswept for member in world.members.values() for one in member.healing.ledger().values())


@pytest.mark.parametrize("fragments", [0, 1])
def test_empty_cluster_is_fully_redundant_without_scan(fragments):
    world = calm_world()
    asked = []
    world.watch = lambda what, device, fragment: asked.append(what)
    for member in world.members.values():
        member.health = {
            node_id: replace(
                health, report=NodeReport(node_id, "file", 0, devices=empty_devices(world, node_id, fragments))
            )
            for node_id, health in member.health.items()
        }
    assert unswept(world) > 0
    for member in world.members.values():
        world.turn(member, "compare")
    assert (asked == [], unswept(world)) == (fragments == 0, 0)


def report_start(world, number, start_id):
    node_id = world.truth.devices[number].node_id
    report = NodeReport(
        node_id, "file", 0, devices=(DeviceReport(number, "up", 1 << 40, 1 << 40, 1, start_id=start_id),)
    )
    for member in world.members.values():
        member.health = {**member.health, node_id: replace(member.health[node_id], report=report)}


@pytest.mark.parametrize("first_start", [0, 7])
def test_groups_of_a_reopened_device_are_compared_again_by_other_hosts(first_start):
    world = calm_world()
    blob = written(world)
    place = homes(world, blob)[-1]
    heal(world)
    report_start(world, place[1], first_start)
    assert unswept(world) == 0
    for start_id in (8, 9):
        lose(world, blob, place)
        report_start(world, place[1], start_id)
        maps = [world.truth.current.maps[profile.width] for profile in world.truth.profiles.values()]
        assert unswept(world) == sum(place[1] in group for groups in maps for group in groups)
        heal(world)
        assert holds(world, blob, place)
        assert unswept(world) == 0


def empty_devices(world, node_id, fragments):
    numbers = [number for number, device in world.truth.devices.items() if device.node_id == node_id]
    return tuple(DeviceReport(number, "up", 1, 1, fragments if number == 1 else 0) for number in numbers)


def test_idle_state_reports_no_problem():
    world = calm_world()
    for _ in range(5):
        written(world)
    settle(world)
    assert problems(world) == []
