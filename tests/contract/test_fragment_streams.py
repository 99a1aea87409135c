"""A fragment of another host, read in order: one response brings all that was announced."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from app.adapters.storage.file_host_client import FileHostClient
from app.adapters.storage.remote_device import RemoteDevice
from app.core import limits
from app.core.errors import Corrupt
from app.core.limits import BLOCK_BYTES, MIB
from app.core.placement.cluster_map import Profile, erasure_coded_profile, replicated_profile
from app.runtime import reused_memory
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import flip, name_of, payload_of
from tests.support.storage.file_host import InProcessFileHost, hosting
from tests.support.storage.memory_cluster import placed
from tests.support.waiting import until

LENGTH = 3 * MIB + 77
DATA = payload_of(1, LENGTH)
STEP = 8 * BLOCK_BYTES


class Far(NamedTuple):
    """A device of another host that has DATA."""

    env: InProcessFileHost
    root: Path
    peer: FileHostClient
    device: RemoteDevice

    def requests(self) -> int:
        return sum(record.what == "GET fragment" for record in self.env.reports)


@pytest.fixture
def far(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Far]:
    monkeypatch.setattr(reused_memory, "KEPT_SECONDS", 0.01)
    offload = ThreadPool(2)
    with hosting(tmp_path / "device") as env:
        peer = env.peer()
        device = RemoteDevice(next(iter(env.devices)), peer, offload)
        device.put(name_of(1), memoryview(DATA))
        yield Far(env, tmp_path / "device", peer, device)
        assert peer._streams == 0
        peer.close()
        assert env.bugs == []
    offload.close()


def pieces(start: int, end: int, step: int = STEP) -> list[tuple[int, int]]:
    return [(at, min(step, end - at)) for at in range(start, end, step)]


@pytest.mark.parametrize(
    ("start", "end", "step", "requests"),
    [
        (0, LENGTH, STEP, 1),
        (BLOCK_BYTES, 2 * MIB + 5, STEP, 1),
        (0, STEP, STEP, 1),
        (5, MIB, STEP, 2),  # pieces of blocks cannot be verified alone
        (0, MIB, STEP + 1, 2),
    ],
)
def test_announced_range_arrives_in_one_response(far: Far, start: int, end: int, step: int, requests: int) -> None:
    for turn in (1, 2):  # the second one on the same connection
        with far.device.open(name_of(1).blob_id, LENGTH) as reader:
            assert reader.span(start, end - start) is None
            read = [bytes(reader.read(at, length)) for at, length in pieces(start, end, step)]
        assert b"".join(read) == DATA[start:end]
        assert far.requests() == turn * requests
    assert len(far.peer._idle) == 1


def test_reader_that_seeks_or_stops_early_gets_correct_bytes(far: Far) -> None:
    with far.device.open(name_of(1).blob_id, LENGTH) as reader:
        reader.span(0, LENGTH)
        for at, length in ((0, STEP), (2 * STEP, STEP), (3 * STEP, 100), (3 * STEP, STEP), (7, 9), (0, 2 * STEP)):
            assert reader.read(at, length) == DATA[at : at + length]
    assert far.device.read_fragment(name_of(1).blob_id) == DATA


def test_slow_readers_leave_connections_to_others(far: Far, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BLOB_STREAMS_MAX", 2)
    readers = [far.device.open(name_of(1).blob_id, LENGTH) for _ in range(4)]
    for at, length in pieces(0, LENGTH):
        for reader in readers:
            if not at:
                reader.span(0, LENGTH)
            assert reader.read(at, length) == DATA[at : at + length]
    for reader in readers:
        reader.close()
    assert far.requests() == 2 + 2 * len(pieces(0, LENGTH))


class Damaging:
    """A connection's socket that changes a byte of the first receive after `intact` bytes."""

    def __init__(self, sock: Any, intact: int) -> None:
        self._sock, self._intact = sock, intact

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sock, name)

    def recv_into(self, view: memoryview) -> int:
        count = int(self._sock.recv_into(view))
        if 0 < self._intact <= count:
            view[self._intact - 1] ^= 1
        self._intact -= count
        return count


def test_of_bytes_damaged_on_their_way_only_those_before_are_handed_out(far: Far) -> None:
    connection = far.peer._idle[-1]
    connection._socket = Damaging(connection._socket, 2 * STEP)
    with far.device.open(name_of(1).blob_id, LENGTH) as reader:
        reader.span(0, LENGTH)
        assert [reader.read(at, STEP) for at in (0, STEP)] == [DATA[:STEP], DATA[STEP : 2 * STEP]]
        with pytest.raises(Corrupt, match="in transit"):
            reader.read(2 * STEP, STEP)
        assert reader.read(2 * STEP, STEP) == DATA[2 * STEP : 3 * STEP]  # on another connection


def test_of_a_fragment_damaged_on_its_device_only_bytes_before_the_damage_are_handed_out(far: Far) -> None:
    [segment] = (far.root / "segments").iterdir()
    flip(segment, segment.read_bytes().index(DATA[2 * STEP : 2 * STEP + 64]))
    with far.device.open(name_of(1).blob_id, LENGTH) as reader:
        reader.span(0, LENGTH)
        assert [reader.read(at, STEP) for at in (0, STEP)] == [DATA[:STEP], DATA[STEP : 2 * STEP]]
        with pytest.raises(Corrupt, match="damaged"):
            reader.read(2 * STEP, STEP)


def test_without_requests_no_memory_is_kept(far: Far) -> None:
    with far.device.open(name_of(1).blob_id, LENGTH) as reader:
        reader.span(0, LENGTH)
        reader.read(0, STEP)
        far.device.stats()
        assert far.peer._memory.buffers
    until(lambda: not far.peer._memory.buffers, 30)


@pytest.mark.parametrize(
    "profile", [replicated_profile(9, "S", 2), erasure_coded_profile(9, "S", 2, 1)], ids=["two copies", "2+1"]
)
def test_damaged_fragment_is_substituted_during_read_and_reported(
    profile: Profile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "READ_HEDGE_S", 60.0)  # after a slow read, the damaged copy would be avoided
    roots = [tmp_path / f"{number}" for number in range(profile.width)]
    offload = ThreadPool(2)
    with hosting(*roots) as host, placed(profile, profile.width) as env:
        peer = host.peer()
        env.devices.update(
            (number, RemoteDevice(device_id, peer, offload)) for number, device_id in enumerate(host.devices, 1)
        )
        env.put(1, data=DATA)
        [segment] = (roots[env.homes(1)[0] - 1] / "segments").iterdir()
        flip(segment, segment.read_bytes().index(DATA[2 * STEP : 2 * STEP + 64]))
        with env.store.open(env.name(1).blob_id, LENGTH) as reader:
            reader.span(0, LENGTH)
            assert b"".join(reader.read(at, length) for at, length in pieces(0, LENGTH)) == DATA
        assert env.suspects.reports == [(env.name(1).blob_id, "corrupt")]
        peer.close()
    offload.close()
