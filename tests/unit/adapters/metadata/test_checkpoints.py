"""When a checkpoint of SQLite's log may begin: never while a commit may start over a log that is copied already."""

import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest

from app.adapters.metadata.sqlite import Checkpointer, connect
from app.adapters.metadata.store import SqliteStore
from app.adapters.standby.wal_index import WalIndex
from migrations.run import migrate_sqlite


class Database:
    """One writer, and the lock that writers take turns by."""

    def __init__(self, path: Path) -> None:
        migrate_sqlite(path)
        self.path = str(path)
        self.writer = connect(path)
        self.turn = os.open(f"{path}.commit", os.O_RDWR | os.O_CREAT)

    def commit(self, rows: int = 1) -> None:
        self.writer.execute("BEGIN IMMEDIATE")
        for row in range(rows):
            self.writer.execute("REPLACE INTO note (name, document) VALUES (?, randomblob(3000))", (f"{row}",))
        self.writer.execute("COMMIT")

    def continues_during_commits(self, checkpointer: Checkpointer, seconds: float = 30) -> bool:
        """Whether a step ends within `seconds` while the test holds the lock that commits take turns by."""
        fcntl.flock(self.turn, fcntl.LOCK_EX)
        job = checkpointer._native.submit(checkpointer._step)
        with gevent.Timeout(seconds, False):
            while not job.done:
                gevent.sleep(0.005)
        ended = job.done
        fcntl.flock(self.turn, fcntl.LOCK_UN)
        job.wait()
        return ended


@pytest.fixture
def database(tmp_path: Path) -> Iterator[Database]:
    made = Database(tmp_path / "zapfs.db")
    yield made
    made.writer.close()
    os.close(made.turn)


def test_fully_copied_log_is_not_copied_again_during_commits(database: Database) -> None:
    one, another = (Checkpointer(database.path, f"{database.path}.commit") for _ in range(2))
    database.commit(20)
    one._step()
    # Nothing was committed since, so the next commit restarts the log.
    assert not database.continues_during_commits(another, seconds=0.1)
    database.commit()
    assert database.continues_during_commits(another)
    database.commit(5)
    assert database.continues_during_commits(one)
    one.close()
    another.close()


def test_a_log_that_a_reader_keeps_from_starting_over_is_copied_beside_commits(database: Database) -> None:
    checkpointer = Checkpointer(database.path, f"{database.path}.commit")
    database.commit(20)
    reader = connect(database.path, reader=True)
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM note").fetchall()
    checkpointer._step()
    assert not database.continues_during_commits(checkpointer, seconds=0.1)
    database.commit()  # behind what was copied
    assert database.continues_during_commits(checkpointer)
    reader.execute("COMMIT")
    reader.close()
    checkpointer.close()


def test_wal_index_reports_log_size_and_copy_progress(database: Database) -> None:
    checkpoint = connect(database.path)
    index = WalIndex(database.path)
    seen = []
    for mode in ("PASSIVE", "RESTART", "PASSIVE"):
        for _ in range(2):
            database.commit(10)
            assert not index.is_copied()
        ((_, frames, copied),) = checkpoint.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()
        assert index.is_copied()
        assert index.committed().frames == frames == copied
        seen.append(index.committed().salts)
    assert len({*seen}) == len(seen)  # each time the log has started over
    index.close()
    checkpoint.close()


def test_commits_continue_while_busy_log_is_copied(database: Database) -> None:
    checkpointer = Checkpointer(database.path, f"{database.path}.commit")
    database.commit(20)
    for _ in range(5):
        begun = checkpointer._native.submit(checkpointer._step)
        while not begun.done:
            database.commit(20)
            gevent.sleep(0)
        begun.wait()
        database.commit()
        assert database.continues_during_commits(checkpointer)
        database.commit()
    checkpointer.close()


def test_no_other_connection_of_a_store_makes_checkpoints(database: Database) -> None:
    store = SqliteStore(database.path)
    for connection in (store._database._writer._db, store._database._reader, store._database._checkpointer._db):
        assert connection.execute("PRAGMA wal_autocheckpoint").fetchall() == [(0,)]
    store.close()
