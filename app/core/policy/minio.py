"""Translates MinIO's policies into policies with the same effect under AWS's rules of evaluation.

MinIO reads the same documents differently: one action covers an object and its versions, `bucket/*` covers the bucket
itself, a bucket policy applies to anonymous requests only, and a service account has its parent's user name. Where no
exact translation exists, the result allows less and the loss is reported. See docs/reference/migrating.md.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from app.core.policy.claims import LDAP_KEYS
from app.core.policy.conditions import (
    FOR_ALL_VALUES,
    FOR_ANY_VALUE,
    NoContext,
    Operator,
    PolicyCondition,
    canonical_key,
    parse_operator,
    parse_pattern,
)
from app.core.policy.document import LATEST, OBJECT_ACTIONS, malformed_policy

USER_NAME_TAG: Final = "minio-user"
"""The tag of a user whose `${aws:username}` at MinIO is not its name here."""

OWNER_ID: Final = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4"
"""The owner that every MinIO server names in its listings."""

Json = dict[str, Any]


class Translation(NamedTuple):
    """The statements translated from a MinIO policy.

    `losses`: one line for each permission that the source grants and the statements do not.
    """

    statements: list[Json]
    losses: list[str]


def policy_text(statements: Sequence[Json]) -> str:
    """The text of a policy with these statements."""
    return json.dumps({"Version": LATEST, "Statement": statements}, ensure_ascii=False, separators=(",", ":"))


def translate_identity_policy(document: object, *, admin_losses: bool = True) -> Translation:
    """The policy of a user, a group or a service account. `admin_losses`: whether administrative actions without an
    equivalent count as losses. Raises MalformedPolicy."""
    result = Translation([], [])
    sources = _read_statements(document)
    for source in sources:
        result.statements.extend(_s3_statements(source, result.losses, anonymous=False))
        result.statements.extend(_admin_statements(source, result.losses, admin_losses=admin_losses))
    return result


def translate_bucket_policy(document: object) -> Translation:
    """A bucket policy. There are no statements if none applies to anonymous requests. Raises MalformedPolicy."""
    result = Translation([], [])
    for source in _read_statements(document):
        if any(name and not name.strip("*") for name in source.principals):
            translated = _s3_statements(source, result.losses, anonymous=True)
            result.statements.extend({"Principal": "*", **statement} for statement in translated)
    return result


# Statements as MinIO reads them.

_S3_ARN: Final = "arn:aws:s3:::"
_ELEMENTS: Final = {"Sid", "Effect", "Principal", "Action", "NotAction", "Resource", "NotResource", "Condition"}


class _Source(NamedTuple):
    """A parsed statement of a MinIO policy.

    `actions`: in lower case. `resources`: of S3, without the ARN's prefix. `conditions`: (operator, key, values).
    """

    number: int
    allows: bool
    principals: tuple[str, ...]
    actions: tuple[str, ...]
    not_action: bool
    resources: tuple[str, ...]
    not_resource: bool
    conditions: tuple[tuple[str, str, tuple[str, ...]], ...]

    @property
    def effect(self) -> str:
        return "Allow" if self.allows else "Deny"

    @property
    def resources_grant(self) -> bool:
        """Whether a further resource pattern would allow more."""
        return self.allows is not self.not_resource

    def covers(self, action: str) -> bool:
        action = action.lower()
        implied = action == "s3:getobject" and "s3:getobjectversion" in self.actions
        return (implied or any(parse_pattern(each).matches(action) for each in self.actions)) is not self.not_action


def _read_statements(document: object) -> list[_Source]:
    if not isinstance(document, dict):
        raise malformed_policy("The policy is not a JSON object")
    if unknown := document.keys() - {"Version", "Id", "ID", "Statement"}:
        raise malformed_policy(f"The policy has the unknown field {min(unknown)}")
    found = document.get("Statement") or []
    entries = found if isinstance(found, list) else [found]
    return [_read_statement(entry, number) for number, entry in enumerate(entries, 1)]


def _read_statement(entry: object, number: int) -> _Source:
    if not isinstance(entry, dict) or entry.get("Effect") not in ("Allow", "Deny"):
        raise malformed_policy(f"Statement {number} needs the Effect Allow or Deny")
    if unknown := entry.keys() - _ELEMENTS:
        raise malformed_policy(f"Statement {number} has the unknown field {min(unknown)}")
    actions, not_actions = _texts(entry.get("Action")), _texts(entry.get("NotAction"))
    resources, not_resources = _texts(entry.get("Resource")), _texts(entry.get("NotResource"))
    if bool(actions) == bool(not_actions) or (resources and not_resources):
        raise malformed_policy(f"Statement {number} needs one of Action and NotAction, and of Resource and NotResource")
    principal, blocks = entry.get("Principal"), entry.get("Condition") or {}
    if not isinstance(blocks, dict) or not all(isinstance(block, dict) for block in blocks.values()):
        raise malformed_policy(f"The Condition of statement {number} is not an object of objects")
    arns = resources or not_resources
    if entry["Effect"] == "Deny" and principal is None and "*" in actions:
        arns, not_resources = ("*",), ()  # MinIO takes it for a statement on STS, which has no resources
    source = _Source(
        number,
        entry["Effect"] == "Allow",
        _texts(principal.get("AWS") if isinstance(principal, dict) else principal),
        tuple(action.lower() for action in actions or not_actions),
        bool(not_actions),
        tuple(sorted(arn.removeprefix(_S3_ARN) for arn in arns if arn == "*" or arn.startswith(_S3_ARN))),
        bool(not_resources),
        tuple((name, key, _texts(values)) for name, block in blocks.items() for key, values in block.items()),
    )
    is_of_s3 = not source.not_action and any(action.startswith(("s3:", "*")) for action in source.actions)
    if is_of_s3 and (not arns or len(source.resources) < len(arns)):
        raise malformed_policy(f"Statement {number} needs resources that begin with {_S3_ARN}")
    return source


def _texts(value: object) -> tuple[str, ...]:
    """The values of an element, sorted: MinIO exports them in a different order each time."""
    values = value if isinstance(value, list) else [] if value is None else [value]
    if not all(isinstance(each, str | int | float) for each in values):
        raise malformed_policy("The policy has a list or an object where a string is required")
    return tuple(sorted({each if isinstance(each, str) else json.dumps(each) for each in values}))


# Actions.

_SAME_NAME: Final = (
    "AbortMultipartUpload BypassGovernanceRetention CreateBucket DeleteBucket DeleteBucketPolicy GetBucketCORS "
    "GetBucketLocation GetBucketNotification GetBucketObjectLockConfiguration GetBucketPolicyStatus "
    "GetBucketVersioning GetEncryptionConfiguration GetLifecycleConfiguration GetObjectAttributes GetObjectLegalHold "
    "GetObjectRetention GetObjectVersionForReplication GetReplicationConfiguration ListAllMyBuckets "
    "ListBucketMultipartUploads ListMultipartUploadParts ListenBucketNotification ListenNotification "
    "PutBucketCORS PutBucketNotification "
    "PutBucketObjectLockConfiguration PutBucketVersioning PutEncryptionConfiguration PutLifecycleConfiguration "
    "PutObject PutObjectLegalHold PutObjectRetention PutReplicationConfiguration ReplicateDelete ReplicateObject "
    "ReplicateTags RestoreObject"
)
_OBJECT_ACLS: Final = ("GetObjectAcl", "GetObjectVersionAcl", "PutObjectAcl", "PutObjectVersionAcl")
_FOLLOW_BUCKET_POLICY: Final = (
    "BucketPolicy BucketAcl ObjectAcl ObjectVersionAcl BucketAbac BucketLogging BucketOwnershipControls "
    "BucketPublicAccessBlock BucketRequestPayment BucketWebsite AccelerateConfiguration AnalyticsConfiguration "
    "IntelligentTieringConfiguration InventoryConfiguration MetricsConfiguration"
)
"""Settings that MinIO guards with the actions of the bucket policy, or does not have."""
_DECIDED_BY: Final[Mapping[str, tuple[str, ...]]] = {
    **{action: (action,) for action in _SAME_NAME.split()},
    **{f"{verb}{what}": (f"{verb}BucketPolicy",) for verb in ("Get", "Put") for what in _FOLLOW_BUCKET_POLICY.split()},
    **{
        f"{verb}Object{version}Tagging": (f"{verb}ObjectTagging",)
        for verb in ("Get", "Put", "Delete")
        for version in ("", "Version")
    },
    **dict.fromkeys(("GetObject", "GetObjectVersion", "ListObjectAnnotations"), ("GetObject",)),
    **dict.fromkeys(("DeleteObject", "DeleteObjectVersion"), ("DeleteObject",)),
    **dict.fromkeys(("GetBucketTagging", "ListTagsForResource"), ("GetBucketTagging",)),
    **dict.fromkeys(("PutBucketTagging", "TagResource", "UntagResource"), ("PutBucketTagging",)),
    "GetObjectVersionAttributes": ("GetObjectVersionAttributes", "GetObjectVersion"),
    "ListBucket": ("ListBucket",),
    "ListBucketVersions": ("ListBucketVersions",),
}
"""Every action that is checked here -> the actions that MinIO requires for the same requests."""
TRANSLATED_ACTIONS: Final = frozenset(f"s3:{action}" for action in _DECIDED_BY)
_CARRIED_BY: Final = {
    "PutObjectTagging": "PutObject",
    "GetObjectTagging": "GetObject",
    "GetObjectVersionTagging": "GetObject",
}
"""Actions that an upload or a copy with tags needs here -> the only action that it needs at MinIO."""
_CREATION_KEY: Final = "s3:ObjectCreationOperation"
_WRITES_TAGS: Final = ("PutObject", "PutObjectTagging", "PutObjectVersionTagging")


def _decides(source: _Source, action: str) -> bool:
    """Whether the statement allows or denies, at MinIO, the requests that need `action` here."""
    covered = [source.covers(f"s3:{name}") for name in _DECIDED_BY[action]]
    if action == "ListBucketVersions":  # either action is sufficient
        return covered[0] or source.covers("s3:ListBucket")
    if action == "DeleteObjectVersion" and not source.allows:  # its own name only counts in a Deny
        return covered[0] or source.covers("s3:DeleteObjectVersion")
    return all(covered) if source.allows else any(covered)


def _scope(source: _Source, action: str) -> list[Json] | None:
    """The further conditions under which the statement applies to the action; None if it never does."""
    own = _decides(source, action)
    carried = source.covers(f"s3:{_CARRIED_BY[action]}") if action in _CARRIED_BY else own
    if own and (carried or source.allows):
        return []
    if own or (carried and source.allows):
        return [{"Null": {_CREATION_KEY: ["true" if own else "false"]}}]
    return None


_ADMIN_SERVICES: Final = ("admin:", "kms:")
_SAME_ADMIN_ACTIONS: Final = (
    "admin:GetGroup",
    "admin:GetPolicy",
    "admin:GetUser",
    "admin:ListGroups",
    "admin:ListUsers",
)

ADMIN_CALL_KEY: Final = "zapfs:minioaction"
"""The condition key that only calls of MinIO's admin API have: the actions that allow the call at MinIO."""
_ADMIN_CALLS: Final = (
    "AddUserToGroup AttachUserOrGroupPolicy CreatePolicy CreateServiceAccount CreateUser DataUsageInfo DeletePolicy "
    "DeleteUser EnableGroup EnableUser GetBucketQuota GetGroup GetPolicy GetUser ListGroups "
    "ListServiceAccounts ListUserPolicies ListUsers RemoveServiceAccount RemoveUserFromGroup ServerInfo SetBucketQuota "
    "UpdatePolicyAssociation UpdateServiceAccount"
)
ADMIN_CALL_ACTIONS: Final = frozenset(_ADMIN_CALLS.split())
"""The values of ADMIN_CALL_KEY."""


