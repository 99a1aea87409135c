"""Readers of chunks on a server's own disks keep their leases as long as they need them, and no longer."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from app.adapters.storage.segment_format import PAGE
from app.core import limits
from app.core.placement.cluster_map import erasure_coded_profile, fragment_id, replicated_profile
from tests.support.storage.chunk_stores import device_at, flip, segment_files
from tests.support.storage.file_host import guarded_at
from tests.support.storage.memory_cluster import MemoryCluster, placed

SIZE = limits.MIB


@pytest.fixture(
    params=[replicated_profile(1, "TWO", 2), erasure_coded_profile(2, "E21", 2, 1)], ids=["copies", "coded"]
)
def disks(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[MemoryCluster]:
    profile = request.param
    with placed(profile, profile.width, is_local=lambda _: True) as made:
        made.devices.update({number: guarded_at(tmp_path / str(number)) for number in made.devices})
        yield made
        for device in made.devices.values():
            device.close()


def test_damaged_fragment_can_be_deleted_while_the_download_that_found_it_continues(disks: MemoryCluster) -> None:
    data = disks.put(1, SIZE)
    blob_id, first = disks.name(1).blob_id, disks.devices[disks.homes(1)[0]]
    flip(segment_files(device_at(first.root))[0], 2 * PAGE + 5)
    with disks.store.open(blob_id, SIZE) as reader:
        assert reader.span(0, SIZE) is None
        assert disks.suspects.reports == [(blob_id, "corrupt")]
        assert first.delete_many([fragment_id(blob_id, 0)]) == [True]
        assert reader.read(0, SIZE) == data
