"""The memory that the downloads of one process hold for their clients. Manual: docs/reference/sizing.md.

A piece cannot be taken back while it is being sent, and a slow client may need minutes for it. If downloads waited for
each other's pieces, slow clients would therefore stop all others. Instead, each download has a *place*, which pays for
one piece of SMALLEST_PIECE_BYTES, and never waits once it has begun. Only larger pieces come from the shared memory.

The shared memory is divided equally, again before each piece. Clients that have not proved to be fast get at most half
of it. With 128 MiB, 16 of them read at full size (4 MiB each), and 600 get 109 KiB each. A fast client beside those
600 has the other 64 MiB after its first MiB.
"""

from collections import deque
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from gevent.lock import Semaphore

from app.core import limits
from app.core.limits import KIB, MIB
from app.runtime.fair_budget import FairBudget

SMALLEST_PIECE_BYTES: Final = limits.BLOCK_BYTES
PLACE_BYTES: Final = 192 * KIB  # the smallest piece, the socket's shortest send queue, and the request's objects
_CHUNK_ENTRY_BYTES: Final = KIB  # of each chunk that a download has looked up ahead, with its part
_SMALLEST_READ_BYTES: Final = 512 * KIB  # while the smallest piece is decompressed or rebuilt
_WAITING_MAX: Final = 2_048
_FAST_BYTES_PER_S: Final = 4 * MIB
_FAST_LEAD_BYTES: Final = MIB  # more than the buffers of both sockets accept from a client that reads nothing
_LEAD_BYTES_MAX: Final = 4 * MIB  # so a pause of a second makes a client slow
_DISK_WAIT_SECONDS: Final = 0.01  # about one seek; a shorter wait was for a processor or the network
_MEASURED_BYTES_MIN: Final = 16 * MIB  # before that, the buffers of the sockets make a client look faster than it is
_AHEAD_KEPT_BYTES: Final = 16 * limits.CHUNK_BYTES_MAX  # are sent without such a wait before readahead is back to one


class _Group:
    """The fast or the other downloads: their number, and their bytes of the shared memory."""

    __slots__ = ("count", "held")

    def __init__(self) -> None:
        self.count = 0
        self.held = 0


class Download:
    """A read outside the budget, which always gets `wanted` bytes: as much as it holds at full speed.

    `has_waited`: time passed before it could begin.
    """

    has_waited = False

    def __init__(self, wanted: int) -> None:
        self.wanted = wanted

    def allowance(self) -> int:
        """The bytes that it may hold from now on: `wanted` or fewer, but enough for the smallest piece."""
        return self.wanted

    @property
    def is_fast(self) -> bool:
        """Whether its client has lately accepted pieces quickly."""
        return True

    @property
    def is_starved(self) -> bool:
        """Whether its client is fast, and has lately waited for the disks longer than it took for the pieces."""
        return False

    def reading(self) -> AbstractContextManager[object]:
        """Held while a piece is read with less than `wanted`."""
        return nullcontext()

    def record(self, length: int, seconds: float, read_s: float = 0.0) -> None:
        """The client took this long to accept a piece, which took `read_s` to read."""

    def add_chunks(self, count: int) -> None:
        """It keeps the entries of this many chunks."""

    def close(self) -> None:
        """Return its memory. Idempotent."""


