"""Memory of buffers: parts of one mapping do not disturb each other, and what is freed is freed."""

import ctypes
from mmap import PAGESIZE

import pytest

from app.core.limits import CHUNK_BYTES_MAX, KIB, MIB
from app.runtime.pages import Pages, map_pages


def address_of(pages: Pages) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(pages.view))


def resident(pages: Pages) -> int:
    """Bytes of the buffer that are in memory."""
    flags = (ctypes.c_ubyte * (len(pages.view) // PAGESIZE))()
    found = ctypes.CDLL(None).mincore(ctypes.c_void_p(address_of(pages)), ctypes.c_size_t(len(pages.view)), flags)
    assert found == 0
    return sum(flag & 1 for flag in flags) * PAGESIZE


@pytest.mark.parametrize("size", [64 * KIB, MIB, CHUNK_BYTES_MAX])
def test_buffers_that_share_a_mapping_keep_their_own_bytes(size):
    every = map_pages(size)
    for number, pages in enumerate(every, 1):
        assert len(pages.view) == size
        pages.view[:] = bytes([number]) * size
    every[0].free(0, size // 2)
    assert every[0].view[: size // 2] == bytes(size // 2)
    assert every[0].view[size // 2 :] == b"\x01" * (size // 2)
    for number, pages in enumerate(every[1:], 2):
        assert pages.is_whole
        assert pages.view == bytes([number]) * size


def test_large_buffers_begin_with_a_huge_page():
    assert address_of(map_pages(MIB)[0]) % (2 * MIB) == 0
    assert address_of(map_pages(CHUNK_BYTES_MAX)[0]) % (2 * MIB) == 0


def test_a_freed_buffer_takes_as_much_memory_as_is_written_again():
    [pages] = map_pages(CHUNK_BYTES_MAX)
    pages.view[:] = b"x" * CHUNK_BYTES_MAX
    assert resident(pages) >= CHUNK_BYTES_MAX
    pages.free(0, CHUNK_BYTES_MAX)
    pages.view[5 * MIB] = 1
    assert resident(pages) <= 64 * KIB
