"""Restores from snapshots and to points in time, and clones."""

from dataclasses import replace

import pytest

from app.core import limits
from app.core.cluster import Limits
from app.core.cluster.state import SSE_S3_KEY
from app.core.errors import CommandRefused, Full, S3Error, Unavailable
from app.core.s3.versions import MIGRATION_CONFIG
from app.services.context import ObjectRef
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import MIB, OTHER, noise
from tests.support.job_server import SSE_C, SSE_KMS, SSE_S3

HEADERS = {"content-type": "text/x", "cache-control": "no-cache", "x-amz-meta-a": "b", "x-amz-tagging": "c=d"}
SHAPES = {"inline": b"small", "chunk": noise(100_000), "parts": [noise(5 * MIB), b"end"]}
ENCRYPTIONS = pytest.mark.parametrize(
    "encryption", [{}, SSE_S3, SSE_KMS, SSE_C], ids=["plain", "s3", "kms", "customer"]
)
KEYS = [f"k{number}" for number in range(10)]


def described(zapfs, encryption, bucket="bucket"):
    """Everything of each shape that a restore keeps."""
    found = {}
    for key in SHAPES:
        version = zapfs.version(key, bucket)
        old = version.attributes
        parts = [
            (part.number, part.size, part.etag, part.checksum) for part in zapfs.zapfs.objects.parts(version, 0, 9)
        ]
        data = zapfs.get(key, bucket, encryption if encryption is SSE_C else None)
        found[key] = (
            data,
            version.etag,
            version.checksum,
            parts,
            old.headers,
            old.metadata,
            old.tags,
            bool(old.encryption),
        )
    return found


def put_shapes(zapfs, encryption, **more):
    for key, data in SHAPES.items():
        zapfs.put(key, data, HEADERS | encryption | more)
    return described(zapfs, encryption)


def restore(zapfs, snapshot="before", **options):
    return zapfs.run("restore", snapshot=snapshot, **options)


@ENCRYPTIONS
def test_restores_and_clones_keep_everything_copy_no_chunk_and_outlive_their_source(zapfs, encryption):
    expected, blobs = put_shapes(zapfs, encryption), zapfs.zapfs.blob_count()
    for _ in range(2):  # the second time, of objects that were restored themselves
        zapfs.snapshot()
        zapfs.put("inline", b"overwritten")
        zapfs.delete("chunk")
        zapfs.delete("parts")
        assert restore(zapfs).counts == {"restored": 3}
        zapfs.delete_snapshots()
        assert described(zapfs, encryption) == expected
    for source, clone in (("bucket", "clone"), ("clone", "second")):
        zapfs.snapshot(bucket=source)
        assert zapfs.run("clone", bucket=source, snapshot="before", target_bucket=clone).counts == {"cloned": 3}
        zapfs.run("delete", bucket=source)
        zapfs.delete_snapshots(source)
        zapfs.store.bucket_delete(zapfs.bucket(source).bucket_id)
        zapfs.tiers.work(2)
        assert described(zapfs, encryption, clone) == expected
    assert zapfs.zapfs.blob_count() == blobs
    zapfs.zapfs.check()
    zapfs.run("delete", bucket="second")
    zapfs.tiers.work(3)
    assert zapfs.zapfs.blob_count() == 0


@ENCRYPTIONS
def test_tiered_data_is_fetched_and_the_restored_object_moves_to_the_tier_again(zapfs, encryption):
    expected = put_shapes(zapfs, encryption, **{"x-amz-storage-class": "COLD"})
    for _ in range(2):  # the second time, of objects that were restored themselves
        zapfs.snapshot()
        zapfs.tiers.work()
        assert (zapfs.zapfs.blob_count(), described(zapfs, encryption)) == (0, expected)
        zapfs.run("delete")
        assert restore(zapfs).counts == {"restored": 3}
        zapfs.delete_snapshots()
        assert (zapfs.version("parts").attributes.is_here, described(zapfs, encryption)) == (True, expected)
    zapfs.tiers.work()
    zapfs.tiers.check()


@ENCRYPTIONS
def test_an_unreachable_tier_fails_only_its_own_keys(zapfs, encryption):
    zapfs.put("cold", headers={**encryption, "x-amz-storage-class": "COLD"})
    zapfs.put("local")
    zapfs.tiers.work()
    zapfs.snapshot()
    zapfs.run("delete")
    zapfs.tiers.remote.fails["get_object"] = 10**6
    assert (restore(zapfs).counts, zapfs.contents()) == ({"failed": 1, "restored": 1}, {"local": b"local"})


