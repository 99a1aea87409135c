"""Encrypted destinations: what they reveal, their keys, and verification without a key."""

import os
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster.local import run_in_this_thread as run
from app.adapters.kms.local import Sealer
from app.adapters.metadata.store import SqliteStore
from app.backup.procedures import destination_keys
from app.backup.rules.manifests import decode_document, encode_document, encode_manifest
from app.backup.rules.progress import Progress
from app.backup.stores import inventory
from app.backup.stores.blocks import key_of
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import MARKER, Repository
from app.core.errors import Conflict, LaterRelease, Unavailable
from migrations.run import migrate_sqlite
from tests.support.backup.backup_destination import Destination
from tests.support.backup.backups import flip_bit

OLD_KEY, NEW_KEY = b"o" * 32, b"n" * 32
OLD, NEW = Sealer(OLD_KEY, os.urandom), Sealer(NEW_KEY, os.urandom)
CHUNK = b"confidential content"


@pytest.fixture
def store(tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as opened:
        yield opened


@pytest.fixture
def destination(tmp_path):
    made = Destination(tmp_path, OLD)
    made.back_up(1, [CHUNK])
    return made


def reopen(destination):
    destination.repository = Repository(DirectoryFiles(destination.root, run))
    return destination.repository


def check_without_key(destination):
    return inventory.check_packs(DirectoryFiles(destination.root, run), run, Progress())


def test_destination_has_no_name_content_or_hash(destination):
    (first,) = destination.repository.list_backups().backups
    summary = replace(first.database, digest="ab" * 32, damaged_objects=1, damaged_names="payroll/ann")
    destination.commit(replace(first, database=summary))
    blocks, (pack,) = destination.blocks(), destination.root.glob("packs/*/*")
    flip_bit(pack, 0)
    blocks.read_from(str(pack.relative_to(destination.root)), blocks.catalog.blocks_in(1))
    blocks.record_damage()
    assert not destination.blocks().has(key_of(CHUNK))
    stored = b"".join(bytes(path) + path.read_bytes() for path in destination.files())
    for secret in (CHUNK[1:], b"payroll", b"\xab" * 32, key_of(CHUNK), bytes.fromhex(first.chunk_blocks.root)):
        assert secret not in stored
        assert secret.hex().encode() not in stored
    assert destination.repository.list_backups().backups[0].database == summary
    assert [(each.name, each.is_complete) for each in reopen(destination).list_backups().backups] == [("b1", False)]
    with pytest.raises(Conflict, match=f"master key {OLD.key_ids[0]} is needed"):
        destination.blocks()


def test_reader_of_format_1_refuses_the_marker(destination):
    with pytest.raises(LaterRelease):
        decode_document((destination.root / MARKER).read_bytes(), 1)


@pytest.mark.parametrize("name", [MARKER, "zapfs-backups.copy.json"])
@pytest.mark.parametrize("content", [None, b"", encode_document({"owner": "own"}), encode_document({})])
def test_one_lost_copy_of_the_key_is_repaired(destination, name, content):
    path = destination.root / name
    intact = path.read_bytes()
    path.unlink() if content is None else path.write_bytes(content)
    assert reopen(destination).unlock(OLD)
    assert (destination.repository.damaged_markers, destination.problems()) == ([name], {"b1": ""})
    destination.repository.refresh_markers(OLD)
    assert path.read_bytes() == intact


def test_known_destination_is_not_downgraded(destination, store):
    destination_keys.unlock_for_writing(reopen(destination), store, OLD)
    (destination.root / "zapfs-backups.copy.json").unlink()
    (destination.root / MARKER).write_bytes(encode_document({"owner": "own"}))
    with pytest.raises(Conflict, match="was encrypted"):
        destination_keys.unlock_for_writing(reopen(destination), store, OLD)


def test_unencrypted_and_renamed_manifests_are_not_accepted(destination):
    (first,), folder = destination.repository.list_backups().backups, destination.root / "backups"
    (folder / "b2.json").write_bytes(encode_manifest(replace(first, name="b2")))
    (folder / "b3.json").write_bytes((folder / "b1.json").read_bytes())
    listing = destination.repository.list_backups()
    assert (listing.backups, len(listing.unreadable)) == ([first], 2)


@pytest.mark.parametrize("cause", ["rotation", "restore"])
def test_installation_with_another_master_key_continues_at_the_destination(destination, store, cause):
    destination_keys.unlock_for_writing(reopen(destination), store, OLD)
    if cause == "rotation":
        destination_keys.KeyRewrapper(store, Sealer(NEW_KEY, os.urandom, [OLD_KEY])).step()
    else:
        for note in destination_keys.notes_for_restore(destination.repository, NEW).items():
            store.note_put(*note)
    assert not reopen(destination).unlock(NEW)
    destination_keys.unlock_for_writing(destination.repository, store, NEW)
    destination.repository.refresh_markers(NEW)
    for sealer in (OLD, NEW):
        assert reopen(destination).unlock(sealer)
        assert destination.problems() == {"b1": ""}


def test_any_flipped_bit_is_found_without_the_key_and_the_next_backup_repairs_it(destination):
    (pack,) = destination.root.glob("packs/*/*")
    for offset in range(pack.stat().st_size):
        flip_bit(pack, offset)
        assert check_without_key(destination).damaged
        flip_bit(pack, offset)
    flip_bit(pack, 0)
    inventory.report_packs(destination.repository.files, check_without_key(destination).damaged)
    destination.back_up(2, [CHUNK])
    assert (destination.problems(), check_without_key(destination)) == ({"b1": "", "b2": ""}, (0, [], [], 1))


def test_lost_pack_is_reported_without_the_key_until_no_backup_needs_it(destination, monkeypatch):
    monkeypatch.setattr(inventory, "_PAGE_PACKS", 1)
    next(destination.root.glob("packs/*/*")).unlink()
    assert check_without_key(destination).missing == 1
    for sequence in (2, 3):
        destination.back_up(sequence, [os.urandom(1000)])
        assert check_without_key(destination) == (0, [], ["b1"], 0)
    assert destination.prune().freed_bytes
    assert check_without_key(destination) == (0, [], [], 0)
    inventory.suspend_inventory(destination.repository.files, [])
    with pytest.raises(Unavailable, match="needed packs are unknown"):
        check_without_key(destination)
