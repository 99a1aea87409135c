"""Starts checkpoints and server backups in the manager process of `zapfs server`."""

from collections.abc import Callable
from typing import NamedTuple

from app.api.admin.backups import checkpoint_endpoints, server_backup_endpoints
from app.api.admin.endpoints import Endpoint
from app.core.limits import BACKUP_LOOK_SECONDS
from app.operations.backup.checkpoints import Checkpoints
from app.operations.backup.server_backups import ServerBackups
from app.operations.backup.source import MetadataSource
from app.ports.remotes import Remotes
from app.runtime.telemetry.metrics import Readings
from app.services.backup.chunks import HeldReads
from roles.node.process import WorkerProcess
from roles.storage.server_storage import ServerStorage


class BackupWork(NamedTuple):
    """The running work, for the admin API, the metrics and /ready."""

    endpoints: list[Endpoint]
    gauges: Callable[[], Readings]
    warning: Callable[[], str]


def start(
    running: WorkerProcess, source: MetadataSource, storage: ServerStorage, reads: HeldReads, remotes: Remotes
) -> BackupWork:
    """The first checkpoint is taken BACKUP_LOOK_SECONDS after the start, so that it does not compete with it."""
    settings = running.config.settings
    checkpoints = Checkpoints(source, storage.disks)
    backups = ServerBackups(source, storage.chunks, reads, remotes)
    running.at_end(checkpoints.jobs.close)
    running.at_end(backups.jobs.close)
    if settings.checkpoint_interval_s and not settings.metadata_url:
        running.run_every("checkpoints", min(BACKUP_LOOK_SECONDS, settings.checkpoint_interval_s), checkpoints.step)
    if settings.server_backup_to:
        every_s = min(BACKUP_LOOK_SECONDS, settings.server_backup_interval_s)
        running.run_every("server backups", every_s, backups.step).run_now()
    return BackupWork(
        [*checkpoint_endpoints(checkpoints, checkpoints.start), *server_backup_endpoints(backups)],
        lambda: {**checkpoints.gauges(), **backups.gauges()},
        lambda: "; ".join(filter(None, (checkpoints.warning(), backups.warning()))),
    )
