"""Deletes the remains of dropped standbys once they are replaced, and reports those that must stay.

Only a verified, earlier state of this server's database and control state is deleted. No start uses such a copy,
because it is not on record. Nothing is changed in a copy that stays.

Manual: docs/internals/standbys.md.
"""

import math
import sqlite3
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby import records
from app.adapters.standby.dropped_copy import DroppedCopy
from app.adapters.standby.files import CONTROL_STATE, SECRETS, control_witness
from app.adapters.standby.inspection import INCOMPLETE, read_only
from app.adapters.standby.link import COMPLETE, read_link
from app.adapters.standby.log_files import DATABASE_FOLDER
from app.adapters.standby.records import Place, ServerRecord
from app.core.cluster import ClusterState
from app.core.errors import Corrupt, StoreError, Unavailable
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.limits import PLACE_SECONDS_MAX
from app.core.metadata_copies import Remains
from app.operations.database import standbys, state_files
from app.operations.database.standby_room import ask_disk, measure_free
from app.operations.database.standbys import PREVIOUS, REMOVED
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.runtime.presence import exists
from app.runtime.side_thread import require_writable
from app.runtime.telemetry.log import Log

_RETRY_SECONDS: Final = 600.0  # after an error of the disk, which each attempt wakes
Spend = Callable[[int], object]
Attributes = dict[str, tuple[int, int]]
"""Inode and time of change, by the name of each folder with remains."""


class _Finding(NamedTuple):
    """About the remains in one place. `problem`: why they stay, "" for an earlier state. `size`: their bytes."""

    attributes: Attributes
    problem: str = ""
    size: int = 0
    valid_until_s: float = math.inf


class StandbyRemains:
    """Examines remains once, and again when their attributes change. An idle disk is not accessed in between."""

    def __init__(self, settings: NodeOptions, log: Log) -> None:
        self._settings = settings
        self._directory = DataDir(settings.data_dir)
        self._log = log
        self._findings: dict[Path, _Finding] = {}

    def successor(self) -> "StandbyRemains":
        """An object that shares no state with this one, and does not return to a disk that has stalled it."""
        successor = StandbyRemains(self._settings, self._log)
        successor._findings = self._findings.copy()
        return successor

    def review(self, state: ClusterState, tried: Collection[Path], spend: Spend) -> tuple[Remains, ...]:
        """Delete what may be deleted; returns what needs an operator. `tried`: places whose copy may be resumed soon.
        Raises OSError, StoreError."""
        record = standbys.own_record(self._directory)
        linked = [standby.place for standby in read_link(self._directory.database).standbys]
        in_use = {record.database, *record.standbys, *linked}
        unused = [place for place, one in record.places.items() if place not in in_use and one.absence is None]
        found = {record.path_of(place): _attributes(record.places[place]) for place in unused}
        self._findings = {
            path: finding
            for path, finding in self._findings.items()
            if finding.attributes == found.get(path) and time.monotonic() < finding.valid_until_s
        }
        for place in unused:
            path = record.path_of(place)
            if not found[path]:
                continue
            if path not in self._findings:
                self._attempt(path, found[path], partial(self._examine, record, place, state, spend))
            if self._findings[path].problem or (path in tried and ask_disk(path, partial(_is_unfinished, path))):
                continue
            if self._may_delete(state):
                self._attempt(path, found[path], partial(self._delete, record, place, state, spend))
        return tuple(filter(None, (self._report(path, state) for path in self._findings)))

    def _attempt(self, path: Path, attributes: Attributes, action: Callable[[], tuple[str, int] | None]) -> None:
        """Keep the outcome of an action: a problem and a size, or None if nothing is known about the place now."""
        retry_s = time.monotonic() + _RETRY_SECONDS
        self._findings[path] = _Finding(attributes, "is on a disk that does not respond", 0, retry_s)  # if it hangs
        try:
            require_writable(PLACE_SECONDS_MAX, path)
            outcome = action()
        except Corrupt as error:
            outcome = f"is damaged ({error})", 0
        except (OSError, StoreError) as error:
            self._findings[path] = _Finding(attributes, f"could not be verified and deleted ({error})", 0, retry_s)
            return
        if outcome is None:
            del self._findings[path]
        else:
            self._findings[path] = _Finding(attributes, *outcome)

    def _examine(self, record: ServerRecord, place: str, state: ClusterState, spend: Spend) -> tuple[str, int]:
        path = record.path_of(place)
        own = records.read_record(path)
        if own is None or own.place != place or own.record.server != record.server:
            return "is not known to belong to this server", 0
        is_device, folders = record.places[place].is_device, _whole_copies(path)
        if is_device and _has_files(path, CONTROL_STATE, SECRETS) and not _has_files(path, DATABASE_FOLDER, PREVIOUS):
            return "has a control state or secrets, but no database that shows their age", 0
        for folder in folders:
            lineage = DroppedCopy(folder, spend).lineage()
            if not standbys.lineage_of(self._directory.database).includes(lineage.witness):
                return "is not an earlier state of this database, and may have changes that it lacks", 0
        size = sum(file.stat().st_size for folder in folders for file in folder.iterdir())
        return _state_problem(path, state) if is_device else "", size

    def _delete(self, record: ServerRecord, place: str, state: ClusterState, spend: Spend) -> tuple[str, int] | None:
        path = record.path_of(place)

        def spend_while_replaced(count: int) -> None:
            spend(count)
            if not self._is_replaced(state):  # a new standby is more urgent
                raise _NotReplaced

        with suppress(_NotReplaced):
            problem, size = self._examine(record, place, state, spend)  # the disk may have been elsewhere since
            for folder in _whole_copies(path):
                problem = problem or DroppedCopy(folder, spend_while_replaced).damage()
            if problem:
                return problem, size
            if self._may_delete(state):
                if not standbys.remove_copy(path, keeps_small_files=not record.places[place].is_device):
                    raise Unavailable("the log has the cause")
                self._log.write("info", "standby removed", reason=f"the outdated copy in {path} has been replaced")
        return None

    def _is_replaced(self, state: ClusterState) -> bool:
        link = read_link(self._directory.database)
        return not link.fault and sum(one.phase == COMPLETE for one in link.standbys) >= standbys.standbys_wanted(state)

    def _may_delete(self, state: ClusterState) -> bool:
        """While the database is in doubt, an older copy may be the better one."""
        return self._is_replaced(state) and not _is_in_doubt(self._directory)

    def _report(self, path: Path, state: ClusterState) -> Remains | None:
        """An earlier state needs an operator only if it is not replaced, and a new standby does not fit beside it."""
        finding = self._findings[path]
        folders = tuple(str(path / name) for name in finding.attributes)
        if finding.problem:
            return Remains(str(path), folders, finding.problem)
        if self._is_replaced(state) or (free := measure_free(path)) is None:
            return None
        lacking = standbys.space_needed(self._settings, path) - free
        return Remains(str(path), folders, "", lacking <= finding.size) if lacking > 0 and finding.size else None


