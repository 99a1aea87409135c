"""Posts events and audit lines to HTTP targets.

Redirects are not followed and count as failures: only the operator decides where messages go. Connections are reused.
"""

import ssl
from typing import Any, Final, Protocol

import gevent

from app.adapters.client_tls import client_context
from app.core import limits
from app.core.errors import Unavailable

_RESPONSE_BYTES_MAX: Final = 65_536  # a connection is reused only if the whole response was read


class WebhookAddress(Protocol):
    """A target's URL and bearer token, "" for none."""

    @property
    def url(self) -> str: ...

    @property
    def token(self) -> str: ...


class WebhookClient:
    """Sends messages. Any number of greenlets may share one client."""

    def __init__(self) -> None:
        self._pools: dict[bool, tuple[ssl.SSLContext | None, Any]] = {}  # by whether they use TLS

    def post(self, target: WebhookAddress, message: bytes, content_type: str = "application/json") -> None:
        """POST a message. Raises Unavailable unless the target returns 2xx within DELIVERY_SECONDS_MAX."""
        headers = {"Content-Type": content_type, "User-Agent": "ZapFS"}
        if len(target.token.splitlines()) > 1:  # the HTTP client's own error would quote the token
            raise Unavailable("the token file has more than one line; leave only the token in it")
        if target.token:
            headers["Authorization"] = f"Bearer {target.token}"
        timeout = Unavailable(f"the target did not respond within {limits.DELIVERY_SECONDS_MAX} s")
        with gevent.Timeout(limits.DELIVERY_SECONDS_MAX, timeout):
            status = self._status(target.url, message, headers)
        if not 200 <= status < 300:
            raise Unavailable(f"the target returned status {status}")

    def _status(self, url: str, message: bytes, headers: dict[str, str]) -> int:
        import urllib3  # here, because it takes 2 MiB of memory and most processes have no target

        try:
            response = self._pool(url).urlopen(
                "POST",
                url,
                body=message,
                headers=headers,
                redirect=False,
                retries=False,
                preload_content=False,
                timeout=limits.DELIVERY_SECONDS_MAX,
            )
            remaining = _RESPONSE_BYTES_MAX
            while remaining > 0 and (data := response.read(remaining, decode_content=False)):
                remaining -= len(data)
            response.close()  # a connection whose response was read completely is back in the pool already
        except (urllib3.exceptions.HTTPError, OSError, ValueError) as error:
            raise Unavailable(f"{type(error).__name__}: {error}") from error
        return int(response.status)

    def _pool(self, url: str) -> Any:
        """The connection pool for a URL. A new one when the system's certificates have changed."""
        import urllib3

        secure = url.lower().startswith("https:")
        context = client_context() if secure else None
        pool = self._pools.get(secure)
        if pool is None or pool[0] is not context:
            hosts, connections = limits.DELIVERY_HOSTS_MAX, limits.DELIVERIES_AT_ONCE
            pool = self._pools[secure] = context, urllib3.PoolManager(hosts, maxsize=connections, ssl_context=context)
        return pool[1]
