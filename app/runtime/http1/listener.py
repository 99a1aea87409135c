"""Accepts the connections of a worker."""

import select
import socket
import time
from collections.abc import Callable
from typing import Any, Final, Protocol

import gevent
from gevent import monkey
from gevent.pool import Pool

from app.core.callbacks import always_false
from app.runtime.http1.connection import READ
from app.runtime.http1.new_uploads import NewUploads

native_socket = monkey.get_original("socket", "socket")
_native_poll = monkey.get_original("select", "poll")

# Workers accept on one shared socket. A worker waits one step longer for each doubling of its connections before it
# accepts another, so that a worker with fewer is faster and connections spread evenly.

ACCEPT_DELAY_STEP_SECONDS: Final = 0.001  # the resolution of the loop's timers
ACCEPT_DELAY_STEPS_MAX: Final = 4
ACCEPTS_PER_DELAY_STEP: Final = 2
"""Further connections accepted at once after each step of delay, so that those no other worker took do not wait
again."""
ACCEPT_BACKOFF_SECONDS: Final = 0.5

_CROWDED_SECONDS: Final = 0.05  # for which connections have been waiting to be accepted, without a break
_CROWDED_ACCEPTS: Final = 128  # in one round of the loop

_IMPAIRED_CHECKS: Final = 25
_IMPAIRED_CHECK_SECONDS: Final = 0.01


class ListenerLog(Protocol):
    """The part of gunicorn's logger that Listener uses."""

    def warning(self, message: str, *args: object) -> None: ...


class Listener:
    """Accepts connections on `raw`, a listening, non-blocking socket, and runs `serve(socket, address)` for each in a
    greenlet of its own.

    `slots`: the most connections at once; no more are accepted until one ends. `siblings`: other workers accept on the
    same socket. While `is_impaired()`, this worker takes only connections that the others leave waiting.

    A worker whose loop is slow accepts many connections at once, and `new_uploads` then paces their uploads.
    """

    def __init__(
        self,
        raw: socket.socket,
        serve: Callable[[socket.socket, object], None],
        log: ListenerLog,
        *,
        slots: int,
        siblings: bool,
    ) -> None:
        self._raw = raw
        self._serve = serve
        self._log = log
        self._siblings = siblings
        self.is_impaired: Callable[[], bool] = always_false
        self.new_uploads = NewUploads()
        self._pool = Pool(slots)
        self._greenlet: Any = gevent.spawn(self._run)

    @property
    def busy(self) -> bool:
        """Whether connections are still being served."""
        return len(self._pool) > 0

    def close(self) -> None:
        """Stop accepting. Connections that wait to be accepted are left to the other workers."""
        self._greenlet.kill()
        self._raw.close()

    def cut(self) -> None:
        """Close every connection that is still served."""
        self._pool.kill(timeout=1)

    def _run(self) -> None:
        hub = gevent.get_hub()
        watcher = hub.loop.io(self._raw.fileno(), READ)
        behind_since_s: float | None = None
        try:
            while True:
                self._pool.wait_available()
                hub.wait(watcher)
                if self._siblings and self.is_impaired():
                    self._accept_leftovers()
                    continue
                steps = min(len(self._pool).bit_length(), ACCEPT_DELAY_STEPS_MAX) if self._siblings else 0
                if steps:
                    gevent.sleep(steps * ACCEPT_DELAY_STEP_SECONDS)
                now_s = time.monotonic()
                is_crowded = behind_since_s is not None and now_s - behind_since_s > _CROWDED_SECONDS
                if is_crowded:
                    self.new_uploads.activate()
                self._accept(_CROWDED_ACCEPTS if is_crowded else 1 + steps * ACCEPTS_PER_DELAY_STEP)
                behind_since_s = (behind_since_s or now_s) if self._has_waiting() else None
        finally:
            watcher.stop()
            watcher.close()

    def _accept_leftovers(self) -> None:
        """If all workers are impaired, clients must still get their errors, listings and inline objects."""
        for _ in range(_IMPAIRED_CHECKS):
            gevent.sleep(_IMPAIRED_CHECK_SECONDS)
            if not self._has_waiting():
                return
        self._accept(self._pool.free_count())

    def _has_waiting(self) -> bool:
        waiting = _native_poll()
        waiting.register(self._raw, select.POLLIN)
        return bool(waiting.poll(0))

    def _accept(self, count: int) -> None:
        for _ in range(count):
            if self._pool.full():
                return
            try:
                client, address = self._raw.accept()
            except BlockingIOError:
                return  # another worker accepted it
            except ConnectionError:
                continue  # the client closed it before it was accepted
            except OSError as error:
                self._log.warning("cannot accept connections for now: %s", error)
                gevent.sleep(ACCEPT_BACKOFF_SECONDS)
                return
            # As `socket` is patched, accept returns gevent's wrapper, whose methods cost a call each.
            self._pool.spawn(self._serve, native_socket(fileno=client.detach()), address)
