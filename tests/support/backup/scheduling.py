"""One step of the backup scheduler, as after a restart."""

import time
from collections.abc import Callable

from app.backup.services.scheduler import BackupScheduler, ScheduledKind
from app.operations import clock


def step(kind: ScheduledKind, now_ms: Callable[[], int] = clock.now_ms) -> None:
    BackupScheduler(kind, now_ms, time.monotonic).step()
