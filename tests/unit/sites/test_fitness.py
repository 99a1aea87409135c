"""Whether a follower could take over, and how it repairs its losses."""

from dataclasses import replace

import pytest

from app.core.cluster.site import FOLLOWER
from app.core.errors import CommandRefused
from app.core.harm import UNAVAILABLE, UNREADABLE
from app.core.health import codes
from app.core.key_services import HeldMaterial
from app.sites import link_server
from tests.support.in_process_server import noise
from tests.support.job_server import SSE_S3


def check(pair) -> None:
    for _ in range(2):
        pair.later(5)
        pair.round()


def version(server, key: bytes = b"k"):
    return server.store.current(server.store.bucket_get("bucket").bucket_id, key)


def lose_an_object(pair) -> None:
    pair.follower.damage(version(pair.follower))


def fill_the_disk(pair) -> None:
    pair.follower.health.append(codes.WRITES_UNAVAILABLE())


def lack_a_storage_class(pair) -> None:
    state = pair.primary.state()
    pair.primary.control._state = replace(state, placement=replace(state.placement, classes={"FAST": 1}))


def lack_a_directory(pair) -> None:
    pair.primary.features.add("ldap_url")


def lack_a_key_service(pair) -> None:
    pair.primary.kms.create("named")
    state = pair.primary.state()
    held = replace(state.kms_keys["named"], versions=(HeldMaterial("corp", "key", "vault:v1:").encode(),))
    pair.primary.control._state = replace(state, kms_keys={**state.kms_keys, "named": held})


@pytest.mark.parametrize(
    ("fault", "kind", "text"),
    [
        (lose_an_object, UNREADABLE, "unreadable at the follower: 1"),
        (fill_the_disk, UNAVAILABLE, "free space"),
        (lack_a_storage_class, UNAVAILABLE, "storage class FAST"),
        (lack_a_directory, UNAVAILABLE, "ldap_url"),
        (lack_a_key_service, UNREADABLE, "kms_services has no service named corp"),
    ],
)
def test_both_sites_report_an_unfit_follower_and_a_switch_needs_consent(pair, fault, kind, text):
    check(pair)
    assert pair.primary.status().can_take_over == "yes"
    fault(pair)
    check(pair)
    for server in (pair.primary, pair.follower):
        status = server.status()
        assert (status.can_take_over, server.conditions()) == ("no", ["follower_unfit"])
        assert text in status.obstacles[0]
    with pytest.raises(CommandRefused, match=f"--allow {kind}"):
        pair.begin_switch()
    pair.round()
    assert pair.follower.site.role == FOLLOWER
    pair.begin_switch(kind)
    pair.finish_switch()


def test_a_switch_does_not_rely_on_the_last_check(pair):
    check(pair)
    lose_an_object(pair)
    assert [harm.kind for harm in pair.begin_switch(dry_run=True).harm] == [UNREADABLE]


def test_refused_writes_and_warnings_do_not_make_a_follower_unfit(pair):
    pair.follower.health += [codes.REQUESTS_FAILING(), codes.DISK_NEARLY_FULL(), codes.SITE_READ_ONLY()]
    assert pair.begin_switch().harm == ()


def test_a_forced_promotion_lists_the_faults_without_asking_again(pair):
    lose_an_object(pair)
    check(pair)
    assert [(harm.total, harm.allowed) for harm in pair.promote_by_force().harm if harm.kind == UNREADABLE] == [
        (1, True)
    ]


def test_a_primary_of_the_earlier_release_leaves_the_follower_unchecked(pair, monkeypatch):
    monkeypatch.setattr(link_server, "features_of", lambda *_: None)
    check(pair)
    assert (pair.follower.status().can_take_over, pair.follower.conditions()) == ("unchecked", [])
    preview = pair.begin_switch()
    assert (preview.is_unchecked, preview.harm) == (True, ())


def test_a_switch_mentions_incomplete_uploads(pair):
    pair.primary.ok("POST", "/bucket/parts?uploads")
    (harm,) = pair.begin_switch().harm
    assert (harm.total, harm.allowed, "multipart" in harm.explanation) == (1, True, True)


@pytest.mark.parametrize("headers", [{}, SSE_S3], ids=["plain", "encrypted"])
@pytest.mark.parametrize("size", [300, 20_000, 9_000_000])
def test_a_follower_repairs_a_lost_object_from_the_primary(pair, size, headers):
    pair.primary.ok("PUT", "/bucket/k", noise(size), headers)
    pair.drain()
    lose_an_object(pair)
    pair.follower.repair()
    assert pair.follower.ok("GET", "/bucket/k").body == noise(size)
    check(pair)
    assert pair.primary.status().can_take_over == "yes"
    assert pair.network.calls.count("stored") == 1


def test_the_last_chunk_of_an_appended_object_is_repaired(pair):
    pair.primary.ok("PUT", "/bucket/k", noise(30_000))
    pair.primary.ok("PUT", "/bucket/k", noise(9_000_000), {"x-amz-write-offset-bytes": "30000"})
    pair.drain()
    lose_an_object(pair)
    pair.follower.zapfs.chunks.delete_many([name.blob_id for name in pair.follower.zapfs.chunks.names()])
    pair.follower.repair()
    assert pair.follower.ok("GET", "/bucket/k").body == noise(30_000) + noise(9_000_000)


@pytest.mark.parametrize("size", [300, 20_000])
@pytest.mark.parametrize("other_size", [0, 1, 20_000])
def test_other_data_of_the_primary_repairs_nothing(pair, size, other_size):
    pair.primary.ok("PUT", "/bucket/own", noise(size))
    pair.drain()
    pair.follower.damage(version(pair.follower, b"own"))
    pair.primary.ok("DELETE", "/bucket/own")
    pair.primary.ok("PUT", "/bucket/own", noise(other_size, 2))
    before = pair.follower.store.content_page(version(pair.follower, b"own").ref_id, 0)
    pair.follower.repair()
    assert pair.follower.store.content_page(before.ref_id, 0) == before
    assert list(pair.follower.zapfs.chunks.names()) == []
    assert [harm.total for harm in pair.begin_switch(dry_run=True).harm] == [1]


@pytest.mark.parametrize("size", [300, 20_000])
def test_a_damaged_primary_does_not_replace_a_good_copy(pair, size):
    pair.primary.ok("PUT", "/bucket/k", noise(size))
    pair.drain()
    pair.primary.damage(version(pair.primary))
    pair.primary.ok("PUT", "/bucket/k?tagging", b"<Tagging><TagSet/></Tagging>")
    pair.follower.admin.compare()
    pair.drain()
    assert pair.follower.ok("GET", "/bucket/k").body == noise(size)


def test_a_loss_at_both_sites_is_tried_less_and_less_often(pair):
    for server in (pair.primary, pair.follower):
        server.damage(version(server))
    for _ in range(120):
        pair.later(5)
        pair.follower.repair()
    assert 4 <= pair.network.calls.count("stored") <= 7


def test_a_full_follower_does_not_read_its_backlog_every_second(pair, monkeypatch):
    for number in range(128):
        pair.primary.ok("PUT", f"/bucket/{number}", noise(8_192))
    pair.network.calls.clear()
    with monkeypatch.context() as patch:
        patch.setattr(pair.follower.zapfs.chunks, "bytes_free", int)
        for _ in range(30):
            pair.round()
    assert pair.network.calls.count("changes") <= 5
    assert pair.primary.status().failing_keys == 128
    pair.drain()
    assert pair.follower.ok("GET", "/bucket/127").body == noise(8_192)
