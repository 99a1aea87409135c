"""Turns the token of an OIDC issuer into a statement about a person, and finds the claims that it lacks."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from app.core.cluster import Account, OidcProvider, principal_of_user
from app.core.cluster.people import ExternalIdentity, Person, claim_keys
from app.core.cluster.sessions import OIDC_PROVIDER, Party
from app.core.cluster.state import find_user, known_identity, users_of_subject
from app.core.policy.claims import (
    EMPTY_CLAIM,
    OMITTED_KEY,
    SIGN_IN_CLAIMS,
    TOKEN_CLAIMS,
    Claims,
    known_claims,
    lacking_claim,
    personal_claim,
    token_claims,
    withheld_claims,
)
from app.core.policy.conditions import canonical_key
from app.core.policy.inspection import parse_any
from app.ports.identity import IdentityRefused, OidcTokenVerifier

NAME_CHARS_MAX: Final = 256
_NAME_CLAIMS: Final = ("preferred_username", "email", "sub")
_NOT_LASTING: Final = SIGN_IN_CLAIMS | TOKEN_CLAIMS
_NOT_FROM_USERINFO: Final = _NOT_LASTING | {"iss", "rat"}  # rat: Authelia's time of the request


class Tokens(NamedTuple):
    """The result of a sign-in at an issuer. `access`: for its UserInfo endpoint, "" for none."""

    identity: str
    access: str = ""


class VerifiedToken(NamedTuple):
    """A valid token."""

    origin: Party  # its provider
    claims: Mapping[str, object]
    keys: Claims  # all known claims as condition keys
    identity: ExternalIdentity  # the lasting claims, for the person's user
    role_person: Person  # the person in the session of a role

    def keys_of(self, names: frozenset[str]) -> dict[str, tuple[str, ...]]:
        """The condition keys of some claims."""
        wanted = claim_keys(self.origin.name, dict.fromkeys(names, ()))
        return {key: values for key, values in self.keys.items() if key in wanted}


def find_provider(account: Account, issuer: str) -> OidcProvider:
    """The account's OIDC provider for an issuer's URL. A slash at the end is ignored, because earlier releases
    removed it when they stored the URL. Raises IdentityRefused."""
    name = issuer.partition("://")[2]
    other = name[:-1] if name.endswith("/") else f"{name}/"
    provider = account.oidc_providers.get(name) or account.oidc_providers.get(other)
    if provider is None:
        text = f"No OpenIDConnect provider found in your account for {issuer[:200]}"
        raise IdentityRefused("InvalidIdentityToken", text, "add it with `zapfs admin oidc-provider create`")
    return provider


def verify_token(issuers: OidcTokenVerifier, account: Account, tokens: Tokens, policy_claim: str) -> VerifiedToken:
    """Raises IdentityRefused unless the token is valid for one of the account's providers."""
    issuer = issuers.issuer_of(tokens.identity)
    provider = find_provider(account, issuer)
    claims = issuers.claims(tokens.identity, issuer, provider.client_ids)
    added: Mapping[str, object] = {}
    if provider.sign_in.userinfo and tokens.access:
        info = issuers.user_info(issuer, claims, tokens.access)
        added = {name: value for name, value in info.items() if name not in _NOT_FROM_USERINFO}
    texts = token_claims({**added, **claims})
    known = known_claims(texts, provider.sign_in.optional_claims)
    identity = _statement(provider, texts, policy_claim if account.root else "")
    identity, role_subject = _identified(account, provider, identity)
    in_role = replace(known_identity(account, identity), subject=role_subject)
    keys = in_role.condition_keys(account.account_id) | claim_keys(provider.name, known)
    if withheld := withheld_claims({**added, **claims}):
        keys[OMITTED_KEY] = tuple(claim_keys(provider.name, dict.fromkeys(withheld, ())))
    origin = Party(OIDC_PROVIDER, account.account_id, account.created_ms, provider.name, str(provider.created_ms))
    return VerifiedToken(origin, claims, keys, identity, in_role.person)


