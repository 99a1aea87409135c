"""A bucket migration loses no data and no protection when the source changes, fails or withholds something."""

import json
import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import gevent
import pytest

from app.backup.procedures.history import BackupHistory
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import CommandRefused, Full, Missing, RemoteUnavailable, S3Error, s3_error_of
from app.core.limits import MIB
from app.core.model import Attributes, ObjectLock, Replication, Version, Versioning, VersionOrigin, iso_time
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.migration import (
    MIGRATION_NOTES,
    BucketProgress,
    MovingBucket,
    Obstacle,
    SourceMarker,
    progress_note,
    settings_note,
)
from app.core.s3.migration_rules import translate_lifecycle, translate_notifications
from app.core.s3.versions import MIGRATION_CONFIG, version_text
from app.ports.remotes import RemoteRefusal
from app.services.bucket_migration.admin import MigrationRequest
from app.services.bucket_migration.read_through import ReadThrough, ReadThroughStore
from app.services.bucket_migration.source import SourceBucket
from app.services.context import ObjectRef, UploadBody
from app.services.s3.copy import CopyRequest, ObjectAppender
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import BytesBody, InProcessServer
from tests.support.remotes.migrated_bucket import NAME, TARGET, Move, migrations_of
from tests.support.remotes.migration_source import ABSENT, GONE, OtherStore, Stored, fail

pytestmark = pytest.mark.system

PAST = 1_799_000_000_000
FUTURE = 1_900_000_000_000
SSE = "x-amz-server-side-encryption"
DENIED = RemoteRefusal("AccessDenied", 403, "")
LOCK = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
RETAINED = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": iso_time(FUTURE)}
HELD = {"x-amz-object-lock-legal-hold": "ON"}
TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>%s</Value></Tag></TagSet></Tagging>"


def policy(effect: str = "Deny", principal: object = "*") -> str:
    statement = {
        "Effect": effect,
        "Principal": principal,
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{NAME}/p",
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path)
    yield made
    made.check()
    made.close()


def source(count: int = 4, *, versioned: bool = True, locked: bool = False) -> OtherStore:
    there = OtherStore(versioned)
    for number in range(count):
        there.put(f"k{number:02}", b"%d" % number, PAST)
    if locked:
        there.settings["get_object_lock_configuration"] = LOCK
    return there


def copied(zapfs: InProcessServer, there: OtherStore) -> Move:
    move = Move(zapfs, there, started=True)
    assert move.turns().passes == 1
    return move


def assert_absent(move: Move, key: str) -> None:
    with pytest.raises(S3Error, match="NoSuchKey"):
        move.get(key)
    assert key not in move.listed()


def amend(move: Move, key: str, **changes: Any) -> None:
    """As a client does."""
    bucket_id = move.store.bucket_get(NAME).bucket_id
    move.store.version_amend(bucket_id, key.encode(), None, lambda version: replace(version.attributes, **changes))


@pytest.mark.parametrize("versioned", [True, False])
class TestDeletionsAtTheSource:
    @pytest.mark.parametrize(("count", "lost", "page"), [(20, 19, 1000), (40, 21, 7), (3, 2, 2)])
    def test_nothing_is_deleted_when_most_is_lost(self, zapfs, versioned, count, lost, page):
        move = copied(zapfs, source(count, versioned=versioned))
        move.there.page = page
        for key in list(move.there.keys)[-lost:]:
            del move.there.keys[key]
        progress = move.turns()
        assert (progress.removed, progress.open, len(move.listed())) == (0, lost, count)
        assert (move.verify().gone, move.verify().is_complete) == (lost, False)
        assert move.finish() == "finishing"
        assert (move.finish(force=True), len(move.listed())) == ("finished", count)

    @pytest.mark.parametrize("is_seen_empty", [True, False])
    def test_new_objects_do_not_make_up_for_a_loss(self, zapfs, versioned, is_seen_empty):
        move = copied(zapfs, source(6, versioned=versioned))
        move.there.keys.clear()
        if is_seen_empty:
            move.turns()
        for number in range(20):
            move.there.put(f"new{number}", b"new", PAST + 5000)
        for _ in range(2):
            progress = move.turns()
            assert (progress.removed, progress.open, len(move.listed())) == (0, 6, 26)
        for number in range(6):
            move.delete(f"k{number:02}", "" if not versioned else version_text(move.stack(f"k{number:02}")[0]))
        move.turns()
        del move.there.keys["new0"]
        assert (move.turns().removed, move.finish()) == (1, "finished")

    def test_a_loss_that_spans_several_passes_is_followed_only_to_one_half(self, zapfs, versioned):
        move = copied(zapfs, source(20, versioned=versioned))
        for lost in (8, 5, 3, 2):
            for key in list(move.there.keys)[:lost]:
                del move.there.keys[key]
            move.turns()
        assert len(move.listed()) == 12

    def test_a_loss_during_a_pass_is_not_followed(self, zapfs, versioned):
        move = copied(zapfs, source(20, versioned=versioned))
        del move.there.keys["k00"]
        move.there.put("new", b"new", PAST)
        move.there.faults["get_object"] = lambda: [move.there.keys.pop(f"k{number:02}") for number in range(2, 20)]
        assert (move.turns().removed, len(move.listed())) == (0, 21)

    def test_steady_turnover_is_no_loss(self, zapfs, versioned):
        move = copied(zapfs, source(6, versioned=versioned))
        for turn in range(6):
            for number, key in enumerate(list(move.there.keys)[:2]):
                del move.there.keys[key]
                move.there.put(f"new{turn}{number}", b"x", PAST)
            assert move.turns().open == 0
        assert (move.finish(), move.listed()) == ("finished", sorted(move.there.keys))

    @pytest.mark.parametrize("page", [1000, 3])
    def test_they_are_followed_if_the_source_lists_out_of_order(self, zapfs, versioned, page):
        there = source(8, versioned=versioned)
        there.order, there.page = lambda keys: sorted(keys, reverse=True), page
        move = copied(zapfs, there)
        del there.keys["k03"]
        assert move.verify().gone == 1
        assert (move.finish(), move.listed()) == ("finished", sorted(there.keys))

    @pytest.mark.parametrize("error", [GONE, DENIED])
    def test_a_deletion_that_is_not_confirmed_is_not_followed(self, zapfs, versioned, error):
        move = copied(zapfs, source(versioned=versioned))
        del move.there.keys["k01"]
        move.there.faults["head_object"] = fail(error)
        assert (move.turns().open, move.get("k01")) == (1, b"1")


