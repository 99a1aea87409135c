"""Derives the sizes of a database member's caches and logs from the usable memory. All values are bytes."""

from app.core.limits import GIB, MIB


def database_buffer_pool(memory: int) -> int:
    """A quarter of the memory, because members often share their hosts with other roles."""
    return max(memory // 4 // (128 * MIB), 1) * 128 * MIB


def galera_cache(buffer_pool: int, disk_room: int) -> int:
    """The file of recent transactions. A member that has missed more than it holds needs a full copy."""
    least = min(max(buffer_pool // 2, 16 * MIB), 2 * GIB)
    return max(least, min(2 * buffer_pool, disk_room) // GIB * GIB) if buffer_pool > GIB else least


def redo_log(buffer_pool: int, disk_room: int) -> int:
    """A state transfer fails if the donor's redo log wraps before it is copied, so a small pool gets a larger share."""
    least = min(max(buffer_pool // 4 // MIB * MIB, 16 * MIB), 2 * GIB)
    return max(least, min(2 * buffer_pool, GIB, disk_room) // (128 * MIB) * 128 * MIB)
