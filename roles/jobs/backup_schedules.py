"""Starts backups in the agent of a server or gateway, and checkpoints in that of a server."""

import time

from app.api.admin.backups import checkpoint_endpoints, promotion_endpoints, server_backup_endpoints
from app.backup.procedures.checkpoints import Checkpoints
from app.backup.procedures.database_protection import DatabaseProtection
from app.backup.procedures.drill_schedule import Drills
from app.backup.procedures.server_backups import ServerBackups
from app.backup.procedures.source import MetadataSource
from app.backup.services.scheduler import BackupScheduler
from app.config.recorded import recorded_settings
from app.core.limits import BACKUP_CHECK_SECONDS, DATABASE_BACKUP_CHECK_SECONDS, MASTER_KEYS_CHECK_SECONDS
from app.operations.clock import now_ms
from app.operations.storage.server_disks import ServerDisks
from roles.jobs.transfers import BackgroundDeps, live_stores
from roles.node.components import Component
from roles.node.process import WorkerProcess


def start_checkpoints(running: WorkerProcess, source: MetadataSource, disks: ServerDisks | None) -> Component:
    """The first checkpoint is taken BACKUP_CHECK_SECONDS after the start, so that it does not compete with it."""
    settings, checkpoints = running.config.settings, Checkpoints(source, disks)
    running.at_end(checkpoints.jobs.close)
    if settings.checkpoint_interval_s and not settings.metadata_url:
        scheduler = BackupScheduler(checkpoints, now_ms, time.monotonic)
        running.run_every("checkpoints", min(BACKUP_CHECK_SECONDS, settings.checkpoint_interval_s), scheduler.step)
    endpoints = checkpoint_endpoints(checkpoints, checkpoints.start)
    return Component("checkpoints", endpoints, checkpoints.gauges, checkpoints.conditions)


def start_backups(
    running: WorkerProcess, backups: ServerBackups, source: MetadataSource, deps: BackgroundDeps
) -> Component:
    """Start the schedule, if there is one."""
    settings = running.config.settings
    running.at_end(backups.heartbeats.stop)  # after the jobs have ended
    running.at_end(backups.jobs.close)
    running.run_every("backup heartbeat", backups.heartbeats.interval_s, backups.heartbeats.step).run_now()
    drills = Drills(backups, source, live_stores(running, deps), deps.sealing)
    safeguards = backups.safeguards(recorded_settings(settings))
    running.run_job("backup keys", MASTER_KEYS_CHECK_SECONDS, safeguards.step).run_now()
    if settings.server_backup_to:
        every_s = min(BACKUP_CHECK_SECONDS, settings.server_backup_interval_s)
        if settings.cluster_secret:  # a gateway's first steps find no database, and others may take their turn
            every_s = min(every_s, DATABASE_BACKUP_CHECK_SECONDS)
        check_s = BACKUP_CHECK_SECONDS if settings.cluster_secret else 0
        scheduler = BackupScheduler(backups, now_ms, time.monotonic, check_s=check_s)
        running.run_every("server backups", every_s, scheduler.step).run_now()
        running.run_job("restore drills", BACKUP_CHECK_SECONDS, drills.step)

    protection = DatabaseProtection(source.store, backups.history, settings, settings.database_backup_to, now_ms)

    def status() -> dict[str, object]:
        return {**safeguards.status(), **drills.status(), "disk_warning": backups.history.disk_warning()}

    return Component(
        "backups",
        [
            *server_backup_endpoints(backups, status, drills.start),
            *promotion_endpoints(backups.promotion),
        ],
        lambda: {**backups.gauges(), **drills.gauges()},
        lambda: [
            *backups.conditions(),
            *backups.history.conditions(),
            *protection.conditions(),
            *safeguards.conditions(),
            *drills.conditions(),
        ],
        is_costly=True,
    )
