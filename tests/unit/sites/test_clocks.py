"""The time up to which a follower is complete, with clocks that are wrong."""

from contextlib import suppress

import pytest

from app.core.cluster.site_status import PromoteRequest
from app.core.errors import CommandRefused, Unavailable
from app.core.harm import EXPIRED
from app.sites import follower, proven_time
from app.sites.link import LinkFailed
from tests.support.in_process_server import noise

HOUR_S = 3_600


def put_uncopyable(pair) -> int:
    """Returns the true time of the write."""
    pair.primary.ok("PUT", "/bucket/late", noise(20_000))
    (name,) = pair.primary.zapfs.chunks.names()
    pair.primary.zapfs.chunks.delete(name.blob_id)
    return pair.clock.now_ms


def rounds(pair, count: int) -> None:
    for _ in range(count):
        pair.later(10)
        pair.round()


@pytest.mark.parametrize("errors_s", [(45, 0), (0, 45), (-45, 0), (0, -45)])
def test_the_time_does_not_pass_a_missing_object_while_the_clocks_differ(pair, errors_s):
    pair.set_clocks(*errors_s)
    pair.round()
    assert pair.follower.status().complete_ms == pair.clock.now_ms + min(errors_s) * 1000
    written_ms = put_uncopyable(pair)
    rounds(pair, 9)
    for server in (pair.primary, pair.follower):
        assert 0 < server.status().complete_ms <= written_ms + min(errors_s) * 1000
        assert server.status().clock_difference_s == errors_s[0] - errors_s[1]
        assert "site_clocks_differ" in server.conditions()


@pytest.mark.parametrize("is_seen", [True, False], ids=["copying", "between two passes"])
def test_a_change_dated_by_a_clock_that_was_ahead_holds_the_time_back(pair, is_seen):
    pair.set_clocks(HOUR_S, HOUR_S)
    rounds(pair, is_seen)
    written_ms = put_uncopyable(pair)
    rounds(pair, is_seen)
    pair.set_clocks(0, 0)
    for _ in range(3):
        rounds(pair, 2)
        assert 0 < pair.follower.status().complete_ms <= written_ms
        pair.later(HOUR_S)


def test_the_time_returns_with_the_clocks_and_a_cut_link_warns(pair):
    pair.set_clocks(HOUR_S, HOUR_S)
    pair.round()
    pair.set_clocks(0, 0)
    pair.network.is_cut = True
    cut_ms = pair.clock.now_ms
    assert pair.primary.status().complete_ms == 0
    assert not pair.follower.admin.promote(PromoteRequest(force=True, dry_run=True)).complete_ms
    with suppress(LinkFailed):
        pair.round()
    assert pair.primary.conditions() == pair.follower.conditions() == ["follower_lagging"]
    pair.later(2 * HOUR_S)
    assert pair.promote_by_force().complete_ms == cut_ms


def test_a_follower_that_starts_with_a_time_in_the_future_discards_it(pair):
    pair.set_clocks(HOUR_S, HOUR_S)
    pair.round()
    pair.follower.following.close()
    put_uncopyable(pair)
    pair.set_clocks(0, 0)
    rounds(pair, 2)
    pair.later(2 * HOUR_S)
    assert pair.follower.status().complete_ms == 0


def test_a_switch_names_the_clocks_instead_of_a_lag(pair):
    pair.set_clocks(0, 90)
    pair.round()
    for server in (pair.primary, pair.follower):
        assert (server.status().lag_s, server.conditions()) == (0, ["site_clocks_differ"])
    with pytest.raises(CommandRefused, match="primary's clock is 90 s behind"):
        pair.begin_switch()
    pair.begin_switch(EXPIRED)
    pair.finish_switch()
    assert 0 < pair.follower.status().complete_ms <= pair.clock.now_ms


def test_reports_keep_a_follower_from_being_silent_unless_its_passes_fail(pair):
    pair.later(61)
    pair.follower.following.report()
    assert not pair.follower.status().is_silent

    def lose_changes(name: str) -> None:
        if name == "changes":
            raise Unavailable("lost")

    pair.network.before = lose_changes
    pair.later(61)
    with suppress(LinkFailed):
        pair.copy()
    pair.follower.following.report()
    assert pair.follower.status().is_silent


def test_a_missing_change_corrects_a_time_that_was_in_the_future_before_a_restart(pair):
    pair.set_clocks(60, 60)
    pair.round()
    pair.follower.following.close()
    pair.set_clocks(0, 0)
    written_ms = put_uncopyable(pair)
    pair.later(55)
    pair.round()
    assert pair.follower.status().complete_ms == written_ms


def test_the_time_stands_still_while_too_many_changes_are_left(pair, monkeypatch):
    for module in (follower, proven_time):
        monkeypatch.setattr(module, "TRACKED_MAX", 0)
    complete_ms = pair.follower.status().complete_ms
    put_uncopyable(pair)
    rounds(pair, 2)
    assert pair.follower.status().complete_ms == complete_ms
    pair.primary.ok("DELETE", "/bucket/late")
    pair.drain()
