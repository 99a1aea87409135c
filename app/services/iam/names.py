"""Valid names, paths, tags and descriptions of IAM and STS entities, by AWS's API reference.

A rule is checked when a value is set; values stored by earlier releases remain valid.
https://docs.aws.amazon.com/IAM/latest/APIReference/API_CreateUser.html and the other actions,
https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html,
https://docs.aws.amazon.com/IAM/latest/UserGuide/id_tags.html#id_tags_rules
"""

from collections.abc import Mapping, Sequence
from typing import Final

from app.core import limits
from app.core.cluster import Account
from app.core.cluster.people import SignInRules, member_rule
from app.core.errors import CommandRefused
from app.core.policy.claims import LDAP_KEYS, LDAP_PROVIDER, SIGN_IN_CLAIMS, TOKEN_CLAIMS
from app.core.policy.conditions import canonical_key
from app.services.context import ValueRule, value_rules

_WORD_CHARS: Final = "A-Za-z0-9_"
_TAG_CHARS: Final = (
    r"\w \xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000.:/=+@-"  # Unicode letters, digits and spaces
)
_LATIN1_CHARS: Final = r"\t\n\r\x20-\x7e\xa1-\xff"
_NAME_TEXT: Final = "letters, digits or one of _+=,.@-"

NAME_RULES: Final[Mapping[str, ValueRule]] = value_rules(
    user=(rf"[{_WORD_CHARS}+=,.@-]{{1,64}}", f"1..64 {_NAME_TEXT}"),
    role=(rf"[{_WORD_CHARS}+=,.@-]{{1,64}}", f"1..64 {_NAME_TEXT}"),
    group=(rf"[{_WORD_CHARS}+=,.@-]{{1,128}}", f"1..128 {_NAME_TEXT}"),
    policy=(rf"[{_WORD_CHARS}+=,.@-]{{1,128}}", f"1..128 {_NAME_TEXT}"),
    path=(r"/|/[\x21-\x7e]{1,510}/", '"/", or up to 512 printable characters that begin and end with "/"'),
    policy_path=(
        rf"(?=.{{1,512}}\Z)(/[{_WORD_CHARS}.,+@=-]+)*/",
        f'"/", or up to 512 {_NAME_TEXT}, enclosed and separated by single slashes',
    ),
    tag_key=(
        rf"(?!(?i:aws):)[{_TAG_CHARS}]{{1,128}}",
        '1..128 letters, digits, spaces or one of _.:/=+@-, not "aws:…"',
    ),
    tag_value=(
        rf"(?!(?i:aws):)[{_TAG_CHARS}]{{0,256}}",
        'up to 256 letters, digits, spaces or one of _.:/=+@-, not "aws:…"',
    ),
    description=(rf"[{_LATIN1_CHARS}]{{0,1000}}", "up to 1000 printable characters of Latin-1"),
    policy_description=(r"[^\x00-\x08\x0b\x0c\x0e-\x1f\x7f\ud800-\udfff\ufffe\uffff]{0,1000}", "up to 1000 characters"),
    client_id=(r"[^\x00-\x1f\x7f]{1,255}", "1..255 characters without control characters"),
    claim=(r"[^\s\x00-\x1f\x7f\ud800-\udfff]{1,256}", "1..256 characters without spaces"),
    scopes=(r"[\x20\x21\x23-\x5b\x5d-\x7e]{1,1024}", "up to 1024 printable characters, separated by spaces"),
    subject=(r"[^\x00-\x1f\x7f\ud800-\udfff]{1,1024}", "1..1024 characters without control characters"),
    thumbprint=(r"[0-9A-Za-z]{40}", "40 hex digits"),
    role_session_name=(rf"[{_WORD_CHARS}+=,.@-]{{2,64}}", f"2..64 {_NAME_TEXT}"),
    name=(rf"[{_WORD_CHARS}+=,.@-]{{2,32}}", f"2..32 {_NAME_TEXT}"),
    source_identity=(rf"[{_WORD_CHARS}+=,.@-]{{2,256}}", f"2..256 {_NAME_TEXT}"),
    external_id=(rf"[{_WORD_CHARS}+=,.@:/-]{{2,1224}}", "2..1224 letters, digits or one of _+=,.@:/-"),
    # An issuer's URL has at most 255 characters with "https://". Its claims become condition keys that begin with
    # this name, so it must not be the prefix of another service's keys.
    **{
        "oidc-provider": (
            r"(?=.{1,247}\Z)(?!(?i:aws|s3|iam|sts|kms|jwt|ldap|saml|admin|zapfs)([:/]|\Z))"
            r"[A-Za-z0-9_.:-]+(/[\x21\x22\x24-\x3e\x40-\x7e]*)?",
            "an issuer's URL of up to 255 characters, without https:// or a query, not beginning with a service's name",
        )
    },
)
"""Rules by kind of value. `name`: of a federated user."""


