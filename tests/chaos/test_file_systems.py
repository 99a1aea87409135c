"""Servers on real ext4, XFS and btrfs file systems that are full, shared or stalled. Needs root."""

import json
import multiprocessing
import os
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from app.adapters.standby.inspection import inspect_database
from app.adapters.storage.recovery import recover
from app.cli.serve.watchdog import Watchdog
from app.config.settings import Settings
from app.core.limits import DATABASE_DISK_SECONDS_MAX
from app.operations.storage.local_devices import disk_files
from app.runtime.durable_files import sync_file_system
from app.runtime.process import excusing_disk_waits
from tests.released.stores import RELEASES, unpack
from tests.support.disk_server import server_with
from tests.support.payloads import MIB, noise
from tests.support.server import Server
from tests.support.stopped_server import Machine
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until

OBJECTS = {f"/full/{number}": noise(size, number) for number, size in enumerate([9_000, 300_000] * 6)}


@pytest.fixture
def mount(tmp_path):
    with ExitStack() as disks:
        yield lambda name, kind="ext4": disks.enter_context(closing(LoopDisk(tmp_path / name, 1024 * MIB, kind)))


def store_objects(server):
    assert server.raw().call("PUT", "/full").status == 200
    for key, body in OBJECTS.items():
        assert server.raw().call("PUT", key, body).status == 200
    return dict(OBJECTS)


def check_full_server(server, stored):
    raw, workers = server.raw(), server.worker_pids()
    wait_until(lambda: raw.call("PUT", "/full/more", b"small").status == 507, describe=server.log_tail)
    assert raw.call("PUT", "/full/more", noise(MIB, 99)).status == 507
    assert {key: raw.call("GET", key).body for key in stored} == stored
    for _ in range(2):
        assert raw.call("DELETE", stored.popitem()[0]).status == 204, server.log_tail()
    assert server.admin_get("/metrics")[0] == 200
    assert set(workers) <= set(server.pids()), server.log_tail()
    assert not (server.data_dir / "crashes.log").read_text()


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_a_disk_that_another_program_fills_allows_everything_but_uploads(tmp_path, mount, kind):
    disk = mount("disk", kind)
    with Server(disk.path, workers=1, dev=True) as server:
        stored = store_objects(server)
        server.process.send_signal(signal.SIGSTOP)  # so that the ballast is released afterwards
        disk.fill()
        server.process.send_signal(signal.SIGCONT)
        wait_until(lambda: shutil.disk_usage(disk.path).free > 8 * MIB or sync_file_system(disk.path))
        check_full_server(server, stored)
        backup = server.launch_raw(["backup", "create", str(tmp_path / "backup"), "--dev"])
        assert backup.returncode == 0, backup.stderr
        disk.fill()
        check_full_server(server, stored)
        server.stop()
        disk.fill()
        check_full_server(server.start(), stored)
        disk.empty()
        assert server.raw().call("PUT", "/full/more", noise(MIB, 99)).status == 200


def test_the_disk_of_the_database_warns_and_then_rejects_uploads_although_the_devices_have_space(tmp_path, mount):
    disk, device = mount("disk"), mount("device", "btrfs")
    with Server(disk.path, workers=1, dev=True, arguments=["--devices", str(device.path)]) as server:
        stored = store_objects(server)
        with (disk.path / "filler").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk.path).free - 200 * MIB)
        assert "nearly full" in server.admin_get("/ready")[1]
        assert server.raw().call("PUT", "/full/more", b"small").status == 200
        disk.fill()
        check_full_server(server, stored)
        server.stop()
        disk.empty()
        device.fill()
        check_full_server(server.start(), stored)


def test_a_server_does_not_fail_back_to_a_disk_without_space(tmp_path, mount, monkeypatch):
    disk, machine = mount("data"), Machine(tmp_path, monkeypatch, "ab")
    machine.run("kept")
    machine.directory.database.write_bytes(b"damaged" * 4096)
    (disk.path / "room").write_bytes(bytes(4 * MIB))
    disk.fill()
    (disk.path / "room").unlink()
    assert "a standby needs" in machine.run()
    assert machine.directory.root != disk.path
    disk.empty()
    machine.start()
    assert (machine.directory.root, machine.names()) == (disk.path, ["kept"])


