"""What a crash may leave on disk, byte class by byte class, and what a recovery makes of it."""

import os
import random
import shutil
from pathlib import Path

import pytest

from app.adapters.storage import segment_format
from app.adapters.storage.contents import seal_file
from app.adapters.storage.device_files import CREATING_SUFFIX, MERGING_SUFFIX, DeviceFiles
from app.adapters.storage.open_segment import OpenSegment
from app.adapters.storage.recovery import recover
from app.adapters.storage.segment_format import head_page
from app.adapters.storage.segments import read_head
from app.adapters.storage.store import SegmentStore
from app.core.checksums import block_checksums
from app.core.errors import Corrupt, Missing, StoreError, Unavailable
from app.core.limits import BLOCK_BYTES
from app.runtime import disk_space
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import (
    device_at,
    drop_contents,
    flip,
    name_of,
    opened,
    payload_of,
    read_all,
    records_end,
    recovered_blobs,
    segment_files,
)

pytestmark = pytest.mark.real_disk

PAGE = segment_format.PAGE
LENGTHS = [100, BLOCK_BYTES + 1, 5000, 3 * BLOCK_BYTES, 1]


def filled(device: DeviceFiles, numbers: range) -> dict[bytes, bytes]:
    """Put blobs one by one, each in a batch of its own, and end cleanly."""
    data = {}
    with opened(device) as store:
        for number in numbers:
            payload = payload_of(number, LENGTHS[number % len(LENGTHS)])
            store.put(name_of(number), memoryview(payload))
            data[name_of(number).blob_id] = payload
    return data


def unsealed(device: DeviceFiles) -> Path:
    """Take the end mark away from the only segment: its writer has died."""
    drop_contents(device)
    (path,) = segment_files(device)
    with path.open("r+b") as file:
        file.seek(segment_format.END_OFFSET)
        file.write(bytes(64))
    return path


def with_headers_only(device: DeviceFiles) -> DeviceFiles:
    """The same device without an index and tables of contents."""
    shutil.rmtree(device.index, ignore_errors=True)
    drop_contents(device)
    return device


def test_a_lost_index_is_rebuilt_as_it_was(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(12))
    with opened(device) as store:
        for number in (1, 5):
            assert store.delete(name_of(number).blob_id)
            del data[name_of(number).blob_id]
        stats, names = store.stats(), sorted(store.names(), key=lambda name: name.blob_id)
    shutil.rmtree(device.index)
    report, blobs = recovered_blobs(device)
    assert report.rebuilt
    assert not report.damage
    assert blobs == data
    with opened(device) as store:
        assert (store.stats().blobs, store.stats().bytes_live) == (stats.blobs, stats.bytes_live)
        assert sorted(store.names(), key=lambda name: name.blob_id) == names


def test_index_that_was_not_closed_needs_a_recovery_but_no_rebuild(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(5))
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text()
    (tmp_path / "state").write_text(f"open {boot_id}")  # as a killed 0.4.0 leaves it
    with pytest.raises(Unavailable, match="recovery"):
        SegmentStore(device, ThreadPool(1))
    report, blobs = recovered_blobs(device)
    assert not report.rebuilt
    assert blobs == data


@pytest.mark.parametrize("harm", [b"", b"\xff" * 8192, b"\0" * 100_000])
def test_a_garbled_index_is_rebuilt(tmp_path: Path, harm: bytes) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(5))
    (device.index / "data.mdb").write_bytes(harm)
    report, blobs = recovered_blobs(device)
    assert report.rebuilt
    assert blobs == data


def test_a_cut_index_is_rebuilt(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(5))
    os.truncate(device.index / "data.mdb", 12_288)
    report, blobs = recovered_blobs(device)
    assert report.rebuilt
    assert blobs == data


def test_a_device_in_use_is_not_recovered(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    with opened(device), pytest.raises(Unavailable, match="another process"):
        recover(device)


def test_a_directory_of_another_make_is_refused(tmp_path: Path) -> None:
    recover(device_at(tmp_path))
    (tmp_path / "device.json").write_text('{"format": 99}')
    with pytest.raises(Corrupt, match="format 99"):
        recover(device_at(tmp_path))


@pytest.mark.parametrize("seed", range(12))
def test_a_segment_cut_anywhere_keeps_every_record_before_the_cut(tmp_path: Path, seed: int) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(8))
    path = unsealed(device)
    cut = random.Random(seed).randrange(PAGE, path.stat().st_size)
    whole = {name_of(number).blob_id for number in ends_before(cut)}
    os.truncate(path, cut)
    _, blobs = recovered_blobs(with_headers_only(device))
    assert blobs.keys() >= whole
    assert all(blobs[blob_id] == data[blob_id] for blob_id in blobs)
    assert recovered_blobs(with_headers_only(device))[1] == blobs


