"""Directories are resolved to physical disks, in a model of sysfs."""

import os
from types import SimpleNamespace

import pytest

from app.core.placement.cluster_map import IN, DeviceReport
from app.core.placement.shared_disks import Backing, failure_domains, physical_losses_survived
from app.operations.clock import now_ms
from app.operations.storage import database_status
from app.operations.storage.database_status import metadata_copies
from app.runtime import mounts, physical_disks
from tests.support.stopped_server import Machine

LINKS = {
    "dev/block/8:1": "pci/sda/sda1",
    "dev/block/253:0": "virtual/block/dm-0",
    "dev/block/254:0": "pci/virtio1/vda",
    "dev/block/259:0": "pci/nvme0n2",
    "devices/virtual/block/dm-0/slaves/md0": "virtual/block/md0",
    "devices/virtual/block/md0/slaves/sda2": "pci/sda/sda2",
    "devices/virtual/block/md0/slaves/sdb": "pci/sdb",
    "fs/btrfs/uuid/devices/sdc": "pci/sdc",
    "fs/btrfs/uuid/devices/sdd": "pci/sdd",
}


@pytest.mark.parametrize(
    ("source", "kind", "number", "disks", "is_certain"),
    [
        ("/dev/sda1", "ext4", (8, 1), {"sda"}, True),
        ("/dev/mapper/volume", "xfs", (253, 0), {"sda", "sdb"}, True),
        ("/dev/nvme0n2", "xfs", (259, 0), {"nvme0"}, True),
        ("/dev/sdc", "btrfs", (0, 50), {"sdc", "sdd"}, True),
        ("/dev/vda", "ext4", (254, 0), {"vda"}, False),
        ("tank/zapfs/a", "zfs", (0, 51), {"zfs tank"}, False),
        ("nas:/export", "nfs4", (0, 52), {"nfs4 0:52"}, False),
    ],
)
def test_disks_below_a_directory(mounted, source, kind, number, disks, is_certain):
    found = physical_disks.backing_of(mounted(source, kind, number))
    assert (found.disks, found.is_certain) == (disks, is_certain)


@pytest.fixture
def mounted(tmp_path, monkeypatch):
    for link, target in LINKS.items():
        for directory in (tmp_path / "devices" / target, (tmp_path / link).parent):
            directory.mkdir(parents=True, exist_ok=True)
        (tmp_path / link).symlink_to(tmp_path / "devices" / target)
    for partition in tmp_path.glob("devices/pci/sda/sda?"):
        (partition / "partition").touch()
    monkeypatch.setattr(physical_disks, "SYSFS", tmp_path)
    monkeypatch.setattr(mounts, "MOUNTS", tmp_path / "mounts")

    def mount(source, kind, number):
        mounts.MOUNTS.write_text(f"{source} {tmp_path} {kind} rw\n")
        monkeypatch.setattr(mounts, "file_system", lambda _: os.makedev(*number))
        return tmp_path / "new"

    return mount


def test_volumes_that_overlap_form_one_failure_domain():
    backings = {disks: Backing(frozenset(disks), disks) for disks in ("a", "b", "ab", "c")}
    assert failure_domains(backings) == {"a": "a+b", "b": "a+b", "ab": "a+b", "c": "c"}


@pytest.mark.parametrize(
    ("disks", "hosts", "survived"), [("abcd", 0, 2), ("aabb", 0, 1), ("aaab", 0, 0), ("aaaa", 2, 2), ([""] * 4, 0, 2)]
)
def test_physical_disks_that_may_fail_when_two_devices_may(disks, hosts, survived):
    reports = [DeviceReport(number, "up", 0, 0, 0, disk=disk) for number, disk in enumerate(disks)]
    placement = SimpleNamespace(devices=dict.fromkeys(range(4), SimpleNamespace(node_id="host", state=IN)))
    health = {"host": SimpleNamespace(report=SimpleNamespace(devices=reports))}
    assert physical_losses_survived(placement, health, hosts, 2) == survived


def test_an_existing_standby_on_the_disk_of_the_database_is_kept_but_not_counted(tmp_path, monkeypatch):
    machine = Machine(tmp_path, monkeypatch, "ab")
    machine.run()
    assert metadata_copies(machine.in_use).losses_survived == 1
    monkeypatch.setattr(physical_disks, "backing_of", lambda _: Backing(frozenset({"sda"}), ""))
    machine.run()
    assert (len(machine.standbys()), metadata_copies(machine.in_use).losses_survived) == (1, 0)


@pytest.mark.parametrize("unknown", ["data", "standby"])
def test_standby_is_not_counted_until_a_failed_lookup_of_a_disk_succeeds(tmp_path, monkeypatch, unknown):
    def backing_of(path):
        if (machine.directory.root in (path, *path.parents)) == (unknown == "data"):
            raise TimeoutError("the disk does not respond")
        return Backing(frozenset({"sda"}), "")

    machine = Machine(tmp_path, monkeypatch, "ab")
    machine.run()
    with monkeypatch.context() as failing:
        failing.setattr(physical_disks, "backing_of", backing_of)
        assert metadata_copies(machine.in_use).losses_survived == 0
    later_ms = now_ms() + 60_000
    monkeypatch.setattr(database_status, "now_ms", lambda: later_ms)
    assert metadata_copies(machine.in_use).losses_survived > 0
