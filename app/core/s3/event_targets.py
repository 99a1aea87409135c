"""The URL of an event target. The scheme selects the kind of target; the path and query select the destination.

    kafka://[USER@]HOST[:PORT][,HOST…]/TOPIC            [?sasl=MECHANISM]
    amqp://[USER@]HOST[:PORT][,HOST…][/VHOST]           ?exchange=NAME&routing_key=KEY
    redis://[USER@]HOST[:PORT][/DB]                     ?list=KEY, ?channel=NAME or ?stream=KEY[&maxlen=ENTRIES]
    nats://[USER@]HOST[:PORT][,HOST…]/SUBJECT           [?jetstream=false]

With an "s" behind the scheme the connection uses TLS; ?ca=FILE and ?cert=FILE then name certificates. Everything is
percent-encoded as in every URL. A password never stands in it.
"""

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import unquote

KAFKA: Final = "kafka"
AMQP: Final = "amqp"
REDIS: Final = "redis"
NATS: Final = "nats"


class _Kind(NamedTuple):
    """The URL syntax for one kind of broker.

    `ports`: without and with TLS. `path`: what a decoded path matches, and its form for display. `options`: names of
    a query besides those of certificates. `many`: the URL may name several hosts.
    """

    ports: tuple[int, int]
    path: tuple[str, str]
    options: tuple[str, ...]
    many: bool


_KINDS: Final[Mapping[str, _Kind]] = {
    KAFKA: _Kind((9092, 9093), (r"[A-Za-z0-9._-]{1,249}", "/TOPIC"), ("sasl",), many=True),
    AMQP: _Kind((5672, 5671), (r"[^\x00-\x1f]{0,255}", "/VHOST"), ("exchange", "routing_key"), many=True),
    REDIS: _Kind((6379, 6379), (r"[0-9]{0,5}", "/DB, a number"), ("list", "channel", "stream", "maxlen"), many=False),
    NATS: _Kind((4222, 4222), (r"[^\s.*>]+(\.[^\s.*>]+)*", "/SUBJECT, without * and >"), ("jetstream",), many=True),
}
SASL_MECHANISMS: Final = ("SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN")
"""The first one is used unless a URL names another."""
REDIS_PLACES: Final = ("list", "channel", "stream")
_CERTIFICATES: Final = ("ca", "cert")
_URL: Final = re.compile(r"([a-z]+)://(?:([^@/?]*)@)?([^@/?]+)(?:/([^?]*))?(?:\?(.*))?")
_HOST: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]{0,252}|\[[0-9a-fA-F:.]+\])(?::([0-9]{1,5}))?")


class BrokerHost(NamedTuple):
    """One server of a broker. `name`: a host name or an address."""

    name: str
    port: int

    def __str__(self) -> str:
        return f"[{self.name}]:{self.port}" if ":" in self.name else f"{self.name}:{self.port}"


@dataclass(frozen=True, slots=True)
class BrokerAddress:
    """The parsed URL of a message broker.

    `kind`: kafka, amqp, redis or nats. `path`: the topic, virtual host, database or subject. `options`: the
    query.
    """

    kind: str
    tls: bool
    hosts: tuple[BrokerHost, ...]
    user: str
    path: str
    options: Mapping[str, str]


def broker_kind(url: str) -> str:
    """The kind of broker of a URL, "" for other URLs."""
    scheme = url.partition("://")[0].lower()
    return next((kind for kind in _KINDS if scheme in (kind, f"{kind}s")), "")


def without_secrets(target: str, mask: str) -> str:
    """An entry of `notification_targets` with the credentials and the query values of a webhook's URL masked."""
    arn, url, *files = target.split(" ")
    if not broker_kind(url):
        address, mark, query = url.partition("?")
        pairs = (f"{pair.partition('=')[0]}={mask}" if "=" in pair else mask for pair in query.split("&") if pair)
        url = re.sub(r"(?<=://)[^/]*@", f"{mask}@", address) + mark + "&".join(pairs)
    return " ".join((arn, url, *files))


def parse_broker_url(url: str) -> BrokerAddress:
    """Raises ValueError with what is wrong, without quoting the URL."""
    kind, match = broker_kind(url), _URL.fullmatch(url)
    if not kind or match is None:
        raise ValueError("its URL must begin with http, https, kafka, amqp, redis or nats, and name a host")
    scheme, user, hosts, path, query = (part or "" for part in match.groups())
    if ":" in user:
        raise ValueError("a password must be in TOKEN_FILE, not in the URL")
    about, tls = _KINDS[kind], scheme != kind
    if not re.fullmatch(about.path[0], unquote(path)):
        raise ValueError(f"its URL must have {about.path[1]} after the host")
    options = _parse_options(query, (*about.options, *_CERTIFICATES))
    if options.keys() & set(_CERTIFICATES) and not tls:
        raise ValueError(f"certificates require {kind}s://, which uses TLS")
    _CHECKS[kind](options)
    found = _parse_hosts(hosts, about.ports[tls])
    if len(found) > 1 and not about.many:
        raise ValueError("its URL must name one host")
    return BrokerAddress(kind, tls, found, unquote(user), unquote(path), options)


def _parse_hosts(text: str, port: int) -> tuple[BrokerHost, ...]:
    found = []
    for host in text.split(","):
        match = _HOST.fullmatch(host)
        if match is None or not 0 < int(match[2] or port) <= 65_535:
            raise ValueError("its URL must have HOST or HOST:PORT after ://")
        found.append(BrokerHost(match[1].strip("[]"), int(match[2] or port)))
    return tuple(found)


def _parse_options(query: str, known: Collection[str]) -> dict[str, str]:
    options = {}
    for pair in filter(None, query.split("&")):
        name, _, value = pair.partition("=")
        if name not in known or name in options or not value:
            raise ValueError(f"its query string accepts only {', '.join(known)}, each once and with a value")
        options[name] = unquote(value)
    if not all(options.get(name, "/").startswith("/") for name in _CERTIFICATES):
        raise ValueError("ca and cert must be absolute paths")
    return options


def _check_kafka(options: Mapping[str, str]) -> None:
    if options.get("sasl", SASL_MECHANISMS[0]) not in SASL_MECHANISMS:
        raise ValueError(f"sasl must be one of {', '.join(SASL_MECHANISMS)}")


def _check_amqp(options: Mapping[str, str]) -> None:
    if not options.keys() & {"exchange", "routing_key"}:
        raise ValueError("it needs ?exchange=NAME, or ?routing_key=QUEUE for a queue")


def _check_redis(options: Mapping[str, str]) -> None:
    if sum(place in options for place in REDIS_PLACES) != 1:
        raise ValueError("it needs one of ?list=KEY, ?stream=KEY and ?channel=NAME")
    if "maxlen" in options and ("stream" not in options or not re.fullmatch(r"[1-9][0-9]{0,11}", options["maxlen"])):
        raise ValueError("maxlen must be a number of entries, and applies only to a stream")


def _check_nats(options: Mapping[str, str]) -> None:
    if options.get("jetstream", "true") not in ("true", "false"):
        raise ValueError("jetstream must be true or false")


_CHECKS: Final[Mapping[str, Callable[[Mapping[str, str]], None]]] = {
    KAFKA: _check_kafka,
    AMQP: _check_amqp,
    REDIS: _check_redis,
    NATS: _check_nats,
}
