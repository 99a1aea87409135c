"""Keeps a long start alive: responds to probes before the child processes exist, and detects their progress."""

import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Final

from app.config.settings import Settings
from app.operations.node.data_dir import CannotStart
from app.runtime.probe_responses import respond_to_probe
from app.runtime.process import descendants
from roles.node import tls

_QUIET_SECONDS: Final = 20.0  # during a shorter start or failover, connections wait for the admin API
_CONNECTIONS_MAX: Final = 64  # each has a thread; further ones wait in the backlog
_STARTING: Final = "starting: the database and the disks are being checked; the log shows the progress"


def responding_to_probes(
    settings: Settings, name: str, listener: Callable[[], socket.socket]
) -> AbstractContextManager[None]:
    """Once the block has run for _QUIET_SECONDS, respond with 200 to /health and with 503 to all other requests.

    `name`: tls.ADMIN or tls.OPERATIONS. `listener`: as in `responding`.
    """
    context = tls.context_of(settings, name)
    return responding(listener, lambda client: respond_to_probe(client, context, lambda: _STARTING), _QUIET_SECONDS)


@contextmanager
def responding(
    listener: Callable[[], socket.socket], respond: Callable[[socket.socket], None], quiet_s: float
) -> Iterator[None]:
    """Once the block has run for `quiet_s`, pass each connection to `respond`, which closes it and may raise OSError.

    Both functions are called in other threads. `listener` may raise CannotStart.
    """
    done = threading.Event()
    slots = threading.Semaphore(_CONNECTIONS_MAX)

    def serve_one(client: socket.socket) -> None:
        with suppress(OSError):  # the client has gone or is too slow
            respond(client)
        slots.release()

    def serve() -> None:
        if done.wait(quiet_s):
            return
        with suppress(CannotStart):  # the start reports it
            own, poll = listener(), select.poll()
            poll.register(own, select.POLLIN)
            while not done.is_set():
                if poll.poll(100) and slots.acquire(timeout=0.1):
                    try:
                        threading.Thread(target=serve_one, args=(own.accept()[0],), daemon=True).start()
                    except (OSError, RuntimeError):  # the client has gone, or no descriptor or thread is available
                        slots.release()

    thread = threading.Thread(target=serve, name="probes", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class ChildProgress:
    """Distinguishes child processes that are slow from those that wait for something that will not happen."""

    def __init__(self) -> None:
        self._read_bytes = self._busy_ns = 0

    def has_advanced(self, seconds: float) -> bool:
        """Whether they have read from a disk since the last call, `seconds` ago, or mostly used or awaited a CPU."""
        read_bytes = busy_ns = 0
        for process in (Path(f"/proc/{pid}") for pid in descendants()):
            with suppress(OSError):  # it has ended, or the kernel does not count this
                read_bytes += int((process / "io").read_text().partition("read_bytes:")[2].split()[0])
            with suppress(OSError):  # it has ended, or the kernel does not count this
                for thread in (process / "task").iterdir():
                    busy_ns += sum(map(int, (thread / "schedstat").read_text().split()[:2]))
        has_advanced = read_bytes > self._read_bytes or busy_ns - self._busy_ns > seconds * 1e9 / 2
        self._read_bytes, self._busy_ns = read_bytes, busy_ns
        return has_advanced
