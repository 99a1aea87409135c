"""Reading chunks from devices that fail: what is readable of what is left, what is asked for, what is reported."""

from dataclasses import replace
from itertools import combinations
from pathlib import Path

import gevent
import pytest

from app.adapters.storage.remote_device import DeviceDirectory
from app.config.settings import Settings
from app.config.values import Bind
from app.core import limits
from app.core.cluster.machines import BLOB_PORT
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.placement.cluster_map import OUT, Node, Profile, fragment_id
from app.runtime.buffers import MemoryBudget
from app.runtime.read_memory import READ_MEMORY
from roles.storage.node_credentials import node_identity
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import MemoryCluster, placed, placement_of
from tests.support.storage.placement_fixtures import (
    COPIES,
    EC,
    KIB,
    coded,
    copied,
    env,
    fields,
    named,
    set_state,
    short_waits,
    tolerated,
)
from tests.support.waiting import until

__all__ = ["coded", "copied", "env", "short_waits"]


# --- what one reads of what is left


def test_every_loss_the_profile_allows_leaves_a_chunk_readable(env: MemoryCluster) -> None:
    length = 40 * KIB + 3
    data = env.put(1, length)
    for lost in combinations(env.homes(1), tolerated(env.profile)):
        env.stop(*lost)
        assert env.read(1, length) == data
        with env.store.open(env.name(1).blob_id, length) as reader:
            for start, count in ((0, 1), (length - 1, 1), (10_000, 20_000), (length // 2, 5)):
                assert reader.read(start, count) == data[start : start + count]
        env.start()


def test_one_loss_more_is_unavailable_and_never_missing(env: MemoryCluster) -> None:
    env.put(1)
    env.stop(*env.homes(1)[: tolerated(env.profile) + 1])
    with pytest.raises(Unavailable):
        env.read(1, 1000)


def test_blob_is_missing_only_when_every_device_confirms_it(env: MemoryCluster) -> None:
    with pytest.raises(Missing):
        env.read(1, 1000)
    stranger = next(number for number in env.devices if number not in env.homes(1))
    env.stop(stranger)
    with pytest.raises(Unavailable):
        env.read(1, 1000)


def test_device_that_is_out_gets_no_requests(copied: MemoryCluster) -> None:
    copied.put(1)
    away = copied.homes(1)[0]
    set_state(copied, away, OUT)
    copied.devices[away].calls.clear()
    assert copied.read(1, 1000) == payload_of(1, 1000)
    assert copied.store.delete(copied.name(1).blob_id)
    assert not copied.devices[away].calls


def test_damaged_fragments_are_skipped_and_reported(env: MemoryCluster) -> None:
    length = 9000
    data = env.put(1, length)
    for index, number in list(enumerate(env.homes(1)))[: tolerated(env.profile)]:
        env.devices[number].rotten.add(fragment_id(env.name(1).blob_id, index))
    assert env.read(1, length) == data
    reported = {why for _, why in env.suspects.reports}
    assert reported == ({"corrupt"} if tolerated(env.profile) else set())


def test_a_chunk_of_which_all_is_damaged_is_corrupt(copied: MemoryCluster) -> None:
    copied.put(1)
    for index, number in enumerate(copied.homes(1)):
        copied.devices[number].rotten.add(fragment_id(copied.name(1).blob_id, index))
    with pytest.raises(Corrupt):
        copied.read(1, 1000)


def test_fragment_absent_from_home_is_reported_missing(coded: MemoryCluster) -> None:
    data = coded.put(1, 9000)
    coded.devices[coded.homes(1)[1]].store.close()
    assert coded.read(1, 9000) == data
    assert (coded.name(1).blob_id, "missing") in coded.suspects.reports


def test_a_range_of_a_coded_chunk_fetches_only_the_bytes_it_needs(coded: MemoryCluster) -> None:
    coded.put(1, 400_000)
    for device in coded.devices.values():
        device.calls.clear()
    with coded.store.open(coded.name(1).blob_id, 400_000) as reader:
        assert reader.read(99_990, 20) == payload_of(1, 400_000)[99_990:100_010]
    reads = [(call[2], number) for number, device in coded.devices.items() for call in device.calls]
    assert sorted(reads) == sorted([(10, coded.homes(1)[0]), (10, coded.homes(1)[1])])


def test_a_range_of_a_lost_fragment_fetches_the_same_range_of_others(coded: MemoryCluster) -> None:
    coded.put(1, 400_000)
    coded.stop(coded.homes(1)[0])
    for device in coded.devices.values():
        device.calls.clear()
    with coded.store.open(coded.name(1).blob_id, 400_000) as reader:
        assert reader.read(1_000, 500) == payload_of(1, 400_000)[1_000:1_500]
    assert sum(call[2] for device in coded.devices.values() for call in device.calls if device.fault is None) == 2_000


def test_two_lost_fragments_of_a_whole_read_cost_no_more_than_any_k(coded: MemoryCluster) -> None:
    data = coded.put(1, 400_000)
    coded.stop(*coded.homes(1)[:2])
    for device in coded.devices.values():
        device.calls.clear()
    assert coded.read(1, 400_000) == data
    got = [call for device in coded.devices.values() for call in device.calls if device.fault is None]
    assert [call[2] for call in got] == [100_000] * 4


def test_read_range_is_announced_to_device_and_to_its_fallback(copied: MemoryCluster) -> None:
    slices = 4
    length = slices * limits.SLICE_BYTES
    data = copied.put(1, length)
    first, second, _ = copied.homes(1)
    for device in copied.devices.values():
        device.calls.clear()
    with copied.store.open(copied.name(1).blob_id, length) as reader:
        assert reader.span(0, length) is None
        for at in range(slices):
            start = at * limits.SLICE_BYTES
            if at == 2:
                copied.stop(first)
            assert reader.read(start, limits.SLICE_BYTES) == data[start : start + limits.SLICE_BYTES]
    reported = [[call[2] // limits.SLICE_BYTES for call in copied.devices[one].calls] for one in (first, second)]
    assert reported == [[4, 1, 3, 1, 2, 1], [2, 1, 1]]


def test_erasure_coded_reads_from_one_device_are_batched(coded: MemoryCluster) -> None:
    length = 4 * limits.SLICE_BYTES
    data = coded.put(1, length)
    homes = coded.homes(1)[:4]
    for device in coded.devices.values():
        device.calls.clear()
        device.gate.clear()
    with coded.store.open(coded.name(1).blob_id, length) as reader:
        assert reader.span(0, length) is None
        reading = gevent.spawn(reader.read, 0, limits.SLICE_BYTES)
        until(lambda: all(coded.devices[home].calls for home in homes))
        for device in coded.devices.values():
            device.gate.set()
        assert reading.get() == data[: limits.SLICE_BYTES]
        for start in range(limits.SLICE_BYTES, length, limits.SLICE_BYTES):
            assert reader.read(start, limits.SLICE_BYTES) == data[start : start + limits.SLICE_BYTES]


@pytest.mark.parametrize("profile", [COPIES, EC], ids=named)
def test_reading_on_gives_the_same_bytes_with_and_without_memory_for_reading_ahead(
    profile: Profile, monkeypatch: pytest.MonkeyPatch
) -> None:
    length = 5 * 100_000 + 7
    for room_ahead in (0, 150_000, limits.MIB):
        monkeypatch.setattr(READ_MEMORY, "budget", MemoryBudget(room_ahead, 0))
        with placed(profile, profile.width) as env:
            data = env.put(1, length)
            for reported in (True, False):
                with env.store.open(env.name(1).blob_id, length) as reader:
                    if reported:
                        reader.span(0, length)
                    pieces = [reader.read(at, min(100_000, length - at)) for at in range(0, length, 100_000)]
                assert b"".join(pieces) == data
            until(lambda env=env, left=room_ahead: env.store._ahead._left == left)


@pytest.mark.parametrize("profile", [COPIES, EC], ids=named)
def test_a_slow_device_is_not_waited_for(profile: Profile) -> None:
    with placed(profile, profile.width) as env:
        data = env.put(1, 50_000)
        slow = env.devices[env.homes(1)[0]]
        slow.gate.clear()
        assert env.read(1, 50_000) == data
        slow.calls.clear()
        assert env.read(1, 50_000) == data
        assert not slow.calls  # whoever reads next need not wait to find out


def test_a_slow_device_is_waited_for_when_nothing_else_is_left(coded: MemoryCluster) -> None:
    data = coded.put(1, 50_000)
    homes = coded.homes(1)
    coded.stop(*homes[1:3])
    coded.devices[homes[0]].gate.clear()
    reading = gevent.spawn(coded.read, 1, 50_000)
    gevent.sleep(3 * limits.READ_HEDGE_S)
    assert not reading.ready()
    coded.devices[homes[0]].gate.set()
    assert reading.get() == data


def test_a_copy_on_this_node_is_read_first() -> None:
    with placed(COPIES, 3, is_local=lambda number: number == 2) as env:
        for blob in range(6):
            env.put(blob)
            for device in env.devices.values():
                device.calls.clear()
            env.read(blob, 1000)
            assert [number for number, device in env.devices.items() if device.calls] == [2]


def test_blob_of_previous_epoch_is_readable_before_it_moves(env: MemoryCluster) -> None:
    data = env.put(1, 5000)
    before = env.placement
    after = placement_of(env.profile, len(env.devices), turn=2)
    env.placement = type(before)(**{**fields(after), "previous": before.current})
    assert env.read(1, 5000) == data
    assert not env.suspects.reports
    assert env.store.delete(env.name(1).blob_id)
    assert not env.holding(1)


# --- the nearest copy


def reads_by_device(cluster: MemoryCluster, times: int) -> list[int]:
    """For the devices of blob 1."""
    devices = [cluster.devices[number] for number in cluster.homes(1)]
    for device in devices:
        device.calls.clear()
    for _ in range(times):
        assert cluster.read(1, 1000) == payload_of(1, 1000)
    return [[call[0] for call in device.calls].count("read") for device in devices]


def test_nearest_copy_is_read_except_for_samples_and_while_it_is_down() -> None:
    with placed(COPIES, 5, distance=lambda number: 2 - cluster.homes(1).index(number)) as cluster:
        cluster.put(1)
        assert reads_by_device(cluster, 64) == [2, 0, 62]
        cluster.stop(cluster.homes(1)[2])
        assert reads_by_device(cluster, 10)[:2] == [0, 10]


def test_own_machine_is_nearer_than_own_zone_and_that_is_nearer_than_others() -> None:
    nodes = [Node(f"n{number}", f"10.0.0.{number}:{BLOB_PORT}", zone, 0) for number, zone in enumerate("baa", 1)]
    placement = replace(placement_of(COPIES, 3), nodes={node.node_id: node for node in nodes})
    settings = Settings(node_dir=Path("node"), ops_bind=Bind("10.0.0.3", 8085), zone="a")

    def distances(settings: Settings) -> list[int]:
        directory = DeviceDirectory(lambda: placement, node_identity(settings, print, str), None)
        return [directory.distance(number) for number in (1, 2, 3, 4)]

    assert distances(settings) == [2, 1, 0, 2]
    assert distances(replace(settings, node_dir=None)) == [2, 1, 1, 2]
