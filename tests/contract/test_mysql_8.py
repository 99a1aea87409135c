"""What MySQL does in its own way: how users log in, their rights, and variables that MariaDB does not have.

Runs with `make mysql` only, because it needs the real server.
"""

import re
from collections.abc import Iterator
from urllib.parse import quote

import pymysql
import pytest

from app.adapters.metadata import mysql, mysql_dialect
from app.adapters.metadata.mysql import MysqlStore, parse_mysql_url
from app.adapters.metadata.mysql_errors import UnsupportedServer
from app.core.errors import Unavailable
from migrations import run
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, chunked, drain, entry, marker
from tests.support.ports import free_port
from tests.support.server import ROOT

pytestmark = pytest.mark.system

PASSWORD = "pass 'wörd' /%"


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def server(port: int) -> Iterator[sql_server.SqlServer]:
    """One that also listens on loopback, with the database and the users of docs/reference/database.md."""
    made = sql_server.made(
        "--skip-networking=OFF",
        "--bind-address=127.0.0.1",
        f"--port={port}",
        "--mysqlx=OFF",
        "--plugin-load-add=group_replication.so",
    )
    made.start()
    manual = (ROOT / "docs/reference/database.md").read_text(encoding="utf-8")
    block = re.search(r"```sql\n(CREATE DATABASE.*?)```", manual, re.DOTALL)
    assert block is not None
    connection = made.connect("mysql")
    for statement in block[1].replace("'…'", mysql_dialect.literal(PASSWORD)).strip().split("\n"):
        connection.cursor().execute(statement)
    mysql.drop_connection(connection)
    yield made
    made.end()


@pytest.fixture(scope="module")
def url(server: sql_server.SqlServer, port: int) -> str:
    """Of the gateways' user, after the other one has migrated."""
    address = f"127.0.0.1:{port}/zapfs"
    password = quote(PASSWORD, safe="")
    with mysql.cursor(parse_mysql_url(f"mysql://zapfs_migrate:{password}@{address}")) as cursor:
        run.migrate_mysql(cursor)
    return f"mysql://zapfs:{password}@{address}"


def administer(server: sql_server.SqlServer, statement: str) -> None:
    """As an administrator whom no setting of the server stops."""
    address = parse_mysql_url(server.url("mysql"))
    connection = pymysql.connect(unix_socket=address.socket, user=address.user, password=address.password)
    connection.cursor().execute(statement)
    connection.close()


def is_encrypted(url: str) -> bool:
    connection = mysql.connect(parse_mysql_url(url))
    cursor = connection.cursor()
    cursor.execute("SHOW SESSION STATUS LIKE 'Ssl_cipher'")
    ((_, cipher),) = cursor.fetchall()
    mysql.drop_connection(connection)
    return bool(cipher)


def test_the_rights_of_the_manual_suffice(url: str) -> None:
    store = MysqlStore(url, 2)
    store.bucket_create(bucket())
    assert store.commit(chunked(b"k", entry("chunk"))) == store.current(BUCKET, b"k")
    store.delete_current(BUCKET, b"k", marker(b"k"))
    assert drain(store) > 0
    store.bucket_delete(BUCKET)
    store.close()


def test_a_user_logs_in_whether_the_server_remembers_it_or_not(server: sql_server.SqlServer, url: str) -> None:
    over_socket = server.url(user=url.partition("//")[2].partition("@")[0])
    for options, encrypted in ((), True), (("--tls-version=",), False):
        server.kill()
        server.start(*options)
        for way, expected in (url, encrypted), (over_socket, False):
            administer(server, "FLUSH PRIVILEGES")  # empties the cache of caching_sha2_password
            assert [is_encrypted(way) for _ in range(2)] == [expected] * 2


def test_wrong_password_is_rejected_and_not_disclosed(url: str) -> None:
    with pytest.raises(Unavailable, match="Access denied") as error:
        MysqlStore(url.replace(quote(PASSWORD, safe=""), "hunter2"), 1)
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize(
    ("variable", "good", "bad", "error"),
    [
        ("transaction_read_only", "OFF", "ON", "transaction_read_only must be OFF"),
        ("offline_mode", "OFF", "ON", "offline"),
        ("read_only", "OFF", "ON", "read_only must be OFF"),
        ("group_replication_single_primary_mode", "ON", "OFF", "group with several primaries"),
    ],
)
def test_a_server_that_is_no_single_primary_is_refused(
    server: sql_server.SqlServer, url: str, variable: str, good: str, bad: str, error: str
) -> None:
    MysqlStore(url, 1).close()
    administer(server, f"SET GLOBAL {variable} = {bad}")
    try:
        with pytest.raises(UnsupportedServer, match=error):
            MysqlStore(url, 1)
    finally:
        administer(server, f"SET GLOBAL {variable} = {good}")


def test_sessions_ask_the_group_before_they_read(server: sql_server.SqlServer) -> None:
    with mysql.cursor(parse_mysql_url(server.url("mysql"))) as cursor:
        cursor.execute("SELECT @@session.group_replication_consistency")
        assert cursor.fetchall() == (("BEFORE",),)
