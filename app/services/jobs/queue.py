"""Jobs as tasks of one durable queue.

A job is two tasks: its definition, which is never due, and its status. The status of an unfinished job is due when its
lease ends; that of a finished job, when the job expires. So one transaction checks the lease, notices a cancellation
and saves the progress.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from app.core.errors import Corrupt, LaterRelease, Missing
from app.core.model import Task
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.jobs.records import (
    QUEUE,
    UNFINISHED,
    JobDefinition,
    JobStatus,
    decode_definition,
    decode_status,
    encode_definition,
    encode_status,
)

UNFINISHED_MAX: Final = 256  # jobs of all users
KEPT_MS: Final = 7 * 86_400_000  # after a job has finished
_DEFINITION: Final = b"d"
_FINISHED: Final = b"f"
_NEVER: Final = 2**62
_INVERTED: Final = bytes(range(255, -1, -1))


class QueuedJob(NamedTuple):
    """A job in the durable queue. `due_ms`: when a worker may take an unfinished job."""

    status: JobStatus
    due_ms: int


class JobQueue:
    """Every change is durable on return. StoreError from the store passes through."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    def add(self, definition: JobDefinition, status: JobStatus) -> None:
        """Queue a job, due at once."""
        defining = Task(_task_id(_DEFINITION, status.job_id), _NEVER, encode_definition(definition))
        self._store.tasks_add(QUEUE, [defining, _task(QueuedJob(status, 0))])

    def definition(self, job_id: str) -> JobDefinition:
        """Raises Missing, Corrupt."""
        return decode_definition(self._first(job_id, _DEFINITION).body)

    def status(self, job_id: str) -> JobStatus:
        """Raises Missing, Corrupt."""
        return decode_status(self._first(job_id, UNFINISHED, _FINISHED).body)

    def _first(self, job_id: str, *kinds: bytes) -> Task:
        for kind in kinds:  # one after the other, so that a job that finishes meanwhile is found
            for task in self._store.tasks_get(QUEUE, [_task_id(kind, job_id)]):
                return task
        raise Missing("the job does not exist")

    def amend(self, job_id: str, amend: Callable[[QueuedJob], QueuedJob]) -> JobStatus:
        """Change an unfinished job in one transaction. Raises Missing for any other, and what `amend` (pure) raises."""

        def amend_task(task: Task) -> Task:
            return _task(amend(QueuedJob(decode_status(task.body), task.due_ms)))

        return decode_status(self._store.task_amend(QUEUE, _task_id(UNFINISHED, job_id), amend_task).body)

    def unfinished(self) -> list[QueuedJob]:
        """Newest first. Concurrent submissions can exceed UNFINISHED_MAX slightly."""
        return _readable(self._store.tasks_scan(QUEUE, UNFINISHED, 2 * UNFINISHED_MAX))

    def finished(self, after: str, limit: int) -> tuple[list[JobStatus], str]:
        """Finished jobs submitted before the job `after` ("" for all), newest first, and the next `after`, "" at the
        end."""
        tasks = self._store.tasks_scan(QUEUE, _task_id(_FINISHED, after), limit)
        tasks = [task for task in tasks if task.task_id.startswith(_FINISHED)]
        following = tasks[-1].task_id[1:].translate(_INVERTED).hex() if len(tasks) == limit else ""
        return [job.status for job in _readable(tasks)], following


def expire_jobs(store: MetadataStore, now_ms: int) -> bool:
    """Delete some of the jobs that finished KEPT_MS ago. Returns whether there may be more."""
    due = store.tasks_due(QUEUE, now_ms, 2 * UNFINISHED_MAX)
    expired = [task.task_id[1:] for task in due if task.task_id.startswith(_FINISHED)]
    if expired:
        store.tasks_done(QUEUE, [kind + suffix for suffix in expired for kind in (_DEFINITION, _FINISHED)])
    return bool(expired)


def _task_id(kind: bytes, job_id: str) -> bytes:
    """Job ids grow with time, so their inverse sorts the newest first."""
    return kind + bytes.fromhex(job_id).translate(_INVERTED)


def _task(job: QueuedJob) -> Task:
    status = job.status
    if status.is_finished:
        return Task(_task_id(_FINISHED, status.job_id), status.finished_ms + KEPT_MS, encode_status(status))
    return Task(_task_id(UNFINISHED, status.job_id), job.due_ms, encode_status(status))


def _readable(tasks: Iterable[Task]) -> list[QueuedJob]:
    """A job of a later release is left to the nodes that can read it."""
    jobs = []
    for task in tasks:
        with warn_on_error("damaged job skipped", Corrupt, task=task.task_id.hex()), suppress(LaterRelease):
            jobs.append(QueuedJob(decode_status(task.body), task.due_ms))
    return jobs
