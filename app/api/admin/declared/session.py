"""Runs the calls of one request with the caller's permissions, through the existing endpoints and S3 operations.

A declaration is first applied to a rehearsal: a private copy of the control state and of the buckets. That finds
everything that the server would refuse, and yields the calls that change something. Only those are then repeated on the
real state.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from pydantic import ValidationError

from app.api.admin.app import note_parameters, note_result, require_permissions
from app.api.admin.declared.values import InvalidDeclaration, table_of
from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint
from app.core.cluster import Account, ClusterState
from app.core.errors import CommandRefused, S3Error
from app.core.s3.operations import parse_query
from app.core.s3.xml import Grammar
from app.services.context import RequestContext, RequestTrace

_KEPT_HEADERS: Final = ("user-agent", "referer")  # the S3 handlers would act on others

S3Answer = tuple[bytes, Mapping[str, str]]
CallS3 = Callable[[RequestContext, str, str, bytes, str], S3Answer]
"""(call with the headers in its facts, operation, bucket, body, query) -> body and headers of the response."""
RecordCall = Callable[[RequestContext, str, str, int, str], object]
"""(call, action, resource, status, error code): writes a line of the audit log."""


class ApplyTarget(NamedTuple):
    """The real server, or a rehearsal. `endpoints`: by operation. `owner_of(bucket)`: its canonical id, None if the
    bucket does not exist. `bucket_names(owner)`: all that an account has."""

    endpoints: Mapping[str, Endpoint]
    s3: CallS3
    state: Callable[[], ClusterState]
    owner_of: Callable[[str], str | None]
    bucket_names: Callable[[str], Iterator[str]]


@dataclass(slots=True)
class Change:
    """One difference. `setting`: "" for the creation of `subject`. `calls`: remove the difference; they may hold
    secrets, which `before` and `after` never do."""

    subject: str
    setting: str = ""
    before: Any = None
    after: Any = None
    calls: list[Callable[["ApplySession"], object]] = field(default_factory=list, repr=False)


class Problem(NamedTuple):
    """Why a part of a declaration cannot be applied. `denied`: the caller lacks a permission."""

    text: str
    denied: bool


def describe(error: Exception) -> str:
    """The cause of a refusal, for a person who wrote a table and has not seen any XML."""
    if not isinstance(error, S3Error | CommandRefused):
        return str(error)
    reason, named = getattr(error, "reason", ""), getattr(error, "fields", {}).get("ArgumentName", "")
    if error.code == "MalformedXML" and reason:
        return reason
    return f"{error.code}: {error.message}" + (f" ({named})" if named else "")


class ApplySession:
    """The calls of one caller on one target. `record` gets every call that changes something."""

    def __init__(self, target: ApplyTarget, call: RequestContext, record: RecordCall = lambda *_: None) -> None:
        self.target = target
        self.call = call
        self.changes: list[Change] = []
        self.problems: list[Problem] = []
        self._record = record
        self._calls: list[Callable[[ApplySession], object]] = []

    @property
    def account(self) -> Account:
        """The caller's account, as the target has it now."""
        state = self.target.state()
        return state.accounts[state.by_account_id[self.call.caller.account_id]]

    # --- planning

    @contextmanager
    def checking(self, subject: str, setting: str = "") -> Iterator[None]:
        """Records a refusal as a problem and continues after the block, so that one run reports all problems."""
        self._calls = []
        try:
            yield
        except (InvalidDeclaration, S3Error, CommandRefused) as error:
            text = ": ".join(filter(None, (subject, setting, describe(error))))
            self.problems.append(Problem(text, getattr(error, "code", "") == "AccessDenied"))

    def commit(self, change: Change) -> None:
        """Add a change to the plan, with the modifying calls since `checking` began or since the last change."""
        change.calls, self._calls = self._calls, []
        self.changes.append(change)

    # --- calls

    def admin(self, operation: str, body: Mapping[str, Any] | None = None, **parameters: str) -> Any:
        """Call an endpoint of the admin API, and return its JSON. Raises as the endpoint, and InvalidDeclaration."""
        endpoint = self.target.endpoints[operation]
        shape = _shape(endpoint, body)
        resource = endpoint.arn(self._account_id(endpoint), parameters, shape)
        with self._recorded(endpoint.action, resource, is_change=endpoint.method != "GET") as trace:
            request = AdminRequest(self.call, self.account.name, parameters, {}, shape)
            note_parameters(trace, endpoint, request)
            call = self.require(operation, shape, **parameters)
            response = endpoint.handler(request._replace(call=call))
            note_result(trace, endpoint, response)
        if endpoint.method != "GET":
            self._calls.append(lambda session: session.admin(operation, body, **parameters))
        return None if response is None or isinstance(response, tuple) else response.model_dump(mode="json")

    def require(self, operation: str, shape: Any = None, **parameters: str) -> RequestContext:
        """Authorize a call of an endpoint. Raises AccessDenied."""
        endpoint, call = self.target.endpoints[operation], self.call._replace(stages=RequestTrace())
        if endpoint.scope == SYSTEM_SCOPE and not self.account.root:
            raise S3Error("AccessDenied", f"admin:{endpoint.action} requires the operator's account.")
        require_permissions(call, endpoint, self._account_id(endpoint), parameters, shape)
        return call

    def read_s3(self, operation: str, bucket: str) -> S3Answer:
        """The body is empty if the bucket does not have the configuration. Raises S3Error."""
        try:
            return self._s3(operation, bucket, b"", {})
        except S3Error as error:
            if error.status == 404 and error.code != "NoSuchBucket":
                return b"", {}
            raise

    def read_table(self, operation: str, bucket: str, grammar: Grammar) -> dict[str, Any]:
        """A configuration as a table, empty if the bucket does not have it. Raises S3Error."""
        document, _ = self.read_s3(operation, bucket)
        return table_of(grammar, document) if document else {}

    def write_s3(
        self, operation: str, bucket: str, body: bytes = b"", headers: Mapping[str, str] | None = None, query: str = ""
    ) -> None:
        """Run an S3 operation that changes a bucket. Raises S3Error."""
        with self._recorded(operation, f"arn:aws:s3:::{bucket}", is_change=True) as trace:
            trace.parameters = {**(headers or {}), "document": body, **parse_query(query)}
            self._s3(operation, bucket, body, headers or {}, query)
        self._calls.append(lambda session: session.write_s3(operation, bucket, body, headers, query))

    def _s3(self, operation: str, bucket: str, body: bytes, headers: Mapping[str, str], query: str = "") -> S3Answer:
        facts = self.call.facts
        kept = {name: facts.headers[name] for name in _KEPT_HEADERS if name in facts.headers}
        facts = facts._replace(headers={**kept, **headers})
        return self.target.s3(self.call._replace(stages=RequestTrace(), facts=facts), operation, bucket, body, query)

    def _account_id(self, endpoint: Endpoint) -> str:
        return "" if endpoint.scope == SYSTEM_SCOPE else self.call.caller.account_id

    @contextmanager
    def _recorded(self, action: str, resource: str, *, is_change: bool) -> Iterator[RequestTrace]:
        call = self.call._replace(stages=RequestTrace())
        try:
            yield call.stages
        except Exception as error:
            if is_change:
                status, code = getattr(error, "status", 500), getattr(error, "code", type(error).__name__)
                self._record(call, action, resource, status, code)
            raise
        if is_change:
            self._record(call, action, resource, 200, "")


def _shape(endpoint: Endpoint, body: Mapping[str, Any] | None) -> Any:
    try:
        return None if endpoint.body is None else endpoint.body.model_validate(body or {})
    except ValidationError as error:
        first = error.errors(include_url=False, include_context=False, include_input=False)[0]
        raise InvalidDeclaration(f"{'.'.join(map(str, first['loc']))}: {first['msg']}") from None
