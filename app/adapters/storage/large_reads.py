"""Reads large ranges of a segment from the disk, in large requests, whatever the disk's readahead.

The first read of a range bypasses the page cache, which takes half the CPU time and displaces nothing. It leaves only
the last whole page of the range in the cache, as a mark. A read that finds the mark fills the cache. All processes see
the mark, and the kernel evicts it as it would have evicted the data.

Except for `is_marked`, functions block, run in native threads and raise OSError.
"""

import os
from contextlib import suppress
from mmap import MAP_PRIVATE, PAGESIZE, mmap
from typing import Final

from app.adapters.storage import segments
from app.core.limits import KIB, MIB
from app.runtime.page_cache import CacheProbe, fill_without_waiting, read_direct

_REQUEST_BYTES: Final = MIB
_ADVICE_BYTES: Final = (_REQUEST_BYTES, 128 * KIB)  # the kernel shortens each advice to the disk's largest request
_DISCARDED: Final = memoryview(mmap(-1, _REQUEST_BYTES, MAP_PRIVATE))  # written by all threads, never read


def is_marked(is_cached: CacheProbe, fd: int, offset: int, length: int) -> bool:
    """Whether a range of at least two pages was read recently."""
    return is_cached(fd, _mark_of(offset, length), PAGESIZE)


def _mark_of(offset: int, length: int) -> int:
    """A write leaves the partial page after it in the cache, and the readahead of another record the first pages."""
    return (offset + length) // PAGESIZE * PAGESIZE - PAGESIZE


def read_past_cache(fd: int, offset: int, length: int, room: memoryview) -> int:
    """Read a range in one request, and mark it. Returns the bytes read, which are fewer if the file ends before.

    `offset` and `room` are aligned to the pages of a segment. Without direct I/O, the page cache is used.
    """
    done = min(length, read_direct(fd, offset, room))
    if done < length:
        prefetch(fd, offset + done, length - done)
    while done < length and (count := os.preadv(fd, [room[done:length]], offset + done)):
        done += count
    _advise(fd, _mark_of(offset, length), PAGESIZE)
    return done


def prefetch(fd: int, offset: int, length: int) -> None:
    """Start to read exactly this range into the page cache."""
    end = offset + length
    for step in _ADVICE_BYTES:
        for start in range(offset, end, step):
            _advise(fd, start, end - start if step == _REQUEST_BYTES else min(step, end - start))


def _advise(fd: int, offset: int, length: int) -> None:
    with suppress(OSError):  # only advice: a read of the range reports the errors of the disk
        os.posix_fadvise(fd, offset, length, os.POSIX_FADV_WILLNEED)


def read_into_cache(fd: int, offset: int, length: int, *, is_repeated: bool) -> bool:
    """Return once a range is in the page cache; False if the file ends before.

    A range that `is_repeated` goes through the kernel's readahead. Only readahead creates large folios, from which
    every later sendfile takes a fifth less CPU time. It also loads the following records, which are not verified.
    """
    if not (is_repeated and segments.expire_verifications(fd)):
        prefetch(fd, offset, length)
        return _read_all(fd, offset, length)
    with segments.with_readahead(fd) as source:
        return _read_all(source, offset, length)


def _read_all(fd: int, offset: int, length: int) -> bool:
    """The folios of readahead grow with each of its requests, so the first ones are small."""
    end = offset + length
    step = PAGESIZE
    while offset < end:
        room = _DISCARDED[: min(step, end - offset)]
        step = min(2 * step, _REQUEST_BYTES)
        count = len(room)
        if not fill_without_waiting(fd, offset, room):
            prefetch(fd, offset, count)  # without any readahead, the kernel would request single pages
            count = os.preadv(fd, [room], offset)
        if not count:
            return False
        offset += count
    return True
