"""A bad sector costs only its record. A disk that fails as a whole costs none."""

import errno
import fcntl
import os
import shutil
from dataclasses import replace
from unittest.mock import patch

import pytest

from app.adapters.storage import bad_sectors, segments
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.recovery import recover
from app.adapters.storage.segment_format import PAGE
from app.core.errors import StoreError, Unavailable
from app.ports.storage import DiskPosition
from app.runtime import disk_space
from tests.support.storage.chunk_stores import (
    device_at,
    drop_contents,
    name_of,
    opened,
    payload_of,
    read_all,
    records_end,
)
from tests.support.storage.disk_faults import BadSectors

LENGTH = 100
HEADER, PAYLOAD = 0, PAGE


@pytest.fixture
def sectors(monkeypatch):
    return BadSectors(monkeypatch)


def put(store, numbers):
    assert not any(store.put_many([(name_of(n), memoryview(payload_of(n, LENGTH))) for n in numbers]))


def readable(store, count=20):
    found = []
    for number in range(count):
        try:
            assert read_all(store, name_of(number).blob_id) == payload_of(number, LENGTH)
        except StoreError:
            continue
        found.append(number)
    return found


def without(*numbers):
    return [number for number in range(20) if number not in numbers]


def killed(tmp_path, **options):
    """Ten records in a sealed segment, and ten of a killed process. Also returns the location of each."""
    device = device_at(tmp_path / "running", **{"small_index_bytes": 0, **options})
    with opened(device) as store:
        put(store, range(10))
    with opened(device) as store:
        put(store, range(10, 20))
        shutil.copytree(device.root, tmp_path / "killed")
        places = [store._index.get(name_of(number).blob_id) for number in range(20)]
    return replace(device, root=tmp_path / "killed"), places


def fail_reads(sectors, path, offset, times):
    """Make only the next reads of a page fail."""
    sectors.add(path, offset)
    check, failures = sectors._check, []

    def counted(*arguments):
        try:
            check(*arguments)
        except OSError as error:
            failures.append(error)
            if len(failures) == times:
                sectors.pages = set()
            raise

    sectors._check = counted
    return failures


def damaged_by_scrub(store):
    damaged, position = set(), DiskPosition()
    while position is not None:
        page = store.scrub(position, 1 << 20)
        damaged, position = damaged | set(page.damaged), page.next
    return damaged


@pytest.mark.parametrize("small_index_bytes", [0, 1 << 20], ids=["replay", "full check"])
@pytest.mark.parametrize("part", [HEADER, PAYLOAD])
@pytest.mark.parametrize("number", [9, 14, 19])
def test_recovery_keeps_all_other_records_and_names_the_file(tmp_path, sectors, number, part, small_index_bytes):
    device, places = killed(tmp_path, small_index_bytes=small_index_bytes)
    path, lines = device.path(places[number].segment_id), []
    sectors.add(path, places[number].offset + part)
    assert not recover(device, lines.append).rebuilt
    assert [line.partition(" has an unreadable sector")[0] for line in lines] == [path] * (number >= 10)
    with opened(device) as store:
        assert readable(store) == without(number)
        store.maintain()
        if part == PAYLOAD or number < 10:  # otherwise its name is unknown
            assert damaged_by_scrub(store) == {name_of(number)}
        assert store.delete(name_of(number).blob_id)
        put(store, [number])
        assert readable(store) == without()


def test_last_record_is_not_cut_off_while_its_header_is_unreadable(tmp_path, sectors):
    device, places = killed(tmp_path)
    sectors.add(device.path(places[19].segment_id), places[19].offset)
    recover(device)
    sectors.pages = set()
    shutil.rmtree(device.index)
    with opened(device) as store:
        assert readable(store) == without()


@pytest.mark.parametrize("part", [HEADER, PAYLOAD])
def test_maintenance_seals_the_segment_of_a_killed_process_and_continues(tmp_path, sectors, part):
    with opened(device_at(tmp_path, segment_bytes_max=21 * PAGE)) as store:
        put(store, range(20))
        place = store._index.get(name_of(19).blob_id)
        store._writer.abandon()
        store._index.remove([(name_of(19).blob_id, place)])
        with store._index._write() as change:  # it was killed before its last commit
            change.segment(place.segment_id).end = place.offset
        sectors.add(store._device.path(place.segment_id), place.offset + part)
        assert all(store.delete_many([name_of(number).blob_id for number in range(10)]))
        assert store.maintain()
        assert (store._device.segment_ids(), readable(store)) == ([place.segment_id], list(range(10, 19)))


@pytest.mark.parametrize("number", [4, 14])
def test_rebuild_that_reads_headers_loses_only_the_unreadable_one(tmp_path, sectors, number):
    device, places = killed(tmp_path)
    drop_contents(device)
    shutil.rmtree(device.index)
    sectors.add(device.path(places[number].segment_id), places[number].offset)
    with opened(device) as store:
        assert readable(store) == without(number)


