"""An error must not keep a half-read query open: its connection would stay at an old state of the database."""

from contextlib import closing

import pytest

from app.adapters.metadata.sqlite import SqliteDatabase, connect
from app.core.errors import Missing


def fail_with_an_unread_result(db):
    result = db.execute("SELECT n FROM t")
    raise Missing(f"before {type(result).__name__} was read")


def count(db):
    return db.execute("SELECT count(*) FROM t").fetchone()[0]


@pytest.mark.parametrize("method", ["change", "change_aside", "read", "read_aside"])
def test_a_connection_sees_later_commits_while_an_error_is_still_referenced(tmp_path, method):
    path = str(tmp_path / "db")
    with closing(connect(path)) as other:
        other.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (1), (2)")
        with closing(SqliteDatabase(path)) as database:
            run = getattr(database, method)
            with pytest.raises(Missing) as kept:
                run(fail_with_an_unread_result)
            other.execute("INSERT INTO t VALUES (3)")
            assert (run(count), kept.type) == (3, Missing)
