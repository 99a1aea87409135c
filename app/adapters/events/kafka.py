"""Publishes events to a Kafka topic with librdkafka, which runs its own threads.

The key of a message is BUCKET/KEY of the object, so that the events of an object stay in one partition.
"""

import json
import ssl
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, Producer
from gevent.event import AsyncResult

from app.adapters.events.broker_tls import rewritten_files
from app.core import limits
from app.core.errors import Unavailable
from app.core.s3.event_targets import SASL_MECHANISMS, BrokerAddress
from app.runtime.presence import exists

_MESSAGE_MS_MAX: Final = limits.DELIVERY_SECONDS_MAX * 700
"""librdkafka gives up before its caller does, and so reports the reason."""
_WAIT_S_MIN: Final = 0.001  # between two checks for confirmations
_WAIT_S_MAX: Final = 0.02


class KafkaTopic:
    """See BrokerClient. A message is confirmed by all replicas that are in sync (acks=all)."""

    def __init__(self, address: BrokerAddress, password: str) -> None:
        self._topic = address.path
        self._trouble = ""
        try:
            with rewritten_files(address) as (ca, cert):  # librdkafka reads them at once
                self._producer = Producer(
                    _configuration(address, password, ca, cert) | {"error_cb": self._note_trouble}
                )
        except KafkaException as error:
            raise Unavailable(f"Kafka: {error}") from error

    def send(self, message: bytes) -> None:
        """See BrokerClient."""
        confirmation: AsyncResult[KafkaError | None] = AsyncResult()
        try:
            self._producer.produce(
                self._topic, message, _object_name(message), on_delivery=lambda error, _: confirmation.set(error)
            )
        except (BufferError, KafkaException) as error:
            raise Unavailable(f"Kafka: {error}") from error
        wait_s = _WAIT_S_MIN
        while not confirmation.ready():
            self._producer.poll(0)  # calls `on_delivery` for every message confirmed by now
            confirmation.wait(wait_s)
            wait_s = min(2 * wait_s, _WAIT_S_MAX)
        refusal = confirmation.get()
        if refusal is not None:
            raise Unavailable(f"Kafka: {refusal.str()}{self._trouble}")
        self._trouble = ""

    def _note_trouble(self, error: KafkaError) -> None:
        self._trouble = f" ({error.str()})"


def _configuration(address: BrokerAddress, password: str, ca: str | None, cert: str | None) -> dict[str, Any]:
    found: dict[str, Any] = {
        "bootstrap.servers": ",".join(str(host) for host in address.hosts),
        "client.id": "zapfs",
        "acks": "all",
        "message.timeout.ms": _MESSAGE_MS_MAX,
        "linger.ms": 0,
        "queue.buffering.max.messages": 4 * limits.DELIVERIES_AT_ONCE,
        "reconnect.backoff.max.ms": 2000,
        "log_level": 0,  # its lines are not in the form of our log; the reason of a failure is in the error
    }
    if address.tls:
        found["ssl.ca.location"] = ca or _system_authorities()
        if cert:
            found |= {"ssl.certificate.location": cert, "ssl.key.location": cert}
    if address.user:
        mechanism = address.options.get("sasl", SASL_MECHANISMS[0])
        found |= {"sasl.mechanism": mechanism, "sasl.username": address.user, "sasl.password": password}
    found["security.protocol"] = ("SASL_" if address.user else "") + ("SSL" if address.tls else "PLAINTEXT")
    return found


def _system_authorities() -> str:
    """Where this system has its certificate authorities; librdkafka brings an OpenSSL of its own."""
    paths = ssl.get_default_verify_paths()
    return next((path for path in (paths.cafile, paths.capath) if path and exists(path)), "probe")


def _object_name(message: bytes) -> bytes:
    described = json.loads(message)["Records"][0]["s3"]
    return f"{described['bucket']['name']}/{described['object']['key']}".encode()
