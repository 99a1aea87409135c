"""The SQL sent to MySQL for a statement written for SQLite, and how values are put into it."""

import pytest

from app.adapters.metadata import references, version_reads
from app.adapters.metadata.database import FOR_UPDATE
from app.adapters.metadata.mysql import parse_mysql_url
from app.adapters.metadata.mysql_dialect import literal, render_statement, translate_statement
from app.config.values import metadata_url


def test_values_replace_their_placeholders() -> None:
    assert render_statement("SELECT a FROM t WHERE b = ? AND c > ?", (b"\x00'", "it's")) == (
        r"SELECT a FROM t WHERE b = x'0027' AND c > 'it\'s'"
    )
    assert (
        render_statement("SELECT 1 WHERE a = :id OR b = :id", {"id": b"\xff"})
        == "SELECT 1 WHERE a = x'ff' OR b = x'ff'"
    )


def test_value_is_never_parsed_as_placeholder_or_name() -> None:
    assert render_statement("SELECT ?, ?", ("? :key key", b"?")) == "SELECT '? :key key', x'3f'"


@pytest.mark.parametrize(
    ("value", "text"),
    [(b"", "x''"), (7, "7"), (True, "1"), (None, "NULL"), ("\x00\\'\n", r"'\0\\\'\n'"), ("\U0001f600", "'\U0001f600'")],
)
def test_values_become_literals(value: object, text: str) -> None:
    assert literal(value) == text


def test_unsupported_literal_type_raises_type_error() -> None:
    with pytest.raises(TypeError):
        literal(1.5)


def test_insert_of_existing_row_changes_nothing() -> None:
    assert render_statement("INSERT INTO t (a, b) VALUES (?, 0) ON CONFLICT DO NOTHING", (1,)) == (
        "INSERT INTO t (a, b) VALUES (1, 0) ON DUPLICATE KEY UPDATE a = a"
    )


def test_conditional_update_assigns_tested_column_last() -> None:
    text = render_statement(references.PUBLISH, (b"c", "L", b"b", 3))
    assert text.endswith(
        "ON DUPLICATE KEY UPDATE blob_id = IF(chunk.state = 'W', VALUES(blob_id), blob_id), "
        "length = IF(chunk.state = 'W', VALUES(length), length), state = IF(chunk.state = 'W', VALUES(state), state)"
    )


def test_rows_are_compared_in_a_way_that_is_a_range_of_the_index() -> None:
    assert render_statement("SELECT 1 WHERE (a, key) > (?, ?) LIMIT ?", (1, b"k", 9)) == (
        "SELECT 1 WHERE (a > 1 OR (a = 1 AND `key` > x'6b')) LIMIT 9"
    )
    assert render_statement("SELECT 1 WHERE (a, b, c) > (?, ?, ?)", (1, 2, 3)) == (
        "SELECT 1 WHERE (a > 1 OR (a = 1 AND (b > 2 OR (b = 2 AND c > 3))))"
    )


def test_lock_clause_is_comment_in_sqlite_and_keyword_in_mysql() -> None:
    assert "/*! FOR UPDATE */" in FOR_UPDATE
    assert render_statement(f"SELECT 1 FROM t{FOR_UPDATE}", ()).endswith(FOR_UPDATE)


def test_the_column_key_is_quoted_and_the_word_is_not() -> None:
    assert "v.`key` = " in render_statement(
        version_reads._AT_SEQ, {"bucket": b"", "key": b"", "seq_down": 1, "id": b""}
    )
    assert translate_statement("PRIMARY KEY (key)").pieces == ("PRIMARY KEY (`key`)",)


class TestAddress:
    def test_a_url_names_server_database_and_user(self) -> None:
        found = parse_mysql_url("mysql://us%40er:p%2Fw@db.example:3307/za%25pfs")
        assert (found.host, found.port, found.user, found.password, found.database) == (
            "db.example",
            3307,
            "us@er",
            "p/w",
            "za%pfs",
        )
        assert parse_mysql_url("mysql://u@h/zapfs").port == 3306
        assert parse_mysql_url("mysql://u@localhost/zapfs?socket=/run/s").socket == "/run/s"
        assert parse_mysql_url("mysql://u@db/zapfs?ca=/etc/db.pem").ca == "/etc/db.pem"
        with pytest.raises(ValueError, match="only the parameters socket and ca"):
            parse_mysql_url("mysql://u:secret@db/zapfs?cs=/etc/db.pem")

    def test_setting_accepts_urls_that_store_supports(self) -> None:
        for url in ("mysql://u:p%40w@db/zapfs?ca=/etc/db.pem", "mysql://root@localhost/zapfs?socket=/run/mysqld/s"):
            assert parse_mysql_url(metadata_url(url)).database == "zapfs"
        for url, name in ("mysql://u@[fd00::1]:3307/my-zapfs", "my-zapfs"), ("mysql://u@[::1]/%C3%BC%20%25", "ü %"):
            assert parse_mysql_url(metadata_url(url)).database == name
        assert parse_mysql_url("mysql://u@[fd00::1]:3307/zapfs").host == "fd00::1"
        for wrong in (
            "mysql://u:p@w@db/zapfs",
            "mysql://u@fd00::1/zapfs",
            "mysql://u@db/",
            "mysql://u@db/zapfs/x",
            "mysql://db/zapfs",
            "mysql://u@db/zapfs?ssl=1",
            "mysql://u@db/zapfs?ca=db.pem",
            "postgres://u@db/zapfs",
        ):
            with pytest.raises(ValueError, match="must be mysql://"):
                metadata_url(wrong)

    def test_a_url_lists_several_servers(self) -> None:
        found = parse_mysql_url(metadata_url("mysql://u:p,w@DB1,db2:3307,[fd00::1]:3308,[fd00::2],db1/zapfs?ca=/a,b"))
        servers = [(one.host, one.port) for one in found.servers]
        assert servers == [("db1", 3306), ("db2", 3307), ("fd00::1", 3308), ("fd00::2", 3306)]
        assert {(one.password, one.ca, one.others) for one in found.servers} == {("p,w", "/a,b", ())}
        for wrong in ("mysql://u@a,/zapfs", "mysql://u@a, b/zapfs", "mysql://u@a,b/zapfs?socket=/run/s"):
            with pytest.raises(ValueError, match=r"must be mysql://|several servers and a socket"):
                metadata_url(wrong)

    def test_the_password_is_in_no_text(self) -> None:
        found = parse_mysql_url("mysql://user:hunter2@host/zapfs")
        assert "hunter2" not in f"{found} {found!r}"
        for wrong in (
            "mysql://user:hunter2@host:x/zapfs",
            "http://user:hunter2@host/zapfs",
            "mysql://user:hunter2@host",
        ):
            with pytest.raises(ValueError, match="the database URL is not") as refused:
                parse_mysql_url(wrong)
            assert "hunter2" not in str(refused.value)


def test_counts_grow_where_they_are() -> None:
    statement = "INSERT INTO t (k, s, n, m) VALUES (?, ?, ?, ?) ON CONFLICT (k, s) DO UPDATE SET n = n + excluded.n, "
    assert render_statement(statement + "m = m + excluded.m", (1, 2, 3, 4)) == (
        "INSERT INTO t (k, s, n, m) VALUES (1, 2, 3, 4) ON DUPLICATE KEY UPDATE n = n + VALUES(n), m = m + VALUES(m)"
    )
