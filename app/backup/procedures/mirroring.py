"""Updates a node's SQLite copy of its MySQL or MariaDB database from a consistent snapshot of each shard."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from app.backup.procedures.database_backups import copied_tables, verified_snapshot
from app.backup.rules.manifests import DatabaseSummary
from app.backup.services.jobs import BackupJob
from app.backup.stores.mirror import TableUpdate, open_mirror, table_layout
from app.backup.stores.row_partitions import sqlite_rows
from app.backup.stores.shard_snapshots import DatabaseSnapshot
from app.backup.stores.snapshot import SqliteSnapshot, translating_sqlite_errors
from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.database import DatabaseMark
from app.core.errors import Corrupt, Full, StoreError, Unavailable
from app.operations.clock import now_ms
from app.operations.database.gateway_database import RememberedMark
from app.operations.options import StorageOptions
from app.ports.metadata import MetadataStore
from app.runtime import disk_space
from app.runtime.presence import exists, matching
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.leases import Lease
from migrations.run import BACKUP_LEASE, MigrationError, load_migrations, migrate_sqlite


class MirrorUpdate:
    """One update of the copy at `path`."""

    def __init__(
        self, settings: StorageOptions, store: MetadataStore, path: Path, job: BackupJob, offload: ThreadPool
    ) -> None:
        self._settings = settings
        self._path = path
        self._job = job
        self._offload = offload
        holder = f"backup on {settings.node_id}"
        self._lease = Lease(store, BACKUP_LEASE, holder, now_ms, limits.BACKUP_LOCK_SECONDS * 1000)

    def run(
        self, state: ClusterState, seed: Callable[[Path], object], on_opening: Callable[[], object]
    ) -> DatabaseSummary:
        """Update and verify the copy. A damaged one is rebuilt. `seed` writes the database of the last backup, so that
        a node without a copy shares its blocks. `on_opening`: as in MetadataSource.copy. Raises StoreError, OSError."""
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        with warn_on_error("backup cache rebuilt", Corrupt), self._discarding():
            if not exists(self._path):
                seed(self._path)
            if exists(self._path):
                return self._update(state, on_opening)
        with self._discarding():
            return self._update(state, on_opening)

    @contextmanager
    def _discarding(self) -> Iterator[None]:
        try:
            with translating_sqlite_errors(self._path):
                yield
        except (Corrupt, Full, OSError):
            for path in matching(self._path.parent, f"{self._path.name}*"):
                self._offload.call(path.unlink)
            raise

    def _update(self, state: ClusterState, on_opening: Callable[[], object]) -> DatabaseSummary:
        self._job.progress.begin("reading the database")
        try:
            self._offload.call(migrate_sqlite, self._path)
        except MigrationError as error:
            raise Corrupt(f"{self._path}: {error}") from error
        expected = RememberedMark(self._settings).expected(state)
        with (
            self._delaying_migrations(),
            self._snapshot(expected, on_opening) as snapshot,
            closing(open_mirror(self._path)) as db,
        ):
            if snapshot.schema != len(load_migrations("mysql")):
                raise Unavailable(f"the database is at schema migration {snapshot.schema}; run `zapfs migrate`")
            try:
                for table in copied_tables():
                    self._update_table(snapshot, db, table)
            finally:
                self._offload.call(db.commit)  # without a journal, a rollback would damage the file
            snapshot.finish()
        self._job.progress.begin("checking the database")
        with closing(SqliteSnapshot(self._path)) as copy:
            return self._offload.call(copy.verify, self._job.should_stop)

    @contextmanager
    def _snapshot(self, expected: DatabaseMark, on_opening: Callable[[], object]) -> Iterator[DatabaseSnapshot]:
        on_opening()
        with verified_snapshot(self._settings, expected) as (snapshot, _):
            yield snapshot

    def _update_table(self, snapshot: DatabaseSnapshot, db: sqlite3.Connection, table: str) -> None:
        layout = table_layout(db, table)
        updates = {keys: TableUpdate(db, layout, keys) for keys in snapshot.key_ranges(table)}
        for keys, rows in snapshot.runs(layout):
            if disk_space.free_bytes(self._path.parent) < 2 * self._settings.disk_reserve_bytes:
                raise Full(f"{self._path.parent} does not have enough free space for a copy of the database")
            self._offload.call(updates[keys].merge, sqlite_rows(layout, rows))
            self._job.progress.advance(0)
            if self._lease.is_held:
                self._lease.hold()
        for update in updates.values():
            self._offload.call(update.finish)

    @contextmanager
    def _delaying_migrations(self) -> Iterator[None]:
        """Schema migrations wait for this lease. If a database backup has it, they wait already."""
        self._lease.take()
        try:
            yield
        finally:
            with suppress(StoreError):  # the lease expires
                self._lease.release()
