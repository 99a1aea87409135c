"""A blob that its writer reported is counted only while it is incomplete, however its check and the sweeps overlap."""

from itertools import count
from unittest.mock import patch

import pytest

from app.core import limits
from app.core.cluster.commands import PutHealSettings
from app.core.placement.cluster_map import DRAINING, REPAIR, HealSettings
from app.services.healing.redundancy import CRITICAL, LOST, REDUCED, find_blob
from app.services.healing.repair import FragmentRepairer
from app.services.healing.sweep import GroupSweeper
from tests.support.storage.healing import calm_world, heal, homes, lose

SOON_S = limits.HEAL_WRITE_IN_PROGRESS_SECONDS + 3 * limits.HEAL_RETRY_SECONDS


class Case:
    """A new blob of 4+2 that lacks `missing` fragments, reported to the leader of its group."""

    def __init__(self, missing):
        self.world = world = calm_world()
        world.write()
        (self.blob,) = world.live.values()
        places = homes(world, self.blob)
        self.leader, *self.other_homes = [world.node_of(number) for _, number in places]
        self.other_devices = world.devices.keys() - {number for _, number in places}
        heal(world)
        lose(world, self.blob, *places[len(places) - missing :])
        self.leader.suspects.blobs.append(self.blob.name.blob_id)

    def check_while_deleted(self, call):
        """The blob is deleted before that call of a device, if the check makes so many."""
        calls = count(1)
        self.world.watch = lambda *_: next(calls) == call and self.world.delete()
        self.leader.healing.repair_queue_turn()
        self.world.watch = lambda *_: None

    def check_while_silent(self, devices):
        self.world.dead |= set(devices)
        self.leader.healing.repair_queue_turn()
        self.world.dead.clear()

    def fragments(self):
        devices = self.leader.healing._sweeper._data.device
        (found,) = find_blob(devices, sorted(self.world.devices), self.blob.name.blob_id).blobs
        return found.distinct_fragments

    def set_up(self, hosts, is_up):
        for host in hosts:
            host.up = is_up
        self.world.hear()

    def pause(self, is_paused):
        self.world.command(PutHealSettings("", REPAIR, HealSettings(paused=is_paused)))
        self.world.hear()

    def weak_blobs_after(self, seconds):
        for _ in range(seconds // 5):
            self.world.tick(5)
            self.world.hear()
            self.world.heal([self.leader], ("repair_queue", "compare", "repair"))
        reports = self.leader.healing.ledger().values()
        return sum(getattr(report, level) for report in reports for level in (REDUCED, CRITICAL, LOST))


@pytest.mark.parametrize("missing", [0, 1, 2])
def test_blob_that_is_deleted_during_its_check_soon_leaves_the_counts(missing):
    """The check cannot conclude that the blob is gone, because other devices do not respond."""
    for call in count(1):
        case = Case(missing)
        case.world.dead |= case.other_devices
        case.check_while_deleted(call)
        case.world.dead.clear()
        if case.world.live:
            break
        assert case.weak_blobs_after(SOON_S) == 0, f"deleted before call {call}"
    assert call > 6


def test_blob_that_is_checked_and_deleted_during_a_comparison_soon_leaves_the_counts():
    """The end of the comparison replaces the retry that the check has scheduled."""
    for call in count(1):
        case = Case(missing=2)
        healing = case.leader.healing
        healing._sweeps.ledger.recount([healing._cluster.view().group_key_of(case.blob.name.blob_id)], 1)

        def check(*_, case=case, call=call):
            case.world.tick(1)
            case.check_while_deleted(call)

        case.world.watch = check
        healing.compare_turn()
        if case.world.live:
            break
        assert case.weak_blobs_after(SOON_S) == 0, f"deleted before call {call}"
    assert call > 6


def test_deleted_blob_leaves_the_counts_although_a_new_epoch_has_begun():
    case = Case(missing=0)
    case.world.write()  # an empty cluster is not swept
    other = case.world.live.popitem()
    case.world.dead |= case.other_devices
    case.check_while_deleted(7)
    case.world.dead.clear()
    case.world.live.update([other])
    case.world.set_state(DRAINING, min(case.other_devices))
    assert case.weak_blobs_after(5) == 1
    assert case.weak_blobs_after(SOON_S) == 0


def test_blob_is_checked_again_if_its_homes_were_down_only_during_the_check():
    case = Case(missing=2)
    healing, away = case.leader.healing, case.other_homes[-2:]
    check = healing._check

    def check_while_away(blob_id):
        case.set_up(away, False)
        check(blob_id)
        case.set_up(away, True)

    with patch.object(healing, "_check", check_while_away):
        healing.repair_queue_turn()
    case.world.delete()
    assert case.weak_blobs_after(SOON_S) == 0


def test_blob_that_is_deleted_during_a_pause_leaves_the_counts_although_devices_were_silent_at_its_end():
    case = Case(missing=2)
    case.pause(True)
    assert case.weak_blobs_after(SOON_S) == 1
    case.world.delete()
    case.pause(False)
    case.world.dead |= case.other_devices
    case.leader.healing.repair_queue_turn()
    case.world.dead.clear()
    assert case.weak_blobs_after(SOON_S) == 0


def test_blob_stays_counted_if_it_is_checked_again_while_its_holders_are_down():
    case = Case(missing=1)
    lose(case.world, case.blob, homes(case.world, case.blob)[0])
    with patch.object(FragmentRepairer, "restore_missing", return_value=[]):
        case.leader.healing.repair_queue_turn()
    case.set_up(case.other_homes[:-1], False)
    case.leader.suspects.blobs.append(case.blob.name.blob_id)
    assert case.weak_blobs_after(SOON_S) == 1


def test_blob_that_cannot_be_repaired_stays_counted_and_is_left_to_the_sweeps():
    case = Case(missing=2)
    with (
        patch.object(FragmentRepairer, "restore_missing", return_value=[]),
        patch.object(FragmentRepairer, "restore_small"),
        patch.object(GroupSweeper, "check_blob", autospec=True, side_effect=GroupSweeper.check_blob) as check,
    ):
        assert case.weak_blobs_after(2 * SOON_S) == 1
    assert check.call_count == 1


def test_blob_is_repaired_although_its_holders_were_silent_during_its_check():
    case = Case(missing=2)
    case.check_while_silent(number for _, number in homes(case.world, case.blob)[:4])
    assert case.weak_blobs_after(2 * SOON_S) == 0
    assert case.fragments() == 6


def test_blob_stays_counted_if_it_is_checked_again_while_its_holders_are_silent():
    case = Case(missing=2)
    with patch.object(FragmentRepairer, "restore_missing", return_value=[]):
        case.leader.healing.repair_queue_turn()
    case.leader.suspects.blobs.append(case.blob.name.blob_id)
    case.check_while_silent(number for _, number in homes(case.world, case.blob)[:4])
    assert case.weak_blobs_after(0) == 1


def test_report_from_a_pause_lasts_until_a_check_has_seen_the_blob():
    case = Case(missing=0)
    case.weak_blobs_after(SOON_S)
    case.pause(True)
    case.leader.suspects.blobs.append(case.blob.name.blob_id)
    assert case.weak_blobs_after(SOON_S) == 1
    case.pause(False)
    case.check_while_silent(case.world.devices)
    with patch.object(GroupSweeper, "check_blob", autospec=True, side_effect=GroupSweeper.check_blob) as check:
        assert case.weak_blobs_after(5) == 1
        assert case.weak_blobs_after(SOON_S) == 0
    assert check.call_count == 1


@pytest.mark.parametrize("is_deleted", [False, True])
def test_report_from_a_pause_is_left_to_the_sweeps_if_a_holder_is_down(is_deleted):
    case = Case(missing=0)
    case.weak_blobs_after(SOON_S)
    case.pause(True)
    case.leader.suspects.blobs.append(case.blob.name.blob_id)
    assert case.weak_blobs_after(SOON_S) == 1
    if is_deleted:
        case.world.delete()
    case.set_up(case.other_homes[-1:], False)
    case.pause(False)
    assert case.weak_blobs_after(2 * SOON_S) == (not is_deleted)
