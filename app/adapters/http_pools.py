"""Connection pools of urllib3 for node_http.py, which imports this module only when it sends a request."""

import socket
import ssl
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import urllib3

from app.core.errors import Unavailable
from app.core.limits import KIB, REMOTE_REQUESTS_MAX
from app.runtime.http1.send_queues import TCP_NOTSENT_LOWAT
from app.runtime.transfer_activity import report_activity

_PIECE_BYTES: Final = 256 * KIB


def new_pool(url: str, silent_s: float, context: ssl.SSLContext | None, proxy: str = "", **options: Any) -> Any:
    """A pool whose connections may take `silent_s` to send each piece of a body. `proxy`: see `proxy_for`."""
    options |= {"maxsize": REMOTE_REQUESTS_MAX, "blocksize": _PIECE_BYTES}
    if context is not None:
        options["ssl_context"] = context
    pool: Any = (_proxy_manager(proxy, options) if proxy else urllib3.PoolManager(**options)).connection_from_url(url)

    class Connection(pool.ConnectionCls):  # type: ignore[misc]
        def send(self, data: bytes) -> None:
            """urllib3 would allow only the time limit for connecting, and for the whole body."""
            if self.sock is None:
                self.connect()
            if len(data) >= _PIECE_BYTES:
                _limit_unsent_bytes(self.sock)
            view = memoryview(data).cast("B")
            for start in range(0, len(view), _PIECE_BYTES):
                super().send(view[start : start + _PIECE_BYTES])
                report_activity()

        def endheaders(self, *arguments: Any, **keywords: Any) -> None:
            super().endheaders(*arguments, **keywords)
            self.sock.settimeout(silent_s)

    Connection.__name__ = pool.ConnectionCls.__name__  # it appears in error messages
    pool.ConnectionCls = Connection
    return pool


def _limit_unsent_bytes(connection: socket.socket) -> None:
    """The wait for a response begins when the kernel has accepted the body, so it must not hold minutes of data."""
    with suppress(OSError):  # some sandboxes lack the option; a broken connection fails in the next call
        connection.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, _PIECE_BYTES)


def proxy_for(url: str) -> str:
    """The value of HTTPS_PROXY if it applies to this URL, otherwise "". NO_PROXY may list domains, addresses and
    networks. The local machine is always reached directly."""
    from urllib import request

    parts = urlsplit(url)
    proxies = request.getproxies_environment()
    if parts.scheme != "https" or parts.hostname == "localhost":
        return ""
    if request.proxy_bypass_environment(parts.netloc, proxies):  # type: ignore[attr-defined]
        return ""
    networks = ("127.0.0.0/8", "::1", *proxies.get("no", "").split(","))
    if any(_is_in_network(parts.hostname or "", network.strip()) for network in networks):
        return ""
    return proxies.get("https", "").strip()


def _is_in_network(host: str, network: str) -> bool:
    try:
        return ip_address(host) in ip_network(network, strict=False)
    except ValueError:
        return False


def _proxy_manager(proxy: str, options: dict[str, Any]) -> urllib3.ProxyManager:
    """The password is removed from the URL, because errors quote it. Raises Unavailable."""
    try:
        parts = urlsplit(proxy if "://" in proxy else f"http://{proxy}")
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and "@" not in parts.path
    except ValueError:
        is_valid = False
    if not is_valid:
        raise Unavailable("HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT")
    login = f"{unquote(parts.username)}:{unquote(parts.password or '')}" if parts.username else None
    address = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
    return urllib3.ProxyManager(address, proxy_headers=urllib3.make_headers(proxy_basic_auth=login), **options)
