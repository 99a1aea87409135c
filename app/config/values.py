"""Parses the value of a setting, which is text or a TOML value.

Every function raises ValueError with a message that follows the setting's name, such as "must be true or false". The
message must not quote the value: it may be a secret.
"""

import base64
import ipaddress
import os
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from app.core import limits
from app.core.backup_destination import parse_destination
from app.core.daily_window import parse_window
from app.core.errors import S3Error
from app.core.key_services import parse_service_url
from app.core.s3.event_targets import AMQP, KAFKA, parse_broker_url
from app.core.sizes import parse_size

UNITS: Final = {"": 1, "KiB": limits.KIB, "MiB": limits.MIB, "GiB": limits.GIB, "TiB": limits.TIB}


@dataclass(frozen=True, slots=True)
class Bind:
    """An address to listen on. Port 0 lets the system choose."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @property
    def loopback(self) -> bool:
        """Only this machine can reach it."""
        return self.host == "localhost" or ipaddress.ip_address(self.host).is_loopback

    @property
    def local_host(self) -> str:
        """The host at which processes on this machine reach it."""
        return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(self.host, self.host)  # noqa: S104 -- recognised, not bound


def text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("must be a string")
    return value


def path(value: object) -> Path:
    given = _trimmed_path(value)
    if not given:
        raise ValueError("must not be empty")
    if "\0" in given:
        raise ValueError("must not contain a null character")
    try:
        return Path(given).expanduser().absolute()
    except RuntimeError:
        raise ValueError("begins with ~, but that user has no home directory; use an absolute path") from None


def _trimmed_path(value: object) -> str:
    """Without white space around it, unless that path exists: releases up to 0.6.0 may have stored data there."""
    given = text(value)
    return given if given != given.strip() and os.path.lexists(os.path.expanduser(given)) else given.strip()


def _entries(value: object, expected: str, separator: str = ",") -> tuple[str, ...]:
    """The trimmed entries of a list of strings, or of text that the pattern `separator` splits, without empty ones."""
    items = re.split(separator, value) if isinstance(value, str) else value
    if not isinstance(items, list | tuple) or not all(isinstance(item, str) for item in items):
        raise ValueError(f"must be a list of {expected}")
    return tuple(item.strip() for item in items if item.strip())


def bind(value: object) -> Bind:
    match = re.fullmatch(r"(\[[0-9a-fA-F:.]+\]|[^:\[\]]+):(\d{1,5})", text(value))
    if match is None or int(match[2]) > 65_535:
        raise ValueError("must be HOST:PORT with a port between 0 and 65535")
    host = match[1].strip("[]")
    if host != "localhost":
        try:
            ipaddress.ip_address(host)
        except ValueError:
            raise ValueError("must use an IP address or localhost as the host") from None
    return Bind(host, int(match[2]))


def flag(value: object) -> bool:
    if isinstance(value, bool):
        return value
    lowered = text(value).strip().lower()
    if lowered not in ("1", "0", "true", "false", "yes", "no"):
        raise ValueError("must be true or false")
    return lowered in ("1", "true", "yes")


def whole_number(low: int, high: int) -> Callable[[object], int]:
    """Parses a whole number within [low, high]. Units such as "m" are rejected: they could mean minutes."""

    def parse(value: object) -> int:
        # Releases up to 0.2.0 accept the units KiB to TiB for every number.
        if isinstance(value, str) and not re.fullmatch(r"\d{1,19}\s*([KMGT]iB)?", value.strip()):
            raise ValueError("must be a whole number")
        return size(low, high)(value)

    return parse


def size(low: int, high: int) -> Callable[[object], int]:
    """Parses a number of bytes within [low, high]; text may have a unit: 64MiB."""

    def parse(value: object) -> int:
        if isinstance(value, bool) or not isinstance(value, int | str):
            raise ValueError("must be a whole number")
        count = parse_size(value) if isinstance(value, str) else value
        if not low <= count <= high:
            raise ValueError(f"must be between {low} and {high}")
        return count

    return parse


def rate_limit(value: object) -> int:
    """Parses bytes per second; 0 means no limit."""
    count = size(0, limits.TIB)(value)
    if 0 < count < limits.MIB:
        raise ValueError(f"must be 0, or between {limits.MIB} and {limits.TIB}")
    return count


def daily_window(value: object) -> str:
    """Checks HH:MM-HH:MM."""
    parse_window(text(value))
    return text(value)


def one_of(*choices: str) -> Callable[[object], str]:
    """Parses one of the choices; letter case and surrounding spaces do not matter."""

    def parse(value: object) -> str:
        for choice in choices:
            if choice.lower() == str(value).strip().lower():
                return choice
        raise ValueError(f"must be one of {', '.join(choices)}")

    return parse


def node_tls(value: object) -> str:
    """Parses off, prefer or require. A boolean means off or require."""
    word = str(value).strip().lower()
    if word in ("0", "false", "no"):
        return "off"
    return "require" if word in ("1", "true", "yes", "on") else one_of("off", "prefer", "require")(value)


def some_of(*choices: str) -> Callable[[object], tuple[str, ...]]:
    """Parses a list of some of the choices, or text with commas between them; letter case does not matter."""

    def parse(value: object) -> tuple[str, ...]:
        names = dict.fromkeys(item.lower() for item in _entries(value, ", ".join(choices)))
        if not names or not names.keys() <= set(choices):
            raise ValueError(f"must contain one or more of {', '.join(choices)}")
        return tuple(names)

    return parse


def host_names(value: object) -> tuple[str, ...]:
    """A list of host or region names, or text with commas between them."""
    names = tuple(item.lower() for item in _entries(value, "names"))
    if not all(re.fullmatch(r"[a-z0-9]([a-z0-9._-]{0,251}[a-z0-9])?", name) for name in names):
        raise ValueError("contains an entry that is not a host or region name")
    return names


def bucket_names(value: object) -> tuple[str, ...]:
    """A list of names for new buckets, or text with commas or white space between them."""
    names = tuple(dict.fromkeys(_entries(value, "bucket names", r"[,\s]+")))
    for name in names:
        from app.core.s3.buckets import check_bucket_name  # loads the XML grammars, which most commands do not need

        try:
            check_bucket_name(name, reserved_on_aws=True)
        except S3Error:
            raise ValueError(
                f"contains {name[:64]!r}, which is not a bucket name: use 3 to 63 lower-case letters, digits, dots and "
                "hyphens, and separate names with commas"
            ) from None
    return names


def _matching(value: object, pattern: str, expected: str) -> tuple[str, ...]:
    items = value if isinstance(value, list | tuple) else text(value).split(",")
    found = tuple(filter(None, (text(item).strip() for item in items)))
    if not all(re.fullmatch(pattern, item) for item in found):
        raise ValueError(f"contains an entry that is not {expected}")
    return found


def access_levels(value: object) -> tuple[str, ...]:
    """A list of BUCKET:LEVEL, or text with commas between them."""
    return _matching(value, r"[a-z0-9.-]+:(none|private|download|upload|public)", "NAME:none|download|upload|public")


def origin_patterns(value: object) -> tuple[str, ...]:
    """A list of origins with wildcards, or text with commas between them."""
    return _matching(value, r"\S+", "an origin such as https://*.example.com")


def networks(value: object) -> tuple[str, ...]:
    """A list of networks, or text with commas between them."""
    items = _entries(value, "networks")
    try:
        return tuple(str(ipaddress.ip_network(item)) for item in items)
    except ValueError:
        raise ValueError("contains an entry that is not a network such as 10.0.0.0/8") from None


def storage_classes(value: object) -> tuple[str, ...]:
    """A list of storage classes, or text with commas between them. STANDARD is always added."""
    items = value.split(",") if isinstance(value, str) else value
    if not isinstance(items, list | tuple):
        raise ValueError("must be a list of storage classes")
    names = tuple(str(item).strip() for item in items)
    if not all(re.fullmatch(r"[A-Z][A-Z0-9_]{0,63}", name) for name in names):
        raise ValueError("contains an entry that is not a storage class such as STANDARD_IA")
    return tuple(dict.fromkeys(("STANDARD", *names)))


def notification_targets(value: object) -> tuple[str, ...]:
    """A list of "ARN URL" or "ARN URL TOKEN_FILE", or text with commas between them."""
    items = _entries(value, "targets", r",(?=\s*(?:arn:|,|$))")
    targets = tuple(" ".join(item.split()) for item in items)
    for target in targets:
        if not re.fullmatch(r"arn:[^ ]+:[^ ]+ [A-Za-z]+://[^ /]+[^ ]*( [^ ]+)?", target):
            raise ValueError("contains an entry that is not ARN URL [TOKEN_FILE]")
        arn, url, *files = target.split(" ")
        if not re.match(r"https?://", url):
            _check_broker(arn, url, has_file=bool(files))
    return tuple(_with_absolute_path(target, 2) for target in targets)


def _check_broker(arn: str, url: str, *, has_file: bool) -> None:
    try:
        address = parse_broker_url(url)
    except ValueError as error:
        raise ValueError(f"has an invalid entry for {arn}: {error}") from None
    if address.user and not has_file:
        raise ValueError(
            f"has an invalid entry for {arn}: its URL includes a user, so TOKEN_FILE must contain the password"
        )
    if has_file and not address.user and address.kind in (KAFKA, AMQP):
        raise ValueError(f"has an invalid entry for {arn}: a password requires a user in the URL, as in USER@HOST")


def account_restrictions(value: object) -> tuple[str, ...]:
    """A list of "RESOURCE ACCOUNT...", or text with commas between them."""
    items = _entries(value, "restrictions")
    if any(len(item.split()) == 1 for item in items):
        raise ValueError("contains an entry without an account; separate the accounts of one entry with spaces")
    return tuple(" ".join(item.split()) for item in items)


def kms_services(value: object) -> tuple[str, ...]:
    """A list of "NAME URL TOKEN_FILE", or text with commas between them."""
    items = _entries(value, "services")
    services = tuple(" ".join(item.split()) for item in items)
    for service in services:
        if not re.fullmatch(r"[a-z0-9][a-z0-9-]{0,63} [^ ]+ [^ ]+", service):
            raise ValueError("contains an entry that is not NAME URL TOKEN_FILE")
        name, url, _ = service.split(" ")
        try:
            parse_service_url(url)
        except ValueError as error:
            raise ValueError(f"has an invalid entry for {name}: {error}") from None
    if len({service.split(" ")[0] for service in services}) < len(services):
        raise ValueError("lists a service twice")
    return tuple(_with_absolute_path(service, 2) for service in services)


def _with_absolute_path(value: str, words: int) -> str:
    """Makes the path after `words` words absolute, if there is one: servers change their working directory."""
    *before, last = value.split(" ")
    return " ".join((*before, str(path(last)))) if len(before) == words else value


def webhook(value: object) -> str:
    """A URL, or "URL TOKEN_FILE"; "" for none."""
    given = " ".join(text(value).split())
    if given and not re.fullmatch(r"https?://[^ /@?]+(/[^ ?]*)?( [^ ]+)?", given):
        raise ValueError("must be URL [TOKEN_FILE]")
    return _with_absolute_path(given, 1)


def region(value: object) -> str:
    found = host_names(value)
    if len(found) != 1:
        raise ValueError("must be one region name")
    return found[0]


def access_key(value: object) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_.-]{3,128}", text(value)):
        raise ValueError("must be 3 to 128 letters, digits, '_', '.' or '-'")
    return text(value)


def root_user(value: object) -> str:
    """As wide as MinIO's rule, so that its credentials can be kept."""
    if not re.fullmatch(r"[\x21-\x7e]{3,128}", text(value)) or re.search("[=,]", text(value)):
        raise ValueError("must be 3 to 128 ASCII characters, without spaces, '=' or ','")
    return text(value)