def _admin_statements(source: _Source, losses: list[str], *, admin_losses: bool) -> Iterator[Json]:
    """Administrative actions have other names and scopes here. So an Allow applies only to the calls of MinIO's admin
    API that it allows there, and a Deny of one action denies all."""
    calls: list[str] = []
    named = [] if source.not_action else [action for action in source.actions if action.startswith(_ADMIN_SERVICES)]
    # Other statements reach these actions by a wildcard, if their resources match a request without a bucket.
    everywhere = any(parse_pattern(each).matches("/") for each in source.resources) is not source.not_resource
    by_wildcard = everywhere and source.covers("admin:any")
    if source.allows:
        whole = "admin:*" in named or (by_wildcard and not source.not_action)
        actions = ["admin:*"] if whole else [action for action in _SAME_ADMIN_ACTIONS if action.lower() in named]
        patterns = [] if whole else [parse_pattern(action) for action in named]
        calls = [
            call for call in sorted(ADMIN_CALL_ACTIONS) if any(p.matches(f"admin:{call.lower()}") for p in patterns)
        ]
        calls = [call for call in calls if f"admin:{call}" not in actions]
        kept = {"kms:*", *(action.lower() for action in actions), *(f"admin:{call.lower()}" for call in calls)}
        if admin_losses and not whole and (lost := set(named) - kept):
            losses.append(f"statement {source.number}: no equivalent of {', '.join(sorted(lost))}")
    else:
        actions = ["admin:*"] if named or by_wildcard else []
        if (everywhere or not source.resources) and source.covers("sts:AssumeRole"):
            actions.append("sts:*")
    if (actions or calls) and (conditions := _conditions(source, losses, "", anonymous=False)) is not None:
        if actions:
            yield from _for_each_user_name(_statement(source, actions, {"Resource": ["*"]}, conditions))
        if calls:
            only_calls = [*conditions, {"ForAnyValue:StringEquals": {ADMIN_CALL_KEY: calls}}]
            yield from _for_each_user_name(_statement(source, ["admin:*"], {"Resource": ["*"]}, only_calls))


