"""Operator commands that add, test, change and remove remotes: other S3 servers that this one copies from and to."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from app.core.cluster.commands import PutRemote, RemoveRemote
from app.core.cluster.remotes import DAY_MINUTES, RateWindow, Remote, Tier
from app.core.cluster.state import REMOTES
from app.core.errors import CommandRefused, Unavailable
from app.core.limits import REMOTE_CERTIFICATES_CHARS_MAX, REMOTE_REQUESTS_MAX
from app.core.model import parse_http_date
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.runtime.pem_files import parse_further_authorities
from app.services.context import CommandSubmitter, ValueRule, value_rules

_RULES: Final[Mapping[str, ValueRule]] = value_rules(
    name=(r"[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?", "1..64 lower-case letters, digits or inner hyphens"),
    url=(
        r"https?://([A-Za-z0-9._-]{1,253}|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?",
        "http://HOST:PORT or https://HOST:PORT, without a path",
    ),
    region=(r"[a-z0-9-]{1,64}", "a region such as us-east-1"),
    access_key=(r"[\x21-\x7e]{1,128}", "1..128 characters without spaces"),
    secret_key=(r"[\x21-\x7e]{1,256}", "1..256 characters without spaces"),
)


_ALL_DAY: Final = (0, DAY_MINUTES)


@dataclass(frozen=True, slots=True)
class RemoteOptions:
    """The settings that an operator gives for a remote. `secret_key`: "" keeps the one that it has. `rates`,
    `requests`, `authorities`: as in Remote."""

    url: str
    access_key: str
    secret_key: str
    region: str = "us-east-1"
    authorities: str = ""
    rates: tuple[RateWindow, ...] = ()
    requests: int = 16

    def __repr__(self) -> str:
        return f"RemoteOptions({self.url})"


class RemoteCheck(NamedTuple):
    """The result of testing a remote. `buckets`: their number, None when the access key may not list them.
    `clock_ahead_s`: of its clock ahead of the local one."""

    buckets: int | None
    clock_ahead_s: int


class RemoteSettings:
    """Changes are durable on return. Raises CommandRefused, Unavailable, Full. `seal(name, secret)`: as in Accounts."""

    def __init__(
        self,
        commands: CommandSubmitter,
        seal: Callable[[str, str], bytes],
        remotes: Remotes,
        try_tier: Callable[[RemoteStore, Tier], object],
    ) -> None:
        """Set up the service. `try_tier`: raises CommandRefused unless a tier works at a changed remote."""
        self._try_tier = try_tier
        self._commands = commands
        self._seal = seal
        self._remotes = remotes

    def list_remotes(self) -> list[Remote]:
        """All of them, by name."""
        return [remote for _, remote in sorted(self._commands.cluster.state().remotes.items())]

    def find(self, name: str) -> Remote:
        """Raises NoSuchEntity."""
        found = self._commands.cluster.state().remotes.get(name)
        if found is None:
            raise CommandRefused("NoSuchEntity", f"The remote with name {name} cannot be found.")
        return found

    def add(self, name: str, options: RemoteOptions, *, untried: bool = False) -> Remote:
        """Add a remote that responds; `untried`: without asking it."""
        require_formats(self._commands)
        _RULES["name"].check("name", name)
        if not options.secret_key:
            raise CommandRefused("InvalidInput", "secret_key is missing")
        remote = self._remote(Remote(name, "", "", "", b"", self._commands.now_ms()), options)
        if not untried:
            self.check(remote)
        self._commands.submit(lambda command_id: PutRemote(command_id, remote, new=True))
        return remote

    def change(self, name: str, options: RemoteOptions, *, untried: bool = False) -> Remote:
        """Replace everything but the name of a remote. Its tiers must work with the new address and key."""
        known = self.find(name)
        remote = self._remote(known, options)
        if not untried:
            self.check(remote)
            if (remote.url, remote.access_key) != (known.url, known.access_key):
                for tier in self._commands.cluster.state().tiers.values():
                    if tier.remote == name:
                        self._try_tier(self._remotes.of(remote), tier)
        self._commands.submit(lambda command_id: PutRemote(command_id, remote, new=False))
        return remote

    def remove(self, name: str) -> None:
        """Remove a remote that no storage class uses."""
        self._commands.submit(lambda command_id: RemoveRemote(command_id, name))

    def check(self, remote: Remote) -> RemoteCheck:
        """Ask a remote for its buckets. Raises CommandRefused with the reason why it cannot be used."""
        try:
            response = self._remotes.of(remote).call("list_buckets")
        except RemoteRefusal as refusal:
            if refusal.code == "AccessDenied":  # a key for some buckets only
                return RemoteCheck(None, 0)
            advice = f"; use --region {refusal.region}" if refusal.region not in ("", remote.region) else ""
            raise CommandRefused("RemoteRefused", f"{remote.url} rejected the request: {refusal}{advice}") from refusal
        except Unavailable as error:
            raise CommandRefused("RemoteUnavailable", str(error)) from error
        date = parse_http_date(response["ResponseMetadata"]["HTTPHeaders"].get("date", ""))
        ahead_s = 0 if date is None else date - self._commands.now_ms() // 1000
        return RemoteCheck(len(response.get("Buckets", ())), ahead_s)

    def _remote(self, known: Remote, options: RemoteOptions) -> Remote:
        for field in ("url", "region", "access_key"):
            _RULES[field].check(field, getattr(options, field))
        if not 1 <= options.requests <= REMOTE_REQUESTS_MAX:
            raise CommandRefused("InvalidInput", f"requests must be 1..{REMOTE_REQUESTS_MAX}")
        for start, end, rate in options.rates:
            if not (0 <= start < DAY_MINUTES and 0 < end <= DAY_MINUTES and rate >= 0):
                raise CommandRefused(
                    "InvalidInput",
                    "a rate must not be negative and requires a time range within a day, such as 08:00-18:00",
                )
        authorities = _rewritten_authorities(options.authorities)
        sealed = known.sealed_secret
        if options.secret_key:
            _RULES["secret_key"].check("secret_key", options.secret_key)
            sealed = self._seal(known.secret_name, options.secret_key)
        return replace(
            known,
            url=options.url,
            region=options.region,
            access_key=options.access_key,
            sealed_secret=sealed,
            authorities=authorities,
            rates=tuple(sorted(options.rates, key=lambda rate: rate[:2] == _ALL_DAY)),  # the rest of the day comes last
            requests=options.requests,
        )


def require_formats(commands: CommandSubmitter) -> None:
    """Raises CommandRefused while a node cannot read remotes and tiers."""
    if not commands.cluster.state().all_nodes_read(REMOTES):
        text = (
            "A node runs an older release that does not support remotes. Upgrade all nodes first; see zapfs admin "
            "cluster status"
        )
        raise CommandRefused("InvalidInput", text)


def _rewritten_authorities(pem: str) -> str:
    if len(pem) > REMOTE_CERTIFICATES_CHARS_MAX:
        raise CommandRefused(
            "InvalidInput", f"authorities must have at most {REMOTE_CERTIFICATES_CHARS_MAX} characters"
        )
    try:
        return parse_further_authorities(pem)
    except ValueError as error:
        raise CommandRefused("InvalidInput", f"authorities {error}") from error


# Rates as text: "50MiB" for the whole day, "08:00-18:00=5MiB" for a part of it.

_WINDOW: Final = re.compile(r"([0-2]?[0-9]):([0-5][0-9])\s*-\s*([0-2]?[0-9]):([0-5][0-9])")


def window_of(text: str, bytes_per_s: int) -> RateWindow:
    """The window of "08:00-18:00"; "" is the whole day. Raises ValueError."""
    if not text:
        return RateWindow(0, DAY_MINUTES, bytes_per_s)
    match = _WINDOW.fullmatch(text.strip())
    start, end = (int(match[1]) * 60 + int(match[2]), int(match[3]) * 60 + int(match[4])) if match else (-1, -1)
    if not (0 <= start < DAY_MINUTES and 0 <= end <= DAY_MINUTES):
        raise ValueError(f"{text} is not a time range such as 08:00-18:00")
    return RateWindow(start, end or DAY_MINUTES, bytes_per_s)


def window_text(window: RateWindow) -> str:
    """The reverse of `window_of`."""
    if window[:2] == _ALL_DAY:
        return ""
    return f"{window.start // 60:02}:{window.start % 60:02}-{window.end // 60:02}:{window.end % 60:02}"
