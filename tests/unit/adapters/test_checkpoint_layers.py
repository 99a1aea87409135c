"""Incremental checkpoints: snapshots of a live database, shared layers, damage, interruptions and full disks."""

import errno
import io
import itertools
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
from blake3 import blake3

from app.backup.procedures import checkpoint_copies
from app.backup.rules.manifests import CheckpointManifest, DatabaseSummary
from app.backup.stores import checkpoint_writer, checkpoints, live_snapshot
from app.backup.stores.checkpoint_writer import CheckpointPlan, CheckpointWriter
from app.backup.stores.layers import BLOCK_BYTES, hash_blocks
from app.backup.stores.live_snapshot import LiveSnapshot
from app.core.errors import Corrupt, Full
from migrations.run import migrate_sqlite
from tests.support.backup.backups import flip_bit

HOUR_MS = 3_600_000
WEEK = 7 * 24
DATA = random.Random(0).randbytes(20 * BLOCK_BYTES)


def planned(hour: int, data: bytes, **changes) -> tuple[CheckpointPlan, CheckpointManifest]:
    plan = CheckpointPlan(f"c{hour}", hour * HOUR_MS, "own", 0, 50)._replace(**changes)
    summary = DatabaseSummary(plan.database_id, len(data), blake3(data).hexdigest(), 0, 0, 0)
    return plan, CheckpointManifest(plan.name, hour, plan.created_ms, (), summary, "", 0, {}, {}, 0)


def write(root: Path, hour: int, data: bytes = DATA, **changes) -> tuple[CheckpointManifest, str]:
    plan, manifest = planned(hour, data, **changes)
    with closing(CheckpointWriter(root, plan)) as writer:
        writer.prepare()
        writer.add(hash_blocks(data))
        return writer.finish(manifest, {"small": b"file"}), writer.damage


def restored(root: Path) -> dict[int, bytes | None]:
    """The database of each checkpoint; None for a damaged one."""
    found, folder = {}, checkpoints.read_folder(root)
    assert not folder.unreadable
    for directory, manifest in folder.manifests.items():
        try:
            checkpoints.verify_copy(directory, manifest, file := io.BytesIO())
            found[manifest.sequence] = file.getvalue()
        except Corrupt:
            found[manifest.sequence] = None
    return found


def test_any_checkpoint_can_be_deleted_while_the_database_changes_shrinks_and_grows(tmp_path):
    chance, expected, bases = random.Random(1), {}, set()
    for hour in range(25):
        data = bytearray(DATA[: 4096 * chance.randrange(50, 80)])
        data[chance.randrange(len(data))] ^= 1
        expected[hour] = bytes(data)
        bases.add(write(tmp_path, hour, expected[hour])[0].layers[0].name)
        if len(expected) > 4:
            del expected[victim := chance.choice(list(expected))]
            checkpoints.remove_copy(tmp_path / f"checkpoints/c{victim}")
        assert restored(tmp_path) == expected
    assert 1 < len(bases) < 10
    sizes = {path.stat().st_ino: path.stat().st_size for path in tmp_path.glob("*/*/*") if path.suffix != ".json"}
    assert checkpoints.used_bytes(checkpoints.read_folder(tmp_path).manifests.values()) == sum(sizes.values())


@pytest.mark.parametrize(
    ("name", "hour", "verifies_all"), [("c0.index", 2, False), ("c0.blocks", 24, False), ("c0.blocks", 2, True)]
)
def test_damaged_layer_is_reported_and_not_shared_again(tmp_path, monkeypatch, name, hour, verifies_all):
    monkeypatch.setattr(checkpoint_writer, "_ALWAYS_VERIFIED_BYTES", 0)
    write(tmp_path, 0)
    write(tmp_path, 1)
    flip_bit(tmp_path / "checkpoints/c0" / name, 50)
    assert f"{name}: checksum mismatch" in write(tmp_path, hour, verifies_all=verifies_all)[1]
    assert restored(tmp_path) == {0: None, 1: None, hour: DATA}


def test_nothing_is_shared_after_a_week_or_without_hard_links(tmp_path, monkeypatch):
    assert [len(write(tmp_path, hour)[0].layers) for hour in (0, WEEK - 1, WEEK)] == [1, 2, 1]
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "not supported")))
    assert len(write(tmp_path, WEEK + 1)[0].layers) == 1
    assert set(restored(tmp_path).values()) == {DATA}