# Resources.

_VARIABLE: Final = re.compile(r"\$\{[^}]*\}?")
_CLAIM_VARIABLE: Final = re.compile(r"\$\{(ldap:user|ldap:username|jwt:(sub|preferred_username|email|upn|name))\}")
_USER_NAME: Final = "aws:username"
_USER_VARIABLES: Final = ("${aws:username}", "${aws:userid}")


def _has_wildcard(pattern: str) -> bool:
    return "*" in pattern or "?" in pattern


def _has_foreign_variable(text: str) -> bool:
    return any(_local_variable(found) == "*" for found in _VARIABLE.findall(text))


def _local_variable(variable: str) -> str:
    """The equivalent of a variable, "*" without one."""
    if variable in _USER_VARIABLES:
        return _USER_VARIABLES[0]
    return variable if _CLAIM_VARIABLE.fullmatch(variable) else "*"


def _patterns(source: _Source, losses: list[str]) -> list[str]:
    """The resources with the variables that exist here. Any other is read in the way that allows least."""
    patterns = []
    for pattern in source.resources:
        if _has_foreign_variable(pattern):
            losses.append(f"statement {source.number}: the variable in {pattern} has no equivalent")
            if source.resources_grant:
                continue
        patterns.append(_VARIABLE.sub(lambda found: _local_variable(found[0]), pattern))
    return patterns


