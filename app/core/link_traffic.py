"""Decides when a machine's network link is busy, from the byte counters of its interfaces.

TCP finds its rate by filling the queue of the narrowest link until packets are dropped. A full link therefore has the
symptoms of a faulty one: loss and delay. The difference is that it delivers data meanwhile. Its capacity is unknown,
because virtual interfaces report none, and a switch or a provider may limit it. Any link that carries
BUSY_BYTES_PER_SECOND thus counts as possibly full.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

BUSY_BYTES_PER_SECOND: Final = 1_000_000  # below a link of 10 Mbit/s, and four times the traffic of the probes
SAMPLE_SECONDS: Final = 0.5  # at least, between two readings of the counters


class Period(NamedTuple):
    """A span of time, in seconds."""

    began_s: float
    ended_s: float

    def shifted(self, seconds: float) -> "Period":
        return Period(self.began_s + seconds, self.ended_s + seconds)

    def overlaps(self, other: "Period") -> bool:
        return self.began_s <= other.ended_s and other.began_s <= self.ended_s

    def contains(self, other: "Period") -> bool:
        return self.began_s <= other.began_s and other.ended_s <= self.ended_s


NEVER: Final = Period(-1e9, -1e9)  # finite, because it is sent as JSON


class TrafficHistory(NamedTuple):
    """What is remembered of the readings so far.

    `counters`: the bytes of each interface and direction at `read_s`. `busy`: the latest period in which one of them
    grew by BUSY_BYTES_PER_SECOND without interruption.
    """

    counters: Mapping[str, int] = {}
    read_s: float = NEVER.ended_s
    busy: Period = NEVER

    def with_reading(self, counters: Mapping[str, int], now_s: float) -> "TrafficHistory":
        most = max((count - self.counters.get(name, count) for name, count in counters.items()), default=0)
        if most < BUSY_BYTES_PER_SECOND * (now_s - self.read_s):
            return TrafficHistory(counters, now_s, self.busy)
        began_s = self.busy.began_s if self.busy.ended_s == self.read_s else self.read_s
        return TrafficHistory(counters, now_s, Period(began_s, now_s))

    @property
    def possibly_busy(self) -> Period:
        """The busy period and the following sample, in which the traffic continues or ends."""
        return Period(self.busy.began_s, self.busy.ended_s + SAMPLE_SECONDS)
