"""Chooses the locations of a `zapfs server`'s standbys, and creates, verifies and retires them.

The process that does this keeps no SQLite connection to the database: closing the file would drop its locks.

Manual: docs/internals/standbys.md.
"""

import os
import shutil
import sqlite3
from collections.abc import Callable, Collection, Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.state_journal import bridging_journal
from app.adapters.standby import records
from app.adapters.standby.failures import record_failure
from app.adapters.standby.files import CONTROL_STATE, SECRETS, ServerFiles
from app.adapters.standby.inspection import INCOMPLETE, inspect_database, read_only
from app.adapters.standby.lineage_notes import read_lineage
from app.adapters.standby.link import CopyLink, StandbyLink, commits_stopped, read_link
from app.adapters.standby.log_files import DATABASE, DATABASE_FOLDER
from app.adapters.standby.records import ServerRecord
from app.adapters.standby.seeding import seed_standby
from app.adapters.standby.set_aside import set_aside
from app.adapters.standby.witness import read_evidence
from app.core.cluster import ClusterState
from app.core.errors import Corrupt, Full, StoreError, Unavailable
from app.core.health.database_space import sqlite_floor
from app.core.limits import COPY_SECONDS_MAX, MIB, PLACE_SECONDS_MAX, STANDBYS_MAX
from app.core.lineage import Lineage, Witness
from app.core.placement.cluster_map import DRAINING, OUT
from app.operations.clock import now_ms
from app.operations.database import state_files
from app.operations.database.database_run import new_id
from app.operations.database.standby_room import by_room
from app.operations.node import server_places
from app.operations.node.data_dir import DataDir
from app.operations.options import NodeOptions
from app.operations.storage import known_devices
from app.operations.storage.known_devices import KnownDevices
from app.runtime import disk_space, physical_disks
from app.runtime.abandonment import Abandoned, stop_if_abandoned
from app.runtime.presence import exists, matching
from app.runtime.side_thread import call_within, require_writable
from app.runtime.telemetry.tolerated import warn, warn_on_error

PREVIOUS: Final = f"{DATABASE_FOLDER}.previous"
"""An outdated standby, until the new one in its place is complete."""
REMOVED: Final = f"{DATABASE_FOLDER}.removed"
"""A copy that is being deleted."""


class StandbyTarget(NamedTuple):
    """A place for a standby."""

    place: str
    path: Path


def standbys_wanted(state: ClusterState) -> int:
    """As many as disks may fail under the safest storage class, and at least one."""
    profiles = (state.placement.profiles[number] for number in state.placement.classes.values())
    return min(STANDBYS_MAX, max([1, *(profile.width - profile.needed for profile in profiles)]))


def choose_targets(settings: NodeOptions, state: ClusterState, failed: Collection[Path] = ()) -> list[StandbyTarget]:
    """Where the standbys belong: each on physical disks of its own, not on a disk that is being removed. First is the
    configured data directory, to which the next start returns; then `standby_dirs`; then present standbys. Places that
    lack room follow those, and `failed` ones come last. Accesses no disk while nothing has to change. Raises OSError,
    StoreError."""
    directory = DataDir(settings.data_dir)
    record, link = own_record(directory), read_link(directory.database)
    usable = _usable_devices(directory, state)
    update = partial(server_places.with_devices, paths=set(_device_places(directory)), new_id=new_id)
    if usable and update(record) != record:
        with commits_stopped(directory.database):
            record = records.change_record(directory.root, update)
    targets: list[StandbyTarget] = []
    taken = physical_disks.backing_of(directory.root).disks
    unusable = ""
    for target in _candidates(settings, record, usable, failed):
        try:
            disks = call_within(PLACE_SECONDS_MAX, physical_disks.backing_of, target.path).disks
            if taken.isdisjoint(disks) and _is_available(target, record, link.database_id):
                targets.append(target)
                taken |= disks
        except (OSError, Corrupt) as error:
            unusable = f"{target.path} cannot hold a standby: {error}"
            warn("directory unusable for a standby", error, path=str(target.path))
        if len(targets) == standbys_wanted(state):
            break
    if unusable and not targets:
        record_failure(directory.root, unusable)
    return targets


