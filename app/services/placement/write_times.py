"""Tells a device that is slower than the others from a load that makes all of them slow.

Under load, every write takes long. Sending a second copy of each to a handoff device would double that load, so a write
is late only in comparison with the time that recent puts needed for their quorum, and with other writes in progress.
"""

from collections import deque
from collections.abc import Callable, Hashable
from typing import Final

from app.core import limits
from app.services.placement.fragments import HedgeBudget
from app.services.placement.requests_in_progress import RequestsInProgress

_TIMES_KEPT: Final = 16
_LATE_FACTOR: Final = 3  # times the median
_LOADED_SECONDS: Final = 0.25  # a quorum that takes longer has waited in the queues of the devices


class WriteTimes:
    """The writes of one process. The arguments are those of RequestsInProgress."""

    def __init__(self, now_s: Callable[[], float], domain_of: Callable[[int], Hashable]) -> None:
        self._quorum_times: deque[float] = deque(maxlen=_TIMES_KEPT)
        self._usual_s = 0.0
        self.requests = RequestsInProgress(now_s, domain_of)
        self.handoffs = HedgeBudget()  # for second writes of a fragment

    def record_quorum(self, seconds: float) -> None:
        """A put has reached its quorum after this time."""
        self._quorum_times.append(seconds)
        self._usual_s = sorted(self._quorum_times)[(len(self._quorum_times) - 1) // 2]

    def late_after_s(self) -> float:
        """The time after which a write is also sent to a handoff device, if its own is behind the others."""
        return max(limits.PUT_HANDOFF_S, _LATE_FACTOR * self._usual_s)

    def is_far_behind(self, device: int) -> bool:
        """Whether the device's queue is so much longer than those of the others that it must not set their pace."""
        age_s = self.requests.age_s(device)
        is_old = age_s > limits.DEVICE_CALL_SECONDS_MAX and age_s > self.late_after_s()
        return is_old and self.requests.is_behind(device)


def straggler_seconds(quorum_s: float) -> float:
    """How long a put waits for its remaining writes after a quorum that took `quorum_s`.

    Under load, a device that is a little slower than the others would collect an ever longer queue of background
    writes. Waiting as long again keeps uploads at the pace of every device that has half the speed of the rest.
    """
    return quorum_s if quorum_s >= _LOADED_SECONDS else 0.0
