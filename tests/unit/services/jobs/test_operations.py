"""Jobs that delete, undelete, tag, copy and move selected keys and prefixes."""

from dataclasses import replace
from unittest.mock import patch

import pytest

from app.core.cluster import Limits
from app.core.errors import CommandRefused, Unavailable
from app.core.model import Versioning, iso_time
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import MIB, noise
from tests.support.job_server import SSE_C, SSE_KMS

HEADERS = {"content-type": "text/x", "x-amz-meta-a": "b", "x-amz-tagging": "c=d", "x-amz-storage-class": "STANDARD_IA"}


@pytest.mark.parametrize("operation", ["copy", "move"])
def test_with_minio_compatibility_no_key_with_a_leading_slash_is_created(zapfs, operation):
    before = zapfs.fill("k")
    zapfs.runner.settings = zapfs.runner.settings._replace(minio=True)
    status = zapfs.run(operation, keys=("k",), to="/secret/")
    assert ("slash" in status.problems[0].reason, zapfs.contents()) == (True, before)


def test_a_key_that_does_not_exist_is_not_reported_as_deleted(zapfs):
    zapfs.fill("k")
    status = zapfs.run("delete", keys=("k", "mistyped"))
    assert (status.state, status.counts) == ("succeeded", {"deleted": 1, "absent": 1})


def test_a_job_on_the_alias_of_a_snapshot_names_the_alternatives(zapfs):
    zapfs.snapshot()
    with pytest.raises(CommandRefused, match="Restore or clone"):
        zapfs.submit("copy", bucket="bucket--before-s3alias", target_bucket="bucket")


def test_overlapping_keys_and_prefixes_select_each_object_once(zapfs):
    zapfs.fill("a", "a/1", "a/b/2", "a0", "ab", "b", "bb", "é/1")
    status = zapfs.run("delete", prefixes=("a/", "a/b/", "é"), keys=("a/1", "b", "a", "b"))
    assert (status.total, status.counts, list(zapfs.contents())) == (5, {"deleted": 5}, ["a0", "ab", "bb"])


@pytest.mark.parametrize("rate", [0, 2])
def test_a_filter_narrows_the_prefixes(zapfs, rate):
    zapfs.fill("a/1.log", "a/2.txt", "a/old/3.log", "a/z/4.log", "a/z/5.log", "a/z/6.log", "b/7.log")
    logs = {"prefixes": ("a/",), "filter": {"name": "*.log"}, "rate": rate}
    moved = zapfs.run("move", target_bucket="bucket", base="a/", to="a/old/", **logs)
    assert (moved.state, moved.counts) == ("succeeded", {"moved": 4})
    assert zapfs.run("delete", **logs).counts == {"deleted": 5}
    assert list(zapfs.contents()) == ["a/2.txt", "b/7.log"]


def test_a_prefix_that_matches_nothing_fails_the_job(zapfs):
    zapfs.fill("a/1")
    status = zapfs.run("delete", prefixes=("b/",))
    assert (status.state, status.error) == ("failed", "No object matches the given keys, prefixes and filter.")


@pytest.mark.parametrize("options", [{"operation": "delete"}, {"operation": "tag", "tags": {"a": "b"}}])
def test_an_object_written_after_the_submission_is_skipped(zapfs, options):
    zapfs.fill("new", "old")
    job_id = zapfs.submit(**options)
    zapfs.put("new", b"later")
    status = zapfs.finish(job_id)
    assert (status.state, [each[:2] for each in status.problems]) == ("incomplete", [("new", "skipped")])
    assert (zapfs.get("new"), zapfs.version("new").attributes.tags) == (b"later", {})


def test_objects_of_a_versioned_bucket_are_deleted_undeleted_and_erased(zapfs):
    zapfs.enable_versioning()
    before = zapfs.fill(*["many"] * 9, "one")
    zapfs.delete("never")
    assert zapfs.run("delete").counts == {"deleted": 2}
    for _ in range(9):
        zapfs.delete("many")
    status = zapfs.run("undelete")
    assert (status.counts, status.problems[0].key, zapfs.contents()) == (
        {"undeleted": 2, "skipped": 1},
        "never",
        before,
    )
    assert zapfs.run("delete-versions").counts == {"deleted": 11}
    assert zapfs.store.bucket_usage(zapfs.bucket().bucket_id).objects == 0


