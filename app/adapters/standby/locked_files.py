"""Read-only descriptors of the files that SQLite locks: a database and the index of its log.

Closing any descriptor of a file drops all POSIX locks that the process holds on it, including SQLite's (fcntl(2)). So
a process has one descriptor for each such file, and keeps it for as long as a connection may lock the file. That ends
when the file is deleted and has no lock left, because no new connection can open it then. SQLite deletes the index
when the last connection closes.
"""

import fcntl
import os
import struct
from dataclasses import dataclass
from typing import Final

from gevent import monkey

_FLOCK: Final = struct.Struct("hhqqi4x")  # struct flock: type, whence, start, length, pid
_F_OFD_GETLK: Final = 36  # unlike F_GETLK, it reports this process's locks too; some builds of Python lack the name
_F_OFD_SETLK: Final = 37
_SHARED_RANGE: Final = (0x4000_0002, 510)  # the start and length of SQLite's shared lock on a database


@dataclass(slots=True)
class _Shared:
    fd: int
    status: os.stat_result  # identifies the file
    users: int = 0  # LockedFile objects that are not closed


_lock: Final = monkey.get_original("_thread", "allocate_lock")()
_shared: Final[list[_Shared]] = []


class LockedFile:
    """One use of the shared descriptor. `fd` is valid until `close`, and must not be passed to `os.close`."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Raises OSError."""
        close_deleted()
        status = os.stat(path)
        with _lock:
            shared = next((each for each in _shared if os.path.samestat(each.status, status)), None)
            if shared is None:
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
                shared = _Shared(fd, os.fstat(fd))
                _shared.append(shared)
            shared.users += 1
        self._shared = shared
        self.fd = shared.fd

    def close(self) -> None:
        """End this use. Idempotent."""
        with _lock:
            if self.fd >= 0:
                self._shared.users -= 1
                self.fd = -1
        close_deleted()


def close_deleted() -> None:
    """Close the descriptors of deleted files that are neither used nor locked. Call it after closing what may have been
    the last connection to a database."""
    with _lock:
        finished = [each for each in _shared if not each.users and _is_deleted_and_unlocked(each.fd)]
        for each in finished:
            _shared.remove(each)
    for each in finished:
        os.close(each.fd)  # outside the lock, since it frees the file's blocks


def keep_log(fd: int, *, is_kept: bool) -> None:
    """Take or release the shared lock of a connection to the database `fd`. The last connection deletes the log when
    it closes, and with this lock none is the last. Raises OSError."""
    kind = fcntl.F_RDLCK if is_kept else fcntl.F_UNLCK
    fcntl.fcntl(fd, _F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, *_SHARED_RANGE, 0))


def idle_descriptors() -> set[int]:
    """The descriptors that are kept only because their files may still be locked."""
    with _lock:
        return {each.fd for each in _shared if not each.users}


def _is_deleted_and_unlocked(fd: int) -> bool:
    try:
        if os.fstat(fd).st_nlink:
            return False
        conflict = fcntl.fcntl(fd, _F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
    except OSError:  # the locks are unknown, so the descriptor stays open
        return False
    return bool(_FLOCK.unpack(conflict)[0] == fcntl.F_UNLCK)
