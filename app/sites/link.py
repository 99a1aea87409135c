"""Calls the other site at its S3 endpoint. TLS authenticates that site, and a bearer token this one."""

from collections.abc import Callable
from contextlib import closing
from ipaddress import ip_address
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

from urllib3.exceptions import HTTPError

from app.core.callbacks import always_zero
from app.core.cluster.site import SiteAddress
from app.core.errors import CommandRefused, Corrupt, Missing, Unavailable, UntrustedCertificate
from app.core.foreign_text import inert
from app.core.limits import MIB
from app.core.site_changes import LINK_HEADER
from app.ports.nodes import NodeAddress, NodeHttp
from app.runtime.pem_files import parse_further_authorities
from app.sites import messages
from app.sites.messages import Ask, Hello

T = TypeVar("T")

_RESPONSE_BYTES_MAX: Final = 256 * MIB  # above a page of changes, and above the users of the largest control state
_ERROR_CHARS_MAX: Final = 1_000


class LinkFailed(Unavailable):
    """The other site is unreachable, or what responds there is not that site."""


class LinkRefused(LinkFailed):
    """The other site does not accept this one. That does not change without an operator."""


class LinkUntrusted(LinkFailed):
    """Something responds at the address, but its certificate is not trusted."""


_ERRORS: Final = {403: LinkRefused, 404: Missing, 409: LinkRefused, 502: Corrupt}


def checked_address(url: str, authorities: str) -> SiteAddress:
    """An address that an operator gave. Raises CommandRefused."""
    try:
        parts = urlsplit(url.strip())
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and url.isascii()
    except ValueError:
        is_valid = False
    if not is_valid or parts.path.strip("/") or parts.query or parts.fragment or "@" in parts.netloc:
        raise CommandRefused("InvalidInput", "The address must be an S3 endpoint, https://HOST[:PORT], without a path.")
    if parts.scheme == "http" and not _is_loopback(parts.hostname or ""):
        text = (
            "Secrets cross the link between the sites, so the address must begin with https://. "
            "See docs/reference/tls.md."
        )
        raise CommandRefused("InvalidInput", text)
    try:
        return SiteAddress(f"{parts.scheme}://{parts.netloc}", parse_further_authorities(authorities))
    except ValueError as error:
        raise CommandRefused("InvalidInput", f"The CA file {error}.") from None


def refusing(call: Callable[[], T]) -> T:
    """For a command. A refusal of the other site is one of the command, and is not worth a retry."""
    try:
        return call()
    except LinkRefused as error:
        raise CommandRefused("InvalidState", f"Nothing was changed: {error}.") from None


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


class SiteLink:
    """Every call raises LinkFailed, and the StoreError of the other site. `turn()`: see Ask."""

    def __init__(
        self, http: NodeHttp, address: SiteAddress, token: str, term: str = "", turn: Callable[[], int] = always_zero
    ) -> None:
        self._http = http
        self._address = NodeAddress(address.url, authorities=address.authorities)
        self._token = token
        self._term = term
        self._turn = turn

    def hello(self) -> Hello:
        """What the other site says of itself."""
        return messages.from_fields(Hello, self.call("hello"))

    def call(self, name: str, *arguments: object) -> Any:
        """The result of the method of this name of LinkServer."""
        return messages.unpack(self.call_packed(name, *arguments))

    def call_packed(self, name: str, *arguments: object) -> bytes:
        """As `call`, for a caller that counts the bytes."""
        url = self._address.url
        body = messages.pack(Ask(self._term, self._turn(), arguments))
        headers = {LINK_HEADER: name, "authorization": f"Bearer {self._token}"}
        try:
            with closing(self._http.send(self._address, "POST", "/", headers, body)) as response:
                length = response.headers.get("content-length", "")
                if LINK_HEADER not in response.headers or not length.isdigit() or int(length) > _RESPONSE_BYTES_MAX:
                    hint = "; if it uses TLS, begin the address with https://" if url.startswith("http:") else ""
                    text = f"{url} is not the S3 endpoint of a running ZapFS 0.6.0 or later (HTTP {response.status})"
                    raise LinkFailed(text + hint)
                content = response.read()
        except (HTTPError, OSError) as error:
            raise LinkFailed(f"the connection to {url} was lost: {inert(str(error))}") from error
        except UntrustedCertificate as error:
            raise LinkUntrusted(f"{error}; {error.remedy or 'pass its CA with --site-ca-file'}") from error
        except Unavailable as error:
            raise _failure(url, error) from error
        if response.status != 200:
            text = inert(content[:_ERROR_CHARS_MAX].decode(errors="replace"))
            raise _ERRORS.get(response.status, Unavailable)(f"{url}: {text}")
        return content


def _failure(url: str, error: Unavailable) -> LinkFailed:
    """The errors of urllib3 repeat the address, and name its own classes."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, OSError):
            return LinkFailed(f"{url} is unreachable: {cause.strerror or cause}")
        cause = cause.__cause__ or cause.__context__
    return LinkFailed(inert(str(error)))
