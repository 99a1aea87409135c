"""Databases of two shards on the tests' shared server. The bucket of `metadata_values` is on the second.

With ZAPFS_TESTS_SHARDED=1, the shared S3 server and every in-process one use such a database (`make vitess`).
"""

import itertools
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

from pymysql.cursors import Cursor

from app.adapters.metadata import mysql
from app.core.errors import StoreError
from tests.support import sql_server

SHARDS = ("-40", "40-")
IS_FOR_ALL = bool(os.environ.get("ZAPFS_TESTS_SHARDED"))
_AT_ONCE = 3  # servers of one test
_numbers = itertools.count()


def shared_url(name: str = "sharded") -> str:
    """Made on first use."""
    return _made(name)


@cache
def _made(name: str) -> str:
    return sql_server.shared().make_sharded(name, SHARDS)


def wiped_url(name: str = "sharded") -> str:
    """As `shared_url`, without any rows."""
    address = mysql.parse_mysql_url(shared_url(name))
    for shard in mysql.list_shards(address):
        with mysql.cursor(address.of_shard(shard)) as cursor:
            sql_server.wipe_tables(cursor)
    return shared_url(name)


@cache
def url_for(directory: Path) -> str:
    """The database of the server in a directory; empty at the first call."""
    return wiped_url(f"server{next(_numbers) % _AT_ONCE}")


class BreakableShards:
    """A database of two shards on a MariaDB server, and what can happen to them. `url` has a user of its own."""

    def __init__(self, server: sql_server.SqlServer, name: str, shards: tuple[str, str] = ("-80", "80-")) -> None:
        self._server = server
        self._name = name
        self.shards = shards
        server.make_sharded(name, shards)
        self._run("mysql", f"CREATE USER {name}@localhost")
        for shard in shards:
            self.start(shard)
        self.url = f"{server.url(name, user=name)}&shards={','.join(shards)}"

    def stop(self, shard: str) -> None:
        self._run("mysql", f"REVOKE ALL ON `{self._name}:{shard}`.* FROM {self._name}@localhost")
        users = f"SELECT id FROM information_schema.processlist WHERE db = '{self._name}:{shard}'"
        for (connection_id,) in self._run("mysql", users):
            with suppress(StoreError):  # it has ended by itself
                self._run("mysql", f"KILL {connection_id}")

    def start(self, shard: str) -> None:
        self._run("mysql", f"GRANT ALL ON `{self._name}:{shard}`.* TO {self._name}@localhost")

    @contextmanager
    def hanging(self, shard: str) -> Iterator[None]:
        with self._cursor(f"{self._name}:{shard}") as cursor:
            cursor.execute(f"LOCK TABLES {', '.join(f'{table} WRITE' for table in self._tables(shard))}")
            yield

    def copy(self, shard: str, label: str, *, has_rows: bool = True) -> None:
        """Keep the tables of a shard under a label, for `exchange`."""
        statements = [f"CREATE DATABASE `{self._name}:{label}`", f"USE `{self._name}:{label}`"]
        for table in self._tables(shard):
            statements.append(f"CREATE TABLE {table} LIKE `{self._name}:{shard}`.{table}")
            if has_rows or table in sql_server.KEPT:
                statements.append(f"INSERT INTO {table} SELECT * FROM `{self._name}:{shard}`.{table}")
        self._run("mysql", *statements)

    def exchange(self, shard: str, other: str) -> None:
        """Exchange the tables of a shard with those of another or of a copy, at once."""
        first, second = (f"`{self._name}:{name}`" for name in (shard, other))
        steps = (
            f"{first}.{table} TO {first}.moved, {second}.{table} TO {first}.{table}, {first}.moved TO {second}.{table}"
            for table in self._tables(shard)
        )
        self._run("mysql", f"RENAME TABLE {', '.join(steps)}")

    def drop_tables(self, shard: str) -> None:
        self._run(f"{self._name}:{shard}", f"DROP TABLE {', '.join(self._tables(shard))}")

    def _tables(self, shard: str) -> list[str]:
        return [name for (name,) in self._run(f"{self._name}:{shard}", "SHOW TABLES")]

    def _cursor(self, database: str) -> AbstractContextManager[Cursor]:
        return mysql.cursor(mysql.parse_mysql_url(self._server.url(database)))

    def _run(self, database: str, *statements: str) -> list[Any]:
        with self._cursor(database) as cursor:
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall())
