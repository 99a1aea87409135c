"""The leases and descriptors of readers, when calls hang or fail, callers are killed, or the device closes."""

import errno
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from time import monotonic
from unittest.mock import Mock, patch

import gevent
import pytest
from gevent.event import Event

from app.adapters.storage import recovery, system_calls
from app.adapters.storage.device import IsolatedDevice
from app.core import limits
from app.core.errors import Unavailable, result_or_error
from app.core.model import FileSpan
from app.ports.storage import DeviceTimeout
from tests.support.storage.chunk_stores import bytes_of, device_at, name_of, payload_of
from tests.support.storage.file_host import CLUSTER, guarded_at
from tests.support.waiting import until

DATA = payload_of(1, limits.MIB)
BLOB_ID = name_of(1).blob_id


@pytest.fixture
def device(tmp_path: Path) -> Iterator[IsolatedDevice]:
    made = guarded_at(tmp_path / "device")
    made.put(name_of(1), memoryview(DATA))
    yield made
    made.close()


def open_segments(device: IsolatedDevice) -> int:
    """The number of this process's descriptors of the device's segments."""
    targets = [os.path.realpath(each) for each in Path("/proc/self/fd").iterdir()]
    return sum(each.startswith(str(device.root)) and ".seg" in each for each in targets)


class Stall:
    """Makes the next call of a device's threads wait until `end`. With `seconds`, callers give up after that time."""

    def __init__(self, device: IsolatedDevice, seconds: float = limits.DEVICE_CALL_SECONDS_MAX) -> None:
        self.begun = Event()
        self._ended = Event()
        self._device = device
        self._call = device._offload.call
        self._patches = pytest.MonkeyPatch()
        self._patches.setattr(device._offload, "call", self._call_late)
        self._patches.setattr(limits, "DEVICE_CALL_SECONDS_MAX", seconds)
        self._patches.setattr(limits, "DEVICE_RETRY_SECONDS", 0)

    def _call_late(self, *arguments):
        if not self.begun.is_set():
            self.begun.set()
            self._ended.wait()
        return self._call(*arguments)

    def resume(self) -> None:
        self._patches.undo()
        self._ended.set()

    def end(self) -> None:
        """Return when the stalled call has ended, and the device is in use again."""
        self.resume()
        until(lambda: not self._device._calls.under_way())
        self._device.check_health()


def test_open_that_timed_out_leaves_no_lease(device: IsolatedDevice) -> None:
    stall = Stall(device, seconds=0.05)
    with pytest.raises(DeviceTimeout):
        device.open(BLOB_ID)
    stall.end()
    assert device.delete_many([BLOB_ID]) == [True]


@pytest.mark.parametrize("kills", [1, 2])
def test_open_whose_caller_was_killed_leaves_no_lease(device: IsolatedDevice, kills: int) -> None:
    stall = Stall(device)
    opening = gevent.spawn(device.open, BLOB_ID)
    stall.begun.wait()
    for _ in range(kills):
        opening.kill(block=False)
        gevent.sleep(0)
    stall.end()
    assert isinstance(opening.get(), gevent.GreenletExit)
    assert device.delete_many([BLOB_ID]) == [True]


def test_span_stays_valid_when_its_device_is_closed(device: IsolatedDevice) -> None:
    with device.open(BLOB_ID) as reader:
        span = reader.span(0, 100_000)
        assert isinstance(span, FileSpan)
        device.close()
        assert bytes_of(span) == DATA[:100_000]
        with pytest.raises(Unavailable, match="is closed"):
            reader.read(0, len(DATA))
    assert open_segments(device) == 0


def test_device_is_closed_only_after_its_calls(device: IsolatedDevice) -> None:
    stall = Stall(device)
    reading = gevent.spawn(device.read_fragment, BLOB_ID)
    stall.begun.wait()
    closing = gevent.spawn(device.close)
    until(lambda: closing.ready() or len(device._calls.under_way()) > 1)
    device._offload.call(int)
    assert device._opened is not None
    stall.end()
    assert reading.get() == DATA
    closing.get()
    assert open_segments(device) == 0


@pytest.mark.parametrize("has_timed_out", [True, False], ids=["before the close", "during the close"])
def test_device_is_closed_after_a_call_that_hangs(device: IsolatedDevice, has_timed_out: bool) -> None:
    store, stall = device._opened._store, Stall(device, seconds=0.05)
    reading = gevent.spawn(result_or_error, partial(device.read_fragment, BLOB_ID))
    stall.begun.wait()
    if has_timed_out:
        reading.join()
    (call,) = device._calls.under_way()
    device.close()
    assert isinstance(reading.get(), DeviceTimeout)
    device._offload.call(int)
    assert device._opened is not None
    stall.resume()
    assert call.get() == (DATA, None)
    until(lambda: device._offload._closed)
    assert store._closed
    assert open_segments(device) == 0