def root_password(value: object) -> str:
    """As wide as MinIO's rule, so that its credentials can be kept."""
    password = text(value)
    if not password.isprintable() or password != password.strip() or not 8 <= len(password.encode()) <= 1024:
        raise ValueError("must be 8 to 1024 printable characters, and must not begin or end with a space")
    return password


def secret(value: object) -> str:
    if not re.fullmatch(r"[\x21-\x7e]{8,128}", text(value)):
        raise ValueError("must be 8 to 128 printable ASCII characters without spaces")
    return text(value)


def key32(value: object) -> bytes:
    if isinstance(value, bytes):
        return value
    try:
        key = base64.b64decode(text(value), validate=True)
    except ValueError:
        key = b""
    if len(key) != 32:
        raise ValueError("must be 32 bytes in base64")
    return key


def optional_key32(value: object) -> bytes:
    """As `key32`, but an empty value means that there is no key."""
    return b"" if value == "" else key32(value)


def keys32(value: object) -> tuple[bytes, ...]:
    """A list of keys, or text with commas or line ends between them."""
    items = re.split(r"[,\s]+", value) if isinstance(value, str) else value
    if not isinstance(items, list | tuple):
        raise ValueError("must be a list of keys, each 32 bytes in base64")
    given = [item.strip() if isinstance(item, str) else item for item in items]
    return tuple(dict.fromkeys(key32(item) for item in given if item))