def _bucket_patterns(pattern: str, *, anonymous: bool) -> list[str]:
    """Patterns for the buckets that `pattern` matches. Identity policies are compared with "BUCKET/"."""
    is_exact = "/" not in pattern and (anonymous or pattern.endswith("*") or not _has_wildcard(pattern))
    stem = pattern.rstrip("*")
    covers_bucket = not anonymous and stem.endswith(("/", "?")) and stem[:-1] and "/" not in stem[:-1]
    return [*([pattern] if is_exact else []), *([stem[:-1]] if covers_bucket else [])]


def _resources(source: _Source, losses: list[str], *, anonymous: bool) -> dict[str, set[str]]:
    """The patterns for actions on a "bucket", an "object", and an object's "acl", which follows its bucket."""
    patterns = _patterns(source, losses)
    buckets = {each for pattern in patterns for each in _bucket_patterns(pattern, anonymous=anonymous)}
    objects = {pattern for pattern in patterns if "/" in pattern or _has_wildcard(pattern)}
    if not source.resources_grant:  # MinIO ignores a key's final slash when it compares without wildcards
        objects |= {f"{each}/" for each in objects if not _has_wildcard(each) and not each.endswith("/")}
    exact = {each for each in buckets if not source.resources_grant or "*" not in each.rstrip("*")}
    acls = {each if each.endswith("*") else f"{each}/*" for each in exact}
    ambiguous = any(_has_wildcard(each) and "/" not in each for each in buckets ^ objects)
    if ambiguous or not (buckets and objects):
        return {"bucket": buckets, "object": objects, "acl": acls}
    # Neither kind of pattern matches the other kind of resource, so one statement can have both.
    both = buckets | objects
    return {"bucket": both, "object": both, "acl": both if acls == objects else acls}


