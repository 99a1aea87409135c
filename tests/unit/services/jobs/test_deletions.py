"""Delete jobs expose no old data, spare later writes, and have a dry run and an undo."""

import pytest

from app.core.errors import S3Error
from app.core.s3.versions import SHARED_CONFIG
from app.services.s3.buckets import NewBucket


def test_a_cancelled_job_has_deleted_only_the_oldest_versions(zapfs):
    zapfs.enable_versioning()
    for number in range(11):
        zapfs.put("k", b"%d" % number)
    before, job_id = zapfs.versions(), zapfs.submit("delete-versions")
    zapfs.before("delete_version", 1, lambda: zapfs.jobs.cancel(zapfs.call(), job_id))
    status = zapfs.finish(job_id)
    assert (status.state, zapfs.get("k"), zapfs.versions()) == ("cancelled", b"10", before[: -status.counts["deleted"]])


@pytest.mark.parametrize("rate", [0, 1])
@pytest.mark.parametrize("configs", [{}, {SHARED_CONFIG: b"1"}], ids=["consecutive", "dated"])
def test_every_version_is_processed_once(zapfs, configs, rate):
    zapfs.configure(**configs)
    zapfs.enable_versioning()
    zapfs.fill(*"a" * 4, *"b" * 13, "c", *"d" * 5, *"eef")
    dry = zapfs.run("delete-versions", dry_run=True, rate=rate)
    assert (dry.counts, dry.harm[0].total, len(zapfs.versions())) == ({"deleted": 26}, 26, 26)
    assert (zapfs.run("delete-versions", rate=rate).counts, zapfs.versions()) == (dry.counts, [])


@pytest.mark.parametrize("dry_run", [False, True])
def test_a_key_stops_at_a_locked_version_and_stays_deleted(zapfs, dry_run):
    zapfs.zapfs.buckets.create(zapfs.call(), "locked", NewBucket(object_lock=True))
    for hold in ["OFF", "ON", *["OFF"] * 5]:
        zapfs.put("k", headers={"x-amz-object-lock-legal-hold": hold}, bucket="locked")
    zapfs.delete("k", "locked")
    status = zapfs.run("delete-versions", bucket="locked", dry_run=dry_run)
    assert (status.counts, zapfs.contents("locked")) == ({"deleted": 1, "failed": 1, "skipped": 6}, {})


@pytest.mark.parametrize("write", ["put", "version", "append"])
@pytest.mark.parametrize("operation", ["delete", "delete-versions", "copy", "move"])
def test_a_write_that_began_before_the_submission_and_ended_after_it_is_kept(zapfs, operation, write):
    if write == "version":
        zapfs.enable_versioning()
    zapfs.fill("k", "source")
    transfer = {"keys": ("source",), "base": "source", "to": "k", "overwrite": True}
    options, jobs = transfer if operation in ("copy", "move") else {"keys": ("k",)}, []
    zapfs.before(
        "append" if write == "append" else "commit", 1, lambda: jobs.append(zapfs.submit(operation, **options))
    )
    if write == "append":
        zapfs.append("k", b"ept")
    else:
        zapfs.put("k", b"kept")
    assert (zapfs.finish(jobs[0]).state, zapfs.get("k")) == ("incomplete", b"kept")


def test_a_dry_run_counts_permanent_deletions_and_needs_the_permission_to_list(zapfs):
    before = zapfs.fill("a", "b")
    dry = zapfs.run("delete", keys=("a", "b", "c"), dry_run=True)
    assert (dry.counts, dry.harm[0].examples, len(dry.changes)) == ({"deleted": 2, "absent": 1}, ("a", "b"), 2)
    assert zapfs.run("delete", dry_run=True, restorable=True).counts == {"skipped": 2}
    zapfs.enable_versioning()
    assert (zapfs.run("delete", dry_run=True).harm, zapfs.contents()) == ((), before)
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.submit("delete", zapfs.user("mia", {"Action": "s3:DeleteObject"}), keys=("a",), dry_run=True)


def test_a_deletion_can_be_undone_until_its_snapshot_expires(zapfs):
    before = zapfs.fill("a", "b")
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.submit("delete", zapfs.user("mia", {"Action": ["s3:*", "admin:ReadSnapshot"]}), keep_undo_ms=60_000)
    undo = zapfs.snapshots.find(zapfs.bucket(), zapfs.run("delete", keep_undo_ms=60_000).undo_snapshot)
    assert (undo.expires_ms - undo.created_ms, zapfs.contents()) == (60_000, {})
    zapfs.run("restore", snapshot=undo.name)
    assert zapfs.contents() == before
