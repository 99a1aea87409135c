"""HTTP between ZapFS processes: node addresses, and the client on whose behalf the web console sends a request."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from app.core.callbacks import always_false, empty_tuple

MANAGER: Final = "manager"
GATEWAY: Final = "gateway"


class NodeAddress(NamedTuple):
    """The URL of a node, and the certificates to trust for it.

    `url`: http://HOST:PORT or https://HOST:PORT. `certificate`: the only one accepted, as PEM. `authorities`:
    certificate authorities that are trusted besides the system's, as PEM.
    """

    url: str
    certificate: str = ""
    authorities: str = ""


class AdminNode(NamedTuple):
    """A node that serves the admin API."""

    node_id: str
    kind: str  # MANAGER or GATEWAY
    address: NodeAddress = NodeAddress("")  # empty for a manager, which is asked for it when it is needed
    is_up: bool = True  # as far as heartbeats show
    is_older: bool = False  # it runs 0.4.0 or earlier, and cannot receive sealed requests


class Readable(Protocol):
    """A body to send."""

    def read(self, size: int = -1, /) -> bytes: ...


class HttpResponse(Protocol):
    """A response whose body is read as it arrives. `close` must be called."""

    @property
    def status(self) -> int: ...

    @property
    def headers(self) -> Mapping[str, str]: ...

    def read(self, amt: int | None = None) -> bytes:
        """The next bytes of the body, b"" at its end."""

    def close(self) -> None: ...


class NodeHttp(Protocol):
    """Sends requests to nodes. Raises Unavailable when there is no response."""

    def send(
        self, address: NodeAddress, method: str, target: str, headers: Mapping[str, str], body: bytes | Readable = b""
    ) -> HttpResponse:
        """A body that is not bytes needs a content-length among the headers (lower-case names)."""


class ConsoleNodes(NamedTuple):
    """Where the web console finds what its own process does not serve.

    `s3()`: the S3 port of a node; raises Unavailable when none is known. `admin()`: the addresses of further admin
    APIs: in a cluster, those of its gateways. `directory()`: whether that S3 port signs in users of an LDAP directory.
    """

    s3: Callable[[], NodeAddress]
    admin: Callable[[], Sequence[NodeAddress]] = empty_tuple
    directory: Callable[[], bool] = always_false