class _BudgetedDownload(Download):
    """A read with a place. `_lead`: the bytes by which its client is ahead of one that reads _FAST_BYTES_PER_S."""

    def __init__(self, budget: "DownloadBudget", wanted: int) -> None:
        self.wanted = wanted
        self._budget = budget
        self._places = budget.places
        self._place_bytes = PLACE_BYTES
        self._group = budget.slow
        self._group.count += 1
        self._held = 0
        self._lead = 0.0
        self._waited_s = 0.0  # for the disks, less the time that the client has taken since
        self._starved_bytes = 0  # until `is_starved` ends
        self._sent_bytes = 0
        self._sent_s = 0.0

    def allowance(self) -> int:
        budget = self._budget
        self._leave_group()
        self._group = budget.fast if self.is_fast else budget.slow
        self._group.count += 1
        share = min(self.wanted, budget.share_of(self._group))
        self._held = share if share > SMALLEST_PIECE_BYTES else 0
        self._group.held += self._held
        return max(share, SMALLEST_PIECE_BYTES)

    @property
    def is_fast(self) -> bool:
        return self._lead >= _FAST_LEAD_BYTES

    @property
    def is_starved(self) -> bool:
        return self.is_fast and self._starved_bytes > 0

    def reading(self) -> AbstractContextManager[object]:
        return nullcontext() if self.is_fast and self._held else self._budget.small_reads

    def record(self, length: int, seconds: float, read_s: float = 0.0) -> None:
        self._lead = max(0.0, min(self._lead + length - seconds * _FAST_BYTES_PER_S, _LEAD_BYTES_MAX))
        self._sent_bytes += length
        self._sent_s += seconds
        if self._sent_bytes <= _MEASURED_BYTES_MIN:  # on a full link, chunks ahead would delay the one being sent
            seconds = max(seconds, 2 * length * min(self._budget.recent_s_per_byte, default=0.0))
        self._waited_s = max(0.0, self._waited_s + (read_s if read_s >= _DISK_WAIT_SECONDS else 0.0) - seconds)
        self._starved_bytes -= length
        if self._waited_s >= _DISK_WAIT_SECONDS and self.is_fast:
            self._waited_s, self._starved_bytes = 0.0, _AHEAD_KEPT_BYTES

    def add_chunks(self, count: int) -> None:
        self._place_bytes += count * _CHUNK_ENTRY_BYTES
        self._places.used += count * _CHUNK_ENTRY_BYTES  # later downloads wait for it

    def close(self) -> None:
        if self._place_bytes:
            self._leave_group()
            self._places.give(self._place_bytes)
            self._place_bytes = 0
            if self._sent_bytes >= _MEASURED_BYTES_MIN:
                self._budget.recent_s_per_byte.append(self._sent_s / self._sent_bytes)

    def _leave_group(self) -> None:
        self._group.count -= 1
        self._group.held -= self._held


class DownloadBudget:
    """For greenlets of one thread. `recent_s_per_byte`: what the clients of the last large downloads took."""

    def __init__(self, shared_bytes: int, places_bytes: int) -> None:
        self.recent_s_per_byte: deque[float] = deque(maxlen=4)
        self.slow = _Group()
        self.fast = _Group()
        self.limit(shared_bytes, places_bytes)

    def limit(self, shared_bytes: int, places_bytes: int) -> None:
        """Set the sizes, before the first download."""
        self.shared_bytes = shared_bytes
        self.places = FairBudget("downloads", places_bytes, _WAITING_MAX, limits.RESPONSE_SILENCE_SECONDS_MAX)
        self.small_reads = Semaphore(max(1, shared_bytes // _SMALLEST_READ_BYTES))

    def begin(self, wanted: int, owner: str = "") -> Download:
        """Wait for a place; a download of one small piece needs none. `wanted`: as in Download. `owner`: as in
        FairBudget. Raises Overloaded."""
        if wanted <= SMALLEST_PIECE_BYTES:
            return Download(wanted)
        has_waited = not self.places.try_take(PLACE_BYTES)
        if has_waited:
            self.places.take(PLACE_BYTES, owner)
        download = _BudgetedDownload(self, wanted)
        download.has_waited = has_waited
        return download

    def may_pause(self, seconds: float) -> bool:
        """Whether a client that has accepted nothing for this long keeps its place.

        One with a rate limit reads megabytes at once, and then pauses until its average has fallen to the limit.
        """
        is_place_free = not self.places.waiting and self.places.used + PLACE_BYTES <= self.places.size
        return is_place_free and seconds < limits.DOWNLOAD_PAUSE_SECONDS_MAX

    def share_of(self, group: _Group) -> int:
        """The bytes that one more member of a group can get now."""
        total = self.shared_bytes - self.slow.held if group is self.fast else self.shared_bytes // 2
        return min(total // group.count, total - group.held, self.shared_bytes - self.slow.held - self.fast.held)


DOWNLOADS: Final = DownloadBudget(limits.BUFFER_BUDGET_BYTES // 2, 4 * limits.BUFFER_BUDGET_BYTES)
