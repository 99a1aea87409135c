"""How many bytes of uploads the workers of a node may have in progress together. Pure.

The capacity of a node is unknown: it depends on disks, links, the database and the processors, and changes with a
rebuild. But work beyond the capacity only waits in some queue, so the time to store a chunk grows with the load. The
window is therefore steered so that this time is about TARGET_SECONDS, which is long enough to keep everything busy.

Example: the disks store 8 MiB/s, and the window is 64 MiB. Each chunk takes 8 s, and takes 7/8 of its own size off the
window. After one round the window would be 8 MiB, one second of work; it stops at two or three chunks.
"""

from typing import Final

from app.core.limits import CHUNK_BYTES_MAX, KIB

TARGET_SECONDS: Final = 1.0
BYTES_MIN: Final = 3 * CHUNK_BYTES_MAX  # one chunk is received while two are stored
BYTES_MIN_SLOW: Final = 2 * CHUNK_BYTES_MAX  # once storing takes so long that receiving hardly counts
SLOW_SECONDS: Final = 4.0
BYTES_MIN_BUSY: Final = (
    CHUNK_BYTES_MAX  # for small uploads at busy processors, where each one delays all other requests
)
BYTES_INITIAL: Final = 4 * CHUNK_BYTES_MAX
REQUEST_BYTES: Final = 512 * KIB  # as much work as the fixed part of a request: its signature and its commit
KEPT_MS: Final = 10_000  # without a waiting upload; then the size says nothing about the next burst
_GROWTH_MAX: Final = 4.0  # times the cost of a chunk


def cost_of(size: int) -> int:
    """The part of the window that the next chunk of a body takes, if `size` bytes are left."""
    return min(size, CHUNK_BYTES_MAX) + REQUEST_BYTES


def after_slow_chunk(window: int, load: int, cost: int, seconds: float, *, is_busy: bool) -> int:
    """The window after a chunk took longer than TARGET_SECONDS. `load`: what is in progress, with that chunk.

    `is_busy`: it was a small upload, and the processors are the limit.
    """
    least = BYTES_MIN_BUSY if is_busy else BYTES_MIN_SLOW if seconds > SLOW_SECONDS else BYTES_MIN
    return max(least, min(window, load) - int(cost * (1 - TARGET_SECONDS / seconds)))


def after_fast_chunk(window: int, load: int, cost: int, seconds: float) -> int:
    """The window after a chunk took less than TARGET_SECONDS, while others were waiting."""
    factor = min(_GROWTH_MAX, TARGET_SECONDS / seconds - 1) if seconds > 0 else _GROWTH_MAX
    is_used = 2 * load >= window  # otherwise nothing shows that the node could bear more
    return window + int(cost * factor) if is_used else window


def after_idle_time(window: int, load: int) -> int:
    """The window after uploads have waited although nothing was being stored."""
    return max(window, 2 * load)


def after_rest(window: int, load: int) -> int:
    """The window after KEPT_MS in which nothing had to wait."""
    return max(BYTES_INITIAL, min(window, 2 * load))
