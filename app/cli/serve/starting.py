"""Keeps a long start alive: responds to probes before the child processes exist, and detects their progress."""

import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from app.config.settings import Settings
from app.operations.node.data_dir import CannotStart
from app.runtime.probe_responses import respond_to_probe
from app.runtime.process import descendants
from roles.node import tls

_QUIET_SECONDS: Final = 20.0  # during a shorter start or failover, connections wait for the admin API
_STARTING: Final = "starting: the database and the disks are being checked; the log shows the progress"


@contextmanager
def responding_to_probes(settings: Settings, name: str, listener: Callable[[], socket.socket]) -> Iterator[None]:
    """Once the block has run for _QUIET_SECONDS, respond with 200 to /health and with 503 to all other requests.

    `name`: tls.ADMIN or tls.OPERATIONS. `listener` is called in another thread, and may raise CannotStart.
    """
    context = tls.certificates(settings).context if tls.is_encrypted(settings, name) else None
    done = threading.Event()

    def serve() -> None:
        if done.wait(_QUIET_SECONDS):
            return
        with suppress(CannotStart):  # the start reports it
            own, poll = listener(), select.poll()
            poll.register(own, select.POLLIN)
            while not done.is_set():
                if poll.poll(100):
                    with suppress(OSError):  # the client has gone or is too slow
                        respond_to_probe(own.accept()[0], context, lambda: _STARTING)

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
