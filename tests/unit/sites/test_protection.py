"""What a follower keeps when data or keys are destroyed at the primary."""

import sqlite3
from contextlib import closing

import pytest

from app.core.cluster import Account, CreateAccount
from app.core.cluster.commands import DestroyKmsKey
from app.core.cluster.database import ERA_POSITIONS
from app.core.errors import CommandRefused
from app.core.harm import DELETED
from app.core.model import iso_time
from app.core.s3.versions import version_ref_of
from app.core.snapshot_rules import alias_of
from app.services.background.key_deletion import KeyDestroyer
from app.sites.link import LinkRefused
from app.sites.local_site import LocalSite
from tests.support.in_process_server import noise
from tests.support.job_server import SSE_KMS
from tests.support.sites.s3_view import error_code, version_target

HOUR_S = 3_600
DAY_S = 24 * HOUR_S


def snapshots(server, name: str = "bucket"):
    return server.snapshots.of_bucket(server.store.bucket_get(name))


def names(server) -> list[str]:
    return sorted(bucket.name for bucket in server.buckets())


def pass_time(pair, seconds: int) -> None:
    pair.later(seconds)
    pair.follower.collect_garbage()
    pair.follower.keep_up()


def test_a_mass_deletion_leaves_one_locked_snapshot_for_two_days(pair):
    follower = pair.follower
    contents = {f"key{number}": noise(number * 5_000 + 1) for number in range(8)}
    for key, data in contents.items():
        pair.primary.ok("PUT", f"/bucket/{key}", data)
    pair.drain()
    assert snapshots(follower) == []
    for key in contents:
        pair.primary.ok("DELETE", f"/bucket/{key}")
        pair.round()
    pair.assert_same()
    (snapshot,) = snapshots(follower)
    assert snapshot.name.startswith("follower-")
    pass_time(pair, 47 * HOUR_S)
    pass_time(pair, HOUR_S)
    with pytest.raises(CommandRefused, match="is locked"):
        follower.snapshots.delete(follower.store.bucket_get("bucket"), snapshot.name)
    assert {key: follower.ok("GET", f"/{alias_of(snapshot)}/{key}").body for key in contents} == contents
    pass_time(pair, HOUR_S)
    assert snapshots(follower) == []


def test_constant_overwrites_take_few_snapshots_an_hour(pair):
    for number in range(30):
        pair.later(100)
        pair.primary.ok("PUT", "/bucket/k", b"%d" % number)
        pair.round()
    assert 4 <= len(snapshots(pair.follower)) <= 8


def test_no_object_is_deleted_while_its_snapshot_cannot_be_taken(pair):
    def refuse(*_: object) -> None:
        raise CommandRefused("ClockJumped", "The clock has jumped.")

    pair.primary.ok("DELETE", "/bucket/k")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pair.follower.snapshots, "create", refuse)
        pair.round()
    assert pair.follower.ok("GET", "/bucket/k").body == b"first"
    pair.drain()
    pair.assert_same()


def test_a_deleted_bucket_is_kept_for_root_only_and_removed_after_two_days(pair):
    primary = pair.primary
    follower = pair.follower
    primary.submit(CreateAccount, Account("3" * 12, "c" * 64, "tenant", "", 0, (primary.new_key("TENANT"),)))
    assert primary.send("PUT", "/theirs", key="TENANT").status == 200
    assert primary.send("PUT", "/theirs/k", b"kept", key="TENANT").status == 200
    pair.drain()
    assert follower.send("GET", "/theirs/k", key="TENANT").body == b"kept"
    primary.ok("DELETE", "/theirs/k")
    primary.ok("DELETE", "/theirs")
    pair.drain()
    _, kept = names(follower)
    assert kept.startswith("deleted-")
    assert kept.endswith("-theirs")
    pass_time(pair, 47 * HOUR_S)
    assert follower.ok("GET", f"/{kept}/k").body == b"kept"
    assert error_code(follower.send("GET", f"/{kept}/k", key="TENANT")) == "AccessDenied"
    assert error_code(follower.send("GET", f"/{kept}/k", key="")) == "AccessDenied"
    pass_time(pair, 2 * HOUR_S)
    assert names(follower) == ["bucket"]
    follower.zapfs.check()


def test_a_bucket_that_was_emptied_first_stays_as_long_as_its_snapshot(pair):
    pair.primary.ok("DELETE", "/bucket/k")
    pair.drain()
    pair.primary.ok("DELETE", "/bucket")
    pair.primary.ok("PUT", "/bucket")
    pair.drain()
    pair.assert_same()
    pass_time(pair, 47 * HOUR_S)
    _, kept = names(pair.follower)
    (snapshot,) = snapshots(pair.follower, kept)
    assert pair.follower.ok("GET", f"/{alias_of(snapshot)}/k").body == b"first"
    pass_time(pair, 2 * HOUR_S)
    assert names(pair.follower) == ["bucket"]


