"""Reports where the database of a running `zapfs server` and its standbys are, and what the scrub has found."""

import json
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.failures import last_failure
from app.adapters.standby.link import COMPLETE, LinkState, read_link
from app.adapters.standby.space_report import read_space
from app.core.errors import Corrupt, describe_error
from app.core.limits import PLACE_SECONDS_MAX
from app.core.metadata_copies import COPYING, CURRENT, MetadataCopies, Standby, StandbySpace
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.runtime import physical_disks
from app.runtime.durable_files import write_volatile
from app.runtime.side_thread import call_within
from app.runtime.telemetry.tolerated import warn_on_error

_FILE: Final = "database.json"  # in `run`


class ScrubReport(NamedTuple):
    """Written by the front process. The fields are those of MetadataCopies."""

    problem: str = ""
    set_aside: tuple[str, ...] = ()
    verified_ms: int = 0


def write_report(directory: Path, report: ScrubReport) -> None:
    """Raises OSError."""
    write_volatile(DataDir(directory).run / _FILE, json.dumps(report))


def metadata_copies(settings: StorageOptions) -> MetadataCopies:
    """The present state. Reads four small files of the data directory, and no other disk."""
    directory = DataDir(settings.data_dir)
    path = str(directory.root.absolute())
    if settings.metadata_url:
        return MetadataCopies(path)
    try:
        link = read_link(directory.database)
        failure = last_failure(directory.root)
    except OSError as error:
        return MetadataCopies(path, problem=f"the state of the database cannot be read: {error.strerror}")
    standbys = tuple(_standbys(path, link))
    report = _read_report(directory)
    problem = f"the database cannot be used ({link.fault}); the server is restarting" if link.fault else report.problem
    space = _standby_space(directory, link)
    return MetadataCopies(path, standbys, problem, tuple(report.set_aside), report.verified_ms, failure, space)


def _standby_space(directory: DataDir, link: LinkState) -> StandbySpace:
    """The report is not renewed during a copy, which may have taken the place of remains."""
    with warn_on_error("space of the standbys unknown", OSError, Corrupt):  # the copy keeper rewrites the file
        space, in_use = read_space(directory.root), {standby.target for standby in link.standbys}
        return StandbySpace(space.nearly_full, tuple(one for one in space.remains if one.path not in in_use))
    return StandbySpace()


def _read_report(directory: DataDir) -> ScrubReport:
    try:
        return ScrubReport(*json.loads((directory.run / _FILE).read_bytes()))
    except FileNotFoundError:  # the scrub has not reported since the start
        return ScrubReport()
    except (OSError, ValueError, TypeError) as error:
        return ScrubReport(f"the report of the database scrub cannot be read: {describe_error(error)}")


def _standbys(primary: str, link: LinkState) -> Iterator[Standby]:
    """A standby counts as being on a disk of its own only if its disks and those of the database are known."""
    minute = now_ms() // 60_000
    taken = _disks_or_none(primary, link.run, 0, minute) if link.standbys else None
    for standby in link.standbys:
        is_complete = standby.phase == COMPLETE
        disks = _disks_or_none(standby.target, link.run, standby.attempt, minute) if is_complete else frozenset()
        is_separate = False
        if taken is not None and disks is not None:
            is_separate = taken.isdisjoint(disks)
            taken |= disks
        yield Standby(standby.target, CURRENT if is_complete else COPYING, is_separate)


@lru_cache(maxsize=16)
def _disks_or_none(path: str, run: str, attempt: int, _minute: int) -> frozenset[str] | None:
    """A failed lookup is repeated only once a minute, because it may wait for a disk that hangs."""
    with warn_on_error("the disk of the database or a standby is unknown", OSError, path=path):
        return _disks(path, run, attempt)
    return None


@lru_cache(maxsize=16)
def _disks(path: str, _run: str, _attempt: int) -> frozenset[str]:
    """Looked up once for each standby. Raises OSError."""
    return call_within(PLACE_SECONDS_MAX, physical_disks.backing_of, Path(path)).disks
