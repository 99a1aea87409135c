"""A bucket is known to have come from another store, also if an earlier release has migrated it."""

from dataclasses import replace

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.s3.migration import MIGRATION_NOTES, Migration
from app.services.s3.bucket_origin import any_migrated
from tests.support.empty_database import ensure_database
from tests.support.metadata_values import bucket


@pytest.mark.parametrize(
    ("shared", "is_recorded", "expected"),
    [
        pytest.param(b"{}", False, True, id="the migration's name was used again"),
        pytest.param(b"1", True, True, id="replicated after the migration"),
        pytest.param(b"1", False, False, id="only replicated"),
        pytest.param(None, True, False, id="deleted and created again"),
    ],
)
def test_origin_follows_from_the_mark_or_the_record(tmp_path, shared, is_recorded, expected):
    ensure_database(tmp_path / "zapfs.db")
    store = SqliteStore(tmp_path / "zapfs.db")
    local = replace(bucket(), configs={"shared": shared} if shared else {})
    migration = Migration("old", "old", local.owner, 0, (local.name if is_recorded else "other",), "finished")
    store.note_put(MIGRATION_NOTES + "old", migration.document())
    assert any_migrated(store, [local]) == expected
    store.close()
