"""A JobServer with real backups, restores of objects and drills."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import gevent

from app.backup.procedures import server_backups
from app.backup.procedures.drill_schedule import Drills
from app.backup.procedures.library import DestinationLibrary
from app.backup.procedures.source import BackupProcess, MetadataSource
from app.backup.services.access import BackupAccess
from app.backup.services.job_operations import RestoresAndRepairs
from app.backup.services.jobs import BackupJob
from app.backup.services.objects import LiveStores
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import Repository
from app.config.settings import Settings
from app.core.backup_destination import BackupDestination
from app.operations.node.data_dir import DataDir
from app.services.context import Caller
from app.services.jobs.records import JobStatus
from tests.support.in_process_server import OWNER
from tests.support.job_server import JobServer


class BackedUpServer(JobServer):
    """It is its own DestinationAccess, without child processes. `outage`: raised by every read of a pack."""

    def __init__(self, root: Path, **options: Any) -> None:
        self.directory, self.destination = DataDir(root / "data"), root / "backups"
        for path in (self.directory.database.parent, self.directory.run, self.destination):
            path.mkdir(parents=True)
        super().__init__(self.directory.database.parent)
        if "metadata_url" not in options:  # such a store verifies the id that it has
            self.store.note_put("database", b"own")
        self.read_bytes = 0
        self.outage: Exception | None = None
        options = {"disk_reserve_bytes": 1, "server_backup_to": str(self.destination)} | options
        settings, zapfs, sealer = Settings(data_dir=root / "data", **options), self.zapfs, self.zapfs.accounts.sealer
        log = Mock(failure=lambda _, error: self.bugs.append(error))
        source = MetadataSource(BackupProcess(settings, log, zapfs.offload, ()), self.store, zapfs.accounts, sealer)
        self.source = source
        with patch.object(server_backups, "DestinationAccess", return_value=self):
            self.writer = server_backups.ServerBackups(source, zapfs.chunks, self.tiers.remote)
        self.here = LiveStores(self.store, zapfs.chunks, self.tiers.remote, zapfs.offload, zapfs.sources)
        self.library = DestinationLibrary(settings, self.store, self, sealer)
        self.drills = Drills(self.writer, source, self.here, zapfs.sealing)

    @contextmanager
    def open(self, destination: BackupDestination, _: object, run: Any, **__: Any) -> Iterator[Repository]:
        files = DirectoryFiles(Path(destination.directory), run)
        read = files.read

        def counted(path: str, *span: int) -> bytes:
            if self.outage and path.startswith("packs/"):
                raise self.outage
            data = read(path, *span)
            self.read_bytes += len(data)
            return data

        with patch.object(files, "read", counted):
            yield Repository(files)

    def access(self) -> BackupAccess:
        return BackupAccess(self.library, self.here, self.zapfs.guard)

    def backups(self) -> RestoresAndRepairs:
        return RestoresAndRepairs(self.access())

    def wait(self, job: BackupJob) -> BackupJob:
        while job.state == "running":
            gevent.sleep(0.002)
        for bug in self.bugs:
            raise bug
        return job

    def back_up(self) -> str:
        job = self.wait(self.writer.start_backup(self.writer.destination("")))
        assert "name" in job.result, job.error
        return job.result["name"]

    def drill(self) -> BackupJob:
        return self.wait(self.drills.start(self.writer.destination("")))

    def listed(self, caller: Caller = OWNER, **query: Any) -> dict[str, Any]:
        query.setdefault("destination", str(self.destination))
        return self.backups().contents(self.call()._replace(caller=caller), query)

    def submit_restore(self, caller: Caller = OWNER, **options: Any) -> str:
        defaults = {"destination": str(self.destination), "target_bucket": options.get("bucket", "bucket")}
        return self.submit("backup-restore", caller, **defaults | options)

    def restore(self, caller: Caller = OWNER, **options: Any) -> JobStatus:
        return self.finish(self.submit_restore(caller, **options))

    def repair(self, **options: Any) -> JobStatus:
        return self.run("repair", destination=str(self.destination), **options)

    def close(self) -> None:
        self.library.close()
        self.zapfs.close()