def _statement(provider: OidcProvider, texts: Claims, policy_claim: str) -> ExternalIdentity:
    name = next(texts[claim][0] for claim in _NAME_CLAIMS if claim in texts)[:NAME_CHARS_MAX]
    texts = {**texts, EMPTY_CLAIM: tuple(set(texts.get(EMPTY_CLAIM, ())) - _NOT_LASTING)}
    lasting = {claim: tuple(sorted(texts[claim])) for claim in sorted(texts.keys() - _NOT_LASTING) if texts[claim]}
    named = texts.get(policy_claim, ()) if policy_claim else ()
    policies = tuple(sorted({policy.strip() for value in named for policy in value.split(",")}))
    return ExternalIdentity(provider.name, texts["sub"][0], name, lasting, policies, int(float(texts["iat"][0]) * 1000))


def _identified(account: Account, provider: OidcProvider, identity: ExternalIdentity) -> tuple[ExternalIdentity, str]:
    """The statement with the subject of the person's user, and the subject of the person's role sessions.

    A user keeps the `sub` of the first sign-in, so a change of the subject claim gives no person another identity.
    """
    claim = provider.sign_in.subject_claim_at(provider.name)
    values = known_identity(account, identity).claims.get(claim, ())
    if len(values) != 1:
        text = f"The token needs one verified value of the claim {claim}, which identifies a person at this provider."
        raise IdentityRefused("InvalidIdentityToken", f"{text} Request the scope that contains it, usually profile.")
    if find_user(account, identity.person.key):
        return identity, identity.subject
    users = [
        user
        for user in users_of_subject(account, provider.name, claim, values[0])
        if not user.external.claims or known_identity(account, user.external).claims.get(claim) == values
    ]
    if not users:
        return identity, values[0]
    stored = min(users, key=lambda user: (user.created_ms, user.unique_id)).external
    claims = {**identity.claims, "sub": stored.claims.get("sub", identity.claims["sub"])}
    return replace(identity, subject=stored.subject, claims=claims), stored.subject


def why_incomplete(account: Account, verified: VerifiedToken, policy_claim: str) -> str | None:
    """Why a token must not replace the statement about the person's user; None if it may."""
    if withheld := ", ".join(name for name in withheld_claims(verified.claims) if name not in verified.identity.claims):
        return f"The issuer left {withheld} out of the token. Configure it to send only the groups that ZapFS uses."
    identity = known_identity(account, verified.identity)
    prefix = canonical_key(f"{identity.provider}:")
    keys = identity.unknown_rules(rule for group in account.groups.values() for rule in group.external)
    unknown = {key.removeprefix(prefix) for key in (*keys, *_erased_keys(account, identity))}
    if policy_claim and account.root and policy_claim not in identity.claims:
        unknown.add(policy_claim)
    lacking = sorted(filter(None, {lacking_claim(verified.identity.claims, claim) for claim in unknown}))
    if not lacking:
        return None
    return (
        f"The token lacks the claim {' and '.join(lacking)}, on which access depends. Request the scope that contains "
        "it. If the provider omits the claim for some people, an administrator can allow that with `zapfs admin "
        "oidc-provider update --optional-claim`."
    )


def _erased_keys(account: Account, identity: ExternalIdentity) -> Iterator[str]:
    """The keys that the user's policies test, and that are known now but not in the new statement."""
    user = find_user(account, identity.person.key)
    if user is None:
        return
    prefix = canonical_key(f"{identity.provider}:")
    lost = {claim.lower(): claim for claim in known_identity(account, user.external).claims.keys() - identity.claims}
    for attached in principal_of_user(account, user).identity if lost else ():
        policy = parse_any(attached.text)
        for key in (key for statement in (policy.statements if policy else ()) for key in statement.used_keys):
            claim = (personal_claim(key, prefix) or personal_claim(key, "jwt:") or "").lower()
            if claim in lost:
                yield prefix + lost[claim]
