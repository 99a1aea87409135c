"""A failed write or sync is not followed by a success that depends on it."""

import errno
import os
import resource
import sqlite3
import stat
from contextlib import closing
from unittest.mock import Mock

import pytest

from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.adapters.storage.index import Index
from app.adapters.storage.recovery import recover
from app.backup.stores.chunk_map import finish_database
from app.core.cluster.commands import FoundCluster, RegisterNode
from app.core.errors import Unavailable
from app.operations.database import database_run
from migrations.run import migrate_sqlite
from tests.support.storage.chunk_stores import device_at, name_of, opened, recovered_blobs


def test_recent_index_changes_are_not_trusted_after_their_sync_failed(tmp_path, monkeypatch):
    device = device_at(tmp_path)
    recover(device)
    with monkeypatch.context() as patched:
        patched.setattr(Index, "sync", Mock(side_effect=Unavailable("injected")))
        with pytest.raises(Unavailable, match="injected"), opened(device, recovering=False) as store:
            store.put(name_of(1), memoryview(b"data"))
    (device.index / "recent.mdb").write_bytes(b"pages that were never written")
    report, blobs = recovered_blobs(device)
    assert (report.rebuilt, blobs) == (False, {name_of(1).blob_id: b"data"})


def test_control_change_is_stored_after_a_compaction_failed_to_sync_the_directory(tmp_path, monkeypatch):
    def fail_for_directories(fd):
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            raise OSError(errno.EIO, "injected")

    with closing(StateFileWriter(tmp_path, create=True)) as writer:
        with monkeypatch.context() as patched:
            patched.setattr(os, "fsync", fail_for_directories)
            writer._files._compact_at = 0
            writer.submit(FoundCluster("found", "c" * 32, 64))
        writer.submit(RegisterNode("register", "node", "node:1", "zone", {"d" * 32: 1 << 30}, 1))
        assert "node" in StateFileFollower(tmp_path).state().placement.nodes


def test_restore_fails_if_its_notes_do_not_reach_the_database_file(tmp_path):
    database, before = tmp_path / "zapfs.db", resource.getrlimit(resource.RLIMIT_FSIZE)
    migrate_sqlite(database)
    resource.setrlimit(resource.RLIMIT_FSIZE, (database.stat().st_size, before[1]))
    try:
        with pytest.raises(sqlite3.OperationalError):
            finish_database(database, {"note": bytes(20_000)}, is_new_server=False)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_new_database_is_not_installed_without_its_log(tmp_path, monkeypatch):
    def migrate_and_keep_the_log(path):
        migrate_sqlite(path)
        path.with_name(f"{path.name}-wal").touch()

    monkeypatch.setattr(database_run, "migrate_sqlite", migrate_and_keep_the_log)
    with pytest.raises(OSError, match="could not be written"):
        database_run._create_database(tmp_path / "zapfs.db")
    assert not (tmp_path / "zapfs.db").exists()


def test_io_error_before_a_write_is_a_store_error(tmp_path, monkeypatch):
    with opened(device_at(tmp_path)) as store:
        monkeypatch.setattr(os, "fstatvfs", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        with pytest.raises(Unavailable, match="Input/output error"):
            store.put(name_of(1), memoryview(b"data"))
