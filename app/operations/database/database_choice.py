"""Chooses the database that a `zapfs server` starts with: its own, a newer or intact standby, or none.

Manual: docs/internals/standbys.md.
"""

import errno
import fcntl
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from app.adapters.standby.inspection import Inspection, differs, inspect_database, only_contents_are_damaged
from app.adapters.standby.records import Absence
from app.adapters.standby.set_aside import set_aside
from app.adapters.standby.wal_index import read_index
from app.core.foreign_text import shell_word
from app.core.health.database_space import sqlite_floor
from app.core.limits import COPY_SECONDS_MAX
from app.core.lineage import Lineage
from app.operations.clock import now_ms
from app.operations.database import absent_disks, disk_quorum, histories
from app.operations.database.state_files import newest_control_witness, read_state
from app.operations.node import data_dir
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, DataDirInUse, InvalidSetting
from app.operations.node.server_places import FOLDER, Survey, read_own_places, survey_places
from app.operations.options import NodeOptions
from app.runtime import disk_space
from app.runtime.minio_drives import why_in_bucket
from app.runtime.presence import exists, matching
from app.runtime.side_thread import call_within, map_concurrently, require_writable
from app.runtime.telemetry.tolerated import warn

RECOVERY_PAGE: Final = "docs/reference/recovery.md"


@dataclass(frozen=True, slots=True)
class Start:
    """The database and standbys with which a server starts.

    - `directory`: the data directory of this run. `lock`: its lock, which the caller closes.
    - `chosen`: its database; None for a new server. It has a problem only if reads detect all of its damage.
    - `standbys`: the directories that have the same database, or lack its last, unacknowledged commit.
    - `rejected`: the other copies, each with its problem.
    """

    survey: Survey
    directory: Path
    lock: int
    chosen: Inspection | None
    standbys: tuple[Path, ...] = ()
    rejected: Mapping[Path, Inspection] = field(default_factory=dict)

    @property
    def doubt(self) -> str:
        """Why absent disks may have a newer database, or ""."""
        return absent_disks.doubt_of(self.survey.record)


def choose_database(settings: NodeOptions, without: Path | None = None, current: Collection[Path] = ()) -> Start:
    """Lock and examine every copy that is on record, and choose the newest intact one. `without`: a directory whose
    disk has failed. `current`: the copies that were current then. Raises CannotStart if none can be trusted."""
    if settings.standby_dirs and not settings.devices:
        raise InvalidSetting(
            "standby_dirs requires `devices`: objects in the data directory would be lost with its disk"
        )
    survey = survey_places(settings, without)
    _refuse_new_standby_dirs_in_minio(survey)
    if survey.record is None:
        data_dir.check_creation("data_dir", survey.primary, initialize=settings.initialize)
    else:
        survey = replace(
            survey, record=disk_quorum.with_disks(survey.record, disk_quorum.measure_disks(survey.present))
        )
    locks: dict[Path, int] = {}
    try:
        found = _lock_copies(survey, locks)
        if without is None:
            require_unused_disks(survey)
            _require_quorum(survey)
        if survey.record is None and _is_new(survey):
            return Start(survey, survey.primary, locks.pop(survey.primary), None)
        found |= map_concurrently(
            lambda path: (path, inspect_database(DataDir(path).database, survey.witnesses)), locks
        )
        found = _compare_copies(found)
        directory = _best(survey, found, sqlite_floor(settings.disk_reserve_bytes))
        survey = _with_doubt(survey, _lineage(found[directory]), is_current=directory in current)
        if without is None:
            _require_one_history(survey)
        standbys = tuple(path for path, each in found.items() if path != directory and not each.problem)
        rejected = {path: each for path, each in found.items() if path != directory and each.problem}
        return Start(survey, directory, locks.pop(directory), found[directory], standbys, rejected)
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
    if is_known and not (exists(path / MARKER) and data_dir.is_marker((path / MARKER).read_bytes())):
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


