"""How long reads from each device take, relative to the other devices that hold the same chunk.

All judgments are relative, so devices that are all slow or all overloaded are neither hedged early nor avoided.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence

from app.core import limits


def _weight(size: int) -> float:
    """The expected duration of a read of `size` bytes, relative to that of a tiny one."""
    return 1 + size / limits.READ_DOUBLING_BYTES


class _DeviceTimes:
    """The recent read latencies of one device.

    `window`: seconds per weight of recent reads. `high`: their 90th percentile. `last`: (seconds, size) of the
    newest reads. `suspect_until_s`: in the future only while all of `last` exceed the shortest hedge delay.
    """

    __slots__ = ("count", "high", "last", "suspect_until_s", "window")

    def __init__(self) -> None:
        self.window: deque[float] = deque(maxlen=limits.READ_TIMES_KEPT)
        self.last: deque[tuple[float, int]] = deque([(0.0, 0)], maxlen=limits.LATE_READS_IN_A_ROW)
        self.count = 0
        self.high: float | None = None
        self.suspect_until_s = -math.inf


class ReadTimes:
    """One per process. `hedge_s_min`: no read that takes less is late. `homes` are the devices of a chunk."""

    def __init__(self, now_s: Callable[[], float], hedge_s_min: float) -> None:
        self._now_s = now_s
        self._hedge_s_min = hedge_s_min
        self._devices: dict[int, _DeviceTimes] = {}

    def record(self, number: int, seconds: float, size: int) -> None:
        """A device returned `size` bytes after `seconds`."""
        device = self._note(number, seconds, size)
        device.window.append(seconds / _weight(size))
        device.count += 1
        if device.count % limits.READ_TIMES_STEP == 0:
            device.high = sorted(device.window)[len(device.window) * 9 // 10]

    def record_late(self, number: int) -> None:
        """A read from a device has not ended within `late_after_s`."""
        self._note(number, math.inf, 0)

    def _note(self, number: int, seconds: float, size: int) -> _DeviceTimes:
        device = self._devices.get(number) or self._devices.setdefault(number, _DeviceTimes())
        device.last.append((seconds, size))
        is_suspect = seconds > self._hedge_s_min and min(device.last)[0] > self._hedge_s_min
        device.suspect_until_s = self._now_s() + limits.SLOW_DEVICE_SECONDS if is_suspect else -math.inf
        return device

    def late_after_s(self, homes: Sequence[int], size: int) -> float:
        """When a read of `size` bytes is late: a multiple of what the median device rarely exceeds. Infinite until two
        of the devices have been measured."""
        devices = map(self._devices.get, homes)
        highs = sorted(device.high for device in devices if device is not None and device.high is not None)
        if len(highs) < 2:
            return math.inf
        return max(self._hedge_s_min, limits.LATE_READ_FACTOR * highs[(len(highs) - 1) // 2] * _weight(size))

    def is_outlier(self, number: int, homes: Sequence[int]) -> bool:
        """Whether the last reads of a device were all late, and those of nearly all other `homes` were not.

        A device that is avoided is tried again after SLOW_DEVICE_SECONDS. One read then decides.
        """
        if not self._is_late(number, homes):
            return False
        return sum(self._is_late(other, homes) for other in homes) <= max(1, len(homes) // limits.HOMES_PER_OUTLIER)

    def _is_late(self, number: int, homes: Sequence[int]) -> bool:
        device = self._devices.get(number)
        if device is None or device.suspect_until_s == -math.inf or device.suspect_until_s <= self._now_s():
            return False
        return all(seconds > self.late_after_s(homes, size) for seconds, size in device.last)
