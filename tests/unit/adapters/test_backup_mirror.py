"""The SQLite copy of a MariaDB database follows every change, and writes nothing else."""

import random
import sqlite3
from contextlib import closing

import pytest

from app.backup.stores.mirror import TableUpdate, table_layout
from app.core.errors import Unavailable


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:")) as opened:
        opened.execute("CREATE TABLE t (name TEXT UNIQUE, n INTEGER, key BLOB, PRIMARY KEY (key, n)) WITHOUT ROWID")
        yield opened


def update(db, rows, batch):
    table = TableUpdate(db, table_layout(db, "t"))
    for start in range(0, len(rows), batch):
        table.merge(rows[start : start + batch])
    table.finish()


@pytest.mark.parametrize("seed", range(5))
def test_table_equals_its_source_even_if_unique_values_move_between_rows(db, seed):
    chance = random.Random(seed)
    keys = [(key, n) for key in (b"", b"\0", b"a", b"a ", b"\xff") for n in range(-100, 100)]
    for count in chance.choices([0, 1, 3, 200, 900], k=10):
        names = map(str, chance.sample(range(1_000), count))
        rows = sorted((*key, name) for key, name in zip(chance.sample(keys, count), names, strict=True))
        update(db, rows, chance.choice([1, 7, 200]))
        assert db.execute("SELECT key, n, name FROM t ORDER BY key, n").fetchall() == rows
        changes = db.total_changes
        update(db, rows, 50)
        assert db.total_changes == changes


def test_rows_in_another_order_are_rejected(db):
    with pytest.raises(Unavailable, match="collation"):
        update(db, [(b"a", 1, "x"), (b"B", 1, "y")], 1)
