"""The database's file gives its space back when most of what it held is gone."""

import sqlite3
from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.limits import MIB, SQL_SHRINK_FREE_BYTES_MIN
from app.ports.metadata import DeleteCurrent, MetadataStore
from migrations.run import migrate_sqlite
from tests.support.metadata_values import BUCKET, bucket, inline, marker

pytestmark = pytest.mark.system

KEYS = [b"%05d" % number for number in range(2_600)]
KEPT = KEYS[::50]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "zapfs.db"


@pytest.fixture
def filled(path: Path) -> Iterator[SqliteStore]:
    """40 MiB of small objects, of which every fiftieth is left."""
    migrate_sqlite(path)
    store = SqliteStore(path)
    store.bucket_create(bucket())
    gevent.joinall([gevent.spawn(store.commit, inline(key, key * 3_200)) for key in KEYS], raise_error=True)
    for start in range(0, len(KEYS), 100):
        several = [DeleteCurrent(marker(key)) for key in KEYS[start : start + 100] if key not in KEPT]
        assert set(store.delete_many(BUCKET, several)) == {None}
    yield store
    store.close()


def shrink(store: MetadataStore) -> int:
    total = 0
    while given_back := store.shrink_step():
        total += given_back
    return total


def test_the_file_shrinks_once_most_of_it_is_free(filled: SqliteStore, path: Path) -> None:
    assert shrink(filled) > 20 * MIB
    filled.close()
    assert path.stat().st_size < SQL_SHRINK_FREE_BYTES_MIN + 4 * MIB
    again = SqliteStore(path)
    assert [one.key for one in again.currents_scan(BUCKET, b"", True, None, 1_000)] == KEPT
    assert again.bucket_usage(BUCKET) == again.bucket_recount(BUCKET)
    again.close()
    with sqlite3.connect(path) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_a_few_free_pages_stay_for_the_next_rows(store: MetadataStore) -> None:
    for key in KEYS[:50]:
        store.commit(inline(key, key * 3_200))
    store.delete_many(BUCKET, [DeleteCurrent(marker(key)) for key in KEYS[:50]])
    assert store.shrink_step() == 0