@pytest.fixture
def destroyed(pair):
    """The object "secret" has followed, and the primary has destroyed its key since."""
    primary = pair.primary
    primary.kms.create("named")
    primary.ok("PUT", "/bucket/secret", b"text", SSE_KMS)
    primary.kms.schedule_deletion("named", 7)
    pair.drain()
    pair.later(7 * DAY_S)
    primary.submit(DestroyKmsKey, "named", primary.kms.find("named").deletion_ms)
    pair.drain()
    return pair


def test_objects_of_a_destroyed_kms_key_can_be_recovered_at_the_follower(destroyed):
    assert error_code(destroyed.follower.send("GET", "/bucket/secret")) == "KMS.KMSInvalidStateException"
    destroyed.follower.kms.set_enabled("named", True)
    assert destroyed.follower.ok("GET", "/bucket/secret").body == b"text"


def test_the_follower_destroys_that_key_a_week_later(destroyed):
    follower = destroyed.follower
    zapfs = follower.zapfs
    gone: list[str] = []
    destroyer = KeyDestroyer(
        follower.store, follower.control, zapfs.new_clock_guard(), zapfs.sources.new_id, gone.append
    )
    for _ in range(7):
        destroyer.run()
        destroyed.later(DAY_S)
    assert gone == []
    destroyed.later(HOUR_S)
    destroyer.run()
    assert gone == ["named"]
    destroyed.primary.kms.create("another")
    destroyed.drain()
    assert follower.state().kms_keys["named"].versions == ()


def put_locked(pair, seconds: int):
    until = iso_time(pair.clock.now_ms + seconds * 1000)
    headers = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": until}
    pair.primary.ok("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    pair.primary.ok("PUT", "/locked/k", b"evidence", headers)
    pair.drain()
    (version,) = pair.primary.versions(pair.primary.store.bucket_get("locked"))
    return version


def test_a_compliance_version_that_the_primary_removes_is_kept_and_reported(pair):
    version = put_locked(pair, 30 * DAY_S)
    pair.primary.store.delete_version(version.bucket_id, b"k", version_ref_of(version))
    pair.drain()
    assert pair.follower.ok("GET", version_target("locked", version)).body == b"evidence"
    assert "COMPLIANCE" in pair.primary.status().difference
    pair.primary.ok("DELETE", "/locked")
    pair.drain()
    pass_time(pair, 29 * DAY_S)
    _, kept = names(pair.follower)
    assert pair.follower.ok("GET", version_target(kept, version)).body == b"evidence"
    pass_time(pair, 2 * DAY_S)
    assert names(pair.follower) == ["bucket"]


def test_a_deletion_by_a_clock_that_is_slightly_ahead_waits_for_the_retention(pair):
    version = put_locked(pair, 60)
    pair.primary.store.delete_version(version.bucket_id, b"k", version_ref_of(version))
    pair.round()
    assert pair.follower.ok("GET", "/locked/k").body == b"evidence"
    pair.later(60)
    pair.drain()
    pair.assert_same()
    assert pair.follower.conditions() == []


def copy_database(source, target) -> None:
    with closing(sqlite3.connect(source)) as reading, closing(sqlite3.connect(target)) as writing:
        reading.backup(writing)


def test_a_primary_that_was_rolled_back_stops_the_follower_until_an_operator_consents(pair, tmp_path):
    copy_database(tmp_path / "first/zapfs.db", tmp_path / "backup.db")
    pair.primary.ok("PUT", "/bucket/newer", b"only copy")
    pair.drain()
    copy_database(tmp_path / "backup.db", tmp_path / "first/zapfs.db")
    pair.primary.ok("PUT", "/bucket/k", b"after the restore")
    for _ in range(3):
        with pytest.raises(LinkRefused, match="restored or rolled back"):
            pair.round()
    assert pair.follower.conditions() == ["follower_stopped"]
    assert pair.follower.ok("GET", "/bucket/k").body == b"first"
    assert pair.follower.ok("GET", "/bucket/newer").body == b"only copy"
    with pytest.raises(CommandRefused, match="versions that only this site has"):
        pair.follow()
    pair.follow(DELETED)
    pair.drain()
    pair.assert_same()
    assert pair.follower.ok("GET", f"/{alias_of(snapshots(pair.follower)[0])}/newer").body == b"only copy"


def test_a_primary_whose_database_has_a_new_era_stops_the_follower(pair, monkeypatch):
    monkeypatch.setattr(LocalSite, "era", property(lambda local: ERA_POSITIONS * (local is pair.primary.local)))
    with pytest.raises(LinkRefused, match="restored or rolled back"):
        pair.round()


def test_a_follower_that_was_rolled_back_compares_and_catches_up(pair, tmp_path):
    copy_database(tmp_path / "second/zapfs.db", tmp_path / "backup.db")
    pair.primary.ok("PUT", "/bucket/newer", b"data")
    pair.drain()
    pair.drain()
    copy_database(tmp_path / "backup.db", tmp_path / "second/zapfs.db")
    pair.follower.start_agent()
    pair.drain()
    pair.assert_same()
