"""What a former primary shows before it follows again, and how it keeps its locked versions."""

from dataclasses import replace
from hashlib import blake2b

import pytest

from app.core.cluster import AddKey, Create, Holder, Limits, RemoveKey, Scope, SetLimits, User
from app.core.cluster.state import SSE_S3_KEY
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.core.harm import DELETED, KINDS, OUTDATED, UNLOCKED, UNRESTRICTED
from app.core.model import iso_time
from app.core.partitions import beside
from app.core.s3.versions import version_ref_of
from app.services.census.register import UNREADABLE, LossRegister
from app.sites import divergence, link_server
from tests.model.site_ledger import stored_state
from tests.support.in_process_server import noise
from tests.support.job_server import SSE_C, SSE_KMS, SSE_S3
from tests.support.sites.s3_view import customer_key, error_code, version_target

DAY_S = 86_400
YEAR_S = 365 * DAY_S
TAGGING = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
HOLD = b"<LegalHold><Status>ON</Status></LegalHold>"


@pytest.fixture
def locking(pair):
    """Both sites have the bucket "locked" with the unlocked object "old", and the access key "KEY"."""
    pair.primary.ok("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    pair.primary.ok("PUT", "/locked/old", b"old")
    pair.primary.ok("PUT", "/empty")
    pair.primary.submit(AddKey, Holder("root"), pair.primary.new_key("KEY"))
    pair.drain()
    pair.round()
    return pair


def compliance(pair) -> dict[str, str]:
    until = iso_time(pair.clock.now_ms + YEAR_S * 1000)
    return {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": until}


def retention(pair) -> bytes:
    until = iso_time(pair.clock.now_ms + YEAR_S * 1000)
    return f"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>".encode()


def current(server, key: bytes):
    return server.store.current(server.store.bucket_get("locked").bucket_id, key)


def fail_over(pair) -> None:
    pair.promote_by_force()
    pair.primary.upkeep.tell_peer()


def fail_back(pair) -> None:
    pair.follow(*KINDS)
    pair.drain()
    assert stored_state(pair.follower) == stored_state(pair.primary)
    assert pair.follower.conditions() == []


def read_kept(server, version) -> list[bytes]:
    """From each bucket of locked versions that has it."""
    names = [bucket.name for bucket in server.buckets() if bucket.name.startswith("locked-")]
    replies = [server.send("GET", version_target(name, version), headers=customer_key(version)) for name in names]
    return [reply.body for reply in replies if reply.status != 404]


def pass_time(pair, server, seconds: int) -> None:
    pair.later(seconds)
    server.collect_garbage()
    server.keep_up()


CHANGES = {
    "hold": (lambda site: site.ok("PUT", "/locked/old?legal-hold", HOLD), UNLOCKED, "locked/old"),
    "tags": (lambda site: site.ok("PUT", "/bucket/k?tagging", TAGGING), DELETED, "bucket/k"),
    "deletion": (lambda site: site.ok("DELETE", "/bucket/k"), DELETED, "bucket/k"),
    "overwrite": (lambda site: site.ok("PUT", "/bucket/k", b"new"), DELETED, "bucket/k"),
    "bucket setting": (lambda site: site.ok("PUT", "/bucket?tagging", TAGGING), OUTDATED, "bucket (tagging)"),
    "new bucket": (lambda site: site.ok("PUT", "/fresh"), DELETED, "fresh"),
    "deleted bucket": (lambda site: site.ok("DELETE", "/empty"), DELETED, "empty"),
    "revoked key": (lambda site: site.submit(RemoveKey, Holder("root"), "KEY"), UNRESTRICTED, "KEY"),
    "user": (lambda site: site.submit(Create, "root", User("mia", "AIDA1", 1)), OUTDATED, "user root/mia"),
    "limit": (lambda site: site.submit(SetLimits, Scope("bucket", "b"), Limits(objects=1)), OUTDATED, "limits of"),
}


@pytest.mark.parametrize("name", CHANGES)
def test_the_preview_lists_a_change_that_following_undoes(locking, name):
    change, kind, example = CHANGES[name]
    change(locking.primary)
    fail_over(locking)
    (harm,) = locking.follow(dry_run=True).harm
    assert (harm.kind, harm.total, harm.allowed) == (kind, 1, False)
    assert harm.examples[0].startswith(example)
    with pytest.raises(CommandRefused, match=f"--allow {kind}"):
        locking.follow()
    fail_back(locking)


@pytest.mark.parametrize("name", [name for name in CHANGES if name != "revoked key"])
def test_a_change_of_the_promoted_site_needs_no_consent(locking, name):
    fail_over(locking)
    CHANGES[name][0](locking.primary)
    assert all(harm.allowed for harm in locking.follow().harm)


def test_the_preview_names_the_changes_that_the_earlier_release_cannot_compare(locking, monkeypatch):
    locking.primary.ok("PUT", "/bucket/new", b"data")
    fail_over(locking)
    monkeypatch.setattr(link_server, "features_of", lambda *_: None)
    locking.network.calls.clear()
    harms = locking.follow(dry_run=True).harm
    assert [(harm.total, harm.complete, harm.allowed) for harm in harms] == [(0, False, True), (1, True, False)]
    assert set(locking.network.calls) == {"hello", "identities", "compare"}


@pytest.mark.parametrize("is_rewritten", [True, False], ids=["written at both", "only here"])
@pytest.mark.parametrize(("size", "headers"), [(5, {}), (40_000, {}), (5, SSE_S3), (40_000, SSE_C)])
def test_a_locked_version_moves_aside_and_stays_until_its_retention_ends(locking, is_rewritten, size, headers):
    former = locking.primary
    former.ok("PUT", "/locked/k", noise(size), compliance(locking) | headers)
    version = current(former, b"k")
    fail_over(locking)
    if is_rewritten:
        locking.primary.ok("PUT", "/locked/k", noise(size, 2), compliance(locking))
    assert "COMPLIANCE" in locking.follow(dry_run=True).harm[0].explanation
    fail_back(locking)
    locking.primary.ok("PUT", "/locked/k", b"later", compliance(locking))
    locking.drain()
    locking.switch()
    locking.assert_same()
    pass_time(locking, former, YEAR_S - DAY_S)
    pass_time(locking, former, 3_600)
    assert read_kept(former, version) == [noise(size)]
    (keeper,) = (bucket.name for bucket in former.buckets() if bucket.name.startswith("locked-"))
    assert error_code(former.send("GET", version_target(keeper, version), key="")) == "AccessDenied"
    assert former.send("DELETE", version_target(keeper, version)).status >= 400
    pass_time(locking, former, 2 * DAY_S)
    assert read_kept(former, version) == []
    former.zapfs.check()


def test_a_retention_that_only_the_former_primary_has_continues_in_the_copy(locking):
    former = locking.primary
    former.ok("PUT", "/locked/old?retention", retention(locking))
    version = current(former, b"old")
    fail_over(locking)
    fail_back(locking)
    locking.primary.ok("DELETE", version_target("locked", version))
    locking.drain()
    locking.assert_same()
    pass_time(locking, former, YEAR_S - DAY_S)
    assert read_kept(former, version) == [b"old"]


def test_two_failbacks_keep_two_versions_with_the_same_number(locking):
    former = locking.primary
    versions = []
    for data in (b"one", b"two"):
        former.ok("PUT", "/locked/k", data, compliance(locking))
        versions.append(current(former, b"k"))
        fail_over(locking)
        fail_back(locking)
        locking.switch()
        locking.drain()
    assert [read_kept(former, version) for version in versions] == [[b"one"], [b"two"]]


@pytest.mark.parametrize("headers", [SSE_S3, SSE_KMS], ids=["rotated key", "new key"])
def test_a_locked_version_outlasts_key_material_that_only_the_former_primary_has(locking, monkeypatch, headers):
    monkeypatch.setattr(divergence, "_SECONDS_MAX", -1)  # the preview reaches no version
    former = locking.primary
    former.kms.rotate(SSE_S3_KEY)
    former.kms.create("named")
    former.ok("PUT", "/locked/k", b"evidence", compliance(locking) | headers)
    version = current(former, b"k")
    fail_over(locking)
    locking.primary.kms.rotate(SSE_S3_KEY)
    fail_back(locking)
    assert read_kept(former, version) == [b"evidence"]


def test_a_locked_version_is_not_removed_while_it_cannot_be_kept(locking, monkeypatch):
    def refuse(*_):
        raise S3Error("KMS.DisabledException", "The key is disabled.")

    former = locking.primary
    former.ok("PUT", "/locked/k", b"evidence", compliance(locking))
    fail_over(locking)
    locking.follow(DELETED)
    with monkeypatch.context() as patch:
        patch.setattr(former.zapfs.sealing, "for_shared_frames", refuse)
        for _ in range(8):
            locking.round()
    assert former.ok("GET", "/locked/k").body == b"evidence"
    assert "The key is disabled" in former.status().failure
    locking.drain()
    locking.assert_same()


def test_a_switch_gives_the_other_site_a_version_that_the_follower_has_kept(locking):
    locking.primary.ok("PUT", "/locked/k", b"evidence", compliance(locking))
    locking.drain()
    version = current(locking.primary, b"k")
    locking.primary.store.delete_version(version.bucket_id, b"k", version_ref_of(version))
    locking.drain()
    assert "COMPLIANCE" in locking.begin_switch().harm[0].explanation
    locking.finish_switch()
    locking.drain()
    assert locking.follower.ok("GET", "/locked/k").body == b"evidence"


def test_a_disabled_key_of_a_locked_version_is_named_and_can_be_enabled(locking):
    former = locking.primary
    former.kms.create("named")
    former.ok("PUT", "/locked/k", b"evidence", compliance(locking) | SSE_KMS)
    version = current(former, b"k")
    former.kms.set_enabled("named", False)
    fail_over(locking)
    locking.follow(*KINDS)
    with pytest.raises(Unavailable):
        locking.round()
    assert "zapfs admin kms enable" in former.status().problem
    former.kms.set_enabled("named", True)
    locking.drain()
    assert read_kept(former, version) == [b"evidence"]


def test_a_damaged_locked_version_is_given_up_only_when_its_loss_is_acknowledged(locking):
    former = locking.primary
    former.ok("PUT", "/locked/k", b"evidence", compliance(locking))
    former.damage(current(former, b"k"))
    fail_over(locking)
    locking.follow(*KINDS)
    for _ in range(8):
        locking.round()
    assert "zapfs admin loss acknowledge" in former.status().failure
    losses = LossRegister(former.store)
    losses.acknowledge(losses.versions(UNREADABLE, b""))
    locking.drain()
    locking.assert_same()


def test_the_clock_of_the_primary_does_not_make_a_follower_give_up_a_locked_version(locking):
    locking.primary.ok("PUT", "/locked/k", b"evidence", compliance(locking))
    locking.drain()
    version = current(locking.primary, b"k")
    locking.follower.following.close()
    locking.set_clocks(-30, 0)
    locking.primary.store.delete_version(version.bucket_id, b"k", version_ref_of(version))
    locking.drain()
    assert locking.follower.ok("GET", "/locked/k").body == b"evidence"


def test_a_bucket_of_the_primary_does_not_pass_for_the_one_with_locked_versions(locking):
    former = locking.primary
    former.ok("PUT", "/locked/k", b"evidence", compliance(locking))
    version = current(former, b"k")
    bucket = former.store.bucket_get("locked")
    first_id = beside(blake2b(b"0", key=bucket.bucket_id, digest_size=16).digest(), bucket.bucket_id)
    former.store.bucket_create(replace(bucket, bucket_id=first_id, name="locked-decoy"))
    locking.drain()
    locking.follower._locked.keep(bucket, current(locking.follower, b"k"))
    assert read_kept(locking.follower, version) == [b"evidence"]
    assert locking.follower.versions(locking.follower.store.bucket_get("locked-decoy")) == []