def _resource_element(source: _Source, patterns: Iterable[str]) -> Json | None:
    arns = [_S3_ARN + pattern for pattern in sorted(patterns)]
    if source.not_resource:
        return {"NotResource": arns} if arns else {"Resource": [f"{_S3_ARN}*"]}
    return {"Resource": arns} if arns else None


def _kind(action: str) -> str:
    if action in _OBJECT_ACLS:
        return "acl"
    return "object" if f"s3:{action.lower()}" in OBJECT_ACTIONS or action == "ListObjectAnnotations" else "bucket"


# Conditions.

_EMPTY_IF_ABSENT: Final = frozenset(
    {"aws:referer", "aws:useragent", _USER_NAME, "s3:versionid", "s3:signatureversion", "s3:authtype"}
)
"""Keys that have the value "" at MinIO where they are absent here."""
_SAME_KEYS: Final = _EMPTY_IF_ABSENT | {
    *(f"aws:{name}" for name in ("currenttime", "epochtime", "securetransport", "sourceip")),
    *(f"s3:{name}" for name in ("delimiter", "locationconstraint", "max-keys", "prefix", "signatureage")),
    *(f"s3:object-lock-{name}" for name in ("legal-hold", "mode", "remaining-retention-days", "retain-until-date")),
    *(f"s3:x-amz-{name}" for name in ("content-sha256", "copy-source", "metadata-directive", "storage-class")),
    *(f"s3:x-amz-server-side-encryption{name}" for name in ("", "-aws-kms-key-id", "-customer-algorithm")),
    "s3:requestobjecttagkeys",
    *LDAP_KEYS,
    *(f"jwt:{name}" for name in ("sub", "iss", "groups", "preferred_username", "email", "upn", "name")),
}
_TAG_KEYS: Final = ("s3:existingobjecttag/", "s3:requestobjecttag/")
_SEES_TAGS: Final = frozenset(
    action for action, there in _DECIDED_BY.items() if re.fullmatch("(Get|Put)Object|.*ObjectTagging", there[0])
)
"""For other actions MinIO evaluates a condition on tags as if the object had none."""
_OTHER_QUALIFIER: Final = {FOR_ALL_VALUES: FOR_ANY_VALUE, FOR_ANY_VALUE: FOR_ALL_VALUES, "": ""}


class _EmptyValues:
    def get(self, key: str, /) -> tuple[str, ...] | None:
        return ("",)


def _conditions(source: _Source, losses: list[str], action: str, *, anonymous: bool) -> list[Json] | None:
    """The condition blocks for one action; None if the statement must be left out.

    A Deny applies without a condition that has no equivalent.
    """
    blocks: list[Json] = [{"StringEquals": {"aws:PrincipalType": ["Anonymous"]}}] if anonymous else []
    for name, key, values in source.conditions:
        try:
            operator, local_key = parse_operator(name), _condition_key(key, action, anonymous=anonymous)
            translated = _condition(operator, local_key, values)
            is_unset_there = canonical_key(key).startswith(_TAG_KEYS) and action not in _SEES_TAGS
            if is_unset_there and _holds_if_absent(operator, local_key, values) is not source.allows:
                translated = None if source.allows else []
        except ValueError:
            outcome = "the statement is skipped" if source.allows else "the Deny applies without this condition"
            loss = f"statement {source.number}: the condition {name} on {key} has no equivalent; {outcome}"
            losses.extend([] if loss in losses else [loss])
            translated = None if source.allows else []
        if translated is None:
            return None
        blocks += translated
    return blocks


def _condition_key(key: str, action: str, *, anonymous: bool) -> str:
    """Raises ValueError for a key without an equivalent."""
    canonical = canonical_key(key)
    if canonical.startswith(_TAG_KEYS):  # MinIO gives both keys the same tags
        return f"s3:{'Request' if action in _WRITES_TAGS else 'Existing'}ObjectTag/{key.partition('/')[2]}"
    if canonical in (_USER_NAME, "aws:userid"):
        return _USER_NAME
    if canonical in _SAME_KEYS or (anonymous and canonical == "aws:principaltype"):
        return key
    raise ValueError(key)


