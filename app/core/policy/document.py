"""Policies: parses JSON texts into statements, and matches statements with requests.

Policies come from clients. Every unknown element, operator or key makes the whole policy invalid; none is ignored.

https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_grammar.html
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from functools import lru_cache
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.errors import S3Error
from app.core.policy.claims import UnknownClaim
from app.core.policy.conditions import (
    ArnPattern,
    Context,
    NoContext,
    Pattern,
    PolicyCondition,
    PolicyVariable,
    TemplatePart,
    canonical_key,
    constant_tokens,
    fill_template,
    is_known_key,
    is_object_tag_key,
    parse_operator,
    parse_pattern,
    parse_template,
)

# Replacing principals in a policy's text: stored policies contain unique ids instead of ARNs.

ReplacePrincipal = Callable[[str, str], str]
"""(AWS, CanonicalUser, Federated or Service; principal) -> its replacement."""


def replace_principals(text: str, replace_principal: ReplacePrincipal) -> str:
    """The text with every principal replaced, written without blanks. Unchanged when all principals stay."""
    root = json.loads(text)
    found = root["Statement"]
    changed = False
    for statement in found if isinstance(found, list) else [found]:
        for element in ("Principal", "NotPrincipal"):
            named = statement.get(element)
            if isinstance(named, dict):
                others = {
                    kind: _replace_principals_of_kind(kind, texts, replace_principal) for kind, texts in named.items()
                }
                changed = changed or others != named
                statement[element] = others
    return json.dumps(root, ensure_ascii=False, separators=(",", ":")) if changed else text


def _replace_principals_of_kind(kind: str, texts: Any, replace_principal: ReplacePrincipal) -> Any:
    return (
        [replace_principal(kind, text) for text in texts] if isinstance(texts, list) else replace_principal(kind, texts)
    )


# Actions. They match in any case.

_FORM: Final = re.compile(r"\*|[a-z0-9-]{1,64}:[a-z0-9*?]{1,128}", re.ASCII)
_READ_AND_WRITTEN: Final = (
    "AccelerateConfiguration AnalyticsConfiguration BucketAcl BucketAbac BucketCORS BucketLogging BucketNotification "
    "BucketObjectLockConfiguration BucketOwnershipControls BucketPolicy BucketPublicAccessBlock BucketRequestPayment "
    "BucketTagging BucketVersioning BucketWebsite EncryptionConfiguration IntelligentTieringConfiguration "
    "InventoryConfiguration LifecycleConfiguration MetricsConfiguration ObjectAcl ObjectLegalHold ObjectRetention "
    "ObjectTagging ObjectVersionAcl ObjectVersionTagging ReplicationConfiguration BucketMetadataTableConfiguration "
    "ObjectAnnotation ObjectVersionAnnotation"
)
_OTHERS: Final = (
    "AbortMultipartUpload BypassGovernanceRetention CreateBucket CreateSession DeleteBucket DeleteBucketPolicy "
    "DeleteBucketWebsite DeleteObject DeleteObjectTagging DeleteObjectVersion DeleteObjectVersionTagging "
    "GetBucketLocation GetBucketPolicyStatus GetObject GetObjectAttributes GetObjectTorrent GetObjectVersion "
    "GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTorrent InitiateReplication "
    "ListAllMyBuckets ListBucket ListBucketMultipartUploads ListBucketVersions ListMultipartUploadParts "
    "ListTagsForResource ObjectOwnerOverrideToBucketOwner PauseReplication PutObject RenameObject ReplicateDelete "
    "ReplicateObject ReplicateTags RestoreObject TagResource UntagResource UpdateObjectEncryption "
    "CreateBucketMetadataTableConfiguration DeleteBucketMetadataTableConfiguration "
    "UpdateBucketMetadataInventoryTableConfiguration UpdateBucketMetadataJournalTableConfiguration "
    "UpdateBucketMetadataAnnotationTableConfiguration DeleteObjectAnnotation DeleteObjectVersionAnnotation "
    "GetObjectVersionAnnotationForReplication ListObjectAnnotations ListObjectVersionAnnotations "
    "ReplicateObjectAnnotation AllowVendedLogDeliveryForResource ListenBucketNotification ListenNotification"
)
S3_ACTIONS: Final = frozenset(
    f"s3:{name}".lower()
    for name in (
        *(f"{verb}{what}" for what in _READ_AND_WRITTEN.split() for verb in ("Get", "Put")),
        *_OTHERS.split(),
    )
)
"""Every action that a bucket policy can contain, in lower case."""
OBJECT_ACTIONS: Final = frozenset(
    action
    for action in S3_ACTIONS
    if ("object" in action and "objectlockconfiguration" not in action)
    or action.removeprefix("s3:")
    in (
        "abortmultipartupload",
        "bypassgovernanceretention",
        "initiatereplication",
        "listmultipartuploadparts",
        "replicatedelete",
        "replicatetags",
    )
)
BUCKET_ACTIONS: Final = S3_ACTIONS - OBJECT_ACTIONS - {"s3:listallmybuckets", "s3:listennotification"}
LISTING_ACTIONS: Final = frozenset({"s3:listbucket", "s3:listbucketversions", "s3:listbucketmultipartuploads"})
"""Actions whose requests have the condition keys s3:prefix, s3:delimiter and s3:max-keys."""
TRUST_ACTIONS: Final = frozenset(
    {
        "sts:assumerole",
        "sts:assumerolewithldapidentity",
        "sts:assumerolewithsaml",
        "sts:assumerolewithwebidentity",
        "sts:setcontext",
        "sts:setsourceidentity",
        "sts:tagsession",
    }
)
"""Actions that a role's trust policy can contain."""