def test_contents_with_many_chunks_are_pinned_and_leave_no_intent(zapfs, monkeypatch):
    data, pinned = noise(9 * MIB), []
    zapfs.put("parts", [data], SSE_S3)
    zapfs.put("single", data)
    zapfs.snapshot()
    zapfs.run("delete")
    monkeypatch.setattr(limits, "SWEEP_ROWS", 1)
    zapfs.before("intent_open", 2, lambda: pinned.append(True))
    assert (restore(zapfs).counts, pinned) == ({"restored": 2}, [True])
    monkeypatch.undo()
    zapfs.delete_snapshots()
    assert (zapfs.contents(), zapfs.store.gc_counts().intents) == ({"parts": data, "single": data}, 0)
    zapfs.zapfs.check()


def test_a_restored_encrypted_object_can_be_read_in_ranges_copied_and_renamed(zapfs):
    data, services = b"".join(SHAPES["parts"]), zapfs.zapfs
    zapfs.put("k", SHAPES["parts"], SSE_S3)
    zapfs.snapshot()
    zapfs.delete("k")
    restore(zapfs)
    accounts = services.accounts
    accounts.set_keys(accounts.key(SSE_S3_KEY, versions=2))  # a rotation
    assert services.get(b"k", (5 * MIB - 2, 4)) == data[5 * MIB - 2 : 5 * MIB + 2]
    with pytest.raises(S3Error, match="Encrypted objects cannot be appended to"):
        zapfs.append("k", b"more")
    services.copying.copy(
        zapfs.call(), CopyRequest(ObjectRef("bucket", b"k"), ReadSelection(), ObjectRef("bucket", b"copy"))
    )
    services.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("bucket", b"renamed"), b"k"))
    assert zapfs.contents() == {"copy": data, "renamed": data}


def test_an_appended_object_is_restored_to_its_earlier_length_and_can_grow_again(zapfs):
    zapfs.put("k", b"one")
    zapfs.append("k", b"two")
    zapfs.snapshot()
    zapfs.append("k", b"three")
    undo = restore(zapfs).undo_snapshot
    zapfs.append("k", b"four")
    assert zapfs.get("k") == b"onetwofour"
    restore(zapfs, undo)
    assert zapfs.get("k") == b"onetwothree"


def test_a_restore_has_a_dry_run_keeps_newer_keys_on_default_and_can_be_undone(zapfs):
    before = zapfs.fill("deleted", "overwritten", "same", "tagged")
    zapfs.snapshot()
    zapfs.delete("deleted")
    zapfs.put("overwritten", b"damage")
    zapfs.run("tag", keys=("tagged",), tags={"a": "b"})
    damaged = zapfs.fill("newer")
    dry = restore(zapfs, dry_run=True, delete_newer=True)
    changes = {"deleted": "restored", "newer": "deleted", "overwritten": "restored", "tagged": "restored"}
    assert ({each.key: each.outcome for each in dry.changes}, dry.undo_snapshot, zapfs.contents()) == (
        changes,
        "",
        damaged,
    )
    first = restore(zapfs)
    assert (first.state, first.counts) == ("succeeded", {"restored": 3, "kept": 1})
    assert (zapfs.contents(), zapfs.version("tagged").attributes.tags) == (before | {"newer": b"newer"}, {})
    assert (restore(zapfs, delete_newer=True).counts, zapfs.contents()) == ({"unchanged": 3, "deleted": 1}, before)
    restore(zapfs, first.undo_snapshot, delete_newer=True)
    assert (zapfs.contents(), zapfs.version("tagged").attributes.tags) == (damaged, {"a": "b"})


def test_only_the_selected_keys_are_restored_and_a_mistyped_one_is_rejected(zapfs):
    zapfs.fill("a", "ab", "dir/1", "dir2")
    zapfs.snapshot()
    zapfs.run("delete")
    with pytest.raises(S3Error, match="does not contain a key that begins with dri/"):
        restore(zapfs, prefixes=("dri/",))
    restore(zapfs, keys=("a",), prefixes=("dir/",))
    assert (list(zapfs.contents()), len(zapfs.snapshots.of_bucket(zapfs.bucket()))) == (["a", "dir/1"], 2)


