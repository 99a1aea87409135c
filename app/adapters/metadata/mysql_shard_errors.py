"""Names the shard in the errors of work that uses several."""

from collections.abc import Iterator
from contextlib import contextmanager

import pymysql

from app.adapters.metadata.mysql_errors import store_error
from app.core.errors import StoreError
from app.core.partitions import Shard


@contextmanager
def naming_shard(shard: Shard) -> Iterator[None]:
    """Turns the driver's errors into StoreErrors. Those of a sharded database begin with the name of the shard."""
    try:
        try:
            yield
        except pymysql.MySQLError as error:
            raise store_error(error) from error
    except StoreError as error:
        if not shard.is_whole and not str(error).startswith("shard "):
            error.args = (f"shard {shard.name}: {error}",)
        raise
