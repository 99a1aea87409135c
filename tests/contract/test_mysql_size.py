"""The database space that small objects take on MySQL and MariaDB."""

from collections.abc import Iterator

import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_dump import query
from app.core.limits import INLINE_BYTES_MAX
from migrations import run
from tests.bench.database_size import bytes_per_object
from tests.support import sql_server

pytestmark = pytest.mark.system


@pytest.fixture
def url() -> Iterator[str]:
    """Of a database without tables."""
    server = sql_server.shared()
    with mysql.cursor(mysql.parse_mysql_url(server.url("mysql"))) as cursor:
        cursor.execute("CREATE DATABASE sized")
        yield server.url("sized")
        cursor.execute("DROP DATABASE sized")


def test_the_largest_inline_object_takes_at_most_20_kb(url: str) -> None:
    with mysql.cursor(mysql.parse_mysql_url(url)) as cursor:
        run.migrate_mysql(cursor)
    assert INLINE_BYTES_MAX < bytes_per_object(url, 1000, INLINE_BYTES_MAX, 0) <= 20_000


@pytest.mark.parametrize(
    ("rows", "row_format"), [(run.REBUILD_ROWS_MAX, "COMPACT"), (run.REBUILD_ROWS_MAX + 1, "DYNAMIC")]
)
def test_a_migration_rebuilds_only_a_small_table(url: str, rows: int, row_format: str) -> None:
    contents = [(number.to_bytes(16), b"data %d" % number) for number in range(rows)]
    with mysql.cursor(mysql.parse_mysql_url(url)) as cursor:
        run.migrate_mysql(cursor, up_to=len(run.load_migrations("mysql")) - 1)
        cursor.execute("ALTER TABLE content ROW_FORMAT=DYNAMIC")  # as earlier releases created it
        cursor.executemany(
            "INSERT INTO content (ref_id, inline, page, shard, start, more) VALUES (%s, %s, %s, %s, %s, %s)",
            [(*content, 0, 0, 0, 0) for content in contents],
        )
        run.migrate_mysql(cursor)
        assert f"ROW_FORMAT={row_format}" in query(cursor, "SHOW CREATE TABLE content")[0][1]
        assert query(cursor, "SELECT ref_id, inline FROM content ORDER BY ref_id") == contents
