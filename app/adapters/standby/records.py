"""`server.json`: which disk has the database of a server, and which disks have a complete standby.

The file is in the data directory and in the folder `server` of each device, all of which are called places here. Its
number only grows: of several files the one with the highest number is right. A change is durable in the place of the
database first.

Manual: docs/internals/standbys.md.
"""

import json
import os
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from app.adapters.standby.link import COMPLETE, ENDING, CopyLink
from app.core.errors import Corrupt, LaterRelease
from app.core.limits import PLACE_SECONDS_MAX
from app.core.lineage import Witness
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists
from app.runtime.side_thread import call_all
from app.runtime.telemetry.tolerated import warn_on_error

RECORD_FILE: Final = "server.json"
FORMAT: Final = 2  # 1: release 0.2.0, with one standby in `copy` and no checksum


class Absence(NamedTuple):
    """The server has started without a place that may have newer changes, and writes nothing to it.

    `number`: of the record before that start. `run`, `version`: the last run and the control state before it.
    `has_diverged`: the place has returned, and does have such changes.
    """

    number: int
    run: str
    version: int
    has_diverged: bool = False

    def has_missed(self, control: Witness | None) -> bool:
        """Whether the place's witness of the control state shows a change that the start did not have."""
        return control is not None and control.run == self.run and control.position > self.version


@dataclass(frozen=True, slots=True)
class Place:
    """A directory that can hold the database or a standby.

    `path`: absolute. `is_mounted`: whether it was on another file system than `/`; an empty directory there that is
    on `/` is a mount point without its disk. `is_device`: False for the configured data directory.
    `is_preferred`: it is in one of `standby_dirs`, which is like a device without object data.
    `disk`: the same for all places on one physical disk; "" until the place has been seen. It is the id of one of
    them, because the kernel's names change between boots.
    """

    path: str
    is_mounted: bool
    is_device: bool = True
    is_preferred: bool = False
    disk: str = ""
    absence: Absence | None = None


@dataclass(frozen=True, slots=True)
class ServerRecord:
    """The contents of `server.json`.

    `database`, `standbys`: ids of places. A standby is listed only while it has every acknowledged change.
    `doubted_disks`: how many disks with possibly newer changes were absent at a start; 0 once that doubt has ended.
    """

    server: str
    number: int
    database: str
    standbys: tuple[str, ...]
    places: Mapping[str, Place]
    doubted_disks: int = 0

    def path_of(self, place: str) -> Path:
        """The directory of a place."""
        return Path(self.places[place].path)

    def without_standbys(self, *places: str) -> "ServerRecord":
        """The record without these standbys."""
        return replace(self, standbys=tuple(each for each in self.standbys if each not in places))


@dataclass(frozen=True, slots=True)
class FoundRecord:
    """The record in a place, and the place's own id."""

    place: str
    record: ServerRecord


def read_record(directory: Path) -> FoundRecord | None:
    """None when there is no file. Raises OSError, LaterRelease, and Corrupt for a damaged file."""
    path = directory / RECORD_FILE
    try:
        found = json.loads(path.read_bytes())
        if found["format"] == 1:
            standbys = [found["copy"]] if found["copy"] else []
        elif found.pop("checksum") != _checksum(found):
            raise Corrupt(f"{path} is damaged: checksum mismatch")
        elif found["format"] != FORMAT:
            raise LaterRelease(f"{path} was written by a later release of ZapFS (format {found['format']})")
        else:
            standbys = found["standbys"]
        places = {place: _decode_place(one) for place, one in found["places"].items()}
        if not {found["database"], *standbys} <= places.keys():
            raise Corrupt(f"{path} is damaged: it refers to an unknown directory")
        number, doubted = int(found["number"]), int(found.get("doubted_disks", 0))
        record = ServerRecord(found["server"], number, found["database"], tuple(standbys), places, doubted)
        return FoundRecord(str(found["place"]), record)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise Corrupt(f"{path} is damaged: {error!r}") from error


def _decode_place(found: Mapping[str, Any]) -> Place:
    path = str(found["path"])
    is_device = bool(found.get("is_device", path.endswith("/server")))
    absence = Absence(*found["absence"][: len(Absence._fields)]) if found.get("absence") else None
    disk = str(found.get("disk", ""))
    return Place(path, bool(found["is_mounted"]), is_device, bool(found.get("is_preferred")), disk, absence)


def write_record(directory: Path, place: str, record: ServerRecord) -> None:
    """Replace the file atomically; durable on return. Raises OSError.

    The replaced file is kept as a spare and overwritten by the next change, which therefore works on a full disk.
    """
    document = {"format": FORMAT, "place": place, **asdict(record)}
    data = json.dumps({**document, "checksum": _checksum(document)}, indent=1).encode() + b"\n"
    path, spare, replaced = (directory / f"{RECORD_FILE}{suffix}" for suffix in ("", ".spare", ".replaced"))
    _overwrite(spare, data)
    replaced.unlink(missing_ok=True)
    with suppress(OSError):  # no file yet, or no hard links: the spare is then written again below
        replaced.hardlink_to(path)
    spare.replace(path)
    sync_directory(directory)
    with warn_on_error("spare of the server record not kept", OSError, path=str(directory)):
        replaced.replace(spare) if exists(replaced) else _overwrite(spare, data)


def _overwrite(path: Path, data: bytes) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
        file.write(data)
        file.truncate()
        os.fsync(file.fileno())


def _checksum(document: Mapping[str, Any]) -> int:
    return zlib.crc32(json.dumps(document, sort_keys=True).encode())


def change_record(directory: Path, change: Callable[[ServerRecord], ServerRecord]) -> ServerRecord:
    """Change the record of the server whose database is in `directory`. The caller holds the commit lock of the
    database, or starts the server.

    On return the change is durable there, and in every other place that responded in time. Raises OSError, Corrupt.
    """
    found = read_record(directory)
    if found is None:
        raise Corrupt(f"{directory / RECORD_FILE} is missing")
    changed = change(found.record)
    record = replace(changed, number=changed.number + 1)
    write_record(directory, found.place, record)
    spread_record(found.place, record)
    return record


def spread_record(own: str, record: ServerRecord) -> None:
    """Write the record to all places but `own`, at once. Places that fail, hang, have another disk or an `absence`
    are left out."""
    others = [place for place, one in record.places.items() if place != own and one.absence is None]
    call_all(PLACE_SECONDS_MAX, [partial(_update, place, record) for place in others], Corrupt)


def _update(place: str, record: ServerRecord) -> None:
    """Replace an older record of the same place. One that hung may come after a newer one, and changes nothing then."""
    directory = record.path_of(place)
    found = read_record(directory)
    if found is not None and found.place == place and found.record.number < record.number:
        write_record(directory, place, record)


def end_standbys(directory: Path, link: CopyLink, *attempts: int) -> None:
    """Stop using standbys of the server whose database is in `directory`. Nothing may be acknowledged without them
    before this returns. The caller holds the commit lock. Raises OSError, Corrupt."""
    state = link.read()
    recorded = [one for one in state.standbys if one.attempt in attempts and one.phase in (COMPLETE, ENDING)]
    for standby in recorded:
        state = state.with_standby(standby._replace(phase=ENDING))
    if recorded:
        link.write(state)  # if this process is killed, the next one continues
        change_record(directory, lambda record: record.without_standbys(*(one.place for one in recorded)))
    if attempts:
        link.write(state.without(*attempts))
