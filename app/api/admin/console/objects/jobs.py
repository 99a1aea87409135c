"""Background jobs that delete, copy or move many objects.

A job runs in this process with the credentials of the user who started it. It stops when the process exits or the
user's session ends. Completed changes are not rolled back.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from secrets import token_urlsafe
from typing import Any, Final

import gevent
from gevent.event import Event

from app.api.admin.console.texts import say
from app.api.admin.console.visit import ApiError, Visit
from app.core.errors import CommandRefused, S3Error, StoreError

_RUNNING_MAX: Final = 16  # in one process
_RUNNING_OF_ONE_MAX: Final = 4  # of one person
_KEPT_MAX: Final = 200  # with those that have ended
_FAILURES_TOLD_MAX: Final = 100
_PATIENCE_SECONDS: Final = 0.8  # small jobs end before the page is sent


@dataclass(slots=True, eq=False)
class Job:
    """`action`: its texts are objects.jobs.<action>. `total`: objects to do, 0 if unknown. `done` counts those that
    failed too. `error`: why it ended before all was done."""

    id: str
    owner: str
    bucket: str
    action: str
    total: int = 0
    done: int = 0
    failed: int = 0
    failures: list[tuple[str, str]] = field(default_factory=list)
    error: str = ""
    stopping: bool = False
    ended: Event = field(default_factory=Event)

    @property
    def succeeded(self) -> int:
        """The objects that were done without a failure."""
        return self.done - self.failed

    def count(self, done: int, failures: Sequence[tuple[str, str]] = ()) -> None:
        """Add to what was done; raises Stopped when the person does not want the rest. `failures`: (key, reason)."""
        self.done += done
        self.failed += len(failures)
        self.failures += failures[: _FAILURES_TOLD_MAX - len(self.failures)]
        if self.stopping:
            raise Stopped

    def told(self) -> dict[str, Any]:
        """What scripts show."""
        return {
            "done": self.done,
            "total": self.total,
            "failed": self.failed,
            "ended": self.ended.is_set(),
        }


class Stopped(Exception):
    """The person stopped a job."""


_jobs: OrderedDict[str, Job] = OrderedDict()


def start(visit: Visit, bucket: str, action: str, work: Callable[[Job], None], total: int = 0) -> Job:
    """Start a job, and wait a moment for its end. Raises ApiError when too many run."""
    owner = _owner(visit)
    running = [job for job in _jobs.values() if not job.ended.is_set()]
    if len(running) >= _RUNNING_MAX or sum(job.owner == owner for job in running) >= _RUNNING_OF_ONE_MAX:
        raise ApiError(429, "TooManyJobs", say("objects.jobs.too_many"))
    job = Job(token_urlsafe(9), owner, bucket, action, total)
    _jobs[job.id] = job
    while len(_jobs) > _KEPT_MAX:
        del _jobs[next(old for old, each in _jobs.items() if each.ended.is_set())]
    gevent.spawn(_run, job, work).join(_PATIENCE_SECONDS)
    return job


def find(visit: Visit, bucket: str, job_id: str) -> Job:
    """A job of the person. Raises ApiError."""
    job = _jobs.get(job_id)
    if job is None or job.owner != _owner(visit) or job.bucket != bucket:
        raise ApiError(404, "NoSuchJob", say("objects.jobs.missing"))
    return job


def running(visit: Visit, bucket: str) -> list[Job]:
    """The person's jobs in a bucket that have not ended."""
    owner = _owner(visit)
    return [job for job in _jobs.values() if job.owner == owner and job.bucket == bucket and not job.ended.is_set()]


def _owner(visit: Visit) -> str:
    return visit.caller.identity.arn


def _run(job: Job, work: Callable[[Job], None]) -> None:
    reason = say("site.bug")  # of any exception that is not named here
    try:
        work(job)
        reason = ""
    except Stopped:
        reason = say("objects.jobs.stopped")
    except (ApiError, S3Error, CommandRefused) as error:
        reason = error.message or error.code
    except StoreError as error:
        reason = str(error)
    finally:
        job.error = reason
        job.ended.set()
