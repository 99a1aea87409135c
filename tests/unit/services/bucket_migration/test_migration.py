"""Buckets that move in from another store: what clients see meanwhile, and what is copied in the end."""

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent.event import Event

from app.core.errors import Missing, S3Error, Unavailable
from app.core.model import Bucket, Version, Versioning
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.listing import ListingQuery
from app.core.s3.migration import MIGRATION_NOTES, BucketProgress, Migration, moving_bucket, progress_note
from app.core.s3.versions import MIGRATION_CONFIG, version_ref_of, version_ref_text, version_text
from app.ports.remotes import RemoteRefusal
from app.services.bucket_migration.admin import Migrations
from app.services.bucket_migration.worker import MigrationJob
from app.services.context import ObjectRef
from app.services.s3.copy import CopyRequest
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import InProcessServer
from tests.support.remotes.migrated_bucket import NAME, Move
from tests.support.remotes.migration_source import GONE, OtherStore, fail
from tests.support.restarts import restarting_after


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path)
    yield made
    made.check()
    made.close()


@pytest.fixture(params=[True, False], ids=["versioned", "unversioned"])
def move(zapfs: InProcessServer, request: pytest.FixtureRequest) -> Move:
    there = OtherStore(request.param)
    for number in range(12):
        there.put(f"d{number % 3}/{number:02} ü&%", b"%d" % number, zapfs.now_ms - 5_000 + number)
    return Move(zapfs, there)


FIRST, SECOND, THIRD = "d0/00 ü&%", "d1/01 ü&%", "d2/02 ü&%"


def refuse_any(version: Version | None) -> None:
    if version is not None:
        raise S3Error("PreconditionFailed")


