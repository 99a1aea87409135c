"""Versions whose bytes are stored at a remote: moved, read, restored and deleted, and what failures leave behind."""

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.cluster.state import ClusterState
from app.core.errors import CommandRefused, RemoteUnavailable, S3Error
from app.core.model import FOR_GOOD
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.lifecycle import DAY_MS
from app.core.s3.tiers import OBJECT_QUEUE
from app.ports.remotes import RemoteRefusal
from app.services.context import CommandSubmitter, CredentialGenerator, ObjectRef, UploadBody
from app.services.fsck import ConsistencyCheck
from app.services.iam.iam import DryRunCluster
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.objects import ReadSelection
from app.services.tiering.admin import TierAdmin, TierOptions
from app.services.tiering.check import TierCheck
from app.services.tiering.worker import LEASE_MS
from tests.support.in_process_server import MIB, BytesBody, noise
from tests.support.remotes.memory_remote import REMOTE, MemoryRemote
from tests.support.remotes.tiered_server import COLD, FROZEN, Tiers


@pytest.fixture
def tiers(tmp_path: Path) -> Iterator[Tiers]:
    made = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    yield made
    made.zapfs.close()


@pytest.mark.parametrize("encrypted", [False, True])
@pytest.mark.parametrize("size", [0, 100, 9 * MIB])
def test_bytes_move_and_are_read_through(tiers: Tiers, size: int, encrypted: bool) -> None:
    data = noise(size)
    before = tiers.put(data, encrypted=encrypted)
    tiers.work()
    ((bucket, key, sent),) = tiers.remote.objects()
    assert (bucket, key[:2], tiers.zapfs.blob_count()) == ("cold", "p/", 0)
    assert (sent == data) is not encrypted or not size
    assert tiers.zapfs.get(b"k") == data
    if size > 100:
        assert tiers.zapfs.get(b"k", (70_000, 3 * MIB)) == data[70_000 : 70_000 + 3 * MIB]
    after = tiers.current()
    assert after._replace(attributes=replace(after.attributes, tier=before.attributes.tier)) == before
    tiers.check()
    tiers.zapfs.delete(b"k")
    tiers.work()
    assert list(tiers.remote.objects()) == []
    assert tiers.zapfs.store.tasks_count(OBJECT_QUEUE + "COLD") == 0


def test_remote_object_in_use_is_kept_when_its_task_becomes_due(tiers: Tiers) -> None:
    tiers.put(noise(100))
    tiers.work()
    (task,) = tiers.zapfs.store.tasks_scan(OBJECT_QUEUE + "COLD", b"", 10)
    tiers.zapfs.store.tasks_put(OBJECT_QUEUE + "COLD", [task._replace(due_ms=0)])
    tiers.work()
    assert tiers.zapfs.get(b"k") == noise(100)
    assert tiers.zapfs.store.tasks_scan(OBJECT_QUEUE + "COLD", b"", 10) == [task]


def test_pause_of_garbage_collection_keeps_remote_objects(tiers: Tiers) -> None:
    tiers.put(noise(100))
    tiers.work()
    tiers.zapfs.gc.pause("test")
    tiers.zapfs.delete(b"k")
    tiers.work()
    assert len(list(tiers.remote.objects())) == 1
    tiers.zapfs.gc.resume()
    tiers.work()
    assert list(tiers.remote.objects()) == []


@pytest.mark.parametrize("encrypted", [False, True])
def test_parts_stay_and_come_back(tiers: Tiers, encrypted: bool) -> None:
    parts = [noise(5 * MIB, 1), noise(5 * MIB, 2), b"end"]
    before, whole = tiers.put_parts(parts, encrypted), b"".join(parts)
    rows = tiers.zapfs.store.parts_scan(before.ref_id, 0, 10)
    tiers.work()
    assert tiers.zapfs.blob_count() == 0
    assert tiers.zapfs.get(b"k") == whole
    assert tiers.zapfs.get(b"k", (5 * MIB - 10, 5 * MIB + 12)) == whole[5 * MIB - 10 : 10 * MIB + 2]
    assert tiers.zapfs.store.parts_scan(before.ref_id, 0, 10) == rows
    tiers.transitions.queue(tiers.current(), "STANDARD_IA", tiers.zapfs.now_ms)
    tiers.work()
    assert (tiers.current().attributes.storage_class, tiers.current().attributes.tier) == ("STANDARD_IA", None)
    assert list(tiers.remote.objects()) == []
    assert tiers.zapfs.get(b"k") == whole
    tiers.check()


