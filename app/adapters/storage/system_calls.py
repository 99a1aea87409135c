"""File locks, complete writes, and the translation of their errors. Functions block."""

import errno
import fcntl
import os
import struct

from app.core.errors import Full, StoreError
from app.ports.storage import DiskError

_FULL = (errno.ENOSPC, errno.EDQUOT)
_LOCKED = (errno.EAGAIN, errno.EACCES)
_FLOCK = struct.Struct("hhqqi4x")  # struct flock of 64-bit Linux: type, whence, start, length, pid


def allocated_bytes(fd: int) -> int:
    """The space that a file occupies. Raises OSError."""
    return os.fstat(fd).st_blocks * 512


def store_error(error: OSError, doing: str) -> StoreError:
    """The store error for a failed system call: Full when there is no space, otherwise DiskError."""
    kind = Full if error.errno in _FULL else DiskError
    return kind(f"{doing}: {os.strerror(error.errno or 0)}")


def is_full(error: OSError) -> bool:
    """Whether the file system had no space. The file is still intact then."""
    return error.errno in _FULL


def has_shut_down(fd: int) -> bool:
    """Whether the file system of a regular file rejects all reads, as after its disk was disconnected. Does no I/O."""
    try:
        os.pread(fd, 1, os.fstat(fd).st_size)
    except OSError as error:
        return error.errno == errno.EIO
    return False


def revoke(fd: int) -> None:
    """Release the file of a descriptor, but keep its number. Calls on it then fail with EBADF. Raises OSError."""
    unreadable = os.open("/", os.O_PATH | os.O_CLOEXEC)
    try:
        os.dup2(unreadable, fd, inheritable=False)
    finally:
        os.close(unreadable)


def try_lock_file(fd: int) -> bool:
    """Take the file's flock without waiting; False when another descriptor holds it. Freed with the descriptor."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in _LOCKED:
            return False
        raise
    return True


def try_lock_byte_shared(fd: int, offset: int) -> bool:
    """Take a shared lock on one byte. False when another descriptor holds it exclusively."""
    return _lock_byte(fd, offset, fcntl.F_RDLCK)


def try_lock_byte(fd: int, offset: int) -> bool:
    """Take an exclusive lock on one byte. False when another descriptor holds any. The descriptor must be writable."""
    return _lock_byte(fd, offset, fcntl.F_WRLCK)


def is_byte_locked(fd: int, offset: int) -> bool:
    """Whether another descriptor holds a lock on the byte."""
    return find_lock(fd, range(offset, offset + 1)) is not None


def find_lock(fd: int, span: range) -> range | None:
    """The bytes of any one lock that another descriptor holds within a range that is not empty. Raises OSError."""
    found = fcntl.fcntl(fd, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, span.start, len(span), 0))
    kind, _, start, length, _ = _FLOCK.unpack(found)
    return None if kind == fcntl.F_UNLCK else range(start, start + length if length else span.stop)


def wait_for_byte(fd: int, offset: int) -> None:
    """As `try_lock_byte`, but wait for the lock."""
    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0))


def unlock_byte(fd: int, offset: int) -> None:
    """Release this descriptor's lock on one byte."""
    _lock_byte(fd, offset, fcntl.F_UNLCK)


def write_all(fd: int, pieces: list[bytes | memoryview], offset: int) -> None:
    """Write all pieces one after another from `offset` on. Raises OSError."""
    for start in range(0, len(pieces), 1000):  # IOV_MAX is 1024
        group = pieces[start : start + 1000]
        total = sum(map(len, group))
        done = os.pwritev(fd, group, offset)
        if done < total:
            rest = memoryview(b"".join(group))
            while done < total:
                done += os.pwrite(fd, rest[done:], offset + done)
        offset += total


def _lock_byte(fd: int, offset: int, kind: int) -> bool:
    try:
        fcntl.fcntl(fd, fcntl.F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, offset, 1, 0))
    except OSError as error:
        if error.errno in _LOCKED:
            return False
        raise
    return True
