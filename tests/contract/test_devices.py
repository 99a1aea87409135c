"""The rules of the DeviceStore port, held by every implementation: in memory, on a directory, over HTTP."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gevent
import pytest

from app.adapters.storage.remote_device import RemoteDevice
from app.api.internal import blobs
from app.core.errors import Conflict, Corrupt, Missing, Unavailable
from app.core.limits import (
    BLOCK_BYTES,
    FRAGMENT_BYTES_MAX,
    SMALL_BATCH_BYTES_MAX,
    SMALL_FRAGMENTS_MAX,
    SMALL_RANGE_BYTES_MAX,
)
from app.core.placement.cluster_map import fragment_id, group_range
from app.ports.storage import BlobName, DiskPosition, FragmentDigest, fragment_checksum
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import device_at, flip, name_of, payload_of, segment_files
from tests.support.storage.file_host import guarded_at, hosting
from tests.support.storage.memory_cluster import FaultyDevice, placed_name

LENGTHS = [1, 4095, 4097, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 5 * BLOCK_BYTES + 77, FRAGMENT_BYTES_MAX]


@pytest.fixture(params=["memory", "directory", "http"])
def device(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    if request.param == "memory":
        yield FaultyDevice(1)
    elif request.param == "directory":
        guarded = guarded_at(tmp_path / "device")
        yield guarded
        guarded.close()
    else:
        offload = ThreadPool(2)
        with hosting(tmp_path / "device") as env:
            peer = env.peer()
            yield RemoteDevice(next(iter(env.devices)), peer, offload)
            peer.close()
            assert env.bugs == []
        offload.close()


def put(device: Any, number: int, length: int = 100) -> bytes:
    data = payload_of(number, length)
    device.put(name_of(number), memoryview(data))
    return data


def id_of(number: int) -> bytes:
    return name_of(number).blob_id


@pytest.mark.parametrize("length", LENGTHS)
def test_stored_blob_is_read_in_full(device: Any, length: int) -> None:
    data = put(device, 1, length)
    assert bytes(device.read_fragment(id_of(1))) == data
    with device.open(id_of(1), length) as reader:
        assert bytes(reader.read(0, length)) == data
    with device.open(id_of(1)) as reader:
        assert reader.length == length


@pytest.mark.parametrize(("offset", "length"), [(0, 1), (BLOCK_BYTES - 1, 2), (3, 200_000), (299_999, 1), (5, 0)])
def test_any_range_is_read(device: Any, offset: int, length: int) -> None:
    data = put(device, 1, 300_000)
    with device.open(id_of(1), 300_000) as reader:
        assert bytes(reader.read(offset, length)) == data[offset : offset + length]


def test_a_range_beyond_the_end_is_the_callers_mistake(device: Any) -> None:
    put(device, 1)
    with device.open(id_of(1)) as reader, pytest.raises(ValueError, match="is not within"):
        reader.read(50, 51)


@pytest.mark.parametrize("length", [0, FRAGMENT_BYTES_MAX + 1])
def test_a_fragment_of_no_or_too_many_bytes_is_the_callers_mistake(device: Any, length: int) -> None:
    with pytest.raises(ValueError, match="bytes, not"):
        device.put(name_of(1), memoryview(bytes(length)))


def test_reused_id_is_rejected_and_original_blob_is_kept(device: Any) -> None:
    data = put(device, 1)
    with pytest.raises(Conflict):
        device.put(name_of(1), memoryview(b"another"))
    assert bytes(device.read_fragment(id_of(1))) == data


def test_unknown_blob_is_missing(device: Any) -> None:
    with pytest.raises(Missing):
        device.read_fragment(id_of(1))
    with pytest.raises(Missing):
        device.verify(id_of(1))
    with pytest.raises(Missing), device.open(id_of(1), 100) as reader:
        reader.read(0, 1)


def test_unexpected_length_is_corrupt(device: Any) -> None:
    put(device, 1)
    with pytest.raises(Corrupt), device.open(id_of(1), 99) as reader:
        reader.read(0, 1)


def test_verify_returns_blob_length(device: Any) -> None:
    put(device, 1, 70_000)
    assert device.verify(id_of(1)) == 70_000


def test_deleted_fragments_are_gone_and_deleting_again_is_fine(device: Any) -> None:
    for number in (1, 2):
        put(device, number)
    assert device.delete_many([id_of(1), id_of(3)]) == [True, True]
    assert device.delete_many([id_of(1)]) == [True]
    assert device.has_many([id_of(1), id_of(2), id_of(3)]) == [False, True, False]
    with pytest.raises(Missing):
        device.read_fragment(id_of(1))


def test_nothing_is_asked_about_nothing(device: Any) -> None:
    assert device.has_many([]) == []
    assert device.delete_many([]) == []


def test_pages_are_in_order_and_within_their_range(device: Any) -> None:
    for number in (5, 1, 300, 70_000, 2):
        put(device, number)
    first, end = (0).to_bytes(14, "big"), (1).to_bytes(14, "big")
    assert [name.blob_id for name in device.list_fragments(first, end, b"", 10)] == [id_of(n) for n in (1, 2, 5, 300)]
    assert device.list_fragments(first, end, id_of(2), 1) == [name_of(5)]
    assert device.list_fragments(first, end, id_of(300), 10) == []
    assert device.list_fragments(end, None, b"", 10) == [name_of(70_000)]
    assert [name.blob_id for name in device.list_fragments(b"", None, b"", 2)] == [id_of(1), id_of(2)]


def test_many_at_once_keep_to_themselves(device: Any) -> None:
    greenlets = [gevent.spawn(put, device, number, 1000 * number) for number in range(1, 30)]
    gevent.joinall(greenlets, raise_error=True)
    reading = [gevent.spawn(device.read_fragment, id_of(number)) for number in range(1, 30)]
    gevent.joinall(reading, raise_error=True)
    assert [bytes(each.value) for each in reading] == [payload_of(number, 1000 * number) for number in range(1, 30)]


def test_stats_count_stored_blobs(device: Any) -> None:
    for number in (1, 2):
        put(device, number, 5000)
    stats = device.stats()
    assert (stats.blobs, stats.bytes_live) == (2, 10_000)
    assert stats.bytes_free > 0


def test_small_fragments_are_stored_read_and_verified_in_batches(device: Any) -> None:
    lengths = [1, 4096, BLOCK_BYTES + 1, SMALL_RANGE_BYTES_MAX]
    bodies = [payload_of(number, length) for number, length in enumerate(lengths)]
    put(device, 1, 4096)
    errors = device.put_many([(name_of(number), memoryview(data)) for number, data in enumerate(bodies)])
    assert [error and type(error) for error in errors] == [None, Conflict, None, None]
    put(device, 4, SMALL_RANGE_BYTES_MAX + 1)
    ids = [id_of(number) for number in range(6)]
    assert device.read_small(ids, SMALL_BATCH_BYTES_MAX) == [*bodies, None, None]
    assert device.read_small(ids[::-1], 4096) == [None, None, None, None, bodies[1], None]
    assert device.verify_small(ids) == [*lengths, 0, 0]
    assert device.delete_many([ids[1]]) == [True]
    assert device.verify_small(ids[:2]) == [1, 0]
    assert [name_of(3)] == [name for name in device.list_fragments(b"", None, b"", 9) if name.blob_id == ids[3]]


@pytest.mark.parametrize("lengths", [[1, 4097, SMALL_RANGE_BYTES_MAX + 1], [FRAGMENT_BYTES_MAX]])
def test_bulk_calls_take_fragments_of_any_size(device: Any, lengths: list[int]) -> None:
    fragments = [(name_of(number), memoryview(payload_of(number, length))) for number, length in enumerate(lengths)]
    assert device.put_bulk(fragments) == [None] * len(lengths)
    assert isinstance(device.put_bulk([(name_of(0), memoryview(b"x"))])[0], Conflict)
    ids = [*(name.blob_id for name, _ in fragments[::2]), id_of(99)]
    assert [data and bytes(data) for data in device.read_bulk(ids)] == [*(bytes(d) for _, d in fragments[::2]), None]
    assert device.verify_bulk(ids) == [*lengths[::2], 0]
    assert device.delete_bulk(ids) == [True] * len(ids)
    assert not any(device.has_many(ids))


def test_disk_order_is_listed_from_the_position_of_any_fragment(device: Any) -> None:
    for number in (5, 1, 9, 3):
        put(device, number, number)
    first = device.list_in_disk_order(DiskPosition(), 2)
    assert first.fragments == [(name_of(5), 5), (name_of(1), 1)]
    position, missing = device.positions([id_of(9), id_of(2)])
    assert missing is None
    for start in (position, first.next):
        assert device.list_in_disk_order(start, 9) == ([(name_of(9), 9), (name_of(3), 3)], None)


def test_digests_are_kept_by_group_profile_and_fragment_index(device: Any) -> None:
    blob_id = placed_name(7, 1).blob_id
    device.put(BlobName(fragment_id(blob_id, 2), bytes(32), bytes(16)), memoryview(b"x"))
    found = device.group_digests([group_range(group, 1024) for group in range(1024)])
    assert found.pop(int.from_bytes(blob_id[:2]) // 64) == {(7, 2): FragmentDigest(1, fragment_checksum(blob_id))}
    assert found == [{}] * 1023


@pytest.mark.parametrize("device", ["http"], indirect=True)
def test_host_of_release_0_3_has_no_digests_and_gets_ordinary_writes(device: Any, monkeypatch: Any) -> None:
    verbs = {"held", "delete", "names", "stats", "put", "read", "read-small", "verify-small"}
    monkeypatch.setattr(blobs, "_DEVICE_VERBS", verbs)
    assert device.group_digests([group_range(0, 4)]) == [None]
    with pytest.raises(Unavailable):
        device.list_in_disk_order(DiskPosition(), 1)
    for number, length in enumerate((10, SMALL_RANGE_BYTES_MAX + 1)):
        assert device.put_bulk([(name_of(number), memoryview(bytes(length)))]) == [None]
        assert device.verify(id_of(number)) == length


def test_the_largest_batch_is_accepted(device: Any) -> None:
    length = SMALL_BATCH_BYTES_MAX // SMALL_FRAGMENTS_MAX
    fragments = [(name_of(number), memoryview(payload_of(number, length))) for number in range(SMALL_FRAGMENTS_MAX)]
    device.put_many(fragments)
    found = device.read_small([name.blob_id for name, _ in fragments], SMALL_BATCH_BYTES_MAX)
    assert bytes(found[0]) == bytes(fragments[0][1])


@pytest.mark.parametrize("offset", [30, 4096 + 50], ids=["head", "payload"])
def test_damaged_record_is_left_out_of_a_batch(tmp_path: Path, offset: int) -> None:
    device = guarded_at(tmp_path)
    bodies = [put(device, number) for number in range(3)]
    flip(segment_files(device_at(tmp_path))[0], 4096 + 8192 + offset)
    ids = [id_of(number) for number in range(3)]
    assert device.read_small(ids, 1000) == [bodies[0], None, bodies[2]]
    assert device.verify_small(ids) == [100, 0, 100]
    device.close()