def bucket_url(value: object) -> str:
    """URL of a bucket on an S3 server, with or without a prefix."""
    if not re.fullmatch(r"https?://[^/?#@\s]+/[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/[A-Za-z0-9_./-]{0,200})?", text(value)):
        raise ValueError("must be http(s)://HOST[:PORT]/BUCKET[/PREFIX]")
    return text(value)


def backup_destination(value: object) -> str:
    """A directory or a bucket for server backups, normalized. A space, which the Compose files pass, is none."""
    return "" if text(value).isspace() else str(parse_destination(_trimmed_path(value), str(Path.cwd())))


def node_id(value: object) -> str:
    """Name of a node."""
    if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?", text(value)):
        raise ValueError("must be 1 to 64 lower-case letters, digits or inner hyphens")
    return text(value)


def zone(value: object) -> str:
    """Name of a zone. It may be a host name, such as that of a Kubernetes node. A node without the label for
    zones gives its pods an empty one."""
    if value == "":
        return ""
    if not re.fullmatch(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?", text(value)):
        raise ValueError("must be 1 to 253 lower-case letters, digits, inner hyphens or inner dots")
    return text(value)


def address(value: object) -> str:
    """HOST:PORT of another node; HOST is a name or an IP address."""
    match = re.fullmatch(r"(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9][A-Za-z0-9.-]{0,252}):(\d{1,5})", text(value))
    if match is None or not 0 < int(match[2]) <= 65_535:
        raise ValueError("must be HOST:PORT")
    return text(value)


def addresses(value: object) -> tuple[str, ...]:
    """A list of HOST:PORT, or text with commas between them."""
    return tuple(dict.fromkeys(map(address, _entries(value, "HOST:PORT"))))


def database_members(value: object) -> tuple[str, ...]:
    """A list of HOST[:PORT], or text with commas between them. The port defaults to MariaDB's."""
    named = [item.lower() for item in _entries(value, "HOST:PORT")]
    members = tuple(address(item if re.search(r":\d+$", item) else f"{item}:3306") for item in named)
    ports = sorted((host, int(port)) for host, _, port in (member.rpartition(":") for member in members))
    if any(port + limits.MEMBER_PORTS > 65_536 for _, port in ports) or any(
        host == other and following - port < limits.MEMBER_PORTS for (host, port), (other, following) in pairwise(ports)
    ):
        raise ValueError(f"must give each member {limits.MEMBER_PORTS} consecutive ports of its own")
    return members


def listen_host(value: object) -> str:
    """A name or an IP address without a port. An IPv6 address gets brackets."""
    host = text(value).strip()
    with suppress(ValueError):
        return f"[{ipaddress.IPv6Address(host.strip('[]'))}]"
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9.-]{0,252}", host):
        raise ValueError("must be a host name or an IP address, without a port")
    return host


