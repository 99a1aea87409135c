"""The session cookie, which contains the session token under a second layer of encryption.

A bare token is not accepted as a cookie, because presigned URLs contain the token and are meant to be shared.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from hashlib import sha256
from typing import Final, NamedTuple

from app.api.console.context import SessionKey
from app.core.cluster.sessions import Session
from app.core.errors import Corrupt

NAME: Final = "zapfs-console"
COOKIE_CHARS_MAX: Final = 4_000  # browsers drop larger ones without a word


class CookieSeal(NamedTuple):
    """Encrypts and decrypts session cookies.

    `seal` and `unseal`: a cipher for this purpose alone; `unseal` raises Corrupt. `open_token(token)`: the session,
    raises S3Error InvalidToken.
    """

    seal: Callable[[bytes], bytes]
    unseal: Callable[[bytes], bytes]
    open_token: Callable[[str], Session]

    def write(self, token: str) -> str:
        """The cookie's value for the token of a session."""
        return urlsafe_b64encode(self.seal(token.encode())).decode("ascii")

    def read(self, value: str) -> SessionKey | None:
        """The credentials in a cookie, None for one that this cluster did not write."""
        try:
            token = self.unseal(urlsafe_b64decode(value)).decode()
        except (Corrupt, ValueError):
            return None
        session = self.open_token(token)
        return SessionKey(session.access_key, session.secret, token, csrf_of(value))


def csrf_of(value: str) -> str:
    """What forms send back. Pages of other origins cannot know it, as they cannot read the cookie."""
    return sha256(b"form of " + value.encode()).hexdigest()[:40]
