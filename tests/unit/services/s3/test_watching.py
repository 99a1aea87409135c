"""Watchers over a real metadata store, with the clock set by hand."""

import json
from contextlib import closing

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Full, S3Error, Unavailable
from app.core.s3.headers import NO_WRITE_OPTIONS, parse_write_options
from app.core.s3.minio_events import Watch, watch_queue
from app.services.context import ANONYMOUS_CALLER, ObjectRef, UploadBody
from app.services.events import event_tasks
from app.services.s3.buckets import NewBucket
from app.services.s3.watching import Watcher
from tests.support.identity.authorization import statement, user
from tests.support.in_process_server import OTHER, OWNER, BytesBody
from tests.support.restarts import restarting_after
from tests.support.versioned_bucket import Versioned

EVERYTHING = Watch(("s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:BucketCreated:*", "s3:BucketRemoved:*"))
LISTEN = statement("Allow", "s3:Listen*")
LEASE_S = limits.WATCH_LEASE_MS // 1000


@pytest.fixture
def server(tmp_path):
    with closing(Versioned(tmp_path)) as made:
        yield made


def watch(server, bucket="bucket", selection=EVERYTHING, caller=OWNER):
    watcher = Watcher(server.store, server.guard, server.sources, bucket, selection)
    watcher.open(server.call(caller))
    return watcher


def records(server, watcher, caller=OWNER):
    return [json.loads(line)["Records"][0] for line in watcher.read(server.call(caller)) or ()]


def seen(server, watcher, caller=OWNER):
    return [(each["eventName"], each["s3"]["object"]["key"]) for each in records(server, watcher, caller)]


def queued(server):
    return sum(server.store.tasks_count(name) for name, _ in server.store.notes_scan(watch_queue(""), "", 100))


def test_each_watcher_gets_its_selection_once_and_in_order(server):
    everything, logs = watch(server), watch(server, selection=Watch(("s3:ObjectCreated:Put",), "logs/", ".gz"))
    server.put(b"logs/a.gz", b"")
    server.delete(b"logs/a.gz")
    server.later(1)
    server.put(b"logs/b", b"")
    created, removed = "s3:ObjectCreated:Put", "s3:ObjectRemoved:DeleteMarkerCreated"
    assert seen(server, everything) == [(created, "logs/a.gz"), (removed, "logs/a.gz"), (created, "logs/b")]
    assert seen(server, logs) == [(created, "logs/a.gz")]
    assert seen(server, everything) == []


def test_closed_watcher_leaves_no_work_for_writes(server):
    before, watcher = server.store.bucket_get("bucket"), watch(server)
    server.put(b"unread", b"")
    watcher.close()
    bucket = server.store.bucket_get("bucket")
    assert (bucket, queued(server)) == (before, 0)
    assert event_tasks(server.call(), bucket, "ObjectCreated:Put") is None


def test_dead_watcher_gets_no_events_after_its_lease_and_is_removed_by_a_later_one(server):
    watch(server)
    server.put(b"early", b"")
    server.later(LEASE_S)
    server.put(b"late", b"")
    assert queued(server) == 1
    ((dead, _),) = server.store.notes_scan(watch_queue(""), "", 100)
    server.later(LEASE_S + 1)
    watch(server).close()
    assert server.store.tasks_count(dead) == 0
    assert dead not in dict(server.store.notes_scan(watch_queue(""), "", 100))
    assert "watchers" not in server.store.bucket_get("bucket").configs


