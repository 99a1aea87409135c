"""Results as this program reads them from MariaDB's responses, and as the driver does."""

from collections.abc import Iterator
from typing import Any

import pymysql
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_results import run_statements
from tests.support import sql_server

pytestmark = pytest.mark.system

STATEMENTS = (
    "SELECT 1, -7, 18446744073709551615, NULL, '', x'', 'ä\\'\\n\U0001f600', x'00ff27', 1.50, 2.5e0, SUM(2)",
    "SELECT REPEAT('a', 250), REPEAT('b', 251), REPEAT('c', 65535), REPEAT(x'ff', 65536)",
    "WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 400) SELECT n, REPEAT('r', n) FROM s",
    "SELECT 1 WHERE 1 = 0",
    "INSERT INTO note (name, document) VALUES ('a', x'01'), ('b', x'02')",
    "UPDATE note SET document = x'03'",
    "SELECT name, document, CURRENT_DATE FROM note ORDER BY name",
    "DELETE FROM note",
)


class Drops:
    """A socket that gives `size` bytes at a time."""

    def __init__(self, sock: Any, size: int) -> None:
        self._sock, self._size = sock, size

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sock, name)

    def recv(self, _: int) -> bytes:
        return bytes(self._sock.recv(self._size))


@pytest.fixture
def connection() -> Iterator[Any]:
    sql_server.shared().wipe()
    opened = sql_server.shared().connect()
    yield opened
    mysql.drop_connection(opened)


def read_by_driver(connection: Any) -> list[tuple[list[Any], int]]:
    cursor = connection.cursor()
    found = []
    for statement in STATEMENTS:
        cursor.execute(statement)
        found.append((list(cursor.fetchall()), cursor.rowcount))
    return found


@pytest.mark.parametrize("size", [1_000_000, 5_003])
def test_results_match_those_of_driver(connection: Any, size: int) -> None:
    expected = read_by_driver(connection)
    connection._sock = Drops(connection._sock, size)
    for statements in (STATEMENTS, STATEMENTS, STATEMENTS[2:], STATEMENTS):  # known, and at other places
        outcomes = run_statements(connection, ";".join(statements), statements)
        assert [(list(rows), count) for rows, count in outcomes] == expected[-len(statements) :]


def test_a_text_that_now_has_other_columns_is_read_by_them(connection: Any) -> None:
    for text, row in (("SELECT 1, 'a'", (1, "a")), ("SELECT x'61', 2", (b"a", 2)), ("SELECT 1, 'a'", (1, "a"))):
        assert run_statements(connection, text, ["the same"]) == [([row], 1)]


def test_a_value_longer_than_a_packet_is_whole(connection: Any) -> None:
    connection.cursor().execute("SET GLOBAL max_allowed_packet = 67108864")
    large = sql_server.shared().connect()
    [([(value, last)], _)] = run_statements(large, "SELECT REPEAT('x', 16777300), 5", ["long"])
    assert (len(value), last) == (16777300, 5)
    assert run_statements(large, "SELECT 1", ["next"]) == [([(1,)], 1)]
    mysql.drop_connection(large)
    connection.cursor().execute("SET GLOBAL max_allowed_packet = 16777216")


def test_statements_after_error_are_skipped_and_connection_stays_usable(connection: Any) -> None:
    statements = ["SELECT 1", "SELECT nothing", "INSERT INTO note (name, document) VALUES ('c', x'')"]
    with pytest.raises(pymysql.OperationalError, match="nothing"):
        run_statements(connection, ";".join(statements), statements)
    assert run_statements(connection, "SELECT name FROM note", ["names"]) == [([], 0)]


@pytest.mark.parametrize("first", ["SELECT 1", "DELETE FROM note"])
@pytest.mark.parametrize("size", [1_000_000, 1])
def test_response_with_more_results_than_statements_closes_connection(connection: Any, first: str, size: int) -> None:
    connection._sock = Drops(connection._sock, size)
    with pytest.raises(pymysql.OperationalError) as caught:
        run_statements(connection, f"{first};SELECT 2", ["one"])
    assert mysql.is_connection_lost(caught.value)
