"""An empty disk in place of a failed one: what the status says, and what `zapfs node replace-disk` accepts."""

import gc
import os
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest

from app.adapters.storage import recovery
from app.cli.node.disk_replacement import DiskReplacement
from app.config.settings import Settings
from app.core import limits
from app.core.cluster.commands import PutProfile, PutRoster, RemoveDevices, SetDeviceState
from app.core.cluster.machines import Machine, Roster
from app.core.errors import Conflict
from app.core.placement.cluster_map import (
    IN,
    OUT,
    WAITING,
    DeviceReport,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    replicated_profile,
)
from app.operations.node.data_dir import CannotStart
from app.operations.storage import local_devices, replaced_disks
from app.operations.storage.known_devices import KnownDevices
from app.runtime import mounts
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from roles.file_agent import FileHost
from tests.support.cluster.zones import ZonedState
from tests.support.descriptors import open_descriptors

OLD = 3  # the number of the device of file-c


class Killed(BaseException):
    pass


class Site(ZonedState):
    """Two simulated hosts, and the real agent of a third. Also serves as its connection to the managers."""

    def __init__(self, root: Path, disks: str = "a") -> None:
        super().__init__(groups=8)
        self.paths = [root / name / "zapfs" for name in disks]
        self.path = self.paths[0]
        devices = tuple(map(str, self.paths))
        self.settings = Settings(
            data_dir=root / "file", devices=devices, node_id="file-c", node_dir=root, advertise="c:1", zone="a"
        )
        self.settings = replace(self.settings, cluster_secret=b"s" * 32, disk_reserve_bytes=0)
        self.settings.data_dir.mkdir()
        self.reports: dict[str, NodeHealth] = {}
        self.tasks: dict[str, object] = {}
        self.closers: list = []
        self.apply(PutRoster, Roster(1, (Machine("c", "10.0.0.3", "a", "key", file_host="file-c", is_new=False),)))
        for _ in range(2):  # as large as the real disk, which otherwise gets no group on a small file system
            self.register("a", 1, shutil.disk_usage(root).total)
        self.add("").boot()
        self.add("").step()

    def boot(self) -> None:
        self.shut_down()
        local_devices.prepare_devices(self.settings, self.state().cluster_id)
        running = Mock(config=Mock(settings=self.settings), conditions=[], unfinished_tasks=dict)
        running.offload.call = lambda function, *arguments: function(*arguments)
        running.run_every = self._run_every
        running.at_end = self.closers.append
        self.host = FileHost(running, self)
        self.host.join()
        self.step()

    def shut_down(self) -> None:
        self.tasks.clear()
        self.reports.clear()
        while self.closers:
            self.closers.pop()()

    def _run_every(self, name, _interval_s, step):
        self.tasks[name] = step
        return Mock(stop=lambda: self.tasks.pop(name))

    def step(self) -> None:
        self.tasks["moved devices"]()
        gevent.sleep(0)
        for name in sorted(name for name in self.tasks if name.startswith(("device ", "down disks"))):
            self.tasks[name]()
        self.host.join()
        self.tasks["heartbeat"]()

    def is_current(self) -> bool:
        return True

    def unconfirmed_s(self) -> float:
        return 0.0

    def send_heartbeat(self, report: NodeReport) -> None:
        self.reports[report.node_id] = NodeHealth(report.node_id, True, 0, report)

    def health(self) -> dict[str, NodeHealth]:
        ledger = {str(number): RedundancyCounts() for number in self.placement.profiles}
        others = {}
        for number, name in enumerate(("a1", "a2"), 1):
            devices = (DeviceReport(number, "up", 1 << 40, 1 << 40, 0),)
            report = NodeReport(name, "file", 0, self.placement.current.epoch, devices=devices, ledger=ledger)
            others[name] = NodeHealth(name, True, 0, report)
        return {"file-c": NodeHealth("file-c", False, 0), **others, **self.reports}

    def swap(self, path: Path | None = None) -> None:
        """Mount an empty disk."""
        path = path or self.path
        path.rename(path.parent.with_name(f"old {path.parent.name}"))
        self.step()

    def replace_disk(self, path: Path | None = None, *, lost: bool = False) -> str:
        return DiskReplacement(self.settings, self, self, self.step).run(str(path or self.path), lost=lost)

    def states(self) -> dict[int, str]:
        return {number: self.placement.devices[number].state for number in self.numbers_of("file-c")}

    def complaints(self) -> list[tuple[str, str, str]]:
        conditions = ClusterStatus(self, self, int).conditions()
        return [(one.code, one.message, one.remedy) for one in conditions if one.code in ("disk_down", "host_down")]

    def assert_refused(self, cause: str) -> None:
        def contents():
            return sorted(self.path.parent.rglob("*")), KnownDevices(self.settings.data_dir).read(), self.placement

        before = contents()
        with pytest.raises((CannotStart, Conflict), match=cause):
            self.replace_disk()
        assert contents() == before


