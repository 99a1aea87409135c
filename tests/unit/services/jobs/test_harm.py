"""Restores, undeletes and moves refuse harm that was not allowed, and their dry runs report the same."""

from dataclasses import replace

import pytest

from app.core.s3.encryption import default_encryption_document
from app.core.s3.lifecycle import DAY_MS, document_of_json
from app.core.s3.versions import SHARED_CONFIG, version_ref_of
from app.services.jobs.queue import KEPT_MS
from app.services.jobs.records import encode_status
from tests.support.in_process_server import noise
from tests.support.job_server import SSE_KMS, SSE_S3

PAST = {"Date": "2001-01-01T00:00:00Z"}


def set_rule(zapfs, prefix="", **actions):
    rule = {"ID": "rule", "Status": "Enabled", "Filter": {"Prefix": prefix}, **actions}
    zapfs.configure(lifecycle=document_of_json({"Rules": [rule]}))


def remove(zapfs, version):
    zapfs.store.delete_version(version.bucket_id, version.key, version_ref_of(version))


def refused(zapfs, operation="restore", **options):
    """The harms for which the job and its dry run both fail, without changing anything."""
    before = zapfs.versions()
    dry, real = (zapfs.run(operation, dry_run=dry_run, **options) for dry_run in (True, False))
    assert (dry.harm, dry.problems, dry.counts) == (real.harm, real.problems, real.counts)
    assert (real.state, zapfs.versions()) == ("incomplete", before)
    return {each.kind: each.examples for each in real.harm if not each.allowed}


@pytest.mark.parametrize("allow", [(), ("unreadable",)])
def test_an_object_is_never_replaced_by_one_whose_kms_key_is_gone(zapfs, allow):
    zapfs.put("k", headers=SSE_KMS)
    zapfs.snapshot()
    zapfs.put("k", b"readable")
    accounts = zapfs.zapfs.accounts
    accounts.set_keys(replace(accounts.key("named"), state="PendingDeletion"))
    refused(zapfs, snapshot="before", allow=allow)
    assert zapfs.get("k") == b"readable"


@pytest.mark.parametrize("source", ["snapshot", "time"])
@pytest.mark.parametrize("change", ["none", "deleted"])
def test_a_restore_fails_for_damaged_data_even_if_the_key_already_matches(zapfs, source, change):
    zapfs.enable_versioning()
    zapfs.fill(*"aaaaaabcdefg")
    zapfs.put_damaged("k", noise(100_000))
    zapfs.snapshot()
    options = {"snapshot": "before"} if source == "snapshot" else {"at_ms": zapfs.zapfs.now_ms}
    if change == "deleted":
        zapfs.delete("k")
    assert refused(zapfs, **options) == {"unreadable": ("k",)}
    assert zapfs.run("restore", allow=("unreadable",), **options).state == "succeeded"


@pytest.mark.parametrize("deleted", [False, True])
def test_plaintext_returns_only_if_it_is_allowed(zapfs, deleted):
    zapfs.put("k")
    zapfs.snapshot()
    zapfs.put("k", headers=SSE_S3)
    if deleted:
        zapfs.configure(encryption=default_encryption_document("AES256"))
        zapfs.delete("k")
    else:
        assert refused(zapfs, snapshot="before", allow=("public",)) == {"unencrypted": ("k",)}
    status = zapfs.run("restore", snapshot="before", allow=() if deleted else ("unencrypted",))
    assert (status.counts, status.harm[0].allowed, zapfs.version("k").attributes.encryption) == (
        {"restored": 1},
        True,
        None,
    )


def test_a_private_object_does_not_regain_its_public_acl(zapfs):
    zapfs.configure()
    zapfs.put("k", headers={"x-amz-acl": "public-read"})
    zapfs.snapshot()
    zapfs.put("k")
    assert refused(zapfs, snapshot="before") == {"public": ("k",)}


def test_a_rule_that_would_expire_the_restored_object_is_reported(zapfs):
    zapfs.put("k")
    zapfs.snapshot()
    zapfs.delete("k")
    set_rule(zapfs, Expiration=PAST)
    assert refused(zapfs, snapshot="before") == {"expired": ("k",)}
    set_rule(zapfs, Expiration={"Days": 1})
    status = zapfs.run("restore", snapshot="before")
    assert (status.state, b"harm" in encode_status(status)) == ("succeeded", False)


