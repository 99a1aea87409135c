"""The decision of all policies that apply to a request, in AWS's order; and whether a bucket policy is public.

An explicit deny in any policy is final. A caller's policy that cannot be parsed denies everything.

https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Final, NamedTuple

from app.core.errors import S3Error
from app.core.policy import conditions
from app.core.policy.conditions import FOR_ALL_VALUES, ArnPattern, PolicyCondition, parse_pattern, tokenize
from app.core.policy.document import (
    ANONYMOUS_USER_ID,
    IDENTITY_POLICY,
    SERVICE_ACCOUNT_POLICY,
    AttachedPolicy,
    Policy,
    PolicyRequest,
    Principal,
    PrincipalMatch,
    Statement,
    parse_policy,
)


class Effect(Enum):
    """The result of an evaluation. IMPLICIT_DENY: a policy that must allow the request does not."""

    ALLOW = "allow"
    EXPLICIT_DENY = "explicit deny"
    IMPLICIT_DENY = "implicit deny"


_WORDS: Final = {
    "boundary": "permissions boundary",
    "session": "session policy",
    SERVICE_ACCOUNT_POLICY: "service account policy",
    "resource": "resource-based policy",
    "acl": "access control list",
}
_WITHOUT_POLICY: Final = {
    "owner": "root credentials of the bucket owner or the operator, and no policy can deny it",
    "root": "root credentials of the account or the operator, and no policy denies it",
    "service": "the system's own background work",
}


class Decision(NamedTuple):
    """The result of a policy evaluation.

    `kind`, `name`: the policy that decided (a kind of AttachedPolicy, or resource, acl, owner, root, service; ""
    for none). `sid`, `statement`: its statement, counted from 0 (-1: none). `missing`: the kind of policy that should
    allow the request and does not.
    """

    effect: Effect
    kind: str = ""
    name: str = ""
    sid: str = ""
    statement: int = -1
    missing: str = ""

    @property
    def allowed(self) -> bool:
        return self.effect is Effect.ALLOW

    @property
    def reason(self) -> str:
        """For the log: `explicit deny by inline policy 'x', statement 'NoDelete'`."""
        if self.effect is Effect.IMPLICIT_DENY:
            return f"implicit deny: no {_policy_words(self.missing)} allows it"
        if self.kind in _WITHOUT_POLICY:
            return f"allow: {_WITHOUT_POLICY[self.kind]}"
        text = f"{self.effect.value} by {_policy_words(self.kind)}"
        if self.name:
            text += f" {self.name!r}"
        if self.statement >= 0:
            text += f", statement {self.sid!r}" if self.sid else f", statement {self.statement}"
        return text

    @property
    def statement_name(self) -> str:
        """The Sid of the statement that decided, otherwise its number; "" for none."""
        return "" if self.statement < 0 else self.sid or str(self.statement)

    def message(self, principal: str, action: str, resource: str) -> str:
        """The message for callers that may know the reason, as AWS words it.

        https://docs.aws.amazon.com/IAM/latest/UserGuide/troubleshoot_access-denied.html
        """
        text = f'User: {principal} is not authorized to perform: {action} on resource: "{resource}" '
        if self.effect is Effect.EXPLICIT_DENY:
            return f"{text}with an explicit deny in {_article(_policy_words(self.kind))}"
        return f"{text}because no {_policy_words(self.missing)} allows the {action} action"


class _PolicyVerdict(NamedTuple):
    """The result of one policy: the statement that denies, else the one that allows and how closely it matches the
    caller."""

    deny: Statement | None
    allow: Statement | None
    named: PrincipalMatch


_NO_VERDICT: Final = _PolicyVerdict(None, None, PrincipalMatch.NOT)
_SERVICE: Final = Decision(Effect.ALLOW, "service")
_ROOT: Final = Decision(Effect.ALLOW, "root")
_ACL: Final = Decision(Effect.ALLOW, "acl")
_UNREADABLE: Final = "it cannot be read"


def decide(request: PolicyRequest, resource: Policy | None = None, acl_allows: bool = False) -> Decision:
    """Whether a request is allowed. `resource`: the bucket policy. `acl_allows`: an ACL grants it to the caller's
    account or to everybody; for callers of the resource's own account only the latter counts.

    Never raises for an invalid policy of the caller, which denies instead.
    """
    principal = request.principal
    if principal.kind == "service" and not principal.name:
        return _SERVICE
    action = request.action.lower()
    of_resource = _NO_VERDICT if resource is None else _evaluate_policy(resource, request, action)
    if of_resource.deny is not None:
        return _decision(Effect.EXPLICIT_DENY, "resource", resource.policy_id if resource else "", of_resource.deny)
    boundary = (principal.boundary,) if principal.boundary else ()
    denial, allowed_by = _evaluate_own_policies(request, action, (*principal.identity, *boundary, *principal.session))
    if denial is not None:
        return denial
    if principal.session and (limit := _binding_limit(principal, allowed_by)):
        return _missing_allow(limit)
    of_identity = _identity_allow(request, allowed_by)
    missing = _missing(principal, allowed_by)
    if acl_allows:
        granted: Decision | None = _ACL
    elif resource is not None and of_resource.allow is not None:
        granted = _decision(Effect.ALLOW, "resource", resource.policy_id, of_resource.allow)
    else:
        granted = None
    if not principal.account_id or principal.kind in ("anonymous", "service"):
        return granted or _missing_allow("resource")
    if principal.account_id == request.resource_account:
        return _within_account(of_identity, granted, of_resource.named, missing)
    if granted is None:
        return _missing_allow("resource")
    return _narrowed(granted if of_identity else None, missing)


def is_trusted(request: PolicyRequest, trust: Policy) -> bool:
    """Whether a role's trust policy allows the request and does not deny it. Every caller that assumes the role needs
    this; for callers without an account here it is also sufficient."""
    said = _evaluate_policy(trust, request, request.action.lower())
    return said.deny is None and said.allow is not None


def _within_account(own: Decision | None, granted: Decision | None, named: PrincipalMatch, missing: str) -> Decision:
    """The decision when caller and resource have the same account: identity policies or the bucket policy must allow.

    A bucket policy that names the caller itself, or everybody, is sufficient. One that names its role is still
    restricted by boundary and session policies. One that names the account gives its users nothing.
    """
    if granted is not None and (granted.kind == "acl" or named is PrincipalMatch.SELF):
        return granted
    if own is None and granted is not None and named is PrincipalMatch.ROLE:
        return _narrowed(granted, missing)
    return _narrowed(own, missing)


def _missing(principal: Principal, allowed_by: Mapping[AttachedPolicy, Statement]) -> str:
    """The kind of policy that must also allow and does not: "boundary", "session" or "". One of the session policies
    is sufficient."""
    if principal.boundary is not None and principal.boundary not in allowed_by:
        return "boundary"
    return "session" if principal.session and _lacks_session_allow(principal, allowed_by) else ""


def _binding_limit(principal: Principal, allowed_by: Mapping[AttachedPolicy, Statement]) -> str:
    """The kind of policy that does not allow the request and that no bucket policy overrides, "" for none. A bucket
    policy can name a user, but not that user's session."""
    if any(policy.kind == SERVICE_ACCOUNT_POLICY and policy not in allowed_by for policy in principal.session):
        return SERVICE_ACCOUNT_POLICY
    return "session" if principal.kind == "user" and _lacks_session_allow(principal, allowed_by) else ""