def check_tags(tags: Mapping[str, str], present: Mapping[str, str] | None = None) -> None:
    """Raises CommandRefused InvalidInput for an invalid tag. `present`: the present tags, which stay valid as they
    are."""
    for key, value in tags.items():
        if present is None or present.get(key) != value:
            NAME_RULES["tag_key"].check("a tag's key", key)
            NAME_RULES["tag_value"].check("a tag's value", value)


def check_person(account: Account, provider: str, subject: str) -> None:
    """Raises CommandRefused InvalidInput unless such a person can sign in."""
    NAME_RULES["subject"].check("the subject", subject)
    if provider != LDAP_PROVIDER and provider not in account.oidc_providers:
        raise CommandRefused(
            "InvalidInput", "The provider must be ldap or the name of an OIDC provider of the account."
        )


def check_sign_in_rules(rules: SignInRules, client_ids: Sequence[str]) -> None:
    """Raises CommandRefused for rules with which a sign-in cannot work."""
    if len(rules.optional_claims) > limits.OIDC_OPTIONAL_CLAIMS_MAX:
        raise CommandRefused("LimitExceeded", f"A provider can have {limits.OIDC_OPTIONAL_CLAIMS_MAX} optional claims.")
    for claim in (*rules.optional_claims, *filter(None, [rules.subject_claim])):
        if NAME_RULES["claim"].check("a claim", claim) in SIGN_IN_CLAIMS | TOKEN_CLAIMS:
            raise CommandRefused("InvalidInput", f"The claim {claim} describes a token, not a person.")
    if rules.login_scopes and "openid" not in NAME_RULES["scopes"].check("the scopes", rules.login_scopes).split():
        raise CommandRefused("InvalidInput", "The login scopes must include openid, and be separated by spaces.")
    if rules.login_client_id and rules.login_client_id not in client_ids:
        raise CommandRefused("InvalidInput", "The login client must be one of the provider's client IDs.")
    if rules.login_client_secret:
        NAME_RULES["client_id"].check("the login client's secret", rules.login_client_secret)
        if not rules.login_client_id:
            raise CommandRefused("InvalidInput", "A login client secret requires a login client ID.")


def check_member_rules(account: Account, rules: Sequence[str]) -> None:
    """Raises CommandRefused for an external member that could never match a person."""
    if len(rules) > limits.EXTERNAL_MEMBERS_MAX:
        raise CommandRefused("LimitExceeded", f"A group can have {limits.EXTERNAL_MEMBERS_MAX} external members.")
    for rule in rules:
        if mistake := _member_rule_mistake(account, *member_rule(NAME_RULES["subject"].check("a member", rule))):
            raise CommandRefused("InvalidInput", f"The external member {rule[:200]} {mistake}.")


def _member_rule_mistake(account: Account, key: str, value: str) -> str:
    prefixes = [canonical_key(f"{name}:") for name in account.oidc_providers]
    claims = {key.removeprefix(prefix) for prefix in prefixes if key.startswith(prefix)} - {""}
    if not value or not (claims or key in LDAP_KEYS):
        return (
            "must be ldap:groups=DN, ldap:user=DN, ldap:username=NAME or PROVIDER:CLAIM=VALUE, with a name that "
            "`zapfs admin oidc-provider list` shows"
        )
    if claims & (SIGN_IN_CLAIMS | TOKEN_CLAIMS):
        return "names a claim that describes a token, not a person"
    if "*" in value and value != "*":
        return "has a pattern; give one value, or * alone for any value"
    if key in ("ldap:groups", "ldap:user") and value != "*" and "=" not in value:
        return "needs a whole DN, such as cn=devs,ou=groups,dc=example,dc=com"
    return ""