def paths(value: object) -> tuple[str, ...]:
    """A list of directories, or text with commas between them. The result is absolute."""
    return tuple(dict.fromkeys(files(value)))


def files(value: object) -> tuple[str, ...]:
    """A list of files, or text with commas between them. The result is absolute; a file may be named twice."""
    return tuple(str(path(item)) for item in _entries(value, "paths"))


_SQL_SERVER: Final = r"([^:@/?#,\s\[\]]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?"
_METADATA_URL: Final = (
    rf"mysql://[^:@/?#\s]+(:[^:@/?#\s]*)?@{_SQL_SERVER}(?P<others>(,{_SQL_SERVER})*)/[^:@/?#\s]+"
    r"(?P<query>(\?(socket|ca)=/[^?&#\s]+(&(socket|ca)=/[^?&#\s]+)?(&shards=[0-9a-f,-]+)?)?)"
)


def metadata_url(value: object) -> str:
    """URL of a MySQL or MariaDB database on one or several servers, with user and password."""
    match = re.fullmatch(_METADATA_URL, text(value))
    if match is None:
        raise ValueError(
            "must be mysql://USER:PASSWORD@HOST:PORT[,HOST:PORT...]/NAME[?ca=PATH] without spaces, with user, password "
            "and name percent-encoded"
        )
    if match["others"] and re.search("[?&]socket=", match["query"]):
        raise ValueError("cannot have both several servers and a socket")
    return text(value)


