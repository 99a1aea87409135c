"""Planned switches that fail or are refused, and the preview of a former primary."""

import pytest

from app.core.cluster import AddKey, Holder
from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER, PRIMARY
from app.core.cluster.site_status import PromoteRequest
from app.core.cluster.state import SSE_S3_KEY
from app.core.errors import CommandRefused
from app.core.garbage_collection import Pause
from app.core.harm import DELETED, UNREADABLE
from app.core.model import iso_time
from app.core.snapshot_rules import alias_of
from app.services.background.pauses import add_pause, read_pause
from app.sites.promotion import SWITCH_MS
from tests.support.in_process_server import noise
from tests.support.job_server import SSE_S3


def test_a_promotion_is_refused_during_the_first_copy(unpaired):
    unpaired.follow()
    unpaired.round()
    with pytest.raises(CommandRefused, match="first copy is not complete"):
        unpaired.begin_switch()


def test_a_planned_switch_copies_the_last_writes_and_compares_nothing(pair):
    pair.network.calls.clear()
    pair.begin_switch()
    pair.primary.ok("PUT", "/bucket/last", noise(20_000))
    pair.follower.following.report()
    assert pair.primary.send("PUT", "/bucket/late").status == 503
    pair.finish_switch()
    assert pair.primary.ok("GET", "/bucket/last").body == noise(20_000)
    pair.primary.ok("PUT", "/bucket/k", b"at the new primary")
    pair.drain()
    pair.assert_same()
    assert "versions" not in pair.network.calls


def test_a_switch_that_does_not_finish_in_time_makes_the_primary_writable_again(pair):
    pair.begin_switch()
    pair.follower.following.report()
    assert pair.primary.site.role == HANDOVER
    pair.later(SWITCH_MS / 1000)
    pair.round()
    assert (pair.primary.site.role, pair.follower.site.role) == (PRIMARY, FOLLOWER)
    pair.primary.ok("PUT", "/bucket/k", b"second")
    pair.drain()
    pair.assert_same()


def test_an_unreachable_primary_is_replaced_only_with_consent(pair):
    complete_ms = pair.follower.status().complete_ms
    pair.network.is_cut = True
    with pytest.raises(CommandRefused, match=f"writes at the primary after {iso_time(complete_ms)}"):
        pair.follower.admin.promote(PromoteRequest())
    assert pair.follower.admin.promote(PromoteRequest(allow=(DELETED,))).complete_ms == complete_ms
    pair.follower.ok("PUT", "/bucket/k", b"second")


def test_a_former_primary_previews_its_own_writes_and_keeps_them_in_a_snapshot(pair):
    former = pair.primary
    former.ok("PUT", "/bucket/lost", b"only here")
    former.submit(AddKey, Holder("root"), former.new_key("LOST"))
    pair.promote_by_force()
    pair.primary.ok("PUT", "/bucket/k", b"second")
    pair.primary.upkeep.tell_peer()
    assert former.site.role == FORMER
    assert former.send("PUT", "/bucket/k").status == 503
    harms = {harm.examples: harm.allowed for harm in pair.follow(dry_run=True).harm}
    assert harms == {("LOST",): False, ("bucket/lost (version null)",): False, ("bucket/k (version null)",): True}
    pair.follow(DELETED)
    pair.drain()
    pair.assert_same()
    snapshot, *_ = former.snapshots.of_bucket(former.store.bucket_get("bucket"))
    assert former.ok("GET", f"/{alias_of(snapshot)}/lost").body == b"only here"


def test_a_failback_takes_its_snapshot_despite_recent_ones_of_an_earlier_role(pair):
    for number in range(6):
        pair.primary.ok("PUT", "/bucket/k", b"%d" % number)
        pair.round()
    pair.switch()
    former = pair.primary
    former.ok("PUT", "/bucket/lost", b"only here")
    pair.promote_by_force()
    pair.primary.upkeep.tell_peer()
    pair.follow(DELETED)
    pair.drain()
    *_, snapshot = former.snapshots.of_bucket(former.store.bucket_get("bucket"))
    assert former.ok("GET", f"/{alias_of(snapshot)}/lost").body == b"only here"


def test_a_rotation_that_only_the_former_primary_has_needs_its_own_consent(pair):
    pair.primary.kms.rotate(SSE_S3_KEY)
    pair.promote_by_force()
    pair.primary.kms.rotate(SSE_S3_KEY)
    pair.primary.ok("PUT", "/bucket/k", b"encrypted", SSE_S3)
    with pytest.raises(CommandRefused, match="cannot be decrypted"):
        pair.follow(DELETED)
    pair.follow(DELETED, UNREADABLE)
    pair.drain()
    pair.assert_same()


def test_a_forced_promotion_pauses_the_lifecycle_rules_that_the_primary_sent(pair):
    pair.primary.ok("PUT", "/bucket/kept", b"data")
    pair.primary.expire_everything("bucket")
    pair.drain()
    assert pair.follower.admin.promote(PromoteRequest(force=True, dry_run=True)).pauses_lifecycle
    assert read_pause(pair.follower.store) is None
    assert pair.promote_by_force().pauses_lifecycle
    pair.primary.run_lifecycle()
    assert pair.primary.ok("GET", "/bucket/kept").body == b"data"
    assert "review the lifecycle rules" in next(pair.primary.zapfs.gc.conditions()).remedy
    pair.primary.zapfs.gc.resume()
    pair.primary.run_lifecycle()
    assert pair.primary.send("GET", "/bucket/kept").status == 404


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_forced_promotion_without_lifecycle_rules_leaves_the_pause_as_it_was(pair, is_paused):
    if is_paused:
        pair.follower.zapfs.gc.pause("copying the disks")
    before = read_pause(pair.follower.store)
    assert not pair.promote_by_force().pauses_lifecycle
    assert read_pause(pair.primary.store) == before


def test_a_forced_promotion_that_is_refused_leaves_no_pause(pair, monkeypatch):
    def refuse(*_):
        raise CommandRefused("Conflict", "the site has changed")

    monkeypatch.setattr(pair.follower.local, "replace", refuse)
    with pytest.raises(CommandRefused):
        pair.promote_by_force()
    assert read_pause(pair.follower.store) is None


def test_a_planned_switch_does_not_start_rules_that_are_paused_at_the_primary(pair):
    add_pause(pair.primary.store, Pause("a wrong rule", 0, lifecycle=True))
    pair.primary.expire_everything("bucket")
    pair.drain()
    with pytest.raises(CommandRefused, match="lifecycle rules are paused at the primary"):
        pair.begin_switch()
    pair.primary.zapfs.gc.resume()
    pair.switch()