def _as_read_here(operator: Operator) -> Operator:
    """MinIO negates the result for the set, AWS the result for each value."""
    return operator._replace(qualifier=_OTHER_QUALIFIER[operator.qualifier]) if "Not" in operator.name else operator


def _holds_if_absent(operator: Operator, key: str, values: tuple[str, ...]) -> bool:
    """Whether the condition holds at MinIO for a request without the key."""
    if operator.name.startswith(("Numeric", "Date")):
        return operator.if_exists
    condition = PolicyCondition(_as_read_here(operator), canonical_key(key), values, variables=True)
    return condition.holds(_EmptyValues() if condition.key in _EMPTY_IF_ABSENT else NoContext())


def _condition(operator: Operator, key: str, values: tuple[str, ...]) -> list[Json] | None:
    """The blocks that hold when MinIO's condition does; None if it never holds. Raises ValueError."""
    if not values or operator.name == "BinaryEquals" or any(map(_has_foreign_variable, values)):
        raise ValueError(operator.name)
    values = tuple(value.replace(_USER_VARIABLES[1], _USER_VARIABLES[0]) for value in values)
    if_absent_there = _holds_if_absent(operator, key, values)
    operator = _as_read_here(operator)
    condition = PolicyCondition(operator, canonical_key(key), values, variables=True)
    if_absent_here = condition.holds(NoContext())
    if condition.key in _EMPTY_IF_ABSENT and operator.name == "Null":
        return [] if if_absent_there else None
    if_exists = operator.if_exists or (if_absent_there and not if_absent_here)
    block = {f"{operator.qualifier}{operator.name}{'IfExists' if if_exists else ''}": {key: list(values)}}
    return [block, {"Null": {key: ["false"]}}] if if_absent_here and not if_absent_there else [block]


# Statements as they are read here.


def _s3_statements(source: _Source, losses: list[str], *, anonymous: bool) -> Iterator[Json]:
    """One statement for each group of actions that have the same resources and conditions."""
    scopes = {action: scope for action in sorted(_DECIDED_BY) if (scope := _scope(source, action)) is not None}
    if anonymous:
        for action in ("ListAllMyBuckets", "ListObjectAnnotations", "ListenBucketNotification", "ListenNotification"):
            scopes.pop(action, None)  # not for anonymous callers, and 0.5.0 rejects the names
    resources = _resources(source, losses, anonymous=anonymous) if scopes else {}
    groups: dict[str, list[str]] = {}
    for action, scope in scopes.items():
        element = _resource_element(source, resources[_kind(action)])
        conditions = None if element is None else _conditions(source, losses, action, anonymous=anonymous)
        if conditions is not None:
            groups.setdefault(json.dumps([element, conditions + scope]), []).append(f"s3:{action}")
    for shared, actions in groups.items():
        element, conditions = json.loads(shared)
        statement = _statement(source, ["s3:*"] if len(actions) == len(_DECIDED_BY) else actions, element, conditions)
        yield from [statement] if anonymous else _for_each_user_name(statement)


def _statement(source: _Source, actions: list[str], resources: Json, blocks: Iterable[Json]) -> Json:
    return _with_conditions({"Effect": source.effect, "Action": actions, **resources}, blocks)


def _with_conditions(statement: Json, blocks: Iterable[Json]) -> Json:
    """Raises MalformedPolicy if two conditions need the same operator and key."""
    merged = {name: dict(block) for name, block in statement.get("Condition", {}).items()}
    for block in blocks:
        for name, keys in block.items():
            for key, values in keys.items():
                if merged.setdefault(name, {}).setdefault(key, values) != values:
                    raise malformed_policy(f"Two conditions {name} on {key} cannot be combined")
    return {**statement, "Condition": merged} if merged else statement


def _for_each_user_name(statement: Json) -> list[Json]:
    """A statement that uses the user name, once for users with USER_NAME_TAG and once for all others."""
    text, tag = json.dumps(statement), f"aws:PrincipalTag/{USER_NAME_TAG}"
    tagged = text.replace(_USER_VARIABLES[0], f"${{{tag}}}").replace(f'"{_USER_NAME}":', f'"{tag}":')
    if tagged == text:
        return [statement]
    return [
        _with_conditions(statement, [{"Null": {tag: ["true"]}}]),
        _with_conditions(json.loads(tagged), [{"Null": {tag: ["false"]}}]),
    ]
