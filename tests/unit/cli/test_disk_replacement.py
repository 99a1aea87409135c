"""Empty disks of a node: what the status says, and what `zapfs node replace-disk` and `add-disk` accept."""

import os
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest

from app.adapters.storage import recovery
from app.cli.node import service
from app.cli.node.disk_addition import DiskAddition
from app.cli.node.disk_replacement import DiskReplacement
from app.config.settings import Settings
from app.core import limits
from app.core.cluster.commands import PutProfile, PutRoster, RaiseFormats, RemoveDevices, SetDeviceState
from app.core.cluster.machines import Machine, Roster
from app.core.cluster.state import FINALIZED
from app.core.errors import Conflict
from app.core.placement.cluster_map import (
    DRAINING,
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
from app.operations.storage import disk_paths, local_devices, replaced_disks
from app.operations.storage.known_devices import KnownDevices
from app.runtime import mounts
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.space_warnings import SpaceWarning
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
        self.counts = RedundancyCounts()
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
        ledger = {str(number): self.counts for number in self.placement.profiles}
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

    def add_disks(self, *names: str, **options) -> list[str]:
        paths = [str(self.disk(name)) for name in names]
        return DiskAddition(self.settings, self, self, self.step).run(paths, **options)

    def disk(self, name: str) -> Path:
        return self.settings.node_dir / name / "zapfs"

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


def wait_closed(directory: Path) -> None:
    """A replaced device is released in the background."""
    with gevent.Timeout(10, AssertionError(f"files in {directory} stay open")):
        while open_files(directory):
            gevent.sleep(0.01)


def open_files(directory: Path) -> list[Path]:
    targets = (Path(f"/proc/self/fd/{number}").resolve() for number, *_ in open_descriptors())
    return [target for target in targets if target.is_relative_to(directory)]


@pytest.fixture
def site_with(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "DEVICE_RETRY_SECONDS", 0)
    sites = []

    def create(disks: str) -> Site:
        sites.append(Site(tmp_path, disks))
        return sites[0]

    yield create
    sites[0].shut_down()
    wait_closed(tmp_path)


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


def test_replaced_disk_is_closed(site, tmp_path):
    site.swap()
    site.replace_disk()
    wait_closed(tmp_path / "old a")


def test_dry_run_of_a_replacement_changes_nothing(site):
    site.swap()
    command = DiskReplacement(site.settings, site, site, site.step)
    assert command.run(str(site.path), lost=False, is_dry_run=True).startswith("dry run")
    assert (site.path.exists(), site.states()) == (False, {OLD: IN})


def test_disk_that_is_given_up_is_closed_until_it_is_added_again(site_with):
    site = site_with("ab")
    number = replaced_disks.device_with_id(site.state(), replaced_disks.identify(site.path)).number
    site.apply(SetDeviceState, (number,), OUT)
    site.step()
    assert (open_files(site.path), site.complaints()) == ([], [])
    assert "disk_down" not in [one.code for one in site.host.conditions()]
    assert open_files(site.paths[1])
    site.apply(SetDeviceState, (number,), IN)
    site.step()
    assert open_files(site.path)


def test_removed_disk_is_closed_and_registered_again_after_a_new_mount(site):
    site.apply(SetDeviceState, (OLD,), DRAINING)
    site.settle()
    site.step()
    assert open_files(site.path)
    site.apply(RemoveDevices, (OLD,))
    site.step()
    assert (open_files(site.path), site.states(), list(site.host.readiness())) == ([], {}, [])
    site.swap()
    site.path.parent.with_name("old a").rename(site.path)
    site.step()
    assert site.states() == {4: WAITING}


def test_removed_disk_that_is_gone_is_to_be_deleted_from_the_settings(site_with, monkeypatch):
    site = site_with("ab")
    number = replaced_disks.device_with_id(site.state(), replaced_disks.identify(site.path)).number
    site.apply(SetDeviceState, (number,), DRAINING)
    site.settle()
    site.apply(RemoveDevices, (number,))
    site.step()
    monkeypatch.setattr(disk_paths, "missing_mount", lambda path, _: f"{path} is not mounted")
    site.swap()
    (down,) = (one for one in site.reports["file-c"].report.conditions if one.code == "disk_down")
    assert "is not a device of the cluster" in down.message
    assert down.remedy.startswith("if you have removed it, list only the other disks in `devices` in node.toml on c")
    site.settings = replace(site.settings, devices=site.settings.devices[1:])
    site.boot()
    assert site.complaints() == []


@pytest.fixture
def finalized(site):
    site.apply(RaiseFormats, FINALIZED)
    return site


def test_disks_are_added_in_one_epoch_and_survive_a_restart(finalized):
    site, epoch = finalized, finalized.placement.current.epoch
    assert " is now device " in site.add_disks("b", "c")[1]
    assert (site.states(), site.placement.current.epoch) == ({OLD: IN, 4: IN, 5: IN}, epoch + 1)
    site.boot()
    assert (site.host.is_registered(), site.complaints()) == (True, [])
    assert [one.status for one in site.reports["file-c"].report.devices] == ["up"] * 3
    assert "which is in" in site.add_disks("b", "c")[1]
    site.swap(site.disk("b"))
    with pytest.raises(CannotStart, match="run `zapfs node replace-disk"):
        site.add_disks("b")
    site.replace_disk(site.disk("b"))
    assert sorted(site.states().values()) == [IN, IN, IN, OUT]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("owner", "step"),
    [(recovery, "claim_device"), (KnownDevices, "write"), (replaced_disks, "record_added"), (ClusterChanges, "add")],
)
def test_repetition_finishes_an_addition_that_was_killed(finalized, monkeypatch, owner, step, restarts):
    with monkeypatch.context() as patch:
        patch.setattr(owner, step, Mock(side_effect=Killed))
        with pytest.raises(Killed):
            finalized.add_disks("b", "c")
    if restarts:
        finalized.boot()
    finalized.add_disks("b", "c")
    assert finalized.states() == {OLD: IN, 4: IN, 5: IN}