def ends_before(cut: int) -> list[int]:
    """The numbers of `filled` whose record is wholly before `cut`."""
    at, numbers = PAGE, []
    for number in range(8):
        at += segment_format.record_size(LENGTHS[number % len(LENGTHS)])
        if at <= cut:
            numbers.append(number)
    return numbers


@pytest.mark.parametrize("junk", [b"\xff", b"\0", b"ZREC"])
@pytest.mark.parametrize("place", ["head", "table", "payload", "after"])
def test_a_torn_last_record_is_dropped_and_nothing_else(tmp_path: Path, place: str, junk: bytes) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(4))  # the last one is three blocks
    last = name_of(3).blob_id
    path = unsealed(device)
    start = path.stat().st_size - segment_format.record_size(3 * BLOCK_BYTES)
    offset = {"head": start, "table": start + 128, "payload": start + PAGE + 70_000, "after": path.stat().st_size}
    with path.open("r+b") as file:
        file.seek(offset[place])
        file.write((junk * 6000)[:6000] if place != "table" else b"\xaa\xbb\xcc")
    report, blobs = recovered_blobs(with_headers_only(device))
    if place != "after":
        del data[last]
    assert blobs == data
    assert not report.damage
    assert records_end(path) is not None
    if place != "after":
        with opened(device, recovering=True) as store, pytest.raises(Missing):
            store.open(last)


def test_a_damaged_head_in_the_middle_costs_one_blob_and_is_reported(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(8))
    (path,) = segment_files(device)
    start = PAGE + sum(segment_format.record_size(LENGTHS[number]) for number in range(3))
    flip(path, start + 30)
    report, blobs = recovered_blobs(with_headers_only(device))
    del data[name_of(3).blob_id]
    assert blobs == data
    assert [(damage.offset, damage.length) for damage in report.damage] == [
        (start, segment_format.record_size(3 * BLOCK_BYTES))
    ]


@pytest.mark.parametrize("seed", range(20))
def test_a_flipped_bit_is_detected_or_harmless_wherever_it_is(tmp_path: Path, seed: int) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(5))
    (path,) = segment_files(device)
    rng = random.Random(seed)
    for _ in range(3):
        flip(path, rng.randrange(path.stat().st_size), 1 << rng.randrange(8))
    for index_lost in (False, True):
        if index_lost:
            shutil.rmtree(device.index)
        with opened(device) as store:
            for blob_id, payload in data.items():
                try:
                    found = read_all(store, blob_id)
                except (Corrupt, Missing):
                    continue
                assert found == payload


