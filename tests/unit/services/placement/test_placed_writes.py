"""Writing chunks to devices that fail: what is durable when, what stays when a put is refused, what goes."""

from random import Random
from unittest.mock import Mock

import gevent
import pytest

from app.core import limits
from app.core.errors import Conflict, Full, Missing, StoreError, Unavailable
from app.core.placement.cluster_map import DRAINING, fragment_id, replicated_profile
from app.services.placement.store import FreeSpace
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import FULL, MemoryCluster, placed, placement_of
from tests.support.storage.placement_fixtures import COPIES, coded, copied, env, set_state, short_waits
from tests.support.waiting import until

__all__ = ["coded", "copied", "env", "short_waits"]


# --- what is durable when


def test_put_returns_at_durable_quorum_and_finishes_in_background(env: MemoryCluster) -> None:
    profile = env.profile
    waiting = env.homes(1)[profile.quorum :]
    for number in waiting:
        env.devices[number].gate.clear()
    data = bytearray(payload_of(1, 70_000))
    env.store.put(env.name(1), memoryview(data))
    assert sorted(env.holding(1)) == sorted(env.homes(1)[: profile.quorum])
    expected, data[:] = bytes(data), bytes(len(data))  # the buffer is the caller's again
    for number in waiting:
        env.devices[number].gate.set()
    env.store.close()
    assert env.holding(1) == {number: [index] for index, number in enumerate(env.homes(1))}
    assert env.read(1, 70_000) == expected
    assert not env.suspects.reports


def test_below_the_quorum_nothing_stays_and_the_reason_is_one_line(env: MemoryCluster) -> None:
    left = env.profile.quorum - 1
    env.stop(*list(env.devices)[left:])
    with pytest.raises(Unavailable, match=f"{left} of {env.profile.quorum} required devices") as refused:
        env.put(1)
    assert "\n" not in str(refused.value)
    assert not env.holding(1)
    env.start()
    with pytest.raises(Missing):
        env.read(1, 1000)


def test_full_homes_use_handoffs_and_full_cluster_reports_full(env: MemoryCluster) -> None:
    homes = env.homes(1)
    for number in homes[:2]:
        env.devices[number].refuses_puts = FULL
    data = env.put(1)
    assert env.read(1, 1000) == data
    assert len(env.holding(1)) == env.profile.width
    for device in env.devices.values():
        device.refuses_puts = FULL
    with pytest.raises(Full):
        env.put(2)
    env.stop(env.homes(3)[0])
    with pytest.raises(Full):
        env.put(3)


def test_unreachable_devices_count_with_last_known_space(
    copied: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "FREE_SPACE_POLL_SECONDS", 0.0)
    expected = sum(device.store.bytes_free() for device in copied.devices.values())
    until(lambda: copied.store.bytes_free() == expected)
    copied.stop(*copied.devices)
    asked = len(copied.devices[1].calls)
    while len(copied.devices[1].calls) < asked + 20:
        assert copied.store.bytes_free() == expected
        gevent.sleep(0)


def test_down_homes_get_handoffs_and_healing_is_notified(coded: MemoryCluster) -> None:
    homes = coded.homes(1)
    coded.stop(*homes[:2])
    data = coded.put(1, 50_000)
    holding = coded.holding(1)
    assert sorted(index for indices in holding.values() for index in indices) == list(range(6))
    assert all(len(indices) == 1 for indices in holding.values())
    assert (coded.name(1).blob_id, "partial") in coded.suspects.reports
    coded.stop(homes[3], homes[4])  # of those at home only two are left; the handoffs have the rest
    assert coded.read(1, 50_000) == data


def test_only_blobs_that_were_given_up_are_reported_as_discarded(copied: MemoryCluster) -> None:
    copied.put(1)
    copied.put(2)
    copied.put(3)
    copied.store.delete(copied.name(2).blob_id)
    copied.store.delete_many([copied.name(3).blob_id])
    with pytest.raises(StoreError):
        copied.put(1)  # the devices have this id already
    copied.stop(*sorted(copied.devices)[1:])
    with pytest.raises(StoreError):
        copied.put(4)
    copied.store.close()
    assert copied.suspects.reports == [(copied.name(number).blob_id, "discarded") for number in (2, 4)]


def test_a_slow_home_gets_a_handoff_before_the_put_gives_up(copied: MemoryCluster) -> None:
    homes = copied.homes(1)
    for number in homes[:2]:
        copied.devices[number].gate.clear()
    copied.store.put(copied.name(1), memoryview(b"x" * 1000))
    assert len(copied.holding(1)) >= COPIES.quorum
    assert copied.devices[homes[0]].store.stats().blobs == 0


def test_devices_whose_node_is_down_are_tried_last() -> None:
    down: set[int] = set()
    with placed(COPIES, 5, is_node_up=lambda number: number not in down) as env:
        down.update(env.homes(1)[:2])
        env.put(1)
        assert not down & set(env.holding(1))
        down.update(env.devices)
        env.put(2)  # what the managers believe may be wrong: all of them are tried
        assert sorted(env.holding(2)) == sorted(env.homes(2))


