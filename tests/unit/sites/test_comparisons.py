"""Comparisons of both sites: what an audit repairs and reports, and what it must not report."""

from dataclasses import replace

import pytest

from app.core.callbacks import do_nothing
from app.core.errors import Corrupt
from app.ports.sites import KeyWrite
from app.sites.follower import AUDIT_MS
from tests.support.sites.s3_view import bucket_names


def damage(pair, write: KeyWrite) -> None:
    bucket = pair.follower.store.bucket_get("bucket")
    pair.follower.local.rows.write(bucket.bucket_id, pair.follower.site.mark, [write], do_nothing)


def begin_audit(pair) -> None:
    """The next pass is followed by the comparison of each bucket."""
    pair.follower.admin.compare()
    pair.round()


def before_versions(pair, action) -> None:
    """Once, between a pass and the first page of a comparison."""

    def intercept(name: str) -> None:
        if name == "versions":
            pair.network.before = do_nothing
            action()

    pair.network.before = intercept


@pytest.mark.parametrize("kind", ["missing", "other tags"])
def test_the_weekly_audit_repairs_and_reports_a_difference(pair, kind):
    (version,) = pair.follower.versions(pair.follower.store.bucket_get("bucket"))
    tagged = version._replace(attributes=replace(version.attributes, tags={"a": "b"}))
    damage(pair, KeyWrite(b"k", removed=[version.seq]) if kind == "missing" else KeyWrite(b"k", amended=[tagged]))
    pair.drain()
    assert pair.follower.status().differences == 0
    pair.later(AUDIT_MS / 1000)
    pair.drain()
    pair.assert_same()
    for server in (pair.primary, pair.follower):
        assert server.status().differences == 1
        assert "bucket/k" in server.status().difference
        assert server.conditions() == ["follower_differs"]
    begin_audit(pair)
    pair.drain()
    assert pair.follower.conditions() == []


def test_an_audit_does_not_report_a_write_that_is_still_queued(pair):
    begin_audit(pair)
    before_versions(pair, lambda: pair.primary.ok("PUT", "/bucket/k", b"second"))
    pair.drain()
    pair.assert_same()
    assert pair.follower.status().difference == ""


def test_an_audit_does_not_report_writes_after_the_queue_was_dropped(pair):
    def drop_and_write() -> None:
        pair.primary.local.change(pair.primary.site, queue="")
        pair.primary.keep_up()
        pair.primary.ok("PUT", "/bucket/k", b"second")

    begin_audit(pair)
    before_versions(pair, drop_and_write)
    pair.round()
    pair.round()
    assert pair.follower.status().difference == ""
    pair.drain()
    pair.assert_same()


def test_an_audit_does_not_report_the_first_objects_of_a_new_bucket(pair):
    def create(name: str) -> None:
        if name == "hello":
            pair.primary.ok("PUT", "/new")
            pair.primary.ok("PUT", "/new/k", b"data")

    pair.network.before = create
    begin_audit(pair)
    pair.drain()
    pair.assert_same()
    assert pair.follower.status().difference == ""


def test_a_bucket_that_exists_only_during_a_comparison_does_not_stay(pair):
    def create(name: str) -> None:
        if name == "hello":
            pair.primary.ok("PUT", "/brief")

    pair.network.before = create
    pair.follower.admin.compare()
    pair.copy()
    # The marks are still being applied when the next pass begins, as they are with many new buckets.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pair.primary.local, "apply_marks", lambda: False)
        before_versions(pair, patch.undo)
        pair.copy()
    assert "brief" in bucket_names(pair.follower)
    pair.primary.ok("DELETE", "/brief")
    pair.drain()
    pair.assert_same()


def test_a_failing_comparison_is_reported_and_does_not_keep_the_follower_busy(unpaired):
    def fail(*_: object) -> None:
        raise Corrupt("a damaged row")

    pair = unpaired
    pair.follow()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pair.primary.store, "versions_scan", fail)
        for _ in range(10):
            pair.round()
        assert not pair.follower.following.copy()
        assert "a damaged row" in pair.follower.status().failure
        assert pair.primary.conditions() == ["follower_first_copy", "follower_keys_failing"]
    pair.drain()
    assert pair.follower.conditions() == []
