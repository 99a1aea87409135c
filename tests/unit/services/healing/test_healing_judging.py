"""What healing is made of: lists merged, blobs judged, bytes paced."""

import pytest

from app.core import limits
from app.core.placement.cluster_map import blob_id_for, erasure_coded_profile, fragment_id
from app.ports.storage import BlobName
from app.runtime.tasks import Throttle
from app.services.healing.redundancy import (
    CRITICAL,
    FULL,
    LOST,
    REDUCED,
    FragmentLocations,
    find_blob,
    redundancy_level,
    walk_blobs,
)
from tests.model.healing_device import WorldDevice

CODED = erasure_coded_profile(0, "CODED", 4, 2)


def test_walk_groups_fragments_of_blob_across_pages(monkeypatch):
    monkeypatch.setattr(limits, "HEAL_PAGE_NAMES", 4)
    devices = {number: WorldDevice(number, lambda *_: None, lambda: 0.0) for number in (1, 2, 3)}
    blobs = [blob_id_for(1, number.to_bytes(16, "big")) for number in range(23)]
    for place, blob_id in enumerate(blobs):
        for index in range(3):
            if (place + index) % 5:
                name = BlobName(fragment_id(blob_id, index), b"c" * 32, b"r" * 16)
                devices[1 + (index + place // 7) % 3].put(name, memoryview(b"x"))
    found = [s for batch in walk_blobs(devices.__getitem__, (1, 2, 3), (b"\x00\x00", None)) for s in batch.blobs]
    assert [sighting.blob_id for sighting in found] == sorted(blobs)
    assert all(
        sighting.distinct_fragments == 3 - (place % 5 in (0, 3, 4))
        for place, sighting in zip((blobs.index(sighting.blob_id) for sighting in found), found, strict=True)
    )
    assert [s.blob_id for s in find_blob(devices.__getitem__, (1, 2, 3), blobs[5]).blobs] == [blobs[5]]


@pytest.mark.parametrize(
    ("seen", "answered", "expected"),
    [
        (6, False, FULL),
        (5, False, REDUCED),
        (4, False, CRITICAL),
        (3, False, CRITICAL),
        (3, True, LOST),
        (4, True, CRITICAL),
    ],
)
def test_blob_is_lost_only_when_no_device_can_have_more_fragments(seen, answered, expected):
    sighting = FragmentLocations(BlobName(bytes(16), bytes(32), bytes(16)))
    for index in range(seen):
        sighting.add_location(index, 10 + index)
    assert redundancy_level(CODED, tuple(range(10, 16)), sighting, all_responded=answered) == expected


def test_fragments_away_from_home_make_a_blob_readable_and_not_full():
    sighting = FragmentLocations(BlobName(bytes(16), bytes(32), bytes(16)))
    for index in range(6):
        sighting.add_location(index, 20 + index)
    assert redundancy_level(CODED, tuple(range(10, 16)), sighting, all_responded=True) == REDUCED
    assert redundancy_level(CODED, (), sighting, all_responded=True) == REDUCED


def test_where_devices_are_fewer_than_fragments_each_is_home_to_several():
    sighting = FragmentLocations(BlobName(bytes(16), bytes(32), bytes(16)))
    for index in range(6):
        sighting.add_location(index, 1 + index % 4)
    assert redundancy_level(CODED, (1, 2, 3, 4), sighting, all_responded=True) == FULL


def test_throttle_enforces_configured_byte_rate():
    now = [0.0]

    def pause(seconds):
        now[0] += seconds

    pace = Throttle(lambda: 1_000, lambda: now[0], pause)
    for _ in range(50):
        pace.spend(500)
    assert 23.5 <= now[0] <= 25.5
    assert pace.spent == 25_000
    assert 900 <= pace.rate <= 1_100


def test_a_pace_without_a_bound_never_waits():
    pace = Throttle(lambda: 0, lambda: 0.0, lambda _: pytest.fail("it waited"))
    pace.spend(1 << 40)
