"""IAM requests: parameters, permission checks and paging. Responses of IAM and STS: their documents and errors.

The query API takes forms: parameters come URL-encoded in the body or, for presigned requests, in the query string.
"""

import base64
import binascii
import hashlib
import re
from base64 import b32encode
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, TypeVar
from urllib.parse import quote, unquote_to_bytes

from app.core import limits
from app.core.cluster import (
    AccessKey,
    Account,
    Entity,
    Group,
    ManagedPolicy,
    PolicyVersion,
    Role,
    User,
    Who,
    entity_arn,
)
from app.core.cluster.state import BUILT_IN_POLICIES, BUILT_IN_POLICY_PREFIX, ENTITY_FIELDS
from app.core.errors import CommandRefused, S3Error
from app.core.limits import QUERY_MARKER_CHARS_MAX, QUERY_PARAMETERS_MAX
from app.core.model import iso_time
from app.core.policy.conditions import tag_condition_keys
from app.core.s3.xml import Writer, replace_invalid_characters
from app.services.auth.authorization import AuthorizationRequest, require_allowed, with_entity_keys
from app.services.context import RequestContext
from app.services.iam.iam import Accounts, Iam

QueryForm = Mapping[str, str]
"""Decoded parameters, including Action and Version."""
_CONTENT_TYPE: Final = "application/x-www-form-urlencoded"


def is_form(method: str, target: str, content_type: str) -> bool:
    """Whether a request is for IAM or STS: a form posted to "/", or "/" with an Action in the query."""
    path, _, query = target.partition("?")
    if path != "/":
        return False
    if method == "POST" and content_type.partition(";")[0].strip().lower() == _CONTENT_TYPE:
        return True
    return method in ("GET", "POST") and any(piece.startswith("Action=") for piece in query.split("&"))


def read_form(encoded: bytes) -> QueryForm:
    """The parameters. Raises S3Error InvalidArgument for too many, a repeated one, and text that is not UTF-8."""
    pieces = [piece for piece in encoded.split(b"&") if piece]
    if len(pieces) > QUERY_PARAMETERS_MAX:
        raise S3Error("InvalidArgument", "Too many parameters.")
    parameters: dict[str, str] = {}
    for piece in pieces:
        name, _, value = piece.partition(b"=")
        key = _decode(name)
        if key in parameters:
            raise S3Error("InvalidArgument", "A parameter was given more than once.")
        parameters[key] = _decode(value)
    return parameters


def has_unread_members(form: QueryForm, name: str, read: Collection[str]) -> bool:
    """Whether the form has parameters of the list `name` that are not in `read`, as their numbers have a gap or exceed
    the limit. They must be refused, not ignored: one could be a policy that restricts a session."""
    return any(parameter.startswith(f"{name}.") and parameter not in read for parameter in form)


def _decode(raw: bytes) -> str:
    try:
        return unquote_to_bytes(raw.replace(b"+", b" ")).decode()
    except UnicodeDecodeError:
        raise S3Error("InvalidArgument", "A parameter is not UTF-8.") from None


# Response documents, and errors with the codes of IAM and STS.


ResultValues = Mapping[str, "str | int | ResultValues | Sequence[str | ResultValues]"]
"""The elements of a Result, in order. Values are texts, numbers, nested elements, or lists of <member> elements."""


class EntryMap(dict[str, "str | int"]):
    """A map, written as <entry> elements with <key> and <value>."""


_ERROR_CODES: Final = {
    "AccessDenied": ("AccessDenied", 403),
    "AuthorizationHeaderMalformed": ("IncompleteSignature", 400),
    "AuthorizationQueryParametersError": ("IncompleteSignature", 400),
    "ExpiredToken": ("ExpiredToken", 403),
    "InvalidAccessKeyId": ("InvalidClientTokenId", 403),
    "InvalidToken": ("InvalidClientTokenId", 403),
    "InvalidArgument": ("InvalidParameterValue", 400),
    "MaxMessageLengthExceeded": ("RequestEntityTooLarge", 413),
    "MissingAuthenticationToken": ("MissingAuthenticationToken", 403),
    "RequestTimeTooSkewed": ("SignatureDoesNotMatch", 403),
    "XAmzContentSHA256Mismatch": ("SignatureDoesNotMatch", 403),
    "SlowDown": ("Throttling", 503),
    "InternalError": ("InternalFailure", 500),
}
_MESSAGES: Final = {"InvalidClientTokenId": "The security token included in the request is invalid"}


