"""Applies and exports declarations."""

from collections.abc import Callable, Sequence
from typing import Final

from gevent.lock import Semaphore

from app.api.admin.declared import sections
from app.api.admin.declared.buckets import BUCKETS, NAME_RULE
from app.api.admin.declared.endpoints import AppliedShape, DeclaredChangeShape, ExportedShape
from app.api.admin.declared.identities import Unseal, identity_sections
from app.api.admin.declared.session import ApplySession, ApplyTarget, Change, Problem, RecordCall, describe
from app.api.admin.endpoints import AdminRequest
from app.core.errors import CommandRefused, Overloaded, S3Error, StoreError

_PROBLEMS_SHOWN_MAX: Final = 50  # lines of one error message
_TURN_SECONDS_MAX: Final = 30  # half of what `zapfs admin` waits for a response


class Applier:
    """Applies and exports declared state.

    `real()`: the server itself, brought up to date; it raises Unavailable while the server must not be changed.
    `rehearsal()`: a new copy of it.
    """

    def __init__(
        self, real: Callable[[], ApplyTarget], rehearsal: Callable[[], ApplyTarget], unseal: Unseal, record: RecordCall
    ) -> None:
        self._real = real
        self._rehearsal = rehearsal
        self._record = record
        self._sections = [*identity_sections(unseal), BUCKETS]
        self._turn = Semaphore()

    def apply(self, request: AdminRequest) -> AppliedShape:
        """One declaration at a time, so that equal ones that arrive together all succeed. Raises S3Error with every
        problem, and StoreError, before anything has changed."""
        if not self._turn.acquire(timeout=_TURN_SECONDS_MAX):
            raise Overloaded("another declaration is being applied; try again")
        try:
            real = self._session(request, self._record)
            rehearsal = ApplySession(self._rehearsal(), request.call)
            sections.plan(rehearsal, self._sections, request.body.state)
            if rehearsal.problems:
                raise _refusal(rehearsal.problems)
            if request.body.dry_run:
                return AppliedShape(changes=[_shape(change, "planned") for change in rehearsal.changes], failure="")
            return _repeat(rehearsal.changes, real)
        finally:
            self._turn.release()

    def export(self, request: AdminRequest) -> ExportedShape:
        """Raises S3Error if the caller may not read everything, and StoreError."""
        return ExportedShape(state=sections.export(self._session(request), self._sections))

    def create_bucket(self, request: AdminRequest, name: str, *, object_lock: bool) -> None:
        """Raises as CreateBucket of S3, and for a bucket that the caller already has."""
        session = self._session(request)
        is_own = session.target.owner_of(name) == request.call.caller.canonical_id
        try:
            session.write_s3("CreateBucket", name, b"", {"x-amz-bucket-object-lock-enabled": str(object_lock).lower()})
        except S3Error as error:
            if error.code == "InvalidBucketName":
                raise S3Error(error.code, f"The name is not valid: {NAME_RULE}.") from None
            raise
        if is_own:  # S3 accepts this in us-east-1
            raise S3Error("BucketAlreadyOwnedByYou")

    def _session(self, request: AdminRequest, record: RecordCall = lambda *_: None) -> ApplySession:
        session = ApplySession(self._real(), request.call, record)
        if request.account != session.account.name:
            raise S3Error("InvalidRequest", "This operation acts on the caller's account; use that account's key.")
        return session


def _repeat(changes: Sequence[Change], real: ApplySession) -> AppliedShape:
    """Stops at the first failure, because later changes may rely on it."""
    shapes, failure = [], ""
    for change in changes:
        status = "skipped" if failure else "applied"
        try:
            for call in () if failure else change.calls:
                call(real)
        except (S3Error, CommandRefused, StoreError) as error:
            status, failure = "failed", ": ".join(filter(None, (change.subject, change.setting, describe(error))))
        shapes.append(_shape(change, status))
    return AppliedShape(changes=shapes, failure=failure)


def _shape(change: Change, status: str) -> DeclaredChangeShape:
    return DeclaredChangeShape(
        subject=change.subject, setting=change.setting, before=change.before, after=change.after, status=status
    )


def _refusal(problems: Sequence[Problem]) -> S3Error:
    lines = [problem.text for problem in problems[:_PROBLEMS_SHOWN_MAX]]
    if len(problems) > len(lines):
        lines.append(f"and {len(problems) - len(lines)} more")
    code = "AccessDenied" if any(problem.denied for problem in problems) else "InvalidRequest"
    return S3Error(code, "\n  ".join(["The declaration cannot be applied, and nothing was changed.", *lines]))
