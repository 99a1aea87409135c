"""URLs of message brokers in notification_targets: what they mean, and what is wrong with others in one line."""

import pytest

from app.adapters.events.brokers import EventSender
from app.config.settings import Settings
from app.config.values import notification_targets
from app.core.errors import Unavailable
from app.core.s3.event_targets import parse_broker_url
from app.operations.node.data_dir import InvalidSetting
from app.services.events import EventTarget
from roles.jobs.notification_targets import check_targets
from tests.support.ports import free_port

ARN = "arn:aws:sqs:us-east-1:0:t"


@pytest.mark.parametrize(
    ("url", "hosts", "user", "path", "options"),
    [
        ("kafkas://me@a,b:1/t?sasl=PLAIN", (("a", 9093), ("b", 1)), "me", "t", {"sasl": "PLAIN"}),
        ("amqp://h?routing_key=a%26b%20c", (("h", 5672),), "", "", {"routing_key": "a&b c"}),
        ("amqps://%40me@h/%2F?exchange=e", (("h", 5671),), "@me", "/", {"exchange": "e"}),
        ("redis://[::1]/7?stream=ä&maxlen=9", (("::1", 6379),), "", "7", {"stream": "ä", "maxlen": "9"}),
        ("natss://h/a.b?ca=/x%20y", (("h", 4222),), "", "a.b", {"ca": "/x y"}),
    ],
)
def test_a_url_says_where_events_go(url, hosts, user, path, options):
    address = parse_broker_url(url)
    assert (address.hosts, address.user, address.path, address.options) == (hosts, user, path, options)
    assert address.tls == (url.partition("://")[0] in ("kafkas", "amqps", "natss"))


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("ftp://h/x", "must begin with http, https, kafka, amqp, redis or nats"),
        ("kafka://h", "/TOPIC"),
        ("kafka://h/a%20b", "/TOPIC"),
        ("kafka://h:0/t", "HOST or HOST:PORT"),
        ("kafka://h/t?acks=0", "accepts only sasl, ca, cert"),
        ("kafka://me@h/t?sasl=GSSAPI /f", "sasl must be one of"),
        ("kafka://me@h/t", "TOKEN_FILE must contain the password"),
        ("kafka://h/t /f", "requires a user in the URL"),
        ("amqp://me:secret@h?exchange=e /f", "must be in TOKEN_FILE, not in the URL"),
        ("amqp://h/x", "needs ?exchange=NAME"),
        ("amqp://h?exchange=e&ca=/x", "amqps://"),
        ("amqps://h?exchange=e&ca=x", "absolute"),
        ("redis://a,b?list=x", "one host"),
        ("redis://h/x?list=x", "/DB"),
        ("redis://h?list=x&channel=y", "needs one of"),
        ("redis://h?list=x&maxlen=5", "maxlen"),
        ("nats://h/a.*", "/SUBJECT"),
        ("nats://h/a?jetstream=no", "true or false"),
    ],
)
def test_a_mistake_is_named_in_one_line_without_the_url(target, reason):
    with pytest.raises(ValueError, match="arn:") as refused:
        notification_targets([f"{ARN} {target}"])
    description = str(refused.value)
    assert reason in description
    assert "secret" not in description
    assert "\n" not in description


def test_commas_separate_targets_and_hosts():
    text = f"{ARN}1 kafka://a,b/t, {ARN}2 http://h/x,y,"
    assert notification_targets(text) == (f"{ARN}1 kafka://a,b/t", f"{ARN}2 http://h/x,y")


@pytest.mark.system
@pytest.mark.parametrize("url", ["kafka://h/t", "amqp://h?exchange=e", "redis://h?list=l", "nats://h/s"])
def test_a_package_that_is_missing_is_named_with_its_command(monkeypatch, url):
    settings = Settings(notification_targets=notification_targets([f"{ARN} {url}"]))
    check_targets(settings)
    monkeypatch.setattr("roles.jobs.notification_targets.find_spec", lambda name: None)
    with pytest.raises(InvalidSetting, match=rf"pip install 'zapfs\[{url.partition(':')[0]}\]'"):
        check_targets(settings)


def test_a_token_file_that_is_missing_ends_the_start(tmp_path):
    settings = Settings(notification_targets=notification_targets([f"{ARN} http://h {tmp_path}/none"]))
    with pytest.raises(InvalidSetting, match="No such file"):
        check_targets(settings)


@pytest.mark.system
@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("kafkas://h/t?ca=/no/such.pem", "the ca file of .* cannot be read"),
        ("rediss://h?list=l&cert=/no/such.pem", "the cert file of .* cannot be read"),
    ],
)
def test_a_broker_whose_files_are_missing_ends_the_start(url, reason):
    with pytest.raises(InvalidSetting, match=reason):
        check_targets(Settings(notification_targets=notification_targets([f"{ARN} {url}"])))


@pytest.mark.system
def test_a_kafka_client_that_cannot_be_created_is_a_failed_delivery(tmp_path):
    (tmp_path / "ca.pem").write_text("no certificate")
    with pytest.raises(Unavailable, match=r"ca\.pem has no certificate"):
        EventSender().send(EventTarget(f"kafkas://127.0.0.1:{free_port()}/t?ca={tmp_path / 'ca.pem'}"), b"{}")
