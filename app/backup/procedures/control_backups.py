"""Scheduled backups of the control state to one target. Manual: docs/reference/partial-backups.md."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from app.adapters.cluster.local import RunBlocking
from app.backup.procedures.destinations import BucketLogin, store_at
from app.backup.rules.control_backups import (
    NAME_PREFIX,
    KeptBackup,
    TargetStatus,
    backup_name,
    backups_among,
    expired_backups,
    made_until,
)
from app.backup.rules.retention import Retention
from app.backup.rules.schedule import Timing
from app.backup.services.independence import require_other_installation
from app.backup.stores.bucket_files import BucketFiles
from app.backup.stores.files import DirectoryFiles, refuse_minio_bucket, translating_os_errors
from app.backup.stores.threaded_store import cooperative
from app.core.backup_destination import BackupDestination
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.clock import now_ms, trusted_date
from app.ports.metadata import MetadataStore
from app.runtime.outage_retries import OutageRetries

_HALF_WRITTEN: Final = (".partial", ".zapfs-half")  # the second: up to release 0.4.0
_CLOCKS_DIFFER_MS: Final = 60_000  # between the previous leader and this one


class ControlTarget(NamedTuple):
    """A directory or bucket, which may have other files too. A bucket's key needs no permission to read."""

    name: str
    destination: BackupDestination
    open: Callable[[], DirectoryFiles | BucketFiles]  # raises StoreError

    @classmethod
    def of_directory(cls, path: Path, run: RunBlocking) -> "ControlTarget":
        """The directory is created when it is first used."""

        def open_directory() -> DirectoryFiles:
            with translating_os_errors(path):
                run(refuse_minio_bucket, path)
                run(partial(path.mkdir, mode=0o700, parents=True, exist_ok=True))
            return DirectoryFiles(path, run)

        return cls(str(path), BackupDestination(directory=str(path)), open_directory)

    @classmethod
    def of_bucket(cls, url: str, login: BucketLogin, run: RunBlocking) -> "ControlTarget":
        """The URL has the form http(s)://HOST[:PORT]/BUCKET[/PREFIX]."""
        parts = urlsplit(url)
        bucket, _, prefix = parts.path.strip("/").partition("/")
        server = f"{parts.scheme}://{parts.netloc}"
        destination = BackupDestination(url=server, bucket=bucket, prefix=prefix and f"{prefix}/")
        return cls(url, destination, cache(lambda: BucketFiles(cooperative(store_at(server, login)), destination, run)))


class ControlSource(NamedTuple):
    """The process that makes the backups."""

    make: Callable[[], tuple[int, bytes]]  # the version of the control state, and its backup
    leads: Callable[[], bool]  # whether this process is responsible now
    store: MetadataStore | None  # None on a manager, which cannot recognize a bucket of its own cluster


class ControlBackups:
    """app.backup.services.scheduler.ScheduledKind."""

    def __init__(self, target: ControlTarget, source: ControlSource, interval_s: int, retention: Retention) -> None:
        self._target = target
        self._source = source
        self._interval_s = interval_s
        self._retention = retention
        self._known: tuple[KeptBackup, ...] = ()
        self.failures = 0
        self._reason = ""
        self._is_listed = False
        self._is_responsible = False

    def may_run(self) -> bool:
        """See ScheduledKind."""
        self._is_responsible = self._source.leads()
        return self._is_responsible

    def timing(self) -> Timing:
        """See ScheduledKind. It reads no file."""
        plausible = made_until(self._known, now_ms() + _CLOCKS_DIFFER_MS)
        return Timing(self._interval_s * 1000, plausible[0].made_ms if plausible else 0)

    def check_destination(self) -> None:
        """See ScheduledKind."""
        with self._attempt() as (files, retries):
            self._prune(files, retries)

    def back_up_if(self, is_due: Callable[[], bool]) -> None:
        """See ScheduledKind."""
        with self._attempt() as (files, retries):
            if is_due():
                if self._source.store is not None:
                    require_other_installation(self._source.store, self._target.destination, files.write, files.remove)
                for name, _ in retries.call(files.scan_names, NAME_PREFIX):
                    if name.endswith(_HALF_WRITTEN):
                        retries.call(files.remove, name)
                version, document = self._source.make()
                retries.call(files.write, backup_name(version, now_ms()), document)
                self._list(files, retries)
            self._prune(files, retries)

    @contextmanager
    def _attempt(self) -> Iterator[tuple[DirectoryFiles | BucketFiles, OutageRetries]]:
        retries = OutageRetries(self._report_wait)
        try:
            files = self._target.open()
            self._list(files, retries)
            self._is_listed = True
            yield files, retries
        except StoreError as error:
            self.failures += 1
            self._reason = str(error)
            raise
        self._reason = ""

    def _list(self, files: DirectoryFiles | BucketFiles, retries: OutageRetries) -> None:
        self._known = backups_among(retries.call(files.scan_names, NAME_PREFIX))

    def _prune(self, files: DirectoryFiles | BucketFiles, retries: OutageRetries) -> None:
        if trusted_date().is_trusted:
            for backup in expired_backups(made_until(self._known, now_ms() + _CLOCKS_DIFFER_MS), self._retention):
                retries.call(files.remove, backup.name)
                self._known = tuple(known for known in self._known if known != backup)

    def _report_wait(self, text: str) -> None:
        self._reason = text or self._reason

    def status(self) -> TargetStatus:
        """The status as of the last step. A process that makes no backups lists the target itself."""
        if not self._is_listed:
            try:
                self._list(self._target.open(), OutageRetries())
            except StoreError as error:
                self._reason = str(error)
        return TargetStatus(self._target.name, self.timing().last_ms, self.failures, self._reason, self._known)

    def conditions(self) -> Iterator[Condition]:
        """Report a failure of the last step, as long as this process makes the backups."""
        if self._is_responsible and self._reason:
            yield codes.CONTROL_BACKUP_FAILED(f"the last control state backup failed: {self._reason}")
