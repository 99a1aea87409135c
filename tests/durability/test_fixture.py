"""The fixture `durable` fails for each kind of unsynced change, and passes once the right thing is synced."""

import mmap
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from app.runtime.durable_files import sync_directory, sync_file, sync_file_system, write_durably

FOLDER, FILE, NEW = Path("folder"), Path("folder/file"), Path("folder/new")


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    FOLDER.mkdir()
    FILE.write_bytes(b"old" * 3000)


def fails(text):
    return pytest.raises(pytest.fail.Exception, match=text)


def write_through_a_mapping():
    with FILE.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[5000] = 0


def create_again():
    """Most file systems would give it the same inode number."""
    FILE.unlink()
    FILE.write_bytes(b"old" * 3000)
    sync_file(FILE)


@pytest.mark.parametrize(
    ("change", "problem", "synced"),
    [
        (lambda: FILE.write_bytes(b"new" * 3000), "content of folder/file", FILE),
        (lambda: os.truncate(FILE, 10), "content of folder/file", FILE),
        (lambda: os.truncate(FILE, 1 << 30), "content of folder/file", FILE),
        (write_through_a_mapping, "content of folder/file", FILE),
        (NEW.touch, "directory entry of folder/new", FOLDER),
        (NEW.mkdir, "directory entry of folder/new", FOLDER),
        (lambda: NEW.symlink_to("file"), "directory entry of folder/new", FOLDER),
        (lambda: NEW.hardlink_to(FILE), "directory entry of folder/new", FOLDER),
        (lambda: FILE.rename(NEW), "directory entry of folder/new", FOLDER),
        (FILE.unlink, "deletion of folder/file", FOLDER),
        (create_again, "directory entry of folder/file", FOLDER),
    ],
)
@pytest.mark.parametrize("sync", [None, os.fsync, os.fdatasync, "syncfs"])
def test_change_needs_a_later_sync(durable, change, problem, synced, sync):
    fd = os.open(synced, os.O_RDONLY)
    try:
        if sync is None:
            with fails(f"the {problem} was not synced"), durable():
                os.fsync(fd)
                change()
                sync_directory(FOLDER.parent)
        else:
            with durable():
                change()
                sync_file_system(FOLDER) if sync == "syncfs" else sync(fd)
    finally:
        os.close(fd)


@pytest.mark.parametrize(("sync", "path", "problem"), [(sync_file, NEW, "entry"), (sync_directory, FOLDER, "content")])
def test_new_file_needs_both_syncs(durable, sync, path, problem):
    with fails(f"{problem} of folder/new"), durable():
        NEW.write_text("new")
        sync(path)


def test_data_in_the_buffer_of_a_file_object_is_not_synced(durable):
    with fails("content"), durable(), FILE.open("ab") as file:
        file.write(b"more")
        os.fsync(file.fileno())


@pytest.mark.parametrize(("call", "source"), [("rename", FILE), ("replace", FILE), ("link", FILE), ("rename", FOLDER)])
def test_naming_unsynced_content_fails_although_it_is_synced_later(durable, call, source):
    with fails(f"{source} was named other before the content of other"), durable():
        FILE.write_text("new")
        getattr(os, call)(source, "other")
        sync_file_system(Path())


def test_synchronous_write_syncs_only_its_own_pages(durable):
    with open(os.open(FILE, os.O_WRONLY | os.O_DSYNC), "wb") as syncing, FILE.open("r+b") as plain:
        with durable():
            os.pwrite(syncing.fileno(), b"first", 0)
        with fails("content"), durable():
            os.pwrite(plain.fileno(), b"other", 0)
            os.pwrite(syncing.fileno(), b"second", 8192)


def test_other_threads_are_seen(durable):
    with ThreadPoolExecutor(4) as threads:
        with durable("durable_files.write_durably"):
            list(threads.map(lambda number: write_durably(FOLDER / str(number), b"new"), range(8)))
        with fails("content"), durable():
            threads.submit(FILE.write_text, "new").result()


def test_syncs_of_sqlite_are_seen(durable):
    with closing(sqlite3.connect("db", isolation_level=None)) as db:
        with durable():
            db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE t (a)")
        with fails("content of db-wal"), durable():
            db.executescript("PRAGMA synchronous=NORMAL; INSERT INTO t VALUES (1)")


def test_syncs_of_lmdb_are_seen(durable):
    def put(**options):
        with lmdb.open("folder", **options) as env, env.begin(write=True) as txn:
            txn.put(b"key", repr(options).encode())
        sync_directory(FOLDER)

    with durable():
        put()
    with fails("content of folder/data.mdb"), durable():
        put(metasync=False)


def test_patterns_excuse_only_the_files_that_they_name(durable):
    with durable(volatile=["fold*"]):
        NEW.write_text("new")
    with fails("content of folder/new"), durable(volatile=["ew", "file"], leftovers=["new"]):
        NEW.write_text("other")
    with durable(leftovers=["new"]):
        NEW.unlink()


def test_changes_that_must_be_apart_need_a_sync_between_them(durable):
    with durable(apart=[("file", "new")]):
        FILE.write_text("first")
        sync_file(FILE)
        write_durably(NEW, b"second")
    with fails("unsynced at the same time"), durable(apart=[("file", "new")], volatile=["file"]):
        FILE.write_text("third")
        write_durably(NEW, b"fourth")
        sync_file(FILE)


def test_versions_are_the_content_at_each_sync(durable):
    with durable(volatile=["file"]) as disk:
        for text in ("lost", "synced", "lost too"):
            FILE.write_text(text)
            if text == "synced":
                sync_file(FILE)
    assert disk.versions(FILE) == [b"old" * 3000, b"synced"]


def test_named_function_must_sync(durable):
    with fails("^durable_files.sync_file made no sync$"), durable("durable_files.sync_file"):
        sync_directory(FOLDER)
