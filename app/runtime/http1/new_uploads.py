"""Paces the uploads of new connections while a worker is short of processor time.

Even refusing an upload costs a tenth of storing it, so a worker begins only a few in each round of its event loop.
If the rest stayed in the kernel's accept queue, reads and health checks would wait behind them. They wait here instead,
at the cost of their request head, and requests without a body pass.

An upload is not paced beyond ADMISSION_SECONDS_MAX, or during a stop. The application then admits or refuses it, so
that a refusal is logged and counted like any other.

Manual: docs/internals/admission.md.
"""

import time
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Final

import gevent
from gevent.event import AsyncResult

from app.core import limits
from app.core.callbacks import always_false, do_nothing

_PER_ROUND: Final = 4
_ENDED_PER_ROUND: Final = 32  # dropping or refusing an upload costs less than storing it
_PATIENT_SECONDS: Final = 1.0  # until then, a client that has closed its sending side is taken to await the response
_ROUND_SECONDS: Final = 0.001  # the least sleep that lets the loop poll its sockets


@dataclass(slots=True, eq=False)
class _Upload:
    sender: Hashable
    since_s: float
    has_client_left: Callable[[], bool]
    may_begin: "AsyncResult[bool]"


class NewUploads:
    """One per worker. Senders take turns. `is_active`: a new upload must call `wait`.

    `is_stopping` is set by the worker. `on_waiting` is called after each change of `waiting`.
    """

    def __init__(self) -> None:
        self.is_active = False
        self.is_stopping: Callable[[], bool] = always_false
        self.on_waiting: Callable[[], object] = do_nothing
        self._by_age: OrderedDict[_Upload, None] = OrderedDict()
        self._queues: dict[Hashable, deque[_Upload]] = {}
        self._impatient: set[Hashable] = set()  # senders whose oldest uploads are about to be given up

    @property
    def waiting(self) -> int:
        """The number of uploads."""
        return len(self._by_age)

    def activate(self) -> None:
        """Pace new uploads until a round ends in which none waits."""
        if not self.is_active:
            self.is_active = True
            gevent.spawn(self._pace)

    def wait(self, sender: Hashable, has_client_left: Callable[[], bool]) -> bool:
        """Return True when the upload may begin, or False if its client has left."""
        upload = _Upload(sender, time.monotonic(), has_client_left, AsyncResult())
        self._queues.setdefault(sender, deque()).append(upload)
        self._by_age[upload] = None
        self.on_waiting()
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
        ended = 0
        while self._queues and begun < _PER_ROUND and ended < _ENDED_PER_ROUND:
            oldest = next(iter(self._by_age))
            if self.is_stopping() or time.monotonic() - oldest.since_s >= limits.ADMISSION_SECONDS_MAX:
                self._release_one(oldest.sender, takes_newest=False)
                ended += 1
            elif self._release_one(sender := next(iter(self._queues)), takes_newest=sender in self._impatient):
                begun += 1
            else:
                ended += 1
        self.on_waiting()

    def _release_one(self, sender: Hashable, *, takes_newest: bool) -> bool:
        queue = self._queues.pop(sender)
        upload = queue.pop() if takes_newest else queue.popleft()
        del self._by_age[upload]
        has_left = time.monotonic() - upload.since_s >= _PATIENT_SECONDS and upload.has_client_left()
        if has_left:
            self._impatient.add(sender)
        if queue:
            self._queues[sender] = queue
        else:
            self._impatient.discard(sender)
        upload.may_begin.set(not has_left)
        return not has_left


NEW_UPLOADS: Final = NewUploads()
