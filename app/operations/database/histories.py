"""Compares the copies of a stopped `zapfs server` that may have been changed separately.

Manual: docs/reference/recovery.md.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from app.adapters.standby.files import control_witness
from app.adapters.standby.inspection import INCOMPLETE, read_only
from app.adapters.standby.lineage_notes import read_lineage
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.records import ServerRecord
from app.core.cluster import ClusterState
from app.core.errors import Corrupt
from app.core.lineage import Lineage, Witness, shortfall
from app.operations.database.state_files import read_state
from app.operations.node.data_dir import DataDir
from app.operations.node.server_places import Survey
from app.runtime.presence import exists


class Copy(NamedTuple):
    """A directory with a database or a control state. `lineage`, `state`: None if they cannot be read."""

    path: Path
    lineage: Lineage | None
    state: ClusterState | None

    @property
    def position(self) -> int:
        """Of its database; -1 without one."""
        return -1 if self.lineage is None else self.lineage.position


def read_copies(paths: Iterable[Path]) -> list[Copy]:
    """Applies the logs of standbys, as a start does."""
    return [Copy(path, _read_lineage(DataDir(path).database), read_state(path)) for path in dict.fromkeys(paths)]


def _read_lineage(database: Path) -> Lineage | None:
    try:
        if not exists(database) or not database.stat().st_size or exists(database.parent / INCOMPLETE):
            return None
        with closing(LogFiles(database.parent)) as logs:
            logs.settle()
        with read_only(database) as db:
            lineage = read_lineage(db)
    except (OSError, Corrupt, UnicodeDecodeError, sqlite3.Error):  # `zapfs database status` reports the cause
        return None
    return lineage if lineage.runs else None


def have_diverged(survey: Survey, one: Copy, other: Copy) -> bool:
    """Whether each of two copies of a server is known to have a change that the other one lacks."""
    return _lacks(survey, one, other) and _lacks(survey, other, one)


def _lacks(survey: Survey, one: Copy, other: Copy) -> bool:
    """The witness of `other` counts rather than its database, whose last commit may not have been acknowledged."""
    if one.lineage is None or other.lineage is None or one.lineage.database_id != other.lineage.database_id:
        return False
    evidence = survey.evidence.get(other.path)
    witness = (evidence and evidence.database) or other.lineage.witness
    is_remembered = witness.position >= one.lineage.runs[0][1]
    if is_remembered and other.lineage.includes(witness) and not one.lineage.includes(witness):
        return True
    record = survey.records.get(one.path)
    return record is not None and _has_missed(record, survey.place_at(other.path), evidence and evidence.control)


def _has_missed(record: ServerRecord, place: str, control: Witness | None) -> bool:
    absence = record.places[place].absence if place in record.places else None
    return absence is not None and absence.has_missed(control)


def separate_histories(survey: Survey) -> list[list[Copy]]:
    """The copies that have diverged from another one, grouped by history, the newest of each first."""
    copies = _newest_first(survey, survey.present.values())
    groups: list[list[Copy]] = []
    for copy in copies:
        if any(have_diverged(survey, copy, other) for other in copies):
            own = next((group for group in groups if not have_diverged(survey, copy, group[0])), None)
            groups.append([copy]) if own is None else own.append(copy)
    return groups


def complete_copy(survey: Survey, paths: Iterable[Path]) -> Path | None:
    """The newest of these copies, if it has every witnessed commit. It may be missing from the record because a start
    without its disk was interrupted."""
    copies = _newest_first(survey, paths)
    return next((one.path for one in copies if one.lineage and not shortfall(one.lineage, survey.witnesses)), None)


def _newest_first(survey: Survey, paths: Iterable[Path]) -> list[Copy]:
    def age(copy: Copy) -> tuple[int, int, bool]:
        return copy.position, copy.state.version if copy.state else -1, copy.path == survey.configured[0]

    return sorted(read_copies(sorted(paths)), key=age, reverse=True)


def newest_state(survey: Survey, copies: Sequence[Copy], root: Path, source: Path) -> Copy | None:
    """Of `copies`, the one with the newest control state in the history of the database in `source`. The state in
    `root` decides which server is meant, and wins a tie.

    Versions are compared last, because a history that was given up may have reached a higher one. The copies on record
    have every acknowledged change, even if their databases are lost or were replaced."""
    by_path = {copy.path: copy for copy in copies}
    server = _server_of(by_path[root].state)
    states = {
        copy.path: copy.state
        for copy in copies
        if copy.state and server in ("", _server_of(copy.state)) and not have_diverged(survey, by_path[source], copy)
    }
    recorded = [path for path in survey.copies if path in states]
    witnesses = (survey.evidence[path].database for path in recorded if path in survey.evidence)
    reached = max([-1, *(by_path[path].position for path in recorded), *(one.position for one in witnesses if one)])

    def age(path: Path) -> tuple[int, int, bool]:
        return reached if path in recorded else by_path[path].position, states[path].version, path == root

    return by_path[max(states, key=age)] if states else None


def _server_of(state: ClusterState | None) -> str:
    return "" if state is None else control_witness(state, "").database_id
