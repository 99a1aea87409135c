"""Starts index checkpoints as a store writes, so that a recovery has a bounded number of records to replay."""

from typing import Final

import gevent

from app.adapters.storage.index import Index
from app.core.errors import StoreError
from app.runtime.tasks import ThreadPool

_START_CHANGES: Final = 768  # a recovery makes about two reads for each
_WAIT_CHANGES: Final = 1_536  # then writes wait for the checkpoint
_WAIT_S: Final = 1.0  # for each batch, so that a slow disk is not taken for one that hangs
_POLL_WRITES: Final = 16


class IndexCheckpoints:
    """One per open store. Maintenance writes the checkpoints of a device with few writes."""

    def __init__(self, index: Index, offload: ThreadPool) -> None:
        self._index = index
        self._offload = offload
        self._writes = 0
        self._running: gevent.Greenlet[..., None] | None = None
        self._error: StoreError | None = None

    def before_writes(self, count: int) -> None:
        """To be called before each batch. Raises the error of the last checkpoint if too many changes are unsaved."""
        self._writes += count
        if self._writes < _POLL_WRITES:
            return
        unsaved = self._index.unsaved()
        if unsaved >= _START_CHANGES and not self._running:
            self._running = gevent.spawn(self._run)
        if unsaved >= _WAIT_CHANGES and self._running:
            self._running.join(_WAIT_S)
            if self._error is not None:
                raise self._error
        self._writes = 0

    def close(self) -> None:
        """Wait for a running checkpoint."""
        if self._running is not None:
            self._running.join()

    def _run(self) -> None:
        try:
            self._offload.call(self._index.checkpoint, _START_CHANGES)
        except StoreError as error:
            self._error = error
        else:
            self._error = None
