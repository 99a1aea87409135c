"""The arguments of `zapfs login`."""

import argparse
from pathlib import Path


def add_arguments(command: argparse.ArgumentParser) -> None:
    """The first sign-in needs --endpoint. The options are saved with the profile, so a later one needs only that."""
    command.add_argument("--profile", default="default", metavar="NAME", help="name under which the sign-in is saved")
    command.add_argument("--endpoint", metavar="URL", help="S3 endpoint of the server")
    provider = command.add_mutually_exclusive_group()
    provider.add_argument(
        "--ldap-user", metavar="NAME", help="LDAP login name; the password is read from the terminal or standard input"
    )
    provider.add_argument("--issuer", metavar="URL", help="OIDC issuer; the default comes from the server")
    command.add_argument(
        "--client-id", metavar="ID", help="public client at the issuer; the default comes from the server"
    )
    command.add_argument("--scopes", metavar="TEXT", help="scopes to request; the default comes from the server")
    target = command.add_mutually_exclusive_group()
    target.add_argument("--role", metavar="ARN", help="assume this role instead of signing in as a user")
    target.add_argument("--account", metavar="ID", help="sign in to this account instead of the operator's")
    command.add_argument("--ca-file", type=Path, metavar="FILE", help="PEM certificates of further CAs to trust")
    mode = command.add_mutually_exclusive_group()
    mode.add_argument(
        "--credential-process", action="store_true", help="print the saved credentials for the AWS CLI and SDKs"
    )
    mode.add_argument("--print-token", action="store_true", help="print the issuer's token instead of signing in")
    mode.add_argument("--logout", action="store_true", help="delete the saved credentials")
