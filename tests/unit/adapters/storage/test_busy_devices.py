"""A device or file host that completes work is not down, however long a call has to wait for it."""

import itertools
from contextlib import closing

import gevent
import gevent.socket
import pytest
from gevent import monkey
from gevent.event import Event

from app.adapters.storage import store
from app.adapters.storage.file_host_client import FileHostClient, NodeIdentity
from app.adapters.storage.remote_device import RemoteDevice
from app.core import limits
from app.core.errors import Unavailable
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, DeviceTimeout
from app.runtime import physical_disks
from app.runtime.stalls import BlockCounters, Completions
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import name_of, payload_of
from tests.support.storage.file_host import KEY, guarded_at, hosting, now_ms
from tests.support.waiting import until

NativeEvent = monkey.get_original("threading", "Event")
DATA = memoryview(payload_of(1, 5000))
LARGE = memoryview(payload_of(1, limits.CHUNK_BYTES_MAX))
LIMIT_S = 0.5


def take(seconds):
    """Occupy the calling native thread, as a slow disk does."""
    NativeEvent().wait(seconds)


def outlasts_the_limit(greenlet, limit_s=LIMIT_S):
    greenlet.join(3 * limit_s)
    return not greenlet.ready()


@pytest.fixture
def gate():
    gate = NativeEvent()
    gate.set()
    yield gate
    gate.set()


@pytest.fixture
def device(tmp_path, gate, monkeypatch):
    monkeypatch.setattr(physical_disks, "block_devices", lambda _: [])
    device = guarded_at(tmp_path / "device", sync=lambda _: gate.wait())
    device.put(name_of(1000), DATA)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "DEVICE_CALL_SECONDS_MAX", LIMIT_S)
        yield device
    gate.set()
    until(lambda: not device._hung)  # a device that hangs is not closed
    device.close()


def test_a_queue_of_writes_may_take_longer_than_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "COMMIT_BATCH_MAX", 1)
    with closing(guarded_at(tmp_path / "device", sync=lambda _: take(LIMIT_S / 20))) as device:
        with monkeypatch.context() as patch:
            patch.setattr(limits, "DEVICE_CALL_SECONDS_MAX", LIMIT_S)
            gevent.joinall([gevent.spawn(device.put, name_of(n), DATA) for n in range(60)], raise_error=True)
        assert device.health().status == DEVICE_UP


def test_the_oldest_call_may_wait_for_a_thread_behind_younger_ones(device):
    def read_twice():
        device._offload.call(take, LIMIT_S / 10)
        device._offload.call(take, 0)

    def read_once():
        device._offload.call(take, LIMIT_S / 20)

    work = [read_twice, *[read_once] * 60 * limits.DEVICE_THREADS]
    gevent.joinall([gevent.spawn(device.call_in_time, each) for each in work], raise_error=True)
    assert device.health().status == DEVICE_UP


def test_a_write_waits_while_the_disk_completes_writes_of_other_processes(device, gate, monkeypatch):
    writes = itertools.count()
    monkeypatch.setattr(BlockCounters, "read", lambda _: Completions(0, next(writes)))
    gate.clear()
    writing = gevent.spawn(device.put, name_of(1), DATA)
    assert outlasts_the_limit(writing)
    gate.set()
    writing.get()
    assert device.health().status == DEVICE_UP


def test_a_write_that_never_ends_fails_even_on_a_working_disk(device, gate, monkeypatch):
    writes = itertools.count()
    monkeypatch.setattr(BlockCounters, "read", lambda _: Completions(0, next(writes)))
    monkeypatch.setattr(limits, "BUSY_WAIT_FACTOR", 2)
    gate.clear()
    with pytest.raises(DeviceTimeout):
        device.put(name_of(1), DATA)


