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
    COPY_BYTES_PER_SECOND,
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
    """Repeats a step in a side thread, which is left behind when a disk hangs."""

    def __init__(self, step: Callable[[Throttle], None], log: Log) -> None:
        self._step = step
        self._log = log
        self._thread = SideThread()
        self._call: SideCall[None] | None = None
        self._throttle = Throttle(lambda: COPY_BYTES_PER_SECOND, time.monotonic, time.sleep)
        self._progress = (0.0, 0)

    def poll(self) -> None:
        """Called every second: begins the next step when the last one has ended, or hangs."""
        now = time.monotonic()
        if self._call is not None:
            try:
                self._call.wait(0.001)
            except TimeoutError:
                if self._throttle.spent != self._progress[1]:
                    self._progress = now, self._throttle.spent
                if now - self._progress[0] < COPY_STUCK_SECONDS_MAX:
                    return
                self._log.write("warning", "copy deferred", reason="a disk does not respond")
                self._thread.close()
                self._thread = SideThread()
            except (OSError, StoreError) as error:
                self._log.write("warning", "copy deferred", reason=str(error))
        self._throttle = Throttle(lambda: COPY_BYTES_PER_SECOND, time.monotonic, time.sleep)
        self._progress = now, 0
        self._call = self._thread.begin(self._step, self._throttle)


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
    jobs = [_Job(kind(config.settings, log).step, log) for kind in (StandbyUpkeep, StandbyPlacement)]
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
