"""The leases and descriptors of readers, when calls hang or fail, callers are killed, or the device closes."""

from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest
from gevent.event import Event

from app.adapters.storage.device import IsolatedDevice
from app.core import limits
from app.ports.storage import DeviceTimeout
from tests.support.storage.chunk_stores import name_of, payload_of
from tests.support.storage.file_host import guarded_at
from tests.support.waiting import until

DATA = payload_of(1, limits.MIB)
BLOB_ID = name_of(1).blob_id


@pytest.fixture
def device(tmp_path: Path) -> Iterator[IsolatedDevice]:
    made = guarded_at(tmp_path / "device")
    made.put(name_of(1), memoryview(DATA))
    yield made
    made.close()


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

    def end(self) -> None:
        """Return when the stalled call has ended, and the device is in use again."""
        self._patches.undo()
        self._ended.set()
        until(lambda: not self._device._calls._running)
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
