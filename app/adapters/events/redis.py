"""Events in a list, a stream or a channel of Redis or Valkey."""

import socket
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from app.adapters.events.broker_tls import tls_context
from app.core import limits
from app.core.errors import Unavailable
from app.core.s3.event_targets import BrokerAddress

_FIELD: Final = "event"  # of a stream's entry
_WAIT_S: Final = limits.DELIVERY_SECONDS_MAX / 2  # so that its error is the one that is reported


class _TlsConnection(redis.Connection):
    """The client's own class would read the certificate files itself."""

    def __init__(self, address: BrokerAddress, **options: Any) -> None:
        super().__init__(**options)  # type: ignore[no-untyped-call]
        self._address = address

    def _connect(self) -> socket.socket:
        with super()._connect() as plain:  # type: ignore[no-untyped-call]
            context = tls_context(self._address)
            assert context is not None
            return context.wrap_socket(plain, server_hostname=self.host)  # takes over the descriptor


class RedisKey:
    """See BrokerClient. The server's response confirms a message. A channel keeps none: only who listens at that moment
    gets it."""

    def __init__(self, address: BrokerAddress, password: str) -> None:
        ((host, port),) = address.hosts
        about: dict[str, Any] = {"username": address.user or None, "password": password or None}
        if address.tls:
            about |= {"connection_class": _TlsConnection, "address": address}
        self._pool: Any = redis.BlockingConnectionPool(  # type: ignore[no-untyped-call]
            max_connections=limits.DELIVERIES_AT_ONCE,
            timeout=limits.DELIVERY_SECONDS_MAX,
            host=host,
            port=port,
            db=int(address.path or 0),
            socket_timeout=_WAIT_S,
            socket_connect_timeout=_WAIT_S,
            retry=Retry(NoBackoff(), 1, (redis.ConnectionError,)),  # the server may have closed a kept connection
            protocol=2,
            **about,
        )
        self._client = redis.Redis(connection_pool=self._pool)
        self._options = address.options

    def send(self, message: bytes) -> None:
        """See BrokerClient."""
        options = self._options
        try:
            if "list" in options:
                self._client.rpush(options["list"], message)
            elif "stream" in options:
                maxlen = int(options["maxlen"]) if "maxlen" in options else None
                self._client.xadd(options["stream"], {_FIELD: message}, maxlen=maxlen, approximate=True)
            else:
                self._client.publish(options["channel"], message)
        except (redis.TimeoutError, redis.ReadOnlyError) as error:
            # The other connections are probably dead too, or lead to a primary that was demoted.
            self._pool.disconnect(inuse_connections=False)
            raise Unavailable(f"Redis: {error}") from error
        except (redis.RedisError, OSError) as error:
            raise Unavailable(f"Redis: {error}") from error
