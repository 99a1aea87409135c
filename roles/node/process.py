"""Facilities common to all worker processes: clock, IDs, thread pool, log, periodic tasks and graceful shutdown."""

import errno
import os
import ssl
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from socket import socket
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Final, Protocol, Unpack

import gevent

from app.api.wsgi import TrustedProxies
from app.core import limits
from app.core.callbacks import always_false, do_nothing
from app.core.errors import DatabaseUnverified, Full, S3Error, StoreError, Unavailable
from app.core.health.conditions import Condition
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.runtime.crash_log import record_crashes
from app.runtime.tasks import PeriodicTask, ThreadPool
from app.runtime.telemetry import metrics
from app.runtime.telemetry.log import FailureFields, Log
from app.runtime.telemetry.tolerated import send_warnings_to
from app.runtime.telemetry.work import TaskRecord
from app.services.auth.viewers import ViewerSeal
from roles.node import server_address, tls
from roles.node.inherited_config import InheritedConfig

if TYPE_CHECKING:
    from app.services.background.clock_guard import ClockGuard
    from app.services.background.pending_work import WorkSignal

_HAS_MORE: Final = object()  # returned by the step of a task that has more to do


class FlushedQueue(Protocol):
    """A queue in memory, which calls `on_queued` after each addition."""

    on_queued: Callable[[], object]

    def is_empty(self) -> bool: ...


class WorkerProcess:
    """One worker process, from its fork to its end."""

    def __init__(self, config: InheritedConfig, threads: int) -> None:
        self.config = config
        record_crashes(config.settings.data_dir)
        self.log = Log(config.settings.log_level, now_ms)
        send_warnings_to(self.log)
        self.offload = ThreadPool(threads)
        self.tasks: dict[str, TaskRecord] = {}
        self.readings: list[Callable[[], metrics.Readings]] = []  # further metrics of this process
        self.conditions: list[Callable[[], Iterable[Condition]]] = []  # of the node itself; they never wait
        self.is_stopping: Callable[[], bool] = always_false  # true from the signal to stop, while requests still run
        self.lacks_disks: Callable[[], bool] = always_false
        self.clock_guard: ClockGuard | None = None  # see roles/node/clock.py
        self._periodic: list[PeriodicTask] = []
        self._begun: dict[str, float] = {}  # task -> when it began the work that it has not finished
        self._at_end: list[Callable[[], object]] = []
        hub = gevent.get_hub()
        # The caller that waits for a greenlet gets its error. Without this gevent would print a traceback too.
        hub.NOT_ERROR = (*hub.NOT_ERROR, StoreError, S3Error)
        if not metrics.reserve_files(Path(os.environ["PROMETHEUS_MULTIPROC_DIR"])):
            self.log.write("warning", "metrics incomplete", reason="the disk is full; free some space, then restart")
        self.run_flush("log", limits.LOG_FLUSH_SECONDS, self.log.flush, self.log)
        self.run_flush("metrics", limits.METRICS_FLUSH_SECONDS, metrics.flush, metrics.counted_requests)
        if config.settings.tls_certificates:
            self._watch_certificates()
        self.log.write("info", "worker started", role=config.role, pid=os.getpid())

    def _watch_certificates(self) -> None:
        hub = gevent.get_hub()
        # gunicorn's own worker class leaves failed handshakes to gevent, which would print a traceback of each.
        hub.NOT_ERROR = (*hub.NOT_ERROR, ssl.SSLError, ConnectionError)
        settings, role = self.config.settings, self.config.role
        directory = DataDir(settings.data_dir)
        changed = partial(server_address.replace_certificate, directory) if tls.is_admin(role) else do_nothing
        watch = tls.CertificateWatch(settings, role, self.log, changed)
        self.run_every("certificates", limits.CERTIFICATE_CHECK_SECONDS, watch.step)
        self.conditions.append(watch.conditions)

    def run_every(self, name: str, interval_s: float, step: Callable[[], object]) -> PeriodicTask:
        """Start a periodic task. A failure is logged and counted, and the task runs again at its next turn."""

        def turn() -> None:
            self._begun.setdefault(name, time.monotonic())
            if step() is not _HAS_MORE:
                self._begun.pop(name, None)

        metrics.expect_task(name)
        record = self.tasks[name] = TaskRecord(name, interval_s)
        periodic = PeriodicTask(name, interval_s, record.watch(turn, now_ms), self._task_failed)
        periodic.start()
        self._periodic.append(periodic)
        return periodic

    def run_flush(self, name: str, interval_s: float, flush: Callable[[], object], queue: FlushedQueue) -> None:
        """As `run_every`, but the task rests while the queue is empty."""
        periodic = self.run_every(name, interval_s, flush)
        periodic.is_idle = queue.is_empty
        queue.on_queued = periodic.resume

    def run_job(self, name: str, interval_s: float, step: Callable[[], object]) -> PeriodicTask:
        """As `run_every`, but the task backs off while it fails. Not for heartbeats and health checks, which must
        notice a recovery at once."""
        periodic = self.run_every(name, interval_s, step)
        periodic.backoff_s_max = limits.TASK_BACKOFF_SECONDS_MAX
        return periodic

    def run_on_signal(self, name: str, interval_s: float, step: Callable[[], object], signal: "WorkSignal") -> None:
        """As `run_job`, but the task rests while the job has no work."""
        periodic = self.run_job(name, interval_s, lambda: signal.is_raised() and step())
        periodic.is_idle = lambda: not signal.is_raised()
        signal.run_now = periodic.run_now

    def run_every_until_idle(self, name: str, interval_s: float, step: Callable[[], bool]) -> PeriodicTask:
        """As `run_job`, but a step that returns True has more to do and runs again at once."""

        def turn() -> object:
            if not step():
                return None
            periodic.run_now()
            return _HAS_MORE

        periodic = self.run_job(name, interval_s, turn)
        return periodic

    def failure_reporter(self, task: str, event: str) -> Callable[[str], None]:
        """Reports the failure of one bucket, key or target within a task that continues with the others: in the log as
        `event`, in the task's status and in the metrics."""

        def report(reason: str) -> None:
            self.log.write("warning", event, task=task, reason=reason)
            self.tasks[task].note_failure(reason, now_ms())
            metrics.count_task_failure(task)

        return report

    def unfinished_tasks(self) -> dict[str, float]:
        """Every periodic task, and for how many seconds it has been at work without finishing it: because there is much
        to do, because it fails, or because it hangs. 0 while it has nothing to do."""
        now = time.monotonic()
        return {periodic.name: now - self._begun.get(periodic.name, now) for periodic in self._periodic}

    def at_end(self, close: Callable[[], object]) -> None:
        """Call `close` at the end of the process; the last one added is called first."""
        self._at_end.append(close)

    def close(self) -> None:
        """Stop periodic tasks, close everything added with `at_end`, flush metrics and log. Every step is tried."""
        for step in [periodic.stop for periodic in self._periodic] + self._at_end[::-1] + [self.offload.close]:
            try:
                step()
            except Exception as error:  # noqa: BLE001 -- the end of a process: the next step must still be tried
                self._log_failure("closing not finished", "closing failed", error)
        metrics.flush()
        self.log.write("info", "worker ended", role=self.config.role, pid=os.getpid())
        self.log.flush()

    def _task_failed(self, name: str, error: BaseException) -> None:
        metrics.count_task_failure(name)
        self._log_failure("task deferred", "task failed", error, task=name)

    def _log_failure(self, deferred: str, failed: str, error: BaseException, **fields: Unpack[FailureFields]) -> None:
        lacks_descriptors = isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE)
        if lacks_descriptors or isinstance(error, Unavailable | Full):  # neither is a bug
            level = "info" if isinstance(error, DatabaseUnverified) else "warning"
            self.log.write(level, deferred, reason=f"{type(error).__name__}: {error}", **fields)
        else:
            self.log.failure(failed, error, **fields)


