"""The places of a `zapfs server`: the directories that may have its database, a standby or a witness.

They are the configured data directory and the folder `server` of each device and of each of `standby_dirs`. A place is
identified by the id in its record, not by its path.

Manual: docs/internals/standbys.md.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.state_journal import bridging_journal
from app.adapters.standby import records
from app.adapters.standby.files import ServerFiles
from app.adapters.standby.records import FoundRecord, Place, ServerRecord
from app.adapters.standby.witness import Evidence, copy_evidence, read_evidence
from app.core.errors import Corrupt, LaterRelease
from app.core.limits import PLACE_SECONDS_MAX
from app.core.lineage import Witness, expected_id
from app.operations.node.data_dir import CannotStart, DataDir, InvalidSetting
from app.operations.options import SameOptions, StorageOptions
from app.runtime import mounts
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import make_directory
from app.runtime.presence import exists, is_dir
from app.runtime.side_thread import SideThread, call_all, call_within

FOLDER: Final = "server"
"""Of a device, beside its segments."""
_DEVICE_MARKER: Final = "device.json"
_NUMBERS_PER_COMMIT: Final = 1 << 16  # more than the changes of the record in one run


class PlaceFiles(NamedTuple):
    """What a place has. `is_damaged`: it has a record that cannot be read."""

    record: FoundRecord | None
    evidence: Evidence
    is_damaged: bool = False


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of all directories that can hold a server's database.

    - `configured`: the places of the settings, the data directory first.
    - `record`: the newest one, with the paths at which the places are now; None for a server that has none.
    - `present`: the path of each place that responds and belongs to this server, by id.
    - `evidence`: the witness files, by directory.
    - `original`: for a copy of a server that still exists, a directory of the original.
    - `preferred`: those of `configured` that are in `standby_dirs`.
    - `records`: the record that each directory has itself.
    """

    configured: tuple[Path, ...]
    record: ServerRecord | None
    present: Mapping[str, Path]
    evidence: Mapping[Path, Evidence]
    original: Path | None = None
    preferred: tuple[Path, ...] = ()
    records: Mapping[Path, ServerRecord] = field(default_factory=dict)

    @property
    def witnesses(self) -> list[Witness]:
        """Of the database."""
        return [each.database for each in self.evidence.values() if each.database]

    @property
    def primary(self) -> Path:
        """The directory that last had the database. It may be gone."""
        return self.configured[0] if self.record is None else self.record.path_of(self.record.database)

    @property
    def copies(self) -> list[Path]:
        """Those of the primary and the complete standbys that are present, the primary first."""
        if self.record is None:
            return [self.primary]
        return [self.present[each] for each in (self.record.database, *self.record.standbys) if each in self.present]

    def place_at(self, path: Path) -> str:
        """The id of a present place, else ""."""
        return next((place for place, found in self.present.items() if found == path), "")


def survey_places(settings: StorageOptions, without: Path | None = None, *, is_accepting: bool = False) -> Survey:
    """Read the records and witnesses. Changes nothing. Disks that fail or do not respond in time are left out, and so
    is `without`. `is_accepting`: the data directory may have any database. Raises CannotStart."""
    data_dir = settings.data_dir.absolute()
    devices = [Path(device, FOLDER).absolute() for device in settings.devices]
    preferred = tuple(Path(each, FOLDER).absolute() for each in settings.standby_dirs)
    configured = tuple(dict.fromkeys((data_dir, *devices, *preferred)))
    found = _read_places(path for path in (*configured, DataDir(data_dir).device) if path != without)
    record = _newest_record(found)
    if record is None:
        if damaged := next((path for path, each in found.items() if each.is_damaged and not is_accepting), None):
            raise InvalidSetting(
                f"{damaged / records.RECORD_FILE} is damaged, and no other disk of this server has a valid copy. List "
                "all disks in `devices`, or run `zapfs database accept`"
            )
        return Survey(configured, None, {}, {path: each.evidence for path, each in found.items()}, None, preferred)
    original = _find_original(settings, record, _identify(record, found))
    if original is None:  # devices that were added by a command are not in the settings
        known = _identify(record, found)
        others = (Path(one.path) for place, one in record.places.items() if place not in known)
        found |= _read_places(path for path in others if path not in configured and path != without)
        record = _newest_record(found) or record
    present = _identify(record, found)
    if data_dir in found and data_dir not in present.values():
        _check_unknown_data_dir(data_dir, record, present, is_accepting=is_accepting)
    moved = {place: _moved(record.places.get(place), path, data_dir) for place, path in present.items()}
    record = replace(record, places={**record.places, **moved})
    evidence = {path: each.evidence for path, each in found.items()}
    own = {path: each.record.record for path, each in found.items() if each.record}
    return Survey(configured, record, present, evidence, original, preferred, own)


