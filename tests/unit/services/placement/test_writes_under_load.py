"""Writes whose devices are slow because of their load, and the one device that is much slower than the others."""

import gevent
import pytest

from app.core import limits
from app.core.machine_budget import MachineBudget
from app.core.placement.cluster_map import erasure_coded_profile
from app.services.placement import store
from app.services.placement.write_times import WriteTimes
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import placed

TWO_AND_TWO = erasure_coded_profile(1, "STANDARD", 2, 2)
DATA = memoryview(payload_of(1, 4000))


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


@pytest.fixture
def clock():
    return Clock()


def puts_of(cluster, number):
    return sum(call[0] == "put" for call in cluster.devices[number].calls)


def put_in(cluster, clock, number, seconds, *, held=()):
    """Begin a put whose writes all take `seconds`, except those on the devices `held`."""
    for device in cluster.devices.values():
        device.gate.clear()
    writing = gevent.spawn(cluster.store.put, cluster.name(number), DATA)
    gevent.idle()
    clock.now += seconds
    writing.join(0.1)
    for each, device in cluster.devices.items():
        if each not in held:
            device.gate.set()
    gevent.idle()
    return writing


def test_a_put_has_no_deadline_of_its_own(clock, monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.01)
    with placed(TWO_AND_TWO, 4, now_s=clock) as cluster:
        put_in(cluster, clock, 1, 3600).get()
        assert cluster.read(1, len(DATA)) == DATA


def test_writes_that_are_all_slow_are_not_also_sent_to_handoff_devices(clock):
    times = WriteTimes(clock, domain_of=int)
    assert times.late_after_s() == limits.PUT_HANDOFF_S
    for seconds in (4, 5, 0.01, 60, 6):
        times.record_quorum(seconds)
    assert times.late_after_s() == 15


@pytest.mark.parametrize(("is_large", "machine_mib", "unwaited"), [(False, 8192, 0), (True, 256, 0), (True, 8192, 4)])
def test_loaded_puts_wait_for_the_device_that_stays_a_little_slower(
    clock, monkeypatch, is_large, machine_mib, unwaited
):
    monkeypatch.setattr(store, "machine_budget", lambda: MachineBudget(1, machine_mib * limits.MIB))
    if is_large:
        monkeypatch.setattr(limits, "CHUNK_BYTES_MAX", len(DATA))
    with placed(TWO_AND_TWO, 4, now_s=clock) as cluster:
        for number in range(unwaited):
            assert put_in(cluster, clock, 2 + number, 0.3, held={4}).successful()
        writing = put_in(cluster, clock, 1, 0.3, held={4})
        assert len(cluster.holding(1)) == 3
        assert not writing.ready()
        clock.now += 0.3
        writing.get(timeout=30)
        cluster.devices[4].gate.set()


def test_a_device_that_is_far_behind_is_left_to_repair(clock):
    with placed(TWO_AND_TWO, 4, now_s=clock) as cluster:
        put_in(cluster, clock, 1, 0.01, held={4}).get()
        clock.now += limits.DEVICE_CALL_SECONDS_MAX + 1
        cluster.store.put(cluster.name(2), DATA)
        assert puts_of(cluster, 4) == 1
        assert (cluster.name(2).blob_id, "partial") in cluster.suspects.reports
        cluster.devices[4].gate.set()
        cluster.store.close()
        cluster.put(3)
        assert len(cluster.holding(3)) == 4


def test_a_device_that_is_far_behind_is_written_if_the_quorum_needs_it(clock):
    down = set()
    with placed(TWO_AND_TWO, 4, now_s=clock, is_node_up=lambda number: number not in down) as cluster:
        put_in(cluster, clock, 1, 0.01, held={4}).get()
        clock.now += limits.DEVICE_CALL_SECONDS_MAX + 1
        down.add(1)
        cluster.stop(1)
        writing = gevent.spawn(cluster.store.put, cluster.name(2), DATA)
        gevent.idle()
        cluster.devices[4].gate.set()
        writing.get()
        assert sorted(cluster.holding(2)) == [2, 3, 4]
