"""Which unreadable blobs a server may omit from its counts."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.backup_holds import Hold
from app.core.errors import Unavailable
from app.core.garbage_collection import Pause
from app.core.model import ChunkEntry, FoundBlob
from app.services.background.pauses import add_pause
from app.services.background.quarantine import is_garbage
from migrations.run import migrate_sqlite
from tests.support.metadata_values import bucket, chunked
from tests.support.storage.chunk_stores import name_of

NAME = name_of(1)


@pytest.fixture
def store(tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as opened:
        opened.bucket_create(bucket())
        yield opened


def test_the_blob_of_an_object_is_not_garbage(store):
    store.commit(chunked(b"key", ChunkEntry(NAME.chunk_id, NAME.blob_id, 1)))
    assert not is_garbage(store, NAME)


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize(
    "cause_doubt",
    [
        lambda store: store.note_put("backup/hold/1", Hold("/backups", "place", 1, 0, needs_blobs=True).encode()),
        lambda store: add_pause(store, Pause(reason="restored", since_ms=1, lifecycle=True)),
        lambda store: store.note_put("gc/quarantine", b"[500, 500, true]"),
        lambda store: setattr(store, "chunks_live", Mock(side_effect=Unavailable("the database is damaged"))),
    ],
    ids=["backup", "restored", "too many orphans", "unreadable"],
)
def test_an_unreferenced_blob_is_not_garbage_while_another_database_may_need_it(store, cause_doubt, is_queued):
    if is_queued:
        assert store.blobs_queue_orphans([FoundBlob(NAME.blob_id, NAME.chunk_id, NAME.ref_id)], 1) == 1
    assert is_garbage(store, NAME)
    cause_doubt(store)
    assert not is_garbage(store, NAME)
