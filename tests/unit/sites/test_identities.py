"""Which users, keys and settings follow, and which tokens the link accepts."""

from dataclasses import replace

import pytest

from app.core.cluster import AddKey, Create, Holder, Limits, RemoveKey, Scope, SetLimits, User
from app.core.cluster.commands import PutRemote, PutRoot
from app.core.cluster.machines import NO_ROSTER, Roster, SealedSettings
from app.core.cluster.site import SiteAddress
from app.core.cluster.site_status import FollowRequest, PromoteRequest
from app.core.cluster.state import OidcProvider
from app.core.errors import CommandRefused, Unavailable
from app.core.harm import DELETED
from app.sites import identities
from app.sites.identities import fetch_identities
from app.sites.link import LinkRefused, SiteLink
from app.sites.local_site import LINK_TOKEN, MASTER_TOKEN
from tests.support.identity.identities import text
from tests.support.remotes.memory_remote import REMOTE
from tests.support.sites.s3_view import error_code

MIA = Holder("root", "mia")


def add_user(server) -> None:
    policy = text({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"})
    server.submit(Create, "root", User("mia", "AIDA1", 1, inline={"read": policy}))
    server.submit(AddKey, MIA, server.new_key("MIA"))


def test_a_user_reads_at_the_follower_with_the_same_secret_and_policy(pair):
    add_user(pair.primary)
    pair.round()
    follower = pair.follower
    assert follower.send("GET", "/bucket/k", key="MIA").body == b"first"
    assert error_code(follower.send("GET", "/bucket", key="MIA")) == "AccessDenied"
    (key,) = follower.state().accounts["root"].users["mia"].keys
    assert follower.sealer.unseal("MIA", key.sealed_secret) == "secret of MIA"


def test_a_revocation_is_reported_until_it_arrives_and_outlasts_a_promotion(pair):
    add_user(pair.primary)
    pair.round()
    pair.primary.submit(RemoveKey, MIA, "MIA")
    pair.later(16)
    assert pair.primary.conditions() == ["follower_identities_outdated"]
    pair.round()
    assert pair.primary.conditions() == []
    pair.promote_by_force()
    assert error_code(pair.primary.send("GET", "/bucket/k", key="MIA")) == "InvalidAccessKeyId"


def test_the_follower_refuses_changes_of_users(pair):
    with pytest.raises(CommandRefused, match="read-only follower"):
        add_user(pair.follower)


def test_the_own_root_key_of_a_site_is_not_exported_after_a_switch(pair):
    assert pair.follower.site.own_keys == ("ROOT-second",)
    pair.switch()
    pair.drain()
    (generated,) = pair.follower.site.own_keys
    assert pair.primary.state().by_access_key.keys() == {"ROOT-first", "ROOT-second"}
    assert pair.follower.state().by_access_key.keys() == {"ROOT-first", generated}
    pair.switch()
    pair.drain()
    assert pair.follower.state().by_access_key.keys() == {"ROOT-first", "ROOT-second"}


@pytest.mark.parametrize("holder", [Holder("root"), MIA])
def test_the_primary_cannot_replace_the_own_root_key_of_the_follower(pair, holder):
    add_user(pair.primary)
    own = pair.follower.state().operator.keys[0]
    pair.primary.submit(AddKey, holder, pair.primary.new_key(own.access_key, "a guess"))
    pair.drain()
    assert pair.follower.state().by_access_key[own.access_key] == Holder("root")
    assert [key for key in pair.follower.state().operator.keys if key.access_key == own.access_key] == [own]


def test_limits_follow_but_the_roster_with_its_settings_and_the_remotes_do_not(pair):
    primary = pair.primary
    settings = SealedSettings(version=1, full=b"certificates and backup settings")
    primary.control._state = replace(primary.state(), roster=Roster(1, settings=settings))
    primary.submit(PutRemote, REMOTE, True)
    primary.submit(SetLimits, Scope("bucket", "bucket"), Limits(objects=5))
    pair.drain()
    _, sent = fetch_identities(pair.follower.local.link(pair.follower.site), pair.follower.sealer)
    for state in (sent, pair.follower.state()):
        assert state.limits == {"bucket/bucket": Limits(objects=5)}
        assert (state.roster, state.remotes) == (NO_ROSTER, {})


def test_a_wrong_token_is_refused(pair):
    site = pair.follower.site
    for token in ("", "é", LINK_TOKEN, LINK_TOKEN + "00" * 32, MASTER_TOKEN, MASTER_TOKEN + "00" * 60):
        for call in ("hello", "identities"):
            with pytest.raises(LinkRefused):
                SiteLink(pair.network, site.peer, token, site.term).call(call)


def test_following_needs_the_master_key_of_the_primary(unpaired):
    request = FollowRequest(unpaired.primary.address, "", (unpaired.follower.master_key,))
    with pytest.raises(CommandRefused, match="master key is not one of this site"):
        unpaired.follower.admin.follow(request)
    assert (unpaired.primary.site.role, unpaired.follower.site.role) == ("", "")


def test_the_key_of_the_link_reads_nothing_at_the_follower(pair):
    link = pair.follower.local.link(pair.follower.site, address=SiteAddress(pair.follower.address))
    assert link.hello().role == "follower"
    with pytest.raises(LinkRefused):
        link.call("buckets", b"")


def test_following_again_keeps_an_own_root_key_whose_name_the_primary_has_too(pair):
    (own,) = pair.follower.site.own_keys
    pair.primary.submit(AddKey, Holder("root"), pair.primary.new_key(own, "a guess"))
    pair.drain()
    assert not pair.follow().generated_key
    assert pair.follower.site.own_keys == (own,)


def test_a_promotion_during_an_import_ends_it_and_leaves_nothing_staged(pair, monkeypatch):
    follower = pair.follower
    stage = identities.stage_restore

    def stage_then_promote(*arguments, **options):
        pieces = stage(*arguments, **options)
        follower.admin.promote(PromoteRequest(allow=(DELETED,), force=True))
        return pieces

    monkeypatch.setattr(identities, "stage_restore", stage_then_promote)
    pair.primary.submit(AddKey, Holder("root"), pair.primary.new_key("LATE"))
    with pytest.raises(Unavailable, match="role of this site has changed"):
        follower.following.report()
    assert follower.state().staged is None
    assert "LATE" not in follower.state().by_access_key


def start_with_root_key(server, name: str, secret: str) -> None:
    server.submit(PutRoot, replace(server.state().operator, keys=(server.new_key(name, secret),)))


def test_a_root_key_that_both_sites_get_by_a_rotation_does_not_administer_the_follower(pair):
    start_with_root_key(pair.follower, "ROOT-first", "rotated")
    pair.drain()
    assert pair.follower.site.own_keys == ("ROOT-first",)
    start_with_root_key(pair.primary, "ROOT-first", "rotated")
    pair.drain()
    (generated,) = pair.follower.site.own_keys
    assert pair.follower.state().by_access_key.keys() == {"ROOT-first", generated}
    pair.switch()
    pair.drain()
    assert "ROOT-first" in pair.follower.state().by_access_key


def test_a_shared_root_key_that_an_earlier_release_left_is_given_up_at_the_next_start(pair):
    follower = pair.follower
    follower.local.change(follower.site, own_keys=("ROOT-first",))
    follower.following.close()
    pair.round()
    assert "ROOT-first" not in follower.site.own_keys


def test_an_oidc_provider_from_the_settings_does_not_prevent_following(unpaired):
    for server in (unpaired.primary, unpaired.follower):
        server.submit(Create, "root", OidcProvider(name="login.example.com", created_ms=1))
    unpaired.follow()
    unpaired.drain()
    unpaired.assert_same()