class _NotReplaced(Exception):
    """A standby was dropped while remains were being verified."""


def _attributes(place: Place) -> Attributes:
    """Empty without remains. The kernel has these attributes cached. The configured data directory keeps its control
    state and secrets."""
    path, small = Path(place.path), (CONTROL_STATE, SECRETS) if place.is_device else ()

    def read() -> Attributes:
        found = {}
        for name in (DATABASE_FOLDER, PREVIOUS, REMOVED, *small):
            with suppress(FileNotFoundError):
                status = (path / name).stat()
                found[name] = status.st_ino, status.st_mtime_ns
        return found

    with suppress(OSError):  # the disk has its own condition, and the next review looks again
        return ask_disk(path, read)
    return {}


def _whole_copies(path: Path) -> list[Path]:
    """Without a copy that was being created or deleted, which nothing can use."""
    folders = [path / name for name in (DATABASE_FOLDER, PREVIOUS) if _has_files(path, name)]
    return [folder for folder in folders if not exists(folder / INCOMPLETE)]


def _is_unfinished(path: Path) -> bool:
    return exists(path / DATABASE_FOLDER / INCOMPLETE)


def _has_files(path: Path, *names: str) -> bool:
    """Raises OSError for a folder that cannot be read."""
    return any(any((path / name).iterdir()) for name in names if exists(path / name))


def _state_problem(path: Path, state: ClusterState) -> str:
    if not _has_files(path, CONTROL_STATE):
        return ""
    found = state_files.read_state(path)
    if found is None:
        return "has a damaged control state"
    is_own = control_witness(found, "").database_id == control_witness(state, "").database_id
    if not is_own or found.version > state.version:
        return "has a control state that is not an earlier one of this server"
    return ""


def _is_in_doubt(directory: DataDir) -> bool:
    """Every doubt about the database pauses lifecycle rules, except on a disk that is too full to record that."""
    if standbys.own_record(directory).doubted_disks or read_link(directory.database).detail:
        return True
    try:
        with read_only(directory.database, is_in_use=exists(f"{directory.database}-shm")) as db:
            row = db.execute("SELECT document FROM note WHERE name = ?", (PAUSE_NOTE,)).fetchone()
    except sqlite3.Error as error:
        raise Unavailable(f"{directory.database}: {error}") from error
    return row is not None and Pause.decode(row[0]).lifecycle
