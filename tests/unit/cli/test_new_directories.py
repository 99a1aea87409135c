"""No role creates its state below a missing mount, on an unsuitable file system, or when that is forbidden."""

import base64
import errno
import os
from dataclasses import replace

import pytest

from app.cli.serve import cluster_file_host, cluster_gateway, cluster_manager, cluster_node, database_member
from app.config.settings import resolve_settings
from app.core.errors import Unavailable
from app.operations.node.data_dir import CannotStart
from app.operations.storage.local_devices import prepare_devices
from app.runtime import mounts
from tests.support.stopped_server import Machine

KEY = base64.b64encode(bytes(range(32))).decode()
STARTS = {
    "gateway": lambda settings: cluster_node._prepare_start(settings, cluster_gateway._KIND),
    "file host": lambda settings: cluster_node._prepare_start(settings, cluster_file_host._KIND),
    "manager": cluster_manager._prepare_start,
    "member": lambda settings: database_member._serve(settings, None),
}
DIRECTORIES = [*((role, "data_dir") for role in STARTS), ("manager", "raft_dir"), ("member", "database_dir")]


@pytest.fixture
def unmounted(tmp_path, monkeypatch):
    point = tmp_path / "disk"
    point.mkdir()
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "fstab")
    mounts.FSTAB.write_text(f"UUID=1 {point} xfs nofail 0 0\n")
    return point


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "umask", lambda mask: mask)
    flags = {"node_id": "n1", "managers": "127.0.0.1:1", "data_dir": str(tmp_path / "data")}
    flags |= {"advertise": "127.0.0.1:10", "database_members": "127.0.0.1:10,127.0.0.1:20,127.0.0.1:30"}
    secrets = dict.fromkeys(("ZAPFS_CLUSTER_SECRET", "ZAPFS_IAM_MASTER_KEY", "ZAPFS_DATABASE_PASSWORD"), KEY)
    return resolve_settings(flags, secrets, None)


def test_a_server_is_not_created_below_a_missing_mount(unmounted, monkeypatch):
    with pytest.raises(CannotStart, match=f"mount {unmounted} first") as refusal:
        Machine(unmounted, monkeypatch).start()
    assert (refusal.value.code, list(unmounted.iterdir())) == (1, [])


@pytest.mark.parametrize(("role", "setting"), DIRECTORIES)
def test_a_node_is_not_created_below_a_missing_mount(unmounted, node, role, setting):
    with pytest.raises(CannotStart, match=f"mount {unmounted} first"):
        STARTS[role](replace(node, **{setting: unmounted / "zapfs"}))
    assert not list(unmounted.iterdir())


@pytest.mark.parametrize("role", STARTS)
def test_initialization_of_a_node_can_be_forbidden(node, role):
    with pytest.raises(CannotStart, match="initialize is false"):
        STARTS[role](replace(node, initialize=False))
    assert not node.data_dir.exists()


def test_only_an_existing_server_starts_if_initialization_is_forbidden(tmp_path, monkeypatch):
    machine = Machine(tmp_path, monkeypatch)
    machine.run("kept")
    machine.settings = replace(machine.settings, initialize=False)
    machine.run()
    machine.lose("data")
    with pytest.raises(CannotStart, match="initialize is false"):
        machine.start()


def test_a_file_host_creates_no_device_below_a_missing_mount(unmounted, node):
    with pytest.raises(Unavailable, match="is not mounted"):
        prepare_devices(replace(node, devices=(str(unmounted / "zapfs"),)))
    assert not list(unmounted.iterdir())


def test_indexes_and_standbys_avoid_a_missing_mount(tmp_path, unmounted, monkeypatch):
    machine = Machine(tmp_path, monkeypatch, "ab")
    machine.settings = replace(machine.settings, index_dir=unmounted, standby_dirs=(str(unmounted),))
    assert f"mount {unmounted} first" in machine.run()
    assert not list(unmounted.iterdir())


def test_mount_units_links_and_bind_mounts(tmp_path, unmounted, monkeypatch):
    monkeypatch.setattr(mounts, "UNITS", tmp_path)
    (tmp_path / "srv.mount").write_text(f"[Mount]\nWhere = {tmp_path}/srv\nOptions=bind\n")
    (tmp_path / "link").symlink_to(tmp_path / "srv")
    assert mounts.missing_mount(tmp_path / "link/zapfs")
    monkeypatch.setattr(mounts, "MOUNTS", tmp_path / "mounts")
    mounts.MOUNTS.write_text(f"/dev/root {tmp_path}/srv ext4 rw\n/dev/root {unmounted} ext4 rw\n")
    assert not mounts.missing_mount(tmp_path / "link/zapfs")
    assert mounts.missing_mount(unmounted), "systemd's sandbox has only bound the directory onto itself"


@pytest.mark.parametrize(
    ("call", "number", "feature"),
    [
        ("mmap.mmap", errno.ENODEV, "shared memory"),
        ("fcntl.lockf", errno.ENOLCK, "file locks"),
        ("os.fsync", errno.EINVAL, "syncing"),
    ],
)
def test_a_missing_feature_is_named_before_anything_is_created(tmp_path, monkeypatch, call, number, feature):
    def unsupported(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(call, unsupported)
    with pytest.raises(CannotStart, match=f"does not support {feature}"):
        Machine(tmp_path, monkeypatch).start()
    assert not list((tmp_path / "data").iterdir())


def test_fixed_modes_are_reported_at_the_first_start_with_a_remedy_that_works(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fchmod", lambda fd, _: os.chmod(fd, 0o644))
    machine = Machine(tmp_path, monkeypatch)
    with pytest.raises(CannotStart, match=r"ignores file modes.*ZAPFS_IAM_MASTER_KEY"):
        machine.start()
    machine.settings = replace(machine.settings, iam_master_key=bytes(range(32)))
    machine.run("first")
    machine.run("second")


def test_files_of_a_nas_do_not_prevent_a_new_server(tmp_path, monkeypatch):
    for name in ("@eaDir", "#recycle", ".DS_Store", "._.DS_Store"):
        (tmp_path / "data" / name).mkdir(parents=True)
    Machine(tmp_path, monkeypatch).run("first")
