"""Reads and verifies the payload of a record without waiting for the disk."""

from typing import Final

from app.adapters.storage import segment_format
from app.core.limits import BLOCK_BYTES
from app.runtime.page_cache import fill_without_waiting

VERIFIED_AT_ONCE: Final = 4 * BLOCK_BYTES  # fits into a core's cache


def is_cached_and_intact(fd: int, at: int, blocks: range, table: bytes, scratch: memoryview) -> bool:
    """As `read_if_cached`, for the bytes `blocks` of the payload. They pass through `scratch`, and are not kept."""
    return all(
        read_if_cached(fd, at, start, table, scratch[: blocks.stop - start]) for start in blocks[:: len(scratch)]
    )


def read_if_cached(fd: int, at: int, start: int, table: bytes, room: memoryview) -> bool:
    """Fill `room` from byte `start` of the payload at `at`. False unless all of it is in the page cache and intact."""
    for done in range(0, len(room), VERIFIED_AT_ONCE):
        data = room[done : done + VERIFIED_AT_ONCE]
        if not fill_without_waiting(fd, at + start + done, data):
            return False
        if segment_format.damaged_block(table, (start + done) // BLOCK_BYTES, data) is not None:
            return False
    return True
