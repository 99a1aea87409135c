"""The checks and steps of a start on a volume that has MinIO's files. Manual: docs/takeover.md."""

import fcntl
import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import count
from typing import Final

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.adapters.minio_volume.drive import MinioDrive
from app.adapters.minio_volume.index import INDEX_FILE, IndexWriter, is_current
from app.adapters.minio_volume.metadata import StoredVersion
from app.adapters.minio_volume.removal import BEING_DELETED
from app.adapters.minio_volume.survey import VolumeSurvey
from app.cli.output import format_size, print_error, print_line
from app.config.settings import Settings
from app.core.errors import CommandRefused, StoreError
from app.core.s3.migration import TAKEOVER, TAKEOVER_NOTE, Migration
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, DataDirInUse, InvalidSetting
from app.operations.storage import stores
from app.runtime import disk_space
from app.runtime.durable_files import sync_directory
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.lookups import read_note
from roles.jobs.takeover import TakeoverDeps, begin, begun_takeover, remark_lines

_ONLINE: Final = "migrate from the running MinIO to another volume with `zapfs admin migrate run` (docs/migrating.md)"
_VERSION_BYTES: Final = 2048  # in the database, with its log and a checkpoint
_SPACE_FACTOR: Final = 1.1
_PROGRESS_KEYS: Final = 100_000


class Takeover:
    """The methods raise CannotStart."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._volume = settings.data_dir.parent
        self._drive = MinioDrive(self._volume)
        self._index = settings.data_dir / INDEX_FILE
        self._draft = self._volume / f".zapfs-{INDEX_FILE}"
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
                if not (self._settings.data_dir / MARKER).exists():  # a lost database may have a standby
                    self._check_new()
                yield
        except (OSError, sqlite3.Error, StoreError, CommandRefused) as error:
            raise CannotStart(self._refusal([getattr(error, "message", str(error))])) from error

    def prepare(self, settings: Settings, master_keys: Sequence[bytes], root_user: str) -> None:
        """Begin the takeover, or check that MinIO has changed nothing since. `settings`: of this run."""
        with closing(stores.open_metadata(settings)) as store:
            takeover = begun_takeover(store)
            if takeover is None:
                self._check_new()
            elif not is_current(self._index, self._activity):
                self._scan()
            if survey := self._survey:
                if read_note(store, TAKEOVER_NOTE, bytes, survey.fingerprint) != survey.fingerprint:
                    raise InvalidSetting(self._divergence(survey, takeover))
                if takeover is None:
                    sealer = Sealer(master_keys[0], os.urandom, master_keys[1:])
                    with closing(StateFileWriter(DataDir(settings.data_dir).cluster)) as cluster:
                        takeover = begin(settings, TakeoverDeps(store, cluster, sealer, root_user), survey, self._draft)
                self._draft.replace(self._index)
                sync_directory(self._index.parent)
        assert takeover is not None
        for line in remark_lines(takeover):
            print_error(f"takeover: {line}")
        print_line(f"takeover: {takeover.state}; see `zapfs admin migrate status {TAKEOVER} --data-dir {self._volume}`")
        print_line("takeover: MinIO's files are kept for a rollback, but do not get the changes that clients make here")

    def why_stop(self) -> str:
        """Not "" once MinIO has used the volume since the start."""
        with warn_on_error("cannot check whether MinIO uses the volume", OSError, path=str(self._volume)):
            if self._drive.activity() != self._activity and (self._drive.system / "format.json").exists():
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
                if self._draft.exists():
                    self._draft.unlink()
        finally:
            os.close(lock)

    def _check_new(self) -> None:
        settings = self._settings
        if not settings.minio_takeover:
            raise InvalidSetting(
                f"{self._volume} contains MinIO's data, which was not changed. To take it over, set "
                f"ZAPFS_MINIO_TAKEOVER=true (docs/takeover.md). Or {_ONLINE}"
            )
        if settings.devices or settings.metadata_url:
            raise InvalidSetting(self._refusal(["`devices` and `metadata_url` can be set only after the takeover"]))
        if self._survey is not None:
            return
        survey = self._scan()
        problems, free = survey.problems.lines(), disk_space.free_bytes(self._volume)
        needed = int(survey.size * _SPACE_FACTOR) + survey.versions * _VERSION_BYTES + settings.disk_reserve_bytes
        if free < needed:
            problems.append(f"not enough space: the copy needs {format_size(needed)}, and {format_size(free)} is free")
        if problems:
            raise InvalidSetting(self._refusal(problems))
        print_line(f"takeover: {len(survey.buckets)} buckets, {survey.versions} versions, {format_size(survey.size)}")

    def _scan(self) -> VolumeSurvey:
        if not os.access(self._volume, os.W_OK):
            raise CannotStart(f"user {os.geteuid()} cannot write to {self._volume}; start the server as its owner")
        print_line(f"takeover: reading the metadata in {self._volume}")
        keys = count(1)

        def add(bucket: str, key: bytes, versions: list[StoredVersion]) -> None:
            index.add(bucket, key, versions)
            if (done := next(keys)) % _PROGRESS_KEYS == 0:
                print_line(f"takeover: {done} objects read")

        with closing(IndexWriter(self._draft)) as index:
            self._survey = VolumeSurvey(self._drive, self._settings.root_secret_key, add).run()
            index.complete(self._activity, self._survey.buckets)
        if reason := self.why_stop():
            raise CannotStart(reason)
        return self._survey

    def _refusal(self, problems: Sequence[str]) -> str:
        lines = "".join(f"\n  {line}" for line in problems)
        return f"{self._volume} cannot be taken over:{lines}\nMinIO's files were not changed. Fix this, or {_ONLINE}"

    def _divergence(self, survey: VolumeSurvey, takeover: Migration | None) -> str:
        other = f"To keep ZapFS's data instead, move {self._drive.system} out of it"
        if takeover is None or takeover.state != "finished":
            other = "The takeover has not finished, so keep MinIO's files: ZapFS does not have all objects"
        elif not self._index.exists() or (self._volume / BEING_DELETED).exists():
            return (
                f"MinIO has been started on {self._volume}, apparently after its files were deleted. Keep "
                f"{self._settings.data_dir}, which may be the only copy, and move {self._drive.system} elsewhere"
            )
        return (
            f"MinIO's data in {self._volume} has changed since the takeover began. To take it over again, without the "
            f"changes made in ZapFS, move {self._settings.data_dir} out of the volume. {other}. See docs/takeover.md"
        ) + "".join(f"\n  {line}" for line in survey.problems.lines())
