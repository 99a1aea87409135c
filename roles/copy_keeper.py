"""The process that maintains the standbys of a server with several disks.

The front process starts it as `python -m roles.copy_keeper`. Commits copy themselves; this process creates missing
standbys, applies their logs, and verifies them.

Manual: docs/internals/standbys.md.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from app.core.errors import StoreError
from app.core.limits import (
    BUSY_WAIT_FACTOR,
    COPY_BYTES_PER_SECOND,
    COPY_RETRY_SECONDS,
    COPY_STUCK_SECONDS_MAX,
)
from app.operations.clock import now_ms
from app.operations.database.standby_upkeep import StandbyPlacement, StandbyUpkeep
from app.runtime import process
from app.runtime.side_thread import SideCall, SideThread
from app.runtime.tasks import Throttle
from app.runtime.telemetry.log import Log
from app.runtime.telemetry.tolerated import send_warnings_to
from roles.node import inherited_config
from roles.node.inherited_config import InheritedConfig, change_working_directory

_STEP_SECONDS: Final = 1.0


class _Job:
    """Repeats a step in a side thread. A step that stalls or has a bug is abandoned together with its thread and its
    task, and a new task continues."""

    def __init__(
        self, task: StandbyUpkeep | StandbyPlacement, log: Log, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._task = task
        self._log = log
        self._clock = clock
        self._thread = SideThread()
        self._call: SideCall[None] | None = None
        self._throttle = _new_throttle()
        self._spent = 0  # by the throttle, when it was last seen to change
        self._progressed_s = 0.0
        self._writes: dict[int, tuple[int, float]] = {}  # of each disk that the step waits for, and since when
        self._resume_s = 0.0

    def poll(self) -> None:
        """Called every second: begins the next step when the last one has ended, or hangs."""
        if self._call is not None:
            if self._call.is_ready:
                self._finish(self._call)
            elif self._has_stalled():
                idle_s = self._clock() - self._progressed_s
                reason = f"no progress in {idle_s:.0f} s, because a disk is very busy or does not respond"
                self._log.write("warning", "copy deferred", reason=reason)
                self._abandon(self._call)
            else:
                return
            self._call = None
        if self._clock() >= self._resume_s:
            self._throttle = _new_throttle()
            self._spent = 0
            self._progressed_s = self._clock()
            self._call = self._thread.begin(self._task.step, self._throttle)

    def _has_stalled(self) -> bool:
        """A successor would begin the pass over the logs again, so on a busy disk it might never end."""
        now, earlier = self._clock(), self._writes
        if self._throttle.spent != self._spent:
            self._spent = self._throttle.spent
            self._progressed_s = now
        self._writes = {}
        for disk, count in self._task.completed_writes().items():
            before, since_s = earlier.get(disk, (count, self._progressed_s))
            self._writes[disk] = count, since_s if count == before else now
        written_s = min((since_s for _, since_s in self._writes.values()), default=self._progressed_s)
        is_busy = now - written_s < COPY_STUCK_SECONDS_MAX
        return now - self._progressed_s >= COPY_STUCK_SECONDS_MAX * (BUSY_WAIT_FACTOR if is_busy else 1)

    def _finish(self, call: SideCall[None]) -> None:
        try:
            call.wait(0)
        except (OSError, StoreError) as error:
            self._log.write("warning", "copy deferred", reason=str(error))
        except Exception as error:  # noqa: BLE001 -- commits copy themselves, so the server can continue
            self._log.failure("standby maintenance failed", error)
            self._abandon(call)  # its state may be inconsistent, and its other threads may still run
            self._resume_s = self._clock() + COPY_RETRY_SECONDS

    def _abandon(self, call: SideCall[None]) -> None:
        call.abandon()
        self._thread.begin(self._task.close)
        self._thread.close()
        self._thread = SideThread()
        self._task = self._task.successor()


def _new_throttle() -> Throttle:
    return Throttle(lambda: COPY_BYTES_PER_SECOND, time.monotonic, time.sleep)


def main(config: InheritedConfig) -> int:
    """Run until SIGTERM or SIGQUIT."""
    process.die_with_parent(config.parent)
    ending = threading.Event()
    for number in (signal.SIGINT, signal.SIGHUP):  # a terminal sends these to the whole group
        signal.signal(number, signal.SIG_IGN)
    for number in (signal.SIGTERM, signal.SIGQUIT):
        signal.signal(number, lambda *_: ending.set())
    log = Log(config.settings.log_level, now_ms)
    send_warnings_to(log)
    jobs = [_Job(kind(config.settings, log), log) for kind in (StandbyUpkeep, StandbyPlacement)]
    log.write("info", "copy keeper started", role=config.role, pid=os.getpid())
    while not ending.wait(_STEP_SECONDS):
        for job in jobs:
            job.poll()
        log.flush()
    log.flush()
    return 0


if __name__ == "__main__":
    code = main(change_working_directory(inherited_config.read()))
    sys.stderr.flush()
    os._exit(code)  # a thread may hang in a call to a disk
