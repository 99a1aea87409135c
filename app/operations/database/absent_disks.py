"""The doubt of a `zapfs server` that has started without disks which may have newer changes.

The start gives each of their places an `Absence` in the record. Nothing is written to such a place until its witness
has been compared with the database. The doubt ends when one of the disks has passed that test or was replaced.

Manual: docs/internals/standbys.md.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from app.adapters.standby import records
from app.adapters.standby.link import commits_stopped
from app.adapters.standby.records import Absence, ServerRecord
from app.adapters.standby.witness import Evidence
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import PLACE_SECONDS_MAX
from app.core.lineage import Lineage, shortfall
from app.operations.database import disk_quorum
from app.operations.database.disk_quorum import disks_of
from app.operations.node import server_places
from app.operations.node.data_dir import DataDir
from app.operations.node.server_places import FOLDER, PlaceFiles
from app.runtime.side_thread import call_within, require_writable


def with_doubt(record: ServerRecord, places: Set[str], absence: Absence) -> ServerRecord:
    """The record of a start without these places. One that was absent at an earlier start keeps its `Absence`."""
    marked = {place: replace(record.places[place], absence=record.places[place].absence or absence) for place in places}
    record = replace(record, places={**record.places, **marked})
    return replace(record, doubted_disks=len(disks_of(record, _unconfirmed(record))))


def without_doubt(record: ServerRecord) -> ServerRecord:
    """The record after an operator has given up whatever the other disks have."""
    places = {place: replace(one, absence=None) for place, one in record.places.items()}
    return replace(record, places=places, doubted_disks=0)


def after_return(record: ServerRecord, found: Mapping[str, PlaceFiles], lineage: Lineage) -> ServerRecord:
    """The record after these places have been compared with the database that has `lineage`."""
    places, number = dict(record.places), record.number
    for place in sorted(found.keys() & _unconfirmed(record), key=lambda each: _database_of(found[each]) != each):
        absence, own = places[place].absence, found[place].record
        assert absence is not None
        if has_newer_changes(found[place].evidence, lineage, absence):
            places[place] = replace(places[place], absence=absence._replace(has_diverged=True))
            continue
        # The server ran on without this side. Only the witness beside its database is sure to have every change.
        database = places.get(_database_of(found[place]))
        if (
            own
            and own.record.number > absence.number
            and own.record.database != place
            and database
            and database.absence
        ):
            continue
        places[place] = replace(places[place], absence=None)
        number = max(number, own.record.number if own else 0)
    record = replace(record, places=places, number=number)
    left = len(disks_of(record, _unconfirmed(record)))
    is_settled = left < record.doubted_disks and 2 * left < len(disks_of(record, places)) and not diverged(record)
    return replace(record, doubted_disks=0) if is_settled else record


def has_newer_changes(evidence: Evidence, lineage: Lineage, absence: Absence | None) -> bool:
    """Whether a place has witnessed a change of the database or the control state that this server lacks."""
    if evidence.database and shortfall(lineage, [evidence.database]):
        return True
    return absence is not None and absence.has_missed(evidence.control)


def _database_of(found: PlaceFiles) -> str:
    return found.record.record.database if found.record else ""


def _unconfirmed(record: ServerRecord) -> set[str]:
    return {place for place, one in record.places.items() if one.absence}


def diverged(record: ServerRecord) -> list[str]:
    """The places that have returned with changes that this server lacks."""
    return [place for place, one in record.places.items() if one.absence and one.absence.has_diverged]


def review_places(directory: DataDir, lineage: Callable[[], Lineage]) -> None:
    """While the server runs: test the places that have returned or are new, and record their physical disks. Accesses
    no other disk while there is no such place. Raises OSError, StoreError."""
    record = _own_record(directory.root)
    if record is None:
        return
    due = [place for place, one in record.places.items() if one.absence or not one.disk]
    found = server_places.read_own_places(record, _responding(record, due))
    if not (found or record.doubted_disks):
        return
    current = lineage() if found else Lineage()  # after the witnesses, so that none of this server is ahead of it
    foreign = {place for place in found if not _identify(record, place, found[place], current)}
    found = {place: each for place, each in found.items() if place not in foreign or not record.places[place].absence}

    def reviewed(old: ServerRecord) -> ServerRecord:
        new = (place for place in foreign & found.keys() & old.places.keys())
        marked = {place: replace(old.places[place], absence=Absence(0, "", 0)) for place in new}
        return after_return(replace(old, places={**old.places, **marked}), found, current)

    if reviewed(record) == record and all(record.places[place].disk for place in found):
        return
    present = server_places.read_own_places(record, _responding(record, record.places))
    measured = disk_quorum.measure_disks({place: record.path_of(place) for place in present})
    with commits_stopped(directory.database):
        records.change_record(directory.root, lambda old: reviewed(disk_quorum.with_disks(old, measured)))


def _responding(record: ServerRecord, places: Iterable[str]) -> Iterator[str]:
    """A disk that hangs gets no further thread."""
    for place in places:
        with suppress(OSError):  # the place is absent, and the next review looks again
            require_writable(PLACE_SECONDS_MAX, record.path_of(place))
            yield place


def _identify(record: ServerRecord, place: str, found: PlaceFiles, lineage: Lineage) -> bool:
    """Give a former disk of this server, which was added again, the id of its new place. False if it has changes that
    the server lacks, and must stay as it is. Raises OSError."""
    if found.record is None or found.record.place == place:
        return True
    if has_newer_changes(found.evidence, lineage, record.places[place].absence):
        return False
    owner = record.places.get(found.record.place)
    if owner and call_within(PLACE_SECONDS_MAX, server_places.is_same, Path(owner.path), record.path_of(place)):
        return True  # a second path to that place
    call_within(PLACE_SECONDS_MAX, records.write_record, record.path_of(place), place, record)
    return True


def _own_record(directory: Path) -> ServerRecord | None:
    try:
        found = records.read_record(directory)
    except OSError as error:
        raise Unavailable(f"{directory / records.RECORD_FILE}: {error.strerror}") from error
    return None if found is None else found.record


def names_of(record: ServerRecord, places: Iterable[str]) -> str:
    """The directories of these places, as in the settings."""
    return ", ".join(sorted(record.places[place].path.removesuffix(f"/{FOLDER}") for place in places))


def doubt_of(record: ServerRecord | None) -> str:
    """Why absent disks may have a newer database, or ""."""
    if record is None or not record.doubted_disks:
        return ""
    return (
        f"the server started without {names_of(record, _unconfirmed(record))}. If it has ever run on only those disks, "
        "they have newer changes"
    )


def is_settled(directory: Path) -> bool:
    """Whether the server whose database is in `directory` has no doubt. Raises StoreError."""
    record = _own_record(directory)
    return record is not None and not record.doubted_disks


def divergence(directory: Path) -> str:
    """Which disks have returned with changes that the database in `directory` lacks, or "". Raises StoreError."""
    record = _own_record(directory)
    return "" if record is None else _divergence_of(record)


def _divergence_of(record: ServerRecord) -> str:
    if not (places := diverged(record)):
        return ""
    return f"the server has also run on {names_of(record, places)}, and its database lacks the changes from that time"


def conditions(directory: Path) -> Iterator[Condition]:
    """What the record says about the disks. Reads one file of the data directory. Raises StoreError."""
    record = _own_record(directory)
    if record is None:
        return
    if message := _divergence_of(record):
        yield codes.DATABASE_DIVERGED(message)
    elif doubt := doubt_of(record):
        yield codes.DATABASE_MAY_BE_OUTDATED(doubt)
    if device := disk_quorum.shared_device(record):
        yield codes.DATA_DIR_SHARES_DISK(f"the data directory is on the same disk as {device}")
