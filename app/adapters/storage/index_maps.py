"""The sizes of the memory maps of a device index. A map takes address space, not memory or disk space.

A map cannot grow while other threads use it, so it is as large as the address space allows: INDEX_MAP_BYTES on most
machines, and 4 GiB with the 39-bit addresses of many ARM boards. An index that outgrows it is opened again.
"""

import ctypes
import mmap
import resource
from pathlib import Path
from typing import Final

from app.adapters.storage.index_walk import RECENT_FILE
from app.core.limits import INDEX_MAP_BYTES, MIB
from app.runtime.presence import exists

_SHARES: Final = 128  # the maps of 64 devices take about half of the address space
_RECENT_DIVISOR: Final = 16
_GROWTH_BYTES_MIN: Final = 64 * MIB  # much more than is written between two checks of `is_outgrown`
_NO_ACCESS: Final = 0  # PROT_NONE, which needs no memory


def map_bytes(file: Path) -> int:
    """The size of the map for one of the files of an index, which may be missing. Raises OSError."""
    share = min(INDEX_MAP_BYTES, address_space_bytes() // _SHARES)
    if file.name == RECENT_FILE:
        share //= _RECENT_DIVISOR
    size = file.stat().st_size if exists(file) else 0
    return max(share, 2 * size + _GROWTH_BYTES_MIN) // MIB * MIB


def is_outgrown(file_bytes: int, mapped_bytes: int) -> bool:
    """Whether a file is close to the end of its map."""
    return 4 * file_bytes > 3 * mapped_bytes


def address_space_bytes() -> int:
    """The address space of this process. Linux places new mappings near its end."""
    with mmap.mmap(-1, mmap.PAGESIZE) as page:
        address = ctypes.addressof(ctypes.c_char.from_buffer(page))
    available = 1 << address.bit_length()
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    return available if limit == resource.RLIM_INFINITY else min(available, limit)


def can_map(size: int) -> bool:
    """Whether this process has `size` contiguous bytes of address space left."""
    try:
        mmap.mmap(-1, size, mmap.MAP_PRIVATE, _NO_ACCESS).close()
    except OSError:  # that is the result
        return False
    return True
