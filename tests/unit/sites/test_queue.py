"""The primary's queue of changes: who has one, its bound, and the recovery after it was dropped."""

from contextlib import suppress

from gevent.event import Event

from app.core.errors import Unavailable
from app.core.site_changes import MARK_CONFIG, QUEUE_PREFIX
from app.sites import key_plans, upkeep
from app.sites.comparisons import oldest_comparison_ms
from tests.support.in_process_server import noise
from tests.support.restarts import restarting_after


def queued(server) -> int:
    return len(server.store.tasks_scan(QUEUE_PREFIX + server.site.queue, b"", 1_000))


def test_an_installation_without_a_follower_queues_nothing(unpaired):
    server = unpaired.primary
    server.ok("PUT", "/bucket/k", b"data")
    server.ok("DELETE", "/bucket?tagging")
    server.ok("DELETE", "/bucket/k")
    server.keep_up()
    assert not server.store.has_tasks(QUEUE_PREFIX)
    assert MARK_CONFIG not in server.store.bucket_get("bucket").configs


def test_a_primary_that_stops_being_followed_removes_its_queue_and_marks(pair):
    pair.primary.ok("PUT", "/bucket/k", b"queued")
    assert queued(pair.primary) == 1
    pair.primary.admin.stop()
    pair.primary.keep_up()
    pair.primary.ok("PUT", "/bucket/k", b"not queued")
    assert not pair.primary.store.has_tasks(QUEUE_PREFIX)
    assert MARK_CONFIG not in pair.primary.store.bucket_get("bucket").configs


def test_applied_changes_leave_the_queue_with_the_next_pass(pair):
    pair.primary.ok("PUT", "/bucket/k", b"second")
    pair.round()
    assert queued(pair.primary) == 1
    pair.round()
    assert queued(pair.primary) == 0


def test_a_queue_at_its_bound_is_dropped_and_a_comparison_copies_the_rest(pair, monkeypatch):
    monkeypatch.setattr(upkeep, "QUEUE_ROWS_MIN", 10)
    primary = pair.primary
    for number in range(8):
        primary.ok("PUT", f"/bucket/{number % 2}", b"%d" % number)
    primary.ok("DELETE", "/bucket/k")
    primary.keep_up()
    assert (queued(primary), primary.warnings) == (9, [])
    primary.ok("PUT", "/bucket/0", b"the tenth")
    primary.keep_up()
    assert primary.warnings == ["queue of the follower dropped"]
    primary.keep_up()
    primary.ok("PUT", "/bucket/2", b"without a queue")
    assert not primary.store.has_tasks(QUEUE_PREFIX)
    complete_ms = pair.follower.status().complete_ms
    pair.round()
    assert pair.follower.status().complete_ms == complete_ms
    pair.drain()
    pair.assert_same()


def test_a_queue_may_be_as_long_as_the_list_of_all_versions(pair, monkeypatch):
    monkeypatch.setattr(upkeep, "QUEUE_ROWS_MIN", 2)
    for number in range(5):
        pair.primary.ok("PUT", f"/bucket/{number}")
    pair.primary.keep_up()
    assert queued(pair.primary) == 5


def test_a_transfer_that_outlasts_its_queue_does_not_bring_back_a_deleted_object(pair, monkeypatch):
    monkeypatch.setattr(key_plans, "_SMALL_BYTES_MAX", 0)
    has_begun = Event()
    may_end = Event()

    def hold_chunks(name: str) -> None:
        if name == "chunk":
            has_begun.set()
            may_end.wait()

    pair.network.after = hold_chunks
    pair.primary.ok("PUT", "/bucket/large", noise(20_000))
    pair.copy()
    assert has_begun.wait(60)
    pair.primary.local.change(pair.primary.site, queue="")
    pair.primary.keep_up()
    pair.primary.ok("DELETE", "/bucket/large")
    for _ in range(4):
        pair.copy()
    assert not pair.follower.status().is_comparing
    may_end.set()
    pair.drain()
    pair.assert_same()


def test_the_follower_gets_no_unconfirmed_change(pair):
    primary = pair.primary
    with restarting_after(primary.store, "changes", of=primary.local.rows):
        primary.ok("PUT", "/bucket/k", b"second")
        with suppress(Unavailable):
            pair.round()
    assert pair.follower.ok("GET", "/bucket/k").body == b"first"
    pair.later(60)
    pair.drain()
    pair.assert_same()


def test_the_time_of_the_follower_does_not_rest_on_unconfirmed_marks(pair):
    primary, local = pair.primary, pair.follower.local
    before_ms = local.progress(local.site).complete_ms
    pair.later(60)
    with restarting_after(primary.store, "marks_other_than", of=primary.local.rows), suppress(Unavailable):
        pair.copy()
    assert local.progress(local.site).complete_ms == before_ms


def test_a_comparison_gets_no_unconfirmed_bucket(unpaired):
    primary = unpaired.primary
    unpaired.follow()
    with restarting_after(primary.store, "versions_scan"), suppress(Unavailable):
        for _ in range(3):
            unpaired.round()
    assert oldest_comparison_ms(unpaired.follower.store) is not None