class TestVersions:
    def test_copies_of_a_key_that_the_listing_begins_to_omit_are_kept(self, zapfs):
        there = source()
        there.put("k01", b"newer", PAST + 1)
        move = copied(zapfs, there)
        there.unlisted.add("k01")
        assert (move.turns().removed, len(move.stack("k01")), move.finish()) == (0, 2, "finished")

    def test_deleted_version_is_removed_although_key_was_written_locally(self, zapfs):
        move = copied(zapfs, source())
        move.put("k01", b"mine")
        del move.there.keys["k01"]
        assert (move.turns().removed, len(move.stack("k01")), move.get("k01")) == (1, 1, b"mine")

    @pytest.mark.parametrize("steps", ["put", "pass put", "pass", "", "pass change"])
    def test_a_deleted_null_version_stays_deleted(self, zapfs, steps):
        move = Move(zapfs, source(versioned=False), started=True)
        actions = {
            "put": lambda: move.put("k01", b"mine"),
            "pass": move.turns,
            "change": lambda: move.there.put("k01", b"changed", PAST + 5_000),
        }
        for step in steps.split():
            actions[step]()
        move.delete("k01", "null")
        assert_absent(move, "k01")
        move.turns()
        assert move.verify().is_complete
        assert move.finish() == "finished"
        assert_absent(move, "k01")

    def test_a_rejected_deletion_leaves_no_trace(self, zapfs):
        there = source(locked=True)
        there.keys["k01"][0].lock = RETAINED
        move = copied(zapfs, there)
        with pytest.raises(S3Error, match="AccessDenied"):
            move.delete("k01", there.keys["k01"][0].version)
        assert zapfs.store.notes_scan("migration-removed/", "", 1) == []

    def test_concurrent_requests_get_and_delete_the_versions_they_name(self, zapfs):
        there = OtherStore()
        made = {key: [there.put(key, b"%d" % number, PAST + number) for number in range(3)] for key in "ab"}
        there.faults["get_object"] = lambda: gevent.sleep(0.001)
        move = Move(zapfs, there)
        reads = [gevent.spawn(move.get, "a", version) for version in ("", made["a"][0].version, made["a"][1].version)]
        assert [read.get() for read in reads] == [b"2", b"0", b"1"]
        gevent.joinall([gevent.spawn(move.delete, "b", each.version) for each in made["b"][::-1]], raise_error=True)
        move.run()
        assert move.stack("b") == []

    def test_versioning_that_is_enabled_at_the_source_is_followed(self, zapfs):
        move = copied(zapfs, source(versioned=False))
        move.there.versioned = True
        made = [move.there.put("k01", b"v%d" % number, PAST + 9_000) for number in range(3)]
        assert not move.verify().is_complete
        assert move.finish() == "finished"
        assert [move.get("k01", each.version) for each in made] == [b"v0", b"v1", b"v2"]
        assert (move.get("k01"), move.get("k01", "null"), move.bucket.versioning) == (b"v2", b"1", Versioning.ENABLED)

    def test_new_version_at_the_source_is_not_taken_for_the_null_version(self, zapfs):
        move = Move(zapfs, source(versioned=False), started=True)
        move.there.versioned = True
        move.there.put("k01", b"new", PAST + 9_000)
        for request in (move.get, move.delete):
            with pytest.raises(RemoteUnavailable, match="versioning was enabled at the source"):
                request("k01", "null")
        assert move.get("k02") == b"2"
        move.turns()
        assert (move.finish(), move.get("k01"), move.get("k01", "null")) == ("finished", b"new", b"1")

    def test_version_is_not_copied_as_the_null_version_while_versioning_is_unreadable(self, zapfs):
        move = Move(zapfs, source(versioned=False), started=True)
        move.there.versioned = True
        move.there.put("k01", b"new", PAST + 9_000)
        move.there.denied.add("get_bucket_versioning")
        move.turns()
        with pytest.raises(RemoteUnavailable, match="s3:GetBucketVersioning"):
            move.get("k01")
        assert move.get("k02") == b"2"
        move.there.denied.clear()
        move.turns(3_600)
        assert (move.get("k01"), move.get("k01", "null")) == (b"new", b"1")

    @pytest.mark.parametrize("is_denied", [True, False], ids=["unreadable", "during-a-pass"])
    def test_delete_marker_at_the_source_does_not_remove_a_tagged_copy(self, zapfs, is_denied):
        move = Move(zapfs, source(versioned=False), started=True)
        move.turns()
        amend(move, "k01", tags={"kept": "yes"})

        def enable_and_delete():
            del move.there.faults["list_objects_v2"]
            move.there.versioned = True
            move.there.put("k01", None, PAST + 9_000)

        move.there.faults["list_objects_v2"] = enable_and_delete
        move.there.denied |= {"get_bucket_versioning"} if is_denied else set()
        move.turns()
        move.there.denied.clear()
        move.turns(3_600)
        assert move.finish() == "finished"
        assert [each.attributes.tags for each in move.stack("k01") if not each.delete_marker] == [{"kept": "yes"}]
        assert_absent(move, "k01")

    def test_start_that_was_forced_without_versioning_keeps_its_null_versions(self, zapfs):
        there = source(versioned=False)
        there.versioned = True
        there.put("k01", b"new", PAST + 9_000)
        there.denied.add("get_bucket_versioning")
        move = Move(zapfs, there, started=True, forced=True)
        assert move.get("k01", "null") == b"new"
        there.denied.clear()
        move.turns()
        assert (move.get("k01", "null"), len(move.stack("k01"))) == (b"new", 1)
        move.store.bucket_amend(move.bucket.bucket_id, lambda bucket: replace(bucket, versioning=Versioning.ENABLED))
        (difference,) = move.verify().differences
        assert "noncurrent versions are not migrated" in difference
        with pytest.raises(CommandRefused, match="noncurrent versions are not migrated"):
            move.finish()
        assert move.finish(force=True) == "finished"

    @pytest.mark.parametrize("by_0_2_0", [False, True])
    def test_versioning_can_be_enabled_locally_if_the_source_has_none(self, zapfs, by_0_2_0):
        there = source(versioned=False)
        there.faults["list_object_versions"] = fail(RemoteRefusal("NotImplemented", 501, ""))
        move = Move(zapfs, there, started=True)
        move.store.bucket_amend(move.bucket.bucket_id, lambda bucket: replace(bucket, versioning=Versioning.ENABLED))
        if by_0_2_0:
            configs = {**move.bucket.configs, MIGRATION_CONFIG: replace(move.moving, source_versioned=None).document()}
            zapfs.store.bucket_amend(move.bucket.bucket_id, lambda bucket: replace(bucket, configs=configs))
            move.turns()
        assert (move.get("k01"), len(move.listed())) == (b"1", 4)
        move.put("k02", b"mine")
        move.turns()
        assert (move.finish(), move.bucket.versioning, len(move.stack("k02"))) == ("finished", Versioning.ENABLED, 2)

    def test_stored_state_has_only_the_fields_of_0_2_0_while_it_can(self):
        assert "source_versioned" not in json.loads(MovingBucket("m", "r", "b", 1, source_versioned=True).document())
        assert json.loads(BucketProgress(SourceMarker("k", "", "token")).document())["marker"] == ["k", ""]


