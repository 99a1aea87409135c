"""The stored formats of server backups and checkpoints: retention, key lists, pruning, locks, full disks."""

import os
import random
import shutil
import sqlite3
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from app.adapters.cluster.local import run_in_this_thread as run
from app.adapters.kms.local import Sealer
from app.backup.rules.manifests import BackupManifest, encode_manifest
from app.backup.rules.progress import Progress
from app.backup.rules.retention import Retention, retained
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore, KeyTreeWriter, key_of
from app.backup.stores.catalog import cached_catalog
from app.backup.stores.files import DirectoryFiles
from app.core import limits
from app.core.backup_destination import parse_destination
from app.core.errors import Conflict, Corrupt, Full, LaterRelease, Unavailable
from tests.support.backup.backup_destination import ONLY_NEWEST, Destination

HOUR_MS = 3_600_000


@pytest.fixture(params=[None, Sealer(bytes(32), os.urandom)], ids=["unencrypted", "encrypted"])
def destination(tmp_path, request):
    return Destination(tmp_path, request.param)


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
        manifest.write_text(manifest.read_text().replace('"format": ', '"format": 1'))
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


@contextmanager
def cached_blocks(destination, **options):
    """The blocks as a server loads them, and how many packs that read."""
    files = Mock(wraps=destination.repository.files)
    with cached_catalog(destination.work / "work.db", destination.work / "cache.db") as catalog:
        blocks = BlockStore(files, catalog, run, os.urandom)
        blocks.load(Progress(), **options)
        yield blocks, sum(call.args[0].startswith("packs/") for call in files.read.call_args_list)


@pytest.fixture
def cached(destination, monkeypatch):
    """Has one pack, whose index is cached and not in the sample."""
    monkeypatch.setattr("app.backup.stores.blocks._REREAD_PACKS", 0)
    destination.back_up(1, [b"shared"])
    with cached_blocks(destination):
        return destination


def test_only_the_indexes_of_unknown_packs_are_read(cached):
    cached.back_up(2, [b"new"])
    for expected in (1, 0):
        with cached_blocks(cached) as (blocks, reads):
            assert (reads, blocks.read(key_of(b"shared")), blocks.read(key_of(b"new"))) == (expected, b"shared", b"new")
    (cached.work / "cache.db").write_bytes(b"damaged" * 1000)
    with cached_blocks(cached) as (_, reads):
        assert reads == 2


@pytest.mark.parametrize("how", ["deleted", "truncated", "reported"])
def test_cache_does_not_vouch_for_a_lost_pack(cached, how):
    (pack,) = cached.root.glob("packs/*/*")
    *kept, last = pack.read_bytes()
    pack.unlink() if how == "deleted" else pack.write_bytes(bytes(kept + [last ^ 1] * (how == "reported")))
    with cached_blocks(cached, rereads_all=how == "reported") as (blocks, _):
        assert not blocks.has(key_of(b"shared"))


def test_damaged_cache_does_not_make_a_prune_delete_a_needed_pack(cached):
    cached.back_up(2, [b"shared", b"other"], b"second", missing=1)
    cached.back_up(3, [], b"third")
    cache = cached.work / "cache.db"
    cache.write_bytes(cache.read_bytes().replace(key_of(b"shared"), key_of(b"shared")[:-1] + b"?"))
    with pytest.raises(sqlite3.Error), cached_blocks(cached) as (blocks, _), (lock := cached.lock()).held():
        contents.prune_backups(cached.repository, blocks, lock, ONLY_NEWEST, Progress())
    assert (cached.problems(), cache.exists()) == ({"b3": "", "b2": ""}, False)
