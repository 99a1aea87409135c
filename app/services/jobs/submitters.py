"""Fails a job whose submitter's credentials have ended."""

from typing import Final

from app.core.cluster import ClusterState
from app.services.context import Caller
from app.services.deferred.submitters import Submitter, find_caller
from app.services.jobs.records import JobFailed

_REVOKED: Final = "The credentials that submitted the job were deleted or disabled. Submit it again with valid ones."


def current_caller(submitter: Submitter, state: ClusterState) -> Caller:
    """The submitter with the permissions that it has in `state`. Raises JobFailed."""
    caller = find_caller(submitter, state)
    if caller is None:
        raise JobFailed(_REVOKED)
    return caller


def require_unexpired(caller: Caller, now_ms: int) -> None:
    """Raises JobFailed once the caller's session has ended."""
    if caller.session is not None and now_ms >= caller.session.expires_ms:
        raise JobFailed("The session that submitted the job has expired. Sign in and submit the job again.")
