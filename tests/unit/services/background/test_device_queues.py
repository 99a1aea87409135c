"""A failed or slow device delays only its own deletions, and its queue has no authority of its own."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest
from gevent.event import Event

from app.core import limits
from app.core.device_queues import MARKER_NOTE
from app.core.placement.cluster_map import IN, OUT
from app.services.background import device_queues
from app.services.background.device_queues import device_backlogs
from app.services.background.quarantine import is_garbage
from app.services.lookups import has_note
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import FULL, placed
from tests.support.storage.profiles import COLD, LENGTH, Cluster
from tests.support.waiting import wait_until

OBJECTS = 24


class Deleting(Cluster):
    """Eight devices with 4+2."""

    def __init__(self, root, env):
        super().__init__(root, env)
        self.root = root
        for number in range(OBJECTS):
            self.put(b"%d" % number, payload_of(number, LENGTH), "COLD")
        env.store.close()

    def release_all(self):
        for number in range(OBJECTS):
            self.zapfs.delete(b"%d" % number)
        self.zapfs.gc.run()
        self.zapfs.later(400)

    def collect(self):
        self.zapfs.gc.run()
        self.zapfs.later(400)
        self.zapfs.gc.run()

    def change_device(self, number, **changes):
        placement = self.env.placement
        changed = replace(placement.devices[number], **changes)
        self.env.placement = replace(placement, devices={**placement.devices, number: changed})

    def holders(self):
        return {number for number, device in self.env.devices.items() if device.store.stats().blobs}

    def backlogs(self):
        return {backlog.device: backlog for backlog in device_backlogs(self.zapfs.store)}

    def execute(self, statement, *values):
        with closing(sqlite3.connect(self.root / "zapfs.db", isolation_level=None)) as db:
            assert db.execute(statement, values).rowcount

    def is_finished(self):
        store = self.zapfs.store
        return not (self.backlogs() or store.gc_counts().blobs_waiting or has_note(store, MARKER_NOTE))


@pytest.fixture
def cluster(tmp_path):
    with placed(COLD, 8) as env:
        made = Deleting(tmp_path, env)
        with closing(made.zapfs):
            yield made


@pytest.fixture
def behind(cluster):
    """Device 3 was down while everything was deleted, and has returned."""
    cluster.release_all()
    cluster.env.stop(3)
    cluster.zapfs.gc.run()
    cluster.env.start(3)
    assert cluster.holders() == {3}
    return cluster


def test_working_devices_free_their_space_however_many_deletions_wait_for_a_failed_one(cluster, monkeypatch):
    monkeypatch.setattr(limits, "SWEEP_ROWS", 4)
    cluster.release_all()
    stored = cluster.env.devices[3].store.stats().bytes_live
    cluster.env.stop(3)
    while cluster.zapfs.gc.run(steps_max=2).more:
        pass
    assert cluster.holders() == {3}
    (backlog,) = cluster.backlogs().values()
    assert (backlog.device, backlog.blobs, backlog.since_ms) == (3, OBJECTS, cluster.zapfs.now_ms)
    assert backlog.stored_bytes == stored
    assert cluster.zapfs.warnings == ["deletions wait for a device"]


@pytest.mark.parametrize("full", [0, 5])
def test_deletion_reaches_every_handoff_that_has_fragments_and_no_further_device(tmp_path, full):
    with placed(COLD, 8) as env, closing((cluster := Cluster(tmp_path, env)).zapfs):
        for number in range(1, full + 1):
            env.devices[number].refuses_puts = FULL
        for number in range(OBJECTS if full else 1):
            cluster.put(b"%d" % number, payload_of(number, LENGTH))
            env.store.close()
            cluster.zapfs.delete(b"%d" % number)
        cluster.zapfs.gc.run()
        cluster.zapfs.later(400)
        cluster.zapfs.gc.run()
        assert not any(device.store.stats().blobs for device in env.devices.values())
        asked = sum(any(call[0] == "delete" for call in device.calls) for device in env.devices.values())
        assert asked == (8 if full else 6)


def test_queue_survives_a_restart_and_is_worked_off_when_the_device_returns(behind):
    assert behind.zapfs.new_collector(behind.zapfs.sources).run().blobs_removed == OBJECTS
    assert behind.holders() == set()
    assert behind.is_finished()


def test_device_that_returns_does_not_wait_for_another_that_is_still_down(cluster):
    cluster.release_all()
    cluster.env.stop(3, 4)
    cluster.zapfs.gc.run()
    cluster.env.start(4)
    assert cluster.zapfs.gc.run().blobs_removed == 0
    assert (cluster.holders(), set(cluster.backlogs())) == ({3}, {3})
    cluster.env.start(3)
    assert cluster.zapfs.gc.run().blobs_removed == OBJECTS
    assert cluster.is_finished()


def test_slow_device_is_left_behind(cluster, monkeypatch):
    monkeypatch.setattr(device_queues, "_PATIENCE_S", 0.05)
    monkeypatch.setattr(limits, "SWEEP_ROWS", 4)
    cluster.release_all()
    device = cluster.env.devices[3]
    responds = Event()
    delete = Mock(side_effect=lambda fragment_ids: responds.wait() and device.delete_many(fragment_ids))
    monkeypatch.setattr(device, "delete_bulk", delete)
    cluster.zapfs.gc.run()
    assert (cluster.holders(), delete.call_count) == ({3}, 1)
    responds.set()
    wait_until(lambda: cluster.zapfs.gc.run() and cluster.is_finished())
    assert cluster.holders() == set()


def test_pause_stops_the_queue(behind):
    behind.zapfs.gc.pause("maintenance")
    behind.zapfs.gc.run(hurry=True)
    assert behind.holders() == {3}
    behind.zapfs.gc.resume()
    behind.zapfs.gc.run()
    assert behind.holders() == set()


def test_pause_that_begins_during_a_pass_stops_it_after_one_page(behind, monkeypatch):
    monkeypatch.setattr(device_queues, "_QUEUE_PAGE", 4)
    device = behind.env.devices[3]

    def delete_and_pause(fragment_ids):
        behind.zapfs.gc.pause("maintenance")
        return device.delete_many(fragment_ids)

    monkeypatch.setattr(device, "delete_bulk", delete_and_pause)
    assert behind.zapfs.gc.run().blobs_removed == 4
    assert behind.backlogs()[3].blobs == OBJECTS - 4


@pytest.mark.parametrize(
    "change",
    [
        "INSERT INTO chunk (chunk_id, state, blob_id, length) SELECT chunk_id, 'L', blob_id, 1 FROM blob_gc",
        "DELETE FROM blob_gc",
        "UPDATE blob_gc SET chunk_id = NULL",
    ],
)
def test_task_deletes_nothing_unless_the_database_still_proves_that_the_blob_is_garbage(behind, change):
    stored = behind.env.devices[3].store.stats().blobs
    behind.execute(change)
    behind.zapfs.gc.run()
    assert behind.env.devices[3].store.stats().blobs == stored
    assert behind.is_finished()


def test_same_data_that_is_uploaded_again_survives_the_queue(behind):
    behind.put(b"again", payload_of(0, LENGTH), "COLD")
    behind.env.store.close()
    behind.zapfs.gc.run()
    assert behind.is_finished()
    assert sum(device.store.stats().blobs for device in behind.env.devices.values()) == COLD.width
    assert behind.zapfs.get(b"again") == payload_of(0, LENGTH)


def test_fragments_that_healing_rebuilt_from_leftovers_are_deleted_too(behind):
    name = next(behind.env.devices[3].store.names())
    behind.env.devices[4].put(name, memoryview(b"rebuilt"))
    behind.zapfs.gc.run()
    assert behind.holders() == set()


def test_queue_of_a_device_that_is_given_up_is_dropped(behind):
    behind.change_device(3, state=OUT)
    behind.env.stop(3)
    behind.zapfs.gc.run()
    assert behind.is_finished()


def test_device_that_was_marked_out_automatically_deletes_everything_that_it_missed(cluster):
    cluster.env.stop(3)
    for number in range(OBJECTS):
        if number == OBJECTS // 2:
            cluster.change_device(3, state=OUT, silent=True)
        cluster.zapfs.delete(b"%d" % number)
        cluster.collect()
    assert (cluster.holders(), cluster.backlogs()[3].blobs) == ({3}, OBJECTS)

    cluster.put(b"newer", payload_of(OBJECTS, LENGTH), "COLD")
    cluster.env.store.close()
    cluster.zapfs.delete(b"newer")
    cluster.collect()
    assert cluster.backlogs()[3].blobs == OBJECTS

    cluster.env.start(3)
    cluster.change_device(3, state=IN, silent=False)
    cluster.collect()
    assert cluster.holders() == set()
    assert cluster.is_finished()


def test_leftover_is_garbage_even_during_a_pause(behind):
    behind.zapfs.gc.pause("maintenance")
    assert all(is_garbage(behind.zapfs.store, name) for name in behind.env.store.names())