def _moved(recorded: Place | None, path: Path, data_dir: Path) -> Place:
    if recorded is None:
        return _place(path, data_dir)
    if recorded.path == str(path):
        return recorded
    return replace(_place(path, data_dir), disk=recorded.disk, absence=recorded.absence)


def read_own_places(record: ServerRecord, places: Iterable[str]) -> dict[str, PlaceFiles]:
    """The files of those of `places` that respond, and have a record of this server, or else a witness."""
    paths = {record.path_of(place): place for place in places}
    return {
        paths[path]: each
        for path, each in _read_places(paths).items()
        if (each.record.record.server == record.server if each.record else each.evidence.database)
    }


def _read_places(paths: Iterable[Path]) -> dict[Path, PlaceFiles]:
    """Of those that respond. Raises CannotStart."""
    threads = {path: SideThread() for path in paths}
    calls = {path: thread.begin(_read_place, path) for path, thread in threads.items()}
    found = {}
    for path, call in calls.items():
        threads[path].close()
        try:
            found[path] = call.wait(PLACE_SECONDS_MAX)
        except OSError:  # it counts as a failed disk, never as an empty one
            continue
        except LaterRelease as error:
            raise InvalidSetting(f"{error}. Start that release") from error
    return found


def _read_place(path: Path) -> PlaceFiles:
    evidence = read_evidence(path)
    try:
        return PlaceFiles(records.read_record(path), evidence)
    except LaterRelease:
        raise
    except Corrupt:
        return PlaceFiles(None, evidence, is_damaged=True)


def _newest_record(found: Mapping[Path, PlaceFiles]) -> ServerRecord | None:
    """Of the server that most places name, preferring places that are where their record says."""
    own = [(path, each.record) for path, each in found.items() if each.record]
    votes: Counter[str] = Counter()
    for path, one in own:
        votes[one.record.server] += 1 + (one.record.places.get(one.place, Place("", False)).path == str(path))
    server = max(votes, key=votes.__getitem__, default="")
    return max((one.record for _, one in own if one.record.server == server), key=lambda one: one.number, default=None)


def _identify(record: ServerRecord, found: Mapping[Path, PlaceFiles]) -> dict[str, Path]:
    """The places of this server by id. One whose record is lost or wrong is recognised by its path and its witness.
    Raises CannotStart for a place of another server."""
    own = {path: each.record for path, each in found.items() if each.record}
    ours = [path for path in reversed(own) if own[path].record.server == record.server]
    winners = {own[path].place: path for path in sorted(ours, key=lambda path: _claim_to_id(record, path, own[path]))}
    present = {own[path].place: path for path in ours if path in winners.values()}
    database = expected_id(witness for path in present.values() if (witness := found[path].evidence.database))
    by_path = {Path(one.path): place for place, one in record.places.items() if place not in present}
    for path, each in found.items():
        if path in present.values():
            continue
        witness = each.evidence.database
        is_ours = witness.database_id == database if witness else each.is_damaged
        if is_ours and path in by_path:
            present[by_path[path]] = path
        elif not is_ours and path in own and own[path].record.server != record.server:
            raise InvalidSetting(f"{next(iter(present.values()))} and {path} belong to different servers")
    return present


def _claim_to_id(record: ServerRecord, path: Path, own: FoundRecord) -> tuple[bool, int]:
    """A disk has the same id as its replacement. The id belongs to the one at the recorded path, or else to the one
    with the newer record."""
    return record.places.get(own.place, Place("", False)).path == str(path), own.record.number


