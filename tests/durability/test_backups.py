"""Backups, checkpoints and restores have synced their files when they report success."""

import os
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

from app.adapters.cluster.local import run_in_this_thread as run
from app.adapters.cluster.state_journal import read_recovered_state
from app.backup.procedures import checkpoint_restore, cluster_restore, offline, sessions
from app.backup.procedures.checkpoint_restore import CheckpointRestoreRequest, restore_checkpoint
from app.backup.procedures.restore import restore_backup
from app.backup.procedures.restore_source import RestoreRequest
from app.backup.procedures.revived_keys import report_keys
from app.backup.procedures.stored_checkpoints import find_checkpoints
from app.backup.procedures.target_database import TargetDatabase
from app.backup.rules.progress import Progress
from app.backup.stores import checkpoints
from app.backup.stores.catalog import cached_catalog
from app.backup.stores.files import DirectoryFiles, prepare_directory
from app.backup.stores.output_directory import OutputDirectory
from app.backup.stores.repository import Repository
from app.config.settings import Settings, resolve_settings
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.operations.node import credentials
from app.runtime.tasks import ThreadPool
from tests.scale.checkpoints import checkpoint
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.operated_backups import OperatedBackups
from tests.support.in_process_server import noise
from tests.support.stopped_server import Machine
from tests.support.storage.durability import SERVER_FILES


@pytest.fixture
def server(tmp_path):
    """With an object that has a chunk."""
    with closing(BackedUpServer(tmp_path)) as made:
        made.zapfs.put(b"key", noise(300_000))
        yield made


@pytest.fixture
def machine(tmp_path, monkeypatch):
    made = Machine(tmp_path, monkeypatch)
    made.run("one")
    return made


def test_files_of_a_destination_are_durable(durable, tmp_path):
    with durable("files.prepare_directory"):
        prepare_directory(tmp_path / "backups", (), (), create=True)
    files = DirectoryFiles(tmp_path / "backups", run)
    with durable("DirectoryFiles._write"):
        files.write("packs/ab/pack", b"data")
    with durable("DirectoryFiles._remove"):
        files.remove("packs/ab/pack")


def test_backup_is_durable(durable, server):
    with durable(volatile=["data"], apart=[("packs", "backups/backups")]):
        server.back_up()


def test_cache_of_the_catalog_is_durable(durable, tmp_path):
    (tmp_path / "cache").mkdir()
    with (
        durable(volatile=["work.db"], leftovers=["*-journal"]),
        cached_catalog(tmp_path / "work.db", tmp_path / "cache/packs.db"),
    ):
        pass


def test_recovery_file_is_durable(durable, tmp_path, monkeypatch):
    with closing(OperatedBackups(tmp_path, monkeypatch)) as operated:
        operated.back_up()
        with durable(volatile=["data/cluster", "master.key"]):
            assert operated.here("recovery-file", tmp_path / "new.toml").code == 0


def test_holder_of_the_lock_of_a_destination_is_durable(durable, tmp_path):
    with ExitStack() as held, durable():
        held.enter_context(sessions.lock_holder(tmp_path))


def test_restore_of_a_backup_is_durable(durable, server, tmp_path):
    server.back_up()
    repository, keys = Repository(DirectoryFiles(server.destination, run)), [bytes(32)]
    repository.unlock(credentials.sealer_of(keys))
    request = RestoreRequest(repository, repository.list_backups().backups[0], keys, Progress(), do_nothing)
    flags = {"dev": "true", "data_dir": str(tmp_path / "new/data"), "devices": str(tmp_path / "disk")}
    settings = resolve_settings(flags, {}, None)
    order = [(path, "zapfs.json") for path in ("data/metadata", "data/cluster", "segments", "*.jsonl")]
    with durable(
        *("restore._claimed", "restore._prepare_server", "contents.assemble_file", "OpenBackup.finish_database"),
        *("TargetDatabase.install", "revived_keys.report_keys"),
        **SERVER_FILES,
        apart=[*order, ("data/cluster$", "disk/*"), ("restoring$", "data/secrets")],
    ):
        restore_backup(settings, request, server.zapfs.offload)


def test_restored_database_is_put_in_force(durable, tmp_path):
    (tmp_path / "restored.db").write_text("pages")
    with durable():
        TargetDatabase(Settings(data_dir=tmp_path), Mock()).install(tmp_path / "restored.db")


def test_restore_moves_a_file(durable, tmp_path):
    (tmp_path / "old").mkdir()
    (tmp_path / "old/key").write_text("key")
    with durable():
        checkpoint_restore._move(tmp_path / "old/key", tmp_path / "new/key")


def test_plan_of_the_restore_of_a_cluster_is_durable(durable, tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_restore, "_restore_id", lambda _: "id")
    settings = Settings(data_dir=tmp_path)
    with ExitStack() as held, durable():
        backup = Mock(database=held.enter_context(cluster_restore._workspace(settings)) / "zapfs.db")
        backup.request.manifest.name = "name"
        cluster_restore._begin_plan(settings, backup, ClusterState())


def test_list_of_revived_keys_is_durable(durable, machine, tmp_path):
    state = read_recovered_state(machine.directory.cluster)
    with durable():
        report_keys(state, state, tmp_path / "keys.jsonl")
    assert (tmp_path / "keys.jsonl").read_text()


def test_list_of_lost_objects_is_durable(durable, tmp_path):
    with durable("offline.write_object_list"):
        offline.write_object_list([("bucket", b"key", "null", 1)], tmp_path / "lost.jsonl")


def test_extracted_objects_are_durable(durable, tmp_path):
    with (
        durable("OutputDirectory.new_file", "OutputDirectory._entered", "OutputDirectory._sync_names"),
        closing(OutputDirectory(tmp_path / "new/out", os.urandom)) as output,
    ):
        output.make_directory([b"empty", b"folder"])
        for names in ([b"a", b"one"], [b"b", b"two"]):
            with output.new_file(names, 0) as write:
                write(memoryview(b"data"))


def test_checkpoints_are_durable(durable, machine, tmp_path):
    for name in ("two", "three"):  # the second shares the layer of the first
        machine.put(name)
        with durable("CheckpointWriter.prepare", "CheckpointWriter.finish", "LayerWriter.sync", volatile=["metadata"]):
            checkpoint(machine)
    copy = min(tmp_path.glob("data/checkpoints/*"))
    with durable("checkpoints.remove_copy", leftovers=["*.partial"]):
        checkpoints.remove_copy(copy)


def test_restore_of_a_checkpoint_is_durable(durable, machine):
    checkpoint(machine)
    found = find_checkpoints(machine.settings).checkpoints
    request = CheckpointRestoreRequest(found, (), False, False, Progress(), do_nothing, (), do_nothing)
    with (
        closing(ThreadPool(2)) as offload,
        durable(
            *("checkpoint_restore._unpack", "checkpoint_restore._install", "checkpoint_restore._move"),
            volatile=[*SERVER_FILES["volatile"], "*.sums", "set-aside/*-wal"],  # an empty log, of a reader
            leftovers=[*SERVER_FILES["leftovers"], "recovering"],
        ),
    ):
        restore_checkpoint(machine.settings, request, offload)
