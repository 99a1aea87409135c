"""A gateway reads the fragments of its own machine through descriptors, and asks the file host in every other case."""

import errno
import fcntl
import os
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import gevent
import pytest
from gevent import monkey

from app.adapters.storage import direct_loads, lent_segments, system_calls
from app.adapters.storage.direct_loads import DirectLoads
from app.adapters.storage.lent_segments import LentSegments
from app.adapters.storage.remote_device import RemoteDevice
from app.adapters.storage.segment_format import PAGE
from app.api.wsgi import read_piece
from app.core import limits
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.limits import KIB, MIB, SLICE_BYTES
from app.ports.storage import BlobRange
from app.runtime import page_cache
from app.runtime.read_memory import READ_MEMORY
from app.runtime.reused_memory import ReusedMemory
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import device_at, flip, name_of, payload_of, segment_files
from tests.support.storage.file_host import hosting
from tests.support.waiting import until

pytestmark = pytest.mark.real_disk

SMALL, LARGE = 100 * KIB, 5 * MIB + 1
NAME = name_of(1)
RECORD_AT = PAGE


class Machine:
    """A file host with one fragment, and a gateway's worker."""

    def __init__(self, host, root, offload):
        self.host, self._root, self._offload = host, root, offload
        (self.own,) = host.devices.values()
        self.borrow(LentSegments(ReusedMemory(0), time.monotonic))

    def borrow(self, lent):
        self.lent = lent
        self.device = RemoteDevice(self.own.device_id, self.host.own_peer(lent), self._offload)

    def store(self, size):
        self.data = payload_of(1, size)
        self.device.put(NAME, memoryview(self.data))
        (self.path,) = segment_files(device_at(self._root))
        self.host.reports.clear()

    def download(self):
        """As a response would. Returns the sizes of the host's responses."""
        self.host.reports.clear()
        size = len(self.data)
        with self.device.open(NAME.blob_id, size) as reader:
            reader.span(0, size)
            pieces = [bytes(reader.read(at, min(SLICE_BYTES, size - at))) for at in range(0, size, SLICE_BYTES)]
        assert b"".join(pieces) == self.data
        return [report.bytes_out for report in self.host.reports]

    def cached(self, offset=0, length=SMALL):
        return self.device.read_cached(BlobRange(NAME.blob_id, offset, length, len(self.data)))

    def store_cached(self):
        self.store(LARGE)
        self.download()
        self.download()

    def pin(self, offset=0, length=SLICE_BYTES):
        return self.lent.pin(BlobRange(NAME.blob_id, offset, length, len(self.data)))

    def evict(self):
        with self.path.open("rb") as file:
            os.fdatasync(file.fileno())

            def is_evicted():
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                pages = range(0, len(self.data) + 2 * PAGE, PAGE)
                return not any(page_cache.is_resident(file.fileno(), at, 1) for at in pages)

            until(is_evicted)

    def descriptors(self):
        """Of the segment, in both roles."""
        return open_files()[self.path]


def bytes_of(pinned):
    try:
        return b"".join(piece for span in pinned.spans for piece in read_piece(span))
    finally:
        pinned.release()


def open_files():
    """The file host and earlier tests share this process, and may close some of these at any time."""
    found = Counter()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            found[link.readlink()] += 1
    return found


@pytest.fixture
def machine(tmp_path):
    with hosting(tmp_path / "device") as host, closing(ThreadPool(1)) as offload:
        yield Machine(host, tmp_path / "device", offload)
        assert host.bugs == []


def test_small_fragment_needs_one_request_without_a_body_and_then_none(machine):
    machine.store(SMALL)
    assert machine.cached() is None
    assert (machine.download(), machine.download()) == ([0], [])
    assert machine.cached(70_000, 100) == machine.data[70_000:70_100]


def test_large_fragment_is_read_past_the_cache_first_and_from_the_cache_later(machine):
    machine.store(LARGE)
    machine.evict()
    assert machine.download() == [0]
    assert machine.cached() is None
    assert machine.download() == [0]
    assert machine.cached(LARGE - 9, 9) == machine.data[-9:]


def test_evicted_pages_are_not_touched_by_the_event_loop(machine, monkeypatch):
    machine.store(SMALL)
    machine.download()
    machine.evict()
    with monkeypatch.context() as patched:
        patched.setattr(os, "preadv", lambda *_: pytest.fail("this would start a read from the disk"))
        assert machine.cached() is None
    assert machine.download() == [0]


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("is_cached", [False, True])
def test_damaged_bytes_are_never_returned(machine, size, is_cached):
    machine.store(size)
    machine.download()
    machine.download()
    flip(machine.path, RECORD_AT + PAGE + size - 1)
    if not is_cached:
        machine.evict()
    with pytest.raises(Corrupt):
        machine.download()
    assert machine.cached(size - 1, 1) is None


@pytest.mark.parametrize("offset", [20, 120], ids=["name", "block table"])
def test_record_with_a_damaged_header_is_not_read(machine, offset):
    machine.store(SMALL)
    machine.download()
    flip(machine.path, RECORD_AT + offset)
    assert machine.cached() is None


def test_deleted_fragment_is_missing_at_once_and_a_reader_holds_no_lock(machine):
    machine.store(SMALL)
    machine.download()
    with machine.path.open("rb") as file:
        until(lambda: not system_calls.is_byte_locked(file.fileno(), RECORD_AT))
    assert machine.own.delete_many([NAME.blob_id]) == [True]
    with pytest.raises(Missing):
        machine.download()


