"""Events in Redis and NATS, by their own servers. RabbitMQ and Kafka take longer to start: tests/brokers has them."""

from collections.abc import Iterator

import pytest
import redis

from app.adapters.events.redis import RedisKey
from app.core.errors import Unavailable
from app.core.s3.event_targets import parse_broker_url
from tests.brokers.programs import PASSWORD, Nats, Redis
from tests.brokers.targets import keys_of, notify, put, setting, until, waiting_reasons
from tests.support.ports import free_port
from tests.support.server import Server

KEPT = ("list", "stream", "nats")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Redis, Nats]]:
    root = tmp_path_factory.mktemp("brokers")
    made = Redis(root / "redis"), Nats(root / "nats")
    for broker in made:
        broker.start()
    yield made
    for broker in made:
        broker.kill()


@pytest.fixture(scope="module")
def server(brokers: tuple[Redis, Nats], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    environment = {"ZAPFS_NOTIFICATION_TARGETS": setting(brokers)}
    with Server(tmp_path_factory.mktemp("server") / "data", dev=True, workers=1, environment=environment) as server:
        yield server
        server.stop()


def test_events_reach_every_target_though_brokers_are_killed(brokers: tuple[Redis, Nats], server: Server) -> None:
    redis, nats = brokers
    names = [name for broker in brokers for name in broker.urls]
    s3 = notify(server, names)
    put(s3, names, range(2))
    until(lambda: "no stream matches this subject" in waiting_reasons(server), server)
    nats.add_stream()
    heard = []
    until(lambda: heard.extend(redis.records("channel")) or len(keys_of(heard)) == 2, server)
    redis.kill()
    put(s3, KEPT, range(2, 6))
    nats.kill()
    for broker in brokers:
        broker.start()
    wanted = keys_of(heard) | {key.replace("%0A0", f"%0A{number}") for key in keys_of(heard) for number in range(6)}
    for name in KEPT:
        broker = nats if name == "nats" else redis
        until(lambda name=name, broker=broker: keys_of(broker.records(name)) >= wanted, server)
        assert keys_of(broker.records(name)) == wanted


def test_event_not_accepted_by_broker_does_not_count_as_delivered(brokers: tuple[Redis, Nats], server: Server) -> None:
    until(lambda: "permissions violation" in waiting_reasons(server), server)
    until(lambda: "CERTIFICATE_VERIFY_FAILED" in waiting_reasons(server), server)
    assert "doubted" in waiting_reasons(server)


def test_redis_is_connected_again_after_its_primary_was_demoted(brokers: tuple[Redis, Nats]) -> None:
    port = brokers[0].port
    control = redis.Redis(port=port, password=PASSWORD)
    sender = RedisKey(parse_broker_url(f"redis://127.0.0.1:{port}?list=demoted"), PASSWORD)
    sender.send(b"first")
    before = control.info("stats")["total_connections_received"]
    control.replicaof("127.0.0.1", free_port())
    try:
        with pytest.raises(Unavailable, match="read only"):
            sender.send(b"refused")
    finally:
        control.replicaof("NO", "ONE")
    sender.send(b"second")
    assert control.info("stats")["total_connections_received"] == before + 1
