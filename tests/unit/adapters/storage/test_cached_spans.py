"""Reads of records whose header or file has changed, and of small records."""

import os
from dataclasses import replace

import pytest

from app.adapters.storage import blob_readers as module
from app.core.errors import Corrupt
from app.core.limits import BLOCK_BYTES
from app.ports.storage import BlobRange
from tests.support.storage.chunk_stores import device_at, flip, name_of, opened, payload_of, segment_files

SIZE = 16 * BLOCK_BYTES


def test_truncated_file_is_not_treated_as_fully_read(tmp_path):
    device = device_at(tmp_path)
    with opened(device) as store:
        store.put(name_of(1), memoryview(payload_of(1, SIZE)))
        with store.open(name_of(1).blob_id) as reader, segment_files(device)[0].open("r+b") as file:
            file.truncate(8 * BLOCK_BYTES)
            for _ in range(2):
                with pytest.raises(Corrupt, match="ends within the record"):
                    reader.unverified_span(0, SIZE)


def test_a_small_record_is_read_from_the_disk_in_one_request_without_readahead(tmp_path, monkeypatch):
    advice, reads, pread = {}, [], os.pread
    with opened(device_at(tmp_path)) as store:
        store.put(name_of(1), memoryview(payload_of(1, 25_000)))
        monkeypatch.setattr(os, "posix_fadvise", lambda fd, offset, length, kind: advice.update({fd: kind}))
        monkeypatch.setattr(os, "pread", lambda fd, length, at: reads.append((fd, length)) or pread(fd, length, at))
        monkeypatch.setattr(module, "read_without_waiting", lambda *_: None)
        store.open(name_of(1).blob_id).close()
        fd, length = reads[-1]
        assert (advice[fd], length) == (os.POSIX_FADV_RANDOM, module.PAGE + 25_000)


@pytest.mark.parametrize("how", ["verify", "read later"])
def test_a_header_that_is_destroyed_after_a_read_is_noticed(tmp_path, how):
    now_s, blob_id = [1000.0], name_of(1).blob_id
    device = replace(device_at(tmp_path), clock=lambda: now_s[0])
    with opened(device) as store:
        store.put(name_of(1), memoryview(payload_of(1, SIZE)))
        assert store.verify(blob_id) == SIZE
        flip(segment_files(device)[0], module.PAGE + 20)
        if how == "read later":
            now_s[0] += module._CACHED_S + 1
            assert store.read_cached(BlobRange(blob_id, 0, 100, SIZE)) is None
        with pytest.raises(Corrupt, match="the header of the record"):
            (store.verify if how == "verify" else store.open)(blob_id)