class TestListings:
    @pytest.mark.parametrize("page", [1000, 2, 3, 5])
    def test_delete_markers_that_are_listed_last_keep_their_place(self, zapfs, page):
        there = source(3)
        there.markers_last, there.page = True, page
        for second, data in enumerate((b"old", None)):
            there.put("deleted", data, PAST + second)
        for second, data in enumerate((b"1", None, b"2", b"3", None, b"4")):
            there.put("z", data, PAST + second)
        move = copied(zapfs, there)
        assert_absent(move, "deleted")
        for key, stack in there.keys.items():
            assert [each.modified_ms for each in move.stack(key)] == [each.modified_ms for each in stack]
        assert move.verify().is_complete

    @pytest.mark.parametrize("versioned", [True, False])
    def test_an_empty_page_with_a_marker_is_not_the_end(self, zapfs, versioned):
        there = source(versioned=versioned)
        listing, root = there._listing, "ListVersionsResult" if versioned else "ListBucketResult"
        marker = "<NextKeyMarker>a</NextKeyMarker>" if versioned else "<NextContinuationToken>t</NextContinuationToken>"
        empty = f"<{root}><IsTruncated>true</IsTruncated>{marker}</{root}>".encode()
        there._listing = lambda given: listing(given) if {"KeyMarker", "ContinuationToken"} & {*given} else empty
        move = Move(zapfs, there)
        assert (len(move.listed()), move.get("k01"), move.run().copied) == (4, b"1", 3)

    def test_google_cloud_storage_is_asked_for_the_format_of_s3(self):
        class Google(OtherStore):
            def call(self, operation, headers={}, /, **given):  # noqa: B006
                is_s3 = headers.get("x-amz-interop-list-objects-format") == "enabled"
                return super().call(operation if is_s3 else "list_objects_v2", **given)

        there = Google()
        made = [there.put("k", b"%d" % number, PAST).version for number in range(2)]
        assert [each.version for each in SourceBucket(there, NAME, versioned=True).versions_of(b"k")] == made[::-1]

    def test_all_pages_of_buckets_are_migrated(self, zapfs):
        there = source(0)
        there.buckets, there.page = [f"bucket-{number}" for number in range(5)], 2
        started = migrations_of(zapfs, there).start(MigrationRequest("m", "old", "owner"), dry_run=True)
        assert list(started.migration.buckets) == there.buckets

    def test_a_bucket_of_another_region_is_named_as_such(self, zapfs):
        there = source(0)
        there.faults[NAME] = fail(RemoteRefusal("PermanentRedirect", 301, "", "eu-west-1"))
        with pytest.raises(CommandRefused, match=r"photos is in the region eu-west-1.*a remote for each region"):
            migrations_of(zapfs, there).start(MigrationRequest("m", "old", "owner", [NAME]), dry_run=True)


