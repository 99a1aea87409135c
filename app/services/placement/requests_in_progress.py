"""Tells a device that is slower than the others from a burst that makes all of them slow.

Earlier requests say nothing about a burst that has just begun. So a device is also compared with the requests that
other devices had at the same time.

Example: six uploads fill a link, and the writes to eight of twelve devices have been in progress for 3 s. None is
behind. If those of only one host are that old, and the others took 0.1 s, its four devices are behind.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import Final

_ENDED_KEPT: Final = 8  # requests of each device
_BEHIND_FACTOR: Final = 3  # times the duration on most devices
_BUSY_DEVICES_MIN: Final = 3  # two that hang do not excuse each other, nor do those of one host


class RequestsInProgress:
    """The reads or the writes of one process. `now_s`: seconds of a monotonic clock. `domain_of`: equal for devices
    that hang together. `count`: of the requests in progress."""

    def __init__(self, now_s: Callable[[], float], domain_of: Callable[[int], Hashable]) -> None:
        self.count = 0
        self._now_s = now_s
        self._domain_of = domain_of
        self._begun: defaultdict[int, dict[Hashable, float]] = defaultdict(dict)  # by device, the oldest first
        self._ended: defaultdict[int, deque[tuple[float, float]]] = defaultdict(partial(deque, maxlen=_ENDED_KEPT))

    def begin(self, device: int) -> Hashable:
        """A request is sent to the device. Returns what `end` takes."""
        request = object()
        self._begun[device][request] = self._now_s()
        self.count += 1
        return request

    def end(self, device: int, request: Hashable) -> float:
        """The request has succeeded or failed. Returns its seconds."""
        begun_s, now_s = self._begun[device].pop(request), self._now_s()
        self.count -= 1
        self._ended[device].append((begun_s, now_s))
        return now_s - begun_s

    def age_s(self, device: int) -> float:
        """Of the device's oldest request; 0 without one."""
        now_s = self._now_s()
        return now_s - next(iter(self._begun[device].values()), now_s)

    def is_behind(self, device: int, link_s: float = 0.0) -> bool:
        """False if, during the device's oldest request, most devices in use had one that took a third as long.

        `link_s`: how long a request may take on this machine's link when that is full. Until then, one such device of
        another host suffices: the link is shared unequally, and the machine's own devices do not need it."""
        if not self._begun[device]:
            return True
        age_s, since_s = self.age_s(device), next(iter(self._begun[device].values()))
        longest = {n: seconds for n in self._begun if (seconds := self._longest_s(n, since_s)) is not None}
        busy = [number for number, seconds in longest.items() if _BEHIND_FACTOR * seconds > age_s]
        if len(set(map(self._domain_of, busy))) <= 1:
            return True
        return age_s >= link_s and (len(busy) < _BUSY_DEVICES_MIN or 2 * len(busy) <= len(longest))

    def _longest_s(self, device: int, since_s: float) -> float | None:
        """Of the requests that had not ended at `since_s`."""
        seconds = [ended_s - begun_s for begun_s, ended_s in self._ended[device] if ended_s >= since_s]
        if self._begun[device]:
            seconds.append(self.age_s(device))
        return max(seconds, default=None)