@pytest.mark.parametrize("call", ["link", "write", "fsync", "rename"])
def test_crash_at_any_step_leaves_only_intact_checkpoints(tmp_path, monkeypatch, call):
    write(tmp_path, 0)
    real = getattr(os, call)
    for hour in itertools.count(1):
        calls = itertools.count(1 - hour)

        def crashing(*arguments, calls=calls):
            if not next(calls):
                raise KeyboardInterrupt
            return real(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(os, call, crashing)
            patch.setattr(CheckpointWriter, "close", lambda writer: writer._layer and writer._layer.close())
            try:
                write(tmp_path, hour, DATA + b"more")
                break
            except KeyboardInterrupt:
                assert None not in restored(tmp_path).values()
    assert hour > 1
    assert restored(tmp_path).items() >= {0: DATA, hour: DATA + b"more"}.items()
    assert not list(tmp_path.glob("*/*.partial"))


def test_copy_that_reads_back_differently_gets_no_name(tmp_path, monkeypatch):
    real = os.write
    monkeypatch.setattr(os, "write", lambda fd, data: real(fd, bytes(data).replace(DATA[99:120], bytes(21))))
    with pytest.raises(Corrupt):
        write(tmp_path, 0)
    assert not os.listdir(tmp_path / "checkpoints")


def test_short_space_thins_checkpoints_but_spares_newest_oldest_and_foreign_ones(tmp_path):
    for week in range(5):
        write(tmp_path, week * WEEK, database_id="foreign" if week == 2 else "own")
    write(tmp_path, 4 * WEEK + 1)
    assert len(restored(tmp_path)) == 6
    with pytest.raises(Full):
        write(tmp_path, 6 * WEEK, free_bytes_min=shutil.disk_usage(tmp_path).total)
    assert restored(tmp_path) == dict.fromkeys([0, 2 * WEEK, 4 * WEEK, 4 * WEEK + 1], DATA)


def test_disks_that_fail_or_hang_are_replaced_by_others(tmp_path, monkeypatch):
    roots, released = [tmp_path / name for name in ("missing", "hangs", "a", "b")], threading.Event()
    for root in roots[1:]:
        root.mkdir()
    monkeypatch.setattr(checkpoint_writer, "sync_directory", lambda path: path == roots[1] and released.wait())
    monkeypatch.setattr(checkpoint_copies, "_POLL_SECONDS", 0.01)
    plan, manifest = planned(0, DATA)
    with closing(checkpoint_copies.CheckpointCopies(plan, bool)) as copies:
        with monkeypatch.context() as patch:
            patch.setattr(checkpoint_copies, "_STALL_SECONDS", 0)
            copies.prepare(roots[1:2], 1)
        copies.prepare([roots[0], *roots[2:]], 2)
        copies.copy_next(io.BytesIO(DATA).read)
        assert (list(copies.finish(manifest, {})), set(copies.failures)) == (roots[2:], set(roots[:2]))
    released.set()
    assert [restored(root) for root in roots[1:]] == [{}, {0: DATA}, {0: DATA}]


@pytest.fixture
def db(tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(sqlite3.connect(tmp_path / "zapfs.db", timeout=0, isolation_level=None)) as connection:
        connection.execute("PRAGMA synchronous=OFF")
        yield connection


def test_snapshot_is_constant_while_the_log_is_written_copied_and_restarted(db, tmp_path):
    chance = random.Random(2)

    def change() -> None:
        for _ in range(chance.randrange(4)):
            put = f"REPLACE INTO note VALUES ('{chance.randrange(9)}', randomblob({chance.randrange(60_000)}))"
            checkpoint = f"PRAGMA wal_checkpoint({chance.choice(['PASSIVE', 'RESTART'])})"
            db.executescript(chance.choice([put, put, checkpoint, "PRAGMA incremental_vacuum"]))

    for _ in range(60):
        change()
        expected, found = db.serialize(), b""
        with closing(LiveSnapshot(tmp_path / "zapfs.db", 0)) as snapshot:
            change()
            while piece := snapshot.read(1 << 17):
                found += piece
                change()
            assert snapshot.verify().file_bytes == len(found)
        assert blake3(found).hexdigest() == blake3(expected).hexdigest() == snapshot.digest


def test_snapshot_works_on_a_full_disk_until_the_log_grows(db, tmp_path, monkeypatch):
    monkeypatch.setattr(live_snapshot, "WAL_BYTES_MAX", 0)
    with closing(LiveSnapshot(tmp_path / "zapfs.db", shutil.disk_usage(tmp_path).total)) as snapshot:
        snapshot.check_space()
        snapshot.verify()
        db.execute("INSERT INTO note VALUES ('new', x'00')")
        snapshot.check_space()
        for read in (snapshot.verify, lambda: snapshot.read(4096), lambda: list(snapshot.chunks())):
            with pytest.raises(Full, match="enough free space"):
                read()


def test_snapshot_with_a_damaged_index_is_refused(db, tmp_path):
    database = tmp_path / "zapfs.db"
    db.execute("INSERT INTO content VALUES (?, 0, 0, 0, 0, x'', NULL)", (b"a reference id..",))
    db.close()
    database.write_bytes(database.read_bytes().replace(b"a reference id..", b"a reference id.,", 1))
    with closing(LiveSnapshot(database, 0)) as snapshot, pytest.raises(Corrupt, match="missing from index"):
        snapshot.verify()


@pytest.mark.parametrize("first_hour", [1, 99], ids=["correct clock", "clock set back"])
def test_checkpoints_are_ordered_across_a_rollback_to_format_1(tmp_path, first_hour):
    old, new = planned(0, b"")[1], replace(write(tmp_path, 0)[0], follows=("first",))
    history = [
        replace(old, name="first", sequence=1, created_ms=first_hour),
        replace(new, name="upgraded", sequence=7, created_ms=2),
        replace(old, name="rolled back", sequence=2, created_ms=3),
        replace(new, name="upgraded again", sequence=8, created_ms=0, follows=("first", "rolled back")),
    ]
    for count in (2, 3, 4):
        folder = checkpoints.FolderContents({Path(each.name): each for each in history[:count]}, [])
        assert [each.manifest for each in checkpoints.group_copies([folder])] == history[:count][::-1]
