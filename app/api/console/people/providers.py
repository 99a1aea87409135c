"""The Providers page: the OIDC providers and the LDAP directory, and the test of a sign-in."""

from collections.abc import Mapping
from typing import Any

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import chosen_action, text, texts_of
from app.api.console.people.index import iam, people_of
from app.ports.identity import ProvenIdentity


def show_providers(console: ConsoleContext, outcome: Mapping[str, Any] | None = None, error: str = "") -> Any:
    """The providers and their forms. `outcome`: of a test. `error`: why a form was refused."""
    people = people_of(console)
    providers = people.ask_all(iam("oidc-providers"))["oidc_providers"]
    own = [each["name"] for each in providers if _is_console_issuer(console, each["name"])]
    return people.page("providers.html", providers=providers, own=own, outcome=outcome, error=error)


def show_token_test(console: ConsoleContext, identity: ProvenIdentity) -> Any:
    """The outcome for the tokens that the provider has just issued."""
    providers = people_of(console).ask_all(iam("oidc-providers"))["oidc_providers"]
    # Gateways of 0.4.0 accept only one token, and no provider has this option while they run.
    has_userinfo = any(each.get("userinfo") for each in providers if _is_console_issuer(console, each["name"]))
    return _test(console, {"token": f"{identity.token} {identity.access_token}" if has_userinfo else identity.token})


def change_providers(console: ConsoleContext) -> Any:
    """Add, delete or test a provider."""
    people, name = people_of(console), text("which")
    action = chosen_action("add", "delete", "test", "connect")
    try:
        if action == "test":
            return _test(console, texts_of("ldap_user", "token"))
        if action == "connect":
            return _test(console, {"issuer": console.parts.issuer if _is_console_issuer(console, name) else name})
        if action == "add":
            wanted = {"name": text("url").rpartition("://")[2], "client_ids": text("clients").replace(",", " ").split()}
            rules = {"login_client_id": text("login_client"), "optional_claims": text("optional").split()}
            people.ask("POST", iam("oidc-providers"), wanted | {key: value for key, value in rules.items() if value})
        else:
            people.ask("DELETE", iam("oidc-providers", name))
    except ApiError as refused:
        return show_providers(console, error=refused.message)
    return console.go(people.at("providers"), "people_changed")


def _is_console_issuer(console: ConsoleContext, name: str) -> bool:
    return console.parts.issuer.partition("://")[2].rstrip("/") == name.rstrip("/")


def _test(console: ConsoleContext, subject: Mapping[str, str]) -> Any:
    return show_providers(console, people_of(console).ask("POST", "/v1/sign-in/test", subject))
