"""Asks the processes of a node for their reads in progress, through a Unix socket of each. Works on a full disk.

A request is a list of blob ids, and ends with its stream. The response is that of `encode_reads`, or empty if the
process cannot tell yet.
"""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from gevent import socket
from gevent.pool import Group
from gevent.server import StreamServer

from app.core import limits
from app.core.model import BlobId
from app.core.read_holds import ReadHold, decode_reads, encode_reads, split_ids
from app.ports.storage import ReadTracker
from app.runtime.presence import exists
from app.runtime.telemetry.tolerated import warn_on_error

_SUFFIX: Final = ".sock"  # follows the process id
_SECONDS_MAX: Final = limits.READ_LOOKUP_SECONDS_MAX + 2


class ReadSocket:
    """Responds for the reads of this process. `directory`: every start of the server empties it."""

    def __init__(self, directory: Path, reads: ReadTracker) -> None:
        self._path = directory / f"{os.getpid()}{_SUFFIX}"
        self._reads = reads
        self._server: StreamServer | None = None

    def listen(self) -> None:
        """Idempotent. Raises OSError, for example if the disk has no room for the socket's name."""
        if self._server is not None:
            return
        self._path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        try:
            with _address(self._path) as address:
                listener.bind(address)
            self._path.chmod(0o600)
            listener.listen()
        except OSError:
            listener.close()
            raise
        self._server = StreamServer(listener, self._respond)
        self._server.start()

    def close(self) -> None:
        """Stop responding."""
        if self._server is not None:
            self._server.close()

    def _respond(self, connection: socket.socket, _: object) -> None:
        with warn_on_error("reads in progress not reported", OSError):
            connection.settimeout(_SECONDS_MAX)
            reads = self._reads.holds(split_ids(_receive(connection)))
            if reads is not None:
                connection.sendall(encode_reads(reads))


class NodeReadTracker:
    """app.ports.storage.ReadTracker over the processes that have a ReadSocket in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def holds(self, blob_ids: Collection[BlobId]) -> list[ReadHold] | None:
        """See ReadTracker. Raises OSError if the directory cannot be read."""
        paths = [path for path in self._directory.iterdir() if path.suffix == _SUFFIX]
        holds: list[ReadHold] = []
        for reads in Group().map(partial(_ask, b"".join(blob_ids)), paths):
            if reads is None:
                return None
            holds += reads
        return holds


def _ask(request: bytes, path: Path) -> list[ReadHold] | None:
    with warn_on_error("reads in progress not known", OSError, ValueError), socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_SECONDS_MAX)
        try:
            with _address(path) as address:
                connection.connect(address)
        except (ConnectionRefusedError, FileNotFoundError):  # the process has ended, or is about to listen
            if not exists(Path("/proc", path.stem)):
                path.unlink(missing_ok=True)
            return []
        connection.sendall(request)
        connection.shutdown(socket.SHUT_WR)
        response = _receive(connection)
        return decode_reads(response) if response else None
    return None


def _receive(connection: socket.socket) -> bytes:
    return b"".join(iter(partial(connection.recv, 65_536), b""))


@contextmanager
def _address(path: Path) -> Iterator[str]:
    """The path through a descriptor of its directory: the plain path may exceed the limit for sockets."""
    fd = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}/{path.name}"
    finally:
        os.close(fd)
