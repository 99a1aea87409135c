"""Events as persistent messages of RabbitMQ and other servers of AMQP 0.9.1."""

import ssl
from typing import Any, Final

import amqp
from amqp.exceptions import AMQPError, MessageNacked

from app.adapters.events.broker_tls import rewritten_files
from app.core import limits
from app.core.errors import Unavailable
from app.core.s3.event_targets import BrokerAddress, BrokerHost

_PERSISTENT: Final = 2
_WAIT_S: Final = limits.DELIVERY_SECONDS_MAX


class AmqpExchange:
    """See BrokerClient. A message is confirmed once queues have it (publisher confirms); one that no queue takes is
    refused. A connection serves one greenlet at a time."""

    def __init__(self, address: BrokerAddress, password: str) -> None:
        self._address = address
        self._password = password
        self._idle: list[_Link] = []

    def send(self, message: bytes) -> None:
        """See BrokerClient."""
        while self._idle:
            link = self._idle.pop()
            try:
                return self._publish(link, message)
            except (AMQPError, OSError):
                continue  # the server closed it meanwhile
        try:
            return self._publish(self._connect(), message)
        except (AMQPError, OSError) as error:
            raise Unavailable(f"AMQP: {error or type(error).__name__}") from error

    def _publish(self, link: "_Link", message: bytes) -> None:
        options = self._address.options
        try:
            refusal = link.publish(message, options.get("exchange", ""), options.get("routing_key", ""))
        except BaseException:
            # A confirmation may still come, and must not be taken for that of the next message. Idle connections are
            # as old as this one, and probably as dead.
            for each in (link, *self._idle):
                each.close()
            self._idle.clear()
            raise
        self._idle.append(link)
        if refusal:
            raise Unavailable(f"AMQP: {refusal}")

    def _connect(self) -> "_Link":
        """A connection to the first host that accepts one."""
        address = self._address
        about: dict[str, Any] = {"virtual_host": address.path or "/", "login_method": "PLAIN"}
        if address.user:
            about |= {"userid": address.user, "password": self._password}
        with rewritten_files(address) as (ca, cert):
            certificates = {"ca_certs": ca, "certfile": cert, "keyfile": cert}
            for host in address.hosts[:-1]:
                try:
                    return _Link(address, host, about, certificates)
                except (AMQPError, OSError):  # the next host is tried, and the error of the last one is raised
                    continue
            return _Link(address, address.hosts[-1], about, certificates)


class _Link:
    """A connection with one channel."""

    def __init__(
        self, address: BrokerAddress, host: BrokerHost, about: dict[str, Any], certificates: dict[str, Any]
    ) -> None:
        self._connection = amqp.Connection(
            str(host),
            ssl={"server_hostname": host.name, "cert_reqs": ssl.CERT_REQUIRED, **certificates}
            if address.tls
            else False,
            connect_timeout=_WAIT_S / len(address.hosts),
            read_timeout=_WAIT_S,
            write_timeout=_WAIT_S,
            client_properties={"connection_name": "zapfs"},
            **about,
        )
        self._returned: list[Exception] = []
        try:
            self._connection.connect()
            self._channel = self._connection.channel()
            self._channel.events["basic_return"].add(lambda error, *_: self._returned.append(error))
        except BaseException:
            self._connection.collect()
            raise

    def publish(self, message: bytes, exchange: str, routing_key: str) -> str:
        """Why the server refused the message, "" if it confirmed it. After an exception the link must be closed."""
        self._returned.clear()
        about = amqp.Message(message, content_type="application/json", delivery_mode=_PERSISTENT)
        try:
            self._channel.basic_publish_confirm(about, exchange, routing_key, mandatory=True, confirm_timeout=_WAIT_S)
        except MessageNacked:
            return "the broker rejected the event, possibly because the queue is full"
        return "no queue is bound to this exchange and routing key" if self._returned else ""

    def close(self) -> None:
        """Close at once, without a word to the server."""
        self._connection.collect()
