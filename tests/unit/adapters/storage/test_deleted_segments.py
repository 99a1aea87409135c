"""A process that only reads does not keep deleted segments open."""

import itertools

from tests.support.storage.chunk_stores import device_at, name_of, opened, read_all, segment_files


def test_opening_a_segment_closes_those_that_another_process_deleted(tmp_path):
    device = device_at(tmp_path, segment_bytes_max=16384, clock=itertools.count(0, 60).__next__)
    with opened(device) as store:
        store.put(name_of(1), memoryview(bytes(8000)))
        (first,) = segment_files(device)
        store.put(name_of(2), memoryview(bytes(8000)))
        read_all(store, name_of(1).blob_id)
        (cached,) = store._readers._files.values()
        first.unlink()
        read_all(store, name_of(2).blob_id)
        assert cached.fd == -1
