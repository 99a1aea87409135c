"""A rollback of the database reports the protection that it undoes."""

import json
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from app.backup.procedures.rollback_harm import Rollback, control_state_harm, database_harm
from app.core.harm import summarize
from app.core.model import ObjectLock
from app.core.s3 import acl
from app.core.s3.encryption import default_encryption_document
from tests.support.job_server import SSE_KMS, SSE_S3, JobServer

FAR_MS = 2**42
BLOCKED = {"publicAccessBlock": acl.public_access_block_document(acl.PublicAccessBlock(True, True, True, True))}
RULE = b"<Rule><ID>r</ID><Filter/><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>"


def policy(effect):
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}
    return {"policy": json.dumps({"Version": "2012-10-17", "Statement": statement}).encode()}


class Server(JobServer):
    def __init__(self, root):
        super().__init__(root)
        (self.database,) = root.rglob("*.db")
        self.copy = root / "checkpoint"

    def checkpoint(self):
        with closing(sqlite3.connect(self.database)) as db, closing(sqlite3.connect(self.copy)) as copy:
            db.backup(copy)

    def refused(self, lost=()):
        return self.harms(lost, allowed=False)

    def harms(self, lost=(), *, allowed):
        rollback = Rollback(self.database, self.copy, self.zapfs.accounts.state(), lost.__contains__, self.zapfs.now_ms)
        return [(each.kind, *each.examples) for each in summarize(database_harm(rollback)) if each.allowed == allowed]

    def lock(self, lock):
        self.store.version_amend(self.bucket().bucket_id, b"k", None, lambda old: replace(old.attributes, lock=lock))


@pytest.fixture
def zapfs(tmp_path):
    server = Server(tmp_path)
    yield server
    server.zapfs.close()


@pytest.mark.parametrize(
    ("then", "now", "kinds"),
    [
        (policy("Allow"), {}, ["public", "unrestricted"]),
        (policy("Allow"), policy("Allow") | BLOCKED, ["public", "unrestricted"]),
        (policy("Allow"), policy("Allow"), []),
        (BLOCKED, policy("Allow"), []),
        ({}, policy("Deny"), ["unrestricted"]),
        ({}, {"encryption": default_encryption_document("AES256")}, ["unencrypted"]),
        ({"lifecycle": b"<LifecycleConfiguration>%s</LifecycleConfiguration>" % RULE}, {}, ["expired"]),
    ],
)
def test_only_weaker_bucket_settings_are_harm(zapfs, then, now, kinds):
    zapfs.configure(**then)
    zapfs.checkpoint()
    zapfs.configure(**now)
    assert zapfs.refused() == [(kind, "bucket") for kind in kinds]


@pytest.mark.parametrize(
    ("now", "is_harm"),
    [
        (ObjectLock("GOVERNANCE", FAR_MS + 1), True),
        (ObjectLock("COMPLIANCE", FAR_MS), True),
        (ObjectLock(legal_hold=True), True),
        (ObjectLock("GOVERNANCE", FAR_MS - 1), False),
        (ObjectLock("COMPLIANCE", 1), False),
    ],
)
def test_only_weaker_object_locks_are_harm(zapfs, now, is_harm):
    zapfs.put("k")
    zapfs.lock(ObjectLock("GOVERNANCE", FAR_MS))
    zapfs.checkpoint()
    zapfs.lock(now)
    assert zapfs.refused() == [("unlocked", "bucket/k")] * is_harm


def test_newer_locked_snapshots_and_objects_are_listed(zapfs):
    zapfs.snapshots.create(zapfs.bucket(), "same", lock_ms=10**6)
    zapfs.snapshot("older")
    zapfs.checkpoint()
    zapfs.snapshots.lock(zapfs.bucket(), "older", 10**6)
    zapfs.snapshots.create(zapfs.bucket(), "newer", lock_ms=10**6)
    zapfs.fill("k", "unlocked")
    zapfs.lock(ObjectLock(legal_hold=True))
    assert zapfs.refused() == [("unlocked", "older of bucket", "newer of bucket"), ("unlocked", "bucket/k")]


def test_overwritten_objects_that_become_public_plaintext_or_unreadable_are_listed(zapfs):
    zapfs.configure()
    zapfs.fill("collected", "deleted", "plain")
    zapfs.put("public", headers={"x-amz-acl": "public-read"})
    zapfs.put("keyless", headers=SSE_KMS)
    lost = [zapfs.version(key).ref_id for key in ("collected", "deleted")]
    zapfs.checkpoint()
    zapfs.fill("collected", "public", "keyless")
    zapfs.put("plain", headers=SSE_S3)
    zapfs.delete("deleted")
    accounts = zapfs.zapfs.accounts
    accounts.set_keys(replace(accounts.key("named"), state="Deleted", versions=()))
    assert zapfs.refused(lost) == [
        ("public", "bucket/public"),
        ("unencrypted", "bucket/plain"),
        ("unreadable", "bucket/collected", "bucket/keyless"),
    ]


@pytest.mark.parametrize("content", [None, b"", b"damaged" * 999], ids=["missing", "empty", "damaged"])
def test_everything_public_is_listed_if_the_replaced_database_is_unreadable(zapfs, tmp_path, content):
    zapfs.configure(**policy("Allow"))
    zapfs.put("k", headers={"x-amz-acl": "public-read"})
    zapfs.put("k", bucket="private")
    zapfs.checkpoint()
    assert zapfs.refused() == []
    zapfs.database = tmp_path / "unreadable"
    if content is not None:
        zapfs.database.write_bytes(content)
    assert zapfs.refused() == []
    assert zapfs.harms(allowed=True) == [("public", "bucket"), ("public", "bucket/k"), ("unlocked",)]


def test_newer_keys_and_key_versions_are_listed(zapfs):
    accounts = zapfs.zapfs.accounts
    then = accounts.state()
    accounts.set_keys(accounts.key("named", versions=2), accounts.key("new"))
    assert summarize(control_state_harm(accounts.state(), then))[0].examples == ("named", "new")
    assert list(control_state_harm(then, then)) == []
