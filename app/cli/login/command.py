"""Runs `zapfs login`. Manual: docs/reference/external-identity.md"""

import argparse
import getpass
import json
import sys
from contextlib import suppress
from dataclasses import replace

from app.cli.login import flows
from app.cli.login.profiles import NO_OFFER, LoginFailed, SavedLogin, has_login, load_login, locked, save_login
from app.cli.output import print_error, print_lines
from app.core.typed_text import decode_text


def run(given: argparse.Namespace) -> int:
    """Returns 0 for success, 1 for a failed sign-in and 2 for invalid arguments."""
    try:
        if given.credential_process:
            print_lines([json.dumps({"Version": 1, **flows.current_credentials(given.profile)})])
        elif given.logout:
            _log_out(given.profile)
        elif given.print_token:
            _print_token(_options(given))
        else:
            _sign_in(given.profile, _options(given))
    except (LoginFailed, OSError) as error:
        print_error(str(error))
        return 1
    except ValueError as error:
        print_error(f"invalid arguments: {error}")
        return 2
    return 0


def _options(given: argparse.Namespace) -> SavedLogin:
    """The saved options with the given ones. Naming a provider discards the saved ones. Raises ValueError."""
    saved = SavedLogin() if given.ldap_user or given.issuer else load_login(given.profile)
    options = {name: vars(given)[name] for name in ("endpoint", "ldap_user", "issuer", "client_id", "scopes")}
    options["role"] = f"arn:aws:iam::{given.account}:root" if given.account else given.role
    options["ca_file"] = given.ca_file and str(given.ca_file.expanduser().absolute())
    return replace(saved, refresh_token="", **{name: value for name, value in options.items() if value})


def _with_provider(login: SavedLogin) -> SavedLogin:
    """The options with the server's current offer. Raises ValueError."""
    offered = flows.offered_sign_ins(login)
    if login.issuer:
        matching = [offer for offer in offered.providers if _name(offer.issuer) == _name(login.issuer)]
        if not (matching or login.client_id):
            raise ValueError("the server names no client for this issuer; give --client-id")
        return replace(login, offer=matching[0] if matching else NO_OFFER)
    if len(offered.providers) > 1:
        raise ValueError(f"choose one with --issuer: {', '.join(offer.issuer for offer in offered.providers)}")
    if offered.providers:
        return replace(login, offer=offered.providers[0])
    if not offered.has_directory:
        raise ValueError(
            "the server offers no sign-in; give --issuer and --client-id, or --ldap-user. An administrator can offer "
            "one with `zapfs admin oidc-provider update --login-client-id`"
        )
    return replace(login, offer=NO_OFFER)


def _name(issuer: str) -> str:
    return issuer.partition("://")[2].rstrip("/")


def _print_token(login: SavedLogin) -> None:
    if login.endpoint and not (login.issuer and login.client_id):
        login = _with_provider(login)
    if not (login.client.issuer and login.client.client_id):
        raise ValueError("give --issuer and --client-id, or the --endpoint of a server that has an OIDC provider")
    tokens = flows.IssuerSession(login).device_flow()
    print_lines([" ".join(filter(None, (tokens["id_token"], flows.access_token(login, tokens))))])


def _sign_in(profile: str, login: SavedLogin) -> None:
    if not login.endpoint:
        raise ValueError("give the server's S3 address with --endpoint")
    flows.require_encrypted(login.endpoint)
    if not login.ldap_user:
        login = _with_provider(login)
    if login.client.issuer:
        tokens = flows.IssuerSession(login).device_flow()
        login = flows.with_tokens(replace(login, refresh_token=tokens.get("refresh_token") or ""), tokens)
    else:
        login = replace(login, ldap_user=login.ldap_user or _user_name())
        login = flows.with_password(login, _password(login.ldap_user))
    is_new = not has_login(profile)
    with locked(profile):
        save_login(profile, login)
    print_lines([f"Signed in as {login.arn} until {login.credentials['Expiration']}."])
    if is_new:
        print_lines(
            [
                "To use this sign-in with the AWS CLI and SDKs, add these lines to ~/.aws/config:",
                "",
                "[default]" if profile == "default" else f"[profile {profile}]",
                f"endpoint_url = {login.endpoint}",
                f"credential_process = zapfs login --profile {profile} --credential-process",
                *([f"ca_bundle = {login.ca_file}"] if login.ca_file else []),
            ]
        )


def _user_name() -> str:
    with suppress(EOFError):
        if sys.stdin.isatty() and (name := input("User name: ").strip()):
            return name
    raise ValueError("give your login name with --ldap-user")


def _password(username: str) -> str:
    try:
        if sys.stdin.isatty():
            return getpass.getpass(f"Password of {username}: ")
        password = decode_text(sys.stdin.buffer.read()).rstrip("\r\n")
    except EOFError:
        password = ""
    except ValueError as error:
        raise ValueError(f"the password {error}") from None
    if not password:
        raise ValueError("standard input has no password")
    return password


def _log_out(profile: str) -> None:
    if not has_login(profile):
        raise LoginFailed(f"no sign-in is saved as {profile}; check --profile")
    with locked(profile):
        save_login(profile, replace(load_login(profile), arn="", credentials={}, refresh_token=""))
    print_lines(["Deleted the saved credentials. Copies of them remain valid until they expire."])