def test_disk_that_was_given_up_is_not_reported_as_added(finalized):
    finalized.add_disks("b")
    finalized.apply(SetDeviceState, (4,), OUT)
    finalized.step()
    with pytest.raises(CannotStart, match=r"is device 4, which is out.*add-devices 4"):
        finalized.add_disks("b")


def test_added_disk_is_forgotten_once_it_is_removed(finalized):
    site = finalized
    site.add_disks("b")
    site.apply(SetDeviceState, (4,), DRAINING)
    site.settle()
    site.step()
    site.apply(RemoveDevices, (4,))
    site.step()
    site.step()
    wait_closed(site.disk("b"))
    site.boot()
    assert (site.host.is_registered(), site.states()) == (True, {OLD: IN})


def test_no_disk_is_added_in_a_dry_run_or_if_one_is_unsuitable(finalized):
    site = finalized
    assert site.add_disks("b", is_dry_run=True)[0].startswith("dry run")
    (site.disk("c") / "photos").mkdir(parents=True)
    with pytest.raises(Conflict, match="is not empty"):
        site.add_disks("b", "c")
    with pytest.raises(CannotStart, match="named twice"):
        site.add_disks("b", "b")
    assert (site.disk("b").exists(), site.states()) == (False, {OLD: IN})


def test_disk_that_reduces_the_usable_space_needs_force(finalized, monkeypatch, capsys):
    site = finalized
    site.apply(PutProfile, replicated_profile(0, "STANDARD", 4))
    monkeypatch.setattr("app.cli.node.new_disks.disk_size", lambda _: 64 * limits.MIB)
    with pytest.raises(CannotStart, match="--force"):
        site.add_disks("b")
    assert "reduces the usable space" in capsys.readouterr().err
    assert not site.disk("b").exists()
    site.add_disks("b", force=True)
    assert site.states() == {OLD: IN, 4: IN}


def test_replacement_waits_until_the_groups_are_compared(site, capsys):
    site.swap()
    site.counts = RedundancyCounts(critical=1, unswept=1)

    def compare():
        site.counts = RedundancyCounts()
        site.step()

    assert "is now device 4" in DiskReplacement(site.settings, site, site, compare).run(str(site.path), lost=False)
    assert "waiting at most 5 minutes" in capsys.readouterr().err


def test_directory_is_checked_again_after_the_wait(site):
    site.swap()
    site.counts = RedundancyCounts(critical=1, unswept=1)

    def mount_another_disk():
        (site.path / "photos").mkdir(parents=True, exist_ok=True)
        site.counts = RedundancyCounts()
        site.step()

    with pytest.raises((CannotStart, Conflict), match="photos"):
        DiskReplacement(site.settings, site, site, mount_another_disk).run(str(site.path), lost=False)
    assert (site.states(), os.listdir(site.path)) == ({OLD: IN}, ["photos"])


def test_dry_run_warns_of_a_directory_on_a_disk_in_use(finalized, capsys):
    finalized.add_disks("b", is_dry_run=True)
    assert f"would be lost together: {finalized.path}, {finalized.disk('b')}" in capsys.readouterr().err


def test_warning_about_the_space_is_printed_once(finalized, monkeypatch, capsys):
    warning = SpaceWarning("this change adds no usable space")
    for module in ("space_warnings", "changes"):
        monkeypatch.setattr(f"app.services.cluster.{module}.space_warning", lambda *_: warning)
    lines = finalized.add_disks("b")
    assert "\n".join([capsys.readouterr().err, *lines]).count("no usable space") == 1


def test_before_the_finalization_a_disk_must_be_listed_for_the_previous_release(site):
    with pytest.raises(CannotStart, match="would not find the new disks"):
        site.add_disks("b")
    site.add_disks("b", listed=[str(site.path), str(site.disk("b"))])
    assert site.states() == {OLD: IN, 4: IN}


@pytest.mark.parametrize("is_root", [True, False])
def test_service_gets_access_to_a_disk_outside_its_paths(finalized, tmp_path, monkeypatch, is_root):
    site, path, drop_in = finalized, finalized.disk("b"), tmp_path / "paths.conf"
    drop_in.write_text(f'[Service]\nExecStart="{tmp_path}"\n')
    systemctl = Mock(return_value="0\n")
    monkeypatch.setattr(service, "_DROP_IN", drop_in)
    monkeypatch.setattr(service, "run_program", systemctl)
    monkeypatch.setattr(service, "os", Mock(wraps=os, R_OK=os.R_OK, geteuid=lambda: 0 if is_root else 1000))
    monkeypatch.setattr("app.cli.system_files.hidden_parent", lambda _: "")
    if not is_root:
        with pytest.raises(CannotStart, match="as root"):
            site.add_disks("b")
        drop_in.write_text(f'{drop_in.read_text()}ReadWritePaths="-{path}"\n')
    site.add_disks("b")
    assert drop_in.read_text().count(f'ReadWritePaths="-{path}"') == 1
    verbs = [call.args[1] for call in systemctl.call_args_list]
    assert verbs == (["daemon-reload", "show", "bind"] if is_root else [])