def _require_quorum(survey: Survey) -> None:
    """Raises CannotStart if too few disks are present: the server may have run on the others meanwhile."""
    record, present = survey.record, survey.present.keys()
    if record is None or survey.original is not None or not survey.copies or present == record.places.keys():
        return
    if disk_quorum.may_start(record, present, disk_quorum.marked_out(record, survey.copies)):
        return
    paths = absent_disks.names_of(record, record.places.keys() - present)
    has_device = any(record.places[place].is_device for place in present)
    source = survey.copies[0]
    raise CannotStart(
        f"{'too many disks are absent' if has_device else 'all disks are absent'}: {paths}. They may have a newer "
        f"database than {source}. Mount them and start again. If they are lost, run `zapfs database "
        f"accept{'' if source == survey.primary else f' --from {source}'}`. See {RECOVERY_PAGE}"
    )


def _with_doubt(survey: Survey, lineage: Lineage, *, is_current: bool) -> Survey:
    """The survey with the record of this start: places that have returned are tested, and absent ones are noted if they
    may have newer changes. `is_current`: the chosen copy was complete in the run that has just failed."""
    if survey.record is None:
        return survey
    if survey.original is not None:
        return replace(survey, record=absent_disks.without_doubt(survey.record))
    returned = [place for place in survey.present if survey.record.places[place].absence]
    record = absent_disks.after_return(survey.record, read_own_places(survey.record, returned), lineage)
    if is_current or survey.present.keys() == record.places.keys():
        return replace(survey, record=record)
    out = disk_quorum.marked_out(record, survey.copies)
    if doubted := disk_quorum.doubted_places(record, survey.present.keys(), out):
        run = lineage.witness.run
        witness = newest_control_witness(survey.evidence.values(), run)
        versions = [state.version for state in map(read_state, survey.copies) if state]
        version = max([witness.position if witness else 0, *versions])
        record = absent_disks.with_doubt(record, doubted, Absence(survey.record.number, run, version))
    return replace(survey, record=record)


def _require_one_history(survey: Survey) -> None:
    """Raises CannotStart if a place has returned with changes that only the witness of its control state shows."""
    record = survey.record
    if record is not None and (places := survey.present.keys() & absent_disks.diverged(record)):
        raise _separate_histories(survey) or InvalidSetting(
            f"the server has also run on {absent_disks.names_of(record, places)}, and {survey.primary} lacks the "
            "changes from that time. Mount all disks, or give those changes up with `zapfs database accept`. See "
            f"{RECOVERY_PAGE}"
        )


def _separate_histories(survey: Survey) -> InvalidSetting | None:
    groups = histories.separate_histories(survey)
    if len(groups) < 2:
        return None
    choices = "; ".join(
        f"`zapfs database accept --from {shell_word(str(group[0].path))}` keeps that in "
        f"{', '.join(str(copy.path) for copy in group)} (position {group[0].position}, control state "
        f"{f'version {group[0].state.version}' if group[0].state else 'unreadable'})"
        for group in groups
    )
    return InvalidSetting(
        "the copies of the database were changed separately, while their disks were absent in turns. Nothing was "
        f"changed. Choose one history, and the others are set aside: {choices}. See {RECOVERY_PAGE}"
    )


def _is_locked(path: Path) -> bool:
    """A disk that fails is treated like one that does not respond: it must not prevent a start on the others."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        warn("state file not readable", error, path=str(path))
    return False


def _is_new(survey: Survey) -> bool:
    """Whether there is no database, and no sign that there ever was one. Earlier releases left no witnesses."""
    directory = DataDir(survey.primary)
    if survey.witnesses or exists(directory.history) or exists(directory.traces):
        return False
    if exists(directory.database) and (directory.database.stat().st_size or exists(f"{directory.database}-wal")):
        return False
    devices = [directory.device, *(path.parent for path in survey.configured[1:])]
    return not any(matching(device / "segments", "*.seg") for device in devices)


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
    if refusal := _separate_histories(survey):
        return refusal
    own = found.get(survey.primary)
    stale = [path for path in survey.present.values() if path not in recorded and exists(DataDir(path).database)]
    if complete := histories.complete_copy(survey, stale):
        accept = f"`zapfs database accept --from {shell_word(str(complete))}` uses a copy with all known changes"
    elif own is not None and own.lineage is not None:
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


def _refuse_new_standby_dirs_in_minio(survey: Survey) -> None:
    """Only those that have responded to the survey are examined."""
    recorded = {Path(place.path) for place in survey.record.places.values()} if survey.record else set()
    for place in survey.evidence.keys() & set(survey.preferred) - recorded:
        if problem := why_in_bucket(place.parent):
            raise InvalidSetting(f"standby_dirs {problem}")
