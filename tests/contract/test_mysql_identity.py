"""A gateway's store on MySQL or MariaDB: the position counts commits, and every new connection is checked."""

from collections.abc import Iterator
from contextlib import closing, suppress

import gevent
import pymysql
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.mysql_connection import group_consistency
from app.core.cluster.database import DatabaseMark, listed_positions
from app.core.errors import WrongDatabase
from app.core.partitions import partition_of
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, FIRST_BUCKET, bucket, inline

pytestmark = pytest.mark.system

ID = "d" * 32


@pytest.fixture
def url() -> Iterator[str]:
    server = sql_server.shared()
    server.wipe()
    with closing(MysqlStore(server.url(), 1)) as store:
        store.note_put("database", ID.encode())
        store.bucket_create(bucket())
        store.bucket_create(bucket("first", FIRST_BUCKET))
    yield server.url()
    server.wipe()


IN_ANY_PARTITION = pytest.mark.parametrize("bucket_id", [FIRST_BUCKET, BUCKET], ids=["partition 0", "partition 66"])


def mark_at(bucket_id: bytes, position: int) -> DatabaseMark:
    partition = partition_of(bucket_id)
    return DatabaseMark(ID, 0, listed_positions({partition: position})) if partition else DatabaseMark(ID, position)


@IN_ANY_PARTITION
def test_position_counts_concurrent_commits(url: str, bucket_id: bytes) -> None:
    with closing(MysqlStore(url, 8)) as store:
        database = store.verify_against(lambda: DatabaseMark(ID), lambda: 0.0, 250)
        writes = [gevent.spawn(store.commit, inline(b"%d" % n, b"x", bucket_id)) for n in range(40)]
        gevent.joinall(writes, raise_error=True)
        assert database.verify() == mark_at(bucket_id, 40)


@IN_ANY_PARTITION
def test_position_is_made_durable_by_a_write_that_leaves_it_unchanged(url: str, bucket_id: bytes) -> None:
    with closing(MysqlStore(url, 1)) as store, mysql.cursor(mysql.parse_mysql_url(url)) as cursor:

        def updated_rows() -> int:
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Handler_update'")
            return int(cursor.fetchall()[0][1])

        database = store.verify_against(lambda: DatabaseMark(ID), lambda: 0.0, 0)
        if partition := partition_of(bucket_id):
            cursor.execute(f"INSERT INTO partition_position (number, slot, changes) VALUES ({partition}, 0, 7)")
        else:
            cursor.execute("INSERT INTO write_position (slot, changes) VALUES (0, 7)")
        before = updated_rows()
        database.make_durable(database.verify())
        assert updated_rows() >= before + 2
        assert database.verify() == mark_at(bucket_id, 7)


@IN_ANY_PARTITION
def test_new_connection_detects_the_loss_of_an_acknowledged_write(url: str, bucket_id: bytes) -> None:
    with closing(MysqlStore(url, 1)) as store:
        store.verify_against(lambda: DatabaseMark(ID), lambda: 0.0, 0)  # no check ever becomes due by time
        store.commit(inline(b"k", b"x", bucket_id))
        with mysql.cursor(mysql.parse_mysql_url(url)) as cursor:
            cursor.execute("DELETE FROM write_position")
            cursor.execute("DELETE FROM partition_position")
            cursor.execute("SELECT id FROM information_schema.processlist WHERE db = 'zapfs' AND id != CONNECTION_ID()")
            for (number,) in cursor.fetchall():
                with suppress(pymysql.OperationalError):  # it has just ended
                    cursor.execute(f"KILL {number}")
        with pytest.raises(WrongDatabase, match="older copy"):
            store.current(bucket_id, b"k")


@pytest.mark.parametrize(
    ("present", "wanted"),
    [("EVENTUAL", "BEFORE"), ("BEFORE_ON_PRIMARY_FAILOVER", "BEFORE"), ("AFTER", "BEFORE_AND_AFTER"), ("BEFORE", "")],
)
def test_group_consistency_is_raised_only_with_group_replication(present: str, wanted: str) -> None:
    server = {"group_replication_consistency": present}
    assert group_consistency(server) == ""
    assert group_consistency(server | {"group_replication_single_primary_mode": "ON"}) == wanted
