"""Listing and scrubbing in disk order, and the digests of placement groups."""

import errno
import os
import random
from functools import reduce
from operator import xor
from pathlib import Path

import pytest

from app.adapters.storage.segment_format import PAGE
from app.core.placement.cluster_map import group_of, group_range
from app.ports.storage import BlobName, DiskError, DiskPosition, FragmentDigest, fragment_checksum
from tests.support.storage.chunk_stores import device_at, drop_contents, flip, opened, records_end, segment_files

NAMES = [BlobName(random.Random(n).randbytes(14) + bytes((n % 2, 1)), bytes(32), bytes(16)) for n in range(60)]
DATA = memoryview(b"x" * 5_000)


@pytest.fixture(params=["tables of contents", "headers"])
def filled(request, tmp_path):
    """A store with sealed segments and an open one. Every fifth blob is deleted."""
    device = device_at(tmp_path, segment_bytes_max=200_000)
    with opened(device) as store:
        assert not any(store.put_many([(name, DATA) for name in NAMES]))
        assert all(store.delete_many([name.blob_id for name in NAMES[::5]]))
        if request.param == "headers":
            drop_contents(device)
        yield device, store, {name: store._index.get(name.blob_id) for name in NAMES if name not in NAMES[::5]}


def pages(read, size):
    found = [read(DiskPosition(), size)]
    while found[-1].next is not None:
        found.append(read(found[-1].next, size))
    return found


def test_listing_and_scrub_return_each_live_record_once_in_disk_order(filled):
    device, store, places = filled
    expected = [(name, len(DATA)) for name in sorted(places, key=places.get)]
    assert [one for page in pages(store.list_in_disk_order, 7) for one in page.fragments] == expected
    scrubbed = pages(store.scrub, 50_000)
    assert [one for page in scrubbed for one in page.intact] == expected
    assert not any(page.damaged for page in scrubbed)
    assert all(path.stat().st_size > (records_end(path) or 0) for path in segment_files(device))


@pytest.mark.parametrize("number", [3, 58], ids=["sealed", "open"])
@pytest.mark.parametrize("damage", ["payload", "header", "zeroed header", "truncated", "first page", "deleted"])
def test_scrub_names_exactly_the_damaged_records(filled, damage, number):
    device, store, places = filled
    place = places[NAMES[number]]
    path, expected = Path(device.path(place.segment_id)), {NAMES[number]}
    if damage in ("payload", "header"):
        flip(path, place.offset + (PAGE if damage == "payload" else 30))
    elif damage == "truncated":
        os.truncate(path, place.offset)
    elif damage == "deleted":
        path.unlink()
    else:
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), bytes(PAGE), 0 if damage == "first page" else place.offset)
    if damage in ("truncated", "first page", "deleted"):
        first = place.offset if damage == "truncated" else 0
        expected = {name for name, at in places.items() if at.segment_id == place.segment_id and at.offset >= first}
    assert {name for page in pages(store.scrub, 50_000) for name in page.damaged} == expected


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOMEM])
def test_only_a_bad_sector_counts_as_damage_and_only_to_its_record(filled, monkeypatch, code):
    device, store, places = filled
    place, pread = places[NAMES[3]], os.pread
    inode = os.stat(device.path(place.segment_id)).st_ino

    def failing(fd, length, offset):
        if os.fstat(fd).st_ino == inode and offset <= place.offset < offset + length:
            raise OSError(code, "injected")
        return pread(fd, length, offset)

    monkeypatch.setattr(os, "pread", failing)
    if code == errno.EIO:
        assert {name for page in pages(store.scrub, 50_000) for name in page.damaged} == {NAMES[3]}
        assert store.delete(NAMES[3].blob_id)
    else:
        with pytest.raises(DiskError):
            pages(store.scrub, 50_000)


def test_group_digests_include_saved_and_unsaved_changes(filled):
    _, store, places = filled
    ids = {name.blob_id for name in places}

    def expected(group):
        sets = {(1, index): [i for i in ids if (group_of(i, 8), i[14]) == (group, index)] for index in (0, 1)}
        return {k: FragmentDigest(len(v), reduce(xor, map(fragment_checksum, v))) for k, v in sets.items() if v}

    for step in (store.maintain, lambda: store.delete(ids.pop())) * 2:
        assert store.group_digests([group_range(group, 8) for group in range(8)]) == list(map(expected, range(8)))
        step()
    assert store.group_digests([group_range(1, 2048)]) == [None]
