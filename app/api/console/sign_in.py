"""Starts a session from an access key, LDAP credentials or an OIDC token."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple
from urllib.parse import urlencode

from defusedxml import ElementTree

from app.api.console.context import ApiError, s3_error
from app.core.cluster.people import Person
from app.core.limits import KIB
from app.ports.identity import ProvenIdentity
from app.ports.nodes import ConsoleNodes, NodeHttp
from app.services.auth.viewers import HEADER, Viewer, ViewerSeal
from app.services.iam.external_users import local_name

_STS: str = "{https://sts.amazonaws.com/doc/2011-06-15/}"


class SignInOptions(NamedTuple):
    """What the form offers. `directory`: users of the LDAP directory may sign in. `example`: the access key and secret
    of `zapfs server --dev`, otherwise ("", ""). `provider`: text of the button for the OIDC provider, "" without one.
    `roles`: ARNs of the roles to choose from there."""

    directory: bool = False
    example: tuple[str, str] = ("", "")
    provider: str = ""
    roles: tuple[str, ...] = ()


def chosen_arn(choice: str) -> str:
    """The RoleArn for an account's name or ID, or for a role's ARN; "" without a choice."""
    choice = choice.strip()
    return choice if not choice or choice.startswith("arn:") else f"arn:aws:iam::{choice}:root"


class SignIn:
    """Creates console sessions.

    `begin_with_key(access_key, secret)`: the token of a new session; raises S3Error for wrong credentials, and
    TooManyFailures after many of them.
    """

    def __init__(
        self,
        begin_with_key: Callable[[str, str], str],
        http: NodeHttp,
        nodes: ConsoleNodes,
        viewers: ViewerSeal,
        options: SignInOptions,
    ) -> None:
        self._begin_with_key = begin_with_key
        self._http = http
        self._nodes = nodes
        self._viewers = viewers
        self._options = options

    def options(self) -> SignInOptions:
        """What the form offers."""
        return self._options._replace(directory=self._nodes.directory())

    def begin(self, form: Mapping[str, str], viewer: Viewer) -> str:
        """The token of a new session. Raises S3Error, CommandRefused and ApiError."""
        if form.get("way") == "directory":
            return self._ask_sts(
                viewer,
                Action="AssumeRoleWithLDAPIdentity",
                LDAPUsername=form.get("username", ""),
                LDAPPassword=form.get("password", ""),
                RoleArn=chosen_arn(form.get("as", "")),
            )
        return self._begin_with_key(form.get("access_key", "").strip(), form.get("secret_key", "").strip())

    def begin_with_token(self, identity: ProvenIdentity, arn: str, viewer: Viewer) -> str:
        """The token of a new session for an ID token: as `arn`, or else as the person's user or the first role that
        trusts the person. Raises ApiError."""
        ask = partial(self._ask_sts, viewer, Action="AssumeRoleWithWebIdentity", WebIdentityToken=identity.token)
        ask = partial(ask, WebIdentityAccessToken=identity.access_token)
        roles = (arn,) if arn else self._options.roles
        try:
            return ask(RoleArn=arn, FallbackRoleArns="" if arn else " ".join(roles))
        except ApiError as refused:
            if refused.code not in ("ValidationError", "MissingParameter") or not roles:
                raise
        # A gateway of 0.3.0 needs one role and a session name.
        name = local_name(Person("", identity.name, identity.name))
        for role in roles[:-1]:
            try:
                return ask(RoleArn=role, RoleSessionName=name)
            except ApiError as refused:
                if refused.code != "AccessDenied":
                    raise
        return ask(RoleArn=roles[-1], RoleSessionName=name)

    def _ask_sts(self, viewer: Viewer, **parameters: str) -> str:
        """The session token that an unsigned action of STS returns."""
        body = urlencode(
            {"Version": "2011-06-15", **{name: text for name, text in parameters.items() if text}}
        ).encode()
        headers = {
            "content-type": "application/x-www-form-urlencoded",
            "content-length": str(len(body)),
            HEADER: self._viewers.write(viewer),
        }
        response = self._http.send(self._nodes.s3(), "POST", "/", headers, body)
        try:
            document = response.read(64 * KIB)
        finally:
            response.close()
        if response.status >= 400:
            raise s3_error(response.status, document, response.headers.get("x-amz-request-id", ""))
        token = ElementTree.fromstring(document).findtext(f".//{_STS}SessionToken")
        if not token:
            raise ApiError(502, "BadAnswer", "The STS response contains no session token.")
        return str(token)
