"""The stored formats of server backups and checkpoints: retention, key lists, pruning, locks, full disks."""

import io
import os
import random
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from app.adapters.backup import checkpoints, contents
from app.adapters.backup.blocks import BlockStore, KeyTreeWriter, key_of
from app.adapters.backup.catalog import Catalog
from app.adapters.backup.files import DirectoryFiles
from app.adapters.backup.repository import DestinationLock, Repository
from app.adapters.backup.snapshot import SqliteSnapshot, file_digest, take_snapshot
from app.adapters.cluster.local import run_in_this_thread as run
from app.core import limits
from app.core.backup.destination import parse_destination
from app.core.backup.manifests import BackupManifest, CheckpointManifest, CopyCounts, DatabaseSummary, encode_manifest
from app.core.backup.progress import Progress
from app.core.backup.retention import Retention, retained
from app.core.errors import Conflict, Corrupt, Full, LaterRelease, Unavailable
from migrations.run import migrate_sqlite

HOUR_MS = 3_600_000
SUMMARY = DatabaseSummary("own", 0, "", 0, 0, 0)
ONLY_NEWEST = Retention(1, 0, 0)


class Destination:
    """A directory of backups. Each use loads a new catalog, as each run does."""

    def __init__(self, root: Path) -> None:
        self.root, self.work = root / "backups", root
        self.root.mkdir()
        self.repository = Repository(DirectoryFiles(self.root, run))

    def blocks(self) -> BlockStore:
        store = BlockStore(self.repository.files, Catalog(self.work / "catalog.db"), run, os.urandom)
        store.load(Progress())
        return store

    def lock(self, holder: str = "here", now_ms: int = 0) -> DestinationLock:
        return DestinationLock(self.repository.files, holder, os.urandom(8).hex(), lambda: now_ms)

    def back_up(self, sequence: int, chunks: list[bytes], database: bytes = b"db", missing: int = 0) -> BackupManifest:
        blocks = self.blocks()
        tree = KeyTreeWriter(blocks)
        for chunk in chunks:
            blocks.put(key_of(chunk), chunk, len(chunk))
            tree.add(key_of(chunk))
        file = contents.store_file(blocks, io.BytesIO(database), run, Progress())
        listed = tree.finish()
        blocks.flush()
        counts = CopyCounts(missing_chunks=missing, written_bytes=blocks.written_bytes)
        manifest = BackupManifest(f"b{sequence}", sequence, sequence, "", ("k",), SUMMARY, counts, file, file, listed)
        self.repository.commit(manifest)
        return manifest

    def prune(self, lock: DestinationLock | None = None) -> contents.PruneResult:
        with (own := self.lock()).held():
            return contents.prune_backups(self.repository, self.blocks(), lock or own, ONLY_NEWEST, Progress())

    def problems(self) -> dict[str, str]:
        return contents.verify_backups(self.blocks(), self.repository.list_backups().backups, Progress())

    def files(self) -> dict[Path, int]:
        return {path: path.stat().st_size for path in self.root.rglob("*") if path.is_file()}


@pytest.fixture
def destination(tmp_path):
    return Destination(tmp_path)


@pytest.mark.parametrize(
    ("text", "normalized"),
    [
        ("backups/", "/home/backups"),
        ("//disks/a/../b", "/disks/b"),
        ("remote:far/vault//a/", "remote:far/vault/a"),
        ("https://s3.example.com:9000/vault", "https://s3.example.com:9000/vault"),
    ],
)
def test_destination_is_normalized_before_it_is_authorized(text, normalized):
    assert str(parse_destination(text, "/home")) == normalized


@pytest.mark.parametrize(
    "text", ["", "s3://vault", "far:vault", "remote:far", "remote:far/vault/..", "https://a:b@c/vault"]
)
def test_malformed_destination_is_not_taken_for_a_directory(text):
    with pytest.raises(ValueError, match="must"):
        parse_destination(text, "/home")


def test_hourly_copies_are_thinned_and_a_clock_jump_expires_only_one_day():
    kept: list[int] = []
    for hour in [*range(60 * 24), 20 * 365 * 24]:
        before, kept = kept, [hour * HOUR_MS, *kept]
        kept = [kept[index] for index in sorted(retained(kept, Retention(6, 7, 4)))]
        assert len(kept) <= 17
    assert before[0] - before[-1] >= 14 * 24 * HOUR_MS
    assert len(set(before) - set(kept)) <= 3


