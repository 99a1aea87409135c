"""Object lock's use cases over the real store: changed inside the transaction, obeyed by every removal."""

import json
import sqlite3
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from app.core import model as rules
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Corrupt, S3Error
from app.core.model import Bucket, ObjectLock, Version, Versioning
from app.core.s3 import object_lock
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.versions import version_ref_of
from app.services.auth.acls import BucketRef
from app.services.context import ObjectRef, UploadBody
from app.services.s3.objects import DeleteRequest
from app.services.s3.tags_and_locks import ObjectLocks
from tests.support.in_process_server import OTHER, OWNER, BytesBody, InProcessServer

PLACE = BucketRef("bucket")
DEFAULT = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    b"<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path)
    made.store.bucket_create(Bucket(b"b" * 16, "bucket", OWNER.canonical_id, made.now_ms, "", Versioning.ENABLED, True))
    made.store.bucket_create(Bucket(b"p" * 16, "plain", OWNER.canonical_id, made.now_ms))
    yield made
    made.close()


@pytest.fixture
def locks(zapfs: InProcessServer) -> ObjectLocks:
    return ObjectLocks(zapfs.store, zapfs.guard)


def put(zapfs: InProcessServer, key: bytes = b"k") -> Version:
    incoming = UploadBody(BytesBody(b"body"), NOTHING_DECLARED)
    return zapfs.objects.put(zapfs.call(), ObjectRef("bucket", key), NO_WRITE_OPTIONS, incoming).version


def remove(zapfs: InProcessServer, version: Version, bypass: bool = False) -> None:
    zapfs.deleting.delete(
        zapfs.call(), DeleteRequest(ObjectRef("bucket", version.key, version_ref_of(version)), bypass=bypass)
    )


def refused(call, *arguments, **named) -> str:
    with pytest.raises(S3Error) as caught:
        call(*arguments, **named)
    return caught.value.code


def test_a_retained_version_stays_until_its_date_and_a_marker_may_cover_it(
    zapfs: InProcessServer, locks: ObjectLocks
) -> None:
    version = put(zapfs)
    target = ObjectRef("bucket", b"k")
    locks.put_retention(zapfs.call(), target, ObjectLock("COMPLIANCE", zapfs.now_ms + 10_000), False)
    assert zapfs.delete(b"k").marker is not None
    assert refused(remove, zapfs, version, bypass=True) == "AccessDenied"
    zapfs.later(11)
    remove(zapfs, version)