def result_document(action: str, namespace: str, values: ResultValues, request_id: str) -> bytes:
    """Serialize `<ActionResponse>` with `<ActionResult>` and the request id."""
    writer = Writer(f"{action}Response", namespace)
    # Written even if empty: some clients require it.
    writer.open(f"{action}Result")
    _write(writer, values)
    writer.close(f"{action}Result")
    writer.open("ResponseMetadata")
    writer.text("RequestId", request_id)
    writer.close("ResponseMetadata")
    return writer.document()


def translate_error(code: str, status: int, message: str) -> tuple[str, int, str]:
    """Code, status and message that IAM and STS use for an S3 error."""
    known = _ERROR_CODES.get(code, (code, status))
    return known[0], known[1], _MESSAGES.get(known[0], message)


def query_error_document(code: str, status: int, message: str, namespace: str, request_id: str) -> bytes:
    """Serialize an error as `<ErrorResponse>`."""
    writer = Writer("ErrorResponse", namespace)
    writer.open("Error")
    writer.text("Type", "Sender" if status < 500 else "Receiver")
    writer.text("Code", code)
    writer.text("Message", replace_invalid_characters(message))
    writer.close("Error")
    writer.text("RequestId", request_id)
    return writer.document()


def _write(writer: Writer, values: ResultValues) -> None:
    for name, value in values.items():
        _element(writer, name, value)


def _element(writer: Writer, name: str, value: "str | int | ResultValues | Sequence[str | ResultValues]") -> None:
    if isinstance(value, bool):
        writer.flag(name, value)
    elif isinstance(value, str | int):
        writer.text(name, value)
    else:
        writer.open(name)
        if isinstance(value, EntryMap):
            for key, entry_value in value.items():
                _element(writer, "entry", {"key": key, "value": entry_value})
        elif isinstance(value, Mapping):
            _write(writer, value)
        else:
            for item in value:
                _element(writer, "member", item)
        writer.close(name)


# IAM requests.


E = TypeVar("E", bound=Entity)
ConditionKeys = Mapping[str, tuple[str, ...]]
_NONE: Final[ConditionKeys] = {}
_NUMBER: Final = re.compile(r"[0-9]{1,9}", re.ASCII)
_PREFIX: Final = re.compile(r"/[\x21-\x7f]{0,511}", re.ASCII)


class IamUseCases(NamedTuple):
    """The use cases that IAM's actions call. `last_used(access_key)`: when any node last accepted a request signed
    with it, in ms since the epoch; None if unknown."""

    iam: Iam
    control: Accounts
    last_used: Callable[[str], int | None]


class EntityKind(NamedTuple):
    """The names that the IAM API uses for one kind of entity.

    `kind`: as in ARNs, "user". `parameter`: that names one, "UserName". `word`: as in actions, "User".
    """

    kind: str
    parameter: str
    word: str


USER: Final = EntityKind("user", "UserName", "User")
GROUP: Final = EntityKind("group", "GroupName", "Group")
ROLE: Final = EntityKind("role", "RoleName", "Role")


