"""Orders the places for standbys by their free space.

A standby needs room to grow. It leaves a disk that lacks it, but only for one that would still have clearly more free
space with a copy and its logs. So it does not alternate between disks that are equally full.

Example, for a database of 8 GiB and the default reserve: a standby on a device moves once less than 2.4 GiB is free. It
prefers a device with 11.6 GiB. If there is none, and its own has 1 GiB left, it takes one with more than 10.2 GiB.

Manual: docs/internals/standbys.md.
"""

import math
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Any, Final, TypeVar

from app.core.health.database_space import sqlite_floor
from app.core.limits import PLACE_SECONDS_MAX, WAL_BYTES_MAX
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.runtime import disk_space
from app.runtime.presence import exists
from app.runtime.side_thread import SideCall, SideThread
from app.runtime.telemetry.tolerated import warn

T = TypeVar("T")
_LOG_BYTES: Final = 2 * WAL_BYTES_MAX  # of a standby: the current log and the previous one
_hanging: dict[Path, SideCall[Any]] = {}


def by_room(
    settings: NodeOptions, places: Iterable[Path], present: Collection[Path], devices: Collection[Path]
) -> Iterator[Path]:
    """The places with room in their given order, then the others, the one with the most space first. `present`: those
    with a complete standby. A place is measured only when it is reached, which wakes no disk. Raises OSError."""
    size = DataDir(settings.data_dir).database.stat().st_size
    growth = max(sqlite_floor(settings.disk_reserve_bytes), WAL_BYTES_MAX) + size // 4
    short: dict[Path, float] = {}
    for place in places:
        free = measure_free(place)
        if place in present:
            room = math.inf if free is None else free  # commits and the upkeep judge its disk
        else:
            room = -math.inf if free is None else free - size - _LOG_BYTES - (WAL_BYTES_MAX + size // 8)
        if room >= growth + (settings.disk_reserve_bytes if place in devices else 0):
            yield place
        else:
            short[place] = room
    yield from sorted(short, key=lambda place: -short[place])


def measure_free(place: Path) -> int | None:
    """The free bytes on the disk of a place, which need not exist yet. None if they are unknown."""
    try:
        return ask_disk(place, lambda: disk_space.free_bytes(place if exists(place) else place.parent))
    except OSError as error:
        warn("directory unusable for a standby", error, path=str(place))
        return None


def ask_disk(place: Path, function: Callable[[], T]) -> T:
    """Make a call that changes nothing, with a time limit. While an earlier one hangs, this fails at once and starts no
    further thread. Raises OSError."""
    if (earlier := _hanging.get(place)) is not None and not earlier.is_ready:
        raise TimeoutError(f"{place} does not respond")
    _hanging.pop(place, None)
    thread = SideThread()
    call = thread.begin(function)
    thread.close()
    try:
        return call.wait(PLACE_SECONDS_MAX)
    except TimeoutError as error:
        if error.errno is None:  # else it is the disk's own response
            _hanging[place] = call
        raise
