"""Issues credentials for the tokens of OIDC issuers."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import Account, OidcProvider
from app.core.cluster.people import Person
from app.core.cluster.sessions import (
    WEB_IDENTITY,
)
from app.core.errors import CommandRefused, S3Error
from app.core.policy.claims import (
    PROVIDER_KEY,
    SIGN_IN_CLAIMS,
    TOKEN_CLAIMS,
)
from app.core.policy.conditions import canonical_key
from app.core.policy.document import Principal
from app.ports.identity import IdentityRefused, OidcTokenVerifier
from app.services.context import RequestContext
from app.services.iam.external_users import ExternalUsers, is_role_arn, local_name, refuse_disabled, user_grant
from app.services.iam.names import NAME_RULES
from app.services.iam.sts import (
    IssuedCredentials,
    RoleAssumption,
    SessionGrant,
    SessionIssuer,
    SessionOptions,
    check_names,
    check_trust,
    find_role,
    party_of_role,
    seconds_of,
)
from app.services.iam.token_identity import NAME_CHARS_MAX, Tokens, VerifiedToken, verify_token, why_incomplete

WEB_ACTION: Final = "sts:AssumeRoleWithWebIdentity"
_TAGS_CLAIM: Final = "https://aws.amazon.com/tags"
_SOURCE_CLAIM: Final = "https://aws.amazon.com/source_identity"
_ROLES_CLAIM: Final = "https://aws.amazon.com/roles"
_NAME_CLAIM: Final = "https://aws.amazon.com/role_session_name"
_SECONDS_CLAIM: Final = "https://aws.amazon.com/session_duration"
_SECONDS: Final = re.compile(r"[0-9]{1,9}", re.ASCII)


class WebIdentityCredentials(NamedTuple):
    """The credentials issued for an OIDC token.

    `subject` and `audience`: claims of the token. `provider`: its issuer.
    """

    issued: IssuedCredentials
    subject: str
    audience: str
    provider: str


def _response(verified: VerifiedToken, issued: IssuedCredentials) -> WebIdentityCredentials:
    audience = next(iter(verified.keys.get(canonical_key(f"{verified.origin.name}:aud"), ())), "")
    return WebIdentityCredentials(issued, str(verified.claims["sub"]), audience, str(verified.claims["iss"]))


class WebIdentityLogin:
    """Signs in with a token. One per process. `issuers` is called for each token.

    Raises CommandRefused InvalidIdentityToken, ExpiredTokenException, IDPCommunicationError; S3Error AccessDenied;
    Unavailable; and as SessionIssuer.issue.
    """

    def __init__(
        self,
        users: ExternalUsers,
        session_issuer: SessionIssuer,
        issuers: Callable[[], OidcTokenVerifier],
        policy_claim: str = "",
    ) -> None:
        self._users = users
        self._session_issuer = session_issuer
        self._issuers = issuers
        self._policy_claim = policy_claim

    def sign_in(
        self,
        call: RequestContext,
        role_arn: str,
        tokens: Tokens,
        options: SessionOptions,
        fallbacks: Sequence[str] = (),
    ) -> WebIdentityCredentials:
        """Credentials of the role `role_arn`, or else of the person's user. If that is refused, those of the first role
        in `fallbacks` that trusts the person."""
        refusals: list[S3Error | CommandRefused] = []
        for arn in dict.fromkeys((role_arn, *fallbacks)):
            try:
                return (self._assume_role if is_role_arn(arn) else self._as_user)(call, arn, tokens, options)
            except (S3Error, CommandRefused) as refused:
                if refused.code not in ("AccessDenied", "InvalidIdentityToken"):
                    raise
                refusals.append(refused)
        raise next((refused for refused in refusals if refused.code == "AccessDenied"), refusals[-1])

    def offered_providers(self, arn: str) -> list[OidcProvider]:
        """The providers that have a client for `zapfs login`, in the account of a role or in that of a sign-in."""
        account_id = "".join(arn.split(":")[4:5])
        account = self._users.account_of(arn and f"arn:aws:iam::{account_id}:root")
        providers = (provider for _, provider in sorted(account.oidc_providers.items()))
        return [provider for provider in providers if provider.sign_in.login_client_id in provider.client_ids]

    def _verify(self, call: RequestContext, account: Account, tokens: Tokens) -> VerifiedToken:
        try:
            if call.stages.person is None:
                call.stages.person = Person(
                    self._issuers().issuer_of(tokens.identity).partition("://")[2][:NAME_CHARS_MAX], "", ""
                )
            verified = verify_token(self._issuers(), account, tokens, self._policy_claim)
        except IdentityRefused as refused:
            raise CommandRefused(refused.code, refused.message) from None
        call.stages.person = verified.identity.person
        refuse_disabled(self._users.cluster.state(), account, verified.identity)
        return verified

    def _as_user(
        self, call: RequestContext, account_arn: str, tokens: Tokens, options: SessionOptions
    ) -> WebIdentityCredentials:
        account = self._users.account_of(account_arn)
        verified = self._verify(call, account, tokens)
        if problem := why_incomplete(account, verified, self._policy_claim):
            raise S3Error("AccessDenied", problem)
        unstored = self._users.admit_unstored(account, verified.identity)
        user, carried = unstored or (self._users.admit(account, verified.identity), {})
        if user is None:
            text = f"{verified.identity.name} is not a member of any group that has access. Ask an administrator."
            raise S3Error("AccessDenied", text)
        grant = user_grant(WEB_IDENTITY, account, user, options)
        seconds = min(grant.seconds, _seconds_of(verified.claims))
        grant = grant._replace(
            chain=(verified.origin,), seconds=seconds, keys={**carried, **verified.keys_of(SIGN_IN_CLAIMS)}
        )
        issued = self._session_issuer.issue(account, grant, options.policy, options.policy_arns)
        if not carried.keys() <= issued.session.keys.keys():  # too large, so the outdated claims would apply
            self._users.cluster.state().site.require_writable()
        return _response(verified, issued)

    def _assume_role(
        self, call: RequestContext, role_arn: str, tokens: Tokens, options: SessionOptions
    ) -> WebIdentityCredentials:
        """Claims may restrict the role and the duration, and set the session's name, tags and source identity."""
        if options.name:
            check_names(options, "role_session_name")
        account, role = find_role(self._users.cluster, call, Principal("web-identity", "", ""), WEB_ACTION, role_arn)
        verified = self._verify(call, account, tokens)
        call.stages.person = verified.role_person
        claims = verified.claims
        keys = {**verified.keys, **_check_roles_claim(claims, role_arn)}
        tags, transitive = _tags_of(claims)
        source = claims.get(_SOURCE_CLAIM)
        source_identity = source if isinstance(source, str) else ""
        name = _name_of(claims, options.name) or local_name(verified.role_person)
        check_names(SessionOptions(name, source_identity=source_identity), "role_session_name")
        principal = Principal("web-identity", "", "", name=keys[PROVIDER_KEY][0], keys=keys)
        check_trust(call, principal, WEB_ACTION, RoleAssumption(account, role, name, tags, transitive, source_identity))
        seconds = seconds_of(options.seconds, limits.ROLE_SESSION_SECONDS, role.session_seconds_max)
        of_token = verified.keys_of(TOKEN_CLAIMS)
        grant = SessionGrant(
            WEB_IDENTITY,
            party_of_role(account, role),
            (verified.origin,),
            name,
            min(seconds, _seconds_of(claims)),
            {key: values for key, values in verified.keys.items() if key not in of_token},
            source_identity,
        )
        issued = self._session_issuer.issue(account, grant, options.policy, options.policy_arns, tags, transitive)
        return _response(verified, issued)


