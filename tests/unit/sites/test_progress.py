"""The time up to which a follower is complete, when keys, the link or the copier fail."""

import pytest

from app.core.errors import CommandRefused, ReadOnlySite, Unavailable
from app.sites import copier
from app.sites.link import LinkFailed
from tests.support.in_process_server import noise


def put_damaged(server, key: str) -> None:
    server.ok("PUT", f"/bucket/{key}", noise(20_000))
    (name,) = server.zapfs.chunks.names()
    server.zapfs.chunks.delete(name.blob_id)


def test_a_failing_key_holds_the_time_back_and_is_reported_at_both_sites(pair):
    last_pass_ms = pair.clock.now_ms
    put_damaged(pair.primary, "k")
    pair.primary.ok("PUT", "/bucket/other", b"data")
    for _ in range(4):
        pair.later(30)
        pair.round()
    assert pair.follower.ok("GET", "/bucket/other").body == b"data"
    assert pair.follower.ok("GET", "/bucket/k").body == b"first"
    for server in (pair.primary, pair.follower):
        status = server.status()
        assert (status.complete_ms, status.failing_keys) == (last_pass_ms, 1)
        assert "bucket/k" in status.failure
        assert server.conditions() == ["follower_lagging", "follower_keys_failing"]
    with pytest.raises(CommandRefused, match="1 keys cannot be copied"):
        pair.begin_switch()
    pair.primary.ok("PUT", "/bucket/k", b"repaired")
    pair.drain()
    pair.assert_same()
    assert pair.primary.conditions() == []


def test_a_cut_link_is_reported_as_lag_at_both_sites(pair):
    complete_ms = pair.follower.status().complete_ms
    pair.network.is_cut = True
    pair.later(61)
    with pytest.raises(LinkFailed):
        pair.round()
    for server in (pair.primary, pair.follower):
        assert server.status().complete_ms == complete_ms
        assert server.conditions() == ["follower_lagging"]


def test_without_a_quorum_at_the_primary_objects_follow_but_the_time_stands_still(pair):
    def no_quorum() -> None:
        raise Unavailable("no quorum")

    complete_ms = pair.follower.status().complete_ms
    pair.primary.local.read_barrier = no_quorum
    pair.primary.ok("PUT", "/bucket/k", b"second")
    pair.round()
    assert pair.follower.ok("GET", "/bucket/k").body == b"second"
    assert pair.follower.status().complete_ms == complete_ms


def test_a_copier_that_was_replaced_while_it_was_paused_cannot_write(pair):
    paused = pair.follower.following.follower
    pair.later(31)
    pair.follower.start_agent("another node")
    pair.drain()
    pair.primary.ok("PUT", "/bucket/new", b"data")
    with pytest.raises(ReadOnlySite):
        paused.step()
    assert pair.follower.send("GET", "/bucket/new").status == 404
    pair.drain()
    pair.assert_same()


def test_the_status_counts_each_version_once_beside_the_totals_of_chunks(pair):
    while pair.primary.store.totals_count_step(100):
        pass
    before = pair.primary.admin.status(is_detailed=True)
    pair.primary.ok("PUT", "/bucket/large", noise(300_000))
    after = pair.primary.admin.status(is_detailed=True)
    assert (after.versions - before.versions, after.stored_bytes - before.stored_bytes) == (1, 300_000)


def test_a_renamed_object_is_not_transferred_again(pair):
    pair.primary.ok("PUT", "/bucket/large", noise(300_000))
    pair.drain()
    pair.primary.ok("PUT", "/bucket/renamed?renameObject", headers={"x-amz-rename-source": "large"})
    pair.drain()
    pair.assert_same()
    assert pair.network.calls.count("chunk") == 1


def test_a_link_that_fails_amid_small_transfers_ends_the_pass_at_once_and_quietly(pair, monkeypatch, capfd):
    attempts = []

    def lose_chunks(name: str) -> None:
        if name == "chunk":
            attempts.append(name)
            raise Unavailable("the link is cut")

    monkeypatch.setattr(copier, "_SMALL_AT_ONCE", 4)
    pair.follower.start_agent()
    for number in range(12):
        pair.primary.ok("PUT", f"/bucket/{number}", noise(17_000))
    pair.network.before = lose_chunks
    with pytest.raises(LinkFailed):
        pair.round()
    assert 1 <= len(attempts) <= 4
    assert "Traceback" not in capfd.readouterr().err
