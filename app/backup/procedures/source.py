"""Verified snapshots of a running node's database and control state, for checkpoints and backups."""

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import gevent
from gevent.event import Event

from app.adapters.cluster.backups import BackupFormat
from app.adapters.kms.local import Sealer
from app.backup.rules.manifests import DatabaseSummary
from app.backup.services.jobs import BackupJob
from app.backup.stores.files import translating_os_errors
from app.backup.stores.live_snapshot import LiveSnapshot
from app.backup.stores.mirror import MirrorSnapshot
from app.backup.stores.snapshot import DATABASE_NOTE, translating_sqlite_errors
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.errors import Corrupt, StoreError, Unavailable
from app.core.garbage_collection import Pause
from app.core.limits import WAL_BYTES_MAX
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.operations.options import ServerBackupOptions
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.log import Log
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.background.pauses import add_pause
from app.services.lookups import read_note

CACHE_FOLDER: Final = "backup-cache"  # of the data directory
_SPACE_CHECK_SECONDS: Final = 0.1
_Opened = AbstractContextManager[tuple[LiveSnapshot | MirrorSnapshot, DatabaseSummary]]


class MetadataCopy(NamedTuple):
    """A snapshot of the database and the control state.

    `control`: the encrypted backup of `state`. `master_keys`: ids of the keys that it needs.
    """

    snapshot: LiveSnapshot | MirrorSnapshot
    database: DatabaseSummary
    state: ClusterState
    control: bytes
    master_keys: tuple[str, ...]

    def summary(self) -> DatabaseSummary:
        """Return `database` with its digest, after the whole snapshot was read."""
        return replace(self.database, digest=self.snapshot.digest)


class BackupProcess(NamedTuple):
    """The facilities of the process that runs backups. `master_keys`: those that it started with.
    `catch_up()`: waits for the newest control state; raises Unavailable."""

    settings: ServerBackupOptions
    log: Log
    offload: ThreadPool
    master_keys: tuple[bytes, ...]
    catch_up: Callable[[], object] = do_nothing


