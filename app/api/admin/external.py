"""Endpoints for external users: their own access keys, and the test of a sign-in.

Manual: docs/reference/external-identity.md
"""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint, Shape, build_endpoints
from app.api.admin.iam import ACCOUNT_PARAMETER
from app.core.cluster import User
from app.core.cluster.people import claim_keys
from app.core.errors import S3Error
from app.core.limits import LDAP_NAME_CHARS_MAX, OWN_KEY_DAYS, OWN_KEY_DAYS_MAX
from app.core.model import iso_time
from app.services.context import RequestContext

if TYPE_CHECKING:
    from app.services.iam.own_keys import OwnKeys
    from app.services.iam.sign_in_trial import SignInTest


class NewOwnKeyShape(Shape):
    """A new access key of the caller. `name`: a label. `days`: its lifetime."""

    name: str = ""
    days: int = Field(OWN_KEY_DAYS, ge=1, le=OWN_KEY_DAYS_MAX)


class OwnKeyShape(Shape):
    """An access key of the caller. `status`: Active, Inactive or Expired."""

    access_key: str
    name: str
    status: str
    created: str
    expires: str


class CreatedOwnKeyShape(OwnKeyShape):
    """A new access key with its secret, which is never shown again."""

    secret_key: str


class OwnKeysShape(Shape):
    """The access keys of the caller."""

    access_keys: list[OwnKeyShape]


def own_key_shape(user: User, now_ms: int) -> OwnKeyShape:
    key, terms = user.keys[0], user.service
    return OwnKeyShape(
        access_key=key.access_key,
        name=terms.name,
        status="Expired" if terms.expires_ms <= now_ms else "Inactive" if user.disabled else key.status,
        created=iso_time(user.created_ms),
        expires=iso_time(terms.expires_ms),
    )


def own_key_endpoints(keys_of: Callable[[RequestContext], "OwnKeys"]) -> list[Endpoint]:
    """They need no Allow, but a policy can deny them."""

    def listed(request: AdminRequest) -> OwnKeysShape:
        call = request.call
        return OwnKeysShape(access_keys=[own_key_shape(key, call.now_ms) for key in keys_of(call).all()])

    def create(request: AdminRequest) -> CreatedOwnKeyShape:
        keys = keys_of(request.call)
        created = keys.create(request.body.name, request.body.days)
        shape = own_key_shape(keys.find(created.access_key), request.call.now_ms)
        return CreatedOwnKeyShape(**shape.model_dump(), secret_key=created.secret_key)

    def delete(request: AdminRequest) -> None:
        keys_of(request.call).delete(request.path_parameters["key"])

    path, summary = "/iam/own-keys", "Create an expiring access key for the caller."
    creation, *others = build_endpoints(
        {"s3_permissions": "the sign-in session of an external user"},
        ("POST", path, "CreateOwnKey", summary, create, NewOwnKeyShape, CreatedOwnKeyShape),
        ("GET", path, "ListOwnKeys", "List the caller's access keys.", listed, None, OwnKeysShape),
        ("DELETE", path + "/{key}", "DeleteOwnKey", "Delete an access key of the caller.", delete, None, None),
    )
    return [replace(creation, keys=lambda _, body: {"zapfs:keydays": (str(body.days),)}), *others]


class SignInTestShape(Shape):
    """The subject of a test: one of an LDAP login name, an OIDC token, and the URL of an issuer. An access token for
    UserInfo can follow the token after a space."""

    ldap_user: str = Field("", max_length=LDAP_NAME_CHARS_MAX)
    token: str = ""
    issuer: str = ""


class SignInOutcomeShape(Shape):
    """How a sign-in would end. `problem`: the cause of a failure, "" for success.

    `claims`: by condition key. `user`: "" before the first sign-in. `groups`, `policies`: those of the user. `roles`:
    the ARNs of the roles that the person can assume. `warning`: a risk of a provider that works.
    """

    problem: str
    warning: str = ""
    provider: str
    subject: str
    name: str
    claims: dict[str, list[str]]
    user: str
    groups: list[str]
    policies: list[str]
    roles: list[str]


def sign_in_test_endpoint(build_test: Callable[[], "SignInTest"]) -> Endpoint:
    """For the operator only, because it reveals the directory and errors of the network."""

    def run(request: AdminRequest) -> SignInOutcomeShape:
        username, token, issuer = request.body.ldap_user, request.body.token.strip(), request.body.issuer.strip()
        if sum(map(bool, (username, token, issuer))) != 1:
            raise S3Error("InvalidRequest", "Give exactly one of an LDAP user, a token and an issuer.")
        test = build_test()
        account = test.cluster.state().accounts[request.account]
        if username:
            outcome = test.of_ldap_user(request.call, account, username)
        else:
            outcome = test.of_token(request.call, account, token) if token else test.of_issuer(account, issuer)
        identity = outcome.identity
        return SignInOutcomeShape(
            problem=outcome.problem,
            warning=outcome.warning,
            **identity.person._asdict(),
            claims={key: list(values) for key, values in claim_keys(identity.provider, identity.claims).items()},
            user=outcome.user,
            groups=list(outcome.groups),
            policies=list(outcome.policies),
            roles=list(outcome.roles),
        )

    summary = "Show the claims, groups and policies that a sign-in would give, or the cause of its failure."
    endpoint = Endpoint("POST", "/sign-in/test", "SimulateSignIn", summary, run, SYSTEM_SCOPE, SignInTestShape)
    return replace(endpoint, response=SignInOutcomeShape, query=ACCOUNT_PARAMETER)
