"""Replication to a remote in memory, with a clock set by hand: order, rests, refusals, and shares of buckets."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.model import Attributes
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.services.auth.acls import BucketRef
from app.services.context import ObjectRef, UploadBody
from app.services.replication.worker import LEASE_MS, Replicator
from app.services.s3.tags_and_locks import ObjectTags, TaggingTarget
from tests.support.in_process_server import BytesBody
from tests.support.remotes.replicating_server import Sites


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[Sites]:
    made = Sites(tmp_path)
    yield made
    made.replicator.close()
    made.zapfs.close()


def test_versions_of_a_key_arrive_in_their_order_after_the_remote_was_away(sites: Sites) -> None:
    sites.remote.fails["get_bucket_versioning"] = 20
    for data in (b"1", b"2", b"3"):
        sites.zapfs.put(b"k", data)
    sites.work(10)
    asked = len(sites.remote.calls)
    assert (sites.statuses(), sites.remote.bodies()) == (["PENDING"] * 3, [])
    sites.work(2)
    assert len(sites.remote.calls) <= asked + 1  # a remote that is unreachable is left in peace
    (route,) = sites.status.status("bucket")
    assert (route.waiting, "there did not answer" in route.error) == (3, True)
    sites.remote.fails.clear()
    sites.zapfs.later(60)
    sites.work()
    assert (sites.statuses(), sites.remote.bodies()) == (["COMPLETED"] * 3, [b"1", b"2", b"3"])
    assert sites.status.status("bucket")[0].waiting == 0


def test_a_change_while_a_version_is_sent_follows_it(sites: Sites) -> None:
    def tag() -> None:
        tags = ObjectTags(sites.zapfs.store, sites.zapfs.guard)
        tags.put(sites.zapfs.call(), TaggingTarget("bucket", b"k"), {"a": "b"})

    sites.remote.during.append(tag)
    sites.zapfs.put(b"k", b"data")
    sites.replicator.turn()
    sites.work()
    assert sites.statuses() == ["COMPLETED"]
    (copy,) = sites.remote.buckets["there"]
    assert copy["Tagging"] == {"TagSet": [{"Key": "a", "Value": "b"}]}


def test_a_refused_version_comes_late_and_the_newest_after_it(sites: Sites) -> None:
    sites.remote.refuses.add("k")
    sites.zapfs.put(b"k", b"old")
    sites.work()
    assert (sites.statuses(), len(sites.failures)) == (["FAILED"], 1)
    sites.remote.refuses.clear()
    sites.zapfs.put(b"k", b"new")
    sites.work()
    sites.status.resync("bucket", only_failed=True)
    sites.work(6)
    assert sites.statuses() == ["COMPLETED", "COMPLETED"]
    assert sites.remote.bodies() == [b"new", b"old", b"new"]


def test_the_status_counts_failures_until_a_resync_retries_them(sites: Sites) -> None:
    def failures() -> tuple[int, int]:
        sites.work(6)
        (route,) = sites.status.status("bucket")
        return route.failed, route.failed_since_resync

    sites.remote.refuses.add("k")
    sites.zapfs.put(b"k", b"data")
    assert failures() == (1, 1)
    sites.status.resync("bucket", only_failed=True)
    assert failures() == (2, 1)
    sites.remote.refuses.clear()
    sites.configure("bucket", "there", "Disabled")
    sites.status.resync("bucket", only_failed=True)
    assert failures() == (2, 1), "a disabled rule retries nothing"
    sites.configure("bucket", "there")
    sites.status.resync("bucket", only_failed=True)
    assert failures() == (2, 0)


def test_a_version_that_alone_fails_is_given_up(sites: Sites) -> None:
    sites.remote.ignores.add("k")
    sites.zapfs.put(b"k", b"data")
    for number in range(limits.REPLICATION_ATTEMPTS_MAX + 1):
        assert sites.statuses() == ["PENDING"]
        sites.zapfs.put(b"good/%d" % number, b"data")
        sites.zapfs.later(30)
        sites.work(1)
    assert sites.statuses() == ["FAILED"]
    assert sites.statuses(b"good/0") == ["COMPLETED"]


def test_a_bucket_that_takes_nothing_stops_only_itself(sites: Sites) -> None:
    sites.remote.off.add("there")
    sites.zapfs.put(b"k", b"data")
    sites.work()
    (route,) = sites.status.status("bucket")
    assert (sites.statuses(), route.error) == (["PENDING"], "Versioning is not enabled on there.")
    sites.remote.off.clear()
    sites.zapfs.later(60)
    sites.work()
    assert sites.statuses() == ["COMPLETED"]


def test_a_large_backlog_of_one_bucket_does_not_delay_another(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPLICATION_BATCH", 16)
    for number in range(60):
        sites.zapfs.put(b"k%d" % number, b"")
    sites.zapfs.later(1)
    body = UploadBody(BytesBody(b""), NOTHING_DECLARED)
    sites.zapfs.objects.put(sites.zapfs.call(), ObjectRef("other", b"k"), NO_WRITE_OPTIONS, body)
    sites.work(1)
    (copy,) = sites.remote.buckets["elsewhere"]
    assert int(copy["VersionId"].removeprefix("v")) <= limits.REPLICATION_BATCH
    assert len(sites.remote.buckets["there"]) == 60


def test_nothing_expires_after_rule_is_removed(sites: Sites) -> None:
    sites.zapfs.put(b"k", b"data")
    sites.settings.delete(sites.zapfs.call(), BucketRef("bucket"))
    sites.work()
    assert (sites.statuses(), sites.remote.bodies()) == ([""], [])


def test_nodes_that_take_turns_count_together(sites: Sites) -> None:
    nodes = [sites.replicator, Replicator(sites.deps._replace(holder="other"))]
    for turn in range(4):
        sites.zapfs.put(f"k{turn}".encode(), b"")
        sites.zapfs.now_ms += LEASE_MS
        sites.replicator = nodes[turn % 2]
        sites.work()
    assert [route.completed for route in sites.status.status("bucket")] == [4]


def test_another_node_takes_over_when_one_cannot_reach_remote(sites: Sites) -> None:
    other = Replicator(sites.deps._replace(holder="other"))
    sites.remote.ignores |= {"a", "b", "c"}
    for key in (b"a", b"b", b"c"):
        sites.zapfs.put(key, b"data")
    sites.work(1)
    sites.remote.ignores.clear()
    other.turn()
    other.settle()
    assert [sites.remote.bodies(key=key) for key in "abc"] == [[b"data"]] * 3


def test_a_storage_class_that_only_exists_here_becomes_standard(sites: Sites) -> None:
    options, body = WriteOptions(Attributes(storage_class="STANDARD_IA")), UploadBody(BytesBody(b"1"), NOTHING_DECLARED)
    sites.zapfs.objects.put(sites.zapfs.call(), ObjectRef("bucket", b"k"), options, body)
    sites.work()
    assert (sites.statuses(), sites.remote.bodies()) == (["COMPLETED"], [b"1"])
