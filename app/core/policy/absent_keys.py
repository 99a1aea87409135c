"""Finds the condition keys and variables of a policy that no request can have.

Such policies are reported and not rejected, because earlier releases and AWS accept them.
"""

from collections.abc import Collection, Iterator
from difflib import get_close_matches
from typing import Final

from app.core.policy.claims import LDAP_KEYS, PERSON_KEY, PROVIDER_KEY, TOKEN_CLAIMS, is_claim_key
from app.core.policy.conditions import canonical_key
from app.core.policy.document import LATEST, TRUST_POLICY, Policy, Statement
from app.core.policy.inspection import parse_any
from app.core.policy.s3_context import REQUEST_KEYS

_OF_OPERATIONS: Final = (
    "aws:multifactorauthpresent aws:sourceaccount aws:sourcearn aws:sourceidentity aws:tokenissuetime "
    "iam:permissionsboundary iam:policyarn sts:authentication "
    "sts:externalid sts:roleauthorizedbyidp sts:rolesessionname sts:sourceidentity sts:transitivetagkeys "
    "zapfs:keydays zapfs:minioaction"
)
_KEYS: Final = frozenset({*REQUEST_KEYS, *LDAP_KEYS, PERSON_KEY, PROVIDER_KEY, *_OF_OPERATIONS.split()})
_TAGS: Final = (
    *("aws:principaltag/", "aws:requesttag/", "aws:resourcetag/", "iam:resourcetag/"),
    *("s3:buckettag/", "s3:existingobjecttag/", "s3:requestobjecttag/"),
)
_REPORTED_MAX: Final = 5  # of one policy


def absent_keys(text: str, issuers: Collection[str] | None = None) -> list[str]:
    """One line for each of the first findings in a policy of any kind; none for an invalid policy.

    `issuers`: the names of all OIDC providers, or None if they are unknown.
    """
    policy = parse_any(text)
    if policy is None:
        return []
    lines = (
        f"statement {each.sid[:64] or each.index + 1}: {finding}"
        for each in policy.statements
        for finding in _findings(policy, each, issuers)
    )
    return [line for _, line in zip(range(_REPORTED_MAX), lines, strict=False)]


def _findings(policy: Policy, statement: Statement, issuers: Collection[str] | None) -> Iterator[str]:
    resources, conditions = statement.resources or (), statement.conditions
    texts = [*(each.text for each in resources), *(value for each in conditions for value in each.values)]
    if policy.version != LATEST and any("${" in text for text in texts):
        yield f'variables are replaced only with "Version": "{LATEST}"'
    for key in dict.fromkeys(statement.used_keys):
        if key in _KEYS or key.startswith(_TAGS):
            continue
        absent = f"{key[:128]} never has a value"
        if not is_claim_key(key):
            yield absent + "".join(f" (did you mean {name}?)" for name in get_close_matches(key[:64], _KEYS, 1, 0.85))
        elif policy.kind != TRUST_POLICY and key.rpartition(":")[2] in TOKEN_CLAIMS:
            yield f"{absent} outside trust policies"
        elif issuers is not None and not _is_of_issuer(key, issuers):
            yield f"{absent}, because there is no such OIDC provider"


def _is_of_issuer(key: str, issuers: Collection[str]) -> bool:
    return any(key.startswith(("jwt:", canonical_key(f"{name}:"))) for name in issuers)
