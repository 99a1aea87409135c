"""The descriptors of files that SQLite locks: closed with the file, and never while a connection needs its locks."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from app.adapters.standby.wal_index import WalIndex
from app.backup.stores.live_snapshot import LiveSnapshot
from tests.support.descriptors import open_descriptors
from tests.support.stopped_server import Machine
from tests.support.waiting import wait_until

_TRY_LOCK = "import fcntl, sys; fcntl.lockf(int(sys.argv[1]), fcntl.LOCK_EX | fcntl.LOCK_NB)"


def is_locked(fd: int) -> bool:
    """As another process sees it."""
    command = [sys.executable, "-ISc", _TRY_LOCK, str(fd)]
    return b"BlockingIOError" in subprocess.run(command, pass_fds=[fd], capture_output=True, check=False).stderr


def test_database_that_is_opened_repeatedly_keeps_no_deleted_file_open(tmp_path, monkeypatch):
    machine = Machine(tmp_path, monkeypatch)
    machine.start()
    folder = machine.directory.database.parent

    for _ in range(3):
        with machine.store() as store, closing(LiveSnapshot(machine.directory.database, 0)):
            store.note_put("test/name", b"")

    def open_files() -> list[str]:
        links = (f"/proc/self/fd/{number}" for number, *_ in open_descriptors())
        return [target for link in links if (target := os.path.realpath(link)).startswith(str(folder))]

    wait_until(lambda: not [each for each in open_files() if "deleted" in each], 10, describe=open_files)
    assert open_files().count(str(machine.directory.database)) == 1


@pytest.mark.parametrize("is_deleted", [False, True])
def test_closing_the_index_keeps_the_locks_of_a_connection(tmp_path, is_deleted):
    index = tmp_path / "db-shm"
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (a)")
        with index.open("r+b") as probe:
            reader = WalIndex(str(tmp_path / "db"))
            if is_deleted:
                index.unlink()
            reader.close()
            assert is_locked(probe.fileno())
