"""The context of a request, which every service receives: caller, time, request id, timings; and the submission of
commands to the control plane.

Time and randomness come from ClockAndIds and CredentialGenerator, which roles/ provides.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from time import perf_counter
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.callbacks import always_false, empty_dict
from app.core.checksums import DeclaredChecksums
from app.core.cluster import Command
from app.core.cluster.people import Person
from app.core.cluster.sessions import Session
from app.core.errors import CommandRefused, S3Error
from app.core.model import Body, Bucket, VersionRef
from app.core.policy.document import ANONYMOUS, SERVICE, Principal, account_root
from app.core.policy.evaluation import Decision, Effect
from app.core.trusted_date import TrustedDate
from app.ports.cluster import Cluster
from app.ports.version_reader import VersionReader


class ObjectRef(NamedTuple):
    """The object addressed. `version`: None for the current version. `expected_owner`: an account id, or ""."""

    bucket: str
    key: bytes
    version: VersionRef | None = None
    expected_owner: str = ""


class UploadBody(NamedTuple):
    """A request body, and the checksums declared for it. `trailers()` may be called only after the body has been
    read."""

    body: Body
    integrity: DeclaredChecksums
    trailers: Callable[[], Mapping[str, str]] = empty_dict

    def refuse_too_large(self, held: int = 0) -> None:
        """Raises EntityTooLarge, before the body is read, if its declared size is above the limit of one request, or
        would make an object that has `held` bytes exceed the largest object size."""
        size, most = self.body.length or 0, min(limits.PUT_BYTES_MAX, limits.OBJECT_BYTES_MAX - held)
        if size > most:
            raise S3Error("EntityTooLarge", fields={"ProposedSize": str(size), "MaxSizeAllowed": str(most)})


@dataclass(frozen=True, slots=True)
class ClockAndIds:
    """The sources of time and unique ids.

    `now_ms()`: milliseconds since the epoch. `new_id()`: 16 unique bytes in order of time.
    """

    now_ms: Callable[[], int]
    new_id: Callable[[], bytes]
    guarded_date: Callable[[], TrustedDate] | None = None

    def date(self) -> TrustedDate:
        """The date for everything that is stamped, locked or deleted."""
        return TrustedDate.exact(self.now_ms()) if self.guarded_date is None else self.guarded_date()

    def call(self, caller: "Caller", request_id: str = "") -> "RequestContext":
        """The context of a change that background work makes now."""
        return RequestContext(caller, request_id, 0, RequestTrace()).at(self.date())


class Caller(NamedTuple):
    """The authenticated caller. `canonical_id`: of the account, "" for an anonymous caller.

    `root`: the operator's root user, or the server itself, which may act on every bucket. `principal`: the caller in
    policies; None is the account's root user (`identity` returns it). `session`: the temporary credentials used,
    None for a long-term key.
    """

    account_id: str
    canonical_id: str
    display_name: str
    access_key_id: str
    root: bool = False
    principal: Principal | None = None
    session: Session | None = None

    @property
    def long_term_key(self) -> str:
        """The access key that signed or, for temporary credentials, with which they were asked for; "" for none."""
        return self.access_key_id if self.session is None else self.session.acts.access_key

    @property
    def identity(self) -> Principal:
        """The caller as a principal of policies."""
        return self.principal or account_root(self.account_id)


ANONYMOUS_CALLER = Caller("", "", "", "", principal=ANONYMOUS)
SYSTEM = Caller("", "", "", "", root=True, principal=SERVICE)


class RequestFacts(NamedTuple):
    """What policy conditions may refer to, besides the caller. The defaults are those of a call without an HTTP
    request.

    `headers`: names in lower case; the fields of an HTML form count as headers. `remote`: the client's address.
    `secure`: the request came over TLS. `auth_type`: REST-HEADER, REST-QUERY-STRING, POST or "". `signature_version`:
    AWS4-HMAC-SHA256, AWS or "". `signature_age_ms`: of a presigned request, otherwise None. `condition_overrides`: the
    condition keys of a simulation, in lower case, with values that replace all others.

    The keys of each action are passed with that action; see app/core/policy/action_keys.py.
    """

    headers: Mapping[str, str] = {}
    remote: str = ""
    secure: bool = False
    auth_type: str = ""
    signature_version: str = ""
    signature_age_ms: int | None = None
    condition_overrides: Mapping[str, tuple[str, ...]] = {}


NO_FACTS = RequestFacts()
_NO_VALUES: Final[Mapping[str, Any]] = {}


ALLOWED_AS_OWNER: Final = Decision(Effect.ALLOW, "owner")
"""Allowed without evaluating policies: a root user's request on a bucket without a policy."""