def test_an_archive_is_read_only_while_a_restored_copy_is_here(tiers: Tiers) -> None:
    data = noise(2 * MIB)
    tiers.put(data, "FROZEN", encrypted=True)
    assert tiers.refusal() == "InvalidObjectState"
    tiers.work()
    assert tiers.refusal() == "InvalidObjectState"
    assert not tiers.restore(2)
    with pytest.raises(S3Error, match="RestoreAlreadyInProgress"):
        tiers.restore(2)
    tiers.work()
    assert tiers.zapfs.get(b"k") == data
    assert len(list(tiers.remote.objects())) == 1
    assert tiers.restore(1)
    tiers.zapfs.later(DAY_MS // 1000)
    tiers.work()
    assert tiers.zapfs.get(b"k") == data
    tiers.zapfs.later(DAY_MS // 1000)
    tiers.work()
    assert (tiers.refusal(), tiers.zapfs.blob_count()) == ("InvalidObjectState", 0)
    tiers.restore(FOR_GOOD)
    tiers.work()
    assert tiers.zapfs.get(b"k") == data
    assert (tiers.current().attributes.storage_class, list(tiers.remote.objects())) == ("STANDARD", [])


def test_a_remote_that_archives_is_asked_to_restore(tiers: Tiers) -> None:
    tiers.known["FROZEN"] = replace(FROZEN, remote_class="DEEP_ARCHIVE")
    tiers.put(b"data", "FROZEN")
    tiers.work()
    tiers.restore(2)
    tiers.work(1)
    assert "restore_object" in tiers.remote.calls
    assert (tiers.refusal(), tiers.failures) == ("InvalidObjectState", [])
    tiers.work()
    assert tiers.zapfs.get(b"k") == b"data"


def test_a_copy_restored_before_the_move_stays_for_its_days(tiers: Tiers) -> None:
    tiers.remote.fails = {"put_object": 8}
    tiers.put(b"data", "FROZEN")
    tiers.work(1)
    assert tiers.failures == ["tier FROZEN: bucket/k: Unavailable: there did not answer"]
    tiers.restore(1)
    assert tiers.zapfs.get(b"k") == b"data"
    tiers.remote.fails = {}
    tiers.zapfs.later(3600)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), len(list(tiers.remote.objects()))) == (b"data", 1)
    tiers.zapfs.later(2 * DAY_MS // 1000)
    tiers.work()
    assert tiers.refusal() == "InvalidObjectState"


def test_unreachable_remote_delays_transition_without_loss(tiers: Tiers) -> None:
    tiers.put(b"data")
    tiers.work()
    tiers.remote.fails = {"get_object": 99, "delete_object": 1}
    with pytest.raises(RemoteUnavailable, match="stored at the remote there, which is unreachable"):
        tiers.zapfs.get(b"k")
    tiers.zapfs.delete(b"k")
    tiers.work(1)
    assert len(list(tiers.remote.objects())) == 1
    tiers.zapfs.later(3600)
    tiers.work()
    assert list(tiers.remote.objects()) == []


def test_another_node_takes_over_when_one_cannot_reach_remote(tiers: Tiers) -> None:
    tiers.put(b"data")
    tiers.remote.fails = {"put_object": 4}
    for worker, pause_s in ((tiers.worker, 0), (tiers.worker, 11), (tiers.make_worker("other"), 0)):
        assert list(tiers.remote.objects()) == []
        worker.step()
        worker.wait()
        tiers.zapfs.later(pause_s)
    assert len(list(tiers.remote.objects())) == 1


def test_upload_of_interrupted_transition_is_deleted(tiers: Tiers, monkeypatch: pytest.MonkeyPatch) -> None:
    data = noise(3 * MIB)
    monkeypatch.setattr("app.core.limits.TIER_PART_BYTES", MIB)
    tiers.put(data)

    class Killed(BaseException):
        """Ends a greenlet as kill -9 does: nothing more is written."""

    for method in ("tier_change", "tasks_add"):  # after the last byte; then before the first
        with monkeypatch.context() as patched:
            patched.setattr(tiers.zapfs.store, method, lambda *_: (_ for _ in ()).throw(Killed()))
            patched.setattr("gevent.hub.Hub.print_exception", lambda *_: None)
            tiers.work(1)
    assert len(list(tiers.remote.objects())) == 1
    tiers.work()
    assert tiers.zapfs.get(b"k") == data
    assert (len(list(tiers.remote.objects())), tiers.remote.uploads) == (1, {})


def test_stalled_node_does_not_reference_object_deleted_by_successor(tiers: Tiers) -> None:
    tiers.put(data := noise(MIB))
    send, other = tiers.remote.call, tiers.make_worker("other")

    def stand_still(operation: str, *rest: object, **parameters: object) -> object:
        response = send(operation, *rest, **parameters)
        if operation == "put_object":
            tiers.remote.call = refuse  # type: ignore[method-assign, assignment]
            tiers.zapfs.later(LEASE_MS // 1000 + 1)
            for _ in range(2):
                other.step()
                other.wait()
            assert list(tiers.remote.objects()) == []
        return response

    def refuse(operation: str, *rest: object, **parameters: object) -> object:
        if operation == "put_object":
            raise RemoteRefusal("InternalError", 500, "not now")
        return send(operation, *rest, **parameters)

    tiers.remote.call = stand_still  # type: ignore[method-assign, assignment]
    tiers.worker.step()
    tiers.worker.wait()
    tiers.remote.call = send  # type: ignore[method-assign]
    assert tiers.zapfs.get(b"k") == data
    tiers.zapfs.later(LEASE_MS // 1000 + 1)
    tiers.work()
    assert (tiers.zapfs.get(b"k"), len(list(tiers.remote.objects()))) == (data, 1)


def test_a_version_replaced_while_it_is_sent_leaves_nothing(tiers: Tiers) -> None:
    tiers.put(b"old")
    send = tiers.remote.call

    def replaced_meanwhile(operation: str, *rest: object, **parameters: object) -> object:
        response = send(operation, *rest, **parameters)
        if operation == "put_object":
            tiers.remote.call = send  # type: ignore[method-assign]
            tiers.put(b"new", "STANDARD")
        return response

    tiers.remote.call = replaced_meanwhile  # type: ignore[method-assign, assignment]
    tiers.work()
    assert (tiers.zapfs.get(b"k"), list(tiers.remote.objects())) == (b"new", [])


def test_copies_and_renames_have_objects_of_their_own(tiers: Tiers) -> None:
    tiers.put(b"data")
    tiers.work()
    zapfs, source = tiers.zapfs, ObjectRef("bucket", b"k")
    zapfs.copying.copy(zapfs.call(), CopyRequest(source, ReadSelection(), ObjectRef("bucket", b"copy")))
    assert tiers.current(b"copy").attributes.tier is None
    zapfs.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("bucket", b"new"), b"k"))
    tiers.work()
    assert [zapfs.get(key) for key in (b"copy", b"new")] == [b"data"] * 2
    assert len(list(tiers.remote.objects())) == 1
    body = UploadBody(BytesBody(b"more"), NOTHING_DECLARED)
    with pytest.raises(S3Error, match="InvalidObjectState"):
        zapfs.appends.append(zapfs.call(), ObjectRef("bucket", b"new"), NO_WRITE_OPTIONS, body, 4)


def test_a_tier_is_emptied_and_a_move_to_one_that_is_gone_is_forgotten(tiers: Tiers) -> None:
    for key in (b"a", b"b"):
        tiers.put(key, key=key)
    tiers.work()
    tiers.zapfs.store.note_put("tier-emptying/COLD", b"")
    while tiers.worker.empty():
        tiers.work()
    assert [tiers.current(key).attributes.tier for key in (b"a", b"b")] == [None, None]
    assert list(tiers.remote.objects()) == []
    tiers.put(b"c")
    del tiers.known["COLD"]
    tiers.work()
    assert (tiers.current().attributes.tier, tiers.zapfs.get(b"k")) == (None, b"c")


def test_version_is_not_transitioned_to_remote_that_corrupts_data(tmp_path: Path) -> None:
    tiers = Tiers(tmp_path, MemoryRemote("cold", versioned=False, etags=False))
    tiers.put(b"data")
    tiers.work()
    assert tiers.remote.calls.count("get_object") == 2  # its ETag is no digest: all of it is read back, then its end
    assert tiers.zapfs.get(b"k") == b"data"
    tiers.put(b"more")
    add = tiers.remote._add
    tiers.remote._add = lambda *given: add(*given[:2], b"mere", *given[3:])  # type: ignore[method-assign]
    tiers.work()
    assert "checksum mismatch" in tiers.failures[0]
    assert tiers.zapfs.get(b"k") == b"more"
    tiers.remote._add = add  # type: ignore[method-assign]
    tiers.zapfs.later(3600)
    tiers.work()
    assert [data for _, _, data in tiers.remote.objects()] == [b"more"]
    tiers.zapfs.close()


def test_objects_keep_their_names_if_asked(tiers: Tiers) -> None:
    tiers.known["COLD"] = replace(COLD, bucket="for-{bucket}", keeps_names=True, remote_class="GLACIER_IR")
    name = "grün/<1> 100%\n😀".encode()
    tiers.put(b"data", key=name)
    tiers.put(b"odd", key=b"\xff")
    tiers.work()
    (first, second) = sorted(tiers.remote.objects())
    assert sorted((first[:2], second[:2]), key=len) == [first[:2], second[:2]]
    assert ("for-bucket", "p/" + name.decode()) in (first[:2], second[:2])
    assert tiers.zapfs.get(name) == b"data"
    assert tiers.zapfs.get(b"\xff") == b"odd"
    assert {each["StorageClass"] for each in tiers.remote.buckets["for-bucket"]} == {"GLACIER_IR"}


def test_check_finds_local_and_remote_losses(tiers: Tiers) -> None:
    for key in (b"gone", b"changed", b"forgotten"):
        tiers.put(key, key=key)
    tiers.work()
    there = tiers.remote.buckets["cold"]
    gone, changed = (next(each for each in there if each["Data"] == name) for name in (b"gone", b"changed"))
    there.remove(gone)
    changed["ETag"] = '"other"'
    place = tiers.current(b"forgotten").attributes.tier.place  # type: ignore[union-attr]
    assert place is not None
    tiers.zapfs.store.tasks_done(OBJECT_QUEUE + "COLD", [place.object_id])
    check = TierCheck(tiers.zapfs.store, {"COLD": COLD}, tiers.remote)
    report = ConsistencyCheck(tiers.zapfs.store, tiers.zapfs.chunks, tiers.zapfs.sources, lambda _: None, check).run()
    found = {
        (finding.kind, next(name for name in ("gone", "changed", "forgotten", place.key) if name in finding.what))
        for finding in report.findings
    }
    assert found == {("missing", "gone"), ("corrupt", "changed"), ("missing", "forgotten"), ("orphaned", place.key)}
    assert report.unreadable == 3


def test_an_operator_adds_a_tier_that_works_and_removes_one_that_is_empty(tiers: Tiers) -> None:
    state = ClusterState(remotes={"there": REMOTE})
    cluster = DryRunCluster(state)
    commands = CommandSubmitter(cluster, tiers.zapfs.sources, CredentialGenerator(str, str, os.urandom))
    settings = TierAdmin(commands, tiers.zapfs.store, tiers.remote)

    def refusal(storage_class: str, **options: Any) -> str:
        with pytest.raises(CommandRefused) as refused:
            settings.add(storage_class, TierOptions(**{"remote": "there", "bucket": "cold"} | options))
        return refused.value.code

    assert refusal("cold") == refusal("STANDARD") == refusal("COLD", bucket="") == "InvalidInput"
    assert refusal("COLD", bucket="a/{bucket}") == refusal("COLD", prefix="a\nb") == "InvalidInput"
    assert refusal("COLD", remote_class="GLACIER") == "InvalidInput"
    assert refusal("COLD", remote="nowhere") == "NoSuchEntity"
    assert refusal("COLD", bucket="missing") == "RemoteRefused"
    settings.add("COLD", TierOptions("there", "cold", prefix="a/"))
    assert list(tiers.remote.objects()) == []
    assert refusal("OTHER", prefix="a/b/") == refusal("OTHER") == "InvalidInput"
    settings.add("OTHER", TierOptions("there", "cold", prefix="b/"))
    tiers.put(b"data")
    with pytest.raises(CommandRefused, match="1 object is stored in or being moved to the tier COLD"):
        settings.remove("COLD")
    tiers.work()
    assert (settings.find("COLD").objects, settings.find("COLD").waiting, settings.find("COLD").emptying) == (
        1,
        0,
        False,
    )
    settings.empty("COLD")
    assert settings.find("COLD").emptying
    while tiers.worker.empty():
        tiers.work()
    settings.remove("COLD")
    assert [use.tier.storage_class for use in settings.list_tiers()] == ["OTHER"]