def _find_original(settings: StorageOptions, record: ServerRecord, present: Mapping[str, Path]) -> Path | None:
    """A directory of the server that this one was copied from, if that still exists. Raises CannotStart if this copy
    would use disks of the original."""
    recorded = {place: record.path_of(place) for place in present.keys() & record.places.keys()}
    moved = {place: path for place, path in recorded.items() if path.resolve() != present[place].resolve()}
    for path, each in _read_places(moved.values()).items():
        place = each.record.place if each.record else ""
        if moved.get(place) == path and not is_same(path, present[place]):
            if settings.devices and moved.keys() == recorded.keys():
                return path
            raise InvalidSetting(
                f"{present[place]} is a copy of {path} and would share disks with it. To start a copy, also copy all "
                f"disks and list the copies in `devices`. If this directory replaces {path}, rename or remove {path}"
            )
    return None


def is_same(one: Path, other: Path) -> bool:
    """Whether both paths are known to lead to one directory."""
    with suppress(OSError):  # the original then counts as existing, which is the safe case
        return one.samefile(other)
    return False


def _check_unknown_data_dir(
    data_dir: Path, record: ServerRecord, present: Mapping[str, Path], *, is_accepting: bool
) -> None:
    """Raises CannotStart if a data directory that is no place of these devices was named by mistake."""
    primary = present.get(record.database)
    if primary is not None and not record.places[record.database].is_device:
        raise InvalidSetting(
            f"the database of these devices is in {primary}: set data_dir to that directory, or set `devices` to the "
            f"devices of {data_dir}"
        )
    if exists(DataDir(data_dir).database) and not is_accepting:
        raise InvalidSetting(
            f"{data_dir} has a database, but {next(iter(present.values()))} belongs to another server: check data_dir "
            "and `devices`. To use this database with these disks, run `zapfs database accept`"
        )


def with_database(settings: SameOptions) -> SameOptions:
    """For commands beside the server: `data_dir` is where the database is now. Raises CannotStart when that is lost."""
    survey = survey_places(settings)
    if survey.original is not None:
        raise CannotStart(f"{settings.data_dir} is a copy of {survey.original}; start `zapfs server` on it first")
    if survey.record is None:
        return settings
    if survey.primary not in survey.copies:
        step = f"Start the server to fail over to {survey.copies[0]}" if survey.copies else "It has no standby"
        raise CannotStart(f"data directory {survey.primary} is gone. {step}")
    return replace(settings, data_dir=survey.primary)


def register(
    survey: Survey, directory: Path, standbys: Iterable[Path], new_id: Callable[[], str], position: int
) -> None:
    """Record that `directory` has the database, and which standbys are complete. No process of the server may run.
    Does nothing for a server that never had devices. Raises OSError.

    The number of the record grows with `position`, that of the database. So the record of a later start wins, even if
    the absent disks have changed theirs more often. A copy of a server forgets the places of the original."""
    if survey.record is None and len(survey.configured) == 1:
        return
    old = survey.record or ServerRecord(new_id(), 0, "", (), {})
    taken = {str(path) for path in survey.present.values()}
    places = {
        place: one
        for place, one in old.places.items()
        if place in survey.present or (survey.original is None and one.path not in taken and _is_named(one, survey))
    }
    for path in (directory, *survey.configured):
        if all(one.path != str(path) for one in places.values()) and (
            path not in survey.preferred or _exists(path.parent)
        ):
            places[new_id()] = _place(path, survey.configured[0])
    places = {place: _with_preference(one, survey) for place, one in places.items()}
    ids = {Path(one.path): place for place, one in places.items()}
    record = replace(old, database=ids[directory], standbys=tuple(ids[path] for path in standbys), places=places)
    record = replace(record, number=max(record.number, position * _NUMBERS_PER_COMMIT))
    if _own_record(directory) != FoundRecord(ids[directory], record):
        record = replace(record, number=record.number + 1)
        records.write_record(directory, ids[directory], record)
    others = [
        (path, FoundRecord(place, record))
        for place, path in survey.present.items()
        if path != directory and places[place].absence is None
    ]
    call_all(PLACE_SECONDS_MAX, [partial(_write_if_different, *each) for each in others], Corrupt)


