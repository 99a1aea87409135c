"""A download reads several chunks ahead while its client is faster than the disks, and only then."""

from contextlib import closing

import pytest

from app.core import limits
from app.core.errors import Corrupt
from app.core.limits import MIB
from app.core.machine_budget import MachineBudget
from app.runtime.buffers import MemoryBudget
from app.runtime.download_budget import PLACE_BYTES, DownloadBudget
from app.runtime.read_memory import READ_MEMORY
from app.services.context import ObjectRef
from app.services.placement import store
from app.services.s3.objects import ReadSelection
from app.services.storage import byte_streams, chunk_pieces, reader
from tests.support.in_process_server import BytesBody, noise
from tests.support.storage.spread_objects import PROFILES, blobs_asked, spread_server, upload, upload_parts
from tests.support.storage.upload_races import let_others_run
from tests.support.waiting import until

CHUNK = limits.CHUNK_BYTES_MAX
DATA = noise(6 * CHUNK)
MEMORY = 128 * MIB


class Downloads:
    """Of one object. Each piece takes `read_s` to read and `client_s` to send, on a clock of their own."""

    def __init__(self, zapfs, cluster, monkeypatch):
        self.zapfs, self.cluster = zapfs, cluster
        self.read_s, self.client_s, self._now_s = 0.05, 0.001, 0.0
        monkeypatch.setattr(byte_streams, "monotonic", self._tick)

    def _tick(self):
        self._now_s += self.read_s
        return self._now_s

    def begin(self, span=None):
        selection = ReadSelection(span=lambda _: span)
        return closing(self.zapfs.objects.get(self.zapfs.call(), ObjectRef("bucket", b"k"), selection).pieces)

    def receive(self, pieces, length=6 * CHUNK):
        """At least `length` bytes, unless there are fewer."""
        received = bytearray()
        while len(received) < length and (piece := next(pieces, None)) is not None:
            received += piece
            self._now_s += self.client_s - self.read_s
        let_others_run(20)
        return received

    def chunks_read(self):
        return len(blobs_asked(self.cluster, "read"))


@pytest.fixture
def downloads(request, tmp_path, monkeypatch):
    profile, is_encrypted = getattr(request, "param", ("copies", False))
    monkeypatch.setattr(reader, "DOWNLOADS", DownloadBudget(MEMORY, 10 * PLACE_BYTES))
    monkeypatch.setattr(READ_MEMORY, "budget", memory := MemoryBudget(MEMORY, 0))
    monkeypatch.setattr(chunk_pieces, "_PAUSE_SECONDS", 3600.0)
    with spread_server(tmp_path, profile, distance=lambda _: 1) as (zapfs, cluster):
        upload(zapfs, BytesBody(DATA), is_encrypted=is_encrypted)
        yield Downloads(zapfs, cluster, monkeypatch)
    until(lambda: memory.try_take(MEMORY))


@pytest.mark.parametrize(
    "downloads", [(name, each) for name in PROFILES for each in (False, True)], indirect=True, ids=str
)
def test_client_that_waits_for_the_disks_gets_four_chunks_ahead_and_nothing_is_read_twice(downloads):
    with downloads.begin() as stream:
        pieces = iter(stream)
        start = downloads.receive(pieces, 4 * MIB)
        assert downloads.chunks_read() == 5
        assert start + downloads.receive(pieces) == DATA
    calls = [call for device in downloads.cluster.devices.values() for call in device.calls]
    assert sum(length for kind, _, length in calls if kind == "read") < 1.01 * len(DATA)


@pytest.mark.parametrize("downloads", [("coded", False)], indirect=True, ids=str)
def test_all_fragments_of_a_chunk_ahead_are_read_at_once(downloads):
    with downloads.begin() as stream:
        downloads.receive(iter(stream), 4 * MIB)
        calls = [call for device in downloads.cluster.devices.values() for call in device.calls]
        assert sum(length for kind, _, length in calls if kind == "read") >= 4 * CHUNK + 4 * MIB


@pytest.mark.parametrize("downloads", [(name, False) for name in PROFILES], indirect=True, ids=str)
def test_first_piece_does_not_wait_for_the_rest_of_its_chunk(downloads):
    with downloads.begin():
        calls = [call for device in downloads.cluster.devices.values() for call in device.calls]
        assert sum(length for kind, _, length in calls if kind in ("read", "span")) == limits.SLICE_BYTES


def test_chunks_ahead_are_read_across_the_parts_of_an_object(downloads):
    parts = [noise(5 * MIB, seed) for seed in range(2, 9)]
    upload_parts(downloads.zapfs, *parts)
    with downloads.begin() as stream:
        pieces = iter(stream)
        start = downloads.receive(pieces, 4 * MIB)
        assert downloads.chunks_read() == 5
        assert start + downloads.receive(pieces) == b"".join(parts)


