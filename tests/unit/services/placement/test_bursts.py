"""A burst that makes most devices slow causes no second request. A device that is slow alone still does."""

from contextlib import contextmanager
from functools import partial

import gevent
import pytest

from app.core import limits
from app.core.errors import Full, Unavailable
from app.core.limits import MIB
from app.core.placement.cluster_map import erasure_coded_profile, replicated_profile
from app.services.placement import fragments
from app.services.placement.requests_in_progress import RequestsInProgress
from app.services.placement.write_times import WriteTimes
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import placed
from tests.support.waiting import until

PROFILES = {"copies": replicated_profile(1, "STANDARD", 3), "coded": erasure_coded_profile(1, "STANDARD", 5, 4)}
DEVICES, CHUNKS, LENGTH = 12, range(16), 40_000
EVERY_DEVICE = range(1, DEVICES + 1)
OTHER_HOSTS = [number for number in EVERY_DEVICE if number % 3]


class Clock:
    now_s = 0.0

    def __call__(self):
        return self.now_s


@pytest.fixture(autouse=True)
def without_learned_times(monkeypatch):
    """The clock's jumps would become ever longer real waits of the puts that are still in progress."""
    monkeypatch.setattr(WriteTimes, "record_quorum", lambda *_: None)


@pytest.fixture(params=PROFILES)
def cluster(request, monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.01)
    monkeypatch.setattr(limits, "READ_HEDGE_S", 0.01)
    with placed(PROFILES[request.param], DEVICES, now_s=Clock()) as made:
        yield made


@contextmanager
def stalled(cluster, numbers, call, seconds=5):
    """Begin `call` for every chunk, and let time pass in which these devices do not respond."""
    for device in cluster.devices.values():
        device.calls.clear()
    for number in numbers:
        cluster.devices[number].gate.clear()
    with pytest.MonkeyPatch.context() as patch:
        # The timers are real. On a busy machine they expire while the clock stands still, and would use up the budget.
        patch.setattr(RequestsInProgress, "is_behind", lambda *_: False)
        calls = [gevent.spawn(call, number) for number in CHUNKS]
        gevent.idle()
    cluster.store.deps.now_s.now_s += seconds
    gevent.joinall(calls, timeout=0.3)
    yield calls
    for number in numbers:
        cluster.devices[number].gate.set()
    gevent.joinall(calls, raise_error=True)


def requests(cluster, kind):
    return sum(call[0] == kind for device in cluster.devices.values() for call in device.calls)


def writer(cluster):
    return lambda number: cluster.store.put(cluster.name(number), memoryview(payload_of(number, LENGTH)))


def reader(cluster):
    for number in CHUNKS:
        cluster.put(number, LENGTH)
    return lambda number: cluster.read(number, LENGTH)


@pytest.mark.parametrize("busy", [EVERY_DEVICE, OTHER_HOSTS], ids=["disks", "link"])
def test_burst_of_writes_goes_to_no_handoff_device(cluster, busy):
    with stalled(cluster, busy, writer(cluster)):
        assert requests(cluster, "put") == len(CHUNKS) * cluster.profile.width


def test_burst_of_reads_is_not_hedged(cluster):
    with stalled(cluster, EVERY_DEVICE, reader(cluster), seconds=1.9):
        assert requests(cluster, "read") == len(CHUNKS) * cluster.profile.needed


@pytest.mark.parametrize("hanging", [[1], [1, 2], [3, 6, 9, 12]], ids=["disk", "two disks", "host"])
@pytest.mark.parametrize("make_call", [writer, reader])
def test_requests_end_without_the_devices_that_hang(cluster, hanging, make_call):
    with stalled(cluster, hanging, make_call(cluster)) as calls:
        until(lambda: have_ended_later(cluster, calls))


def have_ended_later(cluster, calls):
    """A handoff may hang too, and is late only after more time."""
    gevent.idle()
    cluster.store.deps.now_s.now_s += 1
    gevent.joinall(calls, timeout=0.2)
    return all(call.successful() for call in calls)


def test_write_that_needs_a_handoff_gets_one_beyond_the_budget(cluster, monkeypatch):
    monkeypatch.setattr(fragments.HedgeBudget, "try_spend", lambda *_: False)
    with stalled(cluster, [3, 6, 9, 12], writer(cluster)) as calls:
        until(lambda: have_ended_later(cluster, calls), 10)


def test_read_ends_although_most_of_its_data_fragments_hang(monkeypatch):
    monkeypatch.setattr(limits, "READ_HEDGE_S", 0.01)
    with placed(PROFILES["coded"], DEVICES, now_s=Clock()) as cluster:
        cluster.put(1, LENGTH)
        with stalled(cluster, cluster.homes(1)[:3], lambda _: cluster.read(1, LENGTH)) as calls:
            until(lambda: have_ended_later(cluster, calls), 10)