class TestProtection:
    @pytest.mark.parametrize("scheme", ["AES256", "aws:kms", "aws:kms:dsse"])
    @pytest.mark.parametrize("parts", [(), (5 * MIB, 7)])
    def test_an_encrypted_object_is_encrypted_locally(self, zapfs, scheme, parts):
        there, data = OtherStore(), os.urandom(sum(parts) or 50)
        made = there.put("k", data, PAST, **{SSE: scheme})
        if parts:
            made.split(*parts)
        move = Move(zapfs, there)
        described = move.objects.head(zapfs.call(), ObjectRef(NAME, b"k"), ReadSelection()).version
        request = CopyRequest(ObjectRef(NAME, b"k"), ReadSelection(), ObjectRef(NAME, b"copy"), NO_WRITE_OPTIONS)
        move.copying.copy(zapfs.call(), request)
        assert (move.get("k"), move.get("copy")) == (data, data)
        assert described.attributes.encryption.scheme == move.stack("k")[0].attributes.encryption.scheme == "AES256"

    def test_an_interrupted_unencrypted_copy_of_an_encrypted_object_starts_again(self, zapfs):
        there = OtherStore()
        made = there.put("k", bytes(5 * MIB + 1), PAST)
        made.split(5 * MIB, 1)
        there.faults["get_object"] = lambda: there.asked.count("get_object") == 2 and fail(GONE)()
        move = Move(zapfs, there)
        assert move.run().failed == 1
        made.headers = {SSE: "AES256"}
        assert move.run().failed == 0
        assert move.stack("k")[0].attributes.encryption is not None

    @pytest.mark.parametrize("operation", ["get_object_retention", "get_object_legal_hold", "get_object_tagging"])
    def test_an_object_whose_lock_or_tags_cannot_be_read_is_not_copied(self, zapfs, operation):
        there = source(1, locked=True)
        there.keys["k00"][0].lock, there.keys["k00"][0].tags = RETAINED, {"secret": "yes"}
        there.denied.add(operation)
        move = copied(zapfs, there)
        ((_, _, reason),) = move.turns().failures
        assert (move.stack("k00"), "grant the remote's access key s3:GetObject" in reason) == ([], True)
        assert "cannot be copied now" in move.admin.find("m").migration.remarks[NAME][0]
        with pytest.raises(RemoteUnavailable):
            move.delete("k00", there.keys["k00"][0].version)
        assert move.finish() == "finishing"
        there.denied.clear()
        assert move.finish() == "finished"
        attributes = move.stack("k00")[0].attributes
        assert (attributes.lock, attributes.tags) == (ObjectLock("COMPLIANCE", FUTURE), {"secret": "yes"})

    def test_an_object_whose_tags_are_counted_but_not_returned_is_not_copied(self, zapfs):
        there = source(1)
        there.keys["k00"][0].tags = {"secret": "yes"}
        there.faults["get_object_tagging"] = fail(RemoteRefusal("NotImplemented", 501, ""))
        assert "returns none" in Move(zapfs, there).run().failures[0][2]

    @pytest.mark.parametrize("lock", [RETAINED, HELD])
    def test_a_locked_object_waits_until_the_bucket_has_object_lock(self, zapfs, lock):
        there = source(1)
        there.keys["k00"][0].lock = lock
        move = copied(zapfs, there)
        assert ("no Object Lock" in move.turns().failures[0][2], move.stack("k00")) == (True, [])
        there.settings["get_object_lock_configuration"] = LOCK
        assert (move.turns().open, move.bucket.object_lock) == (0, True)
        with pytest.raises(S3Error, match="AccessDenied"):
            move.delete("k00", there.keys["k00"][0].version)

    @pytest.mark.parametrize("error", [GONE, DENIED, RemoteRefusal("ExpiredToken", 400, "")])
    @pytest.mark.parametrize(
        "setting", ["bucket_versioning", "object_lock_configuration", "bucket_policy", "bucket_encryption"]
    )
    def test_an_unreadable_protective_setting_stops_the_start(self, zapfs, setting, error):
        there = source()
        there.faults[f"get_{setting}"] = fail(error)
        with pytest.raises(CommandRefused, match="cannot be read"):
            Move(zapfs, there, started=True)
        assert zapfs.store.buckets_scan("", "", "", 1) == []

    def test_proxy_error_page_is_not_an_absent_setting_unless_forced(self, zapfs):
        there = source()
        there.settings["get_bucket_policy"] = "<html>Please sign in</html>"
        admin, request = migrations_of(zapfs, there), MigrationRequest("m", "old", "owner")
        with pytest.raises(CommandRefused, match="policy: cannot be read"):
            admin.start(request, dry_run=False)
        assert "cannot be read" in admin.start(request._replace(force=True), dry_run=False).migration.remarks[NAME][0]

    def test_a_denying_policy_that_cannot_be_stored_stops_the_start(self, zapfs):
        there = source()
        there.settings["get_bucket_policy"] = policy(principal={"AWS": "arn:aws:iam::999999999999:user/unknown"})
        with pytest.raises(CommandRefused, match="requests that it denies would be allowed"):
            Move(zapfs, there, started=True)

    def test_a_public_policy_that_the_source_blocks_stays_blocked(self, zapfs):
        there = source()
        block = "<PublicAccessBlockConfiguration><RestrictPublicBuckets>true</RestrictPublicBuckets>"
        there.settings["get_bucket_policy"] = policy("Allow")
        there.settings["get_public_access_block"] = f"{block}</PublicAccessBlockConfiguration>"
        assert b"<RestrictPublicBuckets>true" in copied(zapfs, there).bucket.configs["publicAccessBlock"]


