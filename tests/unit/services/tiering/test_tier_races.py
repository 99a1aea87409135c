"""Requests, lifecycle passes and a second worker between two steps of a tier's worker, and what they once left."""

from dataclasses import replace

import pytest

from app.core import limits
from app.core.errors import Conflict, S3Error
from app.core.model import FOR_GOOD
from app.core.s3.lifecycle import DAY_MS
from app.core.s3.tiers import NEEDED, OBJECT_QUEUE, RESTORE_QUEUE, SentObject
from app.services.fsck import ConsistencyCheck
from app.services.tiering.check import TierCheck
from app.services.tiering.object_records import ObjectRecords
from app.services.tiering.worker import LEASE_MS
from tests.support.in_process_server import noise
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers

DATA = noise(40_000)


@pytest.fixture
def tiers(tmp_path):
    made = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    yield made
    made.zapfs.close()


def once(monkeypatch, owner, method, *, before=lambda: None, after=lambda: None):
    """Act around the next call of a method."""
    real = getattr(owner, method)

    def call(*args, **options):
        monkeypatch.setattr(owner, method, real)
        before()
        result = real(*args, **options)
        after()
        return result

    monkeypatch.setattr(owner, method, call)


def run(worker):
    worker.step()
    worker.wait()


def stalled_commit(tiers, monkeypatch):
    """Let the worker send a version, and return the call that would commit its move."""
    store, changes = tiers.zapfs.store, []

    def stall(change):
        changes.append(change)
        raise TimeoutError

    with monkeypatch.context() as patched:
        patched.setattr(store, "tier_change", stall)
        run(tiers.worker)
    return lambda: store.tier_change(*changes)


def empty(tiers, storage_class):
    tiers.admin().empty(storage_class)
    while tiers.worker.empty():
        pass
    tiers.work(3)


def test_a_transition_is_refused_after_a_move_to_a_tier(tiers):
    read = tiers.put(DATA, "STANDARD")
    tiers.transitions.queue(read, "FROZEN", tiers.zapfs.now_ms)
    tiers.work(1)
    with pytest.raises(Conflict):
        tiers.transitions.move(tiers.zapfs.store.bucket_get("bucket"), read, "STANDARD_IA")
    assert tiers.current().attributes.storage_class == "FROZEN"


def test_a_restore_during_the_expiry_of_a_copy_runs(tiers, monkeypatch):
    tiers.put(DATA, "FROZEN")
    tiers.work(2)
    tiers.restore(1)
    tiers.work(1)
    tiers.zapfs.now_ms += 2 * DAY_MS
    once(monkeypatch, tiers.zapfs.store, "tier_change", after=lambda: tiers.restore(1))
    tiers.work(3)
    assert tiers.zapfs.get(b"k") == DATA
    assert not tiers.current().attributes.tier.restoring


def test_a_permanent_restore_during_the_end_of_another_one_does_not_wait_for_the_expiry(tiers, monkeypatch):
    tiers.put(DATA, "FROZEN")
    tiers.work(2)
    tiers.restore(30)
    once(monkeypatch, tiers.zapfs.store, "tier_change", after=lambda: tiers.restore(FOR_GOOD))
    tiers.work(2)
    assert tiers.current().attributes.tier is None


def test_a_move_to_another_tier_keeps_a_restore_and_its_days(tiers):
    tiers.known["COLD"] = replace(tiers.known["COLD"], archive=True)
    tiers.put(DATA, "COLD")
    tiers.work(2)
    tiers.restore(2)
    tiers.transitions.queue(tiers.current(), "FROZEN", tiers.zapfs.now_ms)
    (task,) = tiers.zapfs.store.tasks_scan(RESTORE_QUEUE + "COLD", b"", 9)
    retry = task._replace(due_ms=task.due_ms + 10_000)
    tiers.zapfs.store.tasks_put(RESTORE_QUEUE + "COLD", [retry])
    tiers.work(4)
    assert (tiers.current().attributes.storage_class, tiers.zapfs.get(b"k")) == ("FROZEN", DATA)
    tiers.zapfs.now_ms += 3 * DAY_MS
    tiers.work(2)
    assert (tiers.refusal(), tiers.zapfs.blob_count()) == ("InvalidObjectState", 0)


