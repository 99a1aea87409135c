"""The commands of `zapfs admin` about external users. Manual: docs/reference/external-identity.md"""

from collections.abc import Mapping
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, given_fields, number_field, read_file
from app.core.limits import OWN_KEY_DAYS, OWN_KEY_DAYS_MAX
from app.core.typed_text import parse_secret

_KEYS: Final = "/v1/iam/own-keys"
EXTERNAL_ARGUMENTS: Final = {
    "member": "an external member: ldap:groups=DN, ldap:user=DN or PROVIDER:CLAIM=VALUE",
    "provider": "for an external user who has not signed in yet: ldap, or the name of an OIDC provider",
    "subject_id": "the person's subject at --provider, as test-sign-in and the audit log show it",
    "ldap_user": "login name of a user in the directory; no password is needed",
    "token_file": "file with an ID token, such as the output of `zapfs login --print-token`",
    "issuer": "URL of an OIDC issuer whose signing keys to fetch",
    "login_client_id": "the client that `zapfs login` uses; it is added to the audiences",
    "login_client_secret_file": "file with that client's secret, for Google; the server gives it to anyone who asks",
    "login_scopes": "the scopes that `zapfs login` requests, separated by spaces",
    "optional_claim": "a claim that is empty, and not unknown, when a token lacks it; can be repeated",
    "subject_claim": "the claim that identifies a person; the default is oid for Entra ID, otherwise sub",
    "userinfo": "true or false: also read claims from the issuer's UserInfo endpoint",
}
_TEXT_RULES: Final = ("login_client_id", "login_scopes", "subject_claim")
RULE_OPTIONS: Final = (*_TEXT_RULES, "login_client_secret_file", "optional_claim*", "userinfo")


def rule_fields(given: Arguments) -> RequestBody:
    """The sign-in rules that were given; "" restores a default. Raises ValueError, OSError."""
    fields = {name: given[name] for name in _TEXT_RULES if given.get(name) is not None}
    if given.get("optional_claim"):
        fields["optional_claims"] = given["optional_claim"]
    if given.get("login_client_secret_file"):
        fields["login_client_secret"] = read_file(given["login_client_secret_file"], parse_secret)
    if given.get("userinfo") is not None:
        answer = given["userinfo"].strip().lower()
        if answer not in ("true", "false"):
            raise ValueError("--userinfo must be true or false")
        fields["userinfo"] = answer == "true"
    return fields


def _subject_of_test(given: Arguments) -> RequestBody:
    token = {"token": read_file(given["token_file"], parse_secret)} if given["token_file"] else {}
    body = {**given_fields("ldap_user", "issuer")(given), **token}
    if len(body) != 1:
        raise ValueError("give one of --ldap-user, --token-file and --issuer")
    return body


def _outcome_lines(outcome: Mapping[str, Any]) -> list[str]:
    if not outcome["subject"]:
        success = f"{outcome['provider']} is a provider, and its signing keys are available."
        return [] if outcome["problem"] else [success, *filter(None, [outcome.get("warning")])]
    claims = [f"{key}={value}" for key, values in outcome["claims"].items() for value in values or [""]]
    rows = {name: [outcome[name] or "none yet"] for name in ("provider", "subject", "user")} | {"claims": claims}
    rows |= {name: outcome[name] or ["none"] for name in ("groups", "policies", "roles")}
    return [
        f"{'' if number else name:<10}{value if value.isprintable() else ascii(value)}"
        for name, values in rows.items()
        for number, value in enumerate(values)
    ]


TEST_SIGN_IN: Final = AdminCommand(
    "show a person's claims, groups and policies, or why a sign-in fails",
    "POST",
    "/v1/sign-in/test",
    options=("ldap_user", "token_file", "issuer"),
    content=_subject_of_test,
    shown=_outcome_lines,
    account=True,
    failure=lambda outcome: outcome["problem"],
)
MAP_GROUP: Final = AdminCommand(
    "make the people of an LDAP or OIDC group members of a group",
    "PATCH",
    "/v1/iam/groups/{name}",
    ("name", "member"),
    ("remove!",),
    lambda given: {"remove_external" if given["remove"] else "add_external": [given["member"]]},
    account=True,
    helps={"remove": "remove this external member instead"},
)
OWN_KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": AdminCommand(
        "create an expiring access key; its secret is shown only once",
        "POST",
        _KEYS,
        ("name",),
        ("days",),
        lambda given: {"name": given["name"], **number_field(given, "days", "days")},
        helps={"name": "a label", "days": f"lifetime of the key: {OWN_KEY_DAYS} by default, up to {OWN_KEY_DAYS_MAX}"},
    ),
    "list": AdminCommand("list your access keys", "GET", _KEYS),
    "delete": AdminCommand("delete one of your access keys", "DELETE", _KEYS + "/{key}", ("key",)),
}
