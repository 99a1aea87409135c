"""Policy simulation: how a hypothetical request would be decided; and the traces of recent requests.

The decision comes from the code that decides real requests: Authorizer for buckets and objects, `evaluate` for
everything else. https://docs.aws.amazon.com/IAM/latest/APIReference/API_SimulatePrincipalPolicy.html
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, Protocol

from app.core.cluster import Account
from app.core.cluster.state import entity_arn, principal_of_role
from app.core.errors import CommandRefused, Missing, S3Error
from app.core.limits import SIMULATED_CONTEXT_MAX, SIMULATED_POLICIES_MAX
from app.core.model import Bucket, BucketId, Version
from app.core.policy.conditions import canonical_key
from app.core.policy.document import (
    BUCKET_POLICY,
    IDENTITY_POLICY,
    S3_ACTIONS,
    AttachedPolicy,
    check_bucket_policy,
    parse_policy,
)
from app.core.policy.evaluation import Decision, Effect
from app.core.s3.acl import POLICY_CONFIG
from app.ports.cluster import Cluster
from app.runtime.telemetry.traces import TraceFilter, TracePage
from app.services.auth.authentication import AccountDirectory, caller_of
from app.services.auth.authorization import AuthorizationRequest, Authorizer, canonical_action
from app.services.auth.authorization import evaluate as permitted
from app.services.auth.principals import PrincipalTranslator
from app.services.context import ANONYMOUS_CALLER, Caller, ClockAndIds, RequestContext, RequestFacts, RequestTrace

_BUCKETS: Final = "arn:aws:s3:::"
_BUCKETLESS_ACTIONS: Final = frozenset({"s3:createbucket", "s3:listallmybuckets"})
_EFFECT_NAMES: Final = {
    Effect.ALLOW: "allowed",
    Effect.EXPLICIT_DENY: "explicitDeny",
    Effect.IMPLICIT_DENY: "implicitDeny",
}
_NO_DECISION: Final = Decision(Effect.IMPLICIT_DENY, missing="identity")
ANONYMOUS_PRINCIPAL: Final = "anonymous"


class ObjectLookup(Protocol):
    """Finds buckets and objects: a MetadataStore."""

    def bucket_get(self, name: str, /) -> Bucket:
        """Raises Missing when there is none."""

    def current(self, bucket_id: BucketId, key: bytes, /) -> Version:
        """Raises Missing when there is none."""


@dataclass(frozen=True, slots=True)
class SimulationRequest:
    """A request for the policy simulator.

    `principal`: ARN of a user, a role or an account's root user, or "anonymous". `context`: condition keys and
    values that replace those of a request. `resource_policy`: used instead of the bucket's policy, None for the
    bucket's own. `session_policies`: further limit the principal's permissions.
    """

    principal: str
    action: str
    resource: str
    context: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    resource_policy: str | None = None
    session_policies: tuple[str, ...] = ()


class SimulationResult(NamedTuple):
    """The decision of the policy simulator, and its reasons.

    `decision`: allowed, explicitDeny or implicitDeny. `kind`, `policy` and `statement` (its Sid, otherwise its
    number): what decided, "" for nothing. `missing`: the kind of policy that would have had to allow it.
    `considered`: (kind, name) of the policies evaluated. `resource_policy`: "its own", "given", "none", "not known
    here" or "not told".
    """

    decision: str
    kind: str
    policy: str
    statement: str
    missing: str
    message: str
    considered: tuple[tuple[str, str], ...]
    resource_policy: str


class _OneBucket(NamedTuple):
    """A BucketLookup with one hypothetical bucket."""

    bucket: Bucket

    def bucket_get(self, _: str, /) -> Bucket:
        return self.bucket

    def bucket_get_cached(self, _: str, /) -> Bucket:
        return self.bucket


class PolicySimulator:
    """One per process. `store`: None in a process without the metadata database, where buckets are known only by
    name."""

    def __init__(self, cluster: Cluster, sources: ClockAndIds, store: ObjectLookup | None) -> None:
        self._cluster = cluster
        self._sources = sources
        self._store = store

    def simulate(self, request: SimulationRequest, within: str = "") -> SimulationResult:
        """Decide a hypothetical request. `within`: id of the only account whose principals may be simulated, "" for
        any. For a bucket of another account only the decision is returned, without its reasons.

        Raises CommandRefused (NoSuchEntity, ValidationError), S3Error MalformedPolicy, NoSuchBucket.
        """
        action = canonical_action(request.action)
        if action.lower().startswith("s3:") and action.lower() not in S3_ACTIONS:
            raise CommandRefused("ValidationError", f"There is no action {action}.")
        caller = self._caller(request, within)
        context_keys = _context_keys(request.context)
        call = RequestContext(
            caller, "", self._sources.now_ms(), RequestTrace(), RequestFacts(condition_overrides=context_keys)
        )
        if not action.lower().startswith("s3:"):
            iam_request = AuthorizationRequest(request.action, request.resource, caller.account_id, context_keys)
            return _simulation_result(request, call, permitted(call, iam_request), "none")
        bucket, key = self._bucket(request, caller, within)
        decision = self.decide(call, action, bucket, key)
        if within and AccountDirectory(self._cluster).account_id(bucket.owner) != within:
            return SimulationResult(_EFFECT_NAMES[decision.effect], "", "", "", "", "Access Denied", (), "not told")
        return _simulation_result(request, call, decision, self._policy_source(request, bucket))

    def account_scope(self, caller: Caller, account: str) -> str:
        """The `within` of `simulate` for this caller: any account for the operator's, otherwise the account named
        `account`."""
        state = self._cluster.state()
        own = state.accounts.get(state.by_account_id.get(caller.account_id, ""))
        return "" if own is not None and own.root else state.accounts[account].account_id

    def decide(self, call: RequestContext, action: str, bucket: Bucket, key: bytes) -> Decision:
        """What Authorizer decides, as it records it in the trace. `bucket`: with the policies to be simulated."""
        guard = Authorizer(_OneBucket(bucket), AccountDirectory(self._cluster))
        try:
            if action.lower() in _BUCKETLESS_ACTIONS:
                if not call.caller.canonical_id:
                    return _NO_DECISION
                guard.require_permission(call, bucket, action)
            else:
                guard.authorize(call, bucket.name, action, key).check_object(self._object(bucket, key))
        except S3Error as error:
            if error.code != "AccessDenied":
                raise
        return call.stages.decision or _NO_DECISION

    def _object(self, bucket: Bucket, key: bytes) -> Version:
        """The existing object, or a hypothetical one of the bucket owner without tags."""
        if self._store is not None and bucket.bucket_id:
            try:
                return self._store.current(bucket.bucket_id, key)
            except Missing:
                pass
        return Version(bucket.bucket_id, key, bytes(16), 1, bytes(16), 0, "", 0, bucket.owner)

    def _bucket(self, request: SimulationRequest, caller: Caller, within: str) -> tuple[Bucket, bytes]:
        """The bucket and key of the ARN. The bucket has the policy to be simulated."""
        name, _, key = request.resource.removeprefix(_BUCKETS).partition("/")
        is_bucketless = request.action.lower() in _BUCKETLESS_ACTIONS
        if not is_bucketless and (not request.resource.startswith(_BUCKETS) or not name or "*" in name):
            raise CommandRefused("ValidationError", "resource must be the ARN of one bucket, or of an object in it.")
        owner = caller.canonical_id or self._canonical_id(within)
        bucket = Bucket(b"", name, owner, 0)
        if self._store is not None and not is_bucketless:
            try:
                bucket = self._store.bucket_get(name)
            except Missing:
                raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None
        if request.resource_policy is not None:
            check_bucket_policy(parse_policy(request.resource_policy, BUCKET_POLICY), name)
            document = PrincipalTranslator(self._cluster).names_to_ids(request.resource_policy).encode()
            bucket = replace(bucket, configs={**bucket.configs, POLICY_CONFIG: document})
        return bucket, key.encode()

    def _policy_source(self, request: SimulationRequest, bucket: Bucket) -> str:
        if request.resource_policy is not None:
            return "given"
        if self._store is None:
            return "not known here"
        return "its own" if POLICY_CONFIG in bucket.configs else "none"

    def _canonical_id(self, account_id: str) -> str:
        state = self._cluster.state()
        account = state.accounts.get(state.by_account_id.get(account_id, ""))
        return "" if account is None else account.canonical_id

    def _caller(self, request: SimulationRequest, within: str) -> Caller:
        caller = (
            ANONYMOUS_CALLER
            if request.principal == ANONYMOUS_PRINCIPAL
            else self._find_principal(request.principal, within)
        )
        texts = request.session_policies
        if not texts:
            return caller
        if caller is ANONYMOUS_CALLER or len(texts) > SIMULATED_POLICIES_MAX:
            raise CommandRefused("ValidationError", "Unknown session policies, or too many.")
        for text in texts:
            parse_policy(text, IDENTITY_POLICY)
        session = tuple(AttachedPolicy("session", str(number), text) for number, text in enumerate(texts))
        return caller._replace(principal=replace(caller.identity, session=caller.identity.session + session))

    def _find_principal(self, principal: str, within: str) -> Caller:
        state = self._cluster.state()
        parts = principal.split(":", 5)
        account_id = parts[4] if len(parts) == 6 else ""
        account = state.accounts.get(state.by_account_id.get(account_id, ""))
        found = None if account is None or (within and account_id != within) else caller_of_arn(account, principal)
        if found is None:
            raise CommandRefused("NoSuchEntity", f"The principal {principal[:256]} cannot be found.")
        return found


def caller_of_arn(account: Account, principal: str) -> Caller | None:
    """The caller with this ARN, as if signing with an access key of its own; None when there is none."""
    if principal == f"arn:aws:iam::{account.account_id}:root":
        return caller_of(account, None, "")
    for user in account.users.values():
        if entity_arn(account.account_id, user) == principal:
            return caller_of(account, user, "")
    for role in account.roles.values():
        if (role_arn := entity_arn(account.account_id, role)) == principal:
            acts = replace(principal_of_role(account, role), role_arn=role_arn)
            return caller_of(account, None, "")._replace(root=False, principal=acts)
    return None


def _context_keys(context: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    if len(context) > SIMULATED_CONTEXT_MAX or any(len(values) > SIMULATED_CONTEXT_MAX for values in context.values()):
        raise CommandRefused(
            "ValidationError",
            f"At most {SIMULATED_CONTEXT_MAX} context keys are allowed, each with at most {SIMULATED_CONTEXT_MAX} "
            "values.",
        )
    return {canonical_key(name): values for name, values in context.items()}


def _simulation_result(
    request: SimulationRequest, call: RequestContext, decision: Decision, policy_source: str
) -> SimulationResult:
    principal = call.caller.identity
    policies = (*principal.identity, *((principal.boundary,) if principal.boundary else ()), *principal.session)
    considered = [(policy.kind, policy.name) for policy in policies]
    if policy_source in ("its own", "given"):
        considered.append(("resource", policy_source))
    message = decision.reason
    if not decision.allowed:
        message = decision.message(principal.arn or ANONYMOUS_PRINCIPAL, request.action, request.resource)
    return SimulationResult(
        _EFFECT_NAMES[decision.effect],
        decision.kind,
        decision.name,
        decision.statement_name,
        decision.missing,
        message,
        tuple(considered),
        policy_source,
    )


# Traces of recent requests. The operator's account sees all of them, other accounts their own.


FindTrace = Callable[[str], Mapping[str, Any] | None]
"""(request id) -> the request's trace, if this node has it."""
ListTraces = Callable[[TraceFilter, int, bool], TracePage]
"""(filter, number, slowest) -> see traces.list_traces."""


