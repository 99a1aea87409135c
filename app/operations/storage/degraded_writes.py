"""Remembers which disks were working while a server accepted writes below its usual write quorum.

Until they are repaired, such chunks exist only on those disks. If the disks then fail, no sweep can find the chunks.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Final

from app.core import limits
from app.core.placement.cluster_map import IN, REPAIR, Placement
from app.runtime.durable_files import write_durably

_FILE: Final = "degraded-writes.json"
_SETTLE_SECONDS: Final = 2 * limits.HEAL_WRITE_IN_PROGRESS_SECONDS  # until sweeps have counted the newest chunks
_SETS_MAX: Final = 64
_UNKNOWN: Final = frozenset({frozenset[int]()})  # no disk is known to have the chunks


class DegradedWrites:
    """The record of one server. `holders` has each set of working disks, by device number."""

    def __init__(self, data_dir: Path, monotonic: Callable[[], float]) -> None:
        self._path = data_dir / _FILE
        self._monotonic = monotonic
        self._degraded_s = monotonic()
        self.holders = self._saved = self._read()

    def observe(self, placement: Placement, is_up: Callable[[int], bool], is_healed: Callable[[], bool]) -> None:
        """Record the working disks while they are fewer than a quorum, and forget them after a complete repair."""
        expected = {number: one for number, one in placement.devices.items() if one.state == IN or one.silent}
        up = frozenset(number for number, one in expected.items() if one.state == IN and is_up(number))
        profiles = [placement.profiles[number] for number in placement.classes.values()]
        if len(up) < len(expected) and any(one.needed <= len(up) < one.quorum for one in profiles):
            self._degraded_s = self._monotonic()
            self.holders = self.holders | {up} if len(self.holders) < _SETS_MAX else _UNKNOWN
        elif self.holders and self._monotonic() - self._degraded_s > _SETTLE_SECONDS:
            is_counted = len(up) == len(expected) and not placement.heal_settings(REPAIR).paused
            if is_counted and is_healed():
                self.holders = frozenset()

    def save(self) -> None:
        """Write the record if it has changed. Raises OSError."""
        if (holders := self.holders) != self._saved:
            write_durably(self._path, json.dumps(sorted(map(sorted, holders))).encode())
            self._saved = holders

    def _read(self) -> frozenset[frozenset[int]]:
        try:
            return frozenset(frozenset(map(int, numbers)) for numbers in json.loads(self._path.read_bytes()))
        except FileNotFoundError:
            return frozenset()
        except (OSError, ValueError, TypeError):
            return _UNKNOWN
