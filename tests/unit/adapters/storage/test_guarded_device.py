"""A device that hangs, fails, is gone or is somebody else's, and what its callers and its neighbours notice."""

import json
import threading
from collections.abc import Iterator
from pathlib import Path

import gevent
import gevent.event
import pytest
from gevent import monkey

from app.adapters.storage import recovery
from app.adapters.storage.device import IsolatedDevice
from app.core import limits
from app.core.errors import Conflict, Unavailable
from app.ports.storage import DEVICE_DOWN, DEVICE_FAILING, DEVICE_UP, DeviceTimeout
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of
from tests.support.storage.file_host import CLUSTER, guarded_at

_NativeEvent = monkey.get_original("threading", "Event")
DATA = memoryview(payload_of(1, 5000))


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


class StallingDevice:
    """A device whose fdatasync waits for `gate` and raises `fault`."""

    def __init__(self, root: Path) -> None:
        self.gate: threading.Event = _NativeEvent()
        self.gate.set()
        self.fault: OSError | None = None
        self.clock = Clock()
        self.device = device_at(root, sync=self.sync)
        made = recovery.prepare_device(self.device, CLUSTER, "n1")
        self.guarded = IsolatedDevice(made.device_id, self.device, (CLUSTER, "n1"), self.clock)
        self.guarded.check_health()

    def sync(self, fd: int) -> None:
        self.gate.wait()
        if self.fault is not None:
            raise self.fault


@pytest.fixture
def env(tmp_path: Path) -> Iterator[StallingDevice]:
    env = StallingDevice(tmp_path / "device")
    yield env
    env.gate.set()
    env.fault = None
    env.guarded.close()


def test_hung_device_is_down_until_it_responds_again(env: StallingDevice, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DEVICE_CALL_SECONDS_MAX", 0.1)
    env.gate.clear()
    over = gevent.event.Event()
    with pytest.raises(DeviceTimeout) as hung:
        env.guarded.put(name_of(1), DATA)
    hung.value.over(over.set)
    assert env.guarded.health().status == DEVICE_DOWN
    with gevent.Timeout(0.05), pytest.raises(Unavailable, match="did not return"):
        env.guarded.has_many([name_of(1).blob_id])  # at once, without being tried
    assert not over.is_set()
    env.gate.set()
    assert over.wait(5)
    monkeypatch.setattr(limits, "DEVICE_CALL_SECONDS_MAX", 10.0)
    env.clock.now += limits.DEVICE_RETRY_SECONDS
    env.guarded.check_health()
    assert env.guarded.health().status == DEVICE_UP


def test_a_device_that_fails_again_and_again_is_left_in_peace_and_looked_at_later(env: StallingDevice) -> None:
    env.fault = OSError(5, "Input/output error")
    for number in range(limits.DEVICE_ERRORS_MAX):
        with pytest.raises(Unavailable, match="Input/output error"):
            env.guarded.put(name_of(number), DATA)
    assert env.guarded.health().status == DEVICE_FAILING
    assert env.guarded.health().errors == limits.DEVICE_ERRORS_MAX
    env.fault = None
    with pytest.raises(Unavailable, match="is failing"):
        env.guarded.put(name_of(9), DATA)
    env.guarded.check_health()
    assert env.guarded.health().status == DEVICE_FAILING
    env.clock.now += limits.DEVICE_RETRY_SECONDS
    env.guarded.check_health()
    env.guarded.put(name_of(9), DATA)
    assert bytes(env.guarded.read_fragment(name_of(9).blob_id)) == bytes(DATA)


def test_a_directory_that_comes_back_is_opened_again_with_all_it_had(env: StallingDevice) -> None:
    env.guarded.put(name_of(1), DATA)
    elsewhere = env.device.root.with_name("elsewhere")
    env.device.root.rename(elsewhere)
    env.guarded.check_health()
    assert env.guarded.health().status == DEVICE_DOWN
    elsewhere.rename(env.device.root)
    env.clock.now += limits.DEVICE_RETRY_SECONDS
    env.guarded.check_health()
    assert bytes(env.guarded.read_fragment(name_of(1).blob_id)) == bytes(DATA)


def test_different_device_at_same_path_is_detected(env: StallingDevice, tmp_path: Path) -> None:
    other = guarded_at(tmp_path / "other")
    other.close()
    env.device.root.rename(tmp_path / "elsewhere")
    (tmp_path / "other").rename(env.device.root)
    env.guarded.check_health()
    assert f"expected device {env.guarded.device_id}" in env.guarded.health().why
    env.device.root.rename(tmp_path / "other")
    (tmp_path / "elsewhere").rename(env.device.root)  # a device that is not in its place is not closed


def test_a_device_of_another_cluster_is_refused_and_not_touched(tmp_path: Path) -> None:
    guarded_at(tmp_path / "device").close()
    before = {path: path.read_bytes() for path in (tmp_path / "device").rglob("*") if path.is_file()}
    with pytest.raises(Conflict, match="belongs to cluster"):
        recovery.prepare_device(device_at(tmp_path / "device"), "d" * 32, "n1")
    assert before == {path: path.read_bytes() for path in (tmp_path / "device").rglob("*") if path.is_file()}


def test_single_server_store_is_rejected_as_cluster_device(tmp_path: Path) -> None:
    with opened(device_at(tmp_path / "device")) as store:
        store.put(name_of(1), DATA)
    with pytest.raises(Conflict, match="single server"):
        recovery.prepare_device(device_at(tmp_path / "device"), CLUSTER, "n1")


def test_a_device_may_move_to_another_node_of_its_cluster(tmp_path: Path) -> None:
    first = recovery.prepare_device(device_at(tmp_path / "device"), CLUSTER, "n1")
    second = recovery.prepare_device(device_at(tmp_path / "device"), CLUSTER, "n2")
    assert (second.device_id, second.node_id) == (first.device_id, "n2")
    assert json.loads((tmp_path / "device" / "device.json").read_bytes())["node_id"] == "n2"


def test_a_device_prepared_before_its_cluster_was_known_is_claimed_later(tmp_path: Path) -> None:
    device = device_at(tmp_path / "device")
    assert recovery.prepare_device(device, "", "n1").cluster_id == ""
    assert recovery.claim_device(device, CLUSTER, "n1").cluster_id == CLUSTER
    assert recovery.read_marker(device) == recovery.claim_device(device, CLUSTER, "n1")


def test_slow_statistics_neither_block_callers_nor_mark_device_down(env: StallingDevice) -> None:
    assert env.guarded.stats().blobs == 0
    env.guarded.put(name_of(1), DATA)
    env.guarded.delete_many([name_of(1).blob_id])
    env.gate.clear()
    upkeep = gevent.spawn(env.guarded.maintain)
    gevent.sleep(0)
    with gevent.Timeout(1):
        assert env.guarded.stats().blobs == 0
    assert env.guarded.health().status == DEVICE_UP
    env.gate.set()
    upkeep.get(timeout=5)