@pytest.fixture
def site_with(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "DEVICE_RETRY_SECONDS", 0)
    sites = []

    def create(disks: str) -> Site:
        sites.append(Site(tmp_path, disks))
        return sites[0]

    yield create
    sites[0].shut_down()
    gc.collect()
    for number, *_ in open_descriptors():  # a file host never touches a disk that was replaced, even to close it
        link = Path(f"/proc/self/fd/{number}")
        target = link.resolve()
        if target.is_relative_to(tmp_path) and (link.is_dir() or target.name in ("lock", "lock (deleted)")):
            os.close(number)


@pytest.fixture
def site(site_with):
    return site_with("a")


def test_a_host_is_registered_while_its_devices_work_and_its_address_is_known(site):
    assert site.host.is_registered()
    site.host._settings = replace(site.settings, advertise="c:2")
    assert not site.host.is_registered()
    site.step()
    assert site.host.is_registered()
    site.swap()
    assert not site.host.is_registered()


@pytest.mark.parametrize("restarts", [False, True])
def test_empty_disk_is_named_and_takes_the_place_of_the_old_one(site, restarts):
    site.swap()
    if restarts:
        site.boot()
    step = f"run `zapfs node replace-disk {site.path}` as root on c"
    assert site.complaints() == [("disk_down", f"disk file-c/device-3 was replaced: {site.path} is empty", step)]
    assert [one.remedy for one in site.host.readiness() if one.code == "not_joined"] == [step] * restarts
    assert site.replace_disk().startswith(f"{site.path} is now device 4")
    site.settle()
    site.step()
    assert (site.states(), site.complaints(), list(site.host.readiness())) == ({OLD: OUT, 4: IN}, [], [])
    assert site.replace_disk().startswith(f"{site.path} is device 4, which is in")


def test_file_host_of_separate_roles_sends_no_heartbeats_without_a_device(site):
    site.swap()
    site.settings = replace(site.settings, node_dir=None)
    site.boot()
    assert [code for code, _, _ in site.complaints()] == ["host_down"]


def test_one_of_two_failed_disks_is_replaced_and_the_other_is_kept(site_with):
    site = site_with("ab")
    for path in site.paths:
        site.swap(path)
    old = KnownDevices(site.settings.data_dir).read()[str(site.path)]
    site.replace_disk()
    assert [device.device_id for device in site.placement.devices.values() if device.state == OUT] == [old]
    assert sorted(site.states().values()) == [IN, IN, OUT]


@pytest.mark.parametrize("is_removed", [False, True])
def test_disk_is_used_if_the_old_one_was_marked_out_or_removed(site, is_removed):
    site.swap()
    site.apply(SetDeviceState, (OLD,), OUT, not is_removed)
    site.settle()
    if is_removed:
        site.apply(RemoveDevices, (OLD,))
    site.step()
    assert "was replaced" in site.complaints()[0][1]
    site.replace_disk()
    assert site.states() == {4: IN}


