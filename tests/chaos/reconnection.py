"""Disks are disconnected and mounted again: `python -m tests.chaos.reconnection [--runs N]`. Needs root.

A server, or the file host of a cluster, has four disks on loop devices (2+2). Three of them shut down in turn, and
return as new block devices, while clients keep a ledger. Each must be in use again within SECONDS_MAX, with its index,
and no read may fail. The command prints the seconds until each disk could be mounted, and from then until every process
used it and the status showed that.
"""

import argparse
import os
import random
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from app.adapters.standby.link import COMPLETE, read_link
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.operations.node.data_dir import DataDir
from app.runtime.durable_files import sync_file_system
from tests.chaos.accidents.client import CHUNKED, INLINE, Client
from tests.chaos.accidents.layouts import DISKS, GATEWAY, MANAGER, Layout, SingleServer
from tests.chaos.accidents.sandbox import program, run_in_sandbox
from tests.support.server import ROOT, temporary_directory
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

SERVER, FILE_HOST = "server", "file host"
FILE_SYSTEMS = ("ext4", "xfs")
SECONDS_MAX = 30.0
_DISK_BYTES = 2 << 30  # sparse
_LARGE_BYTES = 1_500_000
_CHANGES = 40  # acknowledged between two disconnections


class _Server(SingleServer):
    workers = 2

    def __init__(self, directory, file_system, *, shares=False):
        self._file_system, self.mounted = file_system, []
        super().__init__(directory, ROOT, DISKS, shares=shares)
        self.devices = {disk: disk.path / "zapfs" for disk in self.mounted[1:]}

    def mount(self, path):
        self.mounted.append(LoopDisk(path, _DISK_BYTES, self._file_system))

    def standbys(self):
        link = read_link(DataDir(self.mounted[0].path / "zapfs").database)
        return [Path(standby.target) for standby in link.standbys if standby.phase == COMPLETE]


class _FileHost(Layout):
    def __init__(self, directory, file_system):
        super().__init__(directory)
        self.disks.mkdir()
        (self.disks / "logs").symlink_to(self.logs)
        size = ClusterSize(managers=1, gateways=1, hosts=1, devices=4)
        plan = write_plan(self.disks, size, PlanOptions(False))
        self._cluster = LocalCluster(plan, zapfs=program(ROOT))
        self.processes = self._cluster.processes
        roots = [Path(root) for member in plan.members for root in member.settings.get("devices", ())]
        self.devices = {LoopDisk(root, _DISK_BYTES, file_system): root for root in roots}
        self.credentials = Credentials(plan.access_key, plan.secret_key)
        gateway, manager = (self._cluster.members[name] for name in (GATEWAY, MANAGER))
        self._s3, self._collector, self._control = gateway.bind("s3_bind"), gateway.ready_at, manager.ready_at
        self._ready_at = {name: member.ready_at for name, member in self._cluster.members.items()}

    def install(self):
        self._cluster.start(os.sched_yield)
        self.control().request("PUT", "/v1/cluster/profiles/STANDARD", {"data": 2, "parity": 2})


@dataclass(slots=True)
class _StrictClient(Client):
    """Has its own keys, and records every read that fails."""

    prefix: str = ""
    failed_reads: list[str] = field(default_factory=list)

    def _load_step(self, key):
        Client._load_step(self, self.prefix + key)

    def _get(self, key):
        if error := Client._get(self, key):
            self.failed_reads.append(f"{key}: {error}")
        return error

    def _list(self):
        return ""  # it has the keys of the other clients too


def _started(layout):
    layout.install()
    clients = [_StrictClient(layout, random.Random(number), prefix=f"{number}-") for number in range(3)]
    assert clients[0]._send("PUT", "").status == 200
    for client in clients:
        for number in range(8):
            wait_until(lambda: client.put(f"{client.prefix}{number}", CHUNKED))  # noqa: B023
    return clients


def _index_users(disk):
    """The processes that have the index of the present mount open."""
    return {user.partition(":")[0] for user in disk.users() if user.endswith("/index/recent.mdb")}


def _are_all_up(layout):
    devices = layout.control().request("GET", "/v1/cluster/devices")["devices"]
    return [(device["state"], device["status"]) for device in devices] == [("in", "up")] * 4


def _keep_index(disk, root):
    """A second name of the index. A rebuild creates a new file."""
    os.link(root / "index/data.mdb", disk.path / "index-before")
    sync_file_system(disk.path)


def _wait_until_used(layout, disk, users):
    wait_until(
        lambda: users <= _index_users(disk) and _are_all_up(layout),
        SECONDS_MAX,
        describe=lambda: f"{disk.path} is used by {_index_users(disk)}, and was by {users}",
    )
    root = layout.devices[disk]
    assert (root / "index/data.mdb").samefile(disk.path / "index-before"), f"the index of {root} was rebuilt"


