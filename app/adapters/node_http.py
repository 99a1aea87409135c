"""HTTP requests to other processes of ZapFS and to other S3 servers.

Connections are kept and used again; redirects are not followed."""

import ssl
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Final

from app.adapters.certificate_trust import certificate_remedy, trust_only
from app.adapters.client_tls import client_context, context_with
from app.core.errors import Unavailable, UntrustedCertificate
from app.ports.nodes import HttpResponse, NodeAddress, Readable

_CONNECT_SECONDS_MAX: Final = 5
_SILENT_SECONDS_MAX: Final = 120  # copying a large object takes a while
_NODES_KEPT: Final = 64


def _context(address: NodeAddress) -> ssl.SSLContext:
    if address.certificate:
        return trust_only(address.certificate)
    return context_with(address.authorities) if address.authorities else client_context()


def _untrusted(url: str, error: Exception) -> UntrustedCertificate | None:
    """urllib3 passes the cause as an argument of its own error, and wraps that again if it concerns the proxy."""
    inner = getattr(error, "original_error", error)
    for cause in (inner, *inner.args):
        if isinstance(cause, ssl.SSLCertVerificationError):
            owner = url if inner is error else f"the proxy for {url}"
            text = f"the certificate of {owner} is not trusted ({cause.verify_message})"
            return UntrustedCertificate(text, certificate_remedy(cause))
    return None


class KeptConnections:
    """app.ports.nodes.NodeHttp, on urllib3. Any number of greenlets may share one."""

    def __init__(
        self,
        connect_s: float = _CONNECT_SECONDS_MAX,
        silent_s: float = _SILENT_SECONDS_MAX,
        *,
        uses_proxy: bool = False,
    ) -> None:
        """The timeouts, in seconds, for connecting and for each read or write. `uses_proxy`: HTTPS_PROXY applies."""
        self._uses_proxy = uses_proxy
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
            if untrusted := _untrusted(address.url, error):
                if not (address.certificate or address.authorities) and (pool := self._pools.pop(address, None)):
                    pool.close()  # the next one uses what the system trusts by then
                raise untrusted from error
            raise Unavailable(f"{address.url} is unreachable: {type(error).__name__}: {error}") from error
        return response

    def _pool(self, address: NodeAddress) -> Any:
        from app.adapters import http_pools

        pool = self._pools.get(address)
        if pool is None:
            context = _context(address) if address.url.startswith("https:") else None
            proxy = http_pools.proxy_for(address.url) if self._uses_proxy else ""
            options = {"assert_hostname": False} if context and address.certificate else {}
            pool = http_pools.new_pool(address.url, self._silent_s, context, proxy, **options)
            self._pools[address] = pool
            while len(self._pools) > _NODES_KEPT:
                self._pools.popitem(last=False)[1].close()
        return pool
