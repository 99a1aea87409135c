"""A call of MinIO's admin API as its handler sees it, and the declaration of a route.

Calls are authorized with the actions and resources of ZapFS's own admin API, so one policy governs both.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from app.api.minio.sealing import BodySealer, DerivedKey
from app.api.wsgi import Response
from app.core.cluster import Entity, entity_arn
from app.core.errors import CommandRefused, S3Error
from app.core.policy.minio import ADMIN_CALL_KEY
from app.core.typed_text import parse_json
from app.services.auth.authentication import Authenticator, CredentialStore
from app.services.auth.authorization import AuthorizationRequest, evaluate, require_allowed, with_entity_keys
from app.services.cluster.availability import Availability
from app.services.context import CommandSubmitter, RequestContext
from app.services.iam.identity_import import Sealing
from app.services.iam.minio_identities import MinioIdentities
from app.services.limits import BucketSummaries

T = TypeVar("T")
NO_KEYS: Final[Mapping[str, tuple[str, ...]]] = {}
_TYPE_NAMES: Final = {str: "a string", int: "a number", bool: "true or false", list: "a list", dict: "an object"}


class AdminDeps(NamedTuple):
    """The dependencies of MinIO's admin API.

    `availability`: with its details; raises Unavailable. `catch_up`: waits for changes made at other gateways.
    """

    authenticator: Authenticator
    credentials: CredentialStore
    submitter: CommandSubmitter
    secrets: Sealing
    bodies: BodySealer
    buckets: BucketSummaries
    availability: Callable[[], Availability]
    catch_up: Callable[[], object]


class AdminRoute(NamedTuple):
    """A route of MinIO's admin API.

    `path`: after /minio/admin/v3/. `operation`: in logs, metrics and the audit log. `actions`: those that allow the
    call at MinIO. `parameters`: all that the query may have.
    """

    method: str
    path: str
    operation: str
    actions: tuple[str, ...]
    handler: Callable[["AdminCall"], Response]
    parameters: tuple[str, ...] = ()


class Fields:
    """The members of a JSON object. Raises NotImplemented for one that has a value and is not among `known`."""

    def __init__(self, document: object, known: Sequence[str]) -> None:
        if not isinstance(document, dict):
            raise invalid("The body is not a JSON object.")
        for name, value in document.items():
            if value and name not in known:
                raise S3Error("NotImplemented", f"ZapFS does not support the option {name[:64]!a} of this call.")
        self.values = document

    def get(self, name: str, default: T) -> T:
        """A member of the type of `default`, which also stands for null."""
        value = self.values.get(name)
        if value is not None and type(value) is not type(default):
            raise invalid(f"{name} must be {_TYPE_NAMES[type(default)]}.")
        return default if value is None else value

    def has(self, name: str) -> bool:
        return self.values.get(name) is not None

    def names(self, name: str) -> list[str]:
        """A list of strings, without repetitions."""
        values: list[Any] = self.get(name, [])
        if not all(isinstance(value, str) for value in values):
            raise invalid(f"{name} must be a list of strings.")
        return list(dict.fromkeys(values))


@dataclass(slots=True, repr=False)
class AdminCall:
    """An authenticated call. A handler authorizes it before it reveals or changes anything. `secret`: the caller's.
    `actions`: see AdminRoute; a handler narrows them where they depend on the arguments."""

    deps: AdminDeps
    context: RequestContext
    identities: MinioIdentities
    query: Mapping[str, list[str]]
    body: bytes
    secret: str
    actions: tuple[str, ...]
    is_authorized: bool = field(default=False, init=False)
    _key: DerivedKey | None = field(default=None, init=False)

    def parameter(self, name: str) -> str:
        """The only value of a query parameter, "" without one."""
        values = self.query.get(name, [""])
        if len(values) > 1:
            raise invalid(f"The parameter {name} was given more than once.")
        return values[0]

    # --- authorization

    def require(self, action: str, resource: Entity | str, keys: Mapping[str, tuple[str, ...]] = NO_KEYS) -> None:
        """Raises AccessDenied. `resource`: an entity; "user/ann" for one that does not exist, "user/*" for all; or an
        ARN of the whole system."""
        require_allowed(self.context, self._authorization(action, resource, keys))
        self.is_authorized = True

    def allows(self, action: str, resource: Entity | str) -> bool:
        """Whether `require` would succeed."""
        return evaluate(self.context, self._authorization(action, resource, NO_KEYS)).allowed

    def require_any(self, *choices: tuple[str, Entity | str]) -> None:
        """Require one of several pairs of action and resource."""
        self.require(*next((choice for choice in choices if self.allows(*choice)), choices[0]))

    def require_operator(self, action: str, path: str) -> None:
        """For actions on the whole system. `path`: of the same operation in ZapFS's admin API."""
        if not self.identities.account.root:
            raise S3Error("AccessDenied", "This operation requires the operator's account.")
        self.require(action, system_arn(path))

    def _authorization(
        self, action: str, resource: Entity | str, keys: Mapping[str, tuple[str, ...]]
    ) -> AuthorizationRequest:
        account_id, keys = self.context.caller.account_id, {**keys, ADMIN_CALL_KEY: self.actions}
        if not isinstance(resource, str):
            request = AuthorizationRequest(f"admin:{action}", entity_arn(account_id, resource), account_id, keys)
            return with_entity_keys(request, resource)
        if resource.startswith("arn:"):
            return AuthorizationRequest(f"admin:{action}", resource, "", keys)
        return AuthorizationRequest(f"admin:{action}", f"arn:aws:iam::{account_id}:{resource}", account_id, keys)

    # --- bodies

    def document(self) -> object:
        """The JSON value of a plain body."""
        document = _parsed(self.body)
        self._note({"document": document})
        return document

    def plain_fields(self, *known: str) -> Fields:
        """The members of a plain body."""
        return self._fields(self.body, known)

    def sealed_fields(self, *known: str) -> Fields:
        """The members of a sealed body."""
        self._check_authorized()
        content, self._key = self.deps.bodies.open(self.secret, self.body)
        return self._fields(content, known)

    def _fields(self, content: bytes, known: Sequence[str]) -> Fields:
        fields = Fields(_parsed(content), known)
        self._note({name: fields.values[name] for name in known if fields.has(name)})
        return fields

    def _note(self, parameters: Mapping[str, object]) -> None:
        self.context.stages.parameters = {**self.context.stages.parameters, **parameters}

    def sealed_response(self, value: object) -> Response:
        """After `sealed_fields` this derives no key, and so cannot fail after a change was made."""
        self._check_authorized()
        if self._key is not None and isinstance(value, dict):  # only changes have a sealed request
            self.context.stages.result = value
        key = self._key or self.deps.bodies.new_key(self.secret)
        body = self.deps.bodies.seal(key, json.dumps(value).encode())
        return Response(200, [("Content-Type", "application/octet-stream")], (body,), len(body))

    def _check_authorized(self) -> None:
        if not self.is_authorized:
            raise RuntimeError("a key derivation was requested before authorization")


def system_arn(path: str) -> str:
    """The resource of a path of ZapFS's admin API."""
    return f"arn:aws:zapfs:::{path}"


def json_response(value: object, status: int = 200) -> Response:
    body = json.dumps(value).encode()
    return Response(status, [("Content-Type", "application/json")], (body,), len(body))


def invalid(message: str) -> CommandRefused:
    return CommandRefused("InvalidInput", message)


def is_disabled(status: str) -> bool:
    """The meaning of a status in a request."""
    if status not in ("enabled", "on", "disabled", "off"):
        raise invalid("The status must be enabled or disabled.")
    return status in ("disabled", "off")


def _parsed(content: bytes) -> object:
    try:
        document = parse_json(content)
        json.dumps(document, ensure_ascii=False).encode()  # an unpaired surrogate could not be stored
    except UnicodeEncodeError:
        raise invalid("The body has an invalid Unicode escape.") from None
    except ValueError as error:
        raise invalid(f"The body {error}.") from None
    return document
