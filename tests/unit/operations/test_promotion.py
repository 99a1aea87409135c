"""A restored copy is promoted only if its original shows no sign of life, and claims only its own backups."""

import json
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.adapters.metadata.store import SqliteStore
from app.backup.procedures import heartbeats, history, promotion, server_backups
from app.backup.procedures.history import OWNER_NOTE
from app.backup.procedures.restore_record import RESTORE_NOTE, RestoreRecord
from app.backup.rules.signs_of_life import HEARTBEAT, Observations, SignOfLife
from app.backup.services import queued_deletions
from app.backup.stores.bucket_files import BucketFiles
from app.backup.stores.chunk_map import count_tier_deletions, finish_database
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.heartbeat import HEARTBEAT_FILE, read_heartbeat, read_signs, write_heartbeat
from app.backup.stores.repository import DestinationLock, Repository
from app.core.backup_destination import parse_destination
from app.core.cluster.remotes import Remote
from app.core.errors import CommandRefused, Unavailable
from app.core.model import Versioning
from app.core.s3.replication import Destination, tasks_for
from app.operations.clock import now_ms
from app.services.isolation import ISOLATION_NOTE, is_isolated
from app.services.replication.config import Route
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.scheduling import step

DAY_MS = 86_400_000


class Site:
    """An original, and a copy whose clock is `ahead_ms` ahead. They share the original's destination."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self.ahead_ms = 0
        self.original = BackedUpServer(root / "original")
        self.name = str(self.original.destination)
        self.copy = None
        monkeypatch.setattr(promotion, "now_ms", self.now_ms)

    def now_ms(self):
        return now_ms() + self.ahead_ms

    def repository(self):
        return Repository(DirectoryFiles(self.original.destination, lambda call, *arguments: call(*arguments)))

    def restore(self, index=0, *, has_tiers=False, **options):
        """Give the copy the notes that a restore gives it."""
        self.copy = copy = BackedUpServer(self.root / "copy", **{"server_backup_to": ""} | options)
        copy.zapfs.accounts._state = replace(copy.zapfs.accounts.state(), tiers=copy.tiers.known if has_tiers else {})
        backup = self.repository().list_backups().backups[index]
        at_ms = self.now_ms()
        seen = Observations({}, {}).updated(
            [self.name], read_signs(self.repository(), self.name, backup.name, backup.created_ms), at_ms
        )
        notes = dict(self.original.store.notes_scan("backup/", "", 100))
        notes |= {"database": b"copy", OWNER_NOTE: b"own", ISOLATION_NOTE: backup.name.encode()}
        notes[RESTORE_NOTE] = RestoreRecord(self.name, backup.name, backup.created_ms, seen, at_ms).encode()
        for name, document in notes.items():
            copy.store.note_put(name, document)
        copy.source._database_id = "copy"

    def state(self):
        return self.copy.writer.promotion.preview(()).original.state

    def promote(self, *allow, force=False):
        self.copy.writer.promotion.promote(allow, force=force)
        assert not is_isolated(self.copy.store)

    def refusal(self, *allow, force=False):
        with pytest.raises(CommandRefused) as refused:
            self.promote(*allow, force=force)
        assert is_isolated(self.copy.store)
        return refused.value.message

    def remove_heartbeat(self):
        (self.original.destination / HEARTBEAT_FILE).unlink()


@pytest.fixture
def site(tmp_path, monkeypatch):
    made = Site(tmp_path, monkeypatch)
    made.original.back_up()
    yield made
    for server in filter(None, (made.original, made.copy)):
        server.close()


def codes_of(server):
    return {condition.code for condition in server.writer.history.conditions() if condition.severity == "warning"}


def protected(server):
    return server.writer.history.protection()["protected"]


@pytest.mark.parametrize("ahead_ms", [0, 400 * DAY_MS, -400 * DAY_MS])
def test_heartbeat_prevents_a_promotion_until_it_expires_despite_clock_skew(site, monkeypatch, ahead_ms):
    site.ahead_ms = ahead_ms
    site.restore()
    assert site.state() == "recent"
    site.ahead_ms += 200_000
    monkeypatch.setattr(heartbeats, "now_ms", lambda: now_ms() + 200_000)
    site.original.writer.heartbeats.step()
    assert site.state() == "running"
    assert "seconds. If you are sure that the original is permanently stopped, add --force." in site.refusal()
    site.ahead_ms += 150_000
    assert site.state() == "silent"
    site.promote()
    assert site.copy.source.note(RESTORE_NOTE) == b""


def test_shutdown_ends_the_heartbeat_and_a_start_resumes_it(site):
    site.restore()
    site.original.writer.heartbeats.stop()
    assert site.state() == "silent"
    site.original.writer.heartbeats.step()
    assert site.state() == "running"
    site.promote(force=True)


@pytest.mark.parametrize("state", ["silent", "unknown"])
@pytest.mark.parametrize("force", [False, True])
def test_copy_with_tiers_needs_a_confirmation_without_any_sign_of_life(site, state, force):
    """The original may have been restarted with another destination."""
    site.original.writer.heartbeats.stop()
    if state == "unknown":
        site.remove_heartbeat()
    site.restore(has_tiers=True)
    assert site.state() == state
    assert "Make sure that the original is permanently stopped, and then add --allow deleted." in site.refusal()
    site.promote(*[] if force else ["deleted"], force=force)


def test_confirmation_does_not_override_a_sign_of_life(site):
    site.restore(has_tiers=True)
    assert "with --allow deleted. If you are sure" in site.refusal()
    assert "may still be running" in site.refusal("deleted")


def test_every_remote_needs_a_confirmation_unless_it_is_only_for_backups(site):
    site.restore()
    accounts = site.copy.zapfs.accounts
    remotes = {name: Remote(name, "https://s3", "", "key", b"", 0, "") for name in ("vault", "other")}
    accounts._state = replace(accounts.state(), remotes=remotes)
    site.copy.writer.history.record("remote:vault/backups", complete_ms=1)
    (harm,) = site.copy.writer.promotion.preview(()).harm
    assert (harm.examples, harm.allowed) == (("other",), False)


def test_evidence_names_another_destination_that_cannot_be_read(site):
    site.remove_heartbeat()
    site.restore(server_backup_to=str(site.root / "unmounted"))
    original = site.copy.writer.promotion.preview(()).original
    assert original.state == "unknown"
    assert f"{site.root / 'unmounted'} cannot be read" in original.evidence


def test_damaged_heartbeat_is_a_sign_of_life(site):
    (site.original.destination / HEARTBEAT_FILE).write_bytes(b"{")
    site.restore()
    assert site.state() == "recent"


def test_isolated_copy_leaves_no_heartbeat(site):
    site.remove_heartbeat()
    site.restore(server_backup_to=site.name)
    site.copy.writer.heartbeats.step()
    site.copy.writer.heartbeats.stop()
    assert read_heartbeat(site.repository()) is None
    assert site.state() == "unknown"
    site.promote()


@pytest.mark.parametrize("ahead_ms", [0, 400 * DAY_MS, -400 * DAY_MS])
def test_backup_since_the_restore_shows_an_original_without_heartbeats(site, ahead_ms):
    site.ahead_ms = ahead_ms
    site.restore()
    site.original.back_up()
    site.remove_heartbeat()
    site.ahead_ms += 1
    assert "made a newer backup" in site.refusal()
    site.ahead_ms += 2 * DAY_MS
    site.promote()


def test_newer_backup_counts_for_a_day_unless_the_heartbeat_has_ended(site):
    site.original.back_up()
    site.original.writer.heartbeats.stop()
    site.restore(1)
    assert site.state() == "silent"
    site.remove_heartbeat()
    assert "in 25 hours" in site.refusal()


def test_lock_of_a_running_backup_is_a_sign_of_life_until_it_expires(site):
    site.remove_heartbeat()
    with DestinationLock(site.repository().files, "original", "token", now_ms).held():
        site.restore()
        assert "it locked" in site.refusal()
        site.ahead_ms += 601_000
        site.promote()


@pytest.mark.parametrize("fault", ["emptied", "absent"])
def test_unreadable_destination_is_not_a_dead_original(site, fault):
    site.restore()
    site.ahead_ms += 10 * DAY_MS
    shutil.rmtree(site.original.destination)
    if fault == "emptied":
        site.original.destination.mkdir()
    assert "cannot be read" in site.refusal()
    site.promote(force=True)


def test_copy_without_a_record_of_its_restore_checks_the_destination_too(site):
    site.restore()
    site.copy.store.note_put(RESTORE_NOTE, None)
    assert site.state() == "recent"
    site.ahead_ms += 150_000
    site.promote()


def test_heartbeat_is_not_new_under_another_name_of_its_destination(site):
    (site.root / "alias").symlink_to(site.original.destination)
    site.restore(server_backup_to=str(site.root / "alias"))
    site.ahead_ms += 150_000
    assert site.state() == "silent"


def test_date_of_a_heartbeat_in_a_bucket_counts_beyond_the_skew_that_s3_accepts():
    sign = SignOfLife(HEARTBEAT, "https://s3/bucket", "a", DAY_MS, 150_000)
    for age_ms, remaining_ms in ((1_800_000, 150_000), (1_950_000, 0)):
        at_ms = DAY_MS + age_ms
        assert Observations({}, {}).updated([sign.destination], [sign], at_ms).remaining_ms(sign, at_ms) == remaining_ms


@pytest.mark.parametrize(("response", "interval_s"), [({}, 60), ({"VersionId": "null"}, 60), ({"VersionId": "1"}, 900)])
def test_heartbeat_is_slower_in_a_versioned_bucket_and_deletes_nothing(response, interval_s):
    remote = Mock(call=Mock(return_value=response))
    files = BucketFiles(remote, parse_destination("https://s3/bucket"), lambda call: call())
    write_heartbeat(Repository(files), 1, 60, is_versioned=False)
    assert {call.args[0] for call in remote.call.mock_calls} == {"put_object"}
    assert json.loads(remote.call.mock_calls[-1].kwargs["Body"])["content"]["interval_s"] == interval_s


def test_backup_succeeds_if_the_heartbeat_cannot_be_written(site, monkeypatch):
    site.remove_heartbeat()
    monkeypatch.setattr(heartbeats, "write_heartbeat", Mock(side_effect=Unavailable("AccessDenied")))
    site.original.back_up()
    for _ in range(3):
        site.original.writer.heartbeats.step()
    events = [call.args[1] for call in site.original.source.running.log.write.mock_calls]
    assert events.count("backup heartbeat not written") == 1


def test_tier_deletions_need_consent_unless_the_original_had_queued_them(site):
    site.original.writer.heartbeats.stop()
    site.restore(has_tiers=True)
    copy = site.copy
    copy.tiers.put(bytes(50_000))
    copy.tiers.work()
    assert all(harm.allowed for harm in copy.writer.promotion.preview((), force=True).harm)
    copy.zapfs.delete(b"k")
    assert "deleted from tiers: 1" in site.refusal(force=True)
    assert count_tier_deletions(copy.directory.database) == 1
    (inherited,) = queued_deletions.tier_deletions(copy.store, ["COLD"], 1)
    assert (inherited.allowed, inherited.examples) == (True, ("bucket/k",))
    site.promote("deleted")


def test_delete_markers_for_replicas_need_consent_unless_the_original_had_queued_them(site, monkeypatch):
    site.original.writer.heartbeats.stop()
    site.restore()
    copy = site.copy
    copy.zapfs.buckets.set_versioning(copy.call(), "bucket", "", Versioning.ENABLED)
    bucket = copy.store.bucket_get("bucket")
    route = Route(bucket.bucket_id, "bucket", Destination("there", "replica"))
    copy.store.note_put(route.note, route.encode())
    for key, at_ms in ((b"inherited", 1), (b"own", site.now_ms()), (b"written", site.now_ms())):
        copy.zapfs.put(key, b"data")
        if key != b"written":
            copy.zapfs.delete(key)
        (version,) = copy.store.versions_scan(bucket.bucket_id, key, None, key + b"\0", 1)
        for queue, tasks in tasks_for(bucket, version, [route.destination], at_ms, "test").items():
            copy.store.tasks_put(queue, tasks)
    harms = copy.writer.promotion.preview(()).harm
    expected = {("bucket/inherited",): True, ("bucket/own",): False, ("there",): False}
    assert {harm.examples: harm.allowed for harm in harms} == expected
    assert "--allow deleted" in site.refusal()
    monkeypatch.setattr(queued_deletions, "TASKS_EXAMINED_MAX", 1)
    assert not copy.writer.promotion.preview(()).harm[0].complete


def test_promoted_copy_warns_until_it_has_a_schedule_and_claims_only_its_own_backups(site):
    site.restore()
    assert (protected(site.copy), codes_of(site.copy)) == ("nothing", set())
    site.promote(force=True)
    assert (protected(site.copy), codes_of(site.copy)) == ("nothing", {"backup_not_scheduled"})
    assert not site.copy.wait(site.copy.writer.start_backup(parse_destination(site.name))).error
    assert (protected(site.copy), codes_of(site.copy)) == ("everything", {"backup_not_scheduled"})


def test_copy_that_an_earlier_release_promoted_does_not_claim_the_backups_of_its_original(site):
    site.restore()
    site.copy.store.note_put(ISOLATION_NOTE, None)
    assert (protected(site.copy), codes_of(site.copy)) == ("nothing", {"backup_not_scheduled"})


def test_schedule_continues_at_once_after_the_promotion_and_not_before(site):
    site.restore(server_backup_to=site.name)
    writer = site.copy.writer
    step(writer)
    assert writer.jobs.latest() == []
    site.promote(force=True)
    step(writer)
    assert not site.copy.wait(writer.jobs.latest()[0]).error
    assert (protected(site.copy), codes_of(site.copy)) == ("everything", set())


@pytest.mark.parametrize(("is_scheduled", "days"), [(False, 8), (True, 2)])
def test_old_backup_is_a_warning(tmp_path, monkeypatch, is_scheduled, days):
    with closing(BackedUpServer(tmp_path, **{} if is_scheduled else {"server_backup_to": ""})) as server:
        server.wait(server.writer.start_backup(parse_destination(str(server.destination))))
        for age_ms, expected in ((days * DAY_MS - 3_600_000, set()), (days * DAY_MS + 1, {"backup_outdated"})):
            monkeypatch.setattr(history, "now_ms", lambda age_ms=age_ms: now_ms() + age_ms)
            assert codes_of(server) == expected


def test_backup_that_is_missing_at_the_destination_protects_nothing(site, monkeypatch):
    monkeypatch.setattr(server_backups, "now_ms", lambda: now_ms() + 5_000)
    monkeypatch.setattr(site.original.writer.jobs, "_sources", Mock(now_ms=server_backups.now_ms, new_id=lambda: b"id"))
    manifest = site.original.destination / f"backups/{site.original.back_up()}.json"
    manifest.rename(site.root / "aside")
    site.original.writer.check_destination()
    assert (protected(site.original), codes_of(site.original)) == ("nothing", {"backup_missing"})
    (site.root / "aside").rename(manifest)
    site.original.writer.check_destination()
    assert protected(site.original) == "everything"


@pytest.mark.parametrize("is_scheduled", [False, True])
@pytest.mark.parametrize("folder", ["", "packs"])
def test_backup_that_a_drill_finds_lost_protects_nothing_until_a_drill_succeeds(tmp_path, is_scheduled, folder):
    with closing(BackedUpServer(tmp_path, **{} if is_scheduled else {"server_backup_to": ""})) as server:
        destination = parse_destination(str(server.destination))
        server.wait(server.writer.start_backup(destination))
        lost = server.destination / folder
        lost.rename(tmp_path / "aside")
        lost.mkdir()
        assert server.wait(server.drills.start(destination)).error
        assert protected(server) == "nothing"
        assert "drill failed" in server.drills.status()["drill_warning"]
        assert codes_of(server) == (set() if is_scheduled else {"server_backup_failed"})
        assert bool(list(server.drills.conditions())) == is_scheduled
        shutil.copytree(tmp_path / "aside", lost, dirs_exist_ok=True)
        assert not server.wait(server.drills.start(destination)).error
        assert (protected(server), codes_of(server)) == ("everything", set())


def test_reported_damage_ends_the_protection_until_the_next_backup(site):
    site.repository().report_damage([], now_ms())
    step(site.original.writer)
    assert protected(site.original) == "nothing"
    site.original.wait(site.original.writer.jobs.latest()[0])
    assert protected(site.original) == "everything"


def test_outage_during_a_drill_is_not_a_loss(site):
    site.original.outage = Unavailable("timed out")
    assert site.original.drill().error
    assert protected(site.original) == "everything"


def test_database_that_is_restored_in_place_does_not_claim_the_backup_in_its_note(site):
    database = site.root / "restored.db"
    with closing(sqlite3.connect(site.original.directory.database)) as live, closing(sqlite3.connect(database)) as copy:
        live.backup(copy)
    finish_database(database, {}, is_new_server=False)
    with closing(SqliteStore(database)) as store:
        assert history.BackupHistory(store, site.original.source.settings).protection()["protected"] == "nothing"
    assert protected(site.original) == "everything"