def test_reading_watcher_outlives_its_lease_and_a_stalled_one_fails(server):
    reading, stalled = watch(server), watch(server)
    for _ in range(4):
        server.later(LEASE_S // 2)
        reading.read(server.call())
    server.put(b"a", b"")
    assert seen(server, reading) == [("s3:ObjectCreated:Put", "a")]
    with pytest.raises(S3Error, match="did not read the stream in time"):
        stalled.read(server.call())


def test_watcher_that_falls_behind_fails(server, monkeypatch):
    monkeypatch.setattr(limits, "DELIVERY_PAGE", 2)
    monkeypatch.setattr(limits, "WATCH_BACKLOG_MAX", 3)
    watcher = watch(server)
    for key in (b"a", b"b", b"c", b"d"):
        server.put(key, b"")
    with pytest.raises(S3Error, match="more than 3 events behind"):
        watcher.read(server.call())


def test_watchers_of_a_bucket_are_limited(server, monkeypatch):
    monkeypatch.setattr(limits, "WATCHERS_PER_BUCKET_MAX", 1)
    first = watch(server)
    with pytest.raises(S3Error, match="already has 1 watchers"):
        watch(server)
    first.close()
    watch(server)


def test_upload_that_began_before_the_watcher_is_seen(server):
    watchers = []

    class SlowBody(BytesBody):
        def receive(self, view):
            if not watchers:
                server.later(1)
                watchers.append(watch(server))
            return super().receive(view)

    call = server.call()._replace(minio=True)
    server.objects.put(
        call, ObjectRef("bucket", b"slow"), NO_WRITE_OPTIONS, UploadBody(SlowBody(b"x"), NOTHING_DECLARED)
    )
    assert seen(server, watchers[0]) == [("s3:ObjectCreated:Put", "slow")]


@pytest.mark.parametrize("bucket", ["bucket", ""])
@pytest.mark.parametrize("caller", [ANONYMOUS_CALLER, user(OWNER, statement("Allow", "s3:List*Bucket")), user(OTHER)])
def test_watching_needs_its_own_permission(server, bucket, caller):
    with pytest.raises(S3Error) as refusal:
        watch(server, bucket, caller=caller)
    assert refusal.value.code == "AccessDenied"
    assert server.store.notes_scan(watch_queue(""), "", 1) == []


def test_keys_and_metadata_follow_the_permissions_at_the_time_of_reading(server):
    hidden = statement("Deny", "s3:ListBucket", Condition={"StringLike": {"s3:prefix": "secret/*"}})
    reader = statement("Allow", "s3:GetObject", "arn:aws:s3:::bucket/readable")
    caller = user(OWNER, LISTEN, statement("Allow", "s3:ListBucket"), hidden, reader)
    watcher = watch(server, caller=caller)
    for key in (b"secret/a", b"listed", b"readable"):
        server.write(key, b"", parse_write_options({"x-amz-meta-note": "n"}, 0))
    objects = [each["s3"]["object"] for each in records(server, watcher, caller)]
    assert {each["key"]: "userMetadata" in each for each in objects} == {"listed": False, "readable": True}
    server.put(b"listed", b"")
    assert seen(server, watcher, user(OWNER, LISTEN)) == []
    with pytest.raises(S3Error, match="AccessDenied"):
        watcher.check(server.call(user(OWNER)))


def test_watcher_of_all_buckets_follows_new_buckets_of_its_account_only(server):
    watcher = watch(server, "")
    for name, caller in (("new", OWNER), ("foreign", OTHER)):
        call = server.call(caller)._replace(minio=True)
        server.buckets.create(call, name, NewBucket())
        server.later(1)
        body = UploadBody(BytesBody(b""), NOTHING_DECLARED)
        server.objects.put(server.call(caller), ObjectRef(name, b"a"), NO_WRITE_OPTIONS, body)
    server.delete(b"a", "new")
    server.later(1)
    server.buckets.delete(server.call(), "new")
    found = [(each["eventName"], each["s3"]["bucket"]["name"]) for each in records(server, watcher)]
    events = ("BucketCreated:*", "ObjectCreated:Put", "ObjectRemoved:Delete", "BucketRemoved:*")
    assert found == [(f"s3:{event}", "new") for event in events]


def test_watcher_of_all_buckets_fails_when_one_was_written_without_it(server):
    watcher = watch(server, "")
    server.buckets.create(server.call(), "unseen", NewBucket())
    server.objects.put(
        server.call(), ObjectRef("unseen", b"a"), NO_WRITE_OPTIONS, UploadBody(BytesBody(b""), NOTHING_DECLARED)
    )
    server.later(LEASE_S // 2)
    with pytest.raises(S3Error, match="unseen was not watched from its creation"):
        watcher.read(server.call())


def test_watcher_fails_when_its_bucket_is_replaced(server):
    watcher = watch(server)
    server.buckets.delete(server.call(), "bucket")
    server.buckets.create(server.call(), "bucket", NewBucket())
    with pytest.raises(S3Error, match="bucket was replaced"):
        watcher.check(server.call())


def test_read_succeeds_when_its_event_cannot_be_queued(server, monkeypatch):
    version, attempts = server.write(b"a", b""), []
    watch(server, selection=Watch(("s3:ObjectAccessed:*",)))

    def refuse(queue, *_):
        attempts.append(queue)
        raise Full("no space")

    monkeypatch.setattr(server.store, "tasks_put", refuse)
    call = server.call()
    server.guard.authorize(call, "bucket", "s3:GetObject", b"a")
    server.objects.announce_read(call, "Get", version)
    assert len(attempts) == 1


@pytest.mark.parametrize(
    "selection", [Watch(()), Watch(("",)), Watch(("put",)), EVERYTHING._replace(prefix="x" * 1025)]
)
def test_invalid_selection_is_refused(server, selection):
    with pytest.raises(S3Error) as refusal:
        watch(server, selection=selection)
    assert refusal.value.code == "InvalidArgument"


def test_unconfirmed_events_are_not_shown(server):
    watcher = watch(server)
    with restarting_after(server.store, "tasks_due"):
        assert seen(server, watcher) == []
        server.put(b"k", b"")
        with pytest.raises(Unavailable, match="restarted"):
            seen(server, watcher)
