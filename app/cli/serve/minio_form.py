"""Translates MinIO's way of starting, `server /data --address :9000` with MINIO_ variables, into settings."""

import argparse
import os
import re
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from app.config import values as form
from app.config.minio_credentials import PASSWORD_VARIABLES, USER_VARIABLES, minio_root_keys
from app.config.settings import DEV_SECRET_KEY, SETTINGS, SettingsError
from app.config.values import Bind
from app.config.volume import MINIO_SYSTEM, choose_data_dir, find_data_dir
from app.core.limits import DEVICES_MAX

S3_PORT: Final = 9000
CONSOLE_PORT: Final = 9001
_HELP: Final = """MinIO's arguments also work, and turn on minio_compatibility (docs/minio.md):
  zapfs server /data --address :9000 --console-address :9001"""
_NOT_DIRECTORIES: Final = ("start", "stop", "restart", "status", "help", "true", "false")
"""Mistakes that would otherwise start a server on all addresses."""
_SETTINGS_OF_VARIABLES: Final = {
    "MINIO_REGION_NAME": "region",
    "MINIO_REGION": "region",
    "MINIO_SITE_REGION": "region",
    "MINIO_DOMAIN": "s3_domain",
    "MINIO_SERVER_URL": "public_s3_url",
}
"""Of several variables for one setting, the last applies."""
_SUPPORTED: Final = {
    "MINIO_ADDRESS",
    "MINIO_CONSOLE_ADDRESS",
    "MINIO_VOLUMES",
    *_SETTINGS_OF_VARIABLES,
    *(name + suffix for name in (*USER_VARIABLES, *PASSWORD_VARIABLES) for suffix in ("", "_FILE")),
}
_RANGE: Final = re.compile(r"\{([0-9]{1,9})\.\.\.([0-9]{1,9})\}")
_STRONG_PASSWORD_CHARS: Final = 16
_STRONG_PASSWORD_DISTINCT_CHARS: Final = 8


@dataclass(slots=True)
class MinioForm:
    """The settings translated from MinIO's arguments and variables.

    `settings`: parsed values, which flags override. `notices`: lines for the operator.
    """

    settings: dict[str, Any] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The arguments of `minio server`."""
    parser.description = f"{parser.description}\n\n{_HELP}"
    parser.add_argument("directories", nargs="*", help=argparse.SUPPRESS)
    parser.add_argument("--address", help=argparse.SUPPRESS)
    parser.add_argument("--console-address", help=argparse.SUPPRESS)
    parser.add_argument("--certs-dir", "-S", type=Path, help=argparse.SUPPRESS)
    for flag in ("--quiet", "--json"):
        parser.add_argument(flag, action="append_const", const=flag, dest="ignored", help=argparse.SUPPRESS)


def translate(given: argparse.Namespace, environ: Mapping[str, str]) -> MinioForm:
    """Empty unless the command has one of MinIO's arguments. Writes nothing. Raises SettingsError."""
    if not (given.directories or given.address or given.console_address or given.certs_dir or given.ignored):
        return MinioForm()
    variables = {name: value for name, value in environ.items() if name.startswith("MINIO_") and value}
    found, mistakes = MinioForm({"minio_compatibility": True}), []
    for part in (_storage, _addresses, _credentials, _certificates, _other_variables):
        try:
            found.settings |= part(given, variables)
        except ValueError as error:
            mistakes.append(str(error))
    if mistakes:
        raise SettingsError(mistakes)
    found.notices.append("started with MinIO's arguments: minio_compatibility is on, and MinIO's default ports apply")
    if unsupported := [*sorted(variables.keys() - _SUPPORTED), *(given.ignored or ())]:
        found.notices.append(f"warning: not supported, and ignored: {', '.join(unsupported)}. See docs/minio.md")
    if _is_weak(found.settings.get("root_access_key", ""), found.settings.get("root_secret_key", "")):
        found.notices.append(
            f"warning: the root password is short or well known. Use at least {_STRONG_PASSWORD_CHARS} random "
            "characters if other machines can reach this server"
        )
    return found


# --- directories


def _storage(given: argparse.Namespace, variables: Mapping[str, str]) -> dict[str, Any]:
    directories = _expand(given.directories or variables.get("MINIO_VOLUMES", "").split())
    for directory in directories:
        if len(directories) > 1 and os.path.lexists(directory / MINIO_SYSTEM):
            raise ValueError(
                f"{directory} contains MinIO's data, and only a single drive can be taken over. Start ZapFS "
                "with empty directories, and migrate the buckets from the running MinIO: see docs/migrating.md"
            )
    if len(directories) == 1:
        if given.data_dir:
            raise ValueError(f"--data-dir and {directories[0]} both name the data directory; remove one of them")
        return {"data_dir": choose_data_dir(directories[0])}
    if not directories:
        return {}
    if given.devices:
        raise ValueError("--devices and the directory arguments both name the disks; remove one of them")
    for directory in directories:
        if os.path.lexists(find_data_dir(directory) / "zapfs.json"):  # an empty store would be created beside it
            raise ValueError(
                f"{directory} is the data directory of a server with one disk. Add disks to it with --data-dir and "
                "--devices: see docs/disks.md"
            )
    return {"data_dir": directories[0] / "zapfs-server", "devices": tuple(str(one / "zapfs") for one in directories)}