class RequestTrace:
    """What is recorded about a request for its log line, metrics and trace. `seconds`: by named stage.

    `charged`: the requester pays, which the response must say. `decision`: the last authorization decision, None
    without one. `action`: the one refused, such as "s3:GetObject". `resource`: of an administrative action. `chunks`:
    number of chunks read or written. `bucket`: the last one on which an action was authorized or refused.
    `snapshot`: the one that the request reads, None for the live bucket. `person`: of a sign-in.

    `parameters`, `result`: of a change, with its secrets; app/core/audit_fields.py selects what is logged.
    `posted`: the signer and the key of an HTML form, which are known only after its body has been read.
    For access logs: `copy_source`; `deleted`, the key, version id and error of each entry of a bulk deletion.
    """

    __slots__ = (
        "action",
        "bucket",
        "charged",
        "chunks",
        "copy_source",
        "decision",
        "deleted",
        "parameters",
        "person",
        "posted",
        "resource",
        "result",
        "seconds",
        "snapshot",
    )

    def __init__(self) -> None:
        self.seconds: dict[str, float] = {}
        self.charged = False
        self.decision: Decision | None = None
        self.action = ""
        self.resource = ""
        self.parameters = self.result = _NO_VALUES
        self.posted: tuple[Caller, bytes] | None = None
        self.copy_source: tuple[Bucket, ObjectRef] | None = None
        self.deleted: Iterable[tuple[bytes, str, S3Error | None]] = ()
        self.chunks = 0
        self.person: Person | None = None
        self.bucket: Bucket | None = None
        self.snapshot: VersionReader | None = None

    def add(self, name: str, seconds: float) -> None:
        self.seconds[name] = self.seconds.get(name, 0.0) + seconds

    def timed(self, name: str) -> "_Stage":
        """For `with`: adds the time until its end to the stage `name`."""
        return _Stage(self, name)


class _Stage:
    """Takes a third of the time of a generator with `contextmanager`; a request has several."""

    __slots__ = ("_begun", "_name", "_trace")

    def __init__(self, trace: RequestTrace, name: str) -> None:
        self._trace = trace
        self._name = name

    def __enter__(self) -> None:
        self._begun = perf_counter()

    def __exit__(self, *_: object) -> None:
        self._trace.add(self._name, perf_counter() - self._begun)


class RequestContext(NamedTuple):
    """One request. `now_ms`: the time of the request; a version is dated again at its commit. `minio`: the
    setting `minio_compatibility` applies to it. `has_client_left`, `waited_s`: see RawBody.
    `target`: the path and query, by which a retry is recognized."""

    caller: Caller
    request_id: str
    now_ms: int
    stages: RequestTrace
    facts: RequestFacts = NO_FACTS
    minio: bool = False
    guarded_date: TrustedDate | None = None
    has_client_left: Callable[[], bool] = always_false
    waited_s: float = 0.0
    target: str = ""

    @property
    def date(self) -> TrustedDate:
        """The date by which locks are set and checked. Without `at`, it is in doubt."""
        return self.guarded_date or TrustedDate(self.now_ms, is_trusted=False)

    def at(self, date: TrustedDate) -> "RequestContext":
        """The call with the date that it needs to change data."""
        return self._replace(now_ms=date.now_ms, guarded_date=date)


# Commands that change the control state.


@dataclass(frozen=True, slots=True)
class CredentialGenerator:
    """Generates access keys and secrets. `random(n)`: n unpredictable bytes."""

    access_key: Callable[[], str]
    secret_key: Callable[[], str]
    random: Callable[[int], bytes]


class CommandSubmitter:
    """Submits commands to the cluster, with the clock, ids and randomness that they need."""

    def __init__(self, cluster: Cluster, sources: ClockAndIds, identities: CredentialGenerator) -> None:
        self.cluster = cluster
        self.now_ms = sources.now_ms
        self.date = sources.date
        self.identities = identities
        self._new_id = sources.new_id

    def with_cluster(self, cluster: Cluster) -> "CommandSubmitter":
        """Submits to another cluster."""
        return CommandSubmitter(cluster, ClockAndIds(self.now_ms, self._new_id, self.date), self.identities)

    def submit(self, make: Callable[[str], Command]) -> None:
        """Submit the command that `make` builds with a new id. Durable on return, and effective in every worker
        within a second. Raises CommandRefused, Unavailable, Full."""
        outcome = self.cluster.submit(make(self._new_id().hex()))
        if outcome.error:
            raise CommandRefused(outcome.error, outcome.message)

    def unique_id(self, prefix: str) -> str:
        """A prefix of IAM, such as AIDA, and 17 random letters and digits (85 bits)."""
        return prefix + "".join("ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[byte % 32] for byte in self.identities.random(17))


@dataclass(frozen=True, slots=True)
class ValueRule:
    """A pattern for values that users choose, and its description for the error."""

    pattern: re.Pattern[str]
    text: str

    def check(self, name: str, value: str) -> str:
        """Returns the value. Raises CommandRefused InvalidInput unless it matches."""
        if not self.pattern.fullmatch(value):
            raise CommandRefused("InvalidInput", f"{name} must be {self.text}")
        return value


def value_rules(**texts: tuple[str, str]) -> Mapping[str, ValueRule]:
    """Rules by field name, from (pattern, description)."""
    return {name: ValueRule(re.compile(pattern), text) for name, (pattern, text) in texts.items()}
