"""Starts checkpoints and server backups in the manager process of `zapfs server`."""

from app.api.admin.backups import checkpoint_endpoints, server_backup_endpoints
from app.core.limits import BACKUP_CHECK_SECONDS
from app.operations.backup.checkpoints import Checkpoints
from app.operations.backup.server_backups import ServerBackups
from app.operations.backup.source import MetadataSource
from app.ports.remotes import Remotes
from app.services.backup.chunks import HeldReads
from roles.node.components import Component
from roles.node.process import WorkerProcess
from roles.storage.server_storage import ServerStorage


def start(
    running: WorkerProcess, source: MetadataSource, storage: ServerStorage, reads: HeldReads, remotes: Remotes
) -> Component:
    """The first checkpoint is taken BACKUP_CHECK_SECONDS after the start, so that it does not compete with it."""
    settings = running.config.settings
    checkpoints = Checkpoints(source, storage.disks)
    backups = ServerBackups(source, storage.chunks, reads, remotes)
    running.at_end(checkpoints.jobs.close)
    running.at_end(backups.jobs.close)
    if settings.checkpoint_interval_s and not settings.metadata_url:
        running.run_every("checkpoints", min(BACKUP_CHECK_SECONDS, settings.checkpoint_interval_s), checkpoints.step)
    if settings.server_backup_to:
        every_s = min(BACKUP_CHECK_SECONDS, settings.server_backup_interval_s)
        running.run_every("server backups", every_s, backups.step).run_now()
    return Component(
        "backups",
        [*checkpoint_endpoints(checkpoints, checkpoints.start), *server_backup_endpoints(backups)],
        lambda: {**checkpoints.gauges(), **backups.gauges()},
        lambda: [
            *checkpoints.conditions(),
            *backups.conditions(),
            *(() if settings.metadata_url else backups.protection_conditions()),
        ],
    )
