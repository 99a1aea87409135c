"""Notifications: their grammar, the records queued with changes, and deliveries with a clock set by hand."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from gevent.event import Event

from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.errors import S3Error, Unavailable
from app.core.model import Bucket, Task, Version
from app.core.s3.notifications import normalize_notifications
from app.ports.metadata import EVENT_QUEUE
from app.services.context import Caller, ClockAndIds, RequestContext, RequestTrace
from app.services.events import DeliverySettings, EventDelivery, EventTarget, event_tasks
from migrations.run import migrate_sqlite
from tests.support.restarts import restarting_after

ARN = "arn:zapfs:sqs:r:1:hook"
BRIDGE = "arn:zapfs:events:r:1:bus"
CALL = RequestContext(Caller("1" * 12, "c" * 64, "me", "AK"), "REQUEST", 1_700_000_000_000, RequestTrace())


def document(*rules: str) -> bytes:
    return f"<NotificationConfiguration>{''.join(rules)}</NotificationConfiguration>".encode()


def queue(events: str, filters: str = "", arn: str = ARN, name: str = "") -> str:
    event_names = "".join(f"<Event>s3:{event}</Event>" for event in events.split())
    named = f"<Id>{name}</Id>" if name else ""
    chosen = f"<Filter><S3Key>{filters}</S3Key></Filter>" if filters else ""
    return f"<QueueConfiguration>{named}<Queue>{arn}</Queue>{event_names}{chosen}</QueueConfiguration>"


def side(name: str, value: str) -> str:
    return f"<FilterRule><Name>{name}</Name><Value>{value}</Value></FilterRule>"


def bucket(*rules: str) -> Bucket:
    stored = normalize_notifications(document(*rules), (ARN, BRIDGE))
    return Bucket(bytes(16), "b", "o" * 64, 0, configs={} if stored is None else {"notification": stored})


def version(key: bytes = b"k", marker: bool = False) -> Version:
    return Version(bytes(16), key, bytes(15) + b"1", 7, b"r" * 16, 3, "e", CALL.now_ms, "o", delete_marker=marker)


def event_names(rules: str, event: str, made: Version) -> list[str]:
    announce = event_tasks(CALL, bucket(rules), event)
    return [] if announce is None else [json.loads(t.body)["record"]["eventName"] for t in announce(made)[EVENT_QUEUE]]


def test_a_bucket_without_notifications_pays_nothing() -> None:
    assert event_tasks(CALL, bucket(), "ObjectCreated:Put") is None


@pytest.mark.parametrize(
    ("rules", "event", "key", "wanted"),
    [
        (queue("ObjectCreated:*"), "ObjectCreated:Copy", b"k", True),
        (queue("ObjectCreated:Put"), "ObjectCreated:Copy", b"k", False),
        (queue("ObjectCreated:*"), "ObjectRemoved:Delete", b"k", False),
        (queue("ObjectCreated:*", side("prefix", "a/")), "ObjectCreated:Put", b"a/k", True),
        (queue("ObjectCreated:*", side("prefix", "a/")), "ObjectCreated:Put", b"k", False),
        (queue("ObjectCreated:*", side("Suffix", ".jpg")), "ObjectCreated:Put", b"k.jpg", True),
        (queue("ObjectCreated:*", side("suffix", ".jpg")), "ObjectCreated:Put", b"k.png", False),
        ("<EventBridgeConfiguration/>", "ObjectAcl:Put", b"k", True),
    ],
)
def test_rules_choose_by_event_and_key(rules: str, event: str, key: bytes, wanted: bool) -> None:
    assert event_names(rules, event, version(key)) == ([event] if wanted else [])


def test_delete_event_type_reflects_its_effect() -> None:
    asked = "ObjectRemoved:DeleteMarkerCreated"
    assert event_names(queue("ObjectRemoved:*"), asked, version(marker=True)) == [asked]
    assert event_names(queue("ObjectRemoved:*"), asked, version()) == ["ObjectRemoved:Delete"]
    assert event_names(queue("ObjectRemoved:Delete"), asked, version(marker=True)) == []


@pytest.mark.parametrize(
    ("code", "rules"),
    [
        ("InvalidArgument", queue("ObjectCreated:*", arn="arn:other")),
        ("InvalidArgument", queue("ObjectCreated:Never")),
        ("InvalidArgument", queue("ObjectCreated:*", side("middle", "a"))),
        ("InvalidArgument", queue("ObjectCreated:*", side("prefix", "a") + side("prefix", "b"))),
        ("InvalidArgument", queue("ObjectCreated:*") + queue("ObjectCreated:Put", side("prefix", "a"))),
        ("InvalidArgument", queue("ObjectCreated:*", name="a") + queue("ObjectRemoved:*", name="a")),
        ("MalformedXML", f"<QueueConfiguration><Queue>{ARN}</Queue></QueueConfiguration>"),
        ("MalformedXML", "<Unknown/>"),
    ],
)
def test_wrong_configurations_are_refused(code: str, rules: str) -> None:
    with pytest.raises(S3Error) as refused:
        normalize_notifications(document(rules), (ARN,))
    assert refused.value.code == code


class Desk:
    """Deliveries over a real store, with a target that fails at will."""

    def __init__(self, directory: Path) -> None:
        migrate_sqlite(directory / "zapfs.db")
        self.store = SqliteStore(directory / "zapfs.db")
        self.now_ms, self.sick, self.taken = CALL.now_ms, False, list[dict[str, object]]()
        self.dropped: list[str] = []
        numbers = itertools.count()
        sources = ClockAndIds(lambda: self.now_ms, lambda: next(numbers).to_bytes(16, "big"))
        targets = {ARN: EventTarget("http://x/"), BRIDGE: EventTarget("http://slow/")}
        self.awake = Event()
        self.awake.set()
        self.deliveries, self.poorer = (
            EventDelivery(self.store, sources, DeliverySettings(known, "home", 10_000), self.send, self.dropped.append)
            for known in (targets, {BRIDGE: targets[BRIDGE]})
        )

    def send(self, target: EventTarget, message: bytes) -> None:
        if "slow" in target.url:
            self.awake.wait()
        if self.sick:
            raise Unavailable("sick")
        self.taken += json.loads(message)["Records"]

    def keys(self) -> list[str]:
        return [one["s3"]["object"]["key"] for one in self.taken]  # type: ignore[index]

    def queue(self, key: bytes, arn: str = ARN) -> None:
        announce = event_tasks(CALL, bucket(queue("ObjectCreated:*", arn=arn)), "ObjectCreated:Put")
        assert announce is not None
        self.store.tasks_put(EVENT_QUEUE, announce(version(key))[EVENT_QUEUE])


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[Desk]:
    desk = Desk(tmp_path)
    yield desk
    desk.store.close()


def test_record_leaves_queue_after_delivery(desk: Desk) -> None:
    desk.queue(b"a")
    assert desk.deliveries.run("one") == 1
    assert desk.taken[0]["awsRegion"] == "home"
    assert desk.store.tasks_count(EVENT_QUEUE) == 0


def test_a_sick_target_is_tried_again_later_and_later(desk: Desk) -> None:
    desk.sick = True
    desk.queue(b"a")
    desk.queue(b"b")
    desk.deliveries.run("one")
    assert desk.deliveries.counts.failed + desk.deliveries.counts.delivered >= 1
    assert desk.deliveries.run("one") == 0
    desk.sick = False
    desk.now_ms += 1_000
    assert desk.deliveries.run("one") == 2
    assert desk.dropped == []


def test_a_target_that_hangs_holds_up_no_other_and_gets_each_record_once(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DELIVERY_WAIT_SECONDS", 0.05)
    monkeypatch.setattr(limits, "DELIVERY_PAGE", 4)
    desk.awake.clear()
    for number in range(6):
        desk.queue(b"slow%d" % number, BRIDGE)
    for number in range(6):
        desk.queue(b"%d" % number)
    assert desk.deliveries.run("one") == 6
    assert sorted(desk.keys()) == [str(number) for number in range(6)]
    desk.now_ms += limits.DELIVERY_POSTPONE_MS + 1
    desk.queue(b"last")
    assert desk.deliveries.run("one") == 1
    desk.awake.set()
    while desk.store.tasks_count(EVENT_QUEUE):
        desk.now_ms += limits.DELIVERY_POSTPONE_MS + 1
        desk.deliveries.run("one")
    assert sorted(desk.keys()[7:]) == [f"slow{number}" for number in range(6)]


def test_events_behind_slow_target_are_sent_when_it_is_free(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DELIVERY_WAIT_SECONDS", 0.05)
    monkeypatch.setattr(limits, "DELIVERY_PAGE", 4)
    desk.awake.clear()
    for number in range(12):
        desk.queue(b"slow%d" % number, BRIDGE)
    desk.deliveries.run("one")
    desk.awake.set()
    for _ in range(3):
        desk.now_ms += 1_000
        desk.deliveries.run("one")
    assert len(desk.keys()) == 12


def test_an_earlier_outage_does_not_delay_the_events_behind_a_busy_target(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(target: EventTarget, message: bytes) -> None:
        desk.now_ms += 2_000
        raise Unavailable("no response")

    monkeypatch.setattr(limits, "DELIVERY_PAGE", 4)
    for number in range(100):
        desk.queue(b"%d" % number, BRIDGE)
    desk.deliveries._send = time_out
    desk.deliveries.run("one")
    desk.deliveries._send = desk.send
    desk.now_ms += 1_000
    assert desk.deliveries.run("one") == 100
    monkeypatch.setattr(limits, "DELIVERY_WAIT_SECONDS", 0.05)
    desk.awake.clear()
    for number in range(8):
        desk.queue(b"late%d" % number, BRIDGE)
    desk.deliveries.run("one")
    assert len(desk.store.tasks_due(EVENT_QUEUE, desk.now_ms + 1_000, 8)) == 4
    desk.awake.set()


def test_failing_target_is_probed_with_one_record_regardless_of_backlog(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DELIVERY_PAGE", 4)
    desk.sick = True
    for number in range(20):
        desk.queue(b"%d" % number)
    for failed in (1, 1, 2):
        desk.deliveries.run("one")
        assert desk.deliveries.counts.failed == failed
        desk.now_ms += 500
    desk.sick = False
    desk.now_ms += 60_000
    assert desk.deliveries.run("one") == 20


def test_delivery_resumes_once_a_clock_that_was_ahead_is_corrected(desk: Desk) -> None:
    desk.deliveries._settings = desk.deliveries._settings._replace(keep_ms=100 * 86_400_000)
    desk.now_ms += 50 * 86_400_000
    desk.sick = True
    desk.queue(b"a")
    desk.deliveries.run("one")
    desk.deliveries.run("one")
    desk.now_ms -= 50 * 86_400_000
    desk.sick = False
    desk.queue(b"b")
    assert desk.deliveries.run("one") == 2


def test_target_that_keeps_failing_is_a_condition_until_it_recovers(desk: Desk) -> None:
    desk.deliveries._settings = desk.deliveries._settings._replace(keep_ms=86_400_000)
    desk.queue(b"a")
    for wait_ms, desk.sick, count in ((0, True, 0), (900_000, True, 1), (60_000, False, 0)):
        desk.now_ms += wait_ms
        desk.deliveries.run("one")
        assert len(list(desk.deliveries.conditions())) == count


def test_expired_undelivered_record_is_dropped_and_reported(desk: Desk) -> None:
    desk.sick = True
    desk.queue(b"a")
    for _ in range(8):
        desk.deliveries.run("one")
        desk.now_ms += 5_000
    assert desk.store.tasks_count(EVENT_QUEUE) == 0
    assert len(desk.dropped) == 1


def test_unparsable_record_is_dropped_without_blocking_queue(desk: Desk) -> None:
    desk.store.tasks_put(EVENT_QUEUE, [Task(bytes(16), 0, b"{")])
    desk.queue(b"a")
    desk.deliveries.run("one")
    assert len(desk.taken) == 1
    assert len(desk.dropped) == 1


def test_only_the_holder_of_the_lease_delivers(desk: Desk) -> None:
    desk.queue(b"a")
    desk.store.lease_take("notifications", "other", desk.now_ms, 60_000)
    assert desk.deliveries.run("one") == 0
    assert desk.taken == []


def test_a_node_without_the_target_leaves_its_records_to_others(desk: Desk) -> None:
    desk.queue(b"a")
    assert desk.poorer.run("poorer") == 0
    desk.now_ms += 1_000
    assert desk.poorer.run("poorer") == 0
    assert desk.deliveries.run("one") == 1
    desk.now_ms += 2_000
    desk.queue(b"b", BRIDGE)
    assert desk.poorer.run("poorer") == 0  # the other node has the lease now
    assert desk.deliveries.run("one") == 1
    assert desk.dropped == []


def test_a_target_whose_library_raises_backs_off_and_delays_no_other(desk: Desk) -> None:
    def send(target: EventTarget, message: bytes) -> None:
        if "slow" in target.url:
            raise RuntimeError("no such certificate file")
        desk.send(target, message)

    desk.deliveries._send = send
    for number in range(limits.DELIVERY_PAGE + 1):
        desk.queue(b"%d" % number, BRIDGE)
    desk.queue(b"other")
    for _ in range(3):
        desk.deliveries.run("one")
    assert (desk.keys(), desk.deliveries.counts.failed) == (["other"], 1)


def test_unconfirmed_events_are_not_sent(desk: Desk) -> None:
    with restarting_after(desk.store, "tasks_due"):
        assert desk.deliveries.run("me") == 0
        desk.queue(b"k")
        with pytest.raises(Unavailable, match="restarted"):
            desk.deliveries.run("me")
    assert desk.keys() == []
    assert desk.deliveries.run("me") == 1