class TestParts:
    @pytest.mark.parametrize("sizes", [(6 * MIB, 5 * MIB, 2 * MIB), (5 * MIB, 5 * MIB + 1, 100), (0,), (5 * MIB, 0)])
    def test_parts_keep_their_sizes_before_and_after_the_copy(self, zapfs, sizes):
        there, data = OtherStore(), os.urandom(sum(sizes))
        there.put("k", data, PAST).split(*sizes)
        move = Move(zapfs, there)
        for _ in range(2):
            selections = [ReadSelection(part_number=number + 1) for number in range(len(sizes))]
            assert (
                tuple(move.objects.head(zapfs.call(), ObjectRef(NAME, b"k"), each).length for each in selections)
                == sizes
            )
            assert (move.run().failed, move.get("k")) == (0, data)

    def test_damaged_parts_are_rejected(self, zapfs):
        there = OtherStore()
        made = there.put("k", bytes(5 * MIB + 3), PAST)
        made.split(5 * MIB + 1, 2)
        made.data = bytes(5 * MIB) + b"abc"
        assert "does not match its ETag" in Move(zapfs, there).run().failures[0][2]

    def test_data_that_does_not_match_the_checksum_is_rejected(self, zapfs):
        there = OtherStore()
        there.put("k", b"data", PAST, x_amz_checksum_crc32="AAAAAA==")
        assert "does not match the checksum" in Move(zapfs, there).run().failures[0][2]


class TestErrorsForClients:
    @pytest.mark.parametrize("operation", ["list_object_versions", "get_object"])
    @pytest.mark.parametrize(
        "error", [GONE, DENIED, RemoteRefusal("NoSuchBucket", 404, ""), RemoteRefusal("404", 404, "")]
    )
    def test_a_failing_source_is_503_with_the_cause(self, zapfs, operation, error):
        move = Move(zapfs, source())
        move.there.faults[operation] = fail(error)
        with pytest.raises(RemoteUnavailable) as raised:
            move.get("k01")
        response = s3_error_of(raised.value)
        assert (response.code, "migrate status" in response.message, "http" in response.message) == (
            "ServiceUnavailable",
            True,
            False,
        )

    def test_an_object_that_is_replaced_during_the_request_is_found(self, zapfs):
        move = Move(zapfs, source(versioned=False))
        move.there.faults["get_object"] = lambda: move.there.put("k01", b"replaced", PAST + 9_000)
        assert move.get("k01") == b"replaced"

    def test_an_archived_object_is_named_as_such(self, zapfs):
        move = Move(zapfs, source())
        move.there.faults["get_object"] = fail(RemoteRefusal("InvalidObjectState", 403, ""))
        with pytest.raises(S3Error, match=r"InvalidObjectState.*restore it there"):
            move.get("k01")
        assert "archived" in move.run().failures[0][2]

    def test_a_worker_that_does_not_know_the_remote_yet_waits_for_it(self, zapfs, monkeypatch):
        move = Move(zapfs, source())
        monkeypatch.setattr(move.there, "get", lambda _: fail(ABSENT)())

        def read(catch_up: Callable[[], object]) -> Version:
            store = ReadThroughStore(
                zapfs.store, ReadThrough(zapfs.store, lambda: move.copier, lambda: move.there, catch_up)
            )
            return store.current_with_content(store.bucket_get(NAME).bucket_id, b"k01")[0]

        with pytest.raises(RemoteUnavailable, match="was removed"):
            read(lambda: None)
        assert read(monkeypatch.undo).size == 1

    def test_an_append_is_rejected_with_the_cause(self, zapfs):
        move = Move(zapfs, source(versioned=False))
        appender = ObjectAppender(move.store, zapfs.blobs, move.objects, move.objects._guard, zapfs.drafts)
        body = UploadBody(BytesBody(b"more"), NOTHING_DECLARED)
        with pytest.raises(S3Error, match=r"InvalidRequest.*migration"):
            appender.append(zapfs.call(), ObjectRef(NAME, b"k01"), NO_WRITE_OPTIONS, body, 1)


CHANGES: dict[str, tuple[Callable[[Stored], object], str]] = {
    "tags": (lambda stored: setattr(stored, "tags", {"new": "tag"}), "its tags differ"),
    "retention": (lambda stored: setattr(stored, "lock", RETAINED), "retention is COMPLIANCE until"),
    "hold": (lambda stored: setattr(stored, "lock", HELD), "legal hold only at the source"),
    "encryption": (lambda stored: setattr(stored, "headers", {SSE: "AES256"}), "encrypted at the source"),
    "metadata": (lambda stored: setattr(stored, "headers", {"x-amz-meta-n": "1"}), "metadata: n"),
    "headers": (lambda stored: setattr(stored, "headers", {"cache-control": "no-store"}), "headers: cache-control"),
}


