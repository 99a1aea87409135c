"""Starts the guard of a process's clock."""

import time
from typing import Final

from app.adapters.standby.link import boot_id
from app.core.trusted_date import ClockReading
from app.operations.clock import PROCESS_CLOCK, now_ms
from app.ports.metadata import MetadataStore
from app.services.background.clock_guard import ClockGuard
from roles.node.process import WorkerProcess

_REFRESH_SECONDS: Final = 2.0  # until a confirmation of the date reaches every process


def clock_guard(running: WorkerProcess, store: MetadataStore, *, saves: bool = True) -> ClockGuard:
    """The guard behind `trusted_date` in this process. The first call starts it."""
    if running.clock_guard is not None:
        return running.clock_guard
    boot = boot_id()

    def read_clock() -> ClockReading:
        return ClockReading(now_ms(), boot, time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000)

    settings = running.config.settings
    is_shared = bool(settings.cluster_secret and settings.metadata_url)
    guard = ClockGuard(store, settings.node_id or "manager", read_clock, saves=saves, is_shared=is_shared)
    running.clock_guard = guard
    PROCESS_CLOCK.follow(guard.date)
    running.at_end(lambda: PROCESS_CLOCK.follow(None))
    running.at_end(guard.close)
    running.run_job("clock", _REFRESH_SECONDS, guard.refresh).run_now()
    return guard