def test_all_large_reads_get_around_a_disk_that_hangs(cluster):
    cluster.put(1, 8 * MIB)
    cluster.store.close()
    cluster.read(1, 8 * MIB)
    used = next(
        number for number in cluster.homes(1) if any(call[0] == "read" for call in cluster.devices[number].calls)
    )
    with stalled(cluster, [used], lambda _: cluster.read(1, 8 * MIB) is None, seconds=1) as calls:
        until(lambda: have_ended_later(cluster, calls), 10)


def test_late_write_gets_its_handoff_when_that_of_another_fails(monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.01)
    budget = iter([True])
    monkeypatch.setattr(fragments.HedgeBudget, "try_spend", lambda *_: next(budget, False))
    with placed(PROFILES["copies"], DEVICES, now_s=Clock()) as cluster:
        homes, errors = cluster.homes(1), [Full("full")]

        def failing_first(put, name, data):
            if errors:
                raise errors.pop()
            put(name, data)

        for number in cluster.devices.keys() - set(homes):
            cluster.devices[number].put = partial(failing_first, cluster.devices[number].put)
        with stalled(cluster, homes[:2], lambda number: number == 1 and writer(cluster)(1)) as calls:
            until(lambda: have_ended_later(cluster, calls), 10)
        assert not errors


def test_handoffs_of_late_writes_stay_within_their_budget(monkeypatch):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.01)
    monkeypatch.setattr(fragments, "HEDGED_BYTES_SAVED_MAX", 2 * limits.HEDGED_BYTES_MIN)
    asked, try_spend = [], fragments.HedgeBudget.try_spend
    monkeypatch.setattr(fragments.HedgeBudget, "try_spend", lambda *each: asked.append(each) or try_spend(*each))
    with placed(PROFILES["coded"], DEVICES, now_s=Clock()) as cluster, stalled(cluster, [1], writer(cluster)):
        late = sum(1 in cluster.homes(number) for number in CHUNKS)  # each has its own timer
        until(lambda: len(asked) >= late)
        gevent.idle()
        assert requests(cluster, "put") == len(CHUNKS) * 9 + 2


def test_only_requests_of_the_same_time_excuse_a_device():
    clock = Clock()
    progress = RequestsInProgress(clock, domain_of=int)
    earlier = {number: progress.begin(number) for number in EVERY_DEVICE}
    clock.now_s += 10
    progress.begin(1)
    clock.now_s += 1
    for number, request in earlier.items():
        progress.end(number, request)
    clock.now_s += 1
    progress.begin(2)
    clock.now_s += 3
    assert (progress.is_behind(1), progress.is_behind(2)) == (False, True)
    clock.now_s += 30
    assert progress.is_behind(1)


@pytest.mark.parametrize(("hosts", "is_behind"), [("aaaa", True), ("aaab", False)])
def test_disks_of_one_host_do_not_excuse_each_other(hosts, is_behind):
    clock = Clock()
    progress = RequestsInProgress(clock, domain_of=hosts.__getitem__)
    for number in range(4):
        progress.begin(number)
    clock.now_s += 5
    assert progress.is_behind(0) == is_behind


@pytest.mark.parametrize(("length", "seconds", "puts"), [(8 * MIB, 5, 3), (8 * MIB, 9, 5), (LENGTH, 5, 5)])
def test_only_large_copies_for_two_hosts_may_be_waiting_for_the_link(monkeypatch, length, seconds, puts):
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.01)
    with placed(PROFILES["copies"], DEVICES, now_s=(clock := Clock())) as cluster:
        _, *distant = (cluster.devices[number] for number in cluster.homes(1))
        for device in distant:
            device.gate.clear()
        writing = gevent.spawn(cluster.store.put, cluster.name(1), memoryview(bytes(length)))
        until(lambda: requests(cluster, "put") == 3)
        gevent.idle()
        clock.now_s += seconds
        writing.join(0.3)
        until(lambda: requests(cluster, "put") >= puts)
        assert requests(cluster, "put") == puts
        for device in distant:
            device.gate.set()
        writing.get()


@pytest.mark.parametrize(("is_ahead", "times"), [(False, 1), (True, limits.CHUNKS_AT_ONCE_MAX)])
def test_only_a_chunk_ahead_waits_longer_for_devices_that_were_never_measured(cluster, is_ahead, times):
    with cluster.store.open(cluster.name(1).blob_id, LENGTH) as opened:
        if is_ahead:
            opened.read_ahead(0, LENGTH)
        assert opened._sources.hedge_timing(LENGTH).hedge_s == times * limits.READ_HEDGE_S


def test_chunk_with_a_lost_fragment_is_read_once():
    length = LENGTH + 1
    with placed(PROFILES["coded"], DEVICES) as cluster:
        cluster.put(1, length)
        first = cluster.store.deps.placement().homes(cluster.name(1).blob_id)[0]
        cluster.devices[first].fault = Unavailable("down")
        for device in cluster.devices.values():
            device.calls.clear()
        assert cluster.read(1, length) == payload_of(1, length)
        assert requests(cluster, "read") == 1 + 5
