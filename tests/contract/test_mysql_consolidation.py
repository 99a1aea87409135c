"""Every read carries the directive against Vitess's consolidator, and only on Vitess. MariaDB stands in for Vitess
here, and logs the statements; test_vitess.py shows the effect."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import gevent
import pytest

from app.adapters.metadata import mysql, mysql_connection
from app.adapters.metadata.mysql_dump import MysqlSnapshot, as_text, query
from app.core.partitions import UNSHARDED
from tests.support import sql_server
from tests.support.metadata_values import bucket

pytestmark = pytest.mark.system
DIRECTIVE = "SELECT /*vt+ CONSOLIDATOR=disabled */ "


@contextmanager
def logged_reads() -> Iterator[list[str]]:
    """The list has the SELECT statements that the server received during the block, once that has ended."""
    reads: list[str] = []
    with closing(sql_server.shared().connect("mysql")) as connection:
        cursor = connection.cursor()
        cursor.execute("TRUNCATE general_log")
        cursor.execute("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = 1")
        try:
            yield reads
        finally:
            cursor.execute("SET GLOBAL general_log = 0")
        texts = [as_text(text) for (text,) in query(cursor, "SELECT argument FROM general_log")]
    statements = (statement.lstrip("( ") for text in texts for statement in text.split(";"))
    reads += [statement for statement in statements if statement.upper().startswith(("SELECT", "WITH"))]


@pytest.mark.parametrize("is_vitess", [True, False])
def test_every_read_path_has_the_directive_only_where_it_is_needed(is_vitess: bool, monkeypatch) -> None:
    server = sql_server.shared()
    server.wipe()
    monkeypatch.setattr(mysql_connection, "is_vitess", lambda *_: is_vitess)
    monkeypatch.setattr(mysql_connection, "require_unsharded", lambda *_: None)
    monkeypatch.setattr(mysql, "list_vitess_shards", lambda _: (UNSHARDED,))
    monkeypatch.setattr(mysql, "lift_time_limits", lambda _: None)
    with mysql.cursor(mysql.parse_mysql_url(server.url())) as cursor:
        cursor.connection.is_vitess = False  # MariaDB has no variable `workload`
        snapshot = MysqlSnapshot(cursor)
        cursor.connection.is_vitess = is_vitess
        with logged_reads() as reads, closing(mysql.MysqlStore(server.url(), 4)) as store:
            store.bucket_create(created := bucket())
            assert store.bucket_get(created.name).name == created.name
            lookups = [gevent.spawn(store.chunks_live, [bytes([number]) * 32]) for number in range(8)]
            gevent.joinall(lookups, raise_error=True)
            snapshot.identity()
            list(snapshot.lines("bucket"))
    for path in ("FROM bucket ", "FROM chunk ", "FROM write_position", "* FROM `bucket`"):
        assert any(path in read for read in reads), path
    assert [read for read in reads if read.startswith(DIRECTIVE) != is_vitess] == []