def _exists(path: Path) -> bool:
    """A mistyped or unmounted directory must not become a place, which would count as an absent disk."""
    with suppress(OSError):  # the next start looks again
        return call_within(PLACE_SECONDS_MAX, lambda: is_dir(path) and not mounts.missing_mount(path))
    return False


def _with_preference(place: Place, survey: Survey) -> Place:
    """The disk of a standby directory may have been mounted only after the first start."""
    if Path(place.path) not in survey.preferred:
        return replace(place, is_preferred=False)
    return replace(place, is_preferred=True, is_mounted=place.is_mounted or _is_mounted(Path(place.path)))


def _is_named(place: Place, survey: Survey) -> bool:
    """False for a former data directory."""
    return place.is_device or Path(place.path) == survey.configured[0]


def _own_record(path: Path) -> FoundRecord | None:
    try:
        return records.read_record(path)
    except Corrupt:
        return None


def _write_if_different(path: Path, found: FoundRecord) -> None:
    if _own_record(path) != found:
        stop_if_abandoned()
        records.write_record(path, found.place, found.record)


def with_devices(record: ServerRecord, paths: set[Path], new_id: Callable[[], str]) -> ServerRecord:
    """The record with these places of devices. Those of removed devices are dropped, since they would count as absent,
    unless they still have a copy of the database."""
    in_use = {record.database, *record.standbys}
    kept = {
        place: one
        for place, one in record.places.items()
        if place in in_use or one.is_preferred or not one.is_device or Path(one.path) in paths
    }
    new = paths - {Path(one.path) for one in kept.values()}
    return replace(record, places={**kept, **{new_id(): _place(path) for path in sorted(new)}})


def claim_place(place: str, record: ServerRecord, database_id: str) -> bool:
    """Whether a place has this server's record. It gets one if its disk is there and nothing shows that the directory
    is another server's. False while it may have changes that the server lacks. Raises OSError."""
    path, found = record.path_of(place), _read_place(record.path_of(place))
    if record.places[place].absence and (found.record or found.evidence.database):
        return False
    if found.record is not None and found.record.record.server == record.server:
        return found.record.place == place
    witness = found.evidence.database
    is_blank = found.record is None and not exists(DataDir(path).database)
    if not (witness.database_id == database_id if witness else is_blank):
        return False
    if _is_mounted(path) != record.places[place].is_mounted or mounts.missing_mount(path):
        return False
    has_marker = record.places[place].is_device and not record.places[place].is_preferred
    if has_marker and not exists(path.parent / _DEVICE_MARKER):  # an empty mount point
        return False
    stop_if_abandoned()
    make_directory(path, 0o700)
    records.write_record(path, place, record)
    return True


def is_unmounted(survey: Survey, path: Path) -> bool:
    """Whether a place that had a disk is now at most an empty mount point."""
    if survey.record is None or survey.place_at(path) or exists(DataDir(path).database):
        return False
    was_mounted = any(one.path == str(path) and one.is_mounted for one in survey.record.places.values())
    return bool(mounts.missing_mount(path)) or (was_mounted and not _is_mounted(path))


def publish_evidence(place: str, record: ServerRecord, evidence: Evidence) -> None:
    """Write the evidence to a place, if it is this server's. Raises OSError, Corrupt."""
    path, witness = record.path_of(place), evidence.database
    if witness is not None and claim_place(place, record, witness.database_id):
        copy_evidence(path, evidence)


def _place(path: Path, data_dir: Path | None = None) -> Place:
    return Place(str(path), _is_mounted(path), is_device=path != data_dir)


def _is_mounted(path: Path) -> bool:
    try:
        return call_within(PLACE_SECONDS_MAX, mounts.file_system, path) != mounts.file_system(Path("/"))
    except OSError:
        return True


def copied_files(settings: StorageOptions, *folders: str) -> Callable[..., object]:
    """ServerFiles.copy_changes for these folders; a function that does nothing where no `zapfs server` runs."""
    directory = DataDir(settings.data_dir)
    try:
        return ServerFiles(directory.root, directory.database, folders, bridging_journal).copy_changes
    except FileNotFoundError:
        return bool
