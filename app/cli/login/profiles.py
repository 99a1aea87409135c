"""Saved sign-ins: one file for each profile in ~/.config/zapfs/logins, readable only by its owner."""

import fcntl
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists

_NAME: Final = re.compile(r"\w[\w.@+-]{0,63}")


class LoginFailed(Exception):
    """The message names the cause and the next step."""


@dataclass(frozen=True, slots=True)
class Offer:
    """The OIDC client that a server names for `zapfs login`. `userinfo`: the server needs the access token too."""

    issuer: str = ""
    client_id: str = ""
    client_secret: str = field(default="", repr=False)
    scopes: str = ""
    userinfo: bool = False


NO_OFFER: Final = Offer()


@dataclass(frozen=True, slots=True)
class SavedLogin:
    """The options of a sign-in and its result. `credentials`: by their names in STS. No password is saved."""

    endpoint: str = ""
    ldap_user: str = ""
    issuer: str = ""
    client_id: str = ""
    scopes: str = ""
    role: str = ""
    ca_file: str = ""
    arn: str = ""
    credentials: dict[str, str] = field(default_factory=dict, repr=False)
    refresh_token: str = field(default="", repr=False)
    offer: Offer = NO_OFFER

    @property
    def client(self) -> Offer:
        """The server's offer, with the options that the person gave in its place."""
        client_id = self.client_id or self.offer.client_id
        secret = self.offer.client_secret if client_id == self.offer.client_id else ""
        scopes = self.scopes or self.offer.scopes
        return Offer(self.issuer or self.offer.issuer, client_id, secret, scopes, self.offer.userinfo)


def _path(profile: str) -> Path:
    if not _NAME.fullmatch(profile):
        raise LoginFailed("a profile's name has up to 64 letters, digits or one of _.@+-")
    return Path("~/.config/zapfs/logins").expanduser() / f"{profile}.json"


def has_login(profile: str) -> bool:
    """Whether a sign-in is saved under this name."""
    return bool(_NAME.fullmatch(profile)) and exists(_path(profile))


def load_login(profile: str) -> SavedLogin:
    """An empty sign-in if none is saved. Raises OSError, LoginFailed."""
    try:
        fields = {**json.loads(_path(profile).read_bytes())}
        return SavedLogin(**{**fields, "offer": Offer(**fields.get("offer", {}))})
    except FileNotFoundError:
        return SavedLogin()
    except (ValueError, TypeError):
        raise LoginFailed(f"{_path(profile)} is damaged; delete it and sign in again") from None


def save_login(profile: str, login: SavedLogin) -> None:
    """Call it within `locked`. Raises OSError."""
    write_durably(_path(profile), json.dumps(asdict(login), indent=1).encode())


@contextmanager
def locked(profile: str) -> Iterator[None]:
    """Exclude other processes, because an issuer may accept each refresh token only once. Raises OSError."""
    path = _path(profile).with_suffix(".lock")
    make_directory(path.parent, 0o700, parents=True)
    with path.open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
