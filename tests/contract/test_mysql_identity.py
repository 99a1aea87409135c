"""A gateway's store on MySQL or MariaDB: the position counts commits, and every new connection is checked."""

from collections.abc import Iterator
from contextlib import closing, suppress

import gevent
import pymysql
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.mysql_connection import group_consistency
from app.core.cluster.database import DatabaseMark
from app.core.errors import WrongDatabase
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, inline

pytestmark = pytest.mark.system

ID = "d" * 32


@pytest.fixture
def url() -> Iterator[str]:
    server = sql_server.shared()
    server.wipe()
    with closing(MysqlStore(server.url(), 1)) as store:
        store.note_put("database", ID.encode())
        store.bucket_create(bucket())
    yield server.url()
    server.wipe()


def test_position_counts_concurrent_commits(url: str) -> None:
    with closing(MysqlStore(url, 8)) as store:
        database = store.verify_against(lambda: DatabaseMark(ID), lambda: 0.0, 250)
        gevent.joinall([gevent.spawn(store.commit, inline(b"%d" % n, b"x")) for n in range(40)], raise_error=True)
        assert database.verify() == DatabaseMark(ID, 40)


def test_position_is_made_durable_by_a_write_that_leaves_it_unchanged(url: str) -> None:
    with closing(MysqlStore(url, 1)) as store, mysql.cursor(mysql.parse_mysql_url(url)) as cursor:

        def updated_rows() -> int:
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Handler_update'")
            return int(cursor.fetchall()[0][1])

        database = store.verify_against(lambda: DatabaseMark(ID), lambda: 0.0, 0)
        cursor.execute("INSERT INTO write_position VALUES (0, 7)")
        before = updated_rows()
        database.make_durable(database.verify())
        assert updated_rows() >= before + 2
        assert database.verify() == DatabaseMark(ID, 7)


def test_new_connection_detects_the_loss_of_an_acknowledged_write(url: str) -> None:
    with closing(MysqlStore(url, 1)) as store:
        store.verify_against(lambda: DatabaseMark(ID), lambda: 0.0, 0)  # no check ever becomes due by time
        store.commit(inline(b"k", b"x"))
        with mysql.cursor(mysql.parse_mysql_url(url)) as cursor:
            cursor.execute("DELETE FROM write_position")
            cursor.execute("SELECT id FROM information_schema.processlist WHERE db = 'zapfs' AND id != CONNECTION_ID()")
            for (number,) in cursor.fetchall():
                with suppress(pymysql.OperationalError):  # it has just ended
                    cursor.execute(f"KILL {number}")
        with pytest.raises(WrongDatabase, match="older copy"):
            store.current(BUCKET, b"k")


@pytest.mark.parametrize(
    ("present", "wanted"),
    [("EVENTUAL", "BEFORE"), ("BEFORE_ON_PRIMARY_FAILOVER", "BEFORE"), ("AFTER", "BEFORE_AND_AFTER"), ("BEFORE", "")],
)
def test_group_consistency_is_raised_only_with_group_replication(present: str, wanted: str) -> None:
    server = {"group_replication_consistency": present}
    assert group_consistency(server) == ""
    assert group_consistency(server | {"group_replication_single_primary_mode": "ON"}) == wanted