class Actions:
    """The element Action or NotAction."""

    __slots__ = ("_exact", "_patterns", "texts")

    def __init__(self, texts: Iterable[str]) -> None:
        """Raises ValueError for a malformed action."""
        self.texts = tuple(text.lower() for text in texts)
        if not all(_FORM.fullmatch(text) for text in self.texts):
            raise ValueError("malformed action")
        self._exact = frozenset(self.texts)
        self._patterns: tuple[Pattern, ...] = tuple(
            parse_pattern(text) for text in self.texts if "*" in text or "?" in text
        )

    def include(self, action: str) -> bool:
        """Whether an action (in lower case) is included."""
        return action in self._exact or any(pattern.matches(action) for pattern in self._patterns)

    def are_all_in(self, actions: Collection[str]) -> bool:
        """Whether each included action or pattern matches one of `actions` (in lower case)."""
        return not self.outside(actions)

    def outside(self, actions: Collection[str]) -> str:
        """The first action or pattern that matches none of `actions` (in lower case), "" if there is none."""
        return next(
            (
                text
                for text in self.texts
                if text != "*" and not any(parse_pattern(text).matches(action) for action in actions)
            ),
            "",
        )


# Principals, with the policies attached to them.


class AttachedPolicy(NamedTuple):
    """A policy that applies to a principal.

    `kind`: managed, inline, group-managed, group-inline, boundary or session. `name`: for the log.
    """

    kind: str
    name: str
    text: str


@dataclass(frozen=True, slots=True)
class Principal:
    """The caller of a request. `kind`:

    - root: the account itself. user. role: the session of an assumed role. federated: the session of a federated
      user.
    - web-identity: the subject of an OIDC token that has no session yet. `name` is the issuer.
    - anonymous. service: the system's own background work, which no policy restricts.

    `arn`: arn:aws:iam::ACCOUNT:root, :user/PATH/NAME, arn:aws:sts::ACCOUNT:assumed-role/ROLE/SESSION, "" for
    anonymous. `name`: aws:username, users only. `unique_id`: aws:userid. `role_arn`: of a role session. `tags`:
    aws:PrincipalTag.

    `identity`: one of these policies must allow a request. So must `boundary`, and one of `session`, if there are
    any. `keys`: canonical condition keys of temporary credentials and external users.
    """

    kind: str
    arn: str
    account_id: str
    name: str = ""
    unique_id: str = ""
    role_arn: str = ""
    tags: Mapping[str, str] = field(default_factory=dict)
    identity: tuple[AttachedPolicy, ...] = ()
    boundary: AttachedPolicy | None = None
    session: tuple[AttachedPolicy, ...] = ()
    keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


SERVICE_ACCOUNT_POLICY: Final = "service-account"
"""The kind of a policy in `Principal.session` that must allow every request, whatever else allows it."""

