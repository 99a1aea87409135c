"""People who sign in at an identity provider, and the rules that make them members of groups.

Manual: docs/reference/external-identity.md. The names of the dataclasses and their fields are part of stored formats.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NamedTuple

from app.core import limits
from app.core.policy.claims import (
    CHECKED_CLAIM,
    DN_CLAIMS,
    LDAP_PROVIDER,
    PERSON_KEY,
    PROVIDER_KEY,
    Claims,
    normal_ldap_value,
    personal_claim,
)
from app.core.policy.conditions import canonical_key
from app.core.policy.document import Principal

EXTERNAL_PATH: Final = "/external/"
_ANY_VALUE: Final = "*"
_ENTRA_ID: Final = ("login.microsoftonline.com/", "login.microsoftonline.us/", "sts.windows.net/")


@dataclass(frozen=True, slots=True)
class SignInRules:
    """How people sign in at one OIDC provider."""

    subject_claim: str = ""  # is equal for a person in all clients; "" for the default
    optional_claims: tuple[str, ...] = ()  # are empty, and not unknown, when a token lacks them
    userinfo: bool = False  # the UserInfo endpoint adds to the claims of a token
    login_client_id: str = ""  # of `zapfs login`; "" if the provider is not offered to it
    login_client_secret: str = field(default="", repr=False)  # given to anyone who runs `zapfs login`
    login_scopes: str = ""  # "" lets `zapfs login` choose among those of the issuer

    def subject_claim_at(self, provider: str) -> str:
        """Entra ID gives a person another `sub` in each client."""
        return self.subject_claim or ("oid" if provider.lower().startswith(_ENTRA_ID) else "sub")


DEFAULT_RULES: Final = SignInRules()


class Person(NamedTuple):
    """A person at a provider.

    `provider`: "ldap", or the name of an OIDC provider. `subject`: identifies the person there; "" if a sign-in failed
    before it was known. `name`: for display only.
    """

    provider: str
    subject: str
    name: str

    @property
    def key(self) -> str:
        """Identifies the person among all providers."""
        return f"{self.provider} {self.subject}"


@dataclass(frozen=True, slots=True)
class ExternalIdentity:
    """The last statement of a provider about a person. `provider`: "" for a user who is not external.

    `claims`: by name, without the provider. `policies`: the names in the claim `oidc_policy_claim`. `stated_ms`: when
    the provider first made this statement. `removed`: the directory no longer has the entry, or has disabled it.
    """

    provider: str = ""
    subject: str = ""
    name: str = ""
    claims: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    policies: tuple[str, ...] = ()
    stated_ms: int = 0
    removed: bool = False

    @property
    def person(self) -> Person:
        return Person(self.provider, self.subject, self.name)

    def condition_keys(self, account_id: str) -> dict[str, tuple[str, ...]]:
        """The keys of every request by this person."""
        arn = f"arn:aws:iam::{account_id}:oidc-provider/{self.provider}"
        provider = LDAP_PROVIDER if self.provider == LDAP_PROVIDER else arn
        return {**claim_keys(self.provider, self.claims), PROVIDER_KEY: (provider,), PERSON_KEY: tuple(self.person)}

    def memberships(self) -> set[tuple[str, str]]:
        """Every member rule that matches this person, as `member_rule` returns it."""
        return {
            _normal_rule(f"{self.provider}:{claim}", value)
            for claim, values in self.claims.items()
            if values
            for value in (*values, _ANY_VALUE)
        }

    def unknown_rules(self, rules: Iterable[str]) -> list[str]:
        """The keys of those member rules for which it is unknown whether they match. Needs the known claims."""
        if self.provider == LDAP_PROVIDER:
            possible = {
                _normal_rule(f"{LDAP_PROVIDER}:{claim}", dn)
                for claim, missing in DN_CLAIMS.items()
                for dn in self.claims.get(missing, ())
            }
            return [key for key, _ in possible.intersection(map(member_rule, rules))] if possible else []
        known = claim_keys(self.provider, self.claims)
        prefix = canonical_key(f"{self.provider}:")
        return [key for key, _ in map(member_rule, rules) if key not in known and personal_claim(key, prefix)]


NOT_EXTERNAL: Final = ExternalIdentity()


def claim_keys(provider: str, claims: Claims) -> dict[str, tuple[str, ...]]:
    """Claims as canonical condition keys."""
    return {canonical_key(f"{provider}:{name}"): values for name, values in claims.items() if name != CHECKED_CLAIM}


def person_of(principal: Principal) -> Person | None:
    """The external person behind a session, key, link or chain of roles; None for other callers."""
    values = principal.keys.get(PERSON_KEY)
    return Person(*values) if values else None


def person_keys(principal: Principal) -> dict[str, tuple[str, ...]]:
    """The condition keys that describe the external person behind a caller."""
    keys = principal.keys.items()
    return {key: values for key, values in keys if key == PROVIDER_KEY or not key.startswith(("aws:", "sts:"))}


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def member_rule(text: str) -> tuple[str, str]:
    """The normal form of an external member of a group, which is written KEY=VALUE."""
    key, _, value = text.partition("=")
    return _normal_rule(key.strip(), value.strip())


def _normal_rule(key: str, value: str) -> tuple[str, str]:
    key = canonical_key(key)
    return key, normal_ldap_value(value) if key.startswith(f"{LDAP_PROVIDER}:") else value