def _tags_of(claims: Mapping[str, object]) -> tuple[dict[str, str], tuple[str, ...]]:
    """The session tags in the token. Raises InvalidIdentityToken for a malformed claim.

    https://docs.aws.amazon.com/IAM/latest/UserGuide/id_session-tags.html
    """
    claim = claims.get(_TAGS_CLAIM)
    if claim is None:
        return {}, ()
    malformed = CommandRefused("InvalidIdentityToken", "The session tags in the token are malformed.")
    if not isinstance(claim, dict):
        raise malformed
    tags, transitive = claim.get("principal_tags", {}), claim.get("transitive_tag_keys", [])
    if not isinstance(tags, dict) or not isinstance(transitive, list):
        raise malformed
    values = {name: value[0] if isinstance(value, list) and len(value) == 1 else value for name, value in tags.items()}
    if not all(isinstance(text, str) for text in (*values.values(), *transitive)):
        raise malformed
    return values, tuple(transitive)


def _check_roles_claim(claims: Mapping[str, object], role_arn: str) -> dict[str, tuple[str, ...]]:
    """The condition key that the issuer named the role. Raises InvalidIdentityToken if the token names only other
    roles."""
    roles = claims.get(_ROLES_CLAIM)
    if roles is None:
        return {}
    if role_arn not in (roles if isinstance(roles, list) else [roles]):
        raise CommandRefused("InvalidIdentityToken", "The token does not allow this role.")
    return {"sts:roleauthorizedbyidp": ("true",)}


def _name_of(claims: Mapping[str, object], requested: str) -> str:
    """The session's name, from the token or the request. If both have one they must agree."""
    claimed = claims.get(_NAME_CLAIM)
    if claimed is None:
        return requested
    if not isinstance(claimed, str) or not NAME_RULES["role_session_name"].pattern.fullmatch(claimed):
        raise CommandRefused("InvalidIdentityToken", "The session name in the token is malformed.")
    if requested not in ("", claimed):
        raise CommandRefused("ValidationError", "RoleSessionName differs from the session name in the token.")
    return claimed


def _seconds_of(claims: Mapping[str, object]) -> int:
    """The longest duration that the token allows, in seconds."""
    claimed, seconds_max = claims.get(_SECONDS_CLAIM), limits.ROLE_SESSION_SECONDS_MAX
    if claimed is None:
        return seconds_max
    text = str(claimed) if isinstance(claimed, int | str) else ""
    if not _SECONDS.fullmatch(text) or not limits.SESSION_SECONDS_MIN <= int(text) <= seconds_max:
        text = f"The session duration in the token must be {limits.SESSION_SECONDS_MIN}..{seconds_max} seconds."
        raise CommandRefused("InvalidIdentityToken", text)
    return int(text)
