"""No directory is created where MinIO would take it for a bucket, and an existing one is reported."""

from dataclasses import replace
from pathlib import Path

import pytest

from app.backup.procedures.control_backups import ControlTarget
from app.backup.stores.files import prepare_directory
from app.cli.node.checks import directory_problems
from app.core.errors import Conflict, Unavailable
from app.operations.node import data_dir
from app.operations.storage import disk_paths
from app.operations.storage.known_devices import KnownDevices
from app.operations.storage.local_devices import check_new_device
from app.operations.storage.minio_watch import MinioWatch
from tests.support.stopped_server import Machine
from tests.support.waiting import wait_until


@pytest.fixture
def drive(tmp_path):
    (tmp_path / "drive/.minio.sys").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "drive")
    return tmp_path / "drive"


def as_node(path):
    for problem in directory_problems([path]):
        raise Conflict(problem)


CREATIONS = [
    lambda path: check_new_device(str(path)),
    lambda path: disk_paths.check_new_disks([path], []),
    lambda path: data_dir.check_creation("raft_dir", path, initialize=True),
    data_dir.require_suitable,
    as_node,
    lambda path: ControlTarget.of_directory(path, lambda function, *args: function(*args)).open() and None,
]


@pytest.mark.parametrize("create", CREATIONS)
@pytest.mark.parametrize("name", ["drive/zapfs", "drive/deep/.zapfs", "link/zapfs"])
def test_a_directory_in_a_bucket_is_refused(drive, create, name):
    with pytest.raises((Conflict, Unavailable, data_dir.InvalidSetting), match=f"a drive of MinIO.* {drive}/.zapfs "):
        create(drive.parent / name)
    assert [path.name for path in drive.iterdir()] == [".minio.sys"]


def test_a_new_backup_destination_in_a_bucket_is_refused_but_an_existing_one_works(drive):
    with pytest.raises(Conflict, match="a drive of MinIO"):
        prepare_directory(drive / "backups", [], [], create=True)
    (drive / "backups").mkdir()
    with pytest.raises(Conflict, match="a drive of MinIO"):
        prepare_directory(drive / "backups", [], [], create=True)
    (drive / "backups/zapfs-backups.json").touch()
    assert prepare_directory(drive / "backups", [], [], create=True)


@pytest.mark.parametrize("create", CREATIONS)
def test_an_existing_node_in_a_bucket_can_create_the_directory_of_a_role(drive, create):
    (drive / "zapfs").mkdir()
    (drive / "zapfs/node.json").touch()
    assert create(drive / "zapfs/role") is None


def test_a_standby_directory_in_a_bucket_is_refused_only_while_it_is_new(tmp_path, monkeypatch):
    server = Machine(tmp_path, monkeypatch, "ab")
    server.settings = replace(server.settings, standby_dirs=(str(tmp_path / "drive/standby"),))
    (tmp_path / "drive/standby").mkdir(parents=True)
    (system := tmp_path / "drive/.minio.sys").mkdir()
    with pytest.raises(data_dir.InvalidSetting, match=r"standby_dirs .* a drive of MinIO"):
        server.start()
    system.rmdir()
    server.start()
    server.stop()
    system.mkdir()
    server.start()
    server.stop()


def test_a_drive_itself_is_refused_as_a_device(drive):
    with pytest.raises(Unavailable, match="a drive of MinIO"):
        check_new_device(str(drive))


@pytest.mark.parametrize("create", CREATIONS)
@pytest.mark.parametrize("name", ["drive/.zapfs", "drive/.zapfs-data/raft", "beside"])
def test_a_hidden_directory_is_accepted(drive, create, name):
    assert create(drive.parent / name) is None


def test_the_candidate_on_a_drive_is_hidden(drive, monkeypatch):
    monkeypatch.setattr(disk_paths, "mounted_disks", lambda _: [drive])
    assert disk_paths.candidates([]) == [drive / ".zapfs"]


def test_existing_directories_are_reported_until_minio_is_gone(drive, tmp_path, monkeypatch):
    monkeypatch.chdir(drive)
    for path in (tmp_path / "data", drive / "zapfs", drive / ".zapfs"):
        path.mkdir()
    KnownDevices(tmp_path / "data").write({str(drive / "zapfs"): "1" * 32, str(drive / ".zapfs"): "2" * 32})
    watch = MinioWatch(tmp_path / "data", [drive / "absent", Path("zapfs")])

    def checked():
        watch.step()
        return list(watch.conditions())

    (condition,) = wait_until(checked)
    assert (condition.code, condition.severity) == ("in_minio_drive", "warning")
    assert f"would list {drive}/zapfs as" in condition.message
    (drive / ".minio.sys").rmdir()
    wait_until(lambda: not checked())
