"""The address of a client whose requests are forwarded by another ZapFS process, such as the web console.

Policies, rate limits and logs are about the person's address, not about that of the process. The header is encrypted
under a key of the cluster, so that clients cannot claim an address.
"""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from typing import Final, NamedTuple

from app.core.errors import Corrupt
from app.core.limits import VIEWER_SECONDS_MAX

HEADER: Final = "x-zapfs-viewer"


class Viewer(NamedTuple):
    """The connection of a console user. `address`: of the person's browser. `secure`: it uses TLS."""

    address: str
    secure: bool


class ViewerSeal:
    """Writes and reads the header. `seal` and `unseal` are a cipher of the cluster; `unseal` raises Corrupt."""

    def __init__(
        self, seal: Callable[[bytes], bytes], unseal: Callable[[bytes], bytes], now_ms: Callable[[], int]
    ) -> None:
        self._seal = seal
        self._unseal = unseal
        self._now_ms = now_ms

    def write(self, viewer: Viewer) -> str:
        """The header's value, valid for VIEWER_SECONDS_MAX."""
        return urlsafe_b64encode(self._seal(json.dumps([*viewer, self._now_ms()]).encode())).decode("ascii")

    def read(self, value: str) -> Viewer | None:
        """None for a value that this cluster did not write, or too long ago."""
        try:
            address, secure, written_ms = json.loads(self._unseal(urlsafe_b64decode(value)))
        except (Corrupt, ValueError):
            return None
        if abs(self._now_ms() - written_ms) > VIEWER_SECONDS_MAX * 1000:
            return None
        return Viewer(str(address), bool(secure))
