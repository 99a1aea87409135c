"""What is in the page cache, and where a hole can be punched without changing data that a socket has yet to deliver.

sendfile(2) queues references to the page cache, not copies. They outlive the call, and over loopback even the
acknowledgement. Punching a hole detaches the folios that are wholly within it, which leaves their bytes intact, but it
writes zeros into a folio that crosses an end of the hole. A client would receive those zeros.
"""

import ctypes
import errno
import mmap
import os
from collections.abc import Callable, Iterable
from typing import Final

from app.runtime.disk_space import file_system_magic

FOLIO_BYTES_MAX: Final = mmap.PAGESIZE * mmap.PAGESIZE // 8
"""A huge page. A folio is aligned to its size, which is a power of two."""
_EVICTED_BYTES_MAX: Final = 2 << 20  # a larger folio counts as in use; with 64 KiB pages, a huge page has 512 MiB
_NOWAIT: int = getattr(os, "RWF_NOWAIT", 8)  # a Python built for old systems lacks it
_TMPFS_MAGIC: Final = 0x01021994
_OVERLAYFS_MAGIC: Final = 0x794C7630
_MAP_FAILED: Final = ctypes.c_void_p(-1).value
_CACHESTAT: Final = 451  # the number of the system call, on x86-64 and arm64
_LOWEST_BIT: Final = bytes(value & 1 for value in range(256))
_BEYOND_ANY_FILE: Final = 1 << 40
_Range: Final = ctypes.c_uint64 * 2  # struct cachestat_range: offset, length
_Vector: Final = ctypes.c_size_t * 2  # struct iovec: address, length
_Counts: Final = ctypes.c_uint64 * 5  # struct cachestat, which begins with the cached pages

CacheProbe = Callable[[int, int, int], bool]
"""Whether all of a range (descriptor, offset, length) is in the page cache. Never waits for the disk."""

_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap64.restype = ctypes.c_void_p
_libc.mmap64.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64]
_libc.mincore.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p]
_libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_syscall = ctypes.PyDLL(None).syscall  # keeps the interpreter lock
_syscall.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_long]


def safe_hole(fd: int, start: int, end: int) -> tuple[int, int]:
    """[start, end) without the folio at either end if that is in use; possibly empty.

    The caller must prevent new reads of the range.
    """
    if _is_in_use(fd, start):
        start = min(end, start + -start % FOLIO_BYTES_MAX)
    if start < end and _is_in_use(fd, end - 1):
        end = max(start, end - end % FOLIO_BYTES_MAX)
    return start, end


def _is_in_use(fd: int, offset: int) -> bool:
    """Whether the folio of a byte cannot be evicted. Only a range that contains all of a folio evicts it, so the range
    grows step by step, which spares the neighbouring folios.

    tmpfs evicts nothing, and has large folios only if it is mounted with `huge`.
    """
    size = mmap.PAGESIZE
    while _is_cached(fd, offset):
        if size > _EVICTED_BYTES_MAX:
            return file_system_magic(fd) != _TMPFS_MAGIC
        os.posix_fadvise(fd, offset - offset % size, size, os.POSIX_FADV_DONTNEED)
        size *= 2
    return False


def _is_cached(fd: int, offset: int) -> bool:
    """True also if that is unknown. mincore(2) is asked first, because it does not access the disk. A system call
    filter may deny it."""
    found = _mincore(fd, offset, 1)
    return not is_evicted(fd, offset) if found is None else found


def find_cache_probe(fd: int) -> CacheProbe | None:
    """The cheapest probe that works for a file whose first page was just read. None if there is none, as on ZFS.

    Each is tried, because they fail in different ways. cachestat(2) requires Linux 6.5, and finds nothing on overlayfs.
    mincore(2) reports all pages as cached if the process may not write the file. A system call filter may deny both.
    """
    return _first_working((_is_counted, is_resident, _are_samples_readable), fd, 0)


def find_passive_probe(fd: int, cached_offset: int) -> CacheProbe | None:
    """As `find_cache_probe`, among the probes that never start to read a missing page."""
    return _first_working((_is_counted, is_resident), fd, cached_offset)


def _first_working(probes: Iterable[CacheProbe], fd: int, cached_offset: int) -> CacheProbe | None:
    return next((one for one in probes if one(fd, cached_offset, 1) and not one(fd, _BEYOND_ANY_FILE, 1)), None)


def _is_counted(fd: int, offset: int, length: int) -> bool:
    """cachestat(2) also counts pages that are still being read, so one of the last to arrive is tested."""
    counts = _Counts()
    if _syscall(_CACHESTAT, fd, _Range(offset, length), counts, 0) or counts[0] < _page_count(offset, length):
        return False
    # A file system that has shut down keeps its pages, but sends none.
    return _read_error(fd, _late_sample(offset, length)) not in (errno.EAGAIN, errno.EIO)


