"""Requests made by hand, over TLS."""

import ssl
from dataclasses import dataclass

from tests.support.wire.connection import Connection, RawClient


@dataclass(frozen=True, slots=True)
class TlsClient(RawClient):
    """Connects to loopback, whatever `host` is, and verifies the certificate for `host` with `context`."""

    context: ssl.SSLContext | None = None

    def connect(self, timeout_s: float = 20.0) -> Connection:
        """A new connection, after its handshake."""
        assert self.context is not None
        connection = Connection("127.0.0.1", self.port, timeout_s, source=self.source)
        connection.sock = self.context.wrap_socket(connection.sock, server_hostname=self.host)
        return connection