class RequestTraces:
    """Finds traces of requests served by this node. One per process."""

    def __init__(self, cluster: Cluster, find: FindTrace, list_traces: ListTraces) -> None:
        self._cluster = cluster
        self._find = find
        self._list = list_traces

    def list(self, caller: Caller, account: str, wanted: TraceFilter, count: int, *, slowest: bool) -> TracePage:
        """The newest or slowest requests that match. `account`: name of an account that the caller may see, "" for all
        that it may see."""
        state = self._cluster.state()
        own = state.accounts[state.by_account_id[caller.account_id]]
        shown = state.accounts[account] if account else own
        everything = own.root and not account
        return self._list(wanted._replace(account_id="" if everything else shown.account_id), count, slowest)

    def get(self, caller: Caller, request_id: str) -> Mapping[str, Any]:
        """The trace of a request.

        Raises CommandRefused NoSuchEntity, also for a request of another account, so that its existence is not
        revealed.
        """
        trace = self._find(request_id)
        if trace is None or not self._may_see(caller, trace):
            text = "There is no trace of this request. Traces are kept only for a limited time."
            raise CommandRefused("NoSuchEntity", text)
        return trace

    def _may_see(self, caller: Caller, trace: Mapping[str, Any]) -> bool:
        state = self._cluster.state()
        account = state.accounts.get(state.by_account_id.get(caller.account_id, ""))
        if account is None:
            return False
        return account.root or trace.get("account_id") == account.account_id