def test_a_failed_attempt_does_not_overwrite_a_newer_request(tiers, monkeypatch):
    tiers.put(DATA, "FROZEN")
    tiers.work(2)
    tiers.restore(1)
    tiers.remote.fails["get_object"] = 1
    once(monkeypatch, tiers.remote, "call", before=lambda: tiers.transitions.queue(tiers.current(), "STANDARD_IA", 0))
    tiers.work(3)
    assert tiers.current().attributes.storage_class == "STANDARD_IA"


def test_a_late_commit_keeps_its_object_from_the_next_worker(tiers, monkeypatch):
    monkeypatch.setattr(type(tiers.worker), "_is_needed", lambda *_: False)  # as below 1,000 newer versions
    tiers.put(DATA)
    store, commit = tiers.zapfs.store, stalled_commit(tiers, monkeypatch)
    tiers.zapfs.later(LEASE_MS // 1000 + 1)
    once(monkeypatch, store, "holder", after=commit)
    other = tiers.make_worker("other")
    for _ in range(3):
        run(other)
        tiers.zapfs.later(60)
    assert [task.due_ms for task in store.tasks_scan(OBJECT_QUEUE + "COLD", b"", 9)] == [NEEDED]
    assert (tiers.zapfs.get(b"k"), len(list(tiers.remote.objects()))) == (DATA, 1)


def test_a_record_does_not_return_from_deletion_or_lose_its_etag(tiers):
    tiers.put(DATA)
    tiers.work(1)
    store, now_ms, queue = tiers.zapfs.store, tiers.zapfs.now_ms, OBJECT_QUEUE + "COLD"
    records = ObjectRecords(store, "COLD")
    (needed,) = store.tasks_scan(queue, b"", 9)
    complete = SentObject.read(needed)
    begun = complete._replace(place=complete.place._replace(etag="", version_id=""))
    tiers.zapfs.delete(b"k")
    records.give_up(begun)
    assert store.tasks_scan(queue, b"", 9) == [needed._replace(due_ms=0)]

    store.tasks_done(queue, [needed.task_id])
    first = records.sending(begun, None, now_ms)
    second = records.sending(begun, first, now_ms + 1)
    assert not records.claim(first)
    assert records.claim(second)
    with pytest.raises(Conflict):
        records.sending(begun, second, now_ms + 2)


def test_a_commit_that_stalls_beyond_the_deadline_is_refused_once_the_deletion_has_begun(tiers, monkeypatch):
    tiers.put(DATA)
    commit = stalled_commit(tiers, monkeypatch)
    tiers.zapfs.now_ms += limits.TIER_ATTEMPT_MS_MAX
    (record,) = tiers.zapfs.store.tasks_scan(OBJECT_QUEUE + "COLD", b"", 9)

    def commit_late():
        with pytest.raises(Conflict):
            commit()

    once(monkeypatch, tiers.remote, "call", before=commit_late)
    tiers.worker._delete("COLD", record)
    assert tiers.current().attributes.is_here


def lose_class(tiers):
    tiers.zapfs.store.tier_amend(tiers.current(), lambda found: replace(found.attributes, storage_class="STANDARD_IA"))


def lose_task(tiers):
    tiers.restore(1)
    tiers.zapfs.store.tasks_done(RESTORE_QUEUE + "FROZEN", [tiers.current().ref_id])


@pytest.mark.parametrize("damages", [[lose_class], [lose_task], [lose_task, lose_class]])
@pytest.mark.parametrize("remedy", ["restore", "empty"])
def test_a_stranded_version_is_repaired(tiers, damages, remedy):
    tiers.put(DATA, "FROZEN")
    tiers.work(2)
    for damage in damages:
        damage(tiers)
    tiers.work(2)
    assert tiers.refusal() == "InvalidObjectState"
    if remedy == "empty":
        empty(tiers, "FROZEN")
        tiers.admin().remove("FROZEN")
    elif lose_task in damages:
        with pytest.raises(S3Error, match="RestoreAlreadyInProgress"):
            tiers.restore(1)
    else:
        tiers.restore(1)
    tiers.work(2)
    assert tiers.zapfs.get(b"k") == DATA
    tiers.check()


def test_fsck_names_the_tier_of_a_version_that_lost_its_class(tiers):
    zapfs = tiers.zapfs
    tiers.put(DATA, "FROZEN")
    tiers.work(2)
    lose_class(tiers)
    check = TierCheck(zapfs.store, tiers.known, tiers.remote)
    (finding,) = ConsistencyCheck(zapfs.store, zapfs.chunks, zapfs.sources, lambda _: None, check).run().findings
    assert finding.kind == "inconsistent"
    assert "zapfs admin tier empty FROZEN" in finding.why
