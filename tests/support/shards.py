"""A database of two shards on the tests' shared server. The bucket of `metadata_values` is on the second."""

from functools import cache

from app.adapters.metadata import mysql
from tests.support import sql_server

SHARDS = ("-40", "40-")


@cache
def shared_url() -> str:
    """Made on first use."""
    return sql_server.shared().make_sharded("sharded", SHARDS)


def wiped_url() -> str:
    """As `shared_url`, without any rows."""
    address = mysql.parse_mysql_url(shared_url())
    for shard in mysql.list_shards(address):
        sql_server.shared().wipe(address.of_shard(shard).target)
    return shared_url()
