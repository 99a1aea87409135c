"""Large reads: the first bypasses the page cache, the second fills it, and a file span is always in it."""

import errno
import fcntl
import os
import time
from contextlib import ExitStack
from mmap import PAGESIZE

import pytest

from app.adapters.storage import large_reads, system_calls
from app.adapters.storage.segment_format import PAGE
from app.core.errors import Corrupt, Unavailable
from app.core.limits import MIB
from app.core.model import FileSpan
from app.ports.storage import BlobRange, DiskPosition
from app.runtime import page_cache
from app.runtime.buffers import MemoryBudget
from app.runtime.read_memory import READ_MEMORY
from tests.support.storage.chunk_stores import bytes_of, device_at, flip, name_of, opened, payload_of, segment_files
from tests.support.waiting import until

pytestmark = pytest.mark.real_disk

SIZE = 2 * MIB - 1000
DATA = payload_of(1, SIZE)
BLOB = name_of(1).blob_id
PAYLOAD_AT = 2 * PAGE
METHODS = ["span", "unverified_span", "read"]


class Disk:
    """A device with a record that is not cached, and another one after it."""

    def __init__(self, root, held):
        self._held = held
        self._device = device_at(root)
        self.store = held.enter_context(opened(self._device))
        self.store.put_many([(name_of(number), memoryview(DATA)) for number in (1, 2)])
        (self.path,) = segment_files(self._device)
        self.fd = held.enter_context(self.path.open("rb")).fileno()
        self.evict()

    def forget(self):
        """Continue with a store that knows as little as another worker."""
        self.store.close()
        self.store = self._held.enter_context(opened(self._device, recovering=False))

    def evict(self, offset=0, length=0):
        os.fdatasync(self.fd)

        def is_evicted():
            os.posix_fadvise(self.fd, offset, length, os.POSIX_FADV_DONTNEED)
            return not self.cached_pages(offset, length or 4 * MIB)

        until(is_evicted)

    def cached_pages(self, offset=PAYLOAD_AT, length=4 * MIB):
        return sum(page_cache.is_resident(self.fd, at, 1) for at in range(offset, offset + length, PAGESIZE))

    def fetch(self, method):
        """Whether the record was a file span."""
        with self.store.open(BLOB) as reader:
            found = getattr(reader, method)(0, SIZE)
            assert not isinstance(found, FileSpan) or page_cache.is_resident(*found)
            assert bytes_of(found) == DATA
            return isinstance(found, FileSpan)


@pytest.fixture
def disk(tmp_path):
    with ExitStack() as held:
        yield Disk(tmp_path, held)


def on_direct_reads(monkeypatch, act):
    """Call `act` with the length of each read with O_DIRECT."""
    preadv = os.preadv

    def spy(fd, buffers, *rest):
        if fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_DIRECT:
            act(len(buffers[0]))
        return preadv(fd, buffers, *rest)

    monkeypatch.setattr(os, "preadv", spy)


def failing(number):
    def fail(_):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.mark.parametrize("method", METHODS)
def test_the_first_read_is_one_request_and_the_second_fills_the_cache_in_any_worker(disk, monkeypatch, method):
    requests = []
    on_direct_reads(monkeypatch, requests.append)
    disk.store.open(BLOB).close()
    assert disk.store.read_cached(BlobRange(BLOB, 0, SIZE, SIZE)) is None
    assert not disk.fetch(method)
    assert requests == [2 * MIB]
    until(lambda: disk.cached_pages() == 1)
    disk.forget()
    assert disk.fetch(method) == (method != "read")
    assert page_cache.is_resident(disk.fd, PAYLOAD_AT, SIZE)
    assert requests == [2 * MIB]