ANONYMOUS_USER_ID = "anonymous"
"""aws:userid of unsigned requests."""

ANONYMOUS = Principal("anonymous", "", "")
SERVICE = Principal("service", "", "")
S3_SERVICE = Principal("service", "", "", name="s3.amazonaws.com")
"""Writes authorized replicas and inventories. Unlike SERVICE, it is subject to quotas."""


def account_root(account_id: str) -> Principal:
    """The account itself, authenticated by its root keys."""
    return Principal("root", f"arn:aws:iam::{account_id}:root", account_id, unique_id=account_id)


# The element Principal or NotPrincipal.

ACCOUNT_ID: Final = re.compile(r"[0-9]{12}", re.ASCII)
_ARN: Final = re.compile(
    r"arn:aws[a-z-]*:(?:iam::[0-9]{12}:(?:user|role)/[\x21-\x7e]{1,576}|sts::[0-9]{12}:(?:assumed-role|federated-user)/[\x21-\x7e]{1,576})",
    re.ASCII,
)
ACCOUNT_ARN: Final = re.compile(r"arn:aws[a-z-]*:iam::([0-9]{12}|[A-Za-z][A-Za-z0-9_-]{0,63}):root", re.ASCII)
"""Accounts have numeric ids. Policies from other stores may contain an account name, which matches no principal
here."""
UNIQUE_ID: Final = re.compile(r"AIDA[A-Z0-9]{1,124}|AROA[A-Z0-9]{1,124}(?::[\x21-\x7e]{1,576})?", re.ASCII)
"""The unique id of a user, a role or a role session. Stored policies contain it in place of an ARN."""
_CANONICAL: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)
_SERVICE: Final = re.compile(r"[a-z0-9-]+(?:\.[a-z0-9-]+)+", re.ASCII)
_FEDERATED_CHARS_MAX: Final = 2_048


class PrincipalMatch(IntEnum):
    """How closely a statement's principal matches the caller.

    NOT: not at all. ACCOUNT: the caller's account, whose own policies must then allow the request. ROLE: the role of
    the caller's session. SELF: the caller itself, or everybody; boundaries and session policies do not restrict it.
    """

    NOT = 0
    ACCOUNT = 1
    ROLE = 2
    SELF = 3


class PrincipalElement:
    """The principals of one statement."""

    __slots__ = ("_accounts", "_arns", "_canonical", "_federations", "_ids", "_services", "everybody")

    def __init__(self, named: Iterable[tuple[str, str]]) -> None:
        """Parse the principals.

        `named`: (AWS, CanonicalUser, Federated or Service; text). Raises ValueError for a malformed principal.
        """
        self.everybody = False
        self._accounts: set[str] = set()
        self._arns: set[str] = set()
        self._ids: set[str] = set()
        self._canonical: set[str] = set()
        self._services: set[str] = set()
        self._federations: set[str] = set()
        for kind, text in named:
            self._add(kind, text)

    def _add(self, kind: str, text: str) -> None:
        if text == "*" and kind in ("AWS", "*"):
            self.everybody = True
        elif kind == "AWS" and ACCOUNT_ID.fullmatch(text):
            self._accounts.add(text)
        elif kind == "AWS" and (account := ACCOUNT_ARN.fullmatch(text)):
            self._accounts.add(account[1])
        elif kind == "AWS" and _ARN.fullmatch(text) and "*" not in text and "?" not in text:
            self._arns.add(text)
        elif kind == "AWS" and UNIQUE_ID.fullmatch(text):
            self._ids.add(text)
        elif kind == "CanonicalUser" and _CANONICAL.fullmatch(text):
            self._canonical.add(text)
        elif kind == "Service" and _SERVICE.fullmatch(text):
            self._services.add(text)
        elif kind == "Federated" and 1 <= len(text) <= _FEDERATED_CHARS_MAX:
            self._federations.add(text)
        else:
            raise ValueError("malformed principal")

    def match_principal(self, principal: Principal, canonical_id: str) -> PrincipalMatch:
        """How closely the element matches the caller. `canonical_id`: of the caller's account, "" without one."""
        if principal.kind == "web-identity":
            # Web identities match only by their issuer: "*" would include untrusted issuers.
            return PrincipalMatch.SELF if principal.name in self._federations else PrincipalMatch.NOT
        if self.everybody:
            return PrincipalMatch.SELF
        if principal.kind == "service":
            return PrincipalMatch.SELF if principal.name in self._services else PrincipalMatch.NOT
        if not principal.account_id:
            return PrincipalMatch.NOT
        if principal.arn in self._arns or principal.unique_id in self._ids:
            return PrincipalMatch.SELF
        if principal.role_arn and (
            principal.role_arn in self._arns or principal.unique_id.partition(":")[0] in self._ids
        ):
            return PrincipalMatch.ROLE
        if principal.account_id in self._accounts or (canonical_id and canonical_id in self._canonical):
            return PrincipalMatch.SELF if principal.kind == "root" else PrincipalMatch.ACCOUNT
        return PrincipalMatch.NOT


