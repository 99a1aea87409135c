"""Remembers which disks were working while a server accepted writes below its usual write quorum.

Until they are repaired, such chunks exist only on those disks. If the disks then fail, no sweep can find the chunks.
The record is in the database, so that it fails over and is restored together with the objects that it describes.
"""

import json
from collections.abc import Callable
from typing import Final

from app.core import limits
from app.core.placement.cluster_map import IN, REPAIR, Placement
from app.ports.metadata import MetadataStore
from app.services.lookups import read_note

NOTE: Final = "server/degraded-writes"
_SETTLE_SECONDS: Final = 2 * limits.HEAL_WRITE_IN_PROGRESS_SECONDS  # until sweeps have counted the newest chunks
_SETS_MAX: Final = 64
_UNKNOWN: Final = frozenset({frozenset[int]()})  # no disk is known to have the chunks

Holders = frozenset[frozenset[int]]


class DegradedWrites:
    """The record of one server. `holders` has each set of working disks, by device number. It has the empty set
    while the past is unknown, which also ends with a complete repair."""

    def __init__(self, store: MetadataStore, monotonic: Callable[[], float]) -> None:
        self._store = store
        self._monotonic = monotonic
        self._degraded_s = monotonic()
        self.holders = _UNKNOWN
        self._saved: Holders | None = None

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
        """Read the record at the first call, and write it if it has changed. Raises StoreError."""
        if self._saved is None:
            is_new = not self._store.gc_counts(1).chunks
            self._saved = read_note(self._store, NOTE, _parse, _UNKNOWN)
            self.holders = (self.holders - _UNKNOWN) | (self._saved - _UNKNOWN if is_new else self._saved)
        if (holders := self.holders) != self._saved:
            self._store.note_put(NOTE, json.dumps(sorted(map(sorted, holders))).encode())
            self._saved = holders


def _parse(document: bytes) -> Holders:
    try:
        return frozenset(frozenset(map(int, numbers)) for numbers in json.loads(document))
    except (ValueError, TypeError):
        return _UNKNOWN
