"""Commands have synced the files that they report as written, and a takeover its record of MinIO's volume."""

import errno
import os
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.adapters.kms.local import Sealer
from app.adapters.minio_volume.drive import MinioDrive
from app.adapters.minio_volume.index import VolumeIndex
from app.adapters.minio_volume.removal import BEING_DELETED, remove_minio_files
from app.adapters.storage import recovery
from app.backup.stores.files import prepare_directory
from app.cli import install, system_files
from app.cli.admin import client
from app.cli.login import profiles
from app.cli.mc import aliases
from app.cli.minio_start import privileges
from app.cli.node import service
from app.cli.serve import local_cluster, local_database
from app.cli.serve.takeover import Takeover
from app.config.settings import resolve_settings
from app.core.callbacks import do_nothing
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.data_dir import MARKER, DataDir, create_directories
from app.operations.storage import stores
from app.runtime import disk_space, durable_files, mounts
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.new_directories import why_unsuitable
from roles.control.control_plane import prepare_control_state
from tests.support.minio.volume_files import record, sealed, write_volume
from tests.support.remotes.migrated_bucket import NAME
from tests.support.storage.chunk_stores import device_at


def test_small_files_are_durable(durable, tmp_path):
    for data in (b"new", b"replaced"):
        with durable("durable_files.write_durably", "durable_files.write_synced", "durable_files.sync_directory"):
            durable_files.write_durably(tmp_path / "file", data)
    with durable("durable_files.sync_file"):
        (tmp_path / "file").write_text("changed")
        durable_files.sync_file(tmp_path / "file")
    with durable("durable_files.delete_durably"):
        durable_files.delete_durably(tmp_path / "file")


def test_new_directories_are_durable(durable, tmp_path):
    with durable("durable_files.make_directory", "durable_files.sync_entry"):
        durable_files.make_directory(tmp_path / "a/b/c", 0o700, parents=True)
    with durable(leftovers=[".zapfs-probe-*"]):
        assert not why_unsuitable(tmp_path / "d/e")


@pytest.mark.parametrize(
    "create",
    [
        make_directory,
        lambda path: write_durably(path, b"data"),
        lambda path: prepare_directory(path, (), (), create=True),
        lambda path: recovery._create_directories(device_at(path)),
    ],
    ids=["directory", "file", "backup destination", "device"],
)
def test_new_name_in_an_unreadable_parent_is_durable(durable, tmp_path, monkeypatch, create):
    def open_unless_parent(path, *given, real=os.open, **options):
        if path == tmp_path:
            raise PermissionError(errno.EACCES, "root may read every directory")
        return real(path, *given, **options)

    with durable("durable_files.sync_file_system"), monkeypatch.context() as unreadable:
        unreadable.setattr(os, "open", open_unless_parent)
        create(tmp_path / "new")


def test_failed_sync_of_a_new_directory_is_raised_unless_the_file_system_has_none(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", Mock(side_effect=[OSError(errno.EINVAL, ""), OSError(errno.EIO, "injected")]))
    durable_files.make_directory(tmp_path / "first")
    with pytest.raises(OSError, match="injected"):
        durable_files.make_directory(tmp_path / "second")


def test_file_that_is_copied_to_disable_copy_on_write_is_durable(durable, tmp_path, monkeypatch):
    (tmp_path / "file").write_text("data")
    monkeypatch.setattr(mounts, "file_system_type", lambda _: "btrfs")
    monkeypatch.setattr(disk_space, "_set_no_cow", lambda path: path.suffix == ".tmp")
    with durable("disk_space.disable_copy_on_write"):
        disk_space.disable_copy_on_write(tmp_path / "file")


def test_saved_response_of_the_admin_api_is_durable(durable, tmp_path):
    with durable("client._write"):
        client._save_response(lambda *_: b"backup", Mock(), "/", tmp_path / "control.backup")


def test_saved_login_and_alias_are_durable(durable, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    with durable(), profiles.locked("default"):
        profiles.save_login("default", profiles.SavedLogin(refresh_token="token"))
    with durable():
        aliases._save(Mock(config=tmp_path / ".mc/config.json"), {})


def test_directory_of_a_local_cluster_is_durable(durable, tmp_path):
    with durable():
        os.close(local_cluster.claim_directory(tmp_path / "new/cluster"))


def test_files_of_a_local_database_are_durable(durable, tmp_path, monkeypatch):
    monkeypatch.setattr(local_database, "programs", Mock(user_options=list))
    with durable():
        local_database.database_command(tmp_path / "database", 0, "password")


def test_installed_file_is_durable(durable, tmp_path):
    with durable():
        system_files.install_file("server.toml", tmp_path / "etc/zapfs/server.toml")


def test_activated_release_is_durable(durable, tmp_path, monkeypatch):
    monkeypatch.setattr(system_files, "install_units", do_nothing)
    monkeypatch.setattr(install, "run_program", do_nothing)
    for name in ("ACTIVE_RELEASE", "_SERVER_SETTINGS", "_COMMAND"):
        monkeypatch.setattr(install, name, tmp_path / name)
    with durable("install._activate"):
        install._activate(tmp_path / "release")


def test_enabled_service_is_durable(durable, tmp_path, monkeypatch):
    def enable(*command):
        if "enable" in command:
            (tmp_path / "wants").symlink_to(service.UNIT)

    (tmp_path / "node").mkdir()
    monkeypatch.setattr(system_files, "install_units", do_nothing)
    monkeypatch.setattr(service.pwd, "getpwnam", lambda _: SimpleNamespace(pw_uid=os.getuid(), pw_gid=os.getgid()))
    changes = {"run_program": enable, "_start": do_nothing, "UNITS": tmp_path, "_DROP_IN": tmp_path / "d/paths.conf"}
    for name, value in changes.items():
        monkeypatch.setattr(service, name, value)
    with durable("service.start_service"):
        service.start_service(tmp_path / "node", None, [tmp_path / "mount/device"], [])


def test_new_volume_of_a_container_is_durable(durable, tmp_path, monkeypatch):
    for name, result in {"_obstacle": "", "_give": True, "become_user": None}.items():
        monkeypatch.setattr(privileges, name, Mock(return_value=result))
    settings = resolve_settings({"data_dir": str(tmp_path / "volume/zapfs-server"), "initialize": "true"}, {}, None)
    with durable("privileges.drop_privileges"):
        assert not privileges.drop_privileges(settings)


def test_takeover_and_removal_of_minios_files_are_durable(durable, tmp_path):
    volume, directory = tmp_path / "volume", DataDir(tmp_path / "data")
    write_volume(volume, {"key": sealed(record())})
    flags = {"data_dir": str(directory.root), "minio_takeover_from": str(volume), "disk_reserve_bytes": "64MiB"}
    settings = resolve_settings(flags, {}, None)
    takeover = Takeover(settings, volume)
    with (
        durable("IndexWriter.complete", "Takeover.prepare", leftovers=["*-wal", "root.sealed", ".data-*"]),
        takeover.starting(),
    ):
        make_directory(directory.root)
        create_directories(directory)
        write_durably(directory.root / MARKER, b"")
        root = prepare_control_state(directory, Sealer(bytes(32), bytes, ()), CLOCK_AND_IDS, settings, do_nothing)
        stores.migrate_metadata(settings)
        takeover.prepare(settings, [bytes(32)], root.access_key)
    with (
        closing(VolumeIndex(takeover._index)) as index,
        durable("removal.remove_minio_files", leftovers=[BEING_DELETED], apart=[(".minio.sys", f"volume/{NAME}")]),
    ):
        assert remove_minio_files(MinioDrive(volume), index) == []