@pytest.mark.parametrize("method", ["span", "unverified_span"])
def test_a_range_that_was_partly_evicted_a_moment_ago_is_read_before_it_is_sent(disk, monkeypatch, method):
    monkeypatch.setattr(READ_MEMORY, "budget", MemoryBudget(0, 0))
    assert disk.fetch(method)
    disk.evict(MIB // 2, MIB // 2)
    assert disk.store.span_cached(BlobRange(BLOB, 0, SIZE, SIZE)) is None
    assert disk.fetch(method)


@pytest.mark.parametrize("method", ["span", "unverified_span"])
def test_beyond_the_budget_exactly_the_range_is_read_into_the_cache(disk, monkeypatch, method):
    budget = MemoryBudget(SIZE, 0)
    monkeypatch.setattr(READ_MEMORY, "budget", budget)
    with disk.store.open(name_of(2).blob_id) as slow_client:
        assert isinstance(slow_client.span(0, SIZE), memoryview)
        disk.evict(PAYLOAD_AT + 2 * MIB, 2 * MIB)
        assert disk.fetch(method)
        assert disk.cached_pages() == 2 * MIB // PAGESIZE
    assert budget.try_take(SIZE)


@pytest.mark.parametrize("method", METHODS)
def test_a_file_system_without_direct_io_is_read_through_the_cache(disk, monkeypatch, method):
    on_direct_reads(monkeypatch, failing(errno.EINVAL))
    disk.fetch(method)
    assert disk.cached_pages() == 2 * MIB // PAGESIZE


@pytest.mark.parametrize("method", METHODS)
def test_an_io_error_is_reported_and_the_memory_returned(disk, monkeypatch, method):
    budget = MemoryBudget(SIZE, 0)
    monkeypatch.setattr(READ_MEMORY, "budget", budget)
    on_direct_reads(monkeypatch, failing(errno.EIO))
    with pytest.raises(Unavailable, match="Input/output error"):
        disk.fetch(method)
    assert budget.try_take(SIZE)


@pytest.mark.parametrize("method", ["span", "read"])
def test_a_first_read_is_verified(disk, method, caplog):
    flip(disk.path, PAYLOAD_AT + SIZE - 1)
    disk.evict()
    with pytest.raises(Corrupt, match="block 31 "):
        disk.fetch(method)
    assert f"a read found damaged data, path {disk.path.parents[1]}" in caplog.text


def read_preceding_record(store):
    with store.open(BLOB) as reader:
        reader.span(0, SIZE)


def scrub_first_page(store):
    store.scrub(DiskPosition(), PAGE)


def read_in_bulk(store):
    store.read_bulk([BLOB])


@pytest.mark.parametrize("load", [read_preceding_record, scrub_first_page, read_in_bulk])
def test_a_verification_ends_when_other_work_may_have_loaded_the_record_again(disk, load):
    following = BlobRange(name_of(2).blob_id, 0, SIZE, SIZE)

    def is_verified():
        found = disk.store.span_cached(following)
        if found:
            found[0].close()
        return found is not None

    def verify():
        with disk.store.open(following.blob_id) as reader:
            reader.span(0, SIZE)
        return is_verified()

    read_preceding_record(disk.store)
    until(disk.cached_pages)  # its mark
    until(verify)
    changed_ns = os.fstat(disk.fd).st_ctime_ns
    until(lambda: time.time_ns() > changed_ns + 20_000_000)  # the resolution of change times
    load(disk.store)
    os.pread(disk.fd, 5 * MIB, 0)
    assert not is_verified()


def test_no_verification_is_reused_while_another_process_loads_the_record(disk, monkeypatch):
    monkeypatch.setattr(READ_MEMORY, "budget", MemoryBudget(0, 0))
    with disk.store.open(BLOB) as loader:
        loader.span(0, SIZE)
        assert system_calls.is_byte_locked(disk.fd, PAYLOAD_AT)
    assert not system_calls.is_byte_locked(disk.fd, PAYLOAD_AT)
    reader, _ = disk.store.span_cached(BlobRange(BLOB, 0, SIZE, SIZE))
    reader.close()
    assert system_calls.try_lock_byte_shared(disk.fd, PAYLOAD_AT)
    assert disk.store.span_cached(BlobRange(BLOB, 0, SIZE, SIZE)) is None


def test_damage_does_not_stay_in_the_cache_for_other_workers(disk):
    flip(disk.path, PAYLOAD_AT + MIB)
    disk.evict()

    def is_evicted_by_a_read():
        with pytest.raises(Corrupt):
            disk.fetch("span")
        return not disk.cached_pages(PAYLOAD_AT + MIB, PAGESIZE)

    os.pread(disk.fd, SIZE, PAYLOAD_AT)
    assert disk.cached_pages(PAYLOAD_AT + MIB, PAGESIZE)
    until(is_evicted_by_a_read)  # the kernel does not evict pages that it has not yet put on its lists


@pytest.mark.parametrize("method", METHODS)
def test_a_first_read_notices_a_truncated_file(disk, method):
    os.truncate(disk.path, MIB + 1)
    with pytest.raises(Corrupt, match="ends within the record"):
        disk.fetch(method)


def test_an_unaligned_range_has_the_right_bytes(disk):
    with disk.store.open(BLOB) as reader:
        assert reader.span(70_001, MIB) == DATA[70_001:][:MIB]


def claim_all_pages(_address, size, flags):
    flags.raw = b"\1" * (size // PAGESIZE)
    return 0


@pytest.mark.parametrize("mincore", [None, lambda *_: -1, claim_all_pages], ids=["works", "is denied", "lies"])
def test_without_cachestat_another_probe_is_chosen(disk, monkeypatch, mincore):
    monkeypatch.setattr(page_cache, "_syscall", lambda *_: -1)
    if mincore:
        monkeypatch.setattr(page_cache._libc, "mincore", mincore)
    os.pread(disk.fd, 1, 0)
    last_resort = page_cache._are_samples_readable if has_nowait(disk.fd) else None
    assert page_cache.find_cache_probe(disk.fd) is (last_resort if mincore else page_cache.is_resident)


def has_nowait(fd):
    """overlayfs has not."""
    try:
        page_cache._read_with_nowait(fd, 0, bytearray(1))
    except OSError as error:
        return error.errno != errno.EOPNOTSUPP
    return True


def reject_flags(monkeypatch, error):
    """Returns the offsets of the reads without flags, which may wait for the disk."""
    preadv = os.preadv
    offsets = []

    def read(fd, buffers, offset, flags=0):
        if flags:
            raise error()
        offsets.append(offset)
        return preadv(fd, buffers, offset)

    monkeypatch.setattr(os, "preadv", read)
    return offsets


@pytest.fixture
def waiting_reads(disk, monkeypatch):
    """As on overlayfs."""
    monkeypatch.setattr(page_cache, "file_system_magic", lambda fd: page_cache._OVERLAYFS_MAGIC)
    return reject_flags(monkeypatch, lambda: OSError(errno.EOPNOTSUPP, "Operation not supported"))


def test_on_overlayfs_only_cached_bytes_are_read_without_a_thread(disk, waiting_reads):
    assert page_cache.read_without_waiting(disk.fd, 100, 5_000) is None
    assert waiting_reads == []
    cached = os.pread(disk.fd, 5_000, 100)
    assert page_cache.read_without_waiting(disk.fd, 100, 5_000) == cached


@pytest.mark.parametrize("mincore", [lambda *_: -1, claim_all_pages], ids=["is denied", "lies"])
def test_on_overlayfs_nothing_is_read_without_a_thread_unless_mincore_works(disk, waiting_reads, monkeypatch, mincore):
    monkeypatch.setattr(page_cache._libc, "mincore", mincore)
    assert page_cache.read_without_waiting(disk.fd, 100, 5_000) is None
    assert not page_cache.is_evicted(disk.fd, 100)
    assert waiting_reads == []


def test_on_a_network_file_system_even_cached_bytes_need_a_thread(disk, waiting_reads, monkeypatch):
    monkeypatch.setattr(page_cache, "file_system_magic", lambda fd: 0x6969)  # NFS
    os.pread(disk.fd, 5_000, 100)
    assert page_cache.read_without_waiting(disk.fd, 100, 5_000) is None
    assert waiting_reads == []


def test_python_without_preadv2_reads_the_cache_without_waiting(disk, monkeypatch):
    reject_flags(monkeypatch, NotImplementedError)
    cached = os.pread(disk.fd, 5_000, 100)
    assert page_cache.read_without_waiting(disk.fd, 100, 5_000) == cached
    assert page_cache.read_without_waiting(disk.fd, 1 << 40, 1) is None
    assert page_cache.read_without_waiting(-1, 100, 1) is None
    assert not page_cache.is_evicted(disk.fd, 100)

    def is_evicted():
        os.posix_fadvise(disk.fd, 0, 0, os.POSIX_FADV_DONTNEED)
        return page_cache.is_evicted(disk.fd, 100)

    until(is_evicted)


@pytest.mark.parametrize("method", METHODS)
def test_if_the_kernel_reports_nothing_all_reads_use_the_cache(disk, monkeypatch, method):
    monkeypatch.setattr(large_reads.segments, "find_cache_probe", lambda fd: None)
    assert disk.fetch(method) == (method != "read")
    assert disk.cached_pages() == 2 * MIB // PAGESIZE