def test_no_device_gets_two_fragments_while_there_are_enough(coded: MemoryCluster) -> None:
    chance = Random(5)
    for blob in range(40):
        coded.start()
        coded.stop(*chance.sample(sorted(coded.devices), 3))
        coded.put(blob)
        assert all(len(indices) == 1 for indices in coded.holding(blob).values())


def test_an_id_used_twice_is_a_conflict_and_harms_nothing(env: MemoryCluster) -> None:
    data = env.put(1)
    with pytest.raises(Conflict):
        env.store.put(env.name(1), memoryview(b"other"))
    env.store.close()
    assert env.read(1, 1000) == data


def test_a_put_that_is_killed_leaves_nothing(copied: MemoryCluster) -> None:
    for number in copied.homes(1):
        copied.devices[number].gate.clear()
    putting = gevent.spawn(copied.store.put, copied.name(1), memoryview(b"x" * 1000))
    until(lambda: all(copied.devices[number].calls for number in copied.homes(1)))
    putting.kill()
    for number in copied.homes(1):
        copied.devices[number].gate.set()
    copied.store.close()
    assert not copied.holding(1)


def test_chunk_whose_fragments_exceed_the_whole_budget_is_written_alone() -> None:
    with placed(COPIES, 3, fragment_bytes=500) as env:
        env.put(1, 1_000)
        assert len(env.holding(1)) >= 2


def test_puts_beyond_the_memory_for_fragments_wait_for_those_before() -> None:
    with placed(COPIES, 3, fragment_bytes=2_500) as env:
        for device in env.devices.values():
            device.gate.clear()
        putting = [gevent.spawn(env.store.put, env.name(blob), memoryview(bytes(1_000))) for blob in range(3)]
        until(lambda: sum(len(device.calls) for device in env.devices.values()) == 6)
        gevent.sleep(0)
        assert sum(len(device.calls) for device in env.devices.values()) == 6
        for device in env.devices.values():
            device.gate.set()
        gevent.joinall(putting, raise_error=True)


# --- deleting and listing


def test_deletion_succeeds_only_when_every_possible_holder_responded(env: MemoryCluster) -> None:
    env.put(1)
    env.stop(env.homes(1)[-1])
    assert not env.store.delete(env.name(1).blob_id)
    env.start()
    assert env.store.delete(env.name(1).blob_id)
    assert not env.holding(1)


def test_handoffs_are_deleted_too(coded: MemoryCluster) -> None:
    coded.stop(*coded.homes(1)[:2])
    coded.put(1)
    coded.start()
    assert coded.store.delete_many([coded.name(1).blob_id, coded.name(2).blob_id]) == [True, True]
    assert not coded.holding(1)


def test_names_lists_each_blob_once_when_any_device_fails(
    coded: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "INDEX_PAGE_NAMES", 7)
    for blob in range(60):
        coded.put(blob, 10)
    expected = sorted((coded.name(blob) for blob in range(60)), key=lambda name: name.blob_id)
    assert list(coded.store.names()) == expected
    coded.stop(3)
    assert list(coded.store.names()) == expected


def test_deletion_reaches_every_draining_device() -> None:
    with placed(COPIES, 9) as env:
        for number, device in env.devices.items():
            device.put(env.name(1), memoryview(b"left behind"))
            set_state(env, number, DRAINING)
        assert env.store.delete(env.name(1).blob_id)
        assert not env.holding(1)


def test_draining_devices_still_serve(copied: MemoryCluster) -> None:
    data = copied.put(1)
    for number in copied.homes(1):
        set_state(copied, number, DRAINING)
    assert copied.read(1, 1000) == data


def test_without_a_layout_everything_is_unavailable(copied: MemoryCluster) -> None:
    copied.placement = type(copied.placement)()
    with pytest.raises(Unavailable, match="does not know the placement"):
        copied.put(1)
    with pytest.raises(Unavailable, match="does not know the placement"):
        copied.read(1, 1000)
    assert not copied.store.delete(copied.name(1).blob_id)


def test_blob_is_incomplete_only_when_every_device_has_responded(coded: MemoryCluster) -> None:
    coded.put(1)
    blob_id = coded.name(1).blob_id
    whole, absent = coded.store.footprints([blob_id, coded.name(2).blob_id])
    assert (whole.stored_bytes > 0, whole.incomplete, absent.stored_bytes) == (True, False, 0)
    homes = coded.homes(1)
    coded.stop(*homes[1:])
    assert not coded.store.footprints([blob_id])[0].incomplete
    coded.start()
    for index, number in list(enumerate(homes))[1:]:
        coded.devices[number].delete_many([fragment_id(blob_id, index)])
    assert coded.store.footprints([blob_id]) == [(whole.stored_bytes // len(homes), True)]


def test_a_poll_of_free_space_asks_few_devices_of_a_large_cluster():
    deps = Mock(placement=lambda: placement_of(replicated_profile(1, "STANDARD", 3), 40))
    space = FreeSpace(deps)
    for free, requests, total in ((1, 40, 40), *((0, 8, left) for left in (32, 24, 16, 8, 0))):
        deps.device = Mock(return_value=Mock(stats=Mock(return_value=Mock(bytes_free=free))))
        space._ask()
        assert (deps.device.call_count, space._bytes) == (requests, total)
