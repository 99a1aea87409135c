"""Memory of large buffers, in huge pages where the kernel has them.

A disk takes a write with O_DIRECT in as many pieces as the buffer has in physical memory: 1 MiB is one piece of a huge
page, or 256 small pages. From huge pages such writes are up to twice as fast, and cost half the CPU.
"""

import ctypes
from contextlib import suppress
from mmap import MADV_DONTNEED, MADV_HUGEPAGE, MADV_NOHUGEPAGE, MAP_ANONYMOUS, MAP_PRIVATE, mmap
from typing import Final

from app.core.limits import MIB

_HUGE_BYTES: Final = 2 * MIB
_HUGE_FROM_BYTES: Final = MIB  # of a buffer: smaller ones would leave most of a huge page unused


class Pages:
    """A part of an anonymous mapping. `view` is writable. `is_whole`: no page was given back to the kernel yet."""

    __slots__ = ("_mapping", "_offset", "is_whole", "view")

    def __init__(self, mapping: mmap, offset: int, size: int) -> None:
        self._mapping = mapping
        self._offset = offset
        self.is_whole = True
        self.view = memoryview(mapping)[offset : offset + size]

    def free(self, start: int, end: int) -> None:
        """Give the pages of [start, end) back to the kernel; they read as zeros then. From now on memory is taken in
        small pages: a huge one would come back with the first byte that is written."""
        if self.is_whole:
            self.is_whole = False
            with suppress(OSError):  # a kernel without huge pages
                self._mapping.madvise(MADV_NOHUGEPAGE, self._offset, len(self.view))
        if end > start:
            self._mapping.madvise(MADV_DONTNEED, self._offset + start, end - start)


def prefer_huge_pages(mapping: mmap, start: int, size: int) -> None:
    """Ask for huge pages in a part of a mapping, if it can contain one."""
    if size >= _HUGE_BYTES:
        with suppress(OSError):  # a kernel without huge pages
            mapping.madvise(MADV_HUGEPAGE, start, size)


def map_pages(size: int) -> list[Pages]:
    """New memory for buffers of `size` bytes, whole pages: for one, or for as many as fill a huge page. Raises
    OSError."""
    if size < _HUGE_FROM_BYTES:
        return [Pages(mmap(-1, size, MAP_PRIVATE | MAP_ANONYMOUS), 0, size)]
    total = max(size, _HUGE_BYTES)
    mapping = mmap(-1, total + _HUGE_BYTES, MAP_PRIVATE | MAP_ANONYMOUS)  # what is never touched takes no memory
    begin = -ctypes.addressof(ctypes.c_char.from_buffer(mapping)) % _HUGE_BYTES
    prefer_huge_pages(mapping, begin, total)
    return [Pages(mapping, begin + at, size) for at in range(0, total, size)]