class MetadataSource:
    """Makes verified snapshots of the metadata of a running server or cluster.

    `damage`: why the database failed its last check, "" if it passed.
    """

    def __init__(self, running: BackupProcess, store: MetadataStore, cluster: Cluster, sealer: Sealer) -> None:
        self.running = running
        self.settings = running.settings
        self.store = store
        self.cluster = cluster
        self.sealer = sealer
        self.damage = ""
        is_bound = self.settings.metadata_url or self.settings.cluster_secret
        self._database_id = None if is_bound else self.note(DATABASE_NOTE).decode()
        self._mirror = self.settings.data_dir / CACHE_FOLDER / "mirror.db"
        self._directory = DataDir(self.settings.data_dir)
        self._file = None if self.settings.metadata_url else self._directory.database.stat()

    @property
    def database_id(self) -> str:
        """The id that the database must have; "" until a cluster has a database."""
        return self.cluster.state().database_id if self._database_id is None else self._database_id

    def note(self, name: str) -> bytes:
        """A note of the live database, b"" if it does not exist. Raises StoreError."""
        return read_note(self.store, name, bytes, b"")

    @contextmanager
    def workspace(self, name: str) -> Iterator[tuple[Path, ThreadPool]]:
        """A temporary directory and threads for one job. Errors of the disk and of SQLite become store errors."""
        directory = self._directory.run / name
        with closing(ThreadPool(2)) as offload:
            try:
                with translating_os_errors(directory.absolute()), translating_sqlite_errors(directory.absolute()):
                    offload.call(shutil.rmtree, directory, True)
                    directory.mkdir(mode=0o700)
                    yield directory, offload
            finally:
                offload.call(shutil.rmtree, directory, True)

    @contextmanager
    def copy(
        self,
        job: BackupJob,
        offload: ThreadPool,
        seed: Callable[[Path], object] = do_nothing,
        on_opening: Callable[[], object] = do_nothing,
    ) -> Iterator[MetadataCopy]:
        """Open and verify a snapshot. `seed`: see MirrorUpdate. `on_opening` is called after all preparations, just
        before the snapshot is opened; again if that is repeated. Raises StoreError; damage to an SQLite database is
        also reported, and pauses garbage collection."""
        if self._file is None:
            opened: _Opened = self._mirrored(job, offload, seed, on_opening)
        else:
            on_opening()
            opened = self._live(job, offload, self._file)
        with opened as (snapshot, summary):
            # After the database, so that the state has every account, key and profile that the database refers to.
            try:
                self.running.catch_up()
            except Unavailable:
                job.warn("the managers were unreachable, so the backup has the last control state that was received")
            state, keys = self.cluster.state(), self.sealer.key_ids
            control = offload.call(BackupFormat(self.sealer).encode, state, now_ms())
            if keys != self.sealer.key_ids:  # the manifest would name the wrong keys
                raise Unavailable("the master keys changed while the control state was encrypted; try again")
            if summary.damaged_objects:
                self.running.log.write(
                    "error", "inline objects damaged", count=summary.damaged_objects, reason=summary.damaged_names
                )
            yield MetadataCopy(snapshot, summary, state, control, keys)

    @contextmanager
    def _mirrored(
        self, job: BackupJob, offload: ThreadPool, seed: Callable[[Path], object], on_opening: Callable[[], object]
    ) -> Iterator[tuple[MirrorSnapshot, DatabaseSummary]]:
        from app.backup.procedures.mirroring import MirrorUpdate  # 11 MiB that a node on SQLite does not need

        update = MirrorUpdate(self.settings, self.store, self._mirror, job, offload)
        summary = update.run(self.cluster.state(), seed, on_opening)
        with closing(MirrorSnapshot(self._mirror)) as snapshot:
            yield snapshot, summary

    @contextmanager
    def _live(
        self, job: BackupJob, offload: ThreadPool, file: os.stat_result
    ) -> Iterator[tuple[LiveSnapshot, DatabaseSummary]]:
        with self._reporting_damage(), translating_sqlite_errors("the database"):
            job.progress.begin("checking the database")
            if not os.path.samestat(self._directory.database.stat(), file):
                raise Corrupt("the database file was replaced while the server was running")
            snapshot = offload.call(LiveSnapshot, self._directory.database, self.settings.disk_reserve_bytes)
        with self._watching(snapshot):
            with self._reporting_damage():
                summary = offload.call(snapshot.verify, job.should_stop)
                if summary.database_id != self.database_id:
                    raise Corrupt(f"its id changed from {self.database_id} to {summary.database_id or 'none'}")
            self.damage = ""
            yield snapshot, summary

    def objects_with(self, chunk_ids: Sequence[bytes], job: BackupJob, offload: ThreadPool) -> list[str]:
        """The names of the first objects that now need one of these chunks. Raises as LiveSnapshot."""
        if self._file is None:
            with closing(MirrorSnapshot(self._mirror)) as mirror:
                return offload.call(mirror.objects_with, chunk_ids, job.should_stop)
        snapshot = offload.call(LiveSnapshot, self._directory.database, self.settings.disk_reserve_bytes)
        with self._watching(snapshot):
            return offload.call(snapshot.objects_with, chunk_ids, job.should_stop)

    @contextmanager
    def _watching(self, snapshot: LiveSnapshot) -> Iterator[None]:
        done = Event()
        watcher = gevent.spawn(self._watch, snapshot, done)
        try:
            yield
        finally:
            done.set()
            watcher.get()

    def _watch(self, snapshot: LiveSnapshot, done: Event) -> None:
        """Close the snapshot in time and free the log. It has its own thread, because those of the job may hang."""
        try:
            with closing(ThreadPool(1)) as native:
                try:
                    while not done.wait(_SPACE_CHECK_SECONDS) and not snapshot.is_closed:
                        native.call(snapshot.check_space)
                finally:
                    native.call(snapshot.close)
            if not self.damage and os.stat(f"{self._directory.database}-wal").st_size > WAL_BYTES_MAX:
                self.store.shrink_step()
        except (OSError, StoreError) as error:  # garbage collection tries again
            self.running.log.write("warning", "write-ahead log not truncated", reason=str(error))

    @contextmanager
    def _reporting_damage(self) -> Iterator[None]:
        try:
            yield
        except Corrupt as error:
            self.damage = f"the database failed its integrity check ({error}); see `zapfs checkpoint list`"
            self.running.log.write("error", "database integrity check failed", reason=str(error))
            with warn_on_error("garbage collection not paused", StoreError):
                add_pause(self.store, Pause("the database failed its integrity check", now_ms()))
            raise Corrupt(self.damage) from error
