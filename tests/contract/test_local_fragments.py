"""Erasure-coded chunks on this node's own devices: sent from their files, and never sent unverified."""

from contextlib import ExitStack
from pathlib import Path

import pytest
from gevent.event import Event

from app.adapters.storage import blob_readers, large_reads
from app.adapters.storage.device import SegmentDevice
from app.core import limits
from app.core.limits import MIB
from app.core.placement.cluster_map import erasure_coded_profile, fragment_id
from tests.support.storage.chunk_stores import bytes_of, device_at, flip, opened, segment_files
from tests.support.storage.memory_cluster import placed
from tests.support.waiting import until

SIZE = 2 * MIB + 1


@pytest.fixture
def disks(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "READ_HEDGE_S", 60.0)  # a busy machine is not a slow disk
    monkeypatch.setattr(blob_readers, "CACHED_READ_BYTES_MAX", SIZE)
    with ExitStack() as held, placed(erasure_coded_profile(9, "S", 2, 2), 4, is_local=lambda number: True) as cluster:
        cluster.now_s = 1000.0
        for number in cluster.devices:
            store = held.enter_context(opened(device_at(tmp_path / str(number), clock=lambda: cluster.now_s)))
            cluster.devices[number] = SegmentDevice(f"{number:032x}", store)
        yield cluster


def send(disks, size=SIZE):
    """The bytes of chunk 1 as a response would send them, and the number of spans among them."""
    sent, spans = b"", 0
    with disks.store.open(disks.name(1).blob_id, size) as reader:
        while len(sent) < size and (span := reader.span(len(sent), size - len(sent))):
            sent, spans = sent + bytes_of(span), spans + 1
        return sent + reader.read(len(sent), size - len(sent)), spans


def segment_of_second_fragment(disks, tmp_path):
    return segment_files(device_at(tmp_path / str(disks.homes(1)[1])))[0]


def test_data_fragments_are_verified_once_and_sent_from_their_files(disks, monkeypatch):
    data, verified, verify = disks.put(1, SIZE), [], blob_readers._first_damaged
    monkeypatch.setattr(blob_readers, "_first_damaged", lambda *args: verified.append(args) or verify(*args))
    monkeypatch.setattr(blob_readers, "_is_evicted", lambda *_: False)
    assert send(disks) == send(disks) == (data, 2)
    assert len(verified) == 2


@pytest.mark.parametrize("size", [100_000, SIZE])
@pytest.mark.parametrize("cause", ["time", "eviction"])
def test_damage_on_the_medium_after_a_verification_is_rebuilt(disks, tmp_path, monkeypatch, size, cause):
    monkeypatch.setattr(blob_readers, "_change_time_ns", lambda fd: 1)  # a disk does not announce its damage
    data = disks.put(1, size)
    assert send(disks, size)[0] == data
    flip(segment_of_second_fragment(disks, tmp_path), 20_000)
    if cause == "time":
        disks.now_s += blob_readers._CACHED_S + 1
    else:
        monkeypatch.setattr(blob_readers, "_is_evicted", lambda *_: True)
    assert send(disks, size) == (data, 0)
    assert disks.suspects.reports == [(disks.name(1).blob_id, "corrupt")]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_cold_fragment_is_read_once_also_if_the_other_is_rebuilt(disks, tmp_path, monkeypatch, is_damaged):
    data, reads, read = disks.put(1, SIZE), [], large_reads.read_past_cache
    monkeypatch.setattr(blob_readers.SegmentReader, "_is_first_read", lambda *_: True)
    monkeypatch.setattr(large_reads, "read_past_cache", lambda fd, *rest: reads.append(fd) or read(fd, *rest))
    if is_damaged:
        flip(segment_of_second_fragment(disks, tmp_path), 20_000)
    assert send(disks) == (data, 0 if is_damaged else 2)
    first = tmp_path.resolve() / str(disks.homes(1)[0])
    assert sum(Path(f"/proc/self/fd/{fd}").resolve().is_relative_to(first) for fd in reads) == 1


def test_a_fragment_on_a_hanging_disk_is_rebuilt_and_its_lease_released(disks, monkeypatch):
    monkeypatch.setattr(limits, "READ_HEDGE_S", 0.01)
    data, recovered = disks.put(1, SIZE), Event()
    device = disks.devices[disks.homes(1)[1]]
    open_reader = device.open
    monkeypatch.setattr(device, "open", lambda *args: recovered.wait() and open_reader(*args))
    assert send(disks) == (data, 0)
    recovered.set()
    until(lambda: device.delete_many([fragment_id(disks.name(1).blob_id, 1)]) == [True])


@pytest.mark.parametrize("was_sent", [False, True])
def test_the_fragments_of_open_spans_cannot_be_deleted(disks, was_sent):
    disks.put(1, SIZE)
    if was_sent:
        send(disks)
    blob_id = disks.name(1).blob_id
    with disks.store.open(blob_id, SIZE) as reader:
        assert reader.span(0, SIZE).length == MIB + 1
        for index in (0, 1):
            assert disks.devices[disks.homes(1)[index]].delete_many([fragment_id(blob_id, index)]) == [False]
    assert disks.store.delete(blob_id)
