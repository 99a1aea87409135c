"""Each standby has every acknowledged change, and the page checksums stay right, whenever processes are killed.

Two processes write. They are killed at any moment, the server or the machine restarts, SQLite's log restarts again and
again, the file shrinks, finished logs are applied, and standbys are created again. Then the first disk is lost.
"""

import multiprocessing
import os
import random
import shutil
import signal
import sqlite3
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from multiprocessing.context import SpawnProcess
from pathlib import Path
from typing import Any

import gevent
import pytest

from app.adapters.metadata import sqlite
from app.adapters.metadata.store import SqliteStore
from app.adapters.standby import log_copy
from app.adapters.standby.copy_check import verify_database
from app.adapters.standby.inspection import inspect_database
from app.adapters.standby.link import COMPLETE, CopyLink, read_link
from app.adapters.standby.log_copy import LogCopy
from app.adapters.standby.log_files import CURRENT, DATABASE, LogFiles
from app.adapters.standby.page_sums import PageSums
from app.adapters.standby.witness import read_evidence
from app.core.limits import PREWRITE_BYTES
from app.operations.database import standbys
from app.operations.database.standbys import StandbyTarget
from app.runtime.prewritten import SyncHistory
from tests.support.stopped_server import Machine

CLIENTS = 3
ROUNDS = 4
SECONDS_MAX = 60