def test_restorable_deletion_skips_permanent_removals(zapfs):
    def suspend():
        zapfs.store.bucket_amend(zapfs.bucket().bucket_id, lambda old: replace(old, versioning=Versioning.SUSPENDED))

    before = zapfs.fill("null-version")
    assert zapfs.run("delete", restorable=True).counts == {"skipped": 1}
    zapfs.enable_versioning()
    zapfs.before("delete_current", 1, suspend)
    status = zapfs.run("delete", restorable=True)
    assert (status.counts, zapfs.contents()) == ({"skipped": 1}, before)
    zapfs.enable_versioning()
    assert zapfs.run("delete", restorable=True).counts == {"deleted": 1}


def test_tags_are_merged_within_the_limit(zapfs):
    zapfs.put("k", headers={"x-amz-tagging": "keep=1&drop=2&set=3"})
    zapfs.put("full", headers={"x-amz-tagging": "&".join(f"t{number}=v" for number in range(10))})
    status = zapfs.run("tag", tags={"set": "4"}, remove_tags=("drop",), keys=("k", "full", "absent"))
    assert zapfs.version("k").attributes.tags == {"keep": "1", "set": "4"}
    assert [(each.key, each.reason.partition(":")[0]) for each in status.problems] == [
        ("absent", "NoSuchKey"),
        ("full", "InvalidTag"),
    ]


@pytest.mark.parametrize("operation", ["copy", "move"])
@pytest.mark.parametrize("encryption", [{}, SSE_KMS], ids=["plain", "kms"])
def test_a_transfer_to_another_bucket_keeps_the_attributes(zapfs, operation, encryption):
    parts = [noise(5 * MIB), b"end"]
    zapfs.put("a/k", parts, HEADERS | encryption)
    source, blobs = zapfs.version("a/k").attributes, zapfs.zapfs.blob_count()
    status = zapfs.run(operation, prefixes=("a/",), base="a/", to="b/", target_bucket=zapfs.bucket("other").name)
    assert (status.state, zapfs.contents("other")) == ("succeeded", {"b/k": b"".join(parts)})
    assert list(zapfs.contents()) == (["a/k"] if operation == "copy" else [])
    copy = zapfs.version("b/k", "other").attributes
    assert (copy.metadata, copy.tags, copy.storage_class) == (source.metadata, source.tags, "STANDARD_IA")
    assert (copy.headers["content-type"], copy.encryption and copy.encryption.key_id) == (
        "text/x",
        source.encryption and source.encryption.key_id,
    )
    assert encryption or zapfs.zapfs.blob_count() == blobs
    zapfs.zapfs.check()


def test_a_copy_fails_for_a_key_whose_protection_or_quota_cannot_be_kept(zapfs):
    zapfs.zapfs.buckets.create(zapfs.call(), "locked", NewBucket(object_lock=True))
    zapfs.put("held", headers={"x-amz-object-lock-legal-hold": "ON"}, bucket="locked")
    zapfs.put("large", b"x" * 200, bucket="locked")
    zapfs.put("secret", headers=SSE_C, bucket="locked")
    zapfs.limits = {"bucket/bucket": Limits(bytes=100)}
    zapfs.update_state()
    held, large, secret = (each.reason for each in zapfs.run("move", bucket="locked", target_bucket="bucket").problems)
    assert ("legal hold" in held, "QuotaExceeded" in large, "SSE-C" in secret, zapfs.contents()) == (
        True,
        True,
        True,
        {},
    )
    zapfs.run("move", bucket="locked", target_bucket="bucket", keys=("held",), defaults=True)
    assert zapfs.contents() == {"held": b"held"}


def test_no_job_selects_by_age_while_the_date_is_in_doubt(zapfs):
    server = zapfs.zapfs
    server.clock = server.new_clock_guard()
    before = zapfs.fill("k")
    server.clock_error_ms += 400 * 86_400_000
    server.later(400 * 86_400)
    with pytest.raises(CommandRefused, match="the clock jumped 400 days ahead"):
        zapfs.run("delete", filter={"modified_max_ms": server.now_ms - 90 * 86_400_000})
    assert zapfs.contents() == before


