"""A disk is not given up while it may be needed for chunks that were written during an outage of other disks."""

from unittest.mock import Mock

import pytest

from app.core.placement.cluster_map import NodeHealth, erasure_coded_profile
from app.operations.storage.degraded_writes import DegradedWrites
from app.services.cluster.last_copies import risk_of_loss
from tests.support.memory_cluster import placement_of

PLACEMENT = placement_of(erasure_coded_profile(1, "STANDARD", 2, 2), 4)
ALL = frozenset(PLACEMENT.devices)


def needed_disks(directory):
    health = {"server": NodeHealth("server", True, 0, degraded_writes=DegradedWrites(directory, float).holders)}
    return {n for n, device in PLACEMENT.devices.items() if risk_of_loss(PLACEMENT, health, [device], ALL - {n})}


@pytest.mark.parametrize(("up", "needed"), [({1, 2, 3}, set()), ({1, 2}, {1, 2}), ({1}, set())])
def test_disks_that_accepted_writes_below_the_quorum_are_needed_until_the_repair(tmp_path, up, needed):
    clock = Mock()
    record = DegradedWrites(tmp_path, clock)
    steps = (0, up, False, needed), (1, ALL, True, needed), (999, ALL, False, needed), (999, ALL, True, set())
    for clock.return_value, working, is_healed, expected in steps:
        record.observe(PLACEMENT, working.__contains__, Mock(return_value=is_healed))
        record.save()
        assert needed_disks(tmp_path) == expected


def test_every_disk_is_needed_if_the_record_is_damaged(tmp_path):
    (tmp_path / "degraded-writes.json").write_text("[[1,")
    assert needed_disks(tmp_path) == ALL