def test_an_undelete_reports_objects_that_expire_again_or_are_damaged(zapfs):
    zapfs.enable_versioning()
    zapfs.put("old")
    zapfs.put_damaged("damaged", noise(100_000))
    zapfs.zapfs.now_ms += 9 * DAY_MS
    zapfs.run("delete")
    set_rule(zapfs, "old", Expiration={"Days": 5})
    assert refused(zapfs, "undelete") == {"expired": ("old",), "unreadable": ("damaged",)}
    options = {"keys": ("old",), "allow": ("expired",)}
    assert (zapfs.run("undelete", dry_run=True, **options).counts, zapfs.contents()) == ({"undeleted": 1}, {})
    assert (zapfs.run("undelete", **options).counts, list(zapfs.contents())) == ({"undeleted": 1}, ["old"])


def test_an_object_is_undeleted_on_the_last_day_of_its_lifetime(zapfs):
    zapfs.enable_versioning()
    zapfs.put("k")
    zapfs.zapfs.now_ms += 5 * DAY_MS
    zapfs.run("delete")
    set_rule(zapfs, Expiration={"Days": 5})
    status = zapfs.run("undelete")
    assert (status.counts, status.harm[0].kind) == ({"undeleted": 1}, "expired")


def test_an_object_is_not_moved_to_a_key_that_expires_at_once(zapfs):
    before = zapfs.fill("k")
    set_rule(zapfs, "trash/", Expiration=PAST)
    assert (zapfs.run("move", to="trash/").harm[0].kind, zapfs.contents()) == ("expired", before)
    assert zapfs.run("move", to="trash/", allow=("expired",)).counts == {"moved": 1}


@pytest.mark.parametrize("overwrites", [1, 4, 9])
@pytest.mark.parametrize("versioned", [False, True])
def test_a_key_whose_version_of_that_time_is_gone_is_reported_and_kept(zapfs, versioned, overwrites):
    if versioned:
        zapfs.enable_versioning()
    zapfs.put("k")
    first, at_ms = zapfs.version("k"), zapfs.zapfs.now_ms
    zapfs.fill(*["k"] * overwrites)
    if versioned:
        remove(zapfs, first)
    zapfs.enable_versioning()
    assert refused(zapfs, at_ms=at_ms) == {"outdated": ("k",)}
    assert refused(zapfs, at_ms=at_ms, delete_newer=True, allow=("outdated",)) == {"deleted": ("k",)}


def test_an_earlier_version_does_not_silently_stand_in_for_a_removed_one(zapfs):
    zapfs.enable_versioning()
    zapfs.put("k", b"earlier")
    zapfs.put("k", b"wanted")
    wanted, at_ms = zapfs.version("k"), zapfs.zapfs.now_ms
    zapfs.put("k", b"later")
    remove(zapfs, wanted)
    assert refused(zapfs, at_ms=at_ms) == {"outdated": ("k",)}
    zapfs.run("restore", at_ms=at_ms, allow=("outdated",))
    assert zapfs.get("k") == b"earlier"


@pytest.mark.parametrize("cause", ["rule", "replication"])
def test_a_key_is_not_deleted_if_its_history_could_have_vanished_without_a_gap(zapfs, cause):
    zapfs.enable_versioning()
    if cause == "rule":
        set_rule(zapfs, NoncurrentVersionExpiration={"NoncurrentDays": 1})
    else:
        zapfs.configure(**{SHARED_CONFIG: b"1"})
    at_ms = zapfs.zapfs.now_ms
    zapfs.zapfs.now_ms += 3 * DAY_MS
    zapfs.put("k")
    assert zapfs.run("restore", at_ms=at_ms).counts == {"kept": 1}
    assert refused(zapfs, at_ms=at_ms, delete_newer=True) == {"deleted": ("k",)}
    assert zapfs.run("restore", at_ms=at_ms, delete_newer=True, allow=("deleted",)).counts == {"deleted": 1}


def test_the_undo_snapshot_of_a_user_without_create_snapshot_is_temporary(zapfs):
    user = zapfs.user("mia", {"Action": ["s3:*", "admin:RestoreBucket", "admin:ReadSnapshot"]})
    zapfs.put("k")
    zapfs.snapshot()
    assert zapfs.run("restore", user, snapshot="before").undo_snapshot == ""
    zapfs.delete("k")
    zapfs.run("restore", user, snapshot="before")
    zapfs.run("restore", snapshot="before")
    _, of_user, of_owner = zapfs.snapshots.of_bucket(zapfs.bucket())
    assert (of_user.expires_ms - of_user.created_ms, of_owner.expires_ms) == (KEPT_MS, 0)