class IamRequest:
    """Methods raise CommandRefused ValidationError for malformed parameters, and S3Error AccessDenied."""

    def __init__(self, use: IamUseCases, call: RequestContext, form: QueryForm) -> None:
        self.use_cases = use
        self.call = call
        self.form = form
        self.action = form["Action"]

    @property
    def account(self) -> Account:
        """The caller's account, in its current state."""
        return self.use_cases.iam.account_of_id(self.call.caller.account_id)

    # --- parameters

    def text(self, name: str, default: str = "") -> str:
        """An optional parameter."""
        return self.form.get(name, default)

    def required(self, name: str) -> str:
        """A parameter that must be there and not be empty."""
        value = self.form.get(name, "")
        if not value:
            shown = name[0].lower() + name[1:]
            text = f"Value null at '{shown}' failed to satisfy constraint: Member must not be null"
            raise CommandRefused("ValidationError", f"1 validation error detected: {text}")
        return value

    def flag(self, name: str) -> bool:
        """A boolean parameter, false if it is missing."""
        value = self.form.get(name, "false").lower()
        if value not in ("true", "false"):
            raise CommandRefused("ValidationError", f"{name} must be true or false.")
        return value == "true"

    def number(self, name: str, default: int) -> int:
        """A non-negative integer parameter."""
        value = self.form.get(name)
        if value is None:
            return default
        if not _NUMBER.fullmatch(value):
            raise CommandRefused("ValidationError", f"{name} must be a number.")
        return int(value)

    def one_of(self, name: str, *choices: str) -> str:
        """A parameter with one of these values, "" if it is missing."""
        value = self.form.get(name, "")
        if value and value not in choices:
            raise CommandRefused("ValidationError", f"{name} must be one of {', '.join(choices)}.")
        return value

    def members(self, name: str) -> tuple[str, ...]:
        """The values of a list, `NAME.member.1` and so on. QUERY_PARAMETERS_MAX limits their number."""
        values: list[str] = []
        while (value := self.form.get(f"{name}.member.{len(values) + 1}")) is not None:
            values.append(value)
        self._require_list(name, {f"{name}.member.{number + 1}" for number in range(len(values))})
        return tuple(values)

    def tag_keys(self) -> tuple[str, ...]:
        """The list TagKeys. Raises ValidationError for more than ENTITY_TAGS_MAX."""
        keys = self.members("TagKeys")
        _check_count("tagKeys", len(keys))
        return keys

    def _require_list(self, name: str, read: Collection[str]) -> None:
        if has_unread_members(self.form, name, read):
            raise CommandRefused("ValidationError", f"Number the members of {name} consecutively, starting at 1.")

    def tags(self) -> dict[str, str]:
        """Parse `Tags.member.1.Key`, `Tags.member.1.Value` and so on. Keys must differ in more than case, as on AWS."""
        tags: dict[str, str] = {}
        number = 1
        while (key := self.form.get(f"Tags.member.{number}.Key")) is not None:
            if any(other.lower() == key.lower() for other in tags):
                text = "Duplicate tag keys found. Please note that Tag keys are case insensitive."
                raise CommandRefused("ValidationError", text)
            tags[key] = self.form.get(f"Tags.member.{number}.Value", "")
            number += 1
        self._require_list("Tags", {f"Tags.member.{at}.{part}" for at in range(1, number) for part in ("Key", "Value")})
        _check_count("tags", len(tags))
        return tags

    def path_prefix(self) -> str:
        """PathPrefix, "/" if it is missing."""
        prefix = self.form.get("PathPrefix", "/")
        if not _PREFIX.fullmatch(prefix):
            raise CommandRefused("ValidationError", "The specified value for pathPrefix is invalid.")
        return prefix

    # --- permissions

    def arn(self, rest: str) -> str:
        """An ARN in the caller's account."""
        return f"arn:aws:iam::{self.call.caller.account_id}:{rest}"

    def require_allowed(
        self, resource: str, entity: Entity | None = None, keys: ConditionKeys = _NONE, action: str = ""
    ) -> None:
        """Raises AccessDenied unless the caller may perform the request's action, or `action`, on the resource.

        `entity`: the resource's, if it exists. Policies can have conditions on its tags and boundary.
        """
        permission = AuthorizationRequest(f"iam:{action or self.action}", resource, self.call.caller.account_id, keys)
        require_allowed(self.call, with_entity_keys(permission, entity))

    def find_entity(self, kind: str, name: str) -> Entity | None:
        """The entity of that name, None if there is none. An exact match wins over one in other case."""
        entities: Mapping[str, Entity] = getattr(self.account, ENTITY_FIELDS[kind])
        lower_name = name.lower()
        return entities.get(name) or next(
            (entity for entity in entities.values() if entity.name.lower() == lower_name), None
        )

    def authorized_entity(self, kind: type[E], what: EntityKind, keys: ConditionKeys = _NONE) -> tuple[Who, E]:
        """The entity that the request names. Raises AccessDenied, and only for authorized callers NoSuchEntity: others
        must not learn which names exist."""
        name = self.required(what.parameter)
        entity = self.find_entity(what.kind, name)
        self.require_allowed(self.arn_of(what.kind, name, entity), entity, keys)
        if not isinstance(entity, kind):
            raise CommandRefused("NoSuchEntity", f"The {what.kind} with name {name} cannot be found.")
        return Who(self.account.name, what.kind, entity.name), entity

    def arn_of(self, kind: str, name: str, entity: Entity | None) -> str:
        """The entity's ARN; for None, the ARN that an entity of that name would have."""
        return self.arn(f"{kind}/{name}") if entity is None else entity_arn(self.account.account_id, entity)

    def require_creation_allowed(self, kind: EntityKind, name: str, boundary: str = "") -> dict[str, str]:
        """Raises AccessDenied unless the caller may create this entity with the request's tags. Returns the tags."""
        tags = self.tags()
        keys = tag_condition_keys(tags)
        if boundary:
            keys["iam:permissionsboundary"] = (boundary,)
        resource = self.arn(f"{kind.kind}{self.text('Path', '/')}{name}")
        self.require_allowed(resource, keys=keys)
        if tags:
            self.require_allowed(resource, keys=keys, action=f"Tag{kind.word}")
        return tags


