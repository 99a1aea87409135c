"""Runs the system calls on a backup directory in a child process.

A process with a thread that hangs in the kernel cannot exit, and keeps its locks even after SIGKILL. The child has
none, so the server can stop and start while it hangs.
"""

import os
import posix
import signal
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

import gevent
from gevent import socket
from gevent.lock import Semaphore

from app.backup.stores import file_worker
from app.backup.stores.files import translating_os_errors
from app.core.errors import Conflict, Corrupt, DestinationOutage, Full, Missing, Unavailable

_EXIT_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.1
_ERRORS: Final = {kind.__name__: kind for kind in (Conflict, Corrupt, DestinationOutage, Full, Missing)}


class FileProcesses:
    """Starts the children. No new one is started for a directory while a killed one still hangs on it."""

    def __init__(self) -> None:
        self._exiting: dict[_Child, tuple[str, Any]] = {}

    @contextmanager
    def started(self, directory: str) -> Iterator["ProcessFiles"]:
        """Raises Unavailable."""
        earlier = [waiter for name, waiter in self._exiting.values() if name == directory]
        if len(gevent.joinall(earlier, timeout=_EXIT_SECONDS)) < len(earlier):
            raise Unavailable(f"{directory} does not respond: an earlier access still hangs. Check its disk or mount")
        with translating_os_errors(f"the process that accesses {directory}"):
            child = _Child(directory)
        try:
            yield ProcessFiles(directory, child)
        finally:
            child.kill()
            self._exiting[child] = directory, gevent.spawn(self._collect, child)

    def _collect(self, child: "_Child") -> None:
        with closing(child.socket):
            while child.is_alive():
                gevent.sleep(_POLL_SECONDS)
        del self._exiting[child]


class ProcessFiles:
    """BackupFiles in a directory, after `open` has returned True."""

    def __init__(self, directory: str, child: "_Child") -> None:
        self.name = directory
        self._call = child.call

    def await_start(self) -> None:
        """Returns when the child is ready. Does not access the directory."""
        self._call("ping", [])

    def open(self, own: Iterable[Path], mount_points: Iterable[Path], create: bool, reserve_bytes: int) -> bool:
        """See `prepare_directory` and DirectoryFiles."""
        arguments = [self.name, list(map(str, own)), list(map(str, mount_points)), create, reserve_bytes]
        return bool(self._call("open", arguments)[0])

    def on_same_disk(self, own: Iterable[Path]) -> str:
        """See the function of this name."""
        return str(self._call("on_same_disk", [list(map(str, own))])[0])

    def read(self, path: str, start: int = 0, length: int = 0) -> bytes:
        """See BackupFiles."""
        return self._call("read", [path, start, length])[1]

    def write(self, path: str, data: bytes) -> bool:
        """See BackupFiles."""
        self._call("write", [path], data)
        return False

    def remove(self, path: str) -> bool:
        """See BackupFiles."""
        self._call("remove", [path])
        return False

    def scan(self, folder: str) -> Iterator[tuple[str, int]]:
        """See BackupFiles."""
        number = self._call("begin_scan", [folder])[0]
        while page := self._call("continue_scan", [number])[0]:
            yield from ((path, size) for path, size in page)

    def remove_partial_files(self) -> None:
        """See BackupFiles."""
        self._call("remove_partial_files", [])


class _Child:
    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._turn = Semaphore()
        self._is_killed = False
        self._has_exited = False
        self.socket, theirs = socket.socketpair()
        with closing(theirs):
            os.set_blocking(theirs.fileno(), True)
            self._pid = posix.posix_spawn(
                sys.executable,
                [sys.executable, "-P", "-m", file_worker.__name__],
                {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setpgroup=0,  # so that the front process does not wait for it, and Ctrl-C does not reach it
            )

    def call(self, operation: str, arguments: list[Any], data: bytes = b"") -> tuple[Any, bytes]:
        """An interrupted call kills the child, because its response would be taken for that of the next one."""
        with self._turn:
            if self._is_killed:
                raise Unavailable(f"the access to {self._directory} was interrupted")
            try:
                self.socket.sendall(file_worker.message_head([operation, arguments], data))
                self.socket.sendall(data)
                with self.socket.makefile("rb") as responses:
                    (error, result), data = file_worker.read_message(responses)
            except (OSError, EOFError) as failure:
                self.kill()
                raise Unavailable(f"the process that accesses {self._directory} ended unexpectedly") from failure
            except BaseException:
                self.kill()
                raise
        if error:
            raise _ERRORS.get(error, Unavailable)(result)
        return result, data

    def kill(self) -> None:
        self._is_killed = True
        if self.is_alive():
            os.kill(self._pid, signal.SIGKILL)

    def is_alive(self) -> bool:
        try:
            self._has_exited = self._has_exited or posix.waitpid(self._pid, os.WNOHANG)[0] != 0
        except ChildProcessError:  # the event loop has collected it
            self._has_exited = True
        return not self._has_exited
