"""A simulated disk that takes the time of a hard disk for its seeks, bytes and flushes.

It does not reorder requests, and all seeks take the same time.
"""

import struct
import time

from tests.bench.latency.disk import FSYNC, READ, WRITE, Disk
from tests.bench.latency.gauges import shared_numbers

KIB, MIB = 1 << 10, 1 << 20
SEEK_S, FLUSH_S, BYTES_PER_S = 1 / 150, 0.008, 150e6
NEAR_BYTES = 128 * KIB  # a gap that the head passes without a seek
CACHE_BYTES, CACHE_WRITES = 32 * MIB, 256
READAHEAD_BYTES, READ_STREAMS = 256 * KIB, 32
OVERSLEPT_SECONDS_MAX = 0.01
BYTES_READ, BYTES_WRITTEN, BUSY_S, SLOWDOWN = range(4)


class Drive:
    """The position of the head, and the drive's cache. Each method returns the seconds that its request takes."""

    def __init__(self) -> None:
        self._head = 0
        self._unflushed: list[range] = []
        self._read_ahead: dict[int, int] = {}  # from where a recent read ended to where the drive has read

    def read(self, offset: int, size: int) -> float:
        """A read that continues a recent one needs no seek, as far as the drive has read ahead."""
        end, cached_to, seeks = offset + size, self._read_ahead.pop(offset, 0), False
        if end > cached_to:
            seeks, cached_to = self._move(offset, end), end + READAHEAD_BYTES
        elif self._head == offset:  # the head has passed these bytes, so the stream continues without a seek
            self._head = end
        self._read_ahead[end] = cached_to
        if len(self._read_ahead) > READ_STREAMS:
            del self._read_ahead[next(iter(self._read_ahead))]
        return seeks * SEEK_S + size / BYTES_PER_S

    def write(self, offset: int, size: int) -> float:
        """A write next to another one in the cache shares its seek."""
        end = offset + size
        adjoins = any(one.start - NEAR_BYTES <= end and offset <= one.stop + NEAR_BYTES for one in self._unflushed)
        seeks = self._move(offset, end) and not adjoins
        if len(self._unflushed) >= CACHE_WRITES or sum(map(len, self._unflushed)) + size > CACHE_BYTES:
            self._unflushed.clear()
        self._unflushed.append(range(offset, end))
        return seeks * SEEK_S + size / BYTES_PER_S

    def flush(self) -> float:
        """Flushing an empty cache takes no time."""
        seconds = FLUSH_S if self._unflushed else 0.0
        self._unflushed.clear()
        return seconds

    def _move(self, offset: int, end: int) -> bool:
        """Whether the head has to seek."""
        gap, self._head = offset - self._head, end
        return not 0 <= gap <= NEAR_BYTES


class HardDisk(Disk):
    """Counts its bytes, and the time for which it was busy. It has no delays until `slow_down`."""

    def __init__(self, image_fd: int) -> None:
        super().__init__(image_fd)
        self._drive = Drive()
        self._totals = shared_numbers(4)
        self._overslept_s = 0.0

    @property
    def bytes_read(self) -> float:
        return self._totals[BYTES_READ]

    @property
    def bytes_written(self) -> float:
        return self._totals[BYTES_WRITTEN]

    @property
    def busy_s(self) -> float:
        return self._totals[BUSY_S]

    def slow_down(self, factor: float) -> None:
        """1 is the speed of a hard disk, 3 a third of it, and 0 turns the delays off."""
        self._totals[SLOWDOWN] = factor

    def reply(self, opcode: int, body: memoryview) -> bytes | None:
        """A sleep that took too long shortens the next one, so that the speed depends less on the scheduler."""
        begun = time.monotonic()
        seconds = self._account(opcode, body) * self._totals[SLOWDOWN]
        response = super().reply(opcode, body)
        if seconds:
            due = begun + seconds - self._overslept_s
            time.sleep(max(0.0, due - time.monotonic()))
            self._overslept_s = min(OVERSLEPT_SECONDS_MAX, time.monotonic() - due)
            self._totals[BUSY_S] += seconds
        return response

    def _account(self, opcode: int, body: memoryview) -> float:
        if opcode not in (READ, WRITE):
            return self._drive.flush() if opcode == FSYNC else 0.0
        offset, size = struct.unpack_from("<8xQI", body)
        self._totals[BYTES_READ if opcode == READ else BYTES_WRITTEN] += size
        return (self._drive.read if opcode == READ else self._drive.write)(offset, size)