def is_resident(fd: int, offset: int, length: int) -> bool:
    """The only probe that excludes every page that is still being read. Always False if mincore(2) is denied."""
    return bool(_mincore(fd, offset, length))


def _are_samples_readable(fd: int, offset: int, length: int) -> bool:
    """Tests only two pages, and starts to read the first one that is missing."""
    return all(fill_without_waiting(fd, at, bytearray(1)) for at in (offset, _late_sample(offset, length)))


def _late_sample(offset: int, length: int) -> int:
    """A byte before the last whole page of a range. That page may be cached alone, to mark the range as read."""
    return max(offset, offset + length - 2 * mmap.PAGESIZE - 1)


def _page_count(offset: int, length: int) -> int:
    return (offset + length - 1) // mmap.PAGESIZE - offset // mmap.PAGESIZE + 1


def _mincore(fd: int, offset: int, length: int) -> bool | None:
    """Whether all pages of a range are cached. None if a system call fails."""
    pages = _page_count(offset, length)
    size = pages * mmap.PAGESIZE
    address = _libc.mmap64(None, size, mmap.PROT_READ, mmap.MAP_SHARED, fd, offset - offset % mmap.PAGESIZE)
    if address == _MAP_FAILED:
        return None
    try:
        flags = ctypes.create_string_buffer(pages)
        return None if _libc.mincore(address, size, flags) else 0 not in flags.raw.translate(_LOWEST_BIT)
    finally:
        _libc.munmap(address, size)


def read_without_waiting(fd: int, offset: int, length: int) -> bytearray | None:
    """Bytes of a file if all of them are in the page cache. None also if the kernel does not say."""
    data = bytearray(length)
    return data if fill_without_waiting(fd, offset, data) else None


def fill_without_waiting(fd: int, offset: int, buffer: bytearray | memoryview) -> bool:
    """As `read_without_waiting`, into a buffer. False if it could not be filled."""
    try:
        return _read_cached(fd, offset, buffer) == len(buffer)
    except OSError:
        return False


def read_direct(fd: int, offset: int, room: memoryview) -> int:
    """The bytes read with O_DIRECT; 0 where it is not supported. Raises OSError."""
    try:
        direct = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
    except OSError:  # the read through the page cache reports its own errors
        return 0
    try:
        return os.preadv(direct, [room], offset)
    except OSError as error:
        if error.errno != errno.EINVAL:  # the file system requires another alignment
            raise
        return 0
    finally:
        os.close(direct)


def is_evicted(fd: int, offset: int) -> bool:
    """Whether the kernel says that a byte is not in the page cache. Some file systems do not say."""
    return _read_error(fd, offset) == errno.EAGAIN


def _read_error(fd: int, offset: int) -> int | None:
    """The errno of reading one byte without waiting."""
    try:
        _read_cached(fd, offset, bytearray(1))
    except OSError as error:
        return error.errno
    return None


def _read_cached(fd: int, offset: int, buffer: bytearray | memoryview) -> int:
    """Raises OSError, with EAGAIN if the bytes are not cached.

    overlayfs rejects RWF_NOWAIT, although it reads from the page cache of a local file system, so mincore(2) is asked.
    A network file system could wait for its server even then.
    """
    try:
        return _read_with_nowait(fd, offset, buffer)
    except OSError as error:
        is_overlay = error.errno == errno.EOPNOTSUPP and file_system_magic(fd) == _OVERLAYFS_MAGIC
        if not is_overlay or _mincore(fd, _BEYOND_ANY_FILE, 1) is not False:  # it is denied, or reports all pages
            raise
    if not is_resident(fd, offset, len(buffer)):
        raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))
    return os.preadv(fd, [buffer], offset)


def _read_with_nowait(fd: int, offset: int, buffer: bytearray | memoryview) -> int:
    """preadv2(2) with RWF_NOWAIT. Raises OSError."""
    try:
        return os.preadv(fd, [buffer], offset, _NOWAIT)
    except NotImplementedError:  # conda-forge's and uv's Pythons are built for a C library without that call
        return _read_cached_with_libc(fd, offset, buffer) if len(buffer) else 0


def _read_cached_with_libc(fd: int, offset: int, buffer: bytearray | memoryview) -> int:
    if not hasattr(_libc, "preadv64v2"):
        raise OSError(errno.ENOSYS, "the C library lacks preadv2")
    first_byte = ctypes.c_char.from_buffer(buffer)
    vector = _Vector(ctypes.addressof(first_byte), len(buffer))
    count: int = _libc.preadv64v2(fd, vector, 1, ctypes.c_int64(offset), _NOWAIT)
    if count < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return count