class TestVerifyAndFinish:
    @pytest.mark.parametrize("name", CHANGES)
    def test_a_changed_version_is_reported_then_repaired_or_blocks_the_finish(self, zapfs, name):
        there = source(locked=True)
        there.put("k01", b"newer", PAST + 1)
        move, (change, text) = copied(zapfs, there), CHANGES[name]
        assert move.verify().is_complete
        change(there.keys["k01"][1])
        found = move.compare()
        assert (found.different, found.is_complete, text in found.differences[0]) == (1, False, True)
        if name in ("tags", "retention", "hold"):
            assert (move.finish(), move.verify().is_complete) == ("finished", True)
        else:
            assert (move.finish(), move.turns().obstacle) == ("finishing", Obstacle.DIFFERENCES)
            assert move.finish(force=True) == "finished"
            assert text in move.turns().problem

    def test_the_pass_after_a_comparison_repairs_tags(self, zapfs):
        move = copied(zapfs, source())
        move.there.keys["k01"][0].tags = {"new": "tag"}
        assert move.verify().different == 1
        move.turns()
        assert (move.verify().is_complete, move.stack("k01")[0].attributes.tags) == (True, {"new": "tag"})

    def test_local_changes_are_kept_and_only_a_weaker_lock_is_a_difference(self, zapfs):
        there = source(locked=True)
        there.keys["k03"][0].lock = HELD
        move = copied(zapfs, there)
        amend(move, "k01", tags={"mine": "1"})
        amend(move, "k02", lock=ObjectLock("GOVERNANCE", FUTURE))
        assert (move.verify().changed_here, move.verify().is_complete) == (2, True)
        amend(move, "k03", lock=ObjectLock(hold_off=True))
        assert (move.finish(), move.finish(force=True)) == ("finishing", "finished")
        attributes: list[Attributes] = [move.stack(key)[0].attributes for key in ("k01", "k02", "k03")]
        assert (attributes[0].tags, attributes[1].lock.mode, attributes[2].lock.legal_hold) == (
            {"mine": "1"},
            "GOVERNANCE",
            False,
        )

    def test_a_migration_of_0_2_0_only_strengthens_locks(self, zapfs):
        move = copied(zapfs, source(locked=True))
        zapfs.store.note_put(settings_note("m", NAME), None)
        zapfs.store.version_amend(
            move.bucket.bucket_id, b"k01", None, lambda each: replace(each.attributes, tags={"a": "b"})
        )
        move.there.keys["k01"][0].lock = RETAINED
        assert move.finish() == "finishing"
        attributes = move.stack("k01")[0].attributes
        assert (attributes.tags, attributes.lock.mode) == ({"a": "b"}, "COMPLIANCE")

    @pytest.mark.parametrize("operation", ["head_object", "get_object_tagging", "get_object_retention"])
    @pytest.mark.parametrize("error", [GONE, DENIED])
    def test_unverifiable_migration_is_not_complete(self, zapfs, operation, error):
        move = copied(zapfs, source(locked=True))
        move.there.faults[operation] = fail(error)
        found = move.verify()
        assert (found.unchecked, found.same, found.is_complete, move.finish()) == (4, 0, False, "finishing")

    def test_objects_that_the_version_listing_omits_are_found(self, zapfs):
        there = source()
        there.unlisted.add("k01")
        move = copied(zapfs, there)
        assert (move.verify().missing, move.finish()) == (1, "finishing")

    def test_a_delete_marker_that_the_version_listing_omits_is_found(self, zapfs):
        move = copied(zapfs, source())
        move.there.put("k01", None, PAST + 1)
        row = move.there._row
        move.there._row = lambda key, each, versions: row(key, each, versions) if each.data else ""
        assert ("returns 404" in move.verify().differences[0], move.finish()) == (True, "finishing")

    @pytest.mark.parametrize(
        ("change", "text"),
        [
            (lambda there: there.settings.update(get_bucket_tagging=TAGS % "b"), "tags: differs from the source"),
            (lambda there: there.settings.pop("get_bucket_policy"), "policy: removed at the source"),
            (lambda there: there.settings.update(get_bucket_policy=policy("Allow")), "policy: differs"),
            (lambda there: there.denied.add("get_bucket_cors"), "CORS rules: cannot be read"),
            (lambda there: there.faults.update(get_bucket_encryption=fail(GONE)), "encryption: cannot be read"),
        ],
    )
    def test_settings_that_differ_or_cannot_be_read_block_the_finish(self, zapfs, change, text):
        there = source()
        there.settings |= {"get_bucket_tagging": TAGS % "a", "get_bucket_policy": policy()}
        move = copied(zapfs, there)
        assert move.verify().is_complete
        change(there)
        found = move.verify()
        assert (found.is_complete, found.differences[0][: len(text)]) == (False, text)
        with pytest.raises(CommandRefused, match=text):
            move.finish()
        assert move.finish(force=True) == "finished"

    def test_a_bucket_that_is_created_at_the_source_is_reported(self, zapfs):
        move = copied(zapfs, source())
        move.there.buckets.append("later")
        assert move.admin.verify("m")["unmigrated"] == ["later"]
        with pytest.raises(CommandRefused, match="later: this source bucket is not migrated"):
            move.finish()
        move.admin.start(MigrationRequest("second", "old", "owner", ["later"]), dry_run=False)
        assert move.finish() == "finished"


