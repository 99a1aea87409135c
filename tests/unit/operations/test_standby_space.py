"""Standbys leave disks that fill up, and the remains of dropped ones are deleted only if nothing is lost with them."""

import os
import random
import shutil
import sqlite3
import threading
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.standby import records
from app.adapters.standby.dropped_copy import DroppedCopy
from app.adapters.standby.link import read_link
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.wal_frames import PAGE_BYTES, page_offset
from app.adapters.standby.witness import read_evidence
from app.core.errors import Corrupt, Full
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.limits import GIB, MIB
from app.operations.database import standby_remains, standby_room, standby_upkeep, standbys
from app.operations.database.standby_upkeep import StandbyPlacement
from app.operations.storage.database_status import metadata_copies
from app.runtime import disk_space
from app.services.cluster.metadata_status import metadata_of_server, server_metadata_conditions
from tests.support.stopped_server import Machine, contents, flip, flip_text

RESERVE = 256 * MIB


class Disks(Machine):
    """Four devices. `space`: the bytes that each has for a standby and as free space."""

    def __init__(self, root, monkeypatch, **space):
        super().__init__(root, monkeypatch, "abcd")
        self.settings = replace(self.settings, disk_reserve_bytes=RESERVE)
        self.space = dict.fromkeys("abcd", 100 * GIB) | space
        self._free_bytes = disk_space.free_bytes
        self.now_s = 0.0
        monkeypatch.setattr(disk_space, "free_bytes", self._free)
        monkeypatch.setattr(standby_upkeep, "time", Mock(monotonic=lambda: self.now_s))
        self.run("one")
        self.start()
        self.directory.run.mkdir(exist_ok=True)
        self.log = Mock()
        self.placement = StandbyPlacement(self.in_use, self.log)

    def _free(self, where):
        name = where.relative_to(self.root).parts[0] if isinstance(where, Path) else ""
        if name not in self.space:
            return self._free_bytes(where)
        return max(0, self.space[name] - sum(file.stat().st_size for file in self.root.glob(f"{name}/server/meta*/*")))

    def step(self, count=1):
        """Returns how many copies did not fit."""
        refused = 0
        for _ in range(count):
            self.now_s += 4
            try:
                self.placement.step(Mock())
            except Full:
                refused += 1
        return refused

    def drop(self, *names):
        """As when these disks are full."""
        for standby in read_link(self.directory.database).standbys:
            if (name := Path(standby.target).parent.name) in names:
                standbys.end_standby(self.directory, standby.attempt)
                self.space[name] = 0

    def left_on(self, name):
        folders = ("metadata", "metadata.previous", "metadata.removed", "cluster", "secrets")
        return [folder for folder in folders if (self.place(name).root / folder).exists()]

    def conditions(self):
        status = metadata_of_server(metadata_copies(self.in_use))
        return list(server_metadata_conditions(status, needs_standby=True))


@pytest.fixture
def disks(tmp_path, monkeypatch):
    made = Disks(tmp_path, monkeypatch)
    assert made.standbys() == ["a", "b"]
    return made


def test_new_standbys_avoid_disks_without_room(tmp_path, monkeypatch):
    assert Disks(tmp_path, monkeypatch, a=2 * RESERVE, b=2 * RESERVE).standbys() == ["c", "d"]


def test_standbys_move_before_the_reserve_is_reached_and_stay_until_the_new_ones_are_complete(disks):
    disks.space |= {"a": RESERVE + 64 * MIB, "b": RESERVE + 64 * MIB}
    history = []
    for number in range(3):
        disks.step()
        disks.put(f"step {number}")
        history.append("".join(disks.standbys()))
    assert (history, disks.left_on("a"), disks.conditions()) == (["abc", "abcd", "cd"], [], [])
    disks.lose("data", "c")
    disks.start()
    assert disks.names() == ["one", "step 0", "step 1", "step 2"]


def test_standby_stays_if_its_replacement_fails(disks, monkeypatch):
    disks.space["a"] = RESERVE
    monkeypatch.setattr(standbys, "seed_standby", Mock(side_effect=Full("full")))
    assert (disks.step(4), disks.standbys()) == (2, ["a", "b"])


