"""Long operations that run in the background, one at a time, and whose progress and result can be queried."""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import gevent

from app.backup.rules.progress import Progress
from app.core.errors import Conflict, StoreError, Unavailable
from app.core.limits import JOBS_REMEMBERED
from app.services.context import ClockAndIds

RUNNING: Final = "running"
DONE: Final = "done"
FAILED: Final = "failed"


@dataclass(slots=True)
class BackupJob:
    """One run of a backup or checkpoint operation.

    `result`: JSON values; a failed job may have a partial one. `error`: why it failed. `waiting`: the outage that
    it waits out. `node`: the gateway that runs it. `created_ms`: the date of its backup or checkpoint, which is when
    the snapshot was opened; 0 before that.
    """

    job_id: str
    kind: str
    destination: str
    started_ms: int
    now_ms: Callable[[], int]
    progress: Progress = field(init=False)
    state: str = RUNNING
    finished_ms: int = 0
    error: str = ""
    result: Mapping[str, Any] = field(default_factory=dict)
    waiting: str = ""
    node: str = ""
    created_ms: int = 0
    is_cancelled: bool = False
    _progressed_ms: int = 0

    def __post_init__(self) -> None:
        self.progress = Progress(self._on_progress)

    @property
    def idle_s(self) -> float:
        """Seconds since the last progress."""
        return (self.now_ms() - (self._progressed_ms or self.started_ms)) / 1000

    def report_wait(self, text: str) -> None:
        """See OutageRetries."""
        self.waiting = text

    def warn(self, text: str) -> None:
        """Add a warning to the result."""
        self.result = {**self.result, "warnings": [*self.result.get("warnings", ()), text]}

    def should_stop(self) -> bool:
        """For work in a native thread to call between its steps. Counts as progress."""
        self._progressed_ms = self.now_ms()
        return self.is_cancelled

    def _on_progress(self, _: Progress) -> None:
        gevent.sleep(0)  # a job must not keep the process from serving
        if self.should_stop():
            raise Unavailable("cancelled")


class BackupJobs:
    """Runs backup and checkpoint operations in the background.

    `on_end` gets each finished job. `on_bug` gets exceptions other than store errors.
    """

    def __init__(
        self, sources: ClockAndIds, on_end: Callable[[BackupJob], object], on_bug: Callable[[Exception], object]
    ) -> None:
        self.recent: deque[BackupJob] = deque(maxlen=JOBS_REMEMBERED)
        self.is_closed = False
        self._sources = sources
        self._on_end = on_end
        self._on_bug = on_bug
        self._greenlet: Any = None

    @property
    def running(self) -> BackupJob | None:
        """The job in progress."""
        return self.recent[0] if self.recent and self.recent[0].state == RUNNING else None

    def latest(self) -> list[BackupJob]:
        """The jobs to show, newest first."""
        return list(self.recent)

    def is_own_turn(self) -> bool:
        """Whether this process should start a scheduled job that is due."""
        return self.running is None

    def start(self, kind: str, destination: str, work: Callable[[BackupJob], object]) -> BackupJob:
        """Raises Conflict while another job is running."""
        if self.running is not None:
            raise Conflict(f"a {self.running.kind} is in progress; try again when it has finished")
        job = BackupJob(self._sources.new_id().hex(), kind, destination, self._sources.now_ms(), self._sources.now_ms)
        self.recent.appendleft(job)
        self._greenlet = gevent.spawn(self._run, job, work)
        return job

    def cancel(self, wait_s: float | None) -> bool:
        """Make the running job stop at its next step, and wait for that. Returns whether it has ended."""
        job = self.running
        if job is not None:
            job.is_cancelled = True
            self._greenlet.join(wait_s)
        return job is None or job.state != RUNNING

    def close(self) -> None:
        """Cancel the running job and wait for it."""
        self.is_closed = True
        self.cancel(None)
        if self._greenlet is not None:
            self._greenlet.join()

    def _run(self, job: BackupJob, work: Callable[[BackupJob], object]) -> None:
        try:
            work(job)
        except StoreError as error:
            job.error = "cancelled" if job.is_cancelled else str(error) or type(error).__name__
        except Exception as error:  # noqa: BLE001 -- the job must end, or no other one could start
            job.error = "internal error; the server's log has the traceback"
            self._on_bug(error)
        job.state, job.finished_ms = FAILED if job.error else DONE, self._sources.now_ms()
        self._on_end(job)