def _lacks_session_allow(principal: Principal, allowed_by: Mapping[AttachedPolicy, Statement]) -> bool:
    session = [policy for policy in principal.session if policy.kind != SERVICE_ACCOUNT_POLICY]
    return bool(session) and not any(policy in allowed_by for policy in session)


def _narrowed(found: Decision | None, missing: str) -> Decision:
    """The decision restricted by boundary and session policies."""
    if found is None:
        return _missing_allow("identity")
    return _missing_allow(missing) if missing else found


def _identity_allow(request: PolicyRequest, allowed_by: dict[AttachedPolicy, Statement]) -> Decision | None:
    if request.principal.kind == "root":
        return _ROOT
    for policy in request.principal.identity:
        statement = allowed_by.get(policy)
        if statement is not None:
            return _decision(Effect.ALLOW, policy.kind, policy.name, statement)
    return None


def _evaluate_own_policies(
    request: PolicyRequest, action: str, policies: Iterable[AttachedPolicy]
) -> tuple[Decision | None, dict[AttachedPolicy, Statement]]:
    """The first deny of the caller's own policies, or the policies that allow with their statements."""
    allowed_by: dict[AttachedPolicy, Statement] = {}
    for attached in policies:
        try:
            policy = parse_policy(attached.text, IDENTITY_POLICY)
        except S3Error:
            return Decision(Effect.EXPLICIT_DENY, attached.kind, attached.name, _UNREADABLE), allowed_by
        said = _evaluate_policy(policy, request, action)
        if said.deny is not None:
            return _decision(Effect.EXPLICIT_DENY, attached.kind, attached.name, said.deny), allowed_by
        if said.allow is not None:
            allowed_by[attached] = said.allow
    return None, allowed_by


