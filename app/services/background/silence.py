"""Measures for how long other processes have shown no sign of life, without comparing clocks."""

from collections.abc import Hashable, Mapping
from typing import Final, Generic, TypeVar

K = TypeVar("K", bound=Hashable)

_GAP_MS_MAX: Final = 30_000  # of a longer gap between observations, the rest may have been an outage of the database


class SilenceTimer(Generic[K]):
    """A process is silent while its sign, such as a counter that it increases, stays the same."""

    def __init__(self) -> None:
        self._seen: dict[K, tuple[object, int]] = {}  # the sign, and the silence in ms
        self._uptime_ms = 0

    def observe(self, signs: Mapping[K, object], uptime_ms: int) -> dict[K, int]:
        """The silence of each process in ms. Those without a sign are forgotten."""
        gap_ms = min(max(0, uptime_ms - self._uptime_ms), _GAP_MS_MAX)
        self._uptime_ms = uptime_ms
        self._seen = {
            key: (sign, self._seen[key][1] + gap_ms if key in self._seen and self._seen[key][0] == sign else 0)
            for key, sign in signs.items()
        }
        return {key: silent_ms for key, (_, silent_ms) in self._seen.items()}