@pytest.mark.parametrize("count", [0, 1, 2, 5_000])
def test_key_list_of_any_length_is_read_back_in_order(destination, monkeypatch, count):
    monkeypatch.setattr(limits, "TREE_NODE_KEYS", 4)
    keys, blocks = [key_of(b"%d" % (number // 3)) for number in range(count)], destination.blocks()
    writer = KeyTreeWriter(blocks)
    for key in keys:
        writer.add(key)
    tree = writer.finish()
    blocks.flush()
    assert [key for page in destination.blocks().walk(tree) for key in page] == keys


def test_changed_database_adds_only_its_changed_blocks(destination, tmp_path):
    database = bytearray(random.Random(1).randbytes(1 << 20) + bytes(200_000))
    destination.back_up(1, [], bytes(database))
    database[500_000] ^= 1
    second = destination.back_up(2, [], bytes(database))
    assert second.counts.written_bytes < 2 * limits.FILE_BLOCK_BYTES
    contents.assemble_file(destination.blocks(), second.database_blocks, tmp_path / "db", Progress())
    assert (tmp_path / "db").read_bytes() == database


def test_any_flipped_bit_or_truncation_of_a_pack_fails_verification(destination):
    destination.back_up(1, [b"chunk one", b"chunk two"], b"database" * 20)
    (pack,) = destination.root.glob("packs/*/*")
    intact = pack.read_bytes()
    flipped = (intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :] for at in range(0, len(intact), 7))
    for damaged in (*flipped, intact[:-1], intact[1:], b""):
        pack.write_bytes(damaged)
        assert destination.problems()["b1"]


def test_prune_rewrites_sparse_packs_and_keeps_the_last_complete_backup(destination):
    chunks = [random.Random(number).randbytes(10_000) for number in range(10)]
    destination.back_up(1, chunks)
    destination.back_up(2, chunks[:2])
    destination.back_up(3, chunks[2:3], missing=1)
    assert destination.prune().backups == 1
    assert destination.problems() == {"b3": "", "b2": ""}
    assert sum(destination.files().values()) < 40_000


@pytest.mark.parametrize("fault", ["manifest", "later format", "newest lacks a chunk", "lock lost"])
def test_prune_deletes_nothing_without_positive_evidence(destination, fault):
    destination.back_up(1, [b"shared"])
    (first_pack,) = destination.root.glob("packs/*/*")
    destination.back_up(2, [b"old"], b"second")
    destination.back_up(3, [b"shared", b"new"], b"third")
    manifest = destination.root / "backups" / "b3.json"
    if fault == "manifest":
        manifest.write_text(manifest.read_text().replace('"sequence": 3', '"sequence": 0'))
    elif fault == "later format":
        manifest.write_text(manifest.read_text().replace('"format": 1', '"format": 2'))
    elif fault == "newest lacks a chunk":
        first_pack.unlink()
    before = destination.files()
    with pytest.raises((Corrupt, Conflict)):
        destination.prune(destination.lock() if fault == "lock lost" else None)
    assert destination.files() == before


def test_lock_excludes_another_server_until_it_expires_but_not_a_restarted_one(destination):
    with (first := destination.lock()).held():
        with pytest.raises(Conflict, match="in use by here"), destination.lock("twin").held():
            pass
        with destination.lock("twin", limits.BACKUP_LOCK_SECONDS * 1000).held(), pytest.raises(Conflict):
            first.confirm()
    with destination.lock().held(), destination.lock().held():
        pass


def test_full_or_replaced_directory_is_an_error_and_is_not_written(tmp_path):
    (root := tmp_path / "disk").mkdir()
    files = DirectoryFiles(root, run, reserve_bytes=shutil.disk_usage(root).total)
    with pytest.raises(Full, match="is full"):
        files.write("packs/00/a.pack", bytes(2 << 20))
    root.rename(tmp_path / "unmounted")
    root.mkdir()
    with pytest.raises(Unavailable, match="unmounted"):
        files.write("lock.json", b"{}")
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []


def test_manifest_of_a_later_release_is_refused_as_such(destination):
    document = encode_manifest(destination.back_up(1, []))
    with pytest.raises(LaterRelease):
        BackupManifest.decode(document.replace(b'"format": 1', b'"format": 2'))


def test_snapshot_with_a_damaged_index_or_without_room_is_refused(tmp_path):
    database, copy = tmp_path / "zapfs.db", tmp_path / "copy.db"
    migrate_sqlite(database)
    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        db.execute("INSERT INTO content VALUES (?, 0, 0, 0, 0, x'', NULL)", (b"a reference id..",))
    with pytest.raises(Full, match="enough free space"):
        take_snapshot(database, copy, shutil.disk_usage(tmp_path).total, bool)
    database.write_bytes(database.read_bytes().replace(b"a reference id..", b"a reference id.,", 1))
    take_snapshot(database, copy, 0, bool)
    with closing(SqliteSnapshot(copy)) as snapshot, pytest.raises(Corrupt, match="missing from index"):
        snapshot.verify()


def test_short_space_thins_checkpoints_but_spares_newest_oldest_and_foreign_ones(tmp_path):
    (tmp_path / "db").write_bytes(b"database")
    summary = replace(SUMMARY, digest=file_digest(tmp_path / "db"))
    packed = checkpoints.pack_files(tmp_path / "db", {}, tmp_path / "new")
    manifests = [CheckpointManifest(f"c{n}", n, n * HOUR_MS, (), summary, "", 0, {}, *packed) for n in range(8)]
    manifests[3] = replace(manifests[3], database=replace(summary, database_id="foreign"))
    for manifest in manifests[:-1]:
        checkpoints.write_copy(tmp_path, manifest, tmp_path / "new", 0)
    everything = shutil.disk_usage(tmp_path).total
    with pytest.raises(Full):
        checkpoints.write_copy(tmp_path, manifests[-1], tmp_path / "new", everything)
    with pytest.raises(Corrupt):
        checkpoints.write_copy(tmp_path, replace(manifests[-1], database=SUMMARY), tmp_path / "new", 0)
    checkpoints.thin_folder(tmp_path, lambda each: each.database.database_id == "own", 5, 0)
    assert len(os.listdir(tmp_path / "checkpoints")) == 7
    checkpoints.thin_folder(tmp_path, lambda each: each.database.database_id == "own", 5, everything)
    assert sorted(os.listdir(tmp_path / "checkpoints")) == ["c0", "c3", "c6"]
