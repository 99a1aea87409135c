"""Data that only snapshots hold, as garbage collection, fsck, backups and the deletion of its owners see it."""

import os
import sqlite3
from contextlib import closing

import pytest

from app.adapters.metadata.buckets import BucketCache
from app.adapters.metadata.sqlite import ReadOnlyDatabase
from app.adapters.metadata.store import SqlStore
from app.backup.stores.chunk_map import ChunkMap, NamedObject, newer_objects
from app.backup.stores.live_snapshot import LiveSnapshot
from app.backup.stores.snapshot import SqliteSnapshot
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import CommandRefused, S3Error
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.services.context import CommandSubmitter, CredentialGenerator, ObjectRef, UploadBody
from app.services.fsck import ConsistencyCheck
from app.services.iam.iam import Accounts, DryRunCluster
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import QUARANTINE_S, BytesBody, InProcessServer, noise
from tests.support.metadata_values import snapshot

OBJECTS = {b"chunked": noise(40_000), b"inline": b"small"}
WITHOUT_SCHEMA_8 = """DROP TABLE snapshot; DROP TABLE obj_past; DROP TABLE obj_held;
    ALTER TABLE bucket_usage DROP COLUMN snapshot_bytes; ALTER TABLE obj_head DROP COLUMN born"""


@pytest.fixture
def zapfs(tmp_path):
    made = InProcessServer(tmp_path)
    made.buckets.create(made.call(), "bucket", NewBucket())
    for key, data in OBJECTS.items():
        made.put(key, data)
    yield made
    made.close()


def hold_everything(zapfs):
    taken = zapfs.store.snapshot_take(snapshot("s", zapfs.store.bucket_get("bucket").bucket_id))
    for key in OBJECTS:
        zapfs.delete(key)
    return taken


def collect(zapfs):
    for _ in range(3):
        zapfs.later(QUARANTINE_S + 1)
        zapfs.gc.run()


def copy_of(tmp_path, name, script=""):
    with closing(LiveSnapshot(tmp_path / "zapfs.db", 0)) as snapshot:
        (tmp_path / name).write_bytes(snapshot.read(1 << 30))
    with closing(sqlite3.connect(tmp_path / name)) as db:
        db.executescript(script)
    return tmp_path / name


def check(zapfs, path):
    with closing(SqlStore(ReadOnlyDatabase(str(path), is_in_use=False), BucketCache(f"{path}.namespace"))) as store:
        return ConsistencyCheck(store, zapfs.chunks, zapfs.sources, bool).run()


def test_garbage_collection_frees_held_data_after_the_snapshot_unless_it_is_paused(zapfs):
    taken = hold_everything(zapfs)
    collect(zapfs)
    for key, data in OBJECTS.items():
        version, _ = zapfs.store.snapshot_object(taken, key)
        assert b"".join(map(bytes, zapfs.reading.read_stored(version, 0, version.size))) == data
    zapfs.check()
    zapfs.store.snapshot_delete(taken, 0)
    zapfs.store.note_put(PAUSE_NOTE, Pause("a test", zapfs.now_ms).encode())
    collect(zapfs)
    assert zapfs.store.bucket_usage(taken.bucket_id).total_bytes == 40_005
    zapfs.store.note_put(PAUSE_NOTE, None)
    collect(zapfs)
    assert (zapfs.blob_count(), zapfs.store.bucket_usage(taken.bucket_id).total_bytes) == (0, 0)
    zapfs.check()


@pytest.mark.parametrize(
    ("damage", "key", "kind"),
    [
        ("UPDATE content SET inline = x'536d616c6c' WHERE inline IS NOT NULL", "inline", "corrupt"),
        ("DELETE FROM chunk", "chunked", "missing"),
        ("DELETE FROM obj_held WHERE size = 5", "inline", "missing"),
        ("UPDATE obj_past SET size = 6 WHERE size = 5", "inline", "missing"),
    ],
)
def test_fsck_reports_damage_to_an_object_that_only_a_snapshot_has(zapfs, tmp_path, damage, key, kind):
    hold_everything(zapfs)
    report = check(zapfs, copy_of(tmp_path, "copy.db", damage))
    assert report.unreadable == 1
    assert report.findings[0].kind == kind
    assert report.findings[0].what == f"object '{key}' in a snapshot of bucket bucket, version null"


def test_fsck_and_backups_read_a_database_from_before_snapshots(zapfs, tmp_path):
    old = copy_of(tmp_path, "old.db", WITHOUT_SCHEMA_8)
    report = check(zapfs, old)
    assert (report.objects, report.findings) == (2, [])
    with closing(SqliteSnapshot(old)) as copy, closing(ChunkMap(tmp_path / "map.db")) as moved:
        assert copy.verify().objects == 2
        assert list(moved.lost_objects(old)) == []
    hold_everything(zapfs)
    assert list(newer_objects(copy_of(tmp_path, "new.db"), old)) == []


def test_backup_has_held_chunks_and_restore_lists_snapshot_losses(zapfs, tmp_path):
    hold_everything(zapfs)
    collect(zapfs)
    path = copy_of(tmp_path, "copy.db")
    with closing(SqliteSnapshot(path)) as copy, closing(ChunkMap(tmp_path / "map.db")) as moved:
        (chunk,) = copy.chunks()
        moved.record(chunk.chunk_id, chunk, lost=True)
        assert list(moved.lost_objects(path)) == [NamedObject("bucket", b"chunked", "snapshot", 40_000)]
    older = copy_of(tmp_path, "older.db", "DELETE FROM obj_held WHERE size = 5")
    assert list(newer_objects(path, older)) == [NamedObject("bucket", b"inline", "snapshot", 5)]
    damaged = copy_of(tmp_path, "damaged.db", "UPDATE content SET inline = x'536d616c6c' WHERE inline IS NOT NULL")
    with closing(SqliteSnapshot(damaged)) as copy:
        summary = copy.verify()
    assert (summary.damaged_objects, summary.damaged_names) == (1, "bucket/inline")


def test_neither_a_bucket_with_snapshots_nor_its_account_can_be_deleted(zapfs):
    cluster = DryRunCluster(zapfs.accounts.state())
    commands = CommandSubmitter(cluster, zapfs.sources, CredentialGenerator(str, str, os.urandom))
    accounts, taken = Accounts(commands, zapfs.accounts.sealer.seal, zapfs.store), hold_everything(zapfs)
    with pytest.raises(S3Error, match=r"BucketNotEmpty.*snapshots"):
        zapfs.buckets.delete(zapfs.call(), "bucket")
    with pytest.raises(CommandRefused, match=r"DeleteConflict.*bucket has snapshots"):
        accounts.delete("owner")
    accounts.delete("other")
    zapfs.store.snapshot_delete(taken, 0)
    accounts.delete("owner")
    zapfs.buckets.delete(zapfs.call(), "bucket")


def test_parts_that_were_appended_after_a_snapshot_are_not_in_it_even_if_empty(zapfs):
    def append(data):
        body = UploadBody(BytesBody(data), NOTHING_DECLARED)
        return zapfs.appends.append(zapfs.call(), ObjectRef("bucket", b"inline"), NO_WRITE_OPTIONS, body, 5)

    taken = zapfs.store.snapshot_take(snapshot("s", append(b"").bucket_id))
    append(b"")
    live, (held, _) = append(b"more"), zapfs.store.snapshot_object(taken, b"inline")
    assert [[part.size for part in zapfs.objects.parts(each, 0, 9)] for each in (held, live)] == [[5, 0], [5, 0, 0, 4]]
