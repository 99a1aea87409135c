"""Allocates and frees disk space within a file, by fallocate(2).

posix_fallocate is not used: on file systems without fallocate (FUSE, 9p, NFS before 4.2) glibc emulates it by writing a
zero into each block. That is slow, and corrupts a file that another process writes to at the same time.
"""

import ctypes
import errno
import os
from typing import Final

_KEEP_SIZE: Final = 1
_PUNCH_HOLE: Final = 2
_UNSUPPORTED: Final = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)

_libc = ctypes.CDLL(None, use_errno=True)
_libc.fallocate64.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64]


def allocate(fd: int, offset: int, length: int) -> bool:
    """Allocate the blocks of [offset, offset + length), and extend the file when it is shorter. False, and no change,
    on file systems without fallocate. Raises OSError, for example ENOSPC."""
    while _libc.fallocate64(fd, 0, offset, length) != 0:
        error = ctypes.get_errno()
        if error in _UNSUPPORTED:
            return False
        if error != errno.EINTR:
            raise OSError(error, os.strerror(error))
    return True


def reserve(fd: int, offset: int, length: int) -> bool:
    """Allocate the blocks of [offset, offset + length) without changing the size or content of the file, so that it can
    grow on a full file system. False without enough space or support."""
    return bool(_libc.fallocate64(fd, _KEEP_SIZE, offset, length) == 0)


def punch(fd: int, offset: int, length: int) -> bool:
    """Free the whole blocks within [offset, offset + length); the range then reads as zeros. False when the file system
    does not support it."""
    return length <= 0 or _libc.fallocate64(fd, _PUNCH_HOLE | _KEEP_SIZE, offset, length) == 0
