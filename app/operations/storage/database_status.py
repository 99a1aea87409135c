"""Reports where the database of a running `zapfs server` and its standbys are, and what the scrub has found."""

import json
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.link import COMPLETE, LinkState, read_link
from app.core.limits import PLACE_SECONDS_MAX
from app.core.metadata_copies import COPYING, CURRENT, MetadataCopies, Standby
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.runtime import physical_disks
from app.runtime.durable_files import write_volatile
from app.runtime.side_thread import call_within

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
    """The present state. Reads two small files of the data directory, and no other disk."""
    directory, report = DataDir(settings.data_dir), ScrubReport()
    with suppress(OSError, ValueError, TypeError):
        report = ScrubReport(*json.loads((directory.run / _FILE).read_bytes()))
    path = str(directory.root.absolute())
    if settings.metadata_url:
        return MetadataCopies(path)
    try:
        link = read_link(directory.database)
    except OSError as error:
        return MetadataCopies(path, problem=f"the state of the database cannot be read: {error.strerror}")
    standbys = tuple(_standbys(path, link))
    problem = f"the database cannot be used ({link.fault}); the server is restarting" if link.fault else report.problem
    return MetadataCopies(path, standbys, problem, tuple(report.set_aside), report.verified_ms)


def _standbys(primary: str, link: LinkState) -> Iterator[Standby]:
    taken = _disks(primary, link.run, 0) if link.standbys else frozenset()
    for one in link.standbys:
        disks = _disks(one.target, link.run, one.attempt) if one.phase == COMPLETE else frozenset()
        yield Standby(one.target, CURRENT if one.phase == COMPLETE else COPYING, taken.isdisjoint(disks))
        taken |= disks


@lru_cache(maxsize=16)
def _disks(path: str, _run: str, _attempt: int) -> frozenset[str]:
    """Looked up once for each standby. Empty for a disk that fails, whose standby is about to end."""
    with suppress(OSError):
        return call_within(PLACE_SECONDS_MAX, physical_disks.backing_of, Path(path)).disks
    return frozenset()
