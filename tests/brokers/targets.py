"""A server whose buckets notify brokers, and what every broker has to get."""

from collections.abc import Callable, Sequence
from typing import Any

from tests.brokers.programs import Broker
from tests.support import waiting
from tests.support.server import Server

KEY = 'ä <b> "%2F"\n{number}'
PATIENCE_SECONDS = 60.0


def arn(name: str) -> str:
    return f"arn:aws:sqs:us-east-1:000000000000:{name}"


def setting(brokers: Sequence[Broker]) -> str:
    """The value of notification_targets with every target of these brokers."""
    targets = [(broker, name, url) for broker in brokers for name, url in broker.urls.items()]
    return ",".join(
        f"{arn(name)} {url} {broker.directory / 'password' if '@' in url or 'redis' in url else ''}"
        for broker, name, url in targets
    )


def notify(server: Server, names: Sequence[str]) -> Any:
    """A client, and a bucket with the name of each target, whose events go there."""
    s3 = server.client()
    for name in names:
        s3.create_bucket(Bucket=name)
        rule = {"QueueArn": arn(name), "Events": ["s3:ObjectCreated:*"]}
        s3.put_bucket_notification_configuration(Bucket=name, NotificationConfiguration={"QueueConfigurations": [rule]})
    return s3


def put(s3: Any, names: Sequence[str], numbers: Sequence[int]) -> None:
    for number in numbers:
        for name in names:
            s3.put_object(Bucket=name, Key=KEY.format(number=number), Body=b"x")


def keys_of(records: Sequence[dict[str, Any]]) -> set[str]:
    """The keys of their objects, as events have them."""
    return {record["s3"]["object"]["key"] for record in records}


def objects_of(records: Sequence[dict[str, Any]]) -> set[tuple[str, str]]:
    """Bucket, which has the name of the target, and key."""
    return {(record["s3"]["bucket"]["name"], record["s3"]["object"]["key"]) for record in records}


def until(what: Callable[[], object], server: Server) -> None:
    waiting.wait_until(what, PATIENCE_SECONDS, describe=lambda: server.log_tail(10))


def waiting_reasons(server: Server) -> str:
    """What the log says of targets that take nothing."""
    lines = server.log_path.read_text().splitlines()
    return "\n".join(line for line in lines if "events wait for their target" in line)
