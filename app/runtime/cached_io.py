"""Reads and writes of small ranges that are in the page cache, without releasing the interpreter lock.

A native thread that releases the lock must wait for the busy main thread to give it back, which takes far longer than
the system call. Unlike a memory map, these calls report a truncated file or an I/O error instead of raising SIGBUS.
"""

import ctypes
import os
from typing import Final

_libc: Final = ctypes.PyDLL(None, use_errno=True)
for _function in (_libc.pread64, _libc.pwrite64):
    _function.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int64]
    _function.restype = ctypes.c_ssize_t


class CachedReader:
    """Reads into one buffer of `size` bytes. For one thread at a time."""

    def __init__(self, size: int) -> None:
        self._buffer = ctypes.create_string_buffer(size)
        self._address = ctypes.addressof(self._buffer)
        self._view = memoryview(self._buffer).cast("B")

    def read(self, fd: int, length: int, offset: int) -> memoryview:
        """As os.pread, at most the size of the buffer. The result is valid until the next call. Raises OSError."""
        count = _libc.pread64(fd, self._address, min(length, len(self._view)), offset)
        if count < 0:
            raise _error()
        return self._view[:count]


def write_cached(fd: int, data: bytes, offset: int) -> None:
    """Write all of `data`. Raises OSError."""
    while data:
        count = _libc.pwrite64(fd, data, len(data), offset)
        if count < 0:
            raise _error()
        data, offset = data[count:], offset + count


def _error() -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))
