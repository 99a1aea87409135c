"""Runs `zapfs login`. Manual: docs/external-identity.md"""

import argparse
import getpass
import json
import sys
from dataclasses import replace

from app.cli.login import flows
from app.cli.login.profiles import LoginFailed, SavedLogin, has_login, load_login, locked, save_login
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
            print_lines([flows.IssuerSession(_options(given)).device_flow()["id_token"]])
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
    login = replace(saved, refresh_token="", **{name: value for name, value in options.items() if value})
    if not (login.issuer and login.client_id) and (given.print_token or not login.ldap_user):
        raise ValueError("give --issuer and --client-id" + ("" if given.print_token else ", or --ldap-user"))
    if not (login.endpoint or given.print_token):
        raise ValueError("give the server's S3 address with --endpoint")
    return login


def _sign_in(profile: str, login: SavedLogin) -> None:
    flows.require_encrypted(login.endpoint)
    if login.ldap_user:
        login = flows.with_password(login, _password(login.ldap_user))
    else:
        tokens = flows.IssuerSession(login).device_flow()
        login = flows.with_token(replace(login, refresh_token=tokens.get("refresh_token") or ""), tokens["id_token"])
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