class TestBeforeItIsCopied:
    def test_source_objects_appear_local(self, move: Move) -> None:
        assert move.get(FIRST) == b"0"
        assert move.listed() == sorted(move.there.keys)
        assert move.listed(delimiter=b"/") == ["d0/", "d1/", "d2/"]
        assert move.listed(prefix=b"d1/", keys_max=2, after=SECOND.encode()) == ["d1/04 ü&%", "d1/07 ü&%"]
        with pytest.raises(S3Error, match="NoSuchKey"):
            move.get("absent")

    def test_an_object_is_fetched_once(self, move: Move) -> None:
        readers = [gevent.spawn(move.get, FIRST) for _ in range(5)]
        assert {reader.get() for reader in readers} == {b"0"}
        assert move.there.asked.count("get_object") == 1

    @pytest.mark.parametrize("method", ["current", "current_with_content"])
    def test_object_copied_concurrently_by_another_process_is_found(
        self, move: Move, method: str, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        read = getattr(move.zapfs.store, method)

        def miss_it(*place: bytes) -> object:
            monkeypatch.undo()
            with pytest.raises(Missing):
                read(*place)
            move.run()
            raise Missing("it was not there")

        monkeypatch.setattr(move.zapfs.store, method, miss_it)
        found = getattr(move.store, method)(move.store.bucket_get(NAME).bucket_id, FIRST.encode())
        assert (found if method == "current" else found[0]).size == 1

    @pytest.mark.parametrize("is_written_again", [False, True])
    def test_a_copy_that_a_client_deleted_meanwhile_is_removed_but_not_the_clients_new_object(
        self, move: Move, is_written_again: bool, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        copy = move.copier._copy_whole

        def copy_while_a_client_deletes(*arguments: Any) -> None:
            monkeypatch.undo()
            move.get(FIRST)
            move.delete(FIRST, version_ref_text(version_ref_of(move.stack(FIRST)[0])))
            copy(*arguments)
            if is_written_again:
                move.put(FIRST, b"mine")

        monkeypatch.setattr(move.copier, "_copy_whole", copy_while_a_client_deletes)
        assert move.run().failed == 0
        assert [version.size for version in move.stack(FIRST)] == ([4] if is_written_again else [])

    def test_conditions_apply_to_objects_still_at_source(self, move: Move) -> None:
        with pytest.raises(S3Error, match="PreconditionFailed"):
            move.put(FIRST, b"new", refuse_any)
        move.put("absent", b"new", refuse_any)
        assert "get_object" not in move.there.asked

    def test_writes_and_deletions_stay(self, move: Move) -> None:
        move.put(FIRST, b"mine")
        move.delete(SECOND)
        move.get(THIRD)
        move.delete(THIRD)
        for _ in range(2):
            assert move.get(FIRST) == b"mine"
            assert not {SECOND, THIRD} & set(move.listed())
            for key in (SECOND, THIRD):
                with pytest.raises(S3Error, match="NoSuchKey"):
                    move.get(key)
            assert move.run().failed == 0
        assert move.compare().is_complete

    @pytest.mark.parametrize("size", [3, 9_000_000])
    def test_object_still_at_source_can_be_copied(self, move: Move, size: int) -> None:
        data = os.urandom(size)
        move.there.put("large", data, move.zapfs.now_ms - 5_000)
        call = move.zapfs.call()
        source, target = ObjectRef(NAME, b"large"), ObjectRef(NAME, b"copy")
        move.copying.copy(call, CopyRequest(source, ReadSelection(), target, NO_WRITE_OPTIONS))
        assert move.get("copy") == data

    def test_unreachable_source_is_not_reported_as_missing_object(self, move: Move) -> None:
        move.there.faults["list_object_versions"] = move.there.faults["list_objects_v2"] = fail(GONE)
        with pytest.raises(Unavailable):
            move.get(FIRST)
        with pytest.raises(Unavailable):
            move.listed()
        move.put(FIRST, b"mine")
        assert move.get(FIRST) == b"mine"

    def test_unversioned_bucket_responds_as_unversioned(self, zapfs: InProcessServer) -> None:
        there = OtherStore(versioned=False)
        there.put("k", b"1", zapfs.now_ms - 9_000)
        move = Move(zapfs, there)
        assert move.store.bucket_get(NAME).versioning is Versioning.OFF
        move.delete("k")
        rows = move.listing.versions(zapfs.call(), NAME, "", ListingQuery()).page.items
        assert rows == []
        move.store.bucket_amend(move.bucket.bucket_id, lambda bucket: replace(bucket, configs={**bucket.configs}))
        assert move.bucket.versioning is Versioning.SUSPENDED
        move.store.bucket_amend(move.bucket.bucket_id, lambda found: replace(found, versioning=Versioning.ENABLED))
        assert move.store.bucket_get(NAME).versioning is Versioning.ENABLED


class TestCopies:
    def test_versions_keep_their_order_ids_times_and_headers(self, zapfs: InProcessServer) -> None:
        there, second = OtherStore(), zapfs.now_ms - 60_000
        made = [there.put("k", b"%d" % number, second, x_amz_meta_n=str(number)) for number in range(3)]
        there.put("k", None, second)
        made.append(there.put("k", b"last", second, content_type="text/plain", x_amz_tagging_count="1"))
        move = Move(zapfs, there)
        move.run()
        stack = move.stack("k")
        assert [version.delete_marker for version in stack] == [False, True, False, False, False]
        assert [version.modified_ms for version in stack] == [second] * 5
        assert [move.get("k", one.version) for one in made] == [b"0", b"1", b"2", b"last"]
        assert move.get("k", version_text(stack[0])) == b"last"
        assert (stack[0].attributes.tags, stack[0].attributes.headers) == ({"a": "b"}, {"content-type": "text/plain"})
        assert stack[2].attributes.metadata == {"n": "2"}
        there.put("k", b"newer", second)
        move.run()
        assert move.get("k") == b"newer"
        assert move.compare().is_complete

    @pytest.mark.parametrize("keeps_ids", [True, False])
    def test_ids_of_minio_are_listing_markers_and_are_shown_unless_0_4_0_began(self, zapfs, keeps_ids) -> None:
        there = OtherStore()
        there.server = "MinIO"
        ids = [there.put("k", data, zapfs.now_ms - 9_000).version for data in (b"A", b"B", None, b"C")][::-1]
        move = Move(zapfs, there, started=keeps_ids)

        def listed(marker: str = "") -> list[str]:
            query = ListingQuery(after=b"k" if marker else b"")
            page = move.listing.versions(zapfs.call(), "photos", "", query, marker).page
            return [version_text(version) for version in page.items]

        shown = listed()
        assert (shown == ids, listed(ids[0]), move.stack("k")) == (keeps_ids, shown[1:], [])
        move.run()
        assert (listed(), listed(ids[1]), listed(shown[1])) == (shown, shown[2:], shown[2:])
        for version in ids[:2]:
            move.delete("k", version)
        assert listed(ids[1]) == shown[2:]
        move.put("k", b"own")
        assert (len(listed()[0]), listed()[1:]) == (32, shown[2:])

    def test_locally_removed_version_is_never_restored(self, zapfs: InProcessServer) -> None:
        there = OtherStore()
        old, new = there.put("k", b"old", zapfs.now_ms - 9_000), there.put("k", b"new", zapfs.now_ms - 8_000)
        move = Move(zapfs, there)
        move.delete("k", new.version)
        assert move.get("k") == b"old"
        move.run()
        move.run()
        assert [version_text(version) for version in move.stack("k")] == [version_text(move.stack("k")[0])]
        assert (move.get("k"), move.compare().changed_here) == (b"old", 1)
        move.delete("k", old.version)
        with pytest.raises(S3Error, match="NoSuchKey"):
            move.get("k")

    def test_changes_at_source_are_followed(self, move: Move) -> None:
        move.run()
        now_ms = move.zapfs.now_ms
        move.there.put(FIRST, b"changed", now_ms - 60_000)  # older than before, as after `rclone sync`
        move.there.put("new", b"new", now_ms + 3_600_000)  # a clock that is an hour ahead
        move.there.put(SECOND, None, now_ms)
        move.run()
        assert (move.get(FIRST), move.get("new")) == (b"changed", b"new")
        with pytest.raises(S3Error, match="NoSuchKey"):
            move.get(SECOND)
        move.put("new", b"mine")
        move.there.put("new", b"newest", now_ms + 7_200_000)
        move.run()
        assert move.get("new") == b"mine"

    def test_objects_lost_at_source_are_kept_locally(self, move: Move) -> None:
        move.run()
        kept = dict(move.there.keys)
        move.there.keys.clear()
        progress = move.run()
        assert (progress.removed, progress.failed) == (0, 12)
        assert len(move.listed()) == 12
        move.there.keys.update(kept)
        del move.there.keys[FIRST]
        assert move.run().removed == 1
        assert FIRST not in move.listed()

    def test_large_object_resumes_after_crash_with_same_parts(self, zapfs: InProcessServer) -> None:
        there, data = OtherStore(), os.urandom(12 << 20)
        made = there.put("k", data, zapfs.now_ms - 9_000)
        made.etag = "0" * 32 + "-3"
        made.headers = {"x-amz-server-side-encryption": "aws:kms"}  # its ETag is no digest
        there.faults["k"] = lambda: there.asked.count("get_object") == 3 and fail(GONE)()
        move = Move(zapfs, there)
        assert move.run().failed == 1
        assert move.listing.uploads(zapfs.call(), NAME, "", ListingQuery()).items == []
        del there.faults["k"]
        there.asked.clear()
        assert move.run().failed == 0
        assert there.asked.count("get_object") < 3
        assert (move.get("k"), move.stack("k")[0].part_count) == (data, 3)


class TestBadSources:
    def test_one_bad_object_does_not_stop_the_others(self, move: Move) -> None:
        move.there.keys[FIRST][0].etag = "1" * 32
        move.there.faults[SECOND] = fail(RemoteRefusal("AccessDenied", 403, "not yours"))
        move.there.faults[THIRD] = fail(GONE)
        progress = move.run()
        assert {key: reason.split(":")[0] for key, _, reason in progress.failures} == {
            FIRST: "the received data does not match its ETag",
            SECOND: "the source refuses get_object",
            THIRD: "http",
        }
        assert (progress.copied, progress.open) == (9, 3)
        assert len(move.listed()) == 12
        assert move.stack(FIRST) == []
        move.there.keys[FIRST][0].etag = ""
        move.there.keys[FIRST][0].__post_init__()
        move.there.faults.clear()
        assert (move.run().open, move.get(FIRST)) == (0, b"0")

    def test_keys_in_the_wrong_order_are_all_copied(self, move: Move) -> None:
        move.there.order = lambda keys: sorted(keys, reverse=True)
        move.there.page = 5
        assert (move.run().copied, move.compare().missing) == (12, 0)
        assert move.run().removed == 0

    def test_pass_resumes_after_its_last_page(self, move: Move) -> None:
        move.there.page = 2
        listing = "list_object_versions" if move.there.versioned else "list_objects_v2"
        move.there.faults[listing] = lambda: move.there.asked.count(listing) > 5 and fail(GONE)()
        with pytest.raises(Unavailable):
            move.run()
        assert 0 < move.progress.copied < 12
        del move.there.faults[listing]
        move.progress = BucketProgress.parse(move.zapfs.store.note_get(progress_note("m", NAME)))
        assert move.progress.marker.key
        move.run()
        assert (len(move.listed()), move.progress.passes) == (12, 1)

    def test_invalid_listing_is_not_treated_as_empty_bucket(self, move: Move) -> None:
        move.run()
        move.there._listing = lambda _: b"<html>It works!</html>"  # type: ignore[method-assign]
        with pytest.raises(Unavailable, match="invalid listing"):
            move.run()
        assert len(move.listed()) == 12


def test_a_bucket_without_the_configuration_does_not_move(zapfs: InProcessServer) -> None:
    plain = Bucket(b"p" * 16, "plain", "a" * 64, 0)
    assert moving_bucket(plain) is None
    with pytest.raises(Missing):
        zapfs.store.bucket_get("plain")


class TestJob:
    """What becomes of a migration from turn to turn."""

    def turns(self, move: Move, state: str, *, forced: bool = False, holder: str = "node") -> Migration:
        """Give the migration a state, and run until nothing is due."""
        zapfs, note = move.zapfs, MIGRATION_NOTES + "m"
        zapfs.later(60)
        job = MigrationJob(zapfs.store, move.copier, move.there, zapfs.sources, holder, lambda *_, **__: None)
        wanted = Migration("m", "old", "a" * 64, 1, (NAME,), state, zapfs.now_ms, forced)
        zapfs.store.note_put(note, wanted.document())
        for _ in range(4):
            job.turn()
            gevent.joinall([work for _, work in job._work.values()])
        return Migration.parse(zapfs.store.note_get(note))

    def test_migration_does_not_finish_on_unconfirmed_copies(self, move: Move) -> None:
        with restarting_after(move.zapfs.store, "versions_scan"):
            assert self.turns(move, "finishing").state == "finishing"
        assert MIGRATION_CONFIG in move.bucket.configs
        assert self.turns(move, "finishing").state == "finished"

    def test_repeated_deletion_is_not_acknowledged_unconfirmed(self, move: Move) -> None:
        move.put("own", b"data")
        move.delete("own", "null")
        with restarting_after(move.zapfs.store, "version"), pytest.raises(Unavailable, match="restarted"):
            move.delete("own", "null")

    def test_migration_finishes_when_everything_is_copied(self, move: Move) -> None:
        assert self.turns(move, "running").state == "running"
        move.delete(FIRST)
        move.there.put("late", b"late", move.zapfs.now_ms)
        move.there.faults[SECOND] = fail(GONE)
        move.there.put(SECOND, b"changed", move.zapfs.now_ms)
        assert self.turns(move, "finishing").state == "finishing"
        assert MIGRATION_CONFIG in move.bucket.configs
        assert self.turns(move, "finishing", forced=True).state == "finished"
        assert move.bucket.versioning is (Versioning.ENABLED if move.there.versioned else Versioning.OFF)
        assert MIGRATION_CONFIG not in move.bucket.configs
        move.there.keys.clear()
        assert len(move.listed()) == 12
        assert move.get("late") == b"late"
        assert move.zapfs.store.notes_scan("migration-removed/", "", 10) == []

    def test_another_node_takes_over_when_one_cannot_reach_source(self, move: Move) -> None:
        move.there.faults["list_object_versions"] = move.there.faults["list_objects_v2"] = fail(GONE)
        self.turns(move, "running")
        move.there.faults.clear()
        move.zapfs.now_ms -= 60_000  # `turns` waits that long
        self.turns(move, "running", holder="other")
        assert len(move.stack(FIRST)) == 1

    def test_cancelled_migration_keeps_copied_objects(self, move: Move) -> None:
        move.get(FIRST)
        move.delete(SECOND)
        move.there.faults["list_object_versions"] = move.there.faults["list_objects_v2"] = fail(GONE)
        assert self.turns(move, "cancelling").state == "cancelled"
        assert move.listed() == [FIRST]
        with pytest.raises(S3Error, match="NoSuchKey"):
            move.get(SECOND)


def test_one_node_compares_and_abandoned_report_is_marked_incomplete(move: Move) -> None:
    zapfs = move.zapfs
    zapfs.store.note_put(MIGRATION_NOTES + "m", Migration("m", "old", "a" * 64, 1, (NAME,), "running").document())

    def node(name: str) -> Migrations:
        return Migrations(move.admin._parts._replace(holder=name))

    one, two = node("one"), node("two")
    move.there.faults["list_object_versions"] = move.there.faults["list_objects_v2"] = Event().wait
    comparing = gevent.spawn(one.verify, "m")
    while not zapfs.store.notes_scan("migration-report/", "", 1):
        gevent.sleep(0.01)
    assert not two.report("m")["ended_ms"]
    comparing.kill()
    one._comparisons["m"].kill()
    zapfs.later(61)
    assert "was stopped" in two.report("m")["problem"]
    move.there.faults.clear()
    assert two.verify("m") == one.report("m")
    assert "was stopped" not in one.report("m")["problem"]