def test_close_waits_for_a_check_that_is_opening_the_device(tmp_path: Path) -> None:
    files = device_at(tmp_path / "device")
    device = IsolatedDevice(recovery.prepare_device(files, CLUSTER, "n1").device_id, files, (CLUSTER, "n1"), monotonic)
    stall = Stall(device)
    checking = gevent.spawn(device.check_health)
    stall.begun.wait()
    closing = gevent.spawn(device.close)
    until(lambda: closing.ready() or len(device._calls.under_way()) > 1)
    gevent.idle()
    stall.end()
    checking.get()
    closing.get()
    assert (device.times_opened, device._opened, open_segments(device)) == (1, None, 0)


def test_closed_device_is_not_opened_by_a_late_check(device: IsolatedDevice) -> None:
    device.close()
    device.check_health()
    with pytest.raises(Unavailable, match="is closed"):
        device.open(BLOB_ID)


def test_read_that_hangs_keeps_its_lease_and_descriptor(device: IsolatedDevice, monkeypatch) -> None:
    monkeypatch.setattr("app.adapters.storage.blob_readers.FAST_INLINE_BYTES_MAX", 0)  # also if it is cached
    with device.open(BLOB_ID) as reader:
        stall = Stall(device, seconds=0.05)
        with pytest.raises(DeviceTimeout):
            reader.read(0, len(DATA))
    assert device._opened.delete_many([BLOB_ID]) == [False]
    stall.end()
    assert device.delete_many([BLOB_ID]) == [True]


def test_read_whose_caller_was_killed_keeps_its_lease(device: IsolatedDevice, monkeypatch) -> None:
    monkeypatch.setattr("app.adapters.storage.blob_readers.FAST_INLINE_BYTES_MAX", 0)  # also if it is cached
    with device.open(BLOB_ID) as reader:
        stall = Stall(device)
        reading = gevent.spawn(reader.read, 0, len(DATA))
        stall.begun.wait()
        for _ in range(2):  # after the first kill, it still waits for the read
            reading.kill(block=False)
        reading.join()
    assert device.delete_many([BLOB_ID]) == [False]
    stall.end()
    assert device.delete_many([BLOB_ID]) == [True]


def test_failed_second_lookup_leaves_no_lease(device: IsolatedDevice) -> None:
    index = device._opened._store._index
    lookups = Mock(side_effect=[index.get(BLOB_ID), Unavailable("the index cannot be read")])
    with patch.object(index, "get", lookups), pytest.raises(Unavailable, match="the index"):
        device.open(BLOB_ID)
    assert device.delete_many([BLOB_ID]) == [True]


def test_reader_of_a_failed_file_system_is_closed(device: IsolatedDevice, caplog) -> None:
    before = open_segments(device)
    reader = device.open(BLOB_ID)
    with patch("os.fstat", Mock(side_effect=OSError(errno.EIO, "Input/output error"))):
        reader.close()
    assert open_segments(device) == before
    assert "Input/output error" in caplog.text


def test_failed_unlock_keeps_the_descriptor_for_other_readers(device: IsolatedDevice) -> None:
    device.put(name_of(2), memoryview(DATA))
    with device.open(BLOB_ID) as reader, device.open(name_of(2).blob_id) as other:
        span = reader.span(0, 100_000)
        assert isinstance(span, FileSpan)
        assert other.span(0, 100_000).fd == span.fd
        with patch.object(system_calls, "unlock_byte", Mock(side_effect=OSError(errno.EIO, "Input/output error"))):
            other.close()
        assert bytes_of(span) == DATA[:100_000]


def test_segment_that_was_opened_for_a_killed_caller_is_closed(device: IsolatedDevice) -> None:
    before = open_segments(device)
    opening = gevent.spawn(device._opened.open, BLOB_ID)  # without the device's greenlet, as on a single disk
    gevent.get_hub().loop.run_callback(opening.throw)
    assert isinstance(opening.get(), gevent.GreenletExit)
    assert open_segments(device) == before


def test_index_is_not_closed_during_a_lookup_in_a_thread(device: IsolatedDevice) -> None:
    store = device._opened._store
    store._readers._lookups._slow_s.extend([store._device.clock()] * 3)
    stall = Stall(device)
    opening = gevent.spawn(result_or_error, partial(store.open, BLOB_ID))
    stall.begun.wait()
    abandoning = gevent.spawn(store.abandon)
    until(lambda: abandoning.ready() or store._reads_ended.linkcount())
    assert store._index.get(BLOB_ID) is not None
    stall.resume()
    gevent.joinall([opening, abandoning], raise_error=True)
    if not isinstance(opening.value, Unavailable):
        opening.value.close()
