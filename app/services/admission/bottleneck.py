"""Finds the resource that limits uploads, by sampling what the admitted ones are waiting for."""

import math
from collections.abc import Callable
from typing import Final

from app.ports.admission import DATABASE, DISKS, MEMORY, NETWORK, PROCESSORS, RESOURCES

_HISTORY_SECONDS: Final = 5.0  # after which a sample has lost two thirds of its weight
_LATE_SECONDS_MIN: Final = 0.02  # a timer that is later than this has waited for a processor


class Count:
    """The number of greenlets that are inside a `with` block of it."""

    def __init__(self) -> None:
        self.value = 0

    def __enter__(self) -> None:
        self.value += 1

    def __exit__(self, *_: object) -> None:
        self.value -= 1


class Bottleneck:
    """Of one worker. The owner keeps the counts current.

    `is_memory_short()`: uploads are waiting for buffers. `is_network_slower()`: writes to file hosts take longer in
    transfer than on their devices.
    """

    def __init__(self, is_memory_short: Callable[[], bool], is_network_slower: Callable[[], bool]) -> None:
        self.storing = 0  # chunks that are received, and not stored or committed yet
        self.writing = Count()  # those of them that are on their way to the devices
        self.is_memory_short = is_memory_short
        self._is_network_slower = is_network_slower
        self._seconds = dict.fromkeys(RESOURCES, 0.0)
        self._late_s = 0.0

    def sample(self, elapsed_s: float, interval_s: float) -> str:
        """Count the time since the last sample, which should have been `interval_s`. Returns the resource."""
        kept = math.exp(-elapsed_s / _HISTORY_SECONDS)
        self._seconds = {resource: seconds * kept for resource, seconds in self._seconds.items()}
        late_s = elapsed_s - interval_s if elapsed_s - interval_s > _LATE_SECONDS_MIN else 0.0
        self._late_s += late_s
        self._seconds[PROCESSORS] += late_s
        self._seconds[self._awaited()] += elapsed_s - late_s
        return max(RESOURCES, key=self._seconds.__getitem__)

    def take_late_seconds(self) -> float:
        """How long the samples since the last call have waited for a processor."""
        late_s, self._late_s = self._late_s, 0.0
        return late_s

    def _awaited(self) -> str:
        if not self.storing:
            return MEMORY if self.is_memory_short() else NETWORK
        if 2 * self.writing.value < self.storing:
            return DATABASE
        return NETWORK if self._is_network_slower() else DISKS
