"""Events on a subject of NATS. Its client needs asyncio, which runs in a native thread."""

import asyncio
import logging
from hashlib import sha256
from typing import Any, Final

import nats
from nats.aio.client import Client, RawCredentials
from nats.errors import Error, NoServersError
from nats.js.errors import NoStreamResponseError

from app.adapters.events.broker_tls import tls_context
from app.core import limits
from app.core.errors import Unavailable
from app.core.s3.event_targets import BrokerAddress
from app.runtime.asyncio_thread import AsyncioThread

_WAIT_S: Final = limits.DELIVERY_SECONDS_MAX / 2  # for a connection, and for a confirmation
_CREDENTIALS: Final = "-----BEGIN NATS USER JWT-----"
_ID_HEADER: Final = "Nats-Msg-Id"

logging.getLogger("nats").setLevel(logging.CRITICAL)  # errors say all that an operator needs


class NatsSubject:
    """See BrokerClient. A stream of JetStream confirms a message, and drops one that it has from an earlier attempt.
    Without JetStream the server's response shows only that it received the message."""

    def __init__(self, address: BrokerAddress, password: str) -> None:
        self._address = address
        self._password = password
        self._streamed = address.options.get("jetstream", "true") == "true"
        self._thread = AsyncioThread()
        self._connecting = asyncio.Lock()
        self._client: Client | None = None
        self._complaints = 0  # what the server said against this client
        self._last_complaint: Exception = ConnectionError("no server is reachable")

    def send(self, message: bytes) -> None:
        """See BrokerClient."""
        context = tls_context(self._address) if self._client is None or self._client.is_closed else None
        try:
            self._thread.call(self._publish(message, context))
        except NoStreamResponseError as error:
            raise Unavailable(
                "NATS: no stream matches this subject. Create one, or add ?jetstream=false to the target's URL"
            ) from error
        except (Error, OSError, TimeoutError, ValueError) as error:
            raise Unavailable(f"NATS: {type(error).__name__} {error}".strip()) from error

    async def _publish(self, message: bytes, context: Any) -> None:
        async with self._connecting:
            if self._client is None or self._client.is_closed:
                if self._address.tls and context is None:
                    raise ConnectionError("the connection was closed")  # after the greenlet saw it alive
                self._client = await self._connect(context)
        client, subject = self._client, self._address.path
        try:
            await self._send(client, subject, message)
        except (TimeoutError, nats.errors.TimeoutError):
            if self._client is client:  # perhaps the connection is dead: the next event makes another
                self._client = None
                await client.close()
            raise

    async def _send(self, client: Client, subject: str, message: bytes) -> None:
        if self._streamed:
            headers = {_ID_HEADER: sha256(message).hexdigest()}
            await client.jetstream().publish(subject, message, timeout=_WAIT_S, headers=headers)
        else:
            before = self._complaints
            await client.publish(subject, message)
            # The client sends the first flush's ping before the message, and the second one's after it.
            for _ in range(2):
                await client.flush(int(_WAIT_S))
            if self._complaints > before:
                raise self._last_complaint

    async def _connect(self, context: Any) -> Client:
        address = self._address
        about: dict[str, Any] = {}
        if self._password.startswith(_CREDENTIALS):
            about["user_credentials"] = RawCredentials(self._password)
        elif address.user:
            about |= {"user": address.user, "password": self._password}
        elif self._password:
            about["token"] = self._password

        try:
            return await nats.connect(
                [f"{'tls' if address.tls else 'nats'}://{host}" for host in address.hosts],
                name="zapfs",
                tls=context,
                allow_reconnect=False,  # the next event connects again
                max_reconnect_attempts=1,  # each server is tried twice
                reconnect_time_wait=0.1,
                connect_timeout=int(_WAIT_S),
                error_cb=self._note_complaint,
                **about,
            )
        except NoServersError as error:
            raise ConnectionError(str(self._last_complaint)) from error

    async def _note_complaint(self, error: Exception) -> None:
        self._complaints += 1
        self._last_complaint = error