# Statements.

_NOTHING: Context = NoContext()
_ADMIN = "admin:"


@dataclass(frozen=True, slots=True)
class PolicyRequest:
    """A request to evaluate. `principal`: the caller with its policies; `canonical_id`: of its account.

    `action`: "s3:GetObject". `resource`: its ARN, "arn:aws:s3:::*" for actions without a bucket (ListBuckets).
    `resource_account`: id of the account that owns the resource. `context`: condition keys.
    """

    principal: Principal
    action: str
    resource: str
    resource_account: str
    context: Context = _NOTHING
    canonical_id: str = ""


class DependsOnObject(Exception):
    """A statement tests an attribute, and the question is whether any object could be allowed. An Allow then applies,
    and a Deny does not."""


class ResourcePattern:
    """A pattern in Resource or NotResource. `text`: as written."""

    __slots__ = ("_parts", "_pattern", "text")

    def __init__(self, text: str, parts: tuple[TemplatePart, ...]) -> None:
        self.text = text
        self._parts = parts
        tokens = constant_tokens(parts)
        self._pattern = None if tokens is None else ArnPattern(tokens)

    def matches(self, arn: str, context: Context) -> bool:
        """Whether it matches the ARN, with variables filled from the request."""
        if self._pattern is not None:
            return self._pattern.matches(arn)
        tokens = fill_template(self._parts, context)
        return tokens is not None and ArnPattern(tokens).matches(arn)

    @property
    def variable_keys(self) -> tuple[str, ...]:
        """The keys of its variables."""
        return tuple(part.key for part in self._parts if isinstance(part, PolicyVariable))


class Negation(NamedTuple):
    """Whether the elements are NotPrincipal, NotAction, NotResource."""

    principal: bool = False
    action: bool = False
    resource: bool = False


