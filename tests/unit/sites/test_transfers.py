"""Objects that change while they are transferred, and transfers that must not delay a pass."""

import gevent
import pytest
from gevent.event import Event

from app.core.callbacks import do_nothing
from app.core.limits import CHUNK_BYTES_MAX
from app.core.site_changes import QUEUE_PREFIX
from app.sites import key_plans
from tests.support.in_process_server import noise
from tests.support.metadata_values import drain
from tests.support.storage.wrong_digests import wrong_digests


def append(server, data: bytes) -> None:
    size = server.ok("HEAD", "/bucket/log").headers["Content-Length"]
    server.ok("PUT", "/bucket/log", data, {"x-amz-write-offset-bytes": size})


def append_again(server) -> None:
    append(server, b"more")


def delete_and_release(server) -> None:
    server.ok("DELETE", "/bucket/log")
    drain(server.store, server.local.now_ms())


def rename(server) -> None:
    server.ok("PUT", "/bucket/renamed?renameObject", headers={"x-amz-rename-source": "log"})
    drain(server.store, server.local.now_ms())


@pytest.mark.parametrize("change", [append_again, delete_and_release, rename])
def test_an_object_with_parts_may_change_before_any_call_of_its_transfer(pair, change):
    for position in range(1, 5):
        pair.primary.ok("PUT", "/bucket/log", b"first")
        append(pair.primary, noise(17_000, position))
        pair.network.calls.clear()

        def intercept(_: str, position: int = position) -> None:
            if len(pair.network.calls) == position:
                pair.network.before = do_nothing
                change(pair.primary)

        pair.network.before = intercept
        pair.copy()
        assert pair.network.before is do_nothing
        pair.drain()
        pair.assert_same()
    assert pair.follower.store.uploads_walk(b"", 1) == []


def test_a_pass_does_not_wait_for_a_small_object_of_many_appends(pair):
    pair.primary.ok("PUT", "/bucket/log", b"first")
    for _ in range(10):
        append_again(pair.primary)
    may_end = Event()
    pair.network.before = lambda name: name != "page" or may_end.wait()
    with gevent.Timeout(20):
        pair.copy()
    may_end.set()
    pair.drain()
    pair.assert_same()


def test_small_objects_arrive_while_large_ones_wait_for_their_turn(pair, monkeypatch):
    monkeypatch.setattr(key_plans, "_SMALL_BYTES_MAX", 0)
    may_end = Event()
    pair.network.before = lambda name: name != "chunk" or may_end.wait()
    for number in range(10):
        pair.primary.ok("PUT", f"/bucket/large{number}", noise(17_000, number))
    with gevent.Timeout(20):
        pair.copy()
        pair.primary.ok("PUT", "/bucket/small", b"small")
        pair.copy()
    pair.follower.ok("HEAD", "/bucket/small")
    may_end.set()
    pair.drain()
    pair.assert_same()


def test_a_large_object_that_is_overwritten_before_every_pass_does_not_stop_the_time(pair, monkeypatch):
    monkeypatch.setattr(key_plans, "_SMALL_BYTES_MAX", 0)
    for number in range(5):
        pair.primary.ok("PUT", "/bucket/k", noise(17_000, number))
        written_ms = pair.clock.now_ms
        pair.round()
    assert pair.follower.status().complete_ms == written_ms - 1  # the beginning of the pass before


def test_a_deleted_older_version_does_not_become_current_before_its_change_arrives(pair):
    primary = pair.primary
    primary.ok(
        "PUT", "/bucket?versioning", b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    )
    written = [primary.ok("PUT", "/bucket/k", body).headers["x-amz-version-id"] for body in (b"1", b"2", b"3")]
    pair.drain()
    pair.round()
    primary.ok("DELETE", f"/bucket/k?versionId={written[1]}")
    queue = QUEUE_PREFIX + primary.site.queue
    primary.store.tasks_done(queue, [task.task_id for task in primary.store.tasks_scan(queue, b"", 100)])
    primary.ok("DELETE", f"/bucket/k?versionId={written[2]}")
    pair.round()
    assert pair.follower.ok("GET", "/bucket/k").body == b"1"


def test_object_with_a_wrong_checksum_fails_until_it_is_rewritten(pair):
    data = noise(CHUNK_BYTES_MAX + 1)
    with wrong_digests("CRC64NVME"):
        pair.primary.ok("PUT", "/bucket/large", data)
    for _ in range(4):
        pair.later(30)
        pair.round()
    assert "checksum mismatch" in pair.follower.status().failure
    pair.primary.ok("PUT", "/bucket/large", data)
    pair.drain()
    pair.assert_same()
