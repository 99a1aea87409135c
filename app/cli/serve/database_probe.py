"""/health and /ready of a database member, for probes that cannot afford to start `zapfs database members`."""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from app.core.database_members import Phase, Report
from app.runtime.probe_responses import respond_to_probe

_THREADS: Final = 4  # so that a client that sends nothing does not delay the probes


def serve_probes(listener: socket.socket, report: Callable[[], Report]) -> None:
    """Respond in threads until the listener is closed. The member is ready while it is synced."""

    def unready() -> str:
        phase = report().phase
        return "" if phase is Phase.SYNCED else f"the member is {phase}; `zapfs database members` shows the details"

    def serve() -> None:
        while listener.fileno() >= 0:
            with suppress(OSError):  # the client has gone or is too slow
                respond_to_probe(listener.accept()[0], None, unready)

    for _ in range(_THREADS):
        threading.Thread(target=serve, name="probes", daemon=True).start()
