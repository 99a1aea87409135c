"""Connections between the processes of one machine, which need neither TCP nor TLS.

Each worker of a TCP address also listens on an abstract Unix socket, named after that address and a number. No disk is
involved, and the name is free again when the worker ends. Any user can bind such a name or connect to it, so each side
checks that the other runs as the same user. A worker that takes a connection sends one byte.
"""

import errno
import os
import socket
import struct
from contextlib import ExitStack, suppress
from itertools import count
from typing import Any, Final

from gevent import monkey
from gevent import socket as green

from app.core.limits import MIB

_GREETING: Final = b"+"
_GREETING_SECONDS_MAX: Final = 1.0
_SEND_BUFFER_BYTES: Final = MIB  # Linux does not tune it for Unix sockets, and caps it at net.core.wmem_max
_CREDENTIALS: Final = struct.Struct("iII")  # struct ucred: process, user, group
_native_socket = monkey.get_original("socket", "socket")


def _name(address: str, number: int) -> str:
    return f"\0zapfs/{address}/{number}"


def _is_own_user(connection: socket.socket) -> bool:
    _, user, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return bool(user == os.geteuid())


def listen(address: str, workers: int) -> socket.socket:
    """A non-blocking listener under the first free name. Raises OSError."""
    with ExitStack() as unless_bound:
        listener: socket.socket = unless_bound.enter_context(_native_socket(socket.AF_UNIX))
        for number in range(workers):
            try:
                listener.bind(_name(address, number))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                continue
            listener.listen()
            listener.setblocking(False)
            unless_bound.pop_all()
            return listener
    raise OSError(errno.EADDRINUSE, f"other processes use the Unix sockets @zapfs/{address}/*; see `ss -xlp`")


def greet(connection: socket.socket) -> bool:
    """Take an accepted connection. False if it must be closed instead."""
    with suppress(OSError):  # the client has left
        if _is_own_user(connection):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
            return bool(connection.send(_GREETING))
    return False


class LocalWorkers:
    """Connects to each of the `workers` of a TCP address in turn."""

    def __init__(self, address: str, workers: int) -> None:
        self.address = address
        self._workers = workers
        self._turns = count(os.getpid())

    def connect(self) -> Any:
        """A socket of gevent without a timeout. None if no worker takes it, and TCP must be used."""
        for _ in range(self._workers):
            try:
                return self._connect_to(next(self._turns) % self._workers)
            except TimeoutError:
                return None  # all may hang, and the caller's own limits apply to that
            except OSError:  # this worker has ended or refuses, and TCP reports a host that is down
                continue
        return None

    def _connect_to(self, number: int) -> Any:
        with ExitStack() as unless_greeted:
            connection = unless_greeted.enter_context(green.socket(socket.AF_UNIX))
            connection.settimeout(_GREETING_SECONDS_MAX)
            connection.connect(_name(self.address, number))
            if not _is_own_user(connection) or connection.recv(1) != _GREETING:
                raise ConnectionRefusedError
            connection.settimeout(None)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
            unless_greeted.pop_all()
            return connection
