"""Rebuilds and moves in disk order: their counts on simulated hard disks, their order, and their failures."""

from collections import Counter
from contextlib import ExitStack
from dataclasses import replace

import pytest

from app.core import limits
from app.core.placement.cluster_map import (
    DRAINING,
    OUT,
    REBALANCE,
    HealingProgress,
    NodeReport,
    fragment_id,
    replicated_profile,
)
from tests.model.healing import problems
from tests.scale.healing import Server, Shape, missed_counts, without_clients
from tests.support.storage.healing import CODED, SETTLED_S, calm_world, heal, holds, homes, lose


@pytest.fixture(autouse=True)
def small_stores_count_as_large(monkeypatch):
    monkeypatch.setattr(limits, "BULK_FRAGMENTS_MIN", 5)


def test_work_on_hard_disks_reads_each_disk_once_with_few_seeks(tmp_path):
    shape = Shape(blobs=500, fragment_kib=8, groups=8)
    with ExitStack() as stack:
        for name, result in without_clients(Server(tmp_path, shape, stack, waits=False)):
            assert missed_counts(name, result, shape) == [], (name, result)


def filled(profile=CODED, devices=8):
    """A world with 100 blobs, and a counter of the calls of its devices."""
    world, calls = calm_world(profile, devices), Counter()
    for _ in range(100):
        world.write()
    world.tick(SETTLED_S)
    world.hear()
    world.watch = lambda what, device, fragment: calls.update([what])
    return world, calls


def settle(world):
    for _ in range(5):
        world.tick(limits.HEAL_RETRY_SECONDS + 1)
        world.hear()
        heal(world, ("compare", "repair", "rebalance"))


def on_one_node(world):
    """Give all devices to one node, which then leads every group."""
    devices = {number: replace(device, node_id="node-1") for number, device in world.truth.devices.items()}
    world.state = replace(world.state, placement=replace(world.truth, devices=devices))
    world.hear()
    return world.members["node-1"]


@pytest.mark.parametrize("profile", [CODED, replicated_profile(0, "TWO", 2)], ids=["coded", "copies"])
@pytest.mark.parametrize("state", [OUT, DRAINING])
def test_epoch_completes_without_reading_any_fragment_by_id_order(profile, state):
    world, calls = filled(profile)
    world.set_state(state, max(world.devices, key=lambda number: len(world.devices[number].held_by_id)))
    settle(world)
    assert problems(world) == []
    assert calls["read_bulk"]
    assert calls["verify_bulk"]
    assert calls["whole"] == calls["verify"] == 0


def test_least_redundant_groups_are_rebuilt_first():
    world, _ = filled()
    node, order = on_one_node(world), []
    for blob_id, blob in world.live.items():
        lose(world, blob, *homes(world, blob)[: 2 if blob_id[0] >= 192 else 1])
    world.watch = lambda what, device, fragment: what == "put" and order.append(fragment[0] < 192)
    node.healing.repair_turn()
    assert len(order) > 100
    assert order == sorted(order)


def test_restarts_repeat_no_writes_and_resume_the_verification(monkeypatch):
    world, calls = filled(replicated_profile(0, "TWO", 2), devices=3)
    for name, value in (("BULK_PAGE_NAMES", 10), ("HEAL_PAGES_MAX", 4), ("PROGRESS_SAVE_SECONDS", 0)):
        monkeypatch.setattr(limits, name, value)
    world.set_state(OUT, 3)
    lost = sum(not holds(world, blob, place) for blob in world.live.values() for place in homes(world, blob))
    node = on_one_node(world)
    node.healing.repair_turn()
    assert 0 < calls["put"] < lost
    node.start()
    while not calls["verify_bulk"]:
        assert node.healing.repair_turn()
    for _ in range(20):
        node.start()
        node.healing.repair_turn()
    calls["verify_bulk"] = 0
    settle(world)
    assert problems(world) == []
    assert (calls["put"], calls["verify_bulk"], calls["verify"]) == (lost, 0, 0)


def test_rebuilt_fragment_that_is_damaged_is_replaced_before_the_epoch_completes():
    world, _ = filled()
    written, damaged = {}, []

    def damage_first_write(what, device, fragment):
        if what == "put":
            written.setdefault(device, fragment)
        elif what == "verify_bulk" and device in written and not damaged:
            damaged.append(device.rot(written[device]))

    world.watch = damage_first_write
    world.set_state(OUT, 3)
    settle(world)
    assert damaged
    assert problems(world) == []


def test_moved_fragment_that_arrives_damaged_keeps_its_source():
    world, _ = filled()
    source, sent = world.devices[3], []

    def damage_what_has_arrived(what, device, fragment):
        if what == "put":
            sent.append((device, fragment))
        for target, arrived in sent:
            if target.is_sound(arrived):
                target.rot(arrived)

    world.watch = damage_what_has_arrived
    before = set(source.held_by_id)
    world.set_state(DRAINING, 3)
    world.tick(SETTLED_S)
    world.hear()
    for _ in range(3):
        heal(world, ("rebalance",))
        world.tick(SETTLED_S)
    assert sent
    assert set(source.held_by_id) == before


def test_blob_with_a_damaged_source_is_left_to_the_sweep():
    world, _ = filled()
    for blob in world.live.values():
        lose(world, blob, homes(world, blob)[0])
    index, number = min(homes(world, blob)[1:], key=lambda place: place[1])
    world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    settle(world)
    assert all(0 in world.sound(each) for each in world.live.values())


def test_full_home_does_not_keep_fragments_from_other_devices():
    world, _ = filled()
    world.devices[3].held_by_id.clear()
    world.full.add(3)
    settle(world)
    assert all(len(world.sound(blob)) == 6 for blob in world.live.values())


def test_sweep_leaves_moves_to_a_node_for_as_long_as_it_reports_progress():
    world, calls = filled()
    world.set_state(DRAINING, 3)
    node = on_one_node(world)
    for done in [*range(30), *[30] * 15]:
        world.now_s += 10
        report = NodeReport("node-1", "file", 0, work=(HealingProgress(REBALANCE, done, 1_000),))
        node.health = {"node-1": replace(node.health["node-1"], report=report)}
        world.heal([node], ("compare", "repair"))
        assert done == 30 or not calls["put"]
    assert calls["put"]
