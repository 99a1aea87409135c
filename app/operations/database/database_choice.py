"""Chooses the database that a `zapfs server` starts with: its own, a newer or intact standby, or none.

Manual: docs/internals/standbys.md.
"""

import fcntl
import os
from collections.abc import Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from app.adapters.standby.inspection import Inspection, differs, inspect_database, only_contents_are_damaged
from app.adapters.standby.records import ServerRecord
from app.adapters.standby.set_aside import set_aside
from app.adapters.standby.wal_index import read_index
from app.core.errors import Unavailable
from app.core.foreign_text import shell_word
from app.core.health.database_space import sqlite_floor
from app.core.limits import COPY_SECONDS_MAX
from app.core.lineage import Lineage
from app.core.placement.cluster_map import OUT
from app.operations.clock import now_ms
from app.operations.database.state_files import read_state
from app.operations.node import data_dir
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, DataDirInUse, InvalidSetting
from app.operations.node.server_places import FOLDER, Survey, survey_places
from app.operations.options import NodeOptions
from app.operations.storage.known_devices import KnownDevices
from app.runtime import disk_space
from app.runtime.side_thread import call_within, map_concurrently, require_writable

RECOVERY_PAGE: Final = "docs/reference/recovery.md"


@dataclass(frozen=True, slots=True)
class Start:
    """The database and standbys with which a server starts.

    - `directory`: the data directory of this run. `lock`: its lock, which the caller closes.
    - `chosen`: its database; None for a new server. It has a problem only if reads detect all of its damage.
    - `standbys`: the directories that have the same database, or lack its last, unacknowledged commit.
    - `rejected`: the other copies, each with its problem.
    - `doubt`: why absent disks may have a newer database, or "".
    """

    survey: Survey
    directory: Path
    lock: int
    chosen: Inspection | None
    standbys: tuple[Path, ...] = ()
    rejected: Mapping[Path, Inspection] = field(default_factory=dict)
    doubt: str = ""


def choose_database(settings: NodeOptions, without: Path | None = None) -> Start:
    """Lock and examine every copy that is on record, and choose the newest intact one. `without`: a directory whose
    disk has failed. Raises CannotStart if none can be trusted."""
    if settings.standby_dirs and not settings.devices:
        raise InvalidSetting(
            "standby_dirs requires `devices`: objects in the data directory would be lost with its disk"
        )
    survey = survey_places(settings, without)
    if survey.record is None:
        data_dir.check_creation("data_dir", survey.primary, initialize=settings.initialize)
    locks: dict[Path, int] = {}
    try:
        found = _lock_copies(survey, locks)
        doubt = ""
        if without is None:
            require_unused_disks(survey)
            doubt = _require_quorum(survey)
        if survey.record is None and _is_new(survey):
            return Start(survey, survey.primary, locks.pop(survey.primary), None)
        found |= map_concurrently(
            lambda path: (path, inspect_database(DataDir(path).database, survey.witnesses)), locks
        )
        found = _compare_copies(found)
        directory = _best(survey, found, sqlite_floor(settings.disk_reserve_bytes))
        standbys = tuple(path for path, each in found.items() if path != directory and not each.problem)
        rejected = {path: each for path, each in found.items() if path != directory and each.problem}
        return Start(survey, directory, locks.pop(directory), found[directory], standbys, rejected, doubt)
    except OSError as error:
        raise CannotStart(f"data directory {survey.primary}: {error}") from error
    finally:
        for lock in locks.values():
            os.close(lock)


def _lock_copies(survey: Survey, locks: dict[Path, int]) -> dict[Path, Inspection]:
    """Enter the lock of each copy in `locks`; returns the problems of those that cannot be locked."""
    if survey.record is None:
        locks[survey.primary] = claim(survey, survey.primary)
        return {}
    failed = {}
    for path in survey.copies:
        try:
            require_writable(COPY_SECONDS_MAX, path)
            locks[path] = claim(survey, path)
        except (DataDirInUse, InvalidSetting):
            raise
        except (OSError, CannotStart) as error:
            failed[path] = Inspection(DataDir(path).database, problem=f"is not writable ({error})", is_transient=True)
    return failed