def test_a_span_of_damaged_bytes_is_never_handed_out(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    filled(device, range(4))
    (path,) = segment_files(device)
    start = PAGE + sum(segment_format.record_size(LENGTHS[number]) for number in range(3)) + PAGE
    flip(path, start + BLOCK_BYTES + 9)
    with opened(device) as store, store.open(name_of(3).blob_id) as reader:
        assert reader.span(0, BLOCK_BYTES) is not None
        for _ in range(2):
            with pytest.raises(Corrupt):
                reader.span(0, reader.length)
            with pytest.raises(Corrupt):
                reader.read(BLOCK_BYTES, 1)
        assert reader.span(2 * BLOCK_BYTES, BLOCK_BYTES) is not None
        with pytest.raises(Corrupt):
            store.verify(name_of(3).blob_id)


def test_payload_that_resembles_records_is_not_recovered_as_a_record(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    filled(device, range(4))
    with opened(device) as store:
        (path,) = segment_files(device)
        stolen = path.read_bytes()  # more than a client ever sees: real heads of a real segment
        store.put(name_of(90), memoryview(stolen))
        crafted = b"".join(stolen[at : at + PAGE] for at in range(0, len(stolen), PAGE))
        store.put(name_of(91), memoryview(bytes(1000) + crafted))
        store.put(name_of(92), memoryview(crafted))
        assert store.delete_many([name_of(number).blob_id for number in (*range(4), 90)]) == [True] * 5
    (newest,) = (file for file in segment_files(device) if file != path)
    flip(newest, PAGE + segment_format.record_size(len(stolen)) + 20)  # the scan must walk through the payload of 91
    _, blobs = recovered_blobs(with_headers_only(device))
    assert set(blobs) == {name_of(92).blob_id}


def test_deleted_blobs_stay_deleted_after_rebuild_without_hole_punching(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("app.runtime.disk_space.punch", lambda *_: False)  # a file system that lacks it
    device = device_at(tmp_path)
    data = filled(device, range(6))
    with opened(device) as store:
        assert store.delete(name_of(2).blob_id)
    del data[name_of(2).blob_id]
    shutil.rmtree(device.index)
    report, blobs = recovered_blobs(device)
    assert blobs == data
    assert not report.damage


@pytest.mark.parametrize("punches", [True, False])
def test_neighbours_that_are_deleted_together_share_a_hole(
    tmp_path: Path, punches: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(40))
    holes: list[tuple[int, int]] = []

    def punch(fd: int, offset: int, length: int) -> bool:
        holes.append((offset, length))
        return punches and real(fd, offset, length)

    real = disk_space.punch
    monkeypatch.setattr(disk_space, "punch", punch)
    gone = [name_of(number).blob_id for number in range(40) if number not in (0, 17, 39)]
    with opened(device, recovering=False) as store:
        assert all(store.delete_many(gone))
    assert len(holes) == 2 or not punches
    shutil.rmtree(device.index)
    unsealed(device)
    report, blobs = recovered_blobs(with_headers_only(device))
    assert not report.damage
    assert blobs == {blob_id: payload for blob_id, payload in data.items() if blob_id not in gone}


def test_a_deletion_cut_off_before_the_index_heard_of_it_reads_as_missing(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    filled(device, range(2))
    (path,) = segment_files(device)
    with path.open("r+b") as file:
        head = read_head(file.fileno())
        assert head is not None
        first = segment_format.decode_record_head(head, PAGE, os.pread(file.fileno(), segment_format.HEAD_BYTES, PAGE))
        assert first is not None
        dead = segment_format.RecordHead(first.name, first.length, 0, True, bytes(8))
        os.pwrite(file.fileno(), segment_format.encode_record_head(head, PAGE, dead), PAGE)
    with opened(device) as store:
        with pytest.raises(Missing):
            store.open(name_of(0).blob_id)
        assert store.delete(name_of(0).blob_id)
        assert [name.blob_id for name in store.names()] == [name_of(1).blob_id]


def test_a_blob_found_in_two_places_is_kept_once(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(3))
    again = OpenSegment(device)
    again.batch = 1
    payload = data[name_of(0).blob_id]
    table = block_checksums(payload)
    head = segment_format.RecordHead(name_of(0), len(payload), 1, False, segment_format.table_digest(table))
    page = head_page(segment_format.encode_record_head(again.head, PAGE, head), table)
    again.append([page, payload.ljust(PAGE, b"\0")], 2 * PAGE)
    seal_file(device, again.fd, again.head, again.end, None)
    again.close()
    shutil.rmtree(device.index)
    assert recovered_blobs(device)[1] == data
    with opened(device) as store:
        assert store.delete(name_of(0).blob_id)
    shutil.rmtree(device.index)
    del data[name_of(0).blob_id]
    assert recovered_blobs(device)[1] == data


def test_files_of_incomplete_segment_or_merge_are_removed(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(3))
    device.add_pending(77)
    Path(device.path(77, CREATING_SUFFIX)).touch()
    OpenSegment(device, (5, 6), MERGING_SUFFIX).close()
    assert len(segment_files(device)) == 3
    assert recovered_blobs(device)[1] == data
    assert len(segment_files(device)) == 1


def test_corrupt_acknowledged_last_blob_is_reported_and_not_treated_as_torn(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    data = filled(device, range(4))
    path = unsealed(device)
    flip(path, path.stat().st_size - 1)
    (device.root / "state").write_text("open")
    report = recover(device)  # the checkpoint shows that the last blob was acknowledged
    assert (report.torn, report.sealed) == (0, 1)
    with opened(device) as store:
        with pytest.raises(Corrupt):
            store.verify(name_of(3).blob_id)
        assert {name.blob_id for name in store.names()} == data.keys()


def test_a_segment_without_a_readable_head_is_reported_and_left_alone(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    filled(device, range(2))
    (path,) = segment_files(device)
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.write(b"\xff" * PAGE)
    report, blobs = recovered_blobs(with_headers_only(device))
    assert blobs == {}
    assert [(damage.offset, damage.length) for damage in report.damage] == [(0, size)]
    with opened(device) as store:
        assert store.maintain() == 0
    assert path.stat().st_size == size


def test_a_failing_disk_fails_the_waiting_writes_and_the_next_segment_serves(tmp_path: Path) -> None:
    broken: list[bool] = []

    def sync(fd: int) -> None:
        if broken:
            raise OSError(5, "Input/output error")
        os.fdatasync(fd)

    device = device_at(tmp_path, sync=sync)
    with opened(device) as store:
        store.put(name_of(1), memoryview(b"before"))
        broken.append(True)
        with pytest.raises(Unavailable, match="writing a segment"):
            store.put(name_of(2), memoryview(b"lost"))
        broken.clear()
        store.put(name_of(3), memoryview(b"after"))
        with pytest.raises(StoreError):
            store.open(name_of(2).blob_id)
        assert len(segment_files(device)) == 2
        assert read_all(store, name_of(1).blob_id) == b"before"
    shutil.rmtree(device.index)
    assert recovered_blobs(device)[1] == {name_of(1).blob_id: b"before", name_of(3).blob_id: b"after"}