def _expand(words: Sequence[str]) -> list[Path]:
    """The directories of arguments such as /data{1...4}."""
    waiting, found = list(reversed(words)), []
    while waiting:
        word = waiting.pop()
        if "://" in word:
            raise ValueError("a URL describes a distributed MinIO deployment. For a cluster, see docs/cluster.md")
        if word.lower() in _NOT_DIRECTORIES:
            raise ValueError(f"unexpected argument {word!r}. If it is the data directory, write ./{word}")
        if (match := _RANGE.search(word)) is None:
            if re.search(r"\{.*\.\..*\}", word) or not word:
                raise ValueError(f"{word!r} is not a directory or a range; write a range as in /data{{1...4}}")
            found.append(form.path(word))
            continue
        numbers = range(int(match[2]), int(match[1]) - 1, -1)
        if not numbers or len(found) + len(waiting) + len(numbers) > DEVICES_MAX:
            raise ValueError(f"{word}: a range must ascend, and a server has at most {DEVICES_MAX} disks")
        waiting += [f"{word[: match.start()]}{number:0{len(match[1])}}{word[match.end() :]}" for number in numbers]
    if len(set(found)) < len(found):
        raise ValueError("a directory is named more than once; name each disk once")
    return found


# --- addresses


def _addresses(given: argparse.Namespace, variables: Mapping[str, str]) -> dict[str, Any]:
    """Without an address the console is on loopback. Beside another S3 port it takes a free port, as MinIO's does, so
    that several servers can run on one machine."""
    s3 = _bind("--address", given.address or variables.get("MINIO_ADDRESS", f":{S3_PORT}"))
    default = f"127.0.0.1:{CONSOLE_PORT if s3.port == S3_PORT else 0}"
    console = _bind("--console-address", given.console_address or variables.get("MINIO_CONSOLE_ADDRESS", default))
    return {"s3_bind": s3, "admin_bind": console}


def _bind(flag: str, text: str) -> Bind:
    host, _, port = text.strip().rpartition(":")
    try:
        if re.match("[A-Za-z]", host):
            host = socket.gethostbyname(host)
        return form.bind(f"{host or '0.0.0.0'}:{port}")  # noqa: S104 -- the meaning of MinIO's ":9000"
    except (OSError, ValueError) as error:
        raise ValueError(f"{flag} {text}: {error}") from None


def _certificates(given: argparse.Namespace, _: Mapping[str, str]) -> dict[str, Any]:
    directory = (given.certs_dir or Path(os.path.expanduser("~/.minio/certs"))).absolute()
    certificate = directory / "public.crt"
    if os.path.lexists(certificate):
        return {"tls_certificates": (str(certificate),), "tls_keys": (str(directory / "private.key"),)}
    if given.certs_dir and os.path.lexists(directory) and not os.access(directory, os.X_OK):
        raise ValueError(f"--certs-dir: this user cannot read {directory}; change its owner or its permissions")
    return {}


def _other_variables(_: argparse.Namespace, variables: Mapping[str, str]) -> dict[str, Any]:
    given = (variable for variable in _SETTINGS_OF_VARIABLES if variable in variables)
    return {_SETTINGS_OF_VARIABLES[one]: _parse(_SETTINGS_OF_VARIABLES[one], one, variables[one]) for one in given}


def _parse(setting: str, variable: str, value: str) -> Any:
    try:
        return SETTINGS[setting].metadata["parse"](value)
    except ValueError as error:
        raise ValueError(f"{variable}: {error}") from None


# --- root credentials


def _credentials(_: argparse.Namespace, variables: Mapping[str, str]) -> dict[str, Any]:
    if (keys := minio_root_keys(variables)) is None:
        return {}
    user, password = keys
    return {
        "root_access_key": _parse("root_access_key", "MINIO_ROOT_USER", user),
        "root_secret_key": _parse("root_secret_key", "MINIO_ROOT_PASSWORD", password),
    }


def _is_weak(user: str, password: str) -> bool:
    return bool(password) and (
        len(password) < _STRONG_PASSWORD_CHARS
        or len(set(password)) < _STRONG_PASSWORD_DISTINCT_CHARS
        or password in (user, DEV_SECRET_KEY)
        or re.search("minio|password", password, re.IGNORECASE) is not None
    )
