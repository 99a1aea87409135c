"""Tiers whose remote refuses, corrupts data or lacks features: local data stays, and the status gives the reason."""

from dataclasses import replace
from itertools import count

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.errors import ArchivedAtRemote, CommandRefused, Corrupt, Missing, S3Error, s3_error_of
from app.core.model import FOR_GOOD, Task
from app.core.s3.tiers import MOVE_QUEUE
from app.ports.remotes import RemoteRefusal
from app.services.fsck import ConsistencyCheck
from app.services.tiering.admin import TierOptions
from app.services.tiering.check import TierCheck
from tests.support.in_process_server import noise
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import COLD, FROZEN, Tiers

DATA = noise(100_000)


def denied(**_):
    return RemoteRefusal("AccessDenied", 403, "")


@pytest.fixture
def tiers(tmp_path):
    made = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    yield made
    made.worker.close()
    made.zapfs.close()


@pytest.mark.parametrize(
    "error",
    [denied(), RemoteRefusal("SignatureDoesNotMatch", 403, ""), RemoteRefusal("InvalidObjectState", 403, "")],
    ids=lambda error: error.code,
)
def test_local_data_stays_while_the_tier_does_not_return_it(tiers, error):
    tiers.remote.errors["get_object"] = lambda **_: error
    tiers.put(DATA)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), tiers.current().attributes.is_here) == (DATA, True)
    use = tiers.admin().find("COLD")
    assert (use.objects, use.waiting, "bucket/k" in use.error) == (0, 1, True)
    tiers.remote.errors.clear()
    tiers.zapfs.later(3600)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), tiers.zapfs.blob_count(), len(list(tiers.remote.objects()))) == (DATA, 0, 1)


@pytest.mark.parametrize("failing", [[], [b"failing"]], ids=["alone", "behind a move that keeps failing"])
def test_a_move_that_was_dated_by_a_fast_clock_does_not_wait(tiers, failing):
    store = tiers.zapfs.store
    queue = MOVE_QUEUE + "COLD"
    tiers.put(DATA)
    (task,) = store.tasks_due(queue, 2**60, 10)
    store.tasks_put(queue, [task._replace(due_ms=task.due_ms + 365 * 86_400_000)])
    store.tasks_put(queue, [Task(name, task.due_ms + 3_000_000, b"unreadable") for name in failing])
    tiers.work()
    assert (tiers.current().attributes.is_here, tiers.zapfs.get(b"k")) == (False, DATA)
    assert tiers.failures == []


def test_local_data_stays_when_the_tier_returns_other_data_under_the_right_etag(tiers):
    add = tiers.remote._add
    tiers.remote._add = lambda bucket, key, data, *rest: add(bucket, key, bytes(len(data)), *rest)
    tiers.put(DATA)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), "checksum mismatch" in tiers.failures[0]) == (DATA, True)


def test_an_archive_is_not_used_without_the_permission_to_restore(tiers):
    tiers.known["FROZEN"] = replace(FROZEN, remote_class="DEEP_ARCHIVE")
    tiers.remote.errors["restore_object"] = denied
    tiers.put(DATA, "FROZEN")
    tiers.work()
    assert (tiers.current().attributes.is_here, "s3:RestoreObject" in tiers.failures[0]) == (True, True)


@pytest.mark.parametrize(
    ("operation", "advice"),
    [("put_object", "s3:PutObject"), ("get_object", "s3:GetObject"), ("delete_object", "s3:DeleteObject")],
)
def test_adding_a_tier_names_the_missing_permission(tiers, operation, advice):
    tiers.remote.errors[operation] = denied
    with pytest.raises(CommandRefused, match=advice):
        tiers.admin().add("NEW", TierOptions("there", "cold", prefix="new/"))
    assert len(list(tiers.remote.objects())) == (operation == "delete_object")


def test_every_upload_to_a_tier_has_a_digest(tiers, monkeypatch):
    monkeypatch.setattr(limits, "TIER_PART_BYTES", 60_000)
    for operation in ("put_object", "upload_part"):
        tiers.remote.errors[operation] = lambda **given: None if "ContentMD5" in given else denied()
    tiers.admin().add("NEW", TierOptions("there", "cold", prefix="new/"))
    tiers.put(DATA, encrypted=True)
    tiers.put(b"small", key=b"small")
    tiers.work()
    assert (tiers.failures, len(list(tiers.remote.objects()))) == ([], 2)


def test_a_store_that_rejects_its_own_version_ids_serves_as_a_tier(tiers):
    unsupported, remote = RemoteRefusal("NotImplemented", 501, ""), tiers.remote
    for operation in ("get_object", "head_object", "delete_object"):
        remote.errors[operation] = lambda **given: unsupported if "VersionId" in given else None
    remote.errors["list_object_versions"] = lambda **_: unsupported
    remote._delete_object = lambda **given: remote.buckets["cold"].remove(remote._find("cold", given["Key"], None))
    tiers.admin().add("NEW", TierOptions("there", "cold", prefix="new/"))
    with pytest.raises(CommandRefused, match="needs versioning"):
        tiers.admin().add("NAMED", TierOptions("there", "cold", prefix="named/", keeps_names=True))
    tiers.put(DATA)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), tiers.zapfs.blob_count()) == (DATA, 0)
    tiers.check()
    tiers.zapfs.delete(b"k")
    tiers.work()
    assert (list(remote.objects()), tiers.failures) == ([], [])


