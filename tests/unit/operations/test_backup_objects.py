"""Listing, restoring and repairing objects from backups, and restore drills."""

import json
import os
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from app.backup.procedures import drill, drill_schedule
from app.core import limits
from app.core.cluster import Limits
from app.core.errors import CommandRefused, DestinationOutage, S3Error
from app.core.limits import MIB
from app.core.model import NO_LOCK, Versioning
from app.core.s3.versions import version_ref_of, version_text
from app.services.census.register import UNREADABLE, LossRegister, LostVersion
from app.services.census.suspects import VersionAddress
from app.services.s3.buckets import NewBucket
from app.services.storage.storage_classes import ContentOptions
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.backups import flip_bit
from tests.support.in_process_server import OTHER, OWNER
from tests.support.job_server import SSE_C, SSE_KMS, SSE_S3

LARGE = os.urandom(5 * MIB + 7)
COLD = {"x-amz-storage-class": "COLD"}
ONLY_NEWEST = {"server_backup_keep": 1, "server_backup_keep_days": 0, "server_backup_keep_weeks": 0}
ONLY_NEWEST["server_backup_min_age_s"] = 0


@pytest.fixture
def server(tmp_path, request):
    with closing(BackedUpServer(tmp_path, **getattr(request, "param", {}))) as made:
        yield made


def remove_versions(server):
    for each in server.versions():
        server.store.delete_version(each.bucket_id, each.key, version_ref_of(each))


def delete_bucket(server):
    remove_versions(server)
    server.store.bucket_delete(server.bucket().bucket_id)


def damage_inline(server, version):
    with closing(sqlite3.connect(server.directory.database)) as db, db:
        db.execute("UPDATE content SET inline = zeroblob(length(inline)) WHERE ref_id = ?", (version.ref_id,))