@pytest.mark.parametrize("rebuilds", [False, True])
@pytest.mark.parametrize("first", [0, 10])
def test_bad_first_page_costs_only_its_segment(tmp_path, sectors, first, rebuilds):
    device, places = killed(tmp_path, small_index_bytes=1 << 20)
    if rebuilds:
        shutil.rmtree(device.index)
    sectors.add(device.path(places[first].segment_id), 0)
    with opened(device) as store:
        store.maintain()
        assert readable(store) == without(*range(first, first + 10))
    assert len(device.segment_ids()) == 2


@pytest.mark.parametrize("name", ["state", "journal", "index/data.mdb", "index/confirmed"])
def test_bad_sector_in_a_file_of_the_index_costs_no_record(tmp_path, sectors, name):
    device, _ = killed(tmp_path)
    sectors.add(name, 0)
    assert recover(device).rebuilt == (name != "index/confirmed")
    with opened(device) as store:
        assert (sectors.pages, readable(store)) == (set(), without())


def test_deleted_record_does_not_return_when_its_header_is_readable_again(tmp_path, sectors):
    device, places = killed(tmp_path)
    sectors.add(device.path(places[3].segment_id), places[3].offset)
    with opened(device) as store:
        assert all(store.delete_many([name_of(number).blob_id for number in range(10)]))
        sectors.pages = set()
        store.maintain()
    assert (recover(device).rebuilt, device.segment_ids()) == (False, [places[10].segment_id])


def test_bad_sector_in_a_table_of_contents_does_not_block_deletions(tmp_path, sectors, monkeypatch):
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    device = device_at(tmp_path)
    with opened(device) as store:
        put(store, range(20))
    [path] = device.segments.iterdir()
    sectors.add(path, records_end(path))
    with opened(device) as store:
        assert store.delete(name_of(3).blob_id)
    sectors.pages = set()
    shutil.rmtree(device.index)
    with opened(device) as store:
        assert [name.blob_id for name in store.names()] == [name_of(number).blob_id for number in without(3)]


@pytest.mark.parametrize("part", [HEADER, PAYLOAD])
def test_segment_with_a_bad_sector_is_left_out_of_merges(tmp_path, sectors, monkeypatch, part):
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    monkeypatch.setattr(DeviceFiles, "is_space_low", lambda _: False)
    device = device_at(tmp_path, segment_bytes_max=21 * PAGE)
    with opened(device) as store:
        put(store, range(30))
        assert all(store.delete_many([name_of(number).blob_id for number in range(30) if number % 10]))
        place = store._index.get(name_of(10).blob_id)
    sectors.add(device.path(place.segment_id), place.offset + part)
    with opened(device) as store:
        for _ in range(3):
            store.maintain()
        assert (len(device.segment_ids()), readable(store, 30)) == (2, [0, 20])
    assert place.segment_id in device.segment_ids()


def test_failure_of_the_whole_disk_is_not_taken_for_bad_sectors(tmp_path, sectors):
    device, _ = killed(tmp_path)
    scan = segments.sealed_contents

    def scan_with_a_loose_cable(*arguments):
        sectors.failed = device.root
        try:
            return scan(*arguments)
        finally:
            sectors.failed = None

    drop_contents(device)
    shutil.rmtree(device.index)
    with (
        patch.object(segments, "sealed_contents", scan_with_a_loose_cable),
        pytest.raises(Unavailable, match="Input/output error"),
    ):
        recover(device)
    with opened(device) as store:
        assert readable(store) == without()


@pytest.mark.parametrize("page", ["first page", "header", "payload"])
def test_one_failed_read_is_not_taken_for_a_bad_sector(tmp_path, sectors, page):
    """A reset of the cable fails the read in progress, and the disk then works again."""
    device, places = killed(tmp_path)
    offset = {"first page": 0, "header": places[14].offset, "payload": places[19].offset + PAYLOAD}[page]
    failures, lines = fail_reads(sectors, device.path(places[14].segment_id), offset, 1), []
    assert not recover(device, lines.append).damage
    with opened(device) as store:
        assert (len(failures), lines, readable(store)) == (1, [], without())


@pytest.mark.parametrize("times", [1, 2, 3, 4])
def test_deleted_record_does_not_return_if_its_header_is_readable_only_at_times(tmp_path, sectors, times):
    device, places = killed(tmp_path)
    with opened(device) as store:
        fail_reads(sectors, device.path(places[3].segment_id), places[3].offset, times)
        assert store.delete(name_of(3).blob_id)
        sectors.pages = set()
    drop_contents(device)
    shutil.rmtree(device.index)
    with opened(device) as store:
        assert readable(store) == without(3)


def test_a_cached_page_is_no_evidence_that_the_disk_works(tmp_path, sectors, monkeypatch):
    """The kernel evicts no page that is in use, or is part of a larger folio."""
    (tmp_path / "segment").write_bytes(bytes(2 * PAGE))
    sectors.failed, check = tmp_path, sectors._check

    def cached(fd, offset, length):
        if fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_DIRECT:
            check(fd, offset, length)

    monkeypatch.setattr(sectors, "_check", cached)
    with (tmp_path / "segment").open("rb") as file, pytest.raises(OSError, match="Input/output error"):
        bad_sectors.confirm(OSError(errno.EIO, "the first error"), file.fileno())
