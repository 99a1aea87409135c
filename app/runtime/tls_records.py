"""Bulk transfers on a TLS socket. OpenSSL handles one record of 16 KiB per call, so any work around a call counts."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from app.core.limits import KIB

RECORD_BYTES_MAX: Final = 17 * KIB


def read_records(tls: Any, view: memoryview) -> int:
    """Decrypt what has arrived, as far as `view` has room, and never wait. Returns the bytes, 0 at the stream's end.

    `tls`: an SSLSocket of gevent, whose own `read` returns after each record. Raises SSLWantReadError or
    SSLWantWriteError if nothing has arrived, and OSError.
    """
    read = tls._sslobj.read  # noqa: SLF001 -- as in ssl.SSLSocket
    size = len(view)
    done = 0
    try:
        while done < size and (count := read(size - done, view[done:])):
            done += count
    except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
        if not done:
            raise
    return done


@contextmanager
def full_segments(connection: Any) -> Iterator[None]:
    """Cork a TCP socket. OpenSSL writes each record separately, and with TCP_NODELAY each would be sent alone."""
    with suppress(OSError):  # the send reports a closed socket
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    try:
        yield
    finally:
        with suppress(OSError):  # the socket is closed, which the next call reports
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