def _candidates(
    settings: NodeOptions, record: ServerRecord, devices: set[Path], failed: Collection[Path]
) -> Iterator[StandbyTarget]:
    """The places in the order of `choose_targets`. `devices`: those of the usable devices."""
    ids = {record.path_of(place): place for place in record.places if place != record.database}
    usable = devices | _standby_dirs(DataDir(settings.data_dir), record)
    present = set(map(record.path_of, record.standbys))
    home = [path for path in ids if path not in usable and not record.places[ids[path]].is_device]
    others = [path for path in ids if path in usable]
    others.sort(key=lambda path: (not record.places[ids[path]].is_preferred, path not in present))
    for has_failed in (False, True):
        first, rest = ([path for path in paths if (path in failed) == has_failed] for paths in (home, others))
        for path in chain(first, by_room(settings, rest, present, devices)):
            yield StandbyTarget(ids[path], path)


def is_usable(directory: DataDir, state: ClusterState, standby: StandbyLink) -> bool:
    """False for a standby on a disk that is being removed. Raises OSError, StoreError."""
    record = own_record(directory)
    place = record.places[standby.place]
    return not place.is_device or Path(place.path) in _usable_devices(directory, state) | _standby_dirs(
        directory, record
    )


def _standby_dirs(directory: DataDir, record: ServerRecord) -> set[Path]:
    """Their places. One that is also a device is usable only as long as that device."""
    return {Path(one.path) for one in record.places.values() if one.is_preferred} - _device_places(directory).keys()


def _usable_devices(directory: DataDir, state: ClusterState) -> set[Path]:
    """The places of the devices that are in use."""
    leaving = {device.device_id for device in state.placement.devices.values() if device.state in (DRAINING, OUT)}
    return {path for path, device in _device_places(directory).items() if device not in leaving}


def _device_places(directory: DataDir) -> dict[Path, str]:
    """The id of each known device, by its place."""
    known = KnownDevices(directory.root).read().items()
    return {
        Path(path, server_places.FOLDER).absolute(): device for path, device in known if device != known_devices.REMOVED
    }


def own_record(directory: DataDir) -> ServerRecord:
    """The record beside the database. Raises OSError, StoreError."""
    found = records.read_record(directory.root)
    if found is None:
        raise Unavailable(f"{directory.root / records.RECORD_FILE} is missing")
    return found.record


def _is_available(target: StandbyTarget, record: ServerRecord, database_id: str) -> bool:
    """Whether the disk of a place is there. Commits and the upkeep test those that have a standby."""
    if target.place in record.standbys:
        return call_within(PLACE_SECONDS_MAX, exists, target.path / records.RECORD_FILE)
    require_writable(PLACE_SECONDS_MAX, target.path if exists(target.path) else target.path.parent)
    return call_within(PLACE_SECONDS_MAX, server_places.claim_place, target.place, record, database_id)


def create_standby(settings: NodeOptions, target: StandbyTarget, spend: Callable[[int], object]) -> Path | None:
    """Create a standby of the database in `settings.data_dir`.

    An earlier state of the same database in that place is removed once the new standby is verified. Anything else
    there is set aside, and its new directory returned. Raises OSError, StoreError."""
    database = DataDir(settings.data_dir).database
    try:
        _require_space(settings, target.path)
        kept = _make_room(target.path, database)
        stop_if_abandoned()
        for folder in (CONTROL_STATE, SECRETS):
            (target.path / folder).mkdir(mode=0o700, exist_ok=True)
        seed_standby(database, target.place, target.path, partial(_complete, settings, target), spend)
    except (OSError, StoreError) as error:
        record_failure(settings.data_dir, f"no standby could be created in {target.path}: {error}")
        raise
    record_failure(settings.data_dir, "")
    for name in (PREVIOUS, REMOVED):
        _remove(target.path / name)
    return kept


def space_needed(settings: NodeOptions, place: Path) -> int:
    """The free bytes with which a server could run on a new copy. What an interrupted attempt has copied is reused.
    Raises OSError."""
    folder = place / DATABASE_FOLDER
    copied = sum(file.stat().st_size for file in matching(folder, DATABASE)) if exists(folder / INCOMPLETE) else 0
    return DataDir(settings.data_dir).database.stat().st_size - copied + sqlite_floor(settings.disk_reserve_bytes)


def _require_space(settings: NodeOptions, place: Path) -> None:
    needed = space_needed(settings, place)
    if (free := disk_space.free_bytes(place)) < needed:
        raise Full(
            f"a standby needs {needed // MIB} MiB, but {place} has {free // MIB} MiB free; free some space there"
        )