@dataclass(frozen=True, slots=True)
class Statement:
    """A compiled policy statement.

    `sid`: "" without one. `index`: counted from 0. `audience`: the principals, None in identity policies.
    `resources`: None in trust policies, which apply to their role.
    """

    sid: str
    index: int
    allows: bool
    audience: PrincipalElement | None
    actions: Actions
    resources: tuple[ResourcePattern, ...] | None
    conditions: tuple[PolicyCondition, ...]
    negation: Negation

    @property
    def used_keys(self) -> list[str]:
        """The canonical keys of its conditions and variables."""
        keys = [condition.key for condition in self.conditions]
        keys += [key for condition in self.conditions for key in condition.variable_keys]
        return keys + [key for resource in self.resources or () for key in resource.variable_keys]

    @property
    def asks_object_tags(self) -> bool:
        """Whether evaluation needs the tags of the stored object."""
        return any(map(is_object_tag_key, self.used_keys))

    def match_request(self, request: PolicyRequest, action: str) -> PrincipalMatch:
        """How closely the statement matches the caller; NOT when it does not apply to the request. `action`: in lower
        case.

        Statements of identity policies match their holder.
        """
        if self._has_action(action) is self.negation.action:
            return PrincipalMatch.NOT
        match = PrincipalMatch.SELF
        if self.audience is not None:
            match = self.audience.match_principal(request.principal, request.canonical_id)
            if self.negation.principal:
                match = self._negate_match(match)
        if match is PrincipalMatch.NOT:
            return match
        try:
            if self.resources is not None and self._has_resource(request) is self.negation.resource:
                return PrincipalMatch.NOT
            if self.conditions and not self._meets_conditions(request):
                return PrincipalMatch.NOT
        except UnknownClaim:
            return PrincipalMatch.NOT if self.allows else match
        except DependsOnObject:
            return match if self.allows else PrincipalMatch.NOT
        return match

    def _has_action(self, action: str) -> bool:
        """Whether the statement's actions include the action.

        An `admin:` action of the admin API does the same as the `iam:` action of that name. A statement that denies
        the latter, or excludes it from an allow, therefore covers both.
        """
        if self.actions.include(action):
            return True
        withholds = self.allows is self.negation.action
        return withholds and action.startswith(_ADMIN) and any(map(self.actions.include, _iam_equivalents(action)))

    def _has_resource(self, request: PolicyRequest) -> bool:
        """Raises UnknownClaim only if no other pattern matches."""
        is_unknown = False
        for pattern in self.resources or ():
            try:
                if pattern.matches(request.resource, request.context):
                    return True
            except UnknownClaim:
                is_unknown = True
        if is_unknown:
            raise UnknownClaim
        return False

    def _meets_conditions(self, request: PolicyRequest) -> bool:
        """Raises UnknownClaim only if no other condition is false."""
        is_unknown = False
        for condition in self.conditions:
            try:
                if not condition.holds(request.context):
                    return False
            except UnknownClaim:
                is_unknown = True
        if is_unknown:
            raise UnknownClaim
        return True

    def _negate_match(self, named: PrincipalMatch) -> PrincipalMatch:
        """The match of a NotPrincipal.

        In a deny, naming an account does not exempt its users, who must be named themselves. In an allow it excludes
        them.
        """
        spared = PrincipalMatch.ACCOUNT if self.allows else PrincipalMatch.ROLE
        return PrincipalMatch.NOT if named >= spared else PrincipalMatch.SELF


@dataclass(frozen=True, slots=True)
class Policy:
    """A parsed policy. `kind`: bucket, identity or trust. `asks_object_tags`: evaluation may need the stored object's
    tags."""

    kind: str
    version: str
    policy_id: str
    statements: tuple[Statement, ...]
    asks_object_tags: bool


BUCKET_POLICY: Final = "bucket"
IDENTITY_POLICY: Final = "identity"
TRUST_POLICY: Final = "trust"

LATEST: Final = "2012-10-17"
_VERSIONS: Final = (LATEST, "2008-10-17")
_POLICY_ELEMENTS: Final = frozenset({"Version", "Id", "Statement"})
_STATEMENT_ELEMENTS: Final = frozenset(
    {
        "Sid",
        "Effect",
        "Principal",
        "NotPrincipal",
        "Action",
        "NotAction",
        "Resource",
        "NotResource",
        "Condition",
    }
)
_PRINCIPAL_KINDS: Final = frozenset({"AWS", "CanonicalUser", "Federated", "Service"})
_LISTING_KEYS: Final = frozenset({"s3:prefix", "s3:delimiter", "s3:max-keys"})
_S3_ARNS: Final = "arn:aws:s3:::"
_Object = Mapping[str, object]


class PolicyFault(S3Error):
    """MalformedPolicy with one of AWS's messages, and where the fault is.

    `path`: names and indexes that lead to the element, such as ("Statement", 0, "Action"). `value`: the faulty text
    among those of the element, "" for the whole element.
    """

    def __init__(self, message: str, *path: str | int, value: str = "") -> None:
        super().__init__("MalformedPolicy", message)
        self.path = path
        self.value = value

    def below(self, *path: str | int) -> "PolicyFault":
        """The same fault, its path seen from further up."""
        return PolicyFault(self.message, *path, *self.path, value=self.value)


def malformed_policy(message: str, *path: str | int, value: str = "") -> PolicyFault:
    """The error of a faulty policy; see PolicyFault."""
    return PolicyFault(message, *path, value=value)


