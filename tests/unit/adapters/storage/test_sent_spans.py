"""Bytes that sendfile has queued in a socket stay intact when their record is deleted."""

import errno
import os
import socket
from pathlib import Path

import pytest

from app.runtime import page_cache
from app.runtime.page_cache import FOLIO_BYTES_MAX as FOLIO
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, segment_files

SIZE = 3_000_000
SENT = 30_000


@pytest.mark.parametrize("offset", [0, SIZE - SENT])
def test_a_slow_client_receives_a_record_that_was_deleted_after_it_was_sent(tmp_path: Path, offset: int) -> None:
    sender, client = socket.socketpair()
    with opened(device_at(tmp_path)) as store, sender, client:
        store.put_many([(name_of(number), memoryview(payload_of(number, SIZE))) for number in range(3)])
        with store.open(name_of(1).blob_id) as reader:
            span = reader.span(offset, SENT)
            assert os.sendfile(sender.fileno(), span.fd, span.offset, SENT) == SENT
        assert store.delete(name_of(1).blob_id)
        assert client.recv(SENT, socket.MSG_WAITALL) == payload_of(1, SIZE)[offset : offset + SENT]


@pytest.mark.parametrize(("error", "is_cached"), [(None, True), (errno.EAGAIN, False), (errno.EOPNOTSUPP, True)])
def test_without_mincore_a_page_counts_as_cached_unless_a_read_says_otherwise(tmp_path, monkeypatch, error, is_cached):
    def preadv(*_):
        if error:
            raise OSError(error, os.strerror(error))
        return 1

    monkeypatch.setattr(page_cache._libc, "mincore", lambda *_: -1)
    monkeypatch.setattr(os, "preadv", preadv)
    (tmp_path / "file").write_bytes(b"x")
    with (tmp_path / "file").open("rb") as file:
        assert page_cache._is_cached(file.fileno(), 0) is is_cached


def test_a_cached_record_that_no_socket_refers_to_is_freed_entirely(tmp_path: Path) -> None:
    device = device_at(tmp_path)
    with opened(device) as store:
        store.put_many([(name_of(number), memoryview(payload_of(number, SIZE))) for number in range(3)])
        segment_files(device)[0].read_bytes()
        with store.open(name_of(1).blob_id) as reader:
            span = reader.span(0, SIZE)
        assert store.delete(name_of(1).blob_id)
        assert segment_files(device)[0].read_bytes()[span.offset : span.offset + SIZE].count(0) == SIZE


@pytest.mark.parametrize(
    ("wanted", "in_use", "hole"),
    [
        ((4096, 3 * FOLIO + 4096), {0}, (FOLIO, 3 * FOLIO + 4096)),
        ((4096, 3 * FOLIO + 4096), {3}, (4096, 3 * FOLIO)),
        ((FOLIO, 2 * FOLIO), {1}, (FOLIO, 2 * FOLIO)),
        ((4096, 8192), {0}, (8192, 8192)),
    ],
)
def test_a_hole_never_ends_within_a_folio_that_is_in_use(
    monkeypatch: pytest.MonkeyPatch, wanted: tuple[int, int], in_use: set[int], hole: tuple[int, int]
) -> None:
    monkeypatch.setattr(page_cache, "_is_in_use", lambda _, offset: offset // FOLIO in in_use)
    assert page_cache.safe_hole(-1, *wanted) == hole


def test_a_busy_page_evicts_little_cache_on_a_machine_with_large_pages(monkeypatch):
    sizes = []
    monkeypatch.setattr(page_cache, "FOLIO_BYTES_MAX", 512 << 20)
    monkeypatch.setattr(page_cache, "_is_cached", lambda *_: True)
    monkeypatch.setattr("os.posix_fadvise", lambda _fd, _offset, size, _advice: sizes.append(size))
    assert page_cache.safe_hole(-1, 4096, 8 << 20) == (8 << 20, 8 << 20)
    assert max(sizes) == 2 << 20