def test_standbys_do_not_move_between_disks_that_fill_equally(disks):
    dice = random.Random(1)
    for space in range(800 * MIB, 0, -20 * MIB):
        disks.space = {name: space + dice.randrange(60 * MIB) for name in "abcd"}
        assert (disks.step(), disks.standbys()) == (0, ["a", "b"])
    found = sorted((one.code, one.subject) for one in disks.conditions())
    assert found == [("database_disk_nearly_full", str(disks.place(name).root)) for name in "ab"]


def test_standby_on_a_full_disk_takes_a_clearly_emptier_one_that_lacks_room_too(disks):
    disks.space = {"a": 30 * MIB, "b": 300 * MIB, "c": 100 * MIB, "d": 300 * MIB}
    disks.step(5)
    assert (disks.standbys(), disks.conditions()) == (["b", "d"], [])


def test_disk_that_hangs_gets_one_thread_and_no_standby(disks, monkeypatch):
    def hanging(where):
        if where == disks.place("c").root:
            calls.append(where)
            released.wait()
        return disks._free(where)

    calls, released = [], threading.Event()
    monkeypatch.setattr(disk_space, "free_bytes", hanging)
    monkeypatch.setattr(standby_room, "PLACE_SECONDS_MAX", 1.0)
    disks.space["a"] = RESERVE
    try:
        disks.step(3)
    finally:
        released.set()
    assert (len(calls), disks.standbys()) == (1, ["b", "d"])


def test_dropped_standbys_are_deleted_with_their_secrets_only_when_all_are_replaced(disks):
    disks.put("two")
    disks.drop("a", "b")
    disks.space["d"] = 0
    disks.put("three")
    disks.step(6)
    assert (disks.standbys(), disks.left_on("a")) == (["c"], ["metadata", "cluster", "secrets"])
    disks.space["d"] = GIB
    disks.step(10)
    assert (disks.standbys(), disks.left_on("a"), disks.left_on("b"), disks.conditions()) == (["c", "d"], [], [], [])
    disks.lose("data", "c")
    disks.start()
    assert disks.names() == ["one", "three", "two"]


def diverge(disks):
    """The standby gets a commit, only in its log, that the database never has."""
    with closing(sqlite3.connect(database := disks.place("a").database)) as db:
        db.execute("UPDATE note SET document = CAST('999999' AS BLOB) WHERE name = 'server/position'")
        db.commit()
        saved = database.read_bytes(), Path(f"{database}-wal").read_bytes()
    database.write_bytes(saved[0])
    database.with_name("current.log").write_bytes(saved[1])


def advance_control_state(disks):
    earlier = disks.save("data/cluster"), disks.save("data/position")
    disks.set_limit(1)
    disks.put_back("a/server/cluster", disks.save("data/cluster"))
    disks.put_back("data/cluster", earlier[0])
    shutil.copy(earlier[1], disks.root / "data/position")


def give_to_another_server(disks):
    found = records.read_record(disks.place("a").root)
    records.write_record(disks.place("a").root, found.place, replace(found.record, server="other", number=1 << 60))


def flip_last_page(disks):
    flip(disks.place("a").database, disks.place("a").database.stat().st_size - 1)


KEPT = {
    "diverged": (diverge, "is not an earlier state"),
    "damaged page": (flip_last_page, "is damaged"),
    "damaged notes": (lambda disks: flip_text(disks.place("a").database, b'{"runs"'), "is damaged"),
    "no checksums": (lambda disks: Path(f"{disks.place('a').database}.sums").unlink(), "no page checksums"),
    "no database": (lambda disks: shutil.rmtree(disks.place("a").database.parent), "no database"),
    "newer state": (advance_control_state, "not an earlier one"),
    "damaged state": (lambda disks: [one.write_bytes(b"x") for one in disks.place("a").cluster.iterdir()], "damaged"),
    "foreign": (give_to_another_server, "not known to belong"),
}


@pytest.mark.parametrize("how", KEPT)
def test_remains_that_are_not_a_verified_earlier_state_are_kept_and_named(disks, how):
    def files():
        return [contents(disks.place("a").root / name) for name in disks.left_on("a")]

    change, reason = KEPT[how]
    disks.drop("a")
    change(disks)
    before = files()
    disks.step(3)
    (condition,) = disks.conditions()
    assert (disks.standbys(), files(), condition.code) == (["b", "c"], before, "files_set_aside")
    assert reason in condition.message
    for folder in condition.remedy.partition("delete ")[2].split(", "):
        shutil.rmtree(folder)
    disks.step()
    assert (disks.left_on("a"), disks.conditions()) == ([], [])


