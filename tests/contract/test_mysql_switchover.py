"""The primary is replaced by another server: planned, by a failover, or because the address leads elsewhere."""

from collections.abc import Iterator
from typing import Any

import gevent
import gevent.server
import gevent.socket as green
import pymysql
import pytest

from app.adapters.metadata import mysql, mysql_pool
from app.adapters.metadata.mysql import MysqlStore, parse_mysql_url
from app.adapters.metadata.mysql_errors import ReadOnlyServer
from app.core.errors import Unavailable
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, inline

pytestmark = pytest.mark.system


class Switch:
    """A port on loopback that leads new connections to one of several servers, as a proxy or a moved address does."""

    def __init__(self, to: sql_server.SqlServer) -> None:
        self.to = to
        self._server = gevent.server.StreamServer(("127.0.0.1", 0), self._serve)
        self._server.start()
        self.url = f"mysql://gateway:s%C3%A9cret@127.0.0.1:{self._server.server_port}/zapfs"

    def _serve(self, client: Any, _: object) -> None:
        behind = green.socket(green.AF_UNIX, green.SOCK_STREAM)
        behind.connect(parse_mysql_url(self.to.url()).socket)
        back = gevent.spawn(self._copy, behind, client)
        self._copy(client, behind)
        back.kill()
        behind.close()

    @staticmethod
    def _copy(source: Any, target: Any) -> None:
        try:
            while data := source.recv(1 << 16):
                target.sendall(data)
        except OSError:
            pass

    def close(self) -> None:
        self._server.stop(timeout=0)


def run(on: sql_server.SqlServer, statement: str) -> int:
    """As the server's administrator, whom read_only does not stop; the number of rows."""
    address = parse_mysql_url(on.url())
    connection = pymysql.connect(
        unix_socket=address.socket, user=address.user, password=address.password, database=address.database
    )
    rows = connection.cursor().execute(statement)
    connection.close()
    return rows


def set_read_only(on: sql_server.SqlServer, value: int) -> None:
    run(on, f"SET GLOBAL read_only = {value}")


@pytest.fixture(scope="module")
def second() -> Iterator[sql_server.SqlServer]:
    made = sql_server.made("--server-id=2")
    made.start()
    made.make()
    yield made
    made.end()


@pytest.fixture
def first(second: sql_server.SqlServer) -> Iterator[sql_server.SqlServer]:
    """Both hold the key `who`, with their own response."""
    for one, name in ((sql_server.shared(), b"first"), (second, b"second")):
        one.wipe()
        run(one, "CREATE USER IF NOT EXISTS gateway@localhost IDENTIFIED BY 'sécret'")
        run(one, "GRANT ALL ON zapfs.* TO gateway@localhost")
        store = MysqlStore(one.url(), 1)
        store.bucket_create(bucket())
        store.commit(inline(b"who", name))
        store.close()
    yield sql_server.shared()
    set_read_only(sql_server.shared(), 0)
    set_read_only(second, 0)


@pytest.fixture
def switch(first: sql_server.SqlServer) -> Iterator[Switch]:
    made = Switch(first)
    yield made
    made.close()


@pytest.fixture
def store(switch: Switch, monkeypatch: pytest.MonkeyPatch) -> Iterator[MysqlStore]:
    monkeypatch.setattr(mysql_pool, "SQL_PRIMARY_SECONDS", 0.2)
    monkeypatch.setattr(mysql_pool, "SQL_READ_ONLY_RETRY_SECONDS", 0.02)
    monkeypatch.setattr(mysql, "SQL_READ_ONLY_RETRY_SECONDS", 0.02)
    opened = MysqlStore(switch.url, 4)
    yield opened
    opened.close()


def who(store: MysqlStore) -> bytes | None:
    page = store.current_with_content(BUCKET, b"who")[1]
    assert page is not None
    return page.inline


def several(store: MysqlStore) -> None:
    """Have it connected more than once."""
    gevent.joinall([gevent.spawn(store.commit, inline(b"%d" % number)) for number in range(8)], raise_error=True)


def test_a_write_waits_for_the_next_primary_and_happens_there(
    store: MysqlStore, switch: Switch, first: sql_server.SqlServer, second: sql_server.SqlServer
) -> None:
    several(store)
    set_read_only(first, 1)
    writing = [gevent.spawn(store.commit, inline(b"new-%d" % number)) for number in range(8)]
    gevent.sleep(0.1)
    assert not any(one.ready() for one in writing)
    switch.to = second
    gevent.joinall(writing, timeout=5, raise_error=True)
    for on, found in ((second, 8), (first, 0)):
        assert run(on, "SELECT 1 FROM obj_head WHERE `key` LIKE 'new-%'") == found


def test_reads_leave_a_primary_that_became_read_only(
    store: MysqlStore, switch: Switch, first: sql_server.SqlServer, second: sql_server.SqlServer
) -> None:
    several(store)
    assert who(store) == b"first"
    set_read_only(first, 1)
    switch.to = second
    with gevent.Timeout(5):
        while who(store) == b"first":
            gevent.sleep(0.02)
    assert {who(store) for _ in range(20)} == {b"second"}


def test_reads_and_writes_follow_the_address_also_where_the_old_server_takes_writes(
    store: MysqlStore, switch: Switch, second: sql_server.SqlServer
) -> None:
    several(store)
    switch.to = second
    gevent.sleep(0.25)
    assert who(store) == b"second"
    assert {who(store) for _ in range(20)} == {b"second"}
    assert store.commit(inline(b"0")).seq == 1


def test_a_connection_in_use_during_the_switch_is_not_used_again(
    store: MysqlStore, switch: Switch, first: sql_server.SqlServer, second: sql_server.SqlServer
) -> None:
    def slowly(db: Any) -> None:
        db.execute("SELECT sleep(0.5)").fetchall()

    slow = gevent.spawn(store._database.read, slowly)
    gevent.sleep(0.3)
    switch.to = second
    assert who(store) == b"second"
    slow.join()
    assert who(store) == b"second"


def test_without_new_primary_first_call_times_out_and_later_calls_fail_fast(
    store: MysqlStore, first: sql_server.SqlServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mysql_pool, "SQL_SWITCHOVER_SECONDS_MAX", 3)
    set_read_only(first, 1)
    with pytest.raises(ReadOnlyServer, match="read_only must be OFF"):
        store.commit(inline(b"k"))
    with gevent.Timeout(2), pytest.raises(ReadOnlyServer):
        store.commit(inline(b"k"))
    set_read_only(first, 0)
    gevent.sleep(0.05)
    assert store.commit(inline(b"k")).seq == 1


def test_existing_connections_are_kept_when_server_rejects_new_ones(
    store: MysqlStore, switch: Switch, first: sql_server.SqlServer
) -> None:
    several(store)
    run(first, "ALTER USER gateway@localhost ACCOUNT LOCK")
    gevent.sleep(0.25)
    try:
        assert who(store) == b"first"
        set_read_only(first, 1)
        with pytest.raises(Unavailable):
            who(store)
    finally:
        run(first, "ALTER USER gateway@localhost ACCOUNT UNLOCK")
