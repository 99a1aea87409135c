"""Responds to /health and /ready in a process that runs no HTTP server."""

import socket
import ssl
from collections.abc import Callable
from typing import Final

from app.core.limits import PROBE_SECONDS_MAX

_HEAD_BYTES_MAX: Final = 16_384
_HEAD: Final = b"HTTP/1.1 %b\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n"


def respond_to_probe(client: socket.socket, context: ssl.SSLContext | None, unready: Callable[[], str]) -> None:
    """Respond and close the connection. `unready` returns the reason for a 503, or "". Raises OSError.

    Reads once, so that a slow client cannot delay the caller. Probes send their request in one piece.
    """
    client.settimeout(PROBE_SECONDS_MAX)
    with client, context.wrap_socket(client, server_side=True) if context else client as connection:
        method, _, rest = connection.recv(_HEAD_BYTES_MAX).partition(b" ")
        path = rest.partition(b" ")[0].partition(b"?")[0]
        if path == b"/health":
            status, text = b"200 OK", "up"
        elif reason := unready():
            status, text = b"503 Service Unavailable", reason
        else:
            status, text = (b"200 OK", "ready") if path == b"/ready" else (b"404 Not Found", "no such path")
        body = f"{text}\n".encode()
        connection.sendall(_HEAD % (status, len(body)) + (b"" if method == b"HEAD" else body))