def test_a_copied_retention_is_moved_by_a_short_downtime_and_refused_after_a_long_one(zapfs):
    server = zapfs.zapfs
    server.clock = server.new_clock_guard()
    server.buckets.create(zapfs.call(), "locked", NewBucket(object_lock=True))
    until = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2030-01-01T00:00:00Z"}
    zapfs.put("k", headers=until, bucket="locked")

    def copy_after(downtime_s, prefix):
        server.clock_error_ms += downtime_s * 1000
        server.later(downtime_s)
        return zapfs.run("copy", bucket="locked", keys=("k",), to=prefix)

    assert copy_after(3_600, "first/").problems == ()
    copy = zapfs.store.current(zapfs.bucket("locked").bucket_id, b"first/k")
    assert iso_time(copy.attributes.lock.until_ms).startswith("2030-01-01T01:00:00")
    assert "gc resume --clock" in copy_after(86_400, "second/").problems[0].reason


@pytest.mark.parametrize("operation", ["copy", "move"])
def test_a_transfer_into_its_own_prefix_terminates(zapfs, operation):
    before = zapfs.fill(*(f"a/{name}" for name in "bcdefgxyz"))
    status = zapfs.run(operation, prefixes=("a/",), base="a/", to="a/old/")
    copies = {f"a/old/{key[2:]}": data for key, data in before.items()}
    assert (status.state, status.total, zapfs.contents()) == (
        "succeeded",
        9,
        copies | (before if operation == "copy" else {}),
    )


def test_a_transfer_onto_selected_keys_changes_nothing(zapfs):
    before = zapfs.fill("a/a", "a/z/a/x", "a/a/x")
    status = zapfs.run("move", prefixes=("a/",), base="a/", to="", overwrite=True)
    assert (status.state, "also selected" in status.error, zapfs.contents()) == ("failed", True, before)
    with pytest.raises(CommandRefused, match="are the same"):
        zapfs.submit("copy")


@pytest.mark.parametrize("target", ["bucket", "other"])
def test_an_existing_destination_is_replaced_only_on_request(zapfs, target):
    zapfs.put("a")
    zapfs.put("b", bucket=target)
    options = {"keys": ("a",), "base": "a", "to": "b", "target_bucket": target}
    assert (zapfs.run("move", **options).counts, zapfs.get("b", target)) == ({"skipped": 1}, b"b")
    assert (zapfs.run("move", **options, overwrite=True).counts, zapfs.get("b", target)) == ({"moved": 1}, b"a")


def test_a_move_keeps_a_source_that_changed_after_it_was_copied(zapfs):
    zapfs.put("k", b"old")
    zapfs.before("delete_current", 1, lambda: zapfs.put("k", b"new"))
    status = zapfs.run("move", target_bucket=zapfs.bucket("other").name)
    assert (status.counts, zapfs.get("k"), zapfs.get("k", "other")) == ({"skipped": 1}, b"new", b"old")


@pytest.mark.parametrize("target", ["bucket", "other"])
def test_a_move_that_is_repeated_after_a_crash_recognizes_its_work(zapfs, target):
    zapfs.fill("a/1", "a/2")
    job_id = zapfs.submit("move", keys=("a/1", "a/2"), base="a/", to="b/", target_bucket=zapfs.bucket(target).name)
    zapfs.crash_before_save(job_id, 3)
    assert (zapfs.finish(job_id).counts, zapfs.contents(target)) == ({"moved": 2}, {"b/1": b"a/1", "b/2": b"a/2"})


def test_a_move_deletes_no_source_whose_earlier_copy_a_restart_may_have_undone(zapfs):
    def fail(*_):
        raise Unavailable("the database is restarting")

    before = zapfs.fill("k")
    zapfs.before("delete_current", 1, fail)
    job_id = zapfs.submit("move", target_bucket=zapfs.bucket("other").name)
    with patch.object(zapfs.store, "begin_reads", lambda **_: fail), pytest.raises(AssertionError, match="not finish"):
        zapfs.finish(job_id)
    assert zapfs.contents() == zapfs.contents("other") == before


def test_a_move_that_was_interrupted_between_copy_and_deletion_finishes(zapfs):
    def fail():
        raise Unavailable("the database is restarting")

    before = zapfs.fill("k")
    zapfs.before("delete_current", 1, fail)
    status = zapfs.run("move", target_bucket=zapfs.bucket("other").name)
    assert (status.counts, zapfs.contents(), zapfs.contents("other")) == ({"moved": 1}, {}, before)
