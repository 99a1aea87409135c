"""Bytes of MariaDB's tables and indexes per object, for the sizing table in docs/reference/database.md.

python -m tests.bench.database_size [--objects 4000]
"""

import argparse
import os

from gevent.pool import Pool

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_dump import existing_tables, query
from app.core.model import Bucket
from tests.bench.metadata import BUCKET, OWNER, commit_of
from tests.support import sql_server

KINDS = {"empty": (0, 0), "1 KiB": (1024, 0), "4 KiB": (4096, 0), "8 KiB": (8192, 0), "16 KiB": (16384, 0)}
KINDS |= {"1 chunk": (0, 1), "8 chunks": (0, 8)}
"""Inline bytes and chunks."""
LEAF_BYTES = (
    "SELECT sum(stat_value) * @@innodb_page_size FROM mysql.innodb_index_stats "
    "WHERE database_name = DATABASE() AND stat_name = 'n_leaf_pages' AND table_name <> 'key_lock'"
)
"""Pages in use, with those of long values. `key_lock` is left out, because it stops growing at 65,536 rows."""


def used_bytes(url: str) -> int:
    with mysql.cursor(mysql.parse_mysql_url(url)) as cursor:
        query(cursor, f"ANALYZE TABLE {', '.join(existing_tables(cursor))}")
        return int(query(cursor, LEAF_BYTES)[0][0])


def bytes_per_object(url: str, objects: int, inline_bytes: int, chunks: int) -> float:
    """Keys have 64 bytes and arrive in random order."""
    store, options = mysql.MysqlStore(url, 8), argparse.Namespace(chunks=chunks)
    store.bucket_create(Bucket(BUCKET, "bench", OWNER, 1, "us-east-1"))
    before = used_bytes(url)

    def put(_: int) -> None:
        store.commit(commit_of(os.urandom(32).hex().encode(), options, os.urandom(inline_bytes)))

    Pool(8).map(put, range(objects))
    store.close()
    return (used_bytes(url) - before) / objects


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=4000)
    objects, server = parser.parse_args().objects, sql_server.shared()
    for number, (name, kind) in enumerate(KINDS.items()):
        print(f"{name:10}{bytes_per_object(server.make(f'size{number}'), objects, *kind):8.0f} bytes", flush=True)


if __name__ == "__main__":
    main()
