"""Paces the uploads of new connections while a worker is short of processor time.

Even refusing an upload costs a tenth of storing it, so a worker begins only a few in each round of its event loop.
If the rest stayed in the kernel's accept queue, reads and health checks would wait behind them. They wait here instead,
at the cost of their request head, and requests without a body pass.

Manual: docs/internals/admission.md.
"""

import time
from collections import deque
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

import gevent
from gevent.event import AsyncResult

_PER_ROUND: Final = 4
_LEFT_PER_ROUND: Final = 32  # dropping an upload costs less than beginning it
_PATIENT_SECONDS: Final = 1.0  # until then, a client that has closed its sending side is taken to await the response
_ROUND_SECONDS: Final = 0.001  # the least sleep that lets the loop poll its sockets


class _Upload(NamedTuple):
    since_s: float
    has_client_left: Callable[[], bool]
    may_begin: "AsyncResult[bool]"


class NewUploads:
    """One per worker. Senders take turns. `is_active`: a new upload must call `wait`."""

    def __init__(self) -> None:
        self.is_active = False
        self._queues: dict[Hashable, deque[_Upload]] = {}
        self._impatient: set[Hashable] = set()  # senders whose oldest uploads are about to be given up

    def activate(self) -> None:
        """Pace new uploads until a round ends in which none waits."""
        if not self.is_active:
            self.is_active = True
            gevent.spawn(self._pace)

    def wait(self, sender: Hashable, has_client_left: Callable[[], bool]) -> bool:
        """Return True when the upload may begin, or False if its client has left."""
        upload = _Upload(time.monotonic(), has_client_left, AsyncResult())
        self._queues.setdefault(sender, deque()).append(upload)
        self.activate()
        return bool(upload.may_begin.get())

    def _pace(self) -> None:
        try:
            gevent.sleep(_ROUND_SECONDS)
            while self._queues:
                self._release_round()
                gevent.sleep(_ROUND_SECONDS)
        finally:
            self.is_active = False

    def _release_round(self) -> None:
        begun = 0
        left = 0
        while self._queues and begun < _PER_ROUND and left < _LEFT_PER_ROUND:
            if self._release_one():
                begun += 1
            else:
                left += 1

    def _release_one(self) -> bool:
        sender = next(iter(self._queues))
        queue = self._queues.pop(sender)
        upload = queue.pop() if sender in self._impatient else queue.popleft()
        has_left = time.monotonic() - upload.since_s >= _PATIENT_SECONDS and upload.has_client_left()
        if has_left:
            self._impatient.add(sender)
        if queue:
            self._queues[sender] = queue
        else:
            self._impatient.discard(sender)
        upload.may_begin.set(not has_left)
        return not has_left