def test_kept_remains_are_read_only_once(disks, monkeypatch):
    disks.drop("a")
    flip_last_page(disks)
    disks.step(2)
    monkeypatch.setattr(standby_remains, "require_writable", Mock(side_effect=AssertionError))
    disks.step(2)
    assert len(disks.conditions()) == 1


def test_remains_stay_while_the_database_is_in_doubt(disks):
    disks.drop("a")
    with disks.store() as store:
        store.note_put(PAUSE_NOTE, Pause("the database is damaged", 1, lifecycle=True).encode())
        disks.step(3)
        assert (disks.standbys(), len(disks.left_on("a"))) == (["b", "c"], 3)
        store.note_put(PAUSE_NOTE, None)
    disks.step()
    assert disks.left_on("a") == []


def test_remains_of_a_disk_that_may_have_newer_changes_are_not_touched(disks):
    disks.drop("a")
    place = records.read_record(disks.place("a").root).place
    untested = {"absence": records.Absence(0, read_evidence(disks.place("a").root).control.run, 0)}
    records.change_record(
        disks.directory.root,
        lambda old: replace(old, places={**old.places, place: replace(old.places[place], **untested)}),
    )
    disks.step(3)
    assert (disks.standbys(), len(disks.left_on("a"))) == (["b", "c"], 3)


def test_remains_stay_if_a_replacement_is_dropped_while_they_are_verified(disks, monkeypatch):
    disks.drop("a")
    monkeypatch.setattr(DroppedCopy, "damage", lambda _: disks.drop("c") or "")
    disks.step(2)
    assert (disks.standbys(), len(disks.left_on("a"))) == (["b"], 3)


def test_interrupted_deletion_and_unfinished_copy_are_removed(disks):
    disks.drop("a", "b")
    for name in ("cluster", "secrets"):
        shutil.rmtree(disks.place("a").root / name)
    disks.place("a").database.unlink()
    disks.place("a").database.parent.rename(disks.place("a").root / standbys.REMOVED)
    disks.place("b").database.with_name("incomplete").touch()
    os.truncate(disks.place("b").database, PAGE_BYTES)
    disks.step(3)
    assert (disks.left_on("a"), disks.left_on("b")) == ([], [])


def test_status_says_which_remains_to_delete_if_they_keep_a_replacement_from_fitting(disks):
    disks.drop("a", "b")
    disks.space |= {"a": standbys.space_needed(disks.in_use, disks.place("a").root), "c": 0, "d": 0}
    disks.step(6)
    remedies = {
        Path(one.subject).parent.name: one.remedy for one in disks.conditions() if one.code == "files_set_aside"
    }
    assert (disks.standbys(), remedies["b"]) == ([], "free some space on that disk, or add a disk")
    for folder in remedies["a"].partition("delete ")[2].split(", "):
        shutil.rmtree(folder)
    disks.step(10)
    assert disks.standbys() == ["a"]


def test_dropped_copy_is_read_as_sqlite_would_although_its_logs_are_half_applied(disks):
    dice, folder = random.Random(1), disks.place("a").database.parent
    size = disks.place("a").database.stat().st_size
    with disks.store() as store:
        for number in range(150):
            store.note_put(f"{dice.choice('az')}/{number}", dice.randbytes(dice.choice((9, 990, 1_010, 4_100, 30_000))))
    with disks.killed():
        disks.put("two")
        expected = standbys.lineage_of(disks.directory.database)
        disks.put("cut short")
    with closing(LogFiles(folder)) as logs:
        finished = logs.finished()
        logs._write_pages(finished, bool)
    os.truncate(disks.place("a").database, size + PAGE_BYTES // 2)
    os.truncate(folder / "current.log", (folder / "current.log").stat().st_size - 1)
    before = contents(folder)

    copy = DroppedCopy(folder, bool)

    assert (copy.lineage(), copy.damage(), contents(folder)) == (expected, "", before)
    flip(folder / finished[0].name, page_offset(1))
    with pytest.raises(Corrupt, match="checksum"):
        DroppedCopy(folder, bool)