def test_governance_gives_way_to_a_bypass_and_a_hold_to_none(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    version = put(zapfs)
    target = ObjectRef("bucket", b"k", version_ref_of(version))
    locks.put_retention(zapfs.call(), target, ObjectLock("GOVERNANCE", zapfs.now_ms + 10_000), False)
    locks.put_legal_hold(zapfs.call(), target, True)
    assert locks.get_legal_hold(zapfs.call(), target) == ObjectLock("GOVERNANCE", zapfs.now_ms + 10_000, True)
    assert refused(remove, zapfs, version, bypass=True) == "AccessDenied"
    locks.put_legal_hold(zapfs.call(), target, False)
    assert refused(remove, zapfs, version) == "AccessDenied"
    remove(zapfs, version, bypass=True)
    assert refused(locks.get_retention, zapfs.call(), target) == "NoSuchVersion"


def test_governance_is_bypassed_only_with_the_permission(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    version = put(zapfs)
    target, lock = ObjectRef("bucket", b"k", version_ref_of(version)), ObjectLock("GOVERNANCE", zapfs.now_ms + 10_000)
    locks.put_retention(zapfs.call(), target, lock, False)
    actions, objects = ["s3:DeleteObjectVersion", "s3:PutObjectRetention"], "arn:aws:s3:::bucket/*"

    def allow(*more: str) -> None:
        statement = {"Effect": "Allow", "Principal": "*", "Action": [*actions, *more], "Resource": objects}
        configs = {"policy": json.dumps({"Statement": [statement]}).encode()}
        zapfs.store.bucket_amend(version.bucket_id, lambda bucket: replace(bucket, configs=configs))

    deletion = DeleteRequest(target, bypass=True)
    allow()
    assert refused(zapfs.deleting.delete, zapfs.call(OTHER), deletion) == "AccessDenied"
    assert refused(locks.put_retention, zapfs.call(OTHER), target, rules.NO_LOCK, True) == "AccessDenied"
    allow("s3:BypassGovernanceRetention")
    locks.put_retention(zapfs.call(OTHER), target, lock._replace(until_ms=lock.until_ms - 1000), True)
    assert zapfs.deleting.delete(zapfs.call(OTHER), deletion).removed is not None


def test_a_hold_outlives_a_change_of_the_retention(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    put(zapfs)
    target = ObjectRef("bucket", b"k")
    locks.put_legal_hold(zapfs.call(), target, True)
    locks.put_retention(zapfs.call(), target, ObjectLock("GOVERNANCE", zapfs.now_ms + 10_000), False)
    assert refused(locks.put_retention, zapfs.call(), target, rules.NO_LOCK, False) == "AccessDenied"
    locks.put_retention(zapfs.call(), target, rules.NO_LOCK, True)
    assert locks.get_retention(zapfs.call(), target) == ObjectLock(legal_hold=True)


def test_default_retention_applies_to_later_writes(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    before = put(zapfs, b"before")
    locks.put_configuration(zapfs.call(), PLACE, lambda: DEFAULT)
    after = put(zapfs, b"after")
    assert after.attributes.lock == ObjectLock("COMPLIANCE", zapfs.now_ms + 86_400_000)
    remove(zapfs, before)
    assert refused(remove, zapfs, after, bypass=True) == "AccessDenied"
    assert b"<Days>1</Days>" in locks.get_configuration(zapfs.call(), PLACE)


def test_object_lock_is_turned_on_where_versioning_is(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    place, call = BucketRef("plain"), zapfs.call()
    assert refused(locks.get_configuration, call, place) == "ObjectLockConfigurationNotFoundError"
    assert refused(locks.put_configuration, call, place, lambda: DEFAULT) == "InvalidBucketState"
    zapfs.store.bucket_amend(b"p" * 16, lambda found: replace(found, versioning=Versioning.ENABLED))
    locks.put_configuration(call, place, lambda: DEFAULT)
    assert zapfs.store.bucket_get("plain").object_lock


def test_a_bucket_without_object_lock_has_no_locks(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    target = ObjectRef("plain", b"k")
    wanted = ObjectLock("GOVERNANCE", zapfs.now_ms + 1000)
    assert refused(locks.get_retention, zapfs.call(), target) == "InvalidRequest"
    assert refused(locks.get_legal_hold, zapfs.call(), target) == "InvalidRequest"
    assert refused(locks.put_retention, zapfs.call(), target, wanted, False) == "InvalidRequest"
    assert refused(locks.put_legal_hold, zapfs.call(), target, True) == "InvalidRequest"


def test_missing_object_and_delete_marker_have_no_lock(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    target = ObjectRef("bucket", b"k")
    assert refused(locks.get_legal_hold, zapfs.call(), target) == "NoSuchKey"
    assert refused(locks.put_legal_hold, zapfs.call(), target, True) == "NoSuchKey"
    put(zapfs)
    marker = zapfs.delete(b"k").marker
    assert marker is not None
    for hidden in (target, ObjectRef("bucket", b"k", version_ref_of(marker))):
        assert refused(locks.get_legal_hold, zapfs.call(), hidden) == "MethodNotAllowed"
        assert refused(locks.put_legal_hold, zapfs.call(), hidden, True) == "MethodNotAllowed"


def test_strangers_neither_read_nor_change_locks(zapfs: InProcessServer, locks: ObjectLocks) -> None:
    put(zapfs)
    target, call = ObjectRef("bucket", b"k"), zapfs.call(OTHER)
    assert refused(locks.get_legal_hold, call, target) == "AccessDenied"
    assert refused(locks.put_legal_hold, call, target, True) == "AccessDenied"
    assert refused(locks.put_configuration, call, PLACE, lambda: DEFAULT) == "AccessDenied"


@pytest.mark.parametrize("stored", ['"x"', '["ETERNITY",0,false]', '["GOVERNANCE","soon",false]', "[null,null,null]"])
def test_a_stored_lock_that_makes_no_sense_keeps_its_version(
    zapfs: InProcessServer, tmp_path: Path, stored: str
) -> None:
    version = put(zapfs)
    text = '[{},{},{},{"lock":' + stored + "}]"
    with sqlite3.connect(tmp_path / "zapfs.db") as tampering:
        tampering.execute("UPDATE obj_version SET attributes = ?", (text,))
    tampering.close()
    assert refused(remove, zapfs, version, bypass=True) == "AccessDenied"


def test_a_stored_default_that_cannot_be_read_refuses_writes(zapfs: InProcessServer) -> None:
    zapfs.store.bucket_amend(
        b"b" * 16, lambda found: replace(found, configs={object_lock.OBJECT_LOCK_CONFIG: b"<nothing"})
    )
    with pytest.raises(Corrupt):
        put(zapfs)