def test_reads_that_complete_do_not_hide_a_write_that_hangs(device, gate, monkeypatch):
    reads = itertools.count()
    monkeypatch.setattr(BlockCounters, "read", lambda _: Completions(next(reads), 0))
    monkeypatch.setattr(limits, "BUSY_WAIT_FACTOR", 10_000)
    gate.clear()
    writing = gevent.spawn(device.put, name_of(1), DATA)
    while device.health().status == DEVICE_UP:
        assert device.has_many([name_of(1000).blob_id]) == [True]
        writing.join(LIMIT_S / 20)
    assert device.health().status == DEVICE_DOWN
    with pytest.raises(DeviceTimeout):
        writing.get()


def test_block_counters_sum_the_devices_that_exist(tmp_path):
    for name, reads, writes in (("sda1", 3, 40), ("sdb1", 5, 2)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "stat").write_text(f"   {reads}  1  900  7   {writes}  1  800  9  0  5  6\n")
    assert BlockCounters([tmp_path / name for name in ("sda1", "sdb1", "removed")]).read() == (8, 42)


@pytest.fixture
def short_limits(monkeypatch):
    monkeypatch.setattr(limits, "BLOB_RESPONSE_SECONDS_MAX", LIMIT_S)
    monkeypatch.setattr(limits, "BLOB_STALL_SECONDS_MAX", LIMIT_S)


@pytest.fixture
def host(tmp_path):
    with hosting(tmp_path / "device") as host:
        yield host


@pytest.fixture
def remote(host):
    with closing(host.peer()) as peer, closing(ThreadPool(1)) as offload:
        yield RemoteDevice(next(iter(host.devices)), peer, offload)


def hold_writes(host, monkeypatch):
    """Writes wait for the returned event. The list gets an entry for each."""
    (device,) = host.devices.values()
    go, arrived, put = Event(), [], device.put
    monkeypatch.setattr(device, "put", lambda *write: arrived.append(1) or (go.wait() and put(*write)))
    return go, arrived


def test_a_host_that_is_alive_may_take_long_to_respond(host, remote, short_limits, monkeypatch):
    go, _ = hold_writes(host, monkeypatch)
    writing = gevent.spawn(remote.put, name_of(1), DATA)
    assert outlasts_the_limit(writing)
    go.set()
    writing.get()
    assert remote.has_many([name_of(1).blob_id]) == [True]


def test_a_host_without_free_memory_makes_the_sender_wait(host, remote, short_limits):
    host.buffers.reserve(limits.BUFFER_BUDGET_BYTES)
    writing = gevent.spawn(remote.put, name_of(1), LARGE)
    assert outlasts_the_limit(writing)
    host.buffers.release(limits.BUFFER_BUDGET_BYTES)
    writing.get()
    assert bytes(remote.read_fragment(name_of(1).blob_id)) == bytes(LARGE)


def test_reads_do_not_wait_for_the_connections_of_writes(host, remote, monkeypatch):
    remote.put(name_of(1000), DATA)
    go, arrived = hold_writes(host, monkeypatch)
    data = LARGE[: limits.SMALL_RANGE_BYTES_MAX + 1]
    writes = [gevent.spawn(remote.put, name_of(n), data) for n in range(limits.BLOB_CONNECTIONS_MAX + 1)]
    until(lambda: len(arrived) >= limits.BLOB_WRITES_MAX)
    with gevent.Timeout(limits.BLOB_RESPONSE_SECONDS_MAX):
        assert bytes(remote.read_fragment(name_of(1000).blob_id)) == bytes(DATA)
    go.set()
    gevent.joinall(writes, raise_error=True)


@pytest.mark.parametrize("body", [b"", LARGE], ids=["response", "request"])
def test_a_host_whose_kernel_accepts_connections_but_whose_processes_hang_is_down(short_limits, monkeypatch, body):
    monkeypatch.setattr(limits, "BUSY_WAIT_FACTOR", 10_000)
    with gevent.socket.socket() as frozen:
        frozen.bind(("127.0.0.1", 0))
        frozen.listen(16)
        address = f"127.0.0.1:{frozen.getsockname()[1]}"
        with closing(FileHostClient(address, NodeIdentity(KEY, "n1", now_ms, lambda: 0.0))) as peer:
            with pytest.raises(Unavailable, match=r"no response within|timed out while sending"):
                peer.call("PUT", "/blob/v1/status", body)
            assert peer.is_down