def _evaluate_policy(policy: Policy, request: PolicyRequest, action: str) -> _PolicyVerdict:
    allow, nearest = None, PrincipalMatch.NOT
    for statement in policy.statements:
        if statement.allows and nearest is PrincipalMatch.SELF:
            continue
        named = statement.match_request(request, action)
        if named is PrincipalMatch.NOT:
            continue
        if not statement.allows:
            return _PolicyVerdict(statement, None, named)
        if named > nearest:
            allow, nearest = statement, named
    return _PolicyVerdict(None, allow, nearest)


def _decision(effect: Effect, kind: str, name: str, statement: Statement) -> Decision:
    return Decision(effect, kind, name, statement.sid, statement.index)


def _missing_allow(kind: str) -> Decision:
    return Decision(Effect.IMPLICIT_DENY, missing=kind)


def _policy_words(kind: str) -> str:
    return _WORDS.get(kind, "identity-based policy")


def _article(words: str) -> str:
    return f"an {words}" if words[0] in "aeiou" else f"a {words}"


# Whether a bucket policy is public: whether it allows something to everybody from everywhere.

_FIXING_KEYS: Final = frozenset(
    {
        "aws:principalaccount",
        "aws:principalarn",
        "aws:principalorgid",
        "aws:principalorgpaths",
        "aws:sourceaccount",
        "aws:sourcearn",
        "aws:sourceorgid",
        "aws:sourceowner",
        "aws:sourcevpc",
        "aws:sourcevpce",
        "aws:userid",
        "aws:username",
        "s3:dataaccesspointaccount",
        "s3:dataaccesspointarn",
    }
)
"""Condition keys that restrict a policy to known callers. AWS includes the header with a KMS key id, since its use
needs a permission on that key. Here the header is free text, so it does not count."""
_USER_ID: Final = "aws:userid"
_ACCESS_POINT_ARN: Final = "s3:dataaccesspointarn"
_EQUALS: Final = frozenset({"StringEquals", "StringEqualsIgnoreCase"})
_LIKE: Final = frozenset({"StringLike"})
_ARNS: Final = frozenset({"ArnEquals", "ArnLike"})
_BROADEST_PREFIX: Final = {4: 8, 6: 32}
"""IP version -> the shortest prefix that counts as a restriction, as on AWS (RFC 4632)."""


def is_public_policy(policy: Policy) -> bool:
    """Whether any statement is public."""
    return any(_is_public_statement(statement) for statement in policy.statements)


def _is_public_statement(statement: Statement) -> bool:
    if not statement.allows or statement.audience is None:
        return False
    if not statement.audience.everybody and not statement.negation.principal:
        return False
    return not any(_has_fixed_values(condition) for condition in statement.conditions)


def _has_fixed_values(condition: PolicyCondition) -> bool:
    """Whether the condition restricts a policy to known callers. Conditions that are true for an absent key do not,
    nor do values with variables."""
    operator = condition.operator
    if operator.if_exists or operator.qualifier == FOR_ALL_VALUES or condition.variable_keys:
        return False
    if condition.key == "aws:sourceip":
        return operator.name == "IpAddress" and all(_is_narrow(value) for value in condition.values)
    if condition.key not in _FIXING_KEYS or (condition.key == _USER_ID and _allows_anonymous_id(condition)):
        return False
    if operator.name in _EQUALS:
        return True
    if operator.name in _LIKE:
        return all(_names_account(condition.key, value) or parse_pattern(value).fixed for value in condition.values)
    if operator.name in _ARNS:
        return all(
            _names_account(condition.key, value) or ArnPattern(tuple(tokenize(value))).fixed
            for value in condition.values
        )
    return False


def _allows_anonymous_id(condition: PolicyCondition) -> bool:
    """Whether the values include the user id that all unsigned requests have."""
    return any(value.lower() == ANONYMOUS_USER_ID for value in condition.values)


def _names_account(key: str, value: str) -> bool:
    """Whether an access point's ARN contains a fixed account; the access point itself may be a wildcard."""
    parts = value.split(":")
    return key == _ACCESS_POINT_ARN and len(parts) >= 5 and parse_pattern(parts[4]).fixed and bool(parts[4])


def _is_narrow(value: str) -> bool:
    block = conditions.parse_network(value)
    return block.prefixlen >= _BROADEST_PREFIX[block.version]