def lose_checksums(machine, sums):
    """End without a clean stop. Of the last changes of the checksum file, only its header is kept."""
    machine.run("first")
    machine.start()
    stale = sums.read_bytes()
    machine.put("second")
    header_bytes = 128
    sums.write_bytes(sums.read_bytes()[:header_bytes] + stale[header_bytes:])


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_unsynced_page_checksums_are_trusted_after_a_kill_but_not_after_a_reconnect(tmp_path, mount, monkeypatch, kind):
    disk = mount("data", kind)
    machine = Machine(tmp_path, monkeypatch)
    database = machine.place("data").database
    sums = Path(f"{database}.sums")
    process = multiprocessing.get_context("fork").Process(target=lose_checksums, args=(machine, sums))
    process.start()  # its open files would keep the disk mounted
    process.join()
    assert process.exitcode == 0
    assert "checksum test" in inspect_database(database).problem
    disk.remount()
    machine.start()
    assert machine.names() == ["first", "second"]


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_a_device_of_an_earlier_release_is_upgraded_without_free_space(tmp_path, mount, kind):
    disk = mount("disk", kind)
    unpack(next(release for release in RELEASES if release.name == "2162e517") / "disks.tar.xz", disk.path)
    device = disk_files(Settings(data_dir=tmp_path), str(disk.path / "disks/disk1"))
    with (device.index / "data.mdb").open("ab") as index:  # as large as on a device with some gigabytes
        index.write(bytes(MIB))
    disk.fill()
    assert not recover(device).rebuilt
    disk.empty()
    assert not recover(device).rebuilt
    assert (device.index.is_symlink(), list(tmp_path.glob("overflow/*"))) == (False, [])


def status(server):
    return json.loads(server.admin("status", "--json"))


def test_subvolumes_count_as_one_disk(mount):
    disk = mount("disk", "btrfs")
    data, *devices = (disk.path / name for name in ("data", *"abcd"))
    for path in (data, *devices):
        subprocess.run(["btrfs", "-q", "subvolume", "create", path], check=True)
    with Server(data, workers=1, dev=True, arguments=["--devices", ",".join(map(str, devices))]) as server:
        wait_until(lambda: status(server)["redundancy"] == "full", interval_s=0.5)
        found = status(server)
    assert (found["disks_may_fail"], found["data_disks_may_fail"], found["metadata"]["standbys"]) == (0, 0, [])
    assert 0 < sum(one["bytes_free"] for one in found["disks"]) < 1024 * MIB
    (shared,) = (one for one in found["health"]["conditions"] if one["subject"] == "devices")
    assert (shared["code"], shared["severity"]) == ("single_point_of_failure", "info")
    assert "4 devices share the disk or pool loop" in shared["message"]


def test_a_stall_of_all_disks_is_waited_out(mount):
    disks = [mount("data"), mount("a", "xfs"), mount("b", "btrfs")]
    devices = ["--devices", ",".join(str(disk.path) for disk in disks[1:])]
    with Server(disks[0].path, workers=1, dev=True, arguments=devices) as server, ThreadPoolExecutor() as clients:
        store_objects(server)
        s3, processes, log = server.client(), set(server.permanent_pids()), server.log_path.read_text()
        with ExitStack() as stall:
            for disk in disks:
                stall.enter_context(disk.frozen())
            puts = [clients.submit(s3.put_object, Bucket="full", Key=str(n), Body=noise(n, n)) for n in (9_000, MIB)]
            assert not wait(puts, DATABASE_DISK_SECONDS_MAX + 7).done
        assert [put.result()["ResponseMetadata"]["RetryAttempts"] for put in puts] == [0, 0]
        assert processes == set(server.permanent_pids())
        assert not re.search("failing over|standby", server.log_path.read_text().removeprefix(log))
        wait_until(lambda: "any one disk may fail, if the disks are independent" in server.admin("status"))


def test_the_admin_api_responds_while_a_new_disk_is_stalled(tmp_path, mount):
    disk = mount("new")
    with server_with(tmp_path, "a", "b") as server, ThreadPoolExecutor() as clients:
        with disk.frozen():
            adding = clients.submit(server.admin, "disk", "add", str(disk.path / "zapfs"))
            wait_until(lambda: any(map(waits_for_frozen_disk, server.worker_pids())))
            assert len(status(server)["disks"]) == 2
        adding.result()
        assert len(status(server)["disks"]) == 3


def waits_for_frozen_disk(pid):
    with suppress(FileNotFoundError, ProcessLookupError):  # a thread has ended
        return any("percpu_rwsem" in each.read_text() for each in Path(f"/proc/{pid}/task").glob("*/wchan"))
    return False


def test_watchdogs_spare_a_process_that_waits_for_a_disk(mount):
    disk, watchdog = mount("disk"), Watchdog(1e-9)
    with disk.frozen():
        child = subprocess.Popen(["touch", disk.path / "file"])
        wait_until(lambda: waits_for_frozen_disk(child.pid))
        assert not any(watchdog.poll([child.pid]) for _ in range(10))
        assert excusing_disk_waits(lambda: -1e9, lambda: child.pid)() > 0
    child.wait()
    assert excusing_disk_waits(lambda: -1e9, lambda: child.pid)() == 0
