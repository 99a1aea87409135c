"""Measures the traffic of all programs in this network namespace. See proc_net(5)."""

from pathlib import Path

from app.core.link_traffic import SAMPLE_SECONDS, Period, TrafficHistory
from app.runtime.telemetry.tolerated import warn_on_error


class TrafficMeter:
    """Reads the counters when it is asked, so ask it about every SAMPLE_SECONDS. Not thread-safe.

    All interfaces except loopback count, because a VLAN or a bridge shares its cable with others.
    """

    def __init__(self, path: Path = Path("/proc/net/dev")) -> None:
        self._path = path
        self._history = TrafficHistory()

    def busy(self, now_s: float) -> Period | None:
        """When the link was last busy, by the clock of `now_s`. None if that is unknown."""
        with warn_on_error("network traffic cannot be measured", OSError, path=str(self._path)):
            if now_s - self._history.read_s >= SAMPLE_SECONDS:
                self._history = self._history.with_reading(self._counters(), now_s)
            return self._history.possibly_busy
        return None

    def _counters(self) -> dict[str, int]:
        counters = {}
        for line in self._path.read_text(errors="replace").splitlines():
            name, _, numbers = line.strip().rpartition(":")
            if name not in ("", "lo"):
                columns = numbers.split()
                counters[f"{name} received"] = int(columns[0])
                counters[f"{name} sent"] = int(columns[8])
        return counters