StartResponse = Callable[..., Any]
Wsgi = Callable[[dict[str, Any], StartResponse], Iterable[Any]]


class Application:
    """A WSGI application that can be closed; what builders return.

    Every listener passes through it, so `call` sees the client's address and scheme, not a trusted proxy's. `viewers`:
    for listeners to which the web console sends requests. Over TLS it adds Strict-Transport-Security, if the settings
    ask for it. `optional_tls`, `local_listener`: see LeanWorker.
    """

    __slots__ = ("_call", "_proxies", "_running", "local_listener", "optional_tls")

    def __init__(self, call: Wsgi, running: WorkerProcess, viewers: ViewerSeal | None = None) -> None:
        settings = running.config.settings
        self._call = _with_hsts(call, settings.hsts_max_age_s) if settings.hsts_max_age_s else call
        self._proxies = TrustedProxies(settings.trusted_proxies, viewers)
        self._running = running
        self.optional_tls: SSLContext | None = None
        self.local_listener: socket | None = None

    def __call__(self, environ: dict[str, Any], start_response: StartResponse) -> Iterable[Any]:
        self._proxies.resolve(environ)
        return self._call(environ, start_response)

    def is_impaired(self) -> bool:
        """Whether new connections should be left to other workers."""
        return self._running.lacks_disks()

    def follow_worker(self, is_stopping: Callable[[], bool]) -> None:
        """Called by gunicorn's worker, so that endless responses end when it stops."""
        self._running.is_stopping = is_stopping

    def close(self) -> None:
        """End the worker, after its last request."""
        self._running.close()


def _with_hsts(call: Wsgi, seconds: int) -> Wsgi:
    """See RFC 6797, section 7.2: the header is not sent over plain HTTP."""
    header = ("Strict-Transport-Security", f"max-age={seconds}")

    def answer(environ: dict[str, Any], start_response: StartResponse) -> Iterable[Any]:
        if environ["wsgi.url_scheme"] != "https":
            return call(environ, start_response)
        return call(environ, lambda status, headers, *rest: start_response(status, [*headers, header], *rest))

    return answer
