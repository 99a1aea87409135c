"""A damaged fragment that cannot be deleted yet, because a reader holds it or its device fails."""

from unittest.mock import Mock, patch

import pytest

from app.core import limits
from app.core.errors import Unavailable
from app.core.placement.cluster_map import fragment_id, replicated_profile
from tests.support.storage.healing import CODED, calm_world, heal, holds, homes, written


def not_full(world) -> tuple[int, int]:
    """The blobs that are reduced, and those that are critical."""
    reports = [report for member in world.members.values() for report in member.healing.ledger().values()]
    return sum(report.reduced for report in reports), sum(report.critical for report in reports)


@pytest.mark.parametrize("outcome", [[False], Unavailable("I/O error")], ids=["in use", "error"])
@pytest.mark.parametrize(
    ("profile", "counts"), [(replicated_profile(0, "TWO", 2), (0, 1)), (CODED, (1, 0))], ids=["copies", "coded"]
)
def test_damage_is_reported_until_the_fragment_is_replaced(profile, counts, outcome) -> None:
    world = calm_world(profile)
    blob = written(world)
    heal(world)
    index, number = place = homes(world, blob)[0]
    world.devices[number].rot(fragment_id(blob.name.blob_id, index))
    world.node_of(number).suspects.blobs.append(blob.name.blob_id)
    with patch.object(world.devices[number], "delete_many", Mock(side_effect=[outcome] * 100)):
        for _ in range(4):
            heal(world, ("repair_queue", "compare", "repair"))
            assert not_full(world) == counts
            world.tick(limits.HEAL_RETRY_SECONDS + 1)
            world.hear()
        world.node_of(number).start()
        assert not_full(world) == counts
    heal(world, ("repair_queue", "compare", "repair"))
    assert holds(world, blob, place)
    assert not_full(world) == (0, 0)