@pytest.mark.parametrize("field", ["is_new", "is_leaving"])
def test_disk_of_a_machine_that_is_joining_or_leaving_waits(site, field):
    roster = site.state().roster
    site.apply(PutRoster, replace(roster.with_machines(replace(roster.machines[0], **{field: True})), revision=2))
    site.swap()
    site.replace_disk()
    assert site.states()[4] == WAITING


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (replaced_disks, "accept"),
        (recovery, "write_shared"),
        (recovery, "claim_device"),
        (KnownDevices, "write"),
        (ClusterChanges, "replace"),
    ],
)
def test_repetition_finishes_a_command_that_was_killed(site, monkeypatch, owner, step, restarts):
    site.swap()
    with monkeypatch.context() as patch:
        patch.setattr(owner, step, Mock(side_effect=Killed))
        with pytest.raises(Killed):
            site.replace_disk()
    if restarts:
        site.boot()
    site.replace_disk()
    assert site.states() == {OLD: OUT, 4: IN}


def test_directory_belongs_to_the_user_of_the_service_before_it_is_prepared(site, monkeypatch):
    site.swap()
    calls = []
    monkeypatch.setattr(os, "chown", lambda *arguments: calls.append(arguments))
    monkeypatch.setattr("app.runtime.process.act_as_owner", lambda _: calls.append(list(site.path.iterdir())))
    site.replace_disk()
    owner = site.settings.data_dir.stat()
    assert calls == [(site.path, owner.st_uid, owner.st_gid), []]
    assert site.path.stat().st_mode & 0o777 == 0o700


def test_mount_point_of_fstab_is_refused_while_it_is_not_mounted(site, tmp_path, monkeypatch):
    (tmp_path / "fstab").write_text(f"/dev/sdb {site.path.parent} xfs nofail\n")
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "fstab")
    site.swap()
    ((_, message, remedy),) = site.complaints()
    assert ("is not mounted" in message, remedy.startswith("check its mount")) == (True, True)
    site.assert_refused("is not mounted")


def test_system_disk_is_refused_if_the_old_device_had_another_size(site):
    site.swap()
    old = site.placement.devices[OLD]
    devices = {**site.placement.devices, OLD: replace(old, capacity_bytes=2 * old.capacity_bytes)}
    site._state = replace(site.state(), placement=replace(site.placement, devices=devices))
    site.assert_refused("is not mounted")


@pytest.mark.parametrize("name", ["photos", "segments/1.seg"])
def test_disk_with_other_contents_is_refused(site, name):
    site.swap()
    (site.path / "lost+found").mkdir(parents=True)
    (site.path / name).parent.mkdir(exist_ok=True)
    (site.path / name).touch()
    site.step()
    assert "is not empty" in site.complaints()[0][1]
    site.assert_refused("is not empty")
    (site.path / name).unlink()
    site.replace_disk()


def test_device_of_another_cluster_is_refused(site):
    site.swap()
    recovery.prepare_device(local_devices.disk_files(site.settings, str(site.path)), "d" * 32, "file-c")
    site.assert_refused("belongs to cluster")


def test_copy_of_another_device_is_refused(site_with):
    site = site_with("ab")
    site.swap()
    site.path.mkdir()
    shutil.copy(site.paths[1] / recovery.MARKER, site.path)
    site.assert_refused("another device of this cluster")


def test_old_disk_is_refused_while_it_fails_and_left_alone_while_it_works(site):
    assert "is device 3, which is in" in site.replace_disk()
    shutil.rmtree(site.path / "segments")
    site.step()
    site.assert_refused("still on the old disk")


def test_empty_disk_is_refused_while_the_file_host_still_uses_the_old_one(site):
    site.path.rename(site.path.with_name("hidden"))
    site.assert_refused("still uses the old disk")


def test_disk_that_may_have_the_only_copy_is_given_up_only_on_request(site):
    site.apply(PutProfile, replicated_profile(0, "ONEZONE_IA", 1))
    site.swap()
    site.assert_refused("ONEZONE_IA.*use --lost")
    site.replace_disk(lost=True)
    assert site.states() == {OLD: OUT, 4: IN}


def test_unknown_path_and_a_stopped_file_host_are_refused(site, tmp_path):
    with pytest.raises(CannotStart, match=f"its devices are: {site.path}"):
        site.replace_disk(tmp_path / "other")
    site.swap()
    site.shut_down()
    site.assert_refused("systemctl start zapfs-node")