class TestFailingPasses:
    @pytest.mark.parametrize(
        ("error", "obstacle"),
        [
            (GONE, Obstacle.SOURCE_UNREACHABLE),
            (RemoteRefusal("NoSuchBucket", 404, ""), Obstacle.SOURCE_ERROR),
            (Full("the disk is full"), Obstacle.LOCAL_STORAGE),
            (ZeroDivisionError("a bug"), Obstacle.INTERNAL_ERROR),
        ],
    )
    def test_they_back_off_show_the_reason_and_starve_no_other_bucket(self, zapfs, error, obstacle):
        there = source()
        broken = [f"broken-{number}" for number in range(5)]  # more than are passed at once
        there.buckets += broken
        move = Move(zapfs, there, started=True)
        there.faults |= dict.fromkeys(broken, fail(error))
        assert move.turns().copied == 4
        for name in broken:
            progress = move.admin.find("m").progress[name]
            assert (progress.obstacle, str(error) in progress.problem) == (obstacle, True)
        attempts = []
        for _ in range(16):
            move.turns(1)
            attempts.append(len(move.logged) // len(broken))
        assert attempts == [1] * 4 + [2] * 10 + [3] * 2
        there.faults.clear()
        move.turns()
        assert {progress.obstacle for progress in move.admin.find("m").progress.values()} == {None}

    def test_another_node_takes_over_many_buckets_from_one_that_does_not_reach_the_source(self, zapfs):
        there = source(0)
        there.buckets += [f"bucket-{number}" for number in range(40)]
        move = Move(zapfs, there, started=True)
        there.faults["get_bucket_versioning"] = fail(GONE)
        move.turns()
        assert zapfs.store.lease_take(MIGRATION_NOTES + "m", "other", zapfs.now_ms, 1)

    def test_a_bug_with_one_key_fails_only_that_key(self, zapfs):
        move = Move(zapfs, source(), started=True)
        move.there.faults["k01"] = fail(KeyError("a bug"))
        progress = move.turns()
        assert (progress.copied, progress.failures[0][2]) == (3, "internal error: KeyError: 'a bug'")

    def test_a_removed_remote_is_shown(self, zapfs, monkeypatch):
        move = Move(zapfs, source(), started=True)
        monkeypatch.setattr(move.there, "get", lambda _: fail(Missing("there is no remote old"))())
        assert "there is no remote old" in move.turns().problem

    def test_unreadable_notes_stop_no_migration(self, zapfs):
        move = Move(zapfs, source(), started=True)
        zapfs.store.note_put(MIGRATION_NOTES + "a", b"{")
        zapfs.store.note_put(progress_note("m", NAME), b"{")
        assert (move.turns().copied, len(move.logged)) == (4, 1)

    def test_progress_that_cannot_be_saved_backs_off(self, zapfs, monkeypatch):
        move = Move(zapfs, source(), started=True)
        monkeypatch.setattr(zapfs.store, "note_put", lambda *_: fail(Full("no space"))())
        move.turns()
        assert (move.there.asked.count("get_bucket_versioning"), "no space" in move.logged[-1]["reason"]) == (2, True)

    @pytest.mark.parametrize("error", [GONE, RemoteRefusal("NoSuchBucket", 404, "")])
    @pytest.mark.parametrize("has_passed", [True, False])
    def test_only_force_finishes_without_the_source_and_only_after_one_pass(self, zapfs, error, has_passed):
        move = copied(zapfs, source()) if has_passed else Move(zapfs, source(), started=True)
        move.there.faults[NAME] = fail(error)
        with pytest.raises(CommandRefused):
            move.finish()
        assert move.finish(force=True) == ("finished" if has_passed else "finishing")
        assert ("the last pass failed" if has_passed else "migrate cancel m") in move.turns().problem


class TestRules:
    @pytest.mark.parametrize(
        ("actions", "kept", "changes", "omissions"),
        [
            (
                "<Expiration><Days>3</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
                "<Days>3<",
                1,
                0,
            ),
            (
                "<NoncurrentVersionExpiration><NewerNoncurrentVersions>3</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
                "<NoncurrentDays>1<",
                1,
                0,
            ),
            ("<Transition><StorageClass>COLD</StorageClass></Transition>", "<Days>0<", 0, 0),
            (
                "<Transition><StorageClass>OTHER</StorageClass></Transition><Expiration><Days>3</Days></Expiration>",
                "<Days>3<",
                0,
                1,
            ),
            ("<DelMarkerExpiration><Days>3</Days></DelMarkerExpiration>", "", 0, 1),
            ("<Filter><Unknown>x</Unknown></Filter><Expiration><Days>3</Days></Expiration>", "", 0, 1),
            (
                "<Filter><And><Prefix>a/</Prefix></And></Filter><Expiration><Days>3</Days></Expiration>",
                "<Prefix>a/<",
                0,
                0,
            ),
        ],
    )
    def test_a_lifecycle_rule_of_minio_costs_no_other(self, actions, kept, changes, omissions):
        plain = "<Rule><Status>Enabled</Status><Prefix>p/</Prefix><Expiration><Days>9</Days></Expiration></Rule>"
        rules = f"{plain}<Rule><ID>odd</ID><Status>Enabled</Status>{actions}</Rule>"
        found = translate_lifecycle(f"<LifecycleConfiguration>{rules}</LifecycleConfiguration>".encode(), "COLD".__eq__)
        stored = (found.document or b"").decode()
        assert ("<Prefix>p/<" in stored, "<ID>odd<" in stored, kept in stored) == (True, bool(kept), True)
        assert (len(found.changes), len(found.omissions)) == (changes, omissions)
        assert all(line.startswith("rule odd: ") for line in found.changes + found.omissions)

    def test_unknown_events_and_targets_cost_no_other_notification(self):
        events = "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectAccessed:*</Event>"
        rules = "".join(
            f"<QueueConfiguration><Queue>{arn}</Queue>{events}</QueueConfiguration>" for arn in ("arn:x", TARGET)
        )
        found = translate_notifications(
            f"<NotificationConfiguration>{rules}</NotificationConfiguration>".encode(), [TARGET]
        )
        assert (TARGET.encode() in found.document, b"Accessed" in found.document) == (True, False)
        assert ("s3:ObjectAccessed:*" in found.changes[0], "arn:x" in found.omissions[0]) == (True, True)

    def test_a_rule_that_was_left_out_differs_until_the_operator_configures_the_setting(self, zapfs):
        there = source()
        rule = "<Rule><Status>Enabled</Status><Filter/><DelMarkerExpiration><Days>3</Days></DelMarkerExpiration></Rule>"
        there.settings["get_bucket_lifecycle_configuration"] = (
            f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>"
        )
        move = copied(zapfs, there)
        assert move.verify().differences == ["lifecycle rules: not completely migrated; configure it locally"]
        own = f"<LifecycleConfiguration>{rule.replace('DelMarker', '')}</LifecycleConfiguration>".encode()
        zapfs.store.bucket_amend(
            move.bucket.bucket_id, lambda each: replace(each, configs={**each.configs, "lifecycle": own})
        )
        assert move.verify().is_complete


def test_a_source_that_was_restored_from_a_backup_replaces_and_deletes_no_copy(zapfs):
    there = source(6, versioned=False)
    there.server, backup = "MinIO", dict(there.keys)
    there.put("k00", b"newer", PAST + 5000)
    there.put("late", b"late", PAST + 5000)
    move = copied(zapfs, there)
    there.keys = backup
    progress = move.turns()
    assert (move.get("k00"), move.get("late")) == (b"newer", b"late")
    assert [(key, "older" in reason) for key, _, reason in progress.failures] == [("k00", True), ("late", True)]
    assert (move.verify().is_complete, move.finish()) == (False, "finishing")
    there.put("k00", b"newest", PAST + 9000)
    there.put("late", b"late", PAST + 9000)
    assert (move.finish(), move.get("k00")) == ("finished", b"newest")


@pytest.mark.parametrize("order", [sorted, lambda keys: sorted(keys, reverse=True)], ids=["in order", "out of order"])
def test_a_replica_of_another_site_is_not_deleted_as_a_copy(zapfs, order):
    there = source()
    there.order = order
    move = copied(zapfs, there)
    origin = VersionOrigin(b"r" * 16, 7, PAST, "")
    options = WriteOptions(Attributes(replication=Replication(True)), origin=origin)
    zapfs.objects.put(zapfs.call(), ObjectRef(NAME, b"k01r"), options, UploadBody(BytesBody(b"r"), NOTHING_DECLARED))
    assert (move.turns().removed, move.finish(), move.get("k01r")) == (0, "finished", b"r")


@pytest.mark.parametrize("code", ["404", "", "NoSuchKey"])
@pytest.mark.parametrize("operation", ["get_bucket_versioning", "get_bucket_policy", "get_bucket_encryption"])
def test_a_404_that_does_not_name_the_setting_does_not_mean_that_it_is_absent(zapfs, operation, code):
    there = source()
    there.faults[operation] = fail(RemoteRefusal(code, 404, ""))
    with pytest.raises(CommandRefused, match="cannot be read"):
        Move(zapfs, there, started=True)


def test_a_404_without_a_code_is_accepted_for_cors_rules(zapfs):
    there = source()
    there.faults["get_bucket_cors"] = fail(RemoteRefusal("404", 404, "Not Found"))
    assert copied(zapfs, there).finish() == "finished"


def test_finish_translates_a_verbatim_copy_of_the_policy_of_minio(zapfs):
    there = source()
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Resource": [f"arn:aws:s3:::{NAME}/*"]}
    actions = ["s3:GetObject", "s3:PutObject"]
    one, other = (
        json.dumps({"Version": "2012-10-17", "Statement": [{**statement, "Action": each}]})
        for each in (actions, actions[::-1])
    )
    there.server, there.settings["get_bucket_policy"] = "MinIO", one
    move = copied(zapfs, there)
    translated = move.bucket.configs["policy"]
    zapfs.store.bucket_amend(
        move.bucket.bucket_id, lambda old: replace(old, configs={**old.configs, "policy": other.encode()})
    )
    assert "`migrate finish` translates it" in move.verify().differences[0]
    assert (move.finish(), move.bucket.configs["policy"]) == ("finished", translated)


def test_backup_from_before_the_end_of_a_migration_is_reported(zapfs):
    move = Move(zapfs, OtherStore(versioned=False), started=True)
    settings = SimpleNamespace(server_backup_to="to", server_backup_metadata_only=False, server_backup_interval_s=2**32)
    history = BackupHistory(zapfs.store, settings)
    history.record("to", complete_ms=zapfs.now_ms)
    assert [each.code for each in history.conditions()] == ["no_backup"]
    move.turns()
    assert (move.finish(), [each.code for each in history.conditions()]) == ("finished", ["no_backup"])
    assert history.protection()["protected"] == "partly"
    history.record("to", complete_ms=zapfs.now_ms)
    assert (list(history.conditions()), history.protection()["protected"]) == ([], "everything")
    zapfs.store.note_put("migration/damaged", b"{")
    assert history.protection()["protected"] == "partly"