@lru_cache(limits.POLICIES_PARSED_MAX)
def parse_policy(text: str, kind: str) -> Policy:
    """The policy in a text. Raises MalformedPolicy and nothing else.

    `kind`: BUCKET_POLICY (at most 20 KiB of UTF-8, with principals), IDENTITY_POLICY (without principals; also
    boundaries and session policies) or TRUST_POLICY (with principals, without resources).
    """
    root = _json(text, limits.BUCKET_POLICY_BYTES_MAX if kind == BUCKET_POLICY else limits.POLICY_BYTES_MAX)
    if unknown := root.keys() - _POLICY_ELEMENTS:
        raise malformed_policy(f"Policy has an unknown field {_shown(min(unknown))}", min(unknown))
    version = root.get("Version", _VERSIONS[1])
    if version not in _VERSIONS:
        raise malformed_policy("The policy must contain a valid version string", "Version")
    if "Statement" not in root:
        raise malformed_policy("Missing required field Statement")
    found = root["Statement"]
    entries = found if isinstance(found, list) else [found]
    if not entries and kind == BUCKET_POLICY:
        raise malformed_policy("Could not parse the policy: Statement is empty!", "Statement")
    statements = tuple(_statement_at(entry, index, kind, version == LATEST) for index, entry in enumerate(entries))
    sids = [statement.sid for statement in statements]
    for index, sid in enumerate(sids):
        if sid and sid in sids[:index]:
            raise malformed_policy(
                "Statement IDs (SID) in a single policy must be unique.", "Statement", index, "Sid", value=sid
            )
    asks_object_tags = any(statement.asks_object_tags for statement in statements)
    return Policy(kind, str(version), _text(root, "Id"), statements, asks_object_tags)


def check_bucket_policy(policy: Policy, bucket: str) -> None:
    """Raises MalformedPolicy unless the policy is valid for `bucket`: it may contain only this bucket and its
    objects, and actions and condition keys of S3."""
    for statement in policy.statements:
        try:
            _check_statement(statement, bucket)
        except PolicyFault as fault:
            raise fault.below("Statement", statement.index) from None


def _check_statement(statement: Statement, bucket: str) -> None:
    if wrong := statement.actions.outside(S3_ACTIONS):
        raise malformed_policy("Policy has invalid action", _negated("Action", statement.negation.action), value=wrong)
    if statement.negation.principal and statement.allows:
        raise malformed_policy("Allow with NotPrincipal is not allowed.", "NotPrincipal")
    for condition in statement.conditions:
        if not is_known_key(condition.key):
            raise malformed_policy("Policy has an invalid condition key", "Condition", value=condition.key)
    for resource in statement.resources or ():
        if not _is_of_bucket(resource.text, bucket):
            element = _negated("Resource", statement.negation.resource)
            raise malformed_policy("Policy has invalid resource", element, value=resource.text)
    _check_applies(statement)


def _negated(name: str, negated: bool) -> str:
    return f"Not{name}" if negated else name


def _check_applies(statement: Statement) -> None:
    """Raises MalformedPolicy for a statement that can never apply: an action without a fitting resource, or a
    condition on a listing without a listing action."""
    if statement.negation.action:
        return
    texts = [resource.text for resource in statement.resources or ()]
    if not statement.negation.resource:
        on_buckets = BUCKET_ACTIONS if any("/" not in text for text in texts) else frozenset()
        on_objects = (
            OBJECT_ACTIONS if any("/" in text or _has_wildcard_or_variable(text) for text in texts) else frozenset()
        )
        if wrong := statement.actions.outside(on_buckets | on_objects):
            raise malformed_policy("Action does not apply to any resource(s) in statement", "Action", value=wrong)
    asks_listing = any(condition.key in _LISTING_KEYS for condition in statement.conditions)
    if asks_listing and not any(map(statement.actions.include, LISTING_ACTIONS)):
        raise malformed_policy(
            "Conditions do not apply to combination of actions and resources in statement", "Condition"
        )


def _has_wildcard_or_variable(text: str) -> bool:
    """Whether a resource without a slash can match objects."""
    return any(character in text for character in "*?$")


def check_trust_policy(policy: Policy) -> None:
    """Raises MalformedPolicy unless the policy contains only actions of trust policies."""
    for statement in policy.statements:
        if not statement.negation.action and not statement.actions.are_all_in(TRUST_ACTIONS):
            raise malformed_policy(
                "AssumeRole policy may only specify STS AssumeRole actions.", "Statement", statement.index, "Action"
            )


