"""Tiers with data that snapshots hold."""

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.errors import CommandRefused, S3Error
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.tiers import OBJECT_QUEUE
from app.services.context import ObjectRef, UploadBody
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import BytesBody, noise
from tests.support.metadata_values import snapshot
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers

DATA = noise(40_000)


@pytest.fixture
def tiers(tmp_path):
    made = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    yield made
    made.worker.close()
    made.zapfs.close()


def take(tiers, name="s"):
    return tiers.zapfs.store.snapshot_take(snapshot(name, tiers.current().bucket_id))


def state_of(tiers, taken):
    """The storage class and the data of the key in a snapshot."""
    version, _ = tiers.zapfs.store.snapshot_object(taken, b"k")
    data = b"".join(map(bytes, tiers.zapfs.reading.read_stored(version, 0, version.size)))
    return version.attributes.storage_class, data


def empty(tiers):
    tiers.admin().empty("COLD")
    while tiers.worker.empty():
        pass
    tiers.work(3)


@pytest.mark.parametrize("is_moved_first", [True, False])
def test_the_remote_object_goes_with_the_last_snapshot(tiers, is_moved_first):
    tiers.put(DATA)
    tiers.work(2 * is_moved_first)
    first, second = take(tiers, "first"), take(tiers, "second")
    tiers.zapfs.delete(b"k")
    tiers.zapfs.store.snapshot_delete(first, 0)
    tiers.work(3)
    assert (state_of(tiers, second), tiers.zapfs.blob_count()) == (("COLD", DATA), 0)
    tiers.check()
    with pytest.raises(CommandRefused):
        tiers.admin().remove("COLD")
    tiers.zapfs.store.snapshot_delete(second, 0)
    tiers.work(2)
    assert (tiers.remote.buckets["cold"], tiers.failures) == ([], [])


def test_snapshots_between_appends_follow_their_data_to_a_tier_and_back(tiers):
    zapfs, taken = tiers.zapfs, []
    zapfs.put(b"k", DATA)
    for number in (1, 2):
        taken.append(take(tiers, str(number)))
        body = UploadBody(BytesBody(DATA[::-1]), NOTHING_DECLARED)
        zapfs.appends.append(zapfs.call(), ObjectRef("bucket", b"k"), NO_WRITE_OPTIONS, body, number * len(DATA))
    tiers.transitions.queue(tiers.current(), "COLD", zapfs.now_ms)
    tiers.work(3)
    zapfs.delete(b"k")
    assert zapfs.blob_count() == 0
    assert [state_of(tiers, each) for each in taken] == [("COLD", DATA), ("COLD", DATA + DATA[::-1])]
    empty(tiers)
    assert [state_of(tiers, each) for each in taken] == [("STANDARD", DATA), ("STANDARD", DATA + DATA[::-1])]
    assert (tiers.remote.buckets["cold"], tiers.failures) == ([], [])
    tiers.check()


def test_a_damaged_due_time_does_not_delete_the_remote_object_of_a_snapshot(tiers):
    store = tiers.zapfs.store
    tiers.put(DATA)
    tiers.work(2)
    taken = take(tiers)
    tiers.zapfs.delete(b"k")
    (task,) = store.tasks_scan(OBJECT_QUEUE + "COLD", b"", 9)
    store.tasks_put(OBJECT_QUEUE + "COLD", [task._replace(due_ms=0)])
    tiers.work(2)
    assert state_of(tiers, taken) == ("COLD", DATA)


def test_an_archived_object_that_only_a_snapshot_has_can_be_restored(tiers):
    zapfs, target = tiers.zapfs, ObjectRef("bucket--s-s3alias", b"k")
    tiers.put(DATA, "FROZEN", encrypted=True)
    tiers.work(2)
    take(tiers)
    live = tiers.put(b"new", "STANDARD")

    def read():
        return b"".join(map(bytes, zapfs.objects.get(zapfs.call(), target, ReadSelection()).pieces))

    with pytest.raises(S3Error, match="InvalidObjectState"):
        read()
    tiers.restorer.restore(zapfs.call(), target, 1)
    tiers.work(2)
    assert (read(), tiers.current()) == (DATA, live)
    zapfs.later(3 * 86_400)
    tiers.work(3)
    with pytest.raises(S3Error, match="InvalidObjectState"):
        read()
    assert (zapfs.blob_count(), tiers.failures) == (0, [])