def ldap_url(value: object) -> str:
    """URL of an LDAP directory."""
    if not re.fullmatch(r"ldaps?://[A-Za-z0-9.:\[\]-]{1,260}", text(value)):
        raise ValueError("must be ldap://HOST:PORT or ldaps://HOST:PORT")
    with suppress(ValueError):  # unmatched brackets
        if urlsplit(text(value)).hostname:
            return text(value)
    raise ValueError("must include a host")


def origin_url(value: object) -> str:
    """URL of a server without a path; "" for none."""
    url = text(value).strip()
    if not re.fullmatch(r"(https?://([A-Za-z0-9.-]{1,253}|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?/?)?", url):
        raise ValueError(
            "must be http://HOST:PORT or https://HOST:PORT, without a path: S3 cannot be served under a path prefix"
        )
    return url.rstrip("/")


def console_url(value: object) -> str:
    """URL of a server, with the path that precedes /console, if any; "" for none."""
    url = text(value).rstrip("/")
    origin, path = re.fullmatch(r"([^/]*(?://[^/]*)?)(.*)", url, re.DOTALL).groups()  # type: ignore[union-attr]
    path = path.removesuffix("/console")
    if not re.fullmatch(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]{0,63}){0,8}", path) or f"{path}/".startswith("/console/"):
        raise ValueError("must have a path of letters, digits and ._~- that does not begin with /console/, or none")
    try:
        return origin_url(origin or path) + path
    except ValueError:
        raise ValueError("must be http://HOST:PORT or https://HOST:PORT, with an optional path") from None


def issuer_url(value: object) -> str:
    """URL of an OIDC issuer, as its tokens have it."""
    if not re.fullmatch(r"https?://[A-Za-z0-9.\[\]:-]{1,253}(/[^\s?#]*)?", text(value)):
        raise ValueError("must be https://HOST or https://HOST/PATH")
    return text(value)


def role_arns(value: object) -> tuple[str, ...]:
    """A list of roles."""
    found = _entries(value, "roles")
    if not all(re.fullmatch(r"arn:aws:iam::[0-9]{12}:role/\S+", item) for item in found):
        raise ValueError("contains an entry that is not the ARN of a role")
    return found


def ldap_roles(value: object) -> tuple[str, ...]:
    """A list of "DN ROLE_ARN", or text with semicolons between them: DNs have commas."""
    items = _entries(value, "DN ROLE_ARN", ";")
    found = tuple(" ".join(item.split()) for item in items)
    if not all(re.fullmatch(r"[^=]+=.+ arn:aws:iam::[0-9]{12}:role/\S+", item) for item in found):
        raise ValueError("contains an entry that is not DN ROLE_ARN")
    return found
