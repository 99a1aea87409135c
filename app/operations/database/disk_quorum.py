"""Counts the physical disks of a `zapfs server`, to decide whether it may start without some of them.

Example: four disks, and the data directory on the first. That is five places, but the loss of the first two disks
leaves half of the disks. The server starts, and since it could also have run on the other half, it has a doubt.

Manual: docs/internals/standbys.md.
"""

from collections.abc import Iterable, Mapping, Set
from dataclasses import replace
from pathlib import Path

from app.adapters.standby.records import ServerRecord
from app.core.errors import Unavailable
from app.core.limits import PLACE_SECONDS_MAX
from app.core.placement.cluster_map import OUT
from app.core.placement.shared_disks import failure_domains
from app.operations.database.state_files import read_state
from app.operations.node.server_places import FOLDER
from app.operations.storage.known_devices import KnownDevices
from app.runtime import physical_disks
from app.runtime.side_thread import call_within
from app.runtime.telemetry.tolerated import warn_on_error


def measure_disks(paths: Mapping[str, Path]) -> dict[str, str]:
    """The value of `Place.disk` for each of these present places. One that does not respond is left out."""
    backings = {}
    for place, path in paths.items():
        with warn_on_error("the physical disk of a directory is unknown", OSError, path=str(path)):
            backings[place] = call_within(PLACE_SECONDS_MAX, physical_disks.backing_of, path)
    domains = failure_domains(backings)
    return {place: min(each for each in domains if domains[each] == domain) for place, domain in domains.items()}


def with_disks(record: ServerRecord, measured: Mapping[str, str]) -> ServerRecord:
    """The record with these disks. Any other place stays on one disk with those that it was last seen with."""
    renamed = {one.disk: measured[place] for place, one in record.places.items() if one.disk and place in measured}
    places = {
        place: replace(one, disk=measured.get(place) or renamed.get(one.disk, one.disk))
        for place, one in record.places.items()
    }
    return replace(record, places=places)


def disks_of(record: ServerRecord, places: Iterable[str]) -> set[str]:
    """The physical disks of these places. One whose disk was never recorded counts as a disk of its own."""
    return {record.places[place].disk or place for place in places}


def may_start(record: ServerRecord, present: Set[str], out: Set[str]) -> bool:
    """Whether a server may start with only these places: if they have half of the disks, or are a quorum of the
    directories, which was the rule up to release 0.6.0.

    An absent disk that is marked `out` need not be counted: its failure is over, and another disk may fail."""
    everywhere = set(record.places)
    return any(
        2 * len(disks_of(record, present)) >= len(disks_of(record, places)) or _is_quorum(record, places, present)
        for places in (everywhere, everywhere - (out - present))
    )


def _is_quorum(record: ServerRecord, places: Set[str], present: Set[str]) -> bool:
    """A quorum is a majority of the places, or all but as many as there are standbys."""
    quorum = min(len(places) // 2 + 1, len(places) - len(record.standbys))
    if record.database in present:
        return len(places - present) < quorum or present >= set(record.standbys)
    return len(present) >= quorum


def doubted_places(record: ServerRecord, present: Set[str], out: Set[str]) -> set[str]:
    """The absent places, if the server could have started with only them. An absent directory on a disk that is present
    counts only if it has a copy of the database."""
    copies, disks = {record.database, *record.standbys}, disks_of(record, present)
    absent = {
        place for place in record.places.keys() - present if place in copies or not disks_of(record, [place]) & disks
    }
    return absent if absent and may_start(record, absent, out) else set()


def marked_out(record: ServerRecord, copies: Iterable[Path]) -> set[str]:
    """The places without a copy of the database whose devices are out, according to all of these copies."""
    found = record.places.keys() - {record.database, *record.standbys}
    for directory in copies:
        state = read_state(directory)
        out = {one.device_id for one in state.placement.devices.values() if one.state == OUT} if state else set()
        try:
            known = KnownDevices(directory).read()
        except Unavailable:  # every absent disk then counts
            return set()
        paths = {Path(path, FOLDER).absolute() for path, device_id in known.items() if device_id in out}
        found = {place for place in found if record.path_of(place) in paths}
    return found


def shared_device(record: ServerRecord) -> Path | None:
    """A device on the disk of the configured data directory, if the server has other disks too."""
    home = {one.disk for one in record.places.values() if not one.is_device and one.disk}
    devices = [one for one in record.places.values() if one.is_device and one.disk]
    if all(one.disk in home for one in devices):
        return None
    return next((Path(one.path).parent for one in devices if one.disk in home and not one.is_preferred), None)
