"""Two primaries, and changes of the other site's address."""

import pytest

from app.core.cluster.site import FORMER, PRIMARY, SiteAddress
from app.core.cluster.site_status import PromoteRequest
from app.core.errors import CommandRefused
from app.core.harm import DELETED
from app.core.site_changes import REPLACED_NOTE
from app.sites import rivals
from app.sites.link import LinkUntrusted


def watch(pair) -> None:
    pair.later(21)
    for server in (pair.follower, pair.primary):
        server.rivals.step()


def take_over_by_force(pair) -> None:
    pair.promote_by_force()
    pair.primary.upkeep.tell_peer()


def take_over_and_be_followed(pair) -> None:
    take_over_by_force(pair)
    pair.follow(DELETED)
    pair.drain()


def switch_three_times(pair) -> None:
    for _ in range(3):
        pair.switch()
        pair.drain()


@pytest.mark.parametrize(
    "take_over", [lambda pair: pair.switch(), switch_three_times, take_over_by_force, take_over_and_be_followed]
)
def test_a_replaced_primary_that_is_rolled_back_becomes_read_only(pair, take_over):
    roll_back = pair.primary.take_image()
    take_over(pair)
    roll_back()
    pair.follower.ok("PUT", "/bucket/stray", b"data")
    watch(pair)
    assert pair.follower.site.role == FORMER
    assert pair.follower.send("PUT", "/bucket/k").status == 503
    assert "two_primaries" not in pair.primary.conditions()
    pair.primary.ok("PUT", "/bucket/k", b"second")


def test_the_rolled_back_primary_follows_again_after_a_preview_of_its_writes(pair):
    roll_back = pair.primary.take_image()
    pair.switch()
    pair.drain()
    roll_back()
    pair.follower.ok("PUT", "/bucket/stray", b"data")
    watch(pair)
    assert [harm.examples for harm in pair.follow(DELETED).harm] == [("bucket/stray (version null)",)]
    pair.drain()
    pair.assert_same()


def test_a_promoted_site_names_the_former_primary_until_it_is_forgotten(pair):
    take_over_by_force(pair)
    assert pair.primary.status()[:2] == ("", pair.follower.address)
    pair.primary.admin.stop()
    assert pair.primary.status()[:2] == ("", "")


def test_without_proof_both_primaries_warn_and_neither_yields(pair):
    roll_back = pair.primary.take_image()
    pair.switch()
    pair.primary.store.note_put(REPLACED_NOTE, None)  # as after a switch under release 0.6.0
    roll_back()
    watch(pair)
    for server in (pair.primary, pair.follower):
        assert server.site.role == PRIMARY
        assert "two_primaries" in server.conditions()
    pair.follow(DELETED, "outdated")
    pair.drain()
    assert pair.primary.conditions() == pair.follower.conditions() == []


def test_an_old_copy_does_not_demote_the_primary_that_replaced_it(pair):
    pair.switch()
    pair.drain()
    roll_back = pair.primary.take_image()
    pair.switch()
    roll_back()
    pair.later(21)
    pair.follower.rivals.step()
    assert (pair.primary.site.role, "two_primaries" in pair.primary.conditions()) == (PRIMARY, True)
    pair.primary.rivals.step()
    assert (pair.follower.site.role, "two_primaries" in pair.primary.conditions()) == (FORMER, False)


def test_a_restored_copy_of_the_new_primary_demotes_nothing(pair, monkeypatch):
    roll_back = pair.primary.take_image()
    pair.switch()
    roll_back()
    monkeypatch.setattr(rivals, "is_isolated", lambda _: True)
    watch(pair)
    assert pair.follower.site.role == PRIMARY


def test_a_primary_warns_when_its_follower_has_left_the_pair(pair):
    pair.switch()
    pair.drain()
    pair.promote_by_force()  # and cannot reach the other site
    watch(pair)
    assert "no longer knows this site" in pair.follower.status().rival


def test_a_primary_makes_no_call_while_its_follower_reports_and_does_not_take_itself_for_a_rival(pair):
    pair.switch()
    pair.drain()
    pair.network.calls.clear()
    pair.primary.rivals.step()
    assert pair.network.calls == []
    pair.network.servers[pair.follower.address] = pair.network.servers[pair.primary.address]
    watch(pair)
    assert (pair.primary.site.role, pair.primary.status().rival) == (PRIMARY, "")


def test_the_address_of_the_primary_changes_without_a_comparison(pair):
    servers = pair.network.servers
    servers["https://new.invalid"] = servers.pop(pair.primary.address)
    complete_ms = pair.follower.status().complete_ms
    pair.network.calls.clear()
    pair.follower.admin.set_address("https://new.invalid/", None)
    assert pair.follower.site.peer == SiteAddress("https://new.invalid")
    assert pair.follower.status().complete_ms == complete_ms
    pair.primary.ok("PUT", "/bucket/k", b"second")
    pair.drain()
    pair.assert_same()
    assert "versions" not in pair.network.calls


def test_an_address_that_is_not_the_other_site_is_refused(pair):
    before = pair.follower.site
    with pytest.raises(CommandRefused, match="is this site"):
        pair.follower.admin.set_address(pair.follower.address, None)
    pair.primary.admin.stop()
    with pytest.raises(CommandRefused, match="--recovery-file"):
        pair.follower.admin.set_address(pair.primary.address, None)
    assert pair.follower.site == before


def test_an_untrusted_certificate_does_not_lead_to_a_forced_promotion(pair, monkeypatch):
    def distrust(*_):
        raise LinkUntrusted("the certificate is not trusted")

    monkeypatch.setattr("app.sites.link.SiteLink.call_packed", distrust)
    with pytest.raises(CommandRefused, match="zapfs backup follow --site-ca-file"):
        pair.follower.admin.promote(PromoteRequest(allow=(DELETED,)))
    assert not pair.promote_by_force().is_planned


def test_a_primary_does_not_send_the_key_of_the_link_to_a_given_address(pair):
    pair.network.calls.clear()
    with pytest.raises(CommandRefused, match="not a follower"):
        pair.primary.admin.set_address(pair.follower.address, None)
    assert pair.network.calls == []
