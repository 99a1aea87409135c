"""Sends keep-alive messages to systemd's watchdog (WatchdogSec=), and detects hung child processes.

A child hangs when its main thread, which wakes up every second, has not run for the whole time of the watchdog. One
that is slow, overloaded or waits for a database runs anyway. One that waits for a disk is not restarted.
Workers are watched by gunicorn's masters.
"""

import re
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from app.runtime import service_manager
from app.runtime.process import waits_for_disk

_CHECKS = 4  # within the time of the watchdog; so many in a row must find that nothing ran


@dataclass(slots=True)
class _Sighting:
    """The last observed activity of a process.

    `wakes`: how often the main thread had waited, as text. `same`: the checks that found this number.
    """

    wakes: str
    same: int = 0


class Watchdog:
    """Does nothing with `seconds` 0, when no watchdog is set."""

    def __init__(self, seconds: float) -> None:
        self._interval = seconds / _CHECKS
        self._next = 0.0
        self._seen: dict[int, _Sighting] = {}

    def poll(self, children: Iterable[int]) -> int | None:
        """Call it about every second, with the process ids of the children. Returns the one that hangs."""
        now = time.monotonic()
        if not self._interval or now < self._next:
            return None
        self._next = now + self._interval
        service_manager.notify("WATCHDOG=1")
        for child in children:
            wakes = _wakes(child)
            before = self._seen.setdefault(child, _Sighting(wakes))
            if wakes != before.wakes or not wakes or waits_for_disk(child):
                self._seen[child] = _Sighting(wakes)
            elif before.same == _CHECKS:
                return child
            else:
                before.same += 1
        return None


def _wakes(child: int) -> str:
    """The number of voluntary context switches, proc(5); "" where the kernel does not count them."""
    try:
        found = re.search(r"^voluntary_ctxt_switches:\s*(\d+)", Path(f"/proc/{child}/status").read_text(), re.MULTILINE)
    except OSError:  # it has ended, which the supervisor sees by itself
        return ""
    return found[1] if found else ""