def test_copies_ahead_are_read_from_different_devices(downloads):
    cluster = downloads.cluster
    data = cluster.put(1)
    readers = [cluster.store.open(cluster.name(1).blob_id, len(data)) for _ in range(4)]
    for each in readers:
        each.read_ahead(0, len(data))
        assert each.read(0, len(data)) == data
    assert [sum(call[0] == "read" for call in cluster.devices[one].calls) for one in cluster.homes(1)] == [2, 1, 1]
    for each in readers:
        each.close()


def test_copy_on_the_same_machine_is_read_ahead_although_others_are_idle(tmp_path):
    near = []
    with spread_server(tmp_path, "copies", distance=lambda device: 0 if device in near else 1) as (_, cluster):
        data = cluster.put(1)
        near.append(cluster.homes(1)[1])
        readers = [cluster.store.open(cluster.name(1).blob_id, len(data)) for _ in range(3)]
        for each in readers:
            each.read_ahead(0, len(data))
            assert each.read(0, len(data)) == data
        assert [
            one for one in cluster.homes(1) if any(call[0] == "read" for call in cluster.devices[one].calls)
        ] == near
        for each in readers:
            each.close()


@pytest.mark.parametrize(
    "reason", ["slow client", "slower than the disks", "cached", "no memory", "small machine", "busy disks"]
)
def test_no_further_chunk_is_read(downloads, monkeypatch, reason):
    downloads.read_s, downloads.client_s = {
        "slow client": (5.0, 1.0),
        "slower than the disks": (0.05, 0.06),
        "cached": (0.005, 0.001),
    }.get(reason, (0.05, 0.001))
    if reason == "small machine":
        monkeypatch.setattr(store, "machine_budget", lambda: MachineBudget(1, 256 * MIB))
    for number in downloads.cluster.devices if reason == "busy disks" else ():
        downloads.cluster.store._history.requests.begin(number)
    taken = MEMORY // 2 if reason == "no memory" else 0
    READ_MEMORY.budget.take(taken)
    with downloads.begin() as stream:
        downloads.receive(iter(stream), 4 * MIB)
        count = downloads.chunks_read()
    READ_MEMORY.budget.give(taken)
    assert count == 1


@pytest.mark.parametrize(("earlier_s", "chunks"), [((0.04,), 1), ((0.001, 0.04), 5)])
def test_link_is_taken_to_be_as_fast_as_the_fastest_recent_client(downloads, earlier_s, chunks):
    """The buffers of the sockets take the first pieces at once, even on a slow link."""
    for downloads.client_s in earlier_s:
        with downloads.begin() as stream:
            downloads.receive(iter(stream))
    for device in downloads.cluster.devices.values():
        device.calls.clear()
    downloads.client_s = 0.001
    with downloads.begin() as stream:
        downloads.receive(iter(stream), 4 * MIB)
        assert downloads.chunks_read() == chunks


def test_range_reads_no_chunk_beyond_its_end(downloads):
    with downloads.begin((5, 2 * CHUNK)) as stream:
        assert downloads.receive(iter(stream)) == DATA[5 : 5 + 2 * CHUNK]
    assert downloads.chunks_read() == 3


def test_client_that_pauses_loses_its_readahead_for_good(downloads, monkeypatch):
    with downloads.begin() as stream:
        pieces = iter(stream)
        received = downloads.receive(pieces, 4 * MIB)
        assert not READ_MEMORY.budget.has_to_spare(MEMORY // 2)
        monkeypatch.setattr(chunk_pieces, "_PAUSE_SECONDS", 0.01)
        received += downloads.receive(pieces, 1)
        until(lambda: READ_MEMORY.budget.has_to_spare(MEMORY // 2))
        monkeypatch.setattr(chunk_pieces, "_PAUSE_SECONDS", 3600.0)
        received += downloads.receive(pieces, CHUNK)
        assert downloads.chunks_read() == 5
        assert received + downloads.receive(pieces) == DATA


def test_damaged_chunk_ahead_ends_the_download_after_the_bytes_before_it(downloads):
    blob = sorted(blobs_asked(downloads.cluster, "put"))[2]
    for device in downloads.cluster.devices.values():
        device.rotten = {name.blob_id for name in device.store.names() if name.blob_id.startswith(blob)}
    with downloads.begin() as stream:
        pieces = iter(stream)
        assert downloads.receive(pieces, 2 * CHUNK) == DATA[: 2 * CHUNK]
        with pytest.raises(Corrupt):
            next(pieces)