def test_keys_changed_after_the_submission_are_skipped_and_reported(zapfs):
    zapfs.fill("a", "b", "c")
    zapfs.put("parts", SHAPES["parts"])
    zapfs.snapshot()
    zapfs.run("delete", keys=("a", "c", "parts"))
    zapfs.put("b", b"damage")
    zapfs.put("newer")
    job_id = zapfs.submit("restore", snapshot="before", delete_newer=True)
    zapfs.put("a", b"mine")
    zapfs.delete("b")
    zapfs.put("newer", b"mine")
    zapfs.before("complete_upload", 1, lambda: zapfs.put("parts", b"mine"))
    status = zapfs.finish(job_id)
    assert (status.state, sorted(each.key for each in status.problems)) == ("incomplete", ["a", "b", "newer", "parts"])
    assert zapfs.contents() == {"a": b"mine", "c": b"c", "newer": b"mine", "parts": b"mine"}
    assert zapfs.store.uploads_scan(zapfs.bucket().bucket_id, b"", b"", None, 9) == []


def test_a_restore_that_is_repeated_after_a_crash_adds_one_version_to_each_key(zapfs):
    zapfs.enable_versioning()
    before = zapfs.fill(*KEYS)
    zapfs.snapshot()
    zapfs.run("delete")
    job_id = zapfs.submit("restore", snapshot="before")
    zapfs.crash_before_save(job_id, 5)
    assert 0 < len(zapfs.contents()) < 10
    assert (zapfs.finish(job_id).counts, zapfs.contents()) == ({"restored": 10}, before)
    assert zapfs.store.bucket_usage(zapfs.bucket().bucket_id).objects == 30


def test_the_upload_of_an_interrupted_attempt_is_aborted_even_if_the_job_is_cancelled(zapfs):
    def fail():
        raise Unavailable("the database is restarting")

    zapfs.put("parts", SHAPES["parts"])
    zapfs.snapshot()
    zapfs.delete("parts")
    job_id, bucket_id = zapfs.submit("restore", snapshot="before"), zapfs.bucket().bucket_id
    zapfs.before("complete_upload", 1, fail)
    zapfs.before("upload_abort", 1, fail)
    zapfs.runner.run(job_id)
    assert len(zapfs.store.uploads_scan(bucket_id, b"", b"", None, 9)) == 1
    zapfs.jobs.cancel(zapfs.call(), job_id)
    assert (zapfs.finish(job_id).state, zapfs.store.uploads_scan(bucket_id, b"", b"", None, 9)) == ("cancelled", [])


@pytest.mark.parametrize("method", ["task_amend", "content_page", "commit", "part_commit"])
def test_deleting_the_snapshot_fails_the_job_and_leaves_only_whole_objects(zapfs, method):
    expected = put_shapes(zapfs, {})
    zapfs.snapshot()
    zapfs.run("delete")
    job_id = zapfs.submit("restore", snapshot="before", delete_newer=True)
    zapfs.before(method, 1, zapfs.delete_snapshots)
    status = zapfs.finish(job_id)
    assert (status.state, "snapshot that the job needs was deleted" in status.error) == ("failed", True)
    zapfs.tiers.work(3)
    assert all(data == expected[key][0] for key, data in zapfs.contents().items())
    assert zapfs.store.uploads_scan(zapfs.bucket().bucket_id, b"", b"", None, 9) == []
    zapfs.zapfs.check()


@pytest.mark.parametrize("versioned", [False, True])
def test_a_restore_of_shared_data_is_exempt_from_quotas_but_a_clone_is_not(zapfs, versioned):
    if versioned:
        zapfs.enable_versioning()
    zapfs.put("single", b"x" * 100)
    zapfs.put("parts", [b"y" * 100])
    before = zapfs.contents()
    zapfs.snapshot()
    zapfs.run("delete")
    zapfs.limits = {"bucket/bucket": Limits(bytes=200, objects=2), "bucket/clone": Limits(bytes=99)}
    zapfs.update_state()
    assert (restore(zapfs).counts, zapfs.contents()) == ({"restored": 2}, before)
    assert zapfs.run("clone", snapshot="before", target_bucket="clone").counts == {"failed": 2}


def test_a_restore_of_tiered_data_obeys_the_quota_and_names_the_way_out(zapfs):
    zapfs.put("k", b"x" * 100, {"x-amz-storage-class": "COLD"})
    zapfs.tiers.work()
    zapfs.snapshot()
    zapfs.delete("k")
    zapfs.limits = {"bucket/bucket": Limits(bytes=150)}
    zapfs.update_state()
    reason = restore(zapfs).problems[0].reason
    assert (reason[:13], "Snapshots hold 100 bytes. Raise the quota" in reason) == ("QuotaExceeded", True)


