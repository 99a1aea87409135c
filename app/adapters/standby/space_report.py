"""The file by which the copy keeper tells the status about full disks and the remains of standbys.

It lasts until the server starts again.
"""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Final

from app.core.errors import Corrupt
from app.core.metadata_copies import Remains, StandbySpace
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import write_volatile
from app.runtime.telemetry.tolerated import warn_on_error

_FILE: Final = "run/standby-space.json"


def record_space(directory: Path, space: StandbySpace) -> None:
    """An unchanged report is not written again, so that the disk can rest. `directory`: has the database."""
    data = json.dumps(asdict(space)) if space != StandbySpace() else ""
    with warn_on_error("space of the standbys not reported", OSError, path=str(directory)):
        if data != _text(directory):
            stop_if_abandoned()
            write_volatile(directory / _FILE, data)


def read_space(directory: Path) -> StandbySpace:
    """Raises OSError, Corrupt."""
    if not (text := _text(directory)):
        return StandbySpace()
    try:
        found = json.loads(text)
        remains = (Remains(**{**one, "folders": tuple(one["folders"])}) for one in found["remains"])
        return StandbySpace(tuple(found["nearly_full"]), tuple(remains))
    except (ValueError, LookupError, TypeError) as error:
        raise Corrupt(f"{directory / _FILE} is damaged: {error!r}") from error


def _text(directory: Path) -> str:
    try:
        return (directory / _FILE).read_text(errors="replace")
    except FileNotFoundError:
        return ""