def damage_pack(server):
    pack = max(server.destination.rglob("*.pack"), key=lambda path: path.stat().st_size)
    flip_bit(pack, pack.stat().st_size // 2)


def policy(effect, resource="bucket/*"):
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{resource}"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()


def refused(status):
    return {each.kind for each in status.harm if not each.allowed}


@pytest.mark.parametrize("headers", [{}, SSE_S3, SSE_KMS, SSE_C], ids=["plain", "s3", "kms", "customer"])
def test_deleted_bucket_returns_with_its_data_and_attributes(server, headers):
    stored = {"inline": b"small", "chunk": LARGE, "parts": [LARGE, b"end"]}
    for key, data in stored.items():
        server.put(key, data, headers | {"x-amz-tagging": "a=b", "x-amz-meta-c": "d"})

    def described():
        return [(v.etag, v.checksum, v.part_count, v.attributes.tags, v.attributes.metadata) for v in server.versions()]

    before = described()
    server.back_up()
    assert server.drill().result["restored_objects"] == 3
    delete_bucket(server)
    server.tiers.work()
    assert server.restore(dry_run=True).counts == {"restored": 3}
    assert server.access().live_bucket("bucket") is None
    assert server.restore().counts == {"restored": 3}
    assert described() == before
    assert [server.get(key, headers=SSE_C if headers is SSE_C else {}) for key in stored] == [
        b"small",
        LARGE,
        LARGE + b"end",
    ]
    assert {each.attributes.encryption is None for each in server.versions()} == {not headers}
    assert server.restore().counts == {"unchanged": 3}
    server.tiers.check()


def test_one_object_needs_a_small_part_of_the_backup(server, monkeypatch):
    monkeypatch.setattr(limits, "TREE_NODE_KEYS", 4)
    for number in range(400):
        server.put(f"{number:03}", os.urandom(15_000))
    data = server.get("200")
    server.back_up()
    server.delete("200")
    server.read_bytes = 0
    assert server.restore(keys=("200",)).counts == {"restored": 1}
    assert server.get("200") == data
    assert server.read_bytes < 400 * 15_000 / 15
    assert server.drill().result["restored_objects"] == drill.SAMPLE_OBJECTS


def test_restore_keeps_newer_data_and_resumes_after_a_crash(server):
    server.fill("a", "b")
    server.back_up()
    server.put("a", b"newer")
    server.delete("b")
    job = server.submit_restore()
    server.put("b", b"after the submission")
    server.crash_before_save(job, 3)
    status = server.finish(job)
    assert status.counts == {"restored": 1, "skipped": 1}
    assert server.contents() == {"a": b"a", "b": b"after the submission"}
    server.run("restore", snapshot=status.undo_snapshot)
    assert server.get("a") == b"newer"


def test_versions_keep_their_ids_and_do_not_hide_a_newer_object(server):
    server.put("a", b"null")
    server.enable_versioning()
    server.fill("a", "b")
    server.delete("b")
    before = [(each.key.decode(), version_text(each)) for each in server.versions()]
    server.back_up()
    first = server.listed(bucket="bucket", versions=True, limit=3)
    rest = server.listed(bucket="bucket", versions=True, after=first["next"])
    assert [(each["key"], each["version_id"]) for each in first["objects"] + rest["objects"]] == before
    remove_versions(server)
    assert server.restore(versions=True).counts == {"restored": 4}
    assert [(each.key.decode(), version_text(each)) for each in server.versions()] == before
    server.restore(keys=("a",), version_id="null")
    assert server.contents() == {"a": b"null"}
    remove_versions(server)
    for key in "ab":
        server.put(key, b"newer")
    assert refused(server.restore(versions=True)) == {"outdated", "deleted"}
    assert server.contents() == {"a": b"newer", "b": b"newer"}


def test_plaintext_and_publication_need_consent(server):
    server.fill("a")
    server.back_up()
    server.put("a", b"secret", SSE_S3)
    server.configure(policy=policy("Allow"))
    assert refused(server.restore()) == {"public", "unencrypted"}
    assert server.get("a") == b"secret"
    assert server.restore(allow=("public", "unencrypted")).state == "succeeded"


def test_lock_returns_only_under_the_original_name(server):
    server.store.bucket_amend(
        server.bucket().bucket_id, lambda old: replace(old, object_lock=True, versioning=Versioning.ENABLED)
    )
    server.put("a", headers={"x-amz-object-lock-legal-hold": "ON"})
    server.back_up()
    delete_bucket(server)
    server.restore()
    assert server.version("a").attributes.lock.legal_hold
    assert [each.kind for each in server.restore(target_bucket="trial").harm] == ["unlocked"]
    assert server.version("a", "trial").attributes.lock == NO_LOCK


def test_restored_tiered_version_has_its_own_remote_object(server):
    server.put("a", LARGE, COLD | SSE_S3)
    server.tiers.work()
    server.back_up()
    assert server.drills.status()["protected"] == "partly"
    assert [condition.code for condition in server.writer.history.conditions()] == ["backup_partial"]
    assert server.drill().result["restored_bytes"] >= len(LARGE)
    server.restore(target_bucket="copy")
    server.tiers.work()
    assert len({server.version("a", name).attributes.tier.place.key for name in ("bucket", "copy")}) == 2
    assert server.get("a", "copy") == LARGE


@pytest.mark.parametrize("server", [{"server_backup_metadata_only": True}], indirect=True)
def test_metadata_only_backup_is_copied_from_the_held_blobs(server):
    server.put("a", LARGE)
    (old,) = server.zapfs.reading.contents(server.version("a"))
    server.back_up()
    server.delete("a")
    server.store.outbox_step(server.zapfs.now_ms, 0, 100)
    assert server.drill().error == ""
    assert server.drills.status()["protected"] == "metadata"
    assert server.restore().counts == {"restored": 1}
    assert server.zapfs.chunks.delete(old.blob_id)
    assert server.get("a") == LARGE


def test_backup_gives_no_access_beyond_the_callers_own(server, tmp_path):
    server.fill("mine/a", "secret")
    server.configure(policy=policy("Deny", "bucket/secret"))
    server.back_up()
    delete_bucket(server)
    user = server.user("restorer", {"Action": ["s3:*", "admin:RestoreFromBackup"]})
    for caller, options, code in [
        (server.user("app", {"Action": "s3:*"}), {}, "AccessDenied"),
        (user, {"destination": str(tmp_path / "foreign")}, "AccessDenied"),
        (OTHER, {}, "NoSuchBucket"),
        (user, {"keys": ("typo",)}, "NoSuchKey"),
        (user, {}, "HarmNotAllowed"),
    ]:
        with pytest.raises((S3Error, CommandRefused)) as error:
            server.restore(caller, **options)
        assert error.value.code == code
    server.restore(user, target_bucket="copy", allow=("unrestricted",))
    assert list(server.contents("copy")) == ["mine/a"]
    assert server.listed(OTHER)["buckets"] == []
    with pytest.raises(CommandRefused):
        server.listed(bucket="bucket", prefix="secret", after=f"{b'a'.hex()}.0")
    server.zapfs.buckets.create(server.call()._replace(caller=OTHER), "bucket", NewBucket())
    with pytest.raises(S3Error, match="another account"):
        server.restore(OWNER._replace(root=True), allow=("unrestricted",))


@pytest.mark.parametrize("server", [ONLY_NEWEST], indirect=True)
def test_restore_survives_a_prune_a_damaged_cache_and_an_outage(server):
    server.put("kept", LARGE[:MIB])
    server.put("dropped", LARGE)
    server.back_up()
    shutil.rmtree(server.directory.root / "backup-cache")
    assert len(server.listed(bucket="bucket")["objects"]) == 2
    server.delete("dropped")
    server.tiers.work()
    packs = set(server.destination.rglob("*.pack"))
    server.back_up()
    assert not packs <= set(server.destination.rglob("*.pack"))
    (server.directory.root / "backup-cache/scheduled.db").write_bytes(b"damaged" * 999)
    job = server.submit_restore(target_bucket="copy")
    server.outage = DestinationOutage("offline")
    for _ in range(2):
        server.pause(6)
        server.runner.run(job)
        assert server.queue.status(job).error == "Waiting: offline"
    server.outage = None
    server.finish(job)
    assert server.contents("copy") == {"kept": LARGE[:MIB]}


def test_damaged_backup_replaces_nothing(server):
    server.put("chunk", LARGE)
    for key, headers in (("plain", {}), ("sealed", SSE_S3)):
        server.put(key, b"old", headers)
        damage_inline(server, server.version(key))
    server.back_up()
    damage_pack(server)
    newer = server.fill("chunk", "plain", "sealed")
    assert server.restore().counts == {"failed": 3}
    assert server.contents() == newer


def test_repair_uses_older_backups_and_covers_snapshots(server):
    server.put("held", LARGE[:MIB])
    server.put("parts", [LARGE, LARGE[:99_999]], SSE_S3)
    server.put("sealed", headers=SSE_KMS)
    expected = server.fill("plain", "intact")
    server.snapshot()
    server.back_up()
    for key in ("held", "parts"):
        server.lose_last_chunk(server.version(key))
    for key in ("plain", "sealed"):
        damage_inline(server, server.version(key))
    server.delete("held")
    server.back_up()
    server.put_damaged("unsaved", os.urandom(99_999))
    before, register = server.versions(), LossRegister(server.store)
    register.add_versions([LostVersion(VersionAddress.of(server.version(key)), 1, "") for key in ("plain", "unsaved")])
    assert server.repair(dry_run=True).counts == {"repaired": 4, "unchanged": 1, "failed": 1}
    assert server.repair(bucket="*").counts == {"repaired": 1, "failed": 1}
    assert [each.address.key for each in register.versions(UNREADABLE, b"")] == [b"unsaved"]
    assert server.repair(rate=1).counts == {"repaired": 3, "unchanged": 2, "failed": 1}
    assert server.versions() == before
    server.run("clone", snapshot="before", target_bucket="clone")
    assert server.contents("clone") == expected


def test_drill_is_scheduled_and_reports_damage_and_lateness(server, monkeypatch):
    server.put("private-name", LARGE)
    server.drills.step()
    assert (server.writer.jobs.running, server.drills.status()["protected"]) == (None, "nothing")
    server.back_up()
    server.drills.step()
    assert server.wait(server.writer.jobs.running).error == ""
    restored_ms = server.drills.status()["restored_ms"]
    server.drills.step()
    assert restored_ms
    assert server.writer.jobs.running is None
    damage_pack(server)
    assert "private-name" in server.drill().result["damaged_names"]
    (condition,) = server.drills.conditions()
    assert "private-name" not in str(condition)
    assert server.drills.status()["restored_ms"] == restored_ms
    assert (server.destination / "damage.json").exists()
    server.back_up()
    assert server.drill().error == ""
    assert not list(server.drills.conditions())
    monkeypatch.setattr(drill_schedule, "now_ms", lambda: restored_ms + 3 * drill_schedule.INTERVAL_MS)
    server.drills.step()
    scheduled = server.writer.jobs.running
    server.back_up()
    assert scheduled.error == "cancelled"
    assert "two weeks" in server.drills.status()["drill_warning"]


def test_drill_without_room_reads_the_database_in_place(server, monkeypatch):
    server.fill("a")
    server.back_up()
    monkeypatch.setattr(drill, "free_bytes", lambda _: 1_000)
    job = server.drill()
    assert (job.error, job.result["restored_objects"]) == ("", 1)
    assert "no room" in job.result["warnings"][0]


def test_restore_obeys_the_quota(server):
    server.put("a", b"x" * 100)
    server.back_up()
    server.limits = {"bucket/copy": Limits(bytes=99)}
    server.update_state()
    for dry_run in (True, False):
        assert "QuotaExceeded" in server.restore(target_bucket="copy", dry_run=dry_run).problems[0].reason


def test_shared_chunk_is_repaired_after_its_profile_has_changed(server, monkeypatch):
    for key in "ab":
        server.put(key, LARGE)
    server.back_up()
    server.lose_last_chunk(server.version("a"))
    monkeypatch.setattr(server.zapfs.drafts.profiles, "options_for", lambda *_: ContentOptions(3, 0))
    assert server.repair().state == "succeeded"
    assert server.contents() == {"a": LARGE, "b": LARGE}


def test_tag_that_was_added_after_the_backup_denies_the_restore(server):
    server.fill("open", "secret")
    server.back_up()
    with closing(sqlite3.connect(server.directory.database)) as db, db:
        server.put("tagged", b"", {"x-amz-tagging": "class=secret"})
        query = "UPDATE obj_version SET attributes = (SELECT attributes FROM obj_version WHERE key = ?) WHERE key = ?"
        db.execute(query, (b"tagged", b"secret"))
        db.execute(query.replace("obj_version", "obj_head"), (b"tagged", b"secret"))
    tagged = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}
    denial = {"Effect": "Deny", "Action": "s3:GetObject*", "Condition": tagged}
    user = server.user("restorer", {"Action": ["s3:*", "admin:RestoreFromBackup"]}, denial)
    server.restore(user, target_bucket="copy")
    assert list(server.contents("copy")) == ["open"]