def test_a_restore_needs_the_snapshot_permissions_and_those_of_each_key(zapfs):
    zapfs.fill("open", "unreadable", "unwritable")
    zapfs.snapshot()
    zapfs.run("delete")
    for actions in (["s3:*"], ["s3:*", "admin:RestoreBucket"], ["s3:*", "admin:ReadSnapshot"]):
        with pytest.raises(S3Error, match="AccessDenied"):
            restore(zapfs, caller=zapfs.user("mia", {"Action": actions}))
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.submit("clone", OTHER, snapshot="before", target_bucket="stolen")
    denials = [
        {"Effect": "Deny", "Action": action, "Resource": f"arn:aws:s3:::bucket/{key}"}
        for action, key in (("s3:GetObject", "unreadable"), ("s3:PutObject", "unwritable"))
    ]
    user = zapfs.user("mia", {"Action": ["s3:*", "admin:RestoreBucket", "admin:ReadSnapshot"]}, *denials)
    assert (restore(zapfs, caller=user).counts, list(zapfs.contents())) == ({"restored": 1, "failed": 2}, ["open"])


def test_a_public_acl_is_restored_unless_it_is_blocked_and_never_cloned(zapfs):
    bucket = zapfs.zapfs.buckets.create(zapfs.call(), "site", NewBucket(ownership="ObjectWriter"))
    unblocked = {kind: each for kind, each in bucket.configs.items() if kind != "publicAccessBlock"}
    zapfs.store.bucket_amend(bucket.bucket_id, lambda found: replace(found, configs=unblocked))
    zapfs.put("k", headers={"x-amz-acl": "public-read"}, bucket="site")
    public = zapfs.version("k", "site").attributes.acl
    zapfs.snapshot(bucket="site")
    zapfs.run("clone", bucket="site", snapshot="before", target_bucket="clone")
    assert (bool(public), zapfs.version("k", "clone").attributes.acl) == (True, "")
    for configs, expected in ((unblocked, public), (bucket.configs, "")):
        zapfs.store.bucket_amend(bucket.bucket_id, lambda found, configs=configs: replace(found, configs=configs))
        zapfs.delete("k", "site")
        restore(zapfs, bucket="site")
        assert zapfs.version("k", "site").attributes.acl == expected


def test_a_clone_never_goes_into_an_existing_bucket(zapfs):
    zapfs.snapshot()
    with pytest.raises(S3Error, match="BucketAlreadyOwnedByYou"):
        zapfs.submit("clone", snapshot="before", target_bucket=zapfs.bucket("other").name)


def test_a_dry_run_is_refused_like_the_restore_while_the_bucket_is_being_migrated(zapfs):
    zapfs.enable_versioning()
    zapfs.store.bucket_amend(zapfs.bucket().bucket_id, lambda old: replace(old, configs={MIGRATION_CONFIG: b"{}"}))
    with pytest.raises(CommandRefused, match="being migrated"):
        zapfs.submit("restore", at_ms=zapfs.zapfs.now_ms, dry_run=True)


def test_a_versioned_bucket_is_restored_to_a_point_in_time(zapfs):
    with pytest.raises(CommandRefused, match="requires versioning"):
        zapfs.submit("restore", at_ms=zapfs.zapfs.now_ms)
    zapfs.enable_versioning()
    zapfs.fill("busy", "deleted", "gone", "same")
    zapfs.delete("gone")
    zapfs.put("busy", b"wanted", SSE_S3)
    at_ms, then = zapfs.zapfs.now_ms, zapfs.contents()
    zapfs.fill(*["busy"] * 12, "gone", *["newer"] * 4)  # versions of one key fill whole pages
    zapfs.delete("deleted")
    with pytest.raises(CommandRefused, match="in the past"):
        zapfs.submit("restore", at_ms=at_ms + 10**6)
    assert zapfs.run("restore", at_ms=at_ms, dry_run=True).counts == {"restored": 2, "kept": 2}
    status = zapfs.run("restore", at_ms=at_ms, delete_newer=True)
    assert (status.total, status.counts, zapfs.contents()) == (4, {"restored": 2, "deleted": 2}, then)


def test_restores_and_copies_leave_the_disk_reserve_to_deletions(zapfs, monkeypatch):
    zapfs.put("key")
    zapfs.snapshot()
    zapfs.put("key", b"overwritten")
    with monkeypatch.context() as patch:
        patch.setattr(zapfs.zapfs.chunks, "bytes_free", lambda: 0)
        request = CopyRequest(ObjectRef("bucket", b"key"), ReadSelection(), ObjectRef("bucket", b"copy"))
        with pytest.raises(Full):
            zapfs.zapfs.copying.copy(zapfs.call(), request)
        job_id = zapfs.submit("restore", snapshot="before")
        zapfs.runner.run(job_id)
        assert not zapfs.queue.status(job_id).is_finished
        assert zapfs.contents() == {"key": b"overwritten"}
    zapfs.zapfs.later(600)
    assert zapfs.finish(job_id).counts == {"restored": 1}
