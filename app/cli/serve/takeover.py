"""The checks and steps of a start on a volume that has MinIO's files. Manual: docs/reference/takeover.md."""

import fcntl
import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import count, islice
from pathlib import Path
from typing import Final

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.adapters.minio_volume.contents import OBJECTS_CHANGED, VolumeChange
from app.adapters.minio_volume.drive import MinioDrive
from app.adapters.minio_volume.index import IndexWriter, changed_keys, is_current
from app.adapters.minio_volume.metadata import StoredVersion
from app.adapters.minio_volume.removal import BEING_DELETED
from app.adapters.minio_volume.survey import Findings, VolumeSurvey
from app.cli.output import format_size, print_error, print_line
from app.config.settings import Settings
from app.config.volume import MINIO_INDEX
from app.core.errors import CommandRefused, StoreError
from app.core.foreign_text import Verbatim, shell_word
from app.core.s3.migration import TAKEOVER, TAKEOVER_CONTENTS_NOTE, TAKEOVER_NOTE, Migration
from app.operations.node.data_dir import MARKER, TAKEOVER_DRAFT, CannotStart, DataDir, DataDirInUse, InvalidSetting
from app.operations.storage import stores
from app.ports.metadata import MetadataStore
from app.runtime import disk_space
from app.runtime.durable_files import sync_directory
from app.runtime.mounts import nearest_existing
from app.runtime.presence import exists
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.lookups import has_note
from roles.jobs.takeover import (
    TakeoverDeps,
    begin,
    begun_takeover,
    changes_in_minio,
    continue_after_rollback,
    follow_versioning,
    record_contents,
    remark_lines,
)

ONLINE: Final = (
    "migrate from the running MinIO to another volume with `zapfs admin migrate run` (docs/reference/migrating.md)"
)
_VERSION_BYTES: Final = 2048  # in the database, with its log and a checkpoint
_SPACE_FACTOR: Final = 1.1
_PROGRESS_KEYS: Final = 100_000
_CHANGED_KEYS_MAX: Final = 20
_ENDED: Final = ("finished", "cancelled")


def scan(survey: VolumeSurvey, path: Path, activity: str) -> None:
    """Run the survey, and write the index. Raises OSError, sqlite3.Error."""
    keys = count(1)

    def add(bucket: str, key: bytes, versions: list[StoredVersion]) -> None:
        index.add(bucket, key, versions)
        if (done := next(keys)) % _PROGRESS_KEYS == 0:
            print_line(f"takeover: {done} objects read")

    with closing(IndexWriter(path)) as index:
        index.complete(activity, survey.run(add).buckets)


def needed_bytes(settings: Settings, survey: VolumeSurvey) -> int:
    """The free space that the copy needs."""
    return int(survey.size * _SPACE_FACTOR) + survey.versions * _VERSION_BYTES + settings.disk_reserve_bytes


def destination_problems(settings: Settings, volume: Path, survey: VolumeSurvey | None) -> list[str]:
    """Why the data directory cannot receive the copy. `survey`: None before the size is known. Raises OSError."""
    problems = []
    if settings.devices or settings.metadata_url:
        problems.append("`devices` and `metadata_url` can be set only after the takeover")
    inside = os.path.relpath(settings.data_dir.resolve(), volume.resolve())
    if inside == "." or not inside.startswith("."):
        problems.append(f"MinIO would take the data directory {settings.data_dir} for a bucket; choose another one")
    free = disk_space.free_bytes(nearest_existing(settings.data_dir))
    if survey is not None and free < (needed := needed_bytes(settings, survey)):
        problems.append(
            f"not enough space: the copy needs {format_size(needed)}, and {format_size(free)} is free for "
            f"{settings.data_dir}; `minio_takeover_from` allows a data directory on another disk"
        )
    return problems


