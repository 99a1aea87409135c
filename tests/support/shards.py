"""Databases of two shards on the tests' shared server. The bucket of `metadata_values` is on the second.

With ZAPFS_TESTS_SHARDED=1, the shared S3 server and every in-process one use such a database (`make vitess`).
"""

import itertools
import os
from functools import cache
from pathlib import Path

from app.adapters.metadata import mysql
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
