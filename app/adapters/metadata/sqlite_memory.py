"""Bounds the memory of SQLite in this process."""

import sqlite3
from contextlib import closing


def limit_page_caches(bytes_max: int) -> None:
    """Beyond this total, the caches of all connections reuse their pages. No statement fails because of it."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute(f"PRAGMA soft_heap_limit={bytes_max:d}")