def _is_of_bucket(text: str, bucket: str) -> bool:
    if text == "*":
        return True
    name, _, _ = text.removeprefix(_S3_ARNS).partition("/")
    return text.startswith(_S3_ARNS) and parse_pattern(name).matches(bucket)


# --- JSON


def _json(text: str, bytes_max: int) -> _Object:
    try:
        if len(text.encode()) > bytes_max:
            raise malformed_policy(f"Policy exceeds the maximum allowed document size of {bytes_max} bytes.")
        if not text.lstrip(" \t\r\n").startswith("{"):
            raise S3Error("MalformedPolicy")
        root = json.loads(text, object_pairs_hook=_members, parse_constant=_refuse_constant)
    except (ValueError, RecursionError):
        # Not encodable as UTF-8, not JSON, a number with thousands of digits, or nested too deeply.
        raise malformed_policy("This policy contains invalid Json") from None
    _check_shape(root, 0)
    return _object(root, "Policy")


def _members(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise malformed_policy("Duplicate keys are not allowed in a policy")
    return members


def _refuse_constant(name: str) -> None:
    raise ValueError(name)


def _check_shape(value: object, depth: int) -> None:
    """Raises MalformedPolicy for deep nesting, and for texts that cannot be written again (lone surrogates)."""
    if depth > limits.POLICY_DEPTH_MAX:
        raise malformed_policy("Policy is nested too deeply")
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise malformed_policy("This policy contains invalid Json") from None
    elif isinstance(value, list):
        for item in value:
            _check_shape(item, depth + 1)
    elif isinstance(value, dict):
        for name, item in value.items():
            _check_shape(name, depth + 1)
            _check_shape(item, depth + 1)


def _object(value: object, what: str) -> _Object:
    if not isinstance(value, dict):
        raise malformed_policy(f"{what} must be a JSON object")
    return value


def _text(element: _Object, name: str) -> str:
    value = element.get(name, "")
    if not isinstance(value, str):
        raise malformed_policy(f"Invalid policy syntax: {name} must be a string")
    return value


def _shown(name: str) -> str:
    return name[:64]


def _texts(value: object, wrong: str, element: str) -> tuple[str, ...]:
    """One text, or a list with at least one. Raises MalformedPolicy with the message `wrong`."""
    values = value if isinstance(value, list) else [value]
    if not values or not all(
        isinstance(text, str) and text and len(text) <= limits.POLICY_PATTERN_CHARS_MAX for text in values
    ):
        raise malformed_policy(wrong, element)
    return tuple(dict.fromkeys(values))


# --- statements


def _statement_at(entry: object, index: int, kind: str, variables: bool) -> Statement:
    """The statement. A fault's path begins at the policy."""
    try:
        return _statement(entry, index, kind, variables)
    except PolicyFault as fault:
        raise fault.below("Statement", index) from None


def _statement(entry: object, index: int, kind: str, variables: bool) -> Statement:
    element = _object(entry, "Statement")
    if unknown := element.keys() - _STATEMENT_ELEMENTS:
        raise malformed_policy(f"Policy has an unknown field {_shown(min(unknown))}", min(unknown))
    if "Effect" not in element:
        raise malformed_policy("Missing required field Effect")
    effect = element["Effect"]
    if effect not in ("Allow", "Deny"):
        raise malformed_policy(f"Invalid effect: {_shown(str(effect))}", "Effect")
    audience = _audience(element, kind)
    action, actions = _element_or_negation(element, "Action")
    resources = _resources(element, kind, variables)
    negation = Negation("NotPrincipal" in element, action == "NotAction", "NotResource" in element)
    conditions = _conditions(element.get("Condition", {}), variables)
    texts = _texts(actions, "Policy has invalid action", action)
    try:
        action_element = Actions(texts)
    except ValueError:
        wrong = next(text for text in texts if not _FORM.fullmatch(text.lower()))
        raise malformed_policy("Policy has invalid action", action, value=wrong) from None
    return Statement(
        _text(element, "Sid"), index, effect == "Allow", audience, action_element, resources, conditions, negation
    )


def _element_or_negation(element: _Object, name: str) -> tuple[str, object]:
    """The element `name` or its negation; exactly one must be present."""
    found = [element_name for element_name in (name, f"Not{name}") if element_name in element]
    if not found:
        raise malformed_policy(f"Missing required field {name}")
    if len(found) > 1:
        raise malformed_policy(f"Policy has both {name} and Not{name}", f"Not{name}")
    return found[0], element[found[0]]


def _audience(element: _Object, kind: str) -> PrincipalElement | None:
    if kind == IDENTITY_POLICY:
        if "Principal" in element or "NotPrincipal" in element:
            raise malformed_policy("Policy document should not specify a principal.", "Principal")
        return None
    name, value = _element_or_negation(element, "Principal")
    wrong = "Invalid principal in policy"
    if value == "*":
        return PrincipalElement([("*", "*")])
    if not isinstance(value, dict) or not value or value.keys() - _PRINCIPAL_KINDS:
        raise malformed_policy(wrong, name)
    named = [(kind, text) for kind, texts in value.items() for text in _texts(texts, wrong, name)]
    try:
        return PrincipalElement(named)
    except ValueError:
        raise malformed_policy(wrong, name, value=next(filter(_is_malformed_principal, named))[1]) from None


def _is_malformed_principal(named: tuple[str, str]) -> bool:
    try:
        PrincipalElement([named])
    except ValueError:
        return True
    return False


def _resources(element: _Object, kind: str, variables: bool) -> tuple[ResourcePattern, ...] | None:
    if kind == TRUST_POLICY:
        if "Resource" in element or "NotResource" in element:
            raise malformed_policy("Has prohibited field Resource", "Resource")
        return None
    name, value = _element_or_negation(element, "Resource")
    wrong = "Policy has invalid resource"
    return tuple(_resource(text, variables, name) for text in _texts(value, wrong, name))


def _resource(text: str, variables: bool, element: str) -> ResourcePattern:
    wrong = malformed_policy("Policy has invalid resource", element, value=text)
    try:
        parts = parse_template(text, variables, wildcards=True)
    except ValueError:
        raise wrong from None
    # With a placeholder for each variable, the ARN must have every segment.
    tokens = tuple("x" if isinstance(part, tuple) else part for part in parts)
    if not ArnPattern(tokens).whole or (text != "*" and not text.startswith("arn:")):
        raise wrong
    return ResourcePattern(text, parts)


def _conditions(value: object, variables: bool) -> tuple[PolicyCondition, ...]:
    conditions: list[PolicyCondition] = []
    for name, block in _object(value, "Condition").items():
        try:
            operator = parse_operator(name)
        except ValueError:
            raise malformed_policy(f"Invalid Condition type : {_shown(name)}", "Condition", name) from None
        for key, values in _object(block, "Condition").items():
            family, colon, rest = key.partition(":")
            if not (family and colon and rest) or len(key) > limits.POLICY_PATTERN_CHARS_MAX:
                raise malformed_policy("Policy has an invalid condition key", "Condition", name, key)
            try:
                conditions.append(PolicyCondition(operator, canonical_key(key), _values(values), variables))
            except ValueError:
                message = f"Policy has an invalid condition value for {_shown(key)}"
                raise malformed_policy(message, "Condition", name, key) from None
    return tuple(conditions)


def _values(value: object) -> tuple[str, ...]:
    """Texts, numbers and booleans as texts. Raises ValueError."""
    values = value if isinstance(value, list) else [value]
    texts: list[str] = []
    for item in values:
        if isinstance(item, bool):
            texts.append("true" if item else "false")
        elif isinstance(item, str | int | float) and len(str(item)) <= limits.POLICY_PATTERN_CHARS_MAX:
            texts.append(str(item))
        else:
            raise ValueError("not a value")
    if not texts:
        raise ValueError("no value")
    return tuple(texts)


def _iam_equivalents(action: str) -> tuple[str, ...]:
    """The IAM actions that do the same as an action of the admin API, in lower case."""
    name = action[len(_ADMIN) :]
    if name == "createownkey":
        return ("iam:createaccesskey",)
    if name == "updateoidcprovider":
        return (
            f"iam:{name}",
            "iam:addclientidtoopenidconnectprovider",
            "iam:removeclientidfromopenidconnectprovider",
            "iam:updateopenidconnectproviderthumbprint",
        )
    return f"iam:{name}", f"iam:{name.replace('oidcprovider', 'openidconnectprovider')}"