def test_descriptor_is_closed_after_its_time(machine):
    machine.borrow(LentSegments(ReusedMemory(0), time.monotonic, seconds=0.05))
    machine.store(SMALL)
    machine.own.open(NAME.blob_id).close()
    of_host = machine.descriptors()
    assert machine.download() == [0]
    until(lambda: machine.descriptors() == of_host)
    assert machine.cached() is None
    assert machine.download() == [0]


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_host_sends_the_bytes_if_the_gateway_cannot_probe_the_cache(machine, monkeypatch, size):
    monkeypatch.setattr(lent_segments, "find_passive_probe", lambda *_: None)
    machine.store(size)
    assert (machine.download(), machine.download()) == ([0, size], [size])


def test_host_reads_the_range_after_a_failed_load(machine, monkeypatch):
    def fail(fd, *_):
        os.close(fd)
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(direct_loads, "_read_and_close", fail)
    machine.store(LARGE)
    machine.evict()
    assert machine.download() == [0, LARGE]


def test_hung_disk_holds_only_the_threads_of_loads_and_their_memory(machine, monkeypatch):
    disk = monkey.get_original("_thread", "allocate_lock")()
    read = direct_loads._read_and_close

    def hang(*args):
        with disk:
            return read(*args)

    monkeypatch.setattr(direct_loads, "_read_and_close", hang)
    machine.lent.loads = DirectLoads(seconds_max=0.01)
    machine.store(LARGE)
    machine.evict()
    free = READ_MEMORY.budget._left
    with disk:
        for _ in range(limits.DIRECT_LOADS_MAX):
            with pytest.raises(Unavailable, match="did not respond"):
                machine.download()
        assert READ_MEMORY.budget._left == free - limits.DIRECT_LOADS_MAX * LARGE
        assert machine.download() == [LARGE]
    until(lambda: READ_MEMORY.budget._left == free)
    assert machine.lent.loads.has_free_thread


def test_nothing_is_lent_over_tcp(machine):
    machine.store(SMALL)
    target = f"/blob/v1/{machine.own.device_id}/{NAME.blob_id.hex()}?lend=2"
    assert machine.host.peer().call("GET", target).body == machine.data


def test_concurrent_first_reads_keep_one_descriptor(machine):
    machine.store(LARGE)
    machine.own.open(NAME.blob_id).close()
    of_host = machine.descriptors()
    gevent.joinall([gevent.spawn(machine.download) for _ in range(8)], raise_error=True)
    assert machine.descriptors() == of_host + 1


@pytest.mark.parametrize("offset", [0, 70_001, LARGE - SLICE_BYTES])
def test_pinned_range_has_exactly_the_requested_bytes(machine, offset):
    machine.store_cached()
    before = open_files()
    assert bytes_of(machine.pin(offset)) == machine.data[offset : offset + SLICE_BYTES]
    assert not open_files() - before


def test_pinned_range_stays_intact_and_does_not_delay_a_deletion(machine):
    machine.store_cached()
    first, last = machine.pin(), machine.pin(LARGE - SLICE_BYTES)
    until(lambda: machine.own.delete_many([NAME.blob_id]) == [True])
    assert machine.pin() is None
    assert (bytes_of(first), bytes_of(last)) == (machine.data[:SLICE_BYTES], machine.data[-SLICE_BYTES:])


def test_record_that_is_being_deleted_is_not_pinned(machine):
    machine.store_cached()
    with machine.path.open("r+b") as file:
        until(lambda: system_calls.try_lock_byte(file.fileno(), RECORD_AT))
        assert machine.pin() is None
    assert bytes_of(machine.pin()) == machine.data[:SLICE_BYTES]


@pytest.mark.parametrize("damaged", [65_536, 70_001, 70_000 + SLICE_BYTES], ids=["same block", "first", "last"])
def test_damaged_range_is_not_pinned(machine, damaged):
    machine.store_cached()
    flip(machine.path, RECORD_AT + PAGE + damaged)
    before = open_files()
    assert machine.pin(70_001) is None
    assert not open_files() - before


def test_range_that_is_not_cached_is_not_pinned(machine, monkeypatch):
    machine.store(LARGE)
    machine.evict()
    machine.download()  # past the cache, but the header is cached now
    monkeypatch.setattr(os, "splice", lambda *_, **__: pytest.fail("this would wait for the disk"))
    assert machine.pin() is None


def test_pinned_ranges_are_limited(machine):
    machine.store_cached()
    held = [machine.pin() for _ in range(limits.PINNED_RANGES_MAX)]
    assert machine.pin() is None
    held.pop().release()
    assert {bytes_of(each) for each in (*held, machine.pin())} == {machine.data[:SLICE_BYTES]}


@pytest.mark.parametrize(("number", "is_logged"), [(errno.EPERM, False), (errno.ENOMEM, True)], ids=["limit", "other"])
def test_range_is_not_pinned_if_no_pipe_can_be_enlarged(machine, monkeypatch, caplog, number, is_logged):
    control = fcntl.fcntl

    def refuse_large_pipes(fd, command, *arguments):
        if command == fcntl.F_SETPIPE_SZ:
            raise OSError(number, os.strerror(number))
        return control(fd, command, *arguments)

    machine.store_cached()
    monkeypatch.setattr(fcntl, "fcntl", refuse_large_pipes)
    before = open_files()
    assert machine.pin() is None
    assert not open_files() - before
    assert (os.strerror(number) in caplog.text) is is_logged
    until(lambda: machine.own.delete_many([NAME.blob_id]) == [True])
