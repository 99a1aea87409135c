"""No upload depends on one host or zone for lack of space, and the status predicts the refusal."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from random import Random

import gevent
import pytest

from app.core.cluster.commands import PutProfile, SetDeviceState
from app.core.errors import Full, StoreError, Unavailable
from app.core.health import codes
from app.core.placement.cluster_map import (
    DRAINING,
    STANDARD,
    DeviceReport,
    Layout,
    NodeHealth,
    NodeReport,
    erasure_coded_profile,
    replicated_profile,
)
from app.services.cluster.availability import quorum_conditions
from tests.support.cluster.zones import ZonedState
from tests.support.storage.memory_cluster import FULL, MemoryCluster, placed
from tests.support.storage.placement_fixtures import short_waits
from tests.support.waiting import SECONDS_MAX, until

__all__ = ["short_waits"]

COPIES = replicated_profile(0, STANDARD, 3)
CODED = erasure_coded_profile(0, STANDARD, 4, 2)
CHUNKS = range(1, 13)


@contextmanager
def cluster_of(zones: str, disks: int, profile=COPIES, **ground) -> Iterator[MemoryCluster]:
    """A host for each letter, named after its zone and its number."""
    state = ZonedState().add(zones, disks)
    state.apply(PutProfile, profile)
    with placed(state.standard, len(zones) * disks, **ground) as cluster:
        cluster.placement = state.placement
        yield cluster


def disks_of(cluster, *hosts):
    return [number for number, device in cluster.placement.devices.items() if device.node_id in hosts]


def fill(cluster, numbers):
    for number in numbers:
        cluster.devices[number].refuses_puts = FULL


def avoid_as_slow(cluster, numbers):
    for number in numbers:
        cluster.store._writer._slow_devices.mark_slow(number)


def survives_a_host(cluster, chunk):
    host = {number: device.node_id for number, device in cluster.placement.devices.items()}
    held = cluster.holding(chunk)
    remaining = ({i for n, indexes in held.items() if host[n] != lost for i in indexes} for lost in set(host.values()))
    return all(len(indexes) >= cluster.profile.needed for indexes in remaining)


def conditions(cluster):
    health = {}
    for host in cluster.placement.nodes:
        devices = {number: cluster.devices[number] for number in disks_of(cluster, host)}
        reports = tuple(
            DeviceReport(n, "up", 1 << 40, 0 if one.refuses_puts else 1 << 30, 0) for n, one in devices.items()
        )
        is_up = not any(one.fault for one in devices.values())
        health[host] = NodeHealth(host, is_up, 0, NodeReport(host, "file", 0, devices=reports))
    return {one.code: one for one in quorum_conditions(cluster.placement, health, is_cluster=True)}


@pytest.mark.parametrize(
    ("zones", "profile", "full", "down"),
    [
        ("aaa", COPIES, ["a2", "a3"], []),
        ("aaa", COPIES, ["a2"], ["a3"]),
        ("aaa", CODED, ["a3"], []),
        ("aabb", COPIES, ["b3", "b4"], []),
    ],
    ids=["copies", "copies with a host down", "coded", "zone"],
)
def test_upload_is_refused_if_full_hosts_would_make_it_depend_on_one(zones, profile, full, down):
    with cluster_of(zones, 4, profile) as cluster:
        fill(cluster, disks_of(cluster, *full))
        cluster.stop(*disks_of(cluster, *down))
        for chunk in CHUNKS:
            with pytest.raises(Full, match=f"loss of one host or zone, because disks of {', '.join(full)} are full"):
                cluster.put(chunk)
            assert not cluster.holding(chunk)
        refusal = conditions(cluster)[codes.WRITES_UNAVAILABLE.code]
        assert f"uploads of STANDARD are refused: disks of {', '.join(full)} are full" in refusal.message


@pytest.mark.parametrize(
    ("zones", "profile", "full", "down"),
    [
        ("aaa", COPIES, ["a2"], []),
        ("aaaa", CODED, ["a3"], []),
        ("aaa", CODED, [], ["a3"]),
        ("aa", replicated_profile(0, STANDARD, 2), ["a2"], []),
        ("aabb", CODED, ["b4"], []),
    ],
    ids=["two hosts have room", "three hosts have room", "down is not full", "two hosts", "no zone is promised"],
)
def test_other_uploads_beside_full_or_failed_hosts_are_accepted(zones, profile, full, down):
    with cluster_of(zones, 4, profile) as cluster:
        fill(cluster, disks_of(cluster, *full))
        cluster.stop(*disks_of(cluster, *down))
        for chunk in CHUNKS:
            assert cluster.put(chunk) == cluster.read(chunk, 1000)
        assert codes.WRITES_UNAVAILABLE.code not in conditions(cluster)


@pytest.mark.parametrize("is_avoided", [False, True])
def test_full_disks_do_not_refuse_an_upload_that_a_failed_host_weakens_anyway(is_avoided):
    with cluster_of("aaa", 8, CODED) as cluster:
        avoid_as_slow(cluster, disks_of(cluster, "a3") * is_avoided)
        fill(cluster, disks_of(cluster, "a2")[:6])
        cluster.stop(*disks_of(cluster, "a3"))
        for chunk in CHUNKS:
            assert cluster.put(chunk) == cluster.read(chunk, 1000)


@pytest.mark.parametrize("is_known", [False, True])
def test_failure_of_a_host_does_not_lift_the_refusal(is_known):
    """The chunks would stay weak after its return."""
    with cluster_of("aaa", 8, CODED, is_node_up=lambda number: number <= 16 or not is_known) as cluster:
        fill(cluster, disks_of(cluster, "a2")[:7])
        cluster.stop(*disks_of(cluster, "a3"))
        assert all(isinstance(_outcome(partial(cluster.put, chunk)), Full) for chunk in CHUNKS)
        assert "disks of a2 are full" in conditions(cluster)[codes.WRITES_UNAVAILABLE.code].message


@pytest.mark.parametrize(
    ("zones", "disks", "profile", "full"),
    [
        ("aaaa", 4, CODED, (5, 6, 7, 8)),
        ("aaa", 4, replicated_profile(0, STANDARD, 2), (5, 6, 7, 8)),
        ("aaa", 3, erasure_coded_profile(0, STANDARD, 2, 2), (5, 8, 9)),
    ],
    ids=["coded", "copies", "no handoff is left"],
)
def test_upload_is_refused_if_only_it_has_noticed_the_failure_of_a_host(zones, disks, profile, full):
    with cluster_of(zones, disks, profile) as cluster:
        fill(cluster, full)
        cluster.stop(*disks_of(cluster, "a1"))
        assert codes.WRITES_UNAVAILABLE.code in conditions(cluster)
        assert all(isinstance(_outcome(partial(cluster.put, chunk)), Full) for chunk in range(1, 60))


def test_drained_host_is_no_handoff_for_a_full_one():
    state = ZonedState().add("aaaa", 4)
    state.apply(PutProfile, CODED)
    state.apply(SetDeviceState, state.numbers_of("a4"), DRAINING)
    state.settle()
    with placed(state.standard, 16) as cluster:
        cluster.placement = state.placement
        fill(cluster, disks_of(cluster, "a3"))
        assert all(isinstance(_outcome(partial(cluster.put, chunk)), Full) for chunk in CHUNKS)
        assert codes.WRITES_UNAVAILABLE.code in conditions(cluster)


def test_full_disk_whose_host_has_another_one_does_not_make_an_upload_wait_for_a_late_host():
    with cluster_of("aaa", 4, CODED) as cluster:
        fill(cluster, [next(number for number in cluster.homes(1) if number in disks_of(cluster, "a2"))])
        for number in disks_of(cluster, "a3"):
            cluster.devices[number].gate.clear()
        with gevent.Timeout(SECONDS_MAX):
            cluster.store.put(cluster.name(1), memoryview(b"x"))
        assert len(cluster.holding(1)) >= CODED.quorum


def test_upload_beside_full_disks_does_not_wait_for_a_host_that_is_known_to_be_down():
    with cluster_of("aaa", 4, CODED, is_node_up=lambda number: number > 4) as cluster:
        fill(cluster, [5, 6])
        for number in disks_of(cluster, "a1"):
            cluster.devices[number].gate.clear()
        with gevent.Timeout(SECONDS_MAX):
            for chunk in CHUNKS:
                cluster.store.put(cluster.name(chunk), memoryview(b"x"))
        assert all(len(cluster.holding(chunk)) >= CODED.quorum for chunk in CHUNKS)


def test_upload_is_not_acknowledged_while_its_last_attempts_are_pending():
    """The devices that fail are only known to be slow, and one of them fails after all other writes have ended."""
    with cluster_of("aaa", 4, erasure_coded_profile(0, STANDARD, 2, 2)) as cluster:
        fill(cluster, [5, 6])
        cluster.stop(1, 2, 3, 4, 8)
        put = cluster.devices[8].put
        cluster.devices[8].put = lambda *arguments: (gevent.idle(), put(*arguments))
        for chunk in range(1, 60):
            avoid_as_slow(cluster, (1, 2, 3, 4, 8))
            error = _outcome(lambda chunk=chunk: cluster.put(chunk))
            assert isinstance(error, Full) or survives_a_host(cluster, chunk)


def test_zone_that_only_some_groups_survive_is_no_reason_to_refuse():
    with cluster_of("aaaab", 1) as cluster:
        weak = {3: ((1, 2, 3), *cluster.placement.current.maps[3][1:])}
        cluster.placement = replace(cluster.placement, current=Layout(1, weak))
        fill(cluster, disks_of(cluster, "b5"))
        for chunk in CHUNKS:
            assert cluster.put(chunk) == cluster.read(chunk, 1000)


@pytest.mark.parametrize("fails", [False, True])
def test_upload_beside_a_full_host_waits_for_a_late_one(fails):
    with cluster_of("aaa", 4) as cluster:
        fill(cluster, disks_of(cluster, "a2"))
        late = [cluster.devices[number] for number in disks_of(cluster, "a3")]
        for device in late:
            device.gate.clear()
        putting = gevent.spawn(lambda: _outcome(lambda: cluster.store.put(cluster.name(1), memoryview(b"x"))))
        until(lambda: len(cluster.holding(1)) >= 2 and sum(bool(device.calls) for device in late) > 1)
        assert not putting.ready()
        for device in late:
            device.fault = Unavailable("down") if fails else None
            device.gate.set()
        assert isinstance(putting.get(), Full) if fails else putting.get() is None and survives_a_host(cluster, 1)


def test_host_that_seems_to_be_down_is_tried_before_an_upload_is_refused():
    with cluster_of("aaa", 4, is_node_up=lambda number: number <= 8) as cluster:
        fill(cluster, disks_of(cluster, "a2"))
        for chunk in CHUNKS:
            cluster.put(chunk)
            assert survives_a_host(cluster, chunk)


def test_zone_without_a_promise_does_not_keep_a_fragment_from_a_host_with_room():
    """Handoffs prefer the emptier zone, where the only host with room has its share already."""
    with cluster_of("aaabb", 4, CODED) as cluster:
        fill(cluster, disks_of(cluster, "a3", "b5"))
        for chunk in CHUNKS:
            cluster.put(chunk)
            assert survives_a_host(cluster, chunk)


def test_another_class_that_is_refused_is_a_warning():
    with cluster_of("aaa", 4, erasure_coded_profile(0, "COLD", 4, 2)) as cluster:
        fill(cluster, disks_of(cluster, "a1"))
        ((code, condition),) = conditions(cluster).items()
        assert (code, condition.subject) == (codes.LAYOUT_DEGRADED.code, "COLD")
        assert "uploads of COLD are refused: disks of a1 are full" in condition.message


def test_class_that_lacks_its_write_quorum_is_named():
    with cluster_of("aaa", 2, erasure_coded_profile(0, "COLD", 4, 2)) as cluster:
        fill(cluster, disks_of(cluster, "a1"))
        (condition,) = conditions(cluster).values()
        assert condition.message.endswith("new objects of COLD: disks of a1 are full")


@pytest.mark.parametrize("seed", range(3))
def test_status_predicts_the_outcome_of_uploads_for_any_full_disks(seed):
    random, outcomes = Random(seed), Counter()
    for _ in range(25):
        zones = random.choice(("aaa", "aaaa", "aaaaa", "abc", "aabc", "aabb", "aabbcc"))
        profile = random.choice(
            (COPIES, CODED, replicated_profile(0, STANDARD, 2), erasure_coded_profile(0, STANDARD, 2, 1))
        )
        with cluster_of(zones, random.randint(2, 4), profile) as cluster:
            share = random.random()
            fill(cluster, [number for number in cluster.devices if random.random() < share])
            is_refused = codes.WRITES_UNAVAILABLE.code in conditions(cluster)
            for chunk in CHUNKS:
                error = _outcome(lambda chunk=chunk: cluster.put(chunk))
                assert isinstance(error, Full) if is_refused else error is None, (zones, profile)
                assert is_refused or survives_a_host(cluster, chunk)
            outcomes[is_refused] += 1
    assert min(outcomes[True], outcomes[False]) > 3


def _outcome(call):
    try:
        call()
    except StoreError as error:
        return error
    return None
