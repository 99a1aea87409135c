"""The statements of identity providers about a person, as condition keys: `ldap:groups`, `ISSUER:email`.

Directories ignore case and some spaces in names, so LDAP values are compared in a normal form (RFC 4514, 4518).
"""

import re
import unicodedata
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from typing import Final

from app.core import limits

Claims = Mapping[str, tuple[str, ...]]

LDAP_PROVIDER: Final = "ldap"
LDAP_KEYS: Final = frozenset({"ldap:user", "ldap:username", "ldap:groups"})
DN_CLAIMS: Final = {"groups": "missing_groups", "user": "missing_user"}
"""The LDAP claims that hold DNs. The second claim lists DNs that the directory no longer has, and that may be former
names of the person's groups or entry."""
DN_KEYS: Final = {f"ldap:{claim}": f"ldap:{missing}" for claim, missing in DN_CLAIMS.items()}
CHECKED_CLAIM: Final = "_dns_checked"
"""Marks an LDAP statement whose missing DNs are listed. Release 0.4.0 stored renamed groups without a trace."""
EMPTY_CLAIM: Final = "_empty"
"""Lists the claims that a token has without a value. Release 0.4.0 would match a stored empty list with `*`."""
PROVIDER_KEY: Final = "aws:federatedprovider"
PERSON_KEY: Final = "zapfs:person"
"""Its values are the provider, subject and name of the person behind a credential."""
OMITTED_KEY: Final = "zapfs:omitted"
"""Its values are the keys that the person has, but whose values are unknown."""

SIGN_IN_CLAIMS: Final = frozenset({"aud", "oaud", "azp", "amr", "acr", "scope", "scp", "auth_time", "ipaddr"})
"""These describe one sign-in, not the person."""
_VOLATILE: Final = "exp iat nbf jti nonce sid session_state at_hash c_hash s_hash typ uti rh aio"
TOKEN_CLAIMS: Final = frozenset(_VOLATILE.split())
"""These describe one token. Only trust policies see them."""

_VERIFIED_BY: Final = {"email": "email_verified", "phone_number": "phone_number_verified"}
_PORT: Final = re.compile(r"\d+[:/]")
_NESTING_MAX: Final = 3  # Keycloak's resource_access.CLIENT.roles
_NAME_CHARS_MAX: Final = 256
_ESCAPE: Final = re.compile(r"((?:\\[0-9a-fA-F]{2})+)|\\(.)", re.DOTALL)
_SPECIAL: Final = re.compile(r"[,=+\\]")
_SEPARATOR: Final = re.compile(r" ?([,=+]) ?")


class UnknownClaim(Exception):
    """A statement depends on a claim whose value is unknown. A Deny then applies, and an Allow does not."""


def is_claim_key(key: str) -> bool:
    """Whether a canonical key belongs to an identity provider. Unlike an issuer, a service has no dot, port or path."""
    service, _, name = key.partition(":")
    has_port = name[:1].isdigit() and ":" in name
    return key in LDAP_KEYS or service == "jwt" or "." in service or "/" in service or has_port


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def normal_ldap_value(text: str) -> str:
    """A DN or user name in the form in which equal ones are the same text."""
    folded = unicodedata.normalize("NFKC", _ESCAPE.sub(_unescape, text)).lower()
    return _SEPARATOR.sub(r"\1", " ".join(folded.split()))


def _unescape(escape: re.Match[str]) -> str:
    text = escape[2] or bytes.fromhex(escape[1].replace("\\", "")).decode("utf-8", "replace")
    return _SPECIAL.sub(lambda special: f"\\{ord(special[0]):02x}", text)


def token_claims(claims: Mapping[str, object]) -> dict[str, tuple[str, ...]]:
    """The claims of a token as texts. Members of objects are named `outer.inner`. azp replaces aud, as on AWS."""
    if isinstance(claims.get("azp"), str):
        claims = {**claims, "aud": claims["azp"], "oaud": claims.get("aud")}
    texts = dict(_flatten(claims, "", _NESTING_MAX))
    texts[EMPTY_CLAIM] = tuple(name for name, values in texts.items() if not values)
    return {name: values for name, values in texts.items() if values}


def _flatten(claims: Mapping[str, object], prefix: str, depth: int) -> Iterator[tuple[str, tuple[str, ...]]]:
    for name, value in claims.items():
        if isinstance(value, dict):
            if depth > 1 and len(name) <= _NAME_CHARS_MAX:
                yield from _flatten(value, f"{prefix}{name}.", depth - 1)
            continue
        values = tuple(filter(None, map(_claim_text, value if isinstance(value, list) else [value])))
        if values or value in ([], ""):
            yield prefix + name, values


def known_claims(stated: Claims, optional: Collection[str]) -> dict[str, tuple[str, ...]]:
    """The claims that decisions may rely on. An empty one has no values, and an unknown one is left out.

    `optional`: the claims that the provider omits when they are empty. An address counts only if it is verified, or
    if the provider does not say and the claim that would say so is optional.
    """
    claims = dict.fromkeys((*optional, *stated.get(EMPTY_CLAIM, ())), ()) | dict(stated)
    claims.pop(EMPTY_CLAIM, None)
    for address, proof in _VERIFIED_BY.items():
        is_verified = stated[proof][0].lower() == "true" if stated.get(proof) else proof in optional
        if claims.get(address) and not is_verified:
            del claims[address]
    return claims


def lacking_claim(stated: Claims, unknown: str) -> str | None:
    """The claim that a provider must add to make an unknown one known. None for an address that is unverified."""
    name = next((name for name in stated if name.lower() == unknown.lower()), unknown)
    if name not in stated or name not in _VERIFIED_BY:
        return unknown
    return None if _VERIFIED_BY[name] in stated else _VERIFIED_BY[name]


def personal_claim(key: str, prefix: str) -> str | None:
    """The claim in a canonical key, if it describes the person and has the canonical `prefix` of a provider."""
    name = key.removeprefix(prefix)
    is_other = name == key or _PORT.match(name) or name in SIGN_IN_CLAIMS or name in TOKEN_CLAIMS
    return None if is_other else name


def _claim_text(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    text = str(value)[: limits.POLICY_PATTERN_CHARS_MAX] if isinstance(value, str | int | float) else ""
    return text.encode("utf-8", "backslashreplace").decode()


def withheld_claims(claims: Mapping[str, object]) -> tuple[str, ...]:
    """The claims that the issuer left out of a token, as Entra ID does for a user with many groups."""
    named = claims.get("_claim_names")
    names = {*(named if isinstance(named, dict) else ()), *(("groups",) if claims.get("hasgroups") else ())}
    return tuple(sorted(names - claims.keys()))