def _wait_for_changes(clients):
    enough = [client.model.acknowledged + _CHANGES // len(clients) for client in clients]
    wait_until(lambda: all(map(int.__le__, enough, (client.model.acknowledged for client in clients))))


def _settled_users(layout):
    """Workers open the devices when they start, and a check of an index opens it for a moment."""
    wait_until(lambda: _are_all_up(layout), describe=lambda: layout.control().request("GET", "/v1/cluster/devices"))
    return set.intersection(*map(_index_users, layout.devices))


def _check(clients):
    for client in clients:
        assert (client.read_everything(), client.failed_reads, client.findings) == ({}, [], []), client.failed_reads


def reconnect_under_load(directory, kind, file_system):
    """In a sandbox. For each disk, the seconds until it was mounted, and from then until it was in use."""
    layout = (_Server if kind == SERVER else _FileHost)(directory, file_system)
    clients, times = _started(layout), []
    downloads = _StrictClient(layout, random.Random("large"))
    assert all(downloads.put(f"large-{number}", _LARGE_BYTES) for number in range(4))
    with ExitStack() as load:
        for client in clients:
            load.enter_context(client.load())
        users = _settled_users(layout)
        _wait_for_changes(clients)
        users &= _settled_users(layout)  # without short-lived children, which inherit every open index
        for number, (disk, root) in enumerate(list(layout.devices.items())[:3]):
            _keep_index(disk, root)
            _wait_for_changes(clients)
            for _ in range(3):  # from then on they are sent from the page cache, with `sendfile`
                downloads.read_everything()
            layout.note(f"{disk.path} is disconnected")
            disk.shut_down()
            downloads.read_everything()
            if number == 1:  # the others return at once, before every process has noticed the failure
                _wait_for_changes(clients)
            failed = time.monotonic()
            disk.detach()
            wait_until(disk.try_mount, SECONDS_MAX, describe=disk.users)
            mounted = time.monotonic()
            _wait_until_used(layout, disk, users)
            times.append((round(mounted - failed, 1), round(time.monotonic() - mounted, 1)))
        _wait_for_changes(clients)
    _check([*clients, downloads])
    return times


def unmount_from_idle_server(directory, file_system, shares):
    """In a sandbox. Without any request, and without `--lazy`: a disk with a standby, then that of the database."""
    server = _Server(directory, file_system, shares=shares)
    clients = _started(server)
    wait_until(lambda: len(server.standbys()) == 2)
    with clients[0].load(), clients[1].load(), clients[2].load():  # so that several workers commit
        _wait_for_changes(clients)
    users = _settled_users(server)
    disk = next(disk for disk in server.devices if server.standbys()[0].is_relative_to(disk.path))
    _keep_index(disk, server.devices[disk])
    disk.shut_down()
    wait_until(disk.try_unmount, SECONDS_MAX, describe=disk.users)
    assert disk.try_mount()
    _wait_until_used(server, disk, users)

    system = server.mounted[0]
    system.shut_down()
    wait_until(system.try_unmount, describe=system.users)
    assert system.try_mount()
    wait_until(lambda: clients[0].put("after-the-failover", INLINE))
    _check(clients)
    return "unmounted"


def start_beside_failed_disks(directory, kind, file_system):
    """In a sandbox. A disk has shut down, but stays mounted. On a server, that of the database then does the same."""
    layout = (_Server if kind == SERVER else _FileHost)(directory, file_system)
    clients = _started(layout)
    if kind == SERVER:
        wait_until(lambda: len(layout.standbys()) == 2)
    for name in [name for name in layout.processes if kind == SERVER or name.startswith("file")]:
        layout.stop(name)
    list(layout.devices)[-1].shut_down()
    assert layout.start(), layout.last_words()
    wait_until(lambda: clients[0].put("after-the-start", CHUNKED), describe=layout.last_words)
    if kind == SERVER:
        wait_until(lambda: len(layout.standbys()) == 2)
        layout.mounted[0].shut_down()
        wait_until(lambda: clients[0].put("after-the-failover", INLINE), describe=layout.last_words)
    _check(clients)
    return "served"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.reconnection", description=__doc__)
    parser.add_argument("--runs", type=int, default=1)
    for _ in range(parser.parse_args().runs):
        for kind in (SERVER, FILE_HOST):
            for file_system in FILE_SYSTEMS:
                with temporary_directory() as directory:
                    times = run_in_sandbox(reconnect_under_load, directory, kind, file_system)
                print(f"{kind}, {file_system}: " + "; ".join(f"mounted {a} s, in use {b} s" for a, b in times))


if __name__ == "__main__":
    main()