def _check_count(name: str, count: int) -> None:
    if count > limits.ENTITY_TAGS_MAX:
        text = f"Value at '{name}' failed to satisfy constraint: Member must have length less than or equal to"
        raise CommandRefused("ValidationError", f"1 validation error detected: {text} {limits.ENTITY_TAGS_MAX}")


IamAction = Callable[[IamRequest], ResultValues]
"""Performs an action and returns the elements of its Result."""


def unsupported_action(name: str) -> IamAction:
    """An IAM action that this server does not implement. Raises NotImplemented."""

    def refuse(_: IamRequest) -> ResultValues:
        raise S3Error("NotImplemented", f"{name} is not implemented by this server.")

    return refuse


def parse_max_items(request: IamRequest) -> int:
    """The page size. Raises ValidationError unless it is in 1..QUERY_ITEMS_MAX."""
    limit = request.number("MaxItems", limits.QUERY_ITEMS)
    if not 1 <= limit <= limits.QUERY_ITEMS_MAX:
        raise CommandRefused("ValidationError", f"MaxItems must be in 1..{limits.QUERY_ITEMS_MAX}.")
    return limit


# Paging.


T = TypeVar("T")


def paginate(request: IamRequest, entries: Iterable[tuple[str, T]]) -> tuple[list[T], ResultValues]:
    """(entries of the request's page, IsTruncated and Marker for the response).

    `entries`: pairs of a unique position, usually a name, and a value. Positions are sorted without regard to case, as
    on AWS.
    """
    limit, after = parse_max_items(request), _decode_marker(request.text("Marker"))
    ordered = sorted((((place.lower(), place), entry) for place, entry in entries), key=lambda entry: entry[0])
    if after:
        ordered = [entry for entry in ordered if entry[0] > (after.lower(), after)]
    page = ordered[:limit]
    if len(ordered) <= limit:
        return [entry for _, entry in page], {"IsTruncated": False}
    marker = base64.urlsafe_b64encode(page[-1][0][1].encode()).decode()
    return [entry for _, entry in page], {"IsTruncated": True, "Marker": marker}


def _decode_marker(marker: str) -> str:
    if len(marker) > QUERY_MARKER_CHARS_MAX:
        raise CommandRefused("ValidationError", "Invalid Marker.")
    try:
        return base64.b64decode(marker.encode("ascii"), altchars=b"-_", validate=True).decode()
    except (binascii.Error, UnicodeError):
        raise CommandRefused("ValidationError", "Invalid Marker.") from None


# Entities in responses.


BUILT_IN_MS: Final = 1_423_247_986_000
"""When AWS created AdministratorAccess. All built-in policies have this date here."""


def encode_policy_text(text: str) -> str:
    """A policy's text, percent-encoded (RFC 3986)."""
    return quote(text, safe="")


def tag_values(tags: Mapping[str, str]) -> list[ResultValues]:
    return [{"Key": key, "Value": value} for key, value in sorted(tags.items())]


def _boundary_and_tags(entity: User | Role, tagged: bool) -> dict[str, ResultValues | Sequence[ResultValues]]:
    values: dict[str, ResultValues | Sequence[ResultValues]] = {}
    if entity.boundary:
        values["PermissionsBoundary"] = {
            "PermissionsBoundaryType": "Policy",
            "PermissionsBoundaryArn": entity.boundary,
        }
    if tagged and entity.tags:
        values["Tags"] = tag_values(entity.tags)
    return values


def user_values(account: Account, user: User, *, tagged: bool = True) -> ResultValues:
    """Return the response fields of a user. `tagged`: with tags, which lists leave out."""
    return {
        "Path": user.path,
        "UserName": user.name,
        "UserId": user.unique_id,
        "Arn": entity_arn(account.account_id, user),
        "CreateDate": iso_time(user.created_ms),
        **_boundary_and_tags(user, tagged),
    }


def root_values(account: Account) -> ResultValues:
    """An account's root, in the response of GetUser."""
    return {
        "Path": "/",
        "UserId": account.account_id,
        "Arn": f"arn:aws:iam::{account.account_id}:root",
        "CreateDate": iso_time(account.created_ms),
    }