class Takeover:
    """The methods raise CannotStart."""

    def __init__(self, settings: Settings, volume: Path) -> None:
        self._settings = settings
        self._volume = volume
        self._drive = MinioDrive(volume)
        self._index = settings.data_dir / MINIO_INDEX
        # On the file system of the index, without creating the data directory.
        folder = nearest_existing(settings.data_dir)
        name = TAKEOVER_DRAFT if folder == settings.data_dir else f".{settings.data_dir.name.lstrip('.')}-{MINIO_INDEX}"
        self._draft = folder / name
        self._activity = ""
        self._survey: VolumeSurvey | None = None

    @contextmanager
    def starting(self) -> Iterator[None]:
        """Surrounds the preparation of the data directory, which is created only if the volume passes the checks."""
        try:
            with self._alone():
                if pid := self._drive.server_pid():
                    raise CannotStart(f"MinIO (process {pid}) is running on {self._volume}; stop it first")
                self._activity = self._drive.activity()
                if not exists(self._settings.data_dir / MARKER):  # a lost database may have a standby
                    self._check_new()
                yield
        except (OSError, sqlite3.Error, StoreError, CommandRefused) as error:
            raise CannotStart(self._refusal(getattr(error, "message", str(error)).splitlines())) from error

    def prepare(self, settings: Settings, master_keys: Sequence[bytes], root_user: str) -> None:
        """Begin the takeover, or check that MinIO has changed nothing since. `settings`: of this run."""
        with closing(stores.open_metadata(settings)) as store:
            takeover = begun_takeover(store)
            if takeover is None:
                self._check_new()
            elif not is_current(self._index, self._activity):
                self._scan()
            elif not has_note(store, TAKEOVER_CONTENTS_NOTE):  # release 0.4.0 began it
                self._describe_unchanged(store)
            if survey := self._survey:
                changes = self._accepted_changes(store, survey, takeover)
                if takeover is None:
                    sealer = Sealer(master_keys[0], os.urandom, master_keys[1:])
                    with closing(StateFileWriter(DataDir(settings.data_dir).cluster)) as cluster:
                        takeover = begin(settings, TakeoverDeps(store, cluster, sealer, root_user), survey, self._draft)
                else:
                    follow_versioning(settings, store, takeover, self._draft)
                    takeover = continue_after_rollback(store, takeover, changes)
                    record_contents(store, survey)
                self._draft.replace(self._index)
                sync_directory(self._index.parent)
        assert takeover is not None
        for line in remark_lines(takeover):
            print_error(f"takeover: {line}")
        state = "running" if takeover.state == "finishing" else takeover.state
        directory = shell_word(str(settings.data_dir))
        print_line(f"takeover: {state}; see `zapfs admin migrate status {TAKEOVER} --data-dir {directory}`")
        print_line("takeover: MinIO's files are kept for a rollback, but do not get the changes that clients make here")

    def _describe_unchanged(self, store: MetadataStore) -> None:
        survey = VolumeSurvey(self._drive)
        contents = survey.contents_from(store.note_get(TAKEOVER_NOTE))
        if not survey.problems.count and not self.why_stop():
            store.note_put(TAKEOVER_CONTENTS_NOTE, contents.document())

    def _accepted_changes(self, store: MetadataStore, survey: VolumeSurvey, takeover: Migration | None) -> list[str]:
        """What MinIO has changed since the takeover began. Raises unless the operator has accepted exactly that."""
        found = Findings()
        all_changes, blocking = changes_in_minio(store, survey)
        for change in all_changes:
            found.add(str(change))
        if not (found.count or survey.problems.count):
            return []
        changes = [*found.lines(), *survey.problems.lines()]
        if takeover is None:
            advice = f"the first start was interrupted; move {self._settings.data_dir} elsewhere to begin again"
            raise InvalidSetting(self._refusal([*changes, advice]))
        if found.count and survey.problems.count and takeover.state not in _ENDED:  # unreadable is not deleted
            raise InvalidSetting(self._refusal(survey.problems.lines()))
        if takeover.state == "finished" and (not exists(self._index) or exists(self._volume / BEING_DELETED)):
            raise InvalidSetting(
                f"MinIO has been started on {self._volume}, apparently after its files were deleted. Keep "
                f"{self._settings.data_dir}, which may be the only copy, and move {self._drive.system} elsewhere"
            )
        if takeover.state not in _ENDED and blocking:
            raise InvalidSetting(self._blocked(blocking))
        if OBJECTS_CHANGED in all_changes:
            with warn_on_error("cannot name the changed objects", sqlite3.Error):
                changes += self._changed_objects()
        code = survey.contents.code
        if self._settings.minio_takeover_accept.strip().lower() != code:
            raise InvalidSetting(self._divergence(changes, code, takeover))
        return changes

    def _changed_objects(self) -> list[str]:
        """The first lines. The others are printed, because there may be millions."""
        keys = changed_keys(self._index, self._draft)
        lines = (f"the object {key!r} was added, changed or removed" for key in keys)
        first = list(islice(lines, _CHANGED_KEYS_MAX))
        printed = 0
        for line in lines:
            print_error(f"takeover: {line}")
            printed += 1
        return [*first, f"and {printed} more objects, which that start has logged"] if printed else first

    def why_stop(self) -> str:
        """Not "" once MinIO has used the volume since the start."""
        with warn_on_error("cannot check whether MinIO uses the volume", OSError, path=str(self._volume)):
            if self._drive.activity() != self._activity and exists(self._drive.system / "format.json"):
                return f"MinIO is using {self._volume}, so the two servers would diverge. Stop MinIO, and start again"
        return ""

    @contextmanager
    def _alone(self) -> Iterator[None]:
        lock = os.open(self._volume, os.O_RDONLY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise DataDirInUse(f"another server is starting on {self._volume}; stop it first") from None
        else:
            try:
                yield
            finally:
                self._survey = None
                if exists(self._draft):
                    self._draft.unlink()
        finally:
            os.close(lock)

    def _check_new(self) -> None:
        settings = self._settings
        if not (settings.minio_takeover or settings.minio_takeover_from):
            raise InvalidSetting(
                f"{self._volume} contains MinIO's data, which was not changed. To take it over, set "
                f"ZAPFS_MINIO_TAKEOVER=true (docs/reference/takeover.md). Or {ONLINE}"
            )
        if problems := destination_problems(settings, self._volume, None):
            raise InvalidSetting(self._refusal(problems))
        if self._survey is not None:
            return
        survey = self._scan()
        if problems := [*survey.problems.lines(), *destination_problems(settings, self._volume, survey)]:
            raise InvalidSetting(self._refusal(problems))
        print_line(f"takeover: {len(survey.buckets)} buckets, {survey.versions} versions, {format_size(survey.size)}")

    def _scan(self) -> VolumeSurvey:
        if not os.access(self._draft.parent, os.W_OK):
            raise CannotStart(
                f"user {os.geteuid()} cannot write to {self._draft.parent}; start the server as its owner"
            )
        print_line(f"takeover: reading the metadata in {self._volume}")
        self._survey = VolumeSurvey(self._drive, self._settings.root_secret_key)
        scan(self._survey, self._draft, self._activity)
        if reason := self.why_stop():
            raise CannotStart(reason)
        return self._survey

    def _refusal(self, problems: Sequence[str]) -> str:
        advice = f"MinIO's files were not changed. Fix this, or {ONLINE}"
        return _listed(f"{self._volume} cannot be taken over:", problems, advice)

    def _blocked(self, changes: Sequence[VolumeChange]) -> str:
        return _listed(
            f"The copy of {self._volume} has not finished, and cannot follow these changes in MinIO:",
            changes,
            "It would serve MinIO's new objects under the earlier access rules, or miss a bucket. Keep clients away, "
            "undo these changes in MinIO, start ZapFS, and repeat them there. If they cannot be undone, move "
            f"{self._settings.data_dir} elsewhere to take the volume over again, and keep it: it has the only copy of "
            "the changes made in ZapFS. See docs/reference/takeover.md#rolling-back",
        )

    def _divergence(self, changes: Sequence[str], code: str, takeover: Migration) -> str:
        effect = "MinIO's changes are not applied"
        if takeover.state not in _ENDED:
            effect = (
                "buckets that are still being copied get MinIO's new and deleted objects, under the access rules of "
                "ZapFS; a version that was written or changed in ZapFS is kept"
            )
        return _listed(
            f"MinIO's data in {self._volume} has changed since the takeover began:",
            changes,
            f"To keep the objects that were written to ZapFS, set ZAPFS_MINIO_TAKEOVER_ACCEPT={code}; {effect}. "
            "Then repeat in ZapFS every change of users and policies that you made in MinIO, or undid there. "
            f"To take the volume over again, WITHOUT the changes made in ZapFS, move {self._settings.data_dir} "
            "elsewhere. See docs/reference/takeover.md",
        )


def _listed(heading: str, items: Sequence[object], advice: str) -> Verbatim:
    return Verbatim.of_lines([heading, *(f"  {item}" for item in items), advice])
