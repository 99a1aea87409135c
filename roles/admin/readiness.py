"""The readiness check of a node that serves S3."""

import http.client
import os
from collections.abc import Callable, Iterator
from contextvars import copy_context
from itertools import islice
from pathlib import Path
from time import monotonic

import gevent

from app.api.wsgi import PROBE_AGENT
from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.database_space import DatabaseSpace, sqlite_floor
from app.core.health.verdict import joined
from app.core.partitions import Shard
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.ports.metadata import MetadataStore
from app.runtime.local_http import connect_locally
from app.runtime.progress_timer import ProgressTimer, reporting_progress
from app.runtime.stalls import BlockCounters
from app.services.health import Publisher
from roles.node import tls
from roles.node.inherited_config import InheritedConfig


class Readiness:
    """Whether a node can serve: its S3 workers respond, and its metadata store takes a durable write.

    `preconditions` are checked first, and only up to the first that fails. `worker_activity()` changes while the
    workers are busy. The check calls `report_activity` while what it waits for makes progress."""

    def __init__(
        self,
        config: InheritedConfig,
        store: MetadataStore,
        preconditions: Publisher,
        worker_activity: Callable[[], object] = do_nothing,
    ) -> None:
        self._worker_activity = worker_activity
        self._encrypted = tls.is_encrypted(config.settings, tls.S3)
        self._s3 = config.settings.s3_bind.local_host, config.s3_port
        self._store = store
        self._holder = config.settings.node_id or "manager"
        self._preconditions = preconditions
        self._directory = None if config.settings.metadata_url else config.settings.data_dir.absolute()
        places = [str(config.settings.data_dir), *config.settings.standby_dirs, *config.settings.devices]
        # The disks that a commit of SQLite may have to sync.
        self._disks = [BlockCounters.of(Path(place)) for place in places] if self._directory else []
        self._floor = sqlite_floor(config.settings.disk_reserve_bytes)
        self._asked = -limits.READY_CACHE_SECONDS
        self._found: list[Condition] = []
        self._writes: dict[Shard, gevent.Greenlet[..., str]] = {}

    def conditions(self) -> list[Condition]:
        """Report why the node is not ready, which is cached for READY_CACHE_SECONDS, and a full database disk."""
        if monotonic() - self._asked >= limits.READY_CACHE_SECONDS:
            self._found = list(islice(self._obstacles(), 1))
            self._asked = monotonic()
        return [*self._found, *self._full_disk()]

    def _obstacles(self) -> Iterator[Condition]:
        yield from self._preconditions()
        if reason := self._unwritable():
            yield from self._preconditions()  # one that has failed in the meantime is the cause
            yield codes.DATABASE_UNAVAILABLE(reason)
        yield from codes.WORKERS_UNAVAILABLE.each([self._unreachable()])

    def _unwritable(self) -> str:
        """One shard is enough: a load balancer must not drop every gateway because another one is down."""
        stores = self._store.by_shard()
        if len(stores) == 1:
            return self._write(*next(iter(stores.items())))
        # A write that still waits is not repeated. A greenlet is true until it has ended.
        self._writes = {
            shard: self._writes.get(shard) or gevent.spawn(copy_context().run, self._write, shard, store)
            for shard, store in stores.items()
        }
        reason = ""
        with gevent.iwait(list(self._writes.values())) as ended:
            for write in ended:
                if not (reason := write.get()):
                    break
        return reason

    def _write(self, shard: Shard, store: MetadataStore) -> str:
        name = f"ready/{self._holder}" + (f"/{shard.name}" if shard.first else "")
        try:
            with reporting_progress(self._commit_progress):
                store.lease_take(name, self._holder, now_ms(), 1_000)
        except StoreError as error:
            return f"the metadata store cannot be written: {type(error).__name__}{self._cause(error)}"
        return ""

    def _commit_progress(self) -> object:
        """With SQLite, the write waits for the commits of other processes, which change the log, and for its syncs,
        which queue behind the chunks on each disk. A disk that hangs is failed by its own limit. Raises OSError."""
        if self._directory is None:
            return None
        log = os.stat(f"{DataDir(self._directory).database}-wal")
        return log.st_mtime_ns, [disk.read().writes for disk in self._disks]

    def _cause(self, error: StoreError) -> str:
        """Only for SQLite: /ready is public, and the errors of a database server name its address and user."""
        if self._directory is None:
            return ""
        # SQLite reports some writes to a full disk as I/O errors.
        full = (each for each in self._full_disk() if each.code == codes.DATABASE_DISK_FULL.code)
        return f" ({joined(full) or f'in {self._directory}: {error}'})"

    def _full_disk(self) -> Iterator[Condition]:
        """The small write of the readiness check can succeed although the disk of an SQLite database is full."""
        if self._directory is None:
            return
        try:
            space = os.statvfs(self._directory)
        except OSError as error:
            message = f"the free space in {self._directory} cannot be read: {error.strerror}"
            yield codes.CHECK_FAILED(message, subject="database disk")
            return
        free = 0 if space.f_files and not space.f_favail else space.f_bavail * space.f_frsize
        disk = DatabaseSpace(free, space.f_blocks * space.f_frsize, self._floor)
        yield from disk.conditions(str(self._directory))

    def _unreachable(self) -> str:
        """The probe waits behind the requests of clients, so it has time while the workers are busy with those."""
        connection = connect_locally(self._s3, limits.WORKER_SILENT_SECONDS_MAX, encrypted=self._encrypted)
        try:
            with ProgressTimer(limits.PROBE_SECONDS_MAX), reporting_progress(self._worker_activity):
                connection.request("GET", "/", headers={"User-Agent": PROBE_AGENT})
                status = connection.getresponse().status
        except (OSError, http.client.HTTPException) as error:
            return f"the S3 workers do not respond: {type(error).__name__}"
        finally:
            connection.close()
        return f"the S3 workers return HTTP {status}" if status >= 500 else ""
