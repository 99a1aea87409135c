"""Opens a device in a running process. A long recovery runs in the background, and stopping interrupts it."""

from typing import Final

import gevent

from app.adapters.storage import recovery
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.store import SegmentStore
from app.core.callbacks import do_nothing
from app.core.errors import StoreError, Unavailable
from app.core.limits import DEVICE_CALL_SECONDS_MAX
from app.runtime.tasks import ThreadPool

_WAIT_S: Final = DEVICE_CALL_SECONDS_MAX / 2


class StillRecovering(Unavailable):
    """A process is recovering the device, and is making progress."""


class StoreOpener:
    """Opens one device, as often as necessary."""

    def __init__(self, offload: ThreadPool) -> None:
        self._offload = offload
        self._recovery: gevent.Greenlet[..., StoreError | None] | None = None
        self._is_closing = False

    def open(self, device: DeviceFiles) -> SegmentStore:
        """Open the store, or start its recovery, which requires that no process has it open. Raises StoreError."""
        if not self._recovery:
            try:
                return SegmentStore(device, self._offload)
            except Unavailable:
                self._recovery = gevent.spawn(self._recover, device)
        self._recovery.join(_WAIT_S)
        if self._recovery.ready() and self._recovery.get() is None:
            return SegmentStore(device, self._offload)
        if progress := self._offload.call(recovery.recovery_progress, device):
            raise StillRecovering(progress)
        raise self._recovery.value or Unavailable(f"the recovery of {device.root} has not finished")

    def close(self) -> bool:
        """Interrupt a recovery; False if it does not end."""
        self._is_closing = True
        if self._recovery is not None:
            self._recovery.join(_WAIT_S)
        return not self._recovery

    def _recover(self, device: DeviceFiles) -> StoreError | None:
        try:
            self._offload.call(recovery.recover, device, do_nothing, self._progress)
        except recovery.RecoveryInterrupted:
            return Unavailable("the chunk store is closing")
        except recovery.DeviceInUse:
            return recovery.DeviceInUse(
                f"{device.root} will be opened after another process has recovered or closed it"
            )
        except StoreError as error:
            return error
        return None

    def _progress(self, _: str) -> None:
        if self._is_closing:
            raise recovery.RecoveryInterrupted