def claim(survey: Survey, path: Path) -> int:
    """Take the lock. A lost marker is replaced where a record or a witness shows whose directory this is."""
    evidence = survey.evidence.get(path)
    is_known = survey.place_at(path) or (evidence and evidence.database)
    if is_known and not ((path / MARKER).exists() and data_dir.is_marker((path / MARKER).read_bytes())):
        set_aside(path, [MARKER], now_ms())
        data_dir.create_marker(path, os.urandom(16).hex(), now_ms())
    return data_dir.claim(path, os.urandom(16).hex(), now_ms())


def require_unused_disks(survey: Survey) -> None:
    """Raises CannotStart while another server uses a device: it may be writing to the standby there."""
    for path in survey.present.values():
        if path.name == FOLDER:
            with suppress(FileNotFoundError, TimeoutError):
                if call_within(COPY_SECONDS_MAX, _is_locked, path.parent / "lock"):
                    raise DataDirInUse(f"another process is using {path.parent}; stop it first")


def _require_quorum(survey: Survey) -> str:
    """Raises CannotStart if the absent disks may have a newer record: the server may have run on them while the present
    ones were absent. A quorum is a majority of the places, or all but as many as there are standbys.

    An absent disk that the server has marked out does not count: its failure is over, and another disk may fail. It
    may have returned and served since, so the result is then `Start.doubt`."""
    record = survey.record
    if record is None or survey.original is not None or not survey.copies:
        return ""
    places, absent = set(record.places), record.places.keys() - survey.present.keys()
    if _is_quorum(record, places, absent):
        return ""
    paths = ", ".join(sorted(str(record.path_of(place)).removesuffix(f"/{FOLDER}") for place in absent))
    if _is_quorum(record, places - _marked_out(survey, record).intersection(absent), absent):
        return (
            f"the server started without {paths}. If it has ever run on only those disks, they have newer changes; "
            "otherwise run `zapfs admin gc resume`"
        )
    has_device = any(record.places[place].is_device for place in survey.present.keys() & record.places.keys())
    source = survey.copies[0]
    raise CannotStart(
        f"{'too many disks are absent' if has_device else 'all disks are absent'}: {paths}. They may have a newer "
        f"database than {source}. Mount them and start again. If they are lost, run `zapfs database "
        f"accept{'' if source == survey.primary else f' --from {source}'}`. See {RECOVERY_PAGE}"
    )


