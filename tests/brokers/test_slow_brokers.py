"""Events in RabbitMQ and Kafka, by their own servers."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.brokers.programs import Kafka, RabbitMq
from tests.brokers.targets import notify, objects_of, put, setting, until, waiting_reasons
from tests.support.server import Server

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module", params=[RabbitMq, Kafka])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMq | Kafka]:
    made = request.param(tmp_path_factory.mktemp("broker") / "own")
    made.start()
    yield made
    made.kill()


def test_events_wait_for_queue_or_topic_and_outlive_a_crash(broker: RabbitMq | Kafka, tmp_path: Path) -> None:
    environment = {"ZAPFS_NOTIFICATION_TARGETS": setting([broker])}
    with Server(tmp_path / "data", dev=True, workers=1, environment=environment) as server:
        names = list(broker.urls)
        s3 = notify(server, names)
        put(s3, names, range(2))
        until(lambda: all(name in waiting_reasons(server) for name in names), server)
        broker.declare()
        seen: set[tuple[str, str]] = set()

        def arrived(number: int) -> bool:
            """Whether the broker has, or had, this many events of each target."""
            seen.update(objects_of(broker.records(broker.kept[0])))
            return all(sum(name == target for target, _ in seen) == number for name in broker.kept)

        until(lambda: arrived(2), server)
        broker.kill()
        put(s3, broker.kept, range(2, 8))
        broker.start()
        until(lambda: arrived(8), server)
        server.stop()