def _make_room(place: Path, database: Path) -> Path | None:
    folder = place / DATABASE_FOLDER
    if not exists(folder) or exists(folder / INCOMPLETE):  # the copy is resumed
        return None
    if not any(folder.iterdir()):
        stop_if_abandoned()
        folder.rmdir()
        return None
    found = inspect_database(folder / DATABASE)
    if found.is_transient:
        raise Unavailable(f"the standby in {place} {found.problem}")
    if found.lineage is not None and not found.problem and lineage_of(database).includes(found.lineage.witness):
        _remove(place / PREVIOUS)  # older still
        stop_if_abandoned()
        folder.rename(place / PREVIOUS)
        return None
    stop_if_abandoned()
    return set_aside(place, [DATABASE_FOLDER, CONTROL_STATE, SECRETS], now_ms())


def lineage_of(database: Path) -> Lineage:
    """Read by a connection that is closed before this process opens the file itself."""
    try:
        with read_only(database, is_in_use=os.path.exists(f"{database}-shm")) as db:
            return read_lineage(db)
    except sqlite3.Error as error:
        raise Unavailable(f"{database}: {error}") from error


def server_files(settings: NodeOptions, *folders: str) -> ServerFiles:
    """Copies those small files of the data directory that are valid. Raises OSError."""
    directory = DataDir(settings.data_dir)
    is_valid = partial(state_files.is_valid, settings, partial(state_files.read_state, directory.root))
    return ServerFiles(directory.root, directory.database, folders, bridging_journal, is_valid)


def _complete(settings: NodeOptions, target: StandbyTarget) -> None:
    """Copy and verify the small files, and record that this standby is complete. Commits wait meanwhile. The record in
    the standby itself comes last, and must be there: the other disks may all be lost."""
    root = settings.data_dir
    with closing(server_files(settings, CONTROL_STATE, SECRETS, ".")) as files:
        call_within(COPY_SECONDS_MAX, files.copy_to, target.path)
    if problem := files_problem(settings, root, target.path):
        raise Corrupt(f"the new standby {problem}")
    record = records.change_record(root, lambda record: replace(record, standbys=(*record.standbys, target.place)))
    try:
        call_within(COPY_SECONDS_MAX, records.write_record, target.path, target.place, record)
    except OSError:
        records.change_record(root, lambda record: record.without_standbys(target.place))
        raise


def files_problem(settings: NodeOptions, root: Path, standby: Path) -> str:
    """Why a server could not start with the small files of a standby; "" if it could. `root`: has the database.
    Exact under the commit lock. Raises OSError, StoreError."""
    return files_shortfall(settings, standby, read_evidence(root).control)


def files_shortfall(settings: NodeOptions, standby: Path, witness: Witness | None) -> str:
    """As `files_problem`, with a given witness of the control state."""
    state = state_files.read_state(standby)
    if problem := state_files.state_shortfall(state, witness):
        return f"has a control state that {problem}"
    key = state_files.read_file(standby, state_files.MASTER_KEY)
    return "" if state_files.is_valid(settings, lambda: state, state_files.MASTER_KEY, key) else "lacks the master key"


def end_standby(directory: DataDir, attempt: int) -> None:
    """Stop using a standby. Its files stay. Raises OSError, StoreError."""
    with commits_stopped(directory.database), closing(CopyLink(directory.database)) as link:
        records.end_standbys(directory.root, link, attempt)


def retire_standby(directory: DataDir, attempt: int, path: Path) -> None:
    """Remove a standby that others have replaced, with its secrets. Raises OSError, StoreError."""
    end_standby(directory, attempt)
    remove_copy(path)


def remove_copy(path: Path, *, keeps_small_files: bool = False) -> bool:
    """Delete a copy that is not on record; returns whether all of it is gone. The database identifies the other files,
    so it goes last. It is renamed first, so that an interruption leaves nothing that looks like a damaged copy."""
    if not keeps_small_files and not all([_remove(path / SECRETS), _remove(path / CONTROL_STATE)]):
        return False
    with warn_on_error("files of a standby not removed", OSError, Abandoned, path=str(path)):
        for name in (PREVIOUS, DATABASE_FOLDER):
            if exists(path / name) and _remove(path / REMOVED):
                stop_if_abandoned()
                (path / name).rename(path / REMOVED)
        return _remove(path / REMOVED)
    return False


def _remove(folder: Path) -> bool:
    """Remove as much as possible; returns whether that was all. The rest takes space and may contain secrets, so it is
    logged."""
    with warn_on_error("files of a standby not removed", OSError, Abandoned, path=str(folder)):
        stop_if_abandoned()
        shutil.rmtree(folder, ignore_errors=True)
        if exists(folder):
            stop_if_abandoned()
            shutil.rmtree(folder)
        return True
    return False