def _is_quorum(record: ServerRecord, places: Set[str], absent: Set[str]) -> bool:
    quorum = min(len(places) // 2 + 1, len(places) - len(record.standbys))
    if record.database in absent:
        return len(places - absent) >= quorum
    return len(places & absent) < quorum or absent.isdisjoint(record.standbys)


def _marked_out(survey: Survey, record: ServerRecord) -> set[str]:
    """The places without a copy of the database whose devices are out, according to every copy that is present."""
    found = record.places.keys() - {record.database, *record.standbys}
    for directory in survey.copies:
        state = read_state(directory)
        out = {one.device_id for one in state.placement.devices.values() if one.state == OUT} if state else set()
        try:
            known = KnownDevices(directory).read()
        except Unavailable:  # the start is then refused, and names the absent disks
            return set()
        paths = {Path(path, FOLDER).absolute() for path, device_id in known.items() if device_id in out}
        found = {place for place in found if record.path_of(place) in paths}
    return found


def _is_locked(path: Path) -> bool:
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def _is_new(survey: Survey) -> bool:
    """Whether there is no database, and no sign that there ever was one. Earlier releases left no witnesses."""
    directory = DataDir(survey.primary)
    if survey.witnesses or directory.history.exists() or directory.traces.exists():
        return False
    if directory.database.exists() and (
        directory.database.stat().st_size or Path(f"{directory.database}-wal").exists()
    ):
        return False
    devices = [directory.device, *(path.parent for path in survey.configured[1:])]
    return not any(next((device / "segments").glob("*.seg"), None) for device in devices)


def _lineage(found: Inspection) -> Lineage:
    return found.lineage or Lineage()


def _compare_copies(found: dict[Path, Inspection]) -> dict[Path, Inspection]:
    """Give a problem to each intact copy that differs from the most trusted one."""
    intact = [each for each in found.values() if not each.problem]
    if len(intact) < 2:
        return found
    best = max(intact, key=lambda each: _trust(each, intact))
    compared = {path: each for path, each in found.items() if each is best or each.problem}
    for path, each in found.items():
        if path not in compared:
            problem = _difference(each, best)
            compared[path] = replace(each, problem=problem)
    return {path: compared[path] for path in found}


def _trust(found: Inspection, others: list[Inspection]) -> tuple[int, int, bool, bool]:
    """The newest copy wins; then one that an operator compacted; then one that had checksums; then the primary. Copies
    of an earlier release that repeat the same log are ordered by its length."""
    log = read_index(found.database)
    is_shared = not _lineage(found).runs and all(read_index(each.database).salts == log.salts for each in others)
    return _lineage(found).position, log.frames * is_shared, found.is_rewritten, found.is_verified


def _difference(found: Inspection, best: Inspection) -> str:
    """Why `found` cannot be a standby of `best`; "" if it can."""
    own, newest = _lineage(found), _lineage(best)
    lag = newest.position - own.position
    if lag > 1 or (lag and not read_index(best.database).frames):
        return f"is older than {best.database}"
    is_foreign = bool(own.runs) and own.database_id != newest.database_id
    return f"differs from {best.database}" if is_foreign or differs(best.database, found.database) else ""


def _best(survey: Survey, found: Mapping[Path, Inspection], free_min: int) -> Path:
    """The directory to serve from: the configured one if it is as good as any and not full. Raises CannotStart."""
    intact = [path for path, each in found.items() if not each.problem]
    if intact:
        trusted = max(intact, key=lambda path: _trust(found[path], [found[each] for each in intact]))
        home = survey.configured[0]
        lineages = _lineage(found[trusted]), home in intact and _lineage(found[home])
        is_equal = lineages[0] == lineages[1] and (bool(lineages[0].runs) or home == survey.primary == trusted)
        return home if is_equal and (home == survey.primary or disk_space.free_bytes(home) >= free_min) else trusted
    usable = next((path for path, each in found.items() if only_contents_are_damaged(each)), None)
    if usable is None:
        raise _refusal(survey, found)
    return usable


def _refusal(survey: Survey, found: Mapping[Path, Inspection]) -> CannotStart:
    record = survey.record
    recorded = [survey.primary, *(map(record.path_of, record.standbys) if record else ())]
    problems = [
        f"{DataDir(path).database} {found[path].problem if path in found else 'is missing'}" for path in recorded
    ]
    text = f"the database {problems[0]}" + "".join(f"; the standby {problem}" for problem in problems[1:])
    if any(each.is_transient for each in found.values()):
        return CannotStart(f"{text}. Check the disk and its free space, then start again")
    own = found.get(survey.primary)
    stale = [path for path in survey.present.values() if path not in recorded and DataDir(path).database.exists()]
    if own is not None and own.lineage is not None:
        accept = "`zapfs database accept` uses the database in its current state"
    elif source := next((path for path in (*found, *stale) if path in stale or found[path].lineage), None):
        accept = f"`zapfs database accept --from {shell_word(str(source))}` uses an older copy"
    else:
        accept = "`zapfs database accept --empty` starts without objects"
    kind = InvalidSetting if own is not None else CannotStart  # a disk that is mounted late may still appear
    return kind(
        f"{text}. Nothing was changed. Restore the correct disk or file, or recover with `zapfs checkpoint restore`. "
        f"Alternatively, {accept}. See {RECOVERY_PAGE}"
    )