def group_values(account: Account, group: Group) -> ResultValues:
    return {
        "Path": group.path,
        "GroupName": group.name,
        "GroupId": group.unique_id,
        "Arn": entity_arn(account.account_id, group),
        "CreateDate": iso_time(group.created_ms),
    }


def role_values(account: Account, role: Role, trust: str, *, tagged: bool = True) -> ResultValues:
    """Return the response fields of a role.

    `trust`: the trust policy, with names in place of ids. `tagged`: with tags, which lists leave out.
    """
    description = {"Description": role.description} if role.description else {}
    return {
        "Path": role.path,
        "RoleName": role.name,
        "RoleId": role.unique_id,
        "Arn": entity_arn(account.account_id, role),
        "CreateDate": iso_time(role.created_ms),
        "AssumeRolePolicyDocument": encode_policy_text(trust),
        **description,
        "MaxSessionDuration": role.session_seconds_max,
        **_boundary_and_tags(role, tagged),
    }


def access_key_values(holder: str, key: AccessKey) -> ResultValues:
    """An access key, without its secret. `holder`: the user's name, "" for the account's root."""
    user_name = {"UserName": holder} if holder else {}
    return {
        **user_name,
        "AccessKeyId": key.access_key,
        "Status": key.status,
        "CreateDate": iso_time(key.created_ms),
    }


class PolicyUses(NamedTuple):
    """By ARN of a managed policy: how often it is attached, and how often it is a boundary."""

    attached: Counter[str]
    boundaries: Counter[str]


NO_POLICY_USES: Final = PolicyUses(Counter(), Counter())


def count_policy_uses(account: Account) -> PolicyUses:
    """Counts the uses of all policies. Call it once for a list."""
    holders: list[User | Group | Role] = [*account.users.values(), *account.groups.values(), *account.roles.values()]
    with_boundary: list[User | Role] = [*account.users.values(), *account.roles.values()]
    return PolicyUses(
        Counter(policy_arn for holder in holders for policy_arn in holder.attached),
        Counter(holder.boundary for holder in with_boundary if holder.boundary),
    )


def policy_values(account: Account, policy: ManagedPolicy, uses: PolicyUses, *, whole: bool = True) -> ResultValues:
    """Return the response fields of a managed policy. `whole`: with description and tags, which lists leave out."""
    policy_arn = arn_of_policy(account, policy)
    details: dict[str, str | Sequence[ResultValues]] = {}
    if whole and policy.description:
        details["Description"] = policy.description
    if whole and policy.tags:
        details["Tags"] = tag_values(policy.tags)
    return {
        "PolicyName": policy.name,
        "PolicyId": policy.unique_id,
        "Arn": policy_arn,
        "Path": policy.path,
        "DefaultVersionId": policy.default,
        "AttachmentCount": uses.attached[policy_arn],
        "PermissionsBoundaryUsageCount": uses.boundaries[policy_arn],
        "IsAttachable": True,
        "CreateDate": iso_time(policy.created_ms),
        "UpdateDate": iso_time(max(version.created_ms for version in policy.versions)),
        **details,
    }


def policy_version_values(policy: ManagedPolicy, version: PolicyVersion, *, whole: bool = True) -> ResultValues:
    """Return the response fields of a policy version. `whole`: with the policy's text."""
    text = {"Document": encode_policy_text(version.text)} if whole else {}
    return {
        **text,
        "VersionId": version.version_id,
        "IsDefaultVersion": version.version_id == policy.default,
        "CreateDate": iso_time(version.created_ms),
    }


def arn_of_policy(account: Account, policy: ManagedPolicy) -> str:
    """The ARN of a policy of the account, or of a built-in one."""
    built_in = BUILT_IN_MANAGED_POLICIES.get(BUILT_IN_POLICY_PREFIX + policy.name)
    return BUILT_IN_POLICY_PREFIX + policy.name if built_in is policy else entity_arn(account.account_id, policy)


def _built_in(name: str, text: str) -> ManagedPolicy:
    letters = b32encode(hashlib.sha256(name.encode()).digest()).decode()[:17]
    return ManagedPolicy(name, f"ANPA{letters}", BUILT_IN_MS, (PolicyVersion("v1", text, BUILT_IN_MS),))


BUILT_IN_MANAGED_POLICIES: Final[Mapping[str, ManagedPolicy]] = {
    policy_arn: _built_in(policy_arn.removeprefix(BUILT_IN_POLICY_PREFIX), text)
    for policy_arn, text in BUILT_IN_POLICIES.items()
}
"""The built-in policies by ARN."""
