"""The commands of `zapfs admin remote`, which manage connections to other S3 servers."""

import sys
from collections.abc import Mapping
from getpass import getpass
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, given_fields, number_field, read_file
from app.cli.output import parse_size
from app.core.typed_text import parse_secret
from app.runtime.pem_files import parse_authorities, parse_further_authorities

_REMOTES: Final = "/v1/remotes"
_REMOTE: Final = _REMOTES + "/{name}"
_OPTIONS: Final = ("access_key", "secret_key_file", "region", "authorities", "rate*", "requests", "untried!")
_HELPS: Final = {"access_key": "access key at the remote; required"}


def remote_fields(given: Arguments) -> RequestBody:
    """Everything about a remote. Raises OSError, ValueError."""
    if not given.get("access_key"):
        raise ValueError("--access-key is missing")
    content: dict[str, Any] = dict(given_fields("url", "access_key", "region", "untried")(given))
    if given.get("authorities"):
        authorities = read_file(given["authorities"], parse_authorities)  # which refuses an empty file
        content["authorities"] = parse_further_authorities(authorities)
    content["rates"] = [_rate(text) for text in given.get("rate") or ()]
    return {**content, **number_field(given, "requests", "requests"), "secret_key": _secret_key(given)}


def _new_remote(given: Arguments) -> RequestBody:
    return {"name": given["name"], **remote_fields(given)}


def _rate(text: str) -> dict[str, Any]:
    """From "50MiB", or "08:00-18:00=5MiB" for a part of the day."""
    hours, _, size = text.rpartition("=")
    return {"bytes_per_s": parse_size(size.strip()), "hours": hours.strip()}


def _secret_key(given: Arguments) -> str:
    """From a file, or standard input; never from the command line, which other users of the machine can see."""
    file = given.get("secret_key_file")
    if file and file != "-":
        try:
            return read_file(file, parse_secret)
        except OSError as error:  # `--secret-key SECRET` abbreviates the option, so the name may be the secret itself
            raise ValueError(f"--secret-key-file takes the name of a readable file: {error.strerror}") from None
    if sys.stdin.isatty():
        return getpass(f"secret key of {given['access_key']}: ").strip()
    return parse_secret(sys.stdin.readline())


REMOTE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "add": AdminCommand(
        "add another S3 server; its secret key is read from a prompt or from standard input",
        "POST",
        _REMOTES,
        ("name", "url"),
        _OPTIONS,
        _new_remote,
        helps=_HELPS,
    ),
    "list": AdminCommand(
        "list remotes", "GET", _REMOTES, columns=("name", "url", "region", "access_key", "requests", "created")
    ),
    "show": AdminCommand("show a remote", "GET", _REMOTE, ("name",)),
    "set": AdminCommand(
        "replace all settings of a remote except its name",
        "PUT",
        _REMOTE,
        ("name", "url"),
        _OPTIONS,
        remote_fields,
        helps=_HELPS,
    ),
    "test": AdminCommand("test a remote by listing its buckets", "POST", _REMOTE + "/test", ("name",)),
    "remove": AdminCommand("remove a remote that no storage class uses", "DELETE", _REMOTE, ("name",)),
}