def test_fsck_reports_a_tier_that_lists_objects_but_does_not_return_them(tiers):
    tiers.put(DATA)
    tiers.work()
    tiers.remote.errors["get_object"] = denied
    zapfs, check = tiers.zapfs, TierCheck(tiers.zapfs.store, {"COLD": COLD}, tiers.remote)
    (finding,) = ConsistencyCheck(zapfs.store, zapfs.chunks, zapfs.sources, lambda _: None, check).run().findings
    assert (finding.kind, "AccessDenied" in finding.why) == ("unreachable", True)


def test_an_object_that_the_remote_archived_by_its_own_rule_can_be_restored(tiers):
    tiers.put(DATA)
    tiers.work()
    tiers.remote.buckets["cold"][0]["StorageClass"] = "DEEP_ARCHIVE"
    with pytest.raises(ArchivedAtRemote) as raised:
        tiers.zapfs.get(b"k")
    assert s3_error_of(raised.value).code == "InvalidObjectState"
    assert not tiers.restore(1)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), tiers.current().attributes.is_here) == (DATA, True)


@pytest.mark.parametrize("key", [b"dir/", b"x//y", b"/a", b"a/./b", b"a/../b", b"n" * 256])
def test_a_name_that_not_every_store_accepts_is_replaced_by_an_id(tiers, key):
    tiers.known["COLD"] = replace(COLD, keeps_names=True)
    tiers.put(DATA, key=key)
    tiers.work()
    ((_, name, _),) = tiers.remote.objects()
    assert (len(name.removeprefix("p/")), tiers.zapfs.get(key)) == (32, DATA)


def test_a_remote_that_is_not_known_yet_does_not_lose_the_move(tiers):
    tiers.remote.errors["put_object"] = lambda **_: Missing("there is no remote named there")
    tiers.put(DATA)
    tiers.work(1)
    tiers.remote.errors.clear()
    tiers.work()
    assert not tiers.current().attributes.is_here


def test_an_unexpected_error_backs_off_and_other_versions_move(tiers):
    tiers.remote.errors["put_object"] = lambda **given: KeyError("ETag") if given["ContentLength"] == 3 else None
    tiers.put(b"bad", key=b"bad")
    tiers.put(DATA)
    for _ in range(5):
        tiers.worker.step()
        tiers.worker.wait()
    assert tiers.failures == ["tier COLD: bucket/bad: KeyError: 'ETag'"]
    assert not tiers.current().attributes.is_here


def test_a_remote_that_hangs_does_not_delay_another_tier(tiers):
    released = Event()
    tiers.remote.errors["put_object"] = lambda **given: released.wait() and None if given["Bucket"] == "cold" else None
    for number in range(limits.TIER_TASKS_AT_ONCE + 1):
        tiers.put(b"data", key=b"%d" % number)
    tiers.put(DATA, "FROZEN")
    with gevent.Timeout(60):
        tiers.worker.step()
        while tiers.current().attributes.is_here:
            gevent.sleep(0.01)
    assert [bucket for bucket, _, _ in tiers.remote.objects()] == ["frozen"]
    released.set()


def flip_a_bit(stored, at=50_000):
    data = stored["Data"]
    stored["Data"] = data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


@pytest.mark.parametrize("in_parts", [False, True])
def test_a_whole_read_of_damaged_data_fails(tiers, in_parts):
    tiers.put_parts([DATA]) if in_parts else tiers.put(DATA)
    tiers.work()
    flip_a_bit(tiers.remote.buckets["cold"][0])
    with pytest.raises(Corrupt, match="checksum mismatch"):
        tiers.zapfs.get(b"k")


@pytest.mark.parametrize("has_key", [True, False])
def test_encrypted_data_that_arrives_damaged_does_not_replace_the_remote_object(tiers, has_key, monkeypatch):
    tiers.put(DATA, "FROZEN", encrypted=True)
    tiers.work()
    stored = tiers.remote.buckets["frozen"][0]
    intact, places = stored["Data"], count(50_000)

    def refuse(*_):
        raise S3Error("InvalidRequest")

    with monkeypatch.context() as patch:
        if has_key:
            flip_a_bit(stored)
        else:
            patch.setattr(tiers.stores.sealing, "open_data_key", refuse)
            tiers.remote.errors["get_object"] = lambda **_: flip_a_bit(stored, next(places))
        tiers.restore(FOR_GOOD)
        tiers.work()
        assert (tiers.current().attributes.is_here, tiers.remote.buckets["frozen"]) == (False, [stored])
        tiers.remote.errors.clear()
        stored["Data"] = intact
        tiers.zapfs.later(3600)
        tiers.work()
    assert (tiers.zapfs.get(b"k"), tiers.remote.buckets["frozen"]) == (DATA, [])


def test_a_restored_copy_does_not_expire_after_the_remote_lost_the_object(tiers):
    tiers.put(DATA, "FROZEN")
    tiers.work()
    tiers.restore(1)
    tiers.work()
    tiers.remote.buckets["frozen"].clear()
    tiers.zapfs.later(3 * 86_400)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), "restored copy is kept" in tiers.admin().find("FROZEN").error) == (DATA, True)
    tiers.restore(FOR_GOOD)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), tiers.current().attributes.tier) == (DATA, None)


def test_a_task_that_fails_while_the_pool_is_full_is_not_retried_before_its_time(tiers, monkeypatch):
    def slowly_denied(**_):
        gevent.sleep(0.01)
        return denied()

    monkeypatch.setattr(limits, "TIER_TASKS_AT_ONCE", 1)
    tiers.remote.errors["put_object"] = slowly_denied
    tiers.put(DATA)
    tiers.worker.step()
    tiers.worker.wait()
    assert tiers.remote.calls.count("put_object") == 1
