"""HTTP requests to other processes of ZapFS and to other S3 servers.

Connections are kept and used again; redirects are not followed."""

import ssl
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Final

from app.adapters.certificate_trust import trust_only
from app.adapters.client_tls import client_context, context_with
from app.core.errors import Unavailable
from app.core.limits import KIB, REMOTE_REQUESTS_MAX
from app.ports.nodes import HttpResponse, NodeAddress, Readable

_CONNECT_SECONDS_MAX: Final = 5
_SILENT_SECONDS_MAX: Final = 120  # copying a large object takes a while
_NODES_KEPT: Final = 64
_CONNECTIONS_KEPT: Final = REMOTE_REQUESTS_MAX


def _context(address: NodeAddress) -> ssl.SSLContext:
    if address.certificate:
        return trust_only(address.certificate)
    return context_with(address.authorities) if address.authorities else client_context()


class KeptConnections:
    """app.ports.nodes.NodeHttp, on urllib3. Any number of greenlets may share one."""

    def __init__(self, connect_s: float = _CONNECT_SECONDS_MAX, silent_s: float = _SILENT_SECONDS_MAX) -> None:
        """The timeouts, in seconds, for connecting and for each read."""
        self._connect_s = connect_s
        self._silent_s = silent_s
        self._pools: OrderedDict[NodeAddress, Any] = OrderedDict()

    def send(
        self, address: NodeAddress, method: str, target: str, headers: Mapping[str, str], body: bytes | Readable = b""
    ) -> HttpResponse:
        """See NodeHttp."""
        import urllib3  # here, because it takes 2 MiB of memory and many processes never need it

        try:
            response: HttpResponse = self._pool(address).urlopen(
                method,
                target,
                body=body or None,
                headers=dict(headers),
                redirect=False,
                retries=False,
                preload_content=False,
                decode_content=False,
                timeout=urllib3.Timeout(connect=self._connect_s, read=self._silent_s),
            )
        except (urllib3.exceptions.HTTPError, OSError, ValueError) as error:
            raise Unavailable(f"{address.url} is unreachable: {type(error).__name__}: {error}") from error
        return response

    def _pool(self, address: NodeAddress) -> Any:
        import urllib3

        pool = self._pools.get(address)
        if pool is None:
            more: dict[str, Any] = {}
            if address.url.startswith("https:"):
                more["ssl_context"] = _context(address)
                more["assert_hostname"] = False if address.certificate else None
            pool = urllib3.connectionpool.connection_from_url(
                address.url, maxsize=_CONNECTIONS_KEPT, blocksize=256 * KIB, **more
            )
            self._pools[address] = pool
            while len(self._pools) > _NODES_KEPT:
                self._pools.popitem(last=False)[1].close()
        return pool
