"""The process that commits the writes of a server's workers together.

The front process starts it as `python -m roles.committer`, and replaces it if it exits or its heartbeats stop.

Manual: docs/internals/committer.md.
"""

import gc
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

import gevent
from gevent.event import Event

from app.adapters.metadata.committer.messages import OUTCOMES
from app.adapters.metadata.committer.server import CommitServer, Committer
from app.adapters.metadata.sqlite_memory import limit_page_caches
from app.config.settings import Settings
from app.core import limits
from app.core.errors import StoreError, describe_error
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.runtime import process
from app.runtime.crash_log import record_crashes
from app.runtime.telemetry import metrics
from app.runtime.telemetry.log import Log
from app.runtime.telemetry.tolerated import send_warnings_to
from roles.node import inherited_config
from roles.node.inherited_config import InheritedConfig, change_working_directory

OpenCommitter = Callable[[Settings, Callable[[str], object], Callable[[Exception], object]], CommitServer | None]
"""Takes `count` and `report_bug` of CommitServer. After None it is called again."""


def run(open_committer: OpenCommitter) -> NoReturn:
    """Be the committer's process."""
    code = main(inherited_config.read(), open_committer)
    sys.stderr.flush()
    os._exit(code)  # a thread may hang in a call to a disk


def main(config: InheritedConfig, open_committer: OpenCommitter) -> int:
    """Run until SIGTERM or SIGQUIT. `config.listener` receives the heartbeats."""
    process.die_with_parent(config.parent)
    for number in (signal.SIGINT, signal.SIGHUP):  # a terminal sends these to the whole group
        signal.signal(number, signal.SIG_IGN)
    log = Log(config.settings.log_level, now_ms)
    send_warnings_to(log)
    try:
        _serve(change_working_directory(config), open_committer, log)
    except (OSError, StoreError) as error:
        log.write("error", "committer failed", reason=describe_error(error))
        return 1
    finally:
        log.flush()
    return 0


def _serve(config: InheritedConfig, open_committer: OpenCommitter, log: Log) -> None:
    directory = DataDir(config.settings.data_dir)
    ending = Event()
    for number in (signal.SIGTERM, signal.SIGQUIT):
        gevent.signal_handler(number, ending.set)
    record_crashes(directory.root)
    metrics.use_shared_files()
    if not metrics.reserve_files(Path(os.environ["PROMETHEUS_MULTIPROC_DIR"])):
        log.write("warning", "metrics incomplete", reason="the disk is full; free some space, then restart")
    report_bug = partial(log.failure, "shared write failed")
    count = metrics.committer_counter(OUTCOMES)
    committer: CommitServer | None = None
    gevent.spawn(_send_heartbeats, config.listener, lambda: committer.blocked_seconds() if committer else 0.0, log)
    while (committer := open_committer(config.settings, count, report_bug)) is None:
        if ending.wait(limits.COMMITTER_HEARTBEAT_SECONDS):
            return
    sys.setswitchinterval(limits.SWITCH_SECONDS)
    gc.freeze()
    log.write("info", "committer started", role=config.role, pid=os.getpid())
    ending.wait()
    committer.close()


def _send_heartbeats(supervisor: int, blocked_seconds: Callable[[], float], log: Log) -> None:
    """They stop if the event loop is blocked, or if a commit hangs in its thread."""
    os.set_blocking(supervisor, False)
    while True:
        if blocked_seconds() < limits.WORKER_SILENT_SECONDS_MAX:
            with suppress(BlockingIOError):  # the supervisor has not read the earlier ones
                os.write(supervisor, b".")
        log.flush()
        gevent.sleep(limits.COMMITTER_HEARTBEAT_SECONDS)


def _open_sqlite(
    settings: Settings, count: Callable[[str], object], report_bug: Callable[[Exception], object]
) -> Committer:
    directory = DataDir(settings.data_dir)
    limit_page_caches(settings.worker_budget.sql_cache_bytes)
    return Committer(str(directory.database), directory.committer, count, report_bug)


if __name__ == "__main__":
    run(_open_sqlite)