def write(database: Path, journal: Path, first: dict[int, int], seed: int) -> None:
    """A writer process: each client writes notes one after another, and notes each that was acknowledged."""
    sqlite.WAL_CHECKPOINT_COMMITS, sqlite.WAL_BYTES_MAX = 8, 1 << 18  # type: ignore[misc]
    sqlite.SQL_SHRINK_FREE_BYTES_MIN = sqlite.SQL_SHRINK_FREE_PERCENT = 1  # type: ignore[misc]
    chance = random.Random(seed)
    for kind, name in ((LogCopy, "ship"), (LogCopy, "_copy"), (CopyLink, "write")):
        setattr(kind, name, killing(getattr(kind, name), chance))
    acknowledged = os.open(journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    store = SqliteStore(database)
    signal.signal(signal.SIGTERM, lambda *_: ends.append(True))
    ends: list[bool] = []

    def client(number: int) -> None:
        count = first[number]
        while not ends:
            store.note_put(f"{number}-{count:06}", bytes(chance.randrange(20_000)))
            os.write(acknowledged, b"%d\n" % number)
            count += 1
            if chance.random() < 0.2:
                store.note_put(f"{number}-last", bytes(chance.randrange(200_000)) if chance.random() < 0.5 else None)
            if chance.random() < 0.05:
                store.shrink_step()

    gevent.joinall([gevent.spawn(client, number) for number in first], raise_error=True)
    store.close()


def killing(function: Callable[..., object], chance: random.Random) -> Callable[..., object]:
    """The process is killed before some of the calls: where a commit is on one disk only, or not noted yet."""

    def call(*arguments: object) -> object:
        if chance.random() < 0.007:
            os.kill(os.getpid(), signal.SIGKILL)
        return function(*arguments)

    return call


class World:
    """A database with a copy, and its writers."""

    def __init__(self, root: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.chance = random.Random(seed)
        self.machine = Machine(root, monkeypatch, "abcd")
        self.machine.start()
        self.root, self.journal, self.database = root, root / "acknowledged", self.machine.directory.database
        self.journal.touch()
        self.context = multiprocessing.get_context("spawn")

    def acknowledged(self) -> Counter[int]:
        return Counter(map(int, self.journal.read_text().split()))

    def start(self) -> list[SpawnProcess]:
        done = self.present(self.database)
        writers = []
        for clients in (range(CLIENTS), range(CLIENTS, 2 * CLIENTS)):
            first = {number: done[number] for number in clients}
            writers.append(
                self.context.Process(target=write, args=(self.database, self.journal, first, self.chance.random()))
            )
            writers[-1].start()
        return writers

    def round(self) -> None:
        """Let the writers write for a while, then end each in some way."""
        wanted = self.acknowledged().total() + self.chance.randrange(20, 200)
        writers = self.start()
        deadline = time.monotonic() + SECONDS_MAX
        while self.acknowledged().total() < wanted and any(writer.is_alive() for writer in writers):
            assert time.monotonic() < deadline
            if self.chance.random() < 0.1:
                self.apply()
                assert verify_database(self.database) == ""
            if self.chance.random() < 0.02:
                self.replace_standby()
            time.sleep(0.01)
        for writer in writers:
            writer.kill() if self.chance.random() < 0.7 else writer.terminate()
            if self.chance.random() < 0.5:
                writer.join()
        for writer in writers:
            writer.join()
            assert writer.exitcode in (0, -signal.SIGKILL, -signal.SIGTERM)

    def apply(self) -> None:
        found = read_link(self.database).standbys
        assert [standby.phase for standby in found] == [COMPLETE] * 2
        for standby in found:
            with closing(LogFiles(Path(standby.target, "metadata"))) as files:
                files.apply([log for log in files.finished() if log.number < standby.log])

    def replace_standby(self) -> None:
        standby = self.chance.choice(read_link(self.database).standbys)
        standbys.end_standby(self.machine.directory, standby.attempt)
        assert (
            standbys.create_standby(self.machine.in_use, StandbyTarget(standby.place, Path(standby.target)), bool)
            is None
        )

    def restart(self, *, machine: bool) -> None:
        """Nothing is taken for damage, and the standbys are continued."""
        if machine:
            with closing(PageSums(self.database)) as sums:
                sums.write_head(sums.head()._replace(boot=b"another boot"))
        assert self.machine.start() == ""
        assert not list(self.root.glob("**/set-aside"))

    def lose_first_disk(self, standby: str = "a") -> Counter[int]:
        """What a server finds that fails over to a copy of a standby."""
        promoted = self.root / "promoted"
        shutil.rmtree(promoted, ignore_errors=True)
        shutil.copytree(self.machine.place(standby).database.parent, promoted)
        found = inspect_database(promoted / DATABASE, [read_evidence(self.root / "data").database])
        assert (found.problem, found.is_verified) == ("", True)
        return self.present(promoted / DATABASE)

    @staticmethod
    def present(database: Path) -> Counter[int]:
        """Notes of each client. They are complete, in a sound database."""
        shutil.copytree(database.parent, database.parent.with_name("looked-at"))
        try:
            with closing(sqlite3.connect(database.parent.with_name("looked-at") / DATABASE)) as db:
                assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                names = [name for (name,) in db.execute("SELECT name FROM note WHERE name GLOB '[0-9]-[0-9]*'")]
        finally:
            shutil.rmtree(database.parent.with_name("looked-at"))
        found = Counter(int(name.partition("-")[0]) for name in names)
        assert sorted(names) == sorted(f"{client}-{one:06}" for client in found for one in range(found[client]))
        return found


@pytest.mark.system
@pytest.mark.parametrize("seed", range(3))
def test_a_standby_has_every_acknowledged_change_and_at_most_one_more_of_each_client(tmp_path, monkeypatch, seed):
    world = World(tmp_path, seed, monkeypatch)
    for _ in range(ROUNDS):
        world.round()
        acknowledged, found = world.acknowledged(), world.lose_first_disk(world.chance.choice("ab"))
        first = world.present(world.database)
        for client in range(2 * CLIENTS):
            assert found[client] - acknowledged[client] in (0, 1), (client, found, acknowledged)
            assert first[client] >= found[client]
        # From now on what was written without a response counts as acknowledged.
        world.journal.write_text("".join(f"{client}\n" * count for client, count in first.items()))
        if world.chance.random() < 0.6:
            world.restart(machine=world.chance.random() < 0.5)


def test_a_log_that_begins_has_nothing_of_an_earlier_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first disk is lost each time when a log was just begun, in a file that had an applied one."""
    world = World(tmp_path, 1, monkeypatch)
    store = SqliteStore(world.database)
    found = []
    copy = log_copy._Copier._write

    def copied(copier: Any, *arguments: Any) -> None:
        if os.readlink(f"/proc/self/fd/{copier._log}").startswith(str(tmp_path / "a")):
            found.append(world.lose_first_disk()[0])
        copy(copier, *arguments)

    monkeypatch.setattr(log_copy._Copier, "_write", copied)
    for number in range(6):
        store.note_put(f"0-{number:06}", bytes(9_000))
        with closing(sqlite3.connect(world.database)) as db:
            db.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()  # the next change starts SQLite's log over
        world.apply()
    store.close()
    assert found == list(range(6))


def test_only_the_logs_of_standbys_are_prewritten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite's log outgrows its allocation here. A standby whose log ends with zeros has every commit."""
    monkeypatch.setattr(SyncHistory, "favors_prewriting", lambda *_: True)
    monkeypatch.setattr(sqlite, "WAL_BYTES_MAX", 1 << 14)
    world = World(tmp_path, 1, monkeypatch)
    with closing(SqliteStore(world.database)) as store:
        for number in range(6):
            store.note_put(f"0-{number:06}", bytes(9_000))
        assert [log.stat().st_size > PREWRITE_BYTES for log in tmp_path.rglob(CURRENT)] == [True, True]
        assert Path(f"{world.database}-wal").stat().st_size < PREWRITE_BYTES
        assert world.lose_first_disk()[0] == 6
