"""Readers of chunks on a server's own disks keep their leases as long as they need them, and no longer."""

from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest
from gevent.event import Event

from app.adapters.storage.device import IsolatedReader
from app.adapters.storage.segment_format import PAGE
from app.core import limits
from app.core.placement.cluster_map import erasure_coded_profile, fragment_id, replicated_profile
from tests.support.storage.chunk_stores import bytes_of, device_at, flip, segment_files
from tests.support.storage.file_host import guarded_at
from tests.support.storage.memory_cluster import MemoryCluster, placed
from tests.support.waiting import until

SIZE = limits.MIB
CODED = erasure_coded_profile(2, "E21", 2, 1)


@pytest.fixture(params=[replicated_profile(1, "TWO", 2), CODED], ids=["copies", "coded"])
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


@pytest.mark.parametrize("disks", [CODED], ids=["coded"], indirect=True)
def test_span_keeps_its_lease_when_a_later_read_of_its_fragment_fails(disks: MemoryCluster) -> None:
    data, intact = disks.put(1, SIZE), 6 * limits.BLOCK_BYTES
    blob_id, first = disks.name(1).blob_id, disks.devices[disks.homes(1)[0]]
    flip(segment_files(device_at(first.root))[0], 2 * PAGE + intact + 5)
    with disks.store.open(blob_id, SIZE) as reader:
        span = reader.span(0, intact)
        assert reader.read(intact, 10) == data[intact : intact + 10]
        assert disks.suspects.reports == [(blob_id, "corrupt")]
        assert first.delete_many([fragment_id(blob_id, 0)]) == [False]
        assert bytes_of(span) == data[:intact]
    assert first.delete_many([fragment_id(blob_id, 0)]) == [True]


def test_download_that_is_killed_during_a_verification_leaves_no_lease(disks: MemoryCluster, monkeypatch) -> None:
    """A copy is verified by the killed greenlet. A fragment is verified by another, which ends after the close."""
    disks.put(1, SIZE)
    blob_id, first = disks.name(1).blob_id, disks.devices[disks.homes(1)[0]]
    begun, resumed, verifying = Event(), Event(), []

    def verify_slowly(reader: IsolatedReader, offset: int, length: int) -> None:
        verifying.append(reader)
        begun.set()
        try:
            resumed.wait()
        finally:
            verifying.remove(reader)

    monkeypatch.setattr(IsolatedReader, "span", verify_slowly)
    with disks.store.open(blob_id, SIZE) as reader:
        download = gevent.spawn(reader.span, 0, SIZE // 2)
        begun.wait()
        download.kill()
    resumed.set()
    until(lambda: not verifying)
    assert first.delete_many([fragment_id(blob_id, 0)]) == [True]
