"""Fills the database of a cleanly stopped `zapfs server` with inline objects, in bulk."""

import hashlib
import os
import random
import shutil
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path

from blake3 import blake3

from app.adapters.standby.inspection import fold_log
from app.adapters.standby.link import read_link
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.page_scrub import PageScrub
from app.adapters.standby.page_sums import SUFFIX, PageSums, SumsHead
from app.adapters.standby.wal_frames import PAGE_BYTES
from app.core.model import NULL_VERSION, make_id
from app.operations.database.state_files import read_state
from app.operations.node.credentials import root_account
from app.operations.node.data_dir import DataDir
from app.runtime.durable_files import sync_file

_WRITTEN_MS = 1_700_000_000_000
_BATCH = 200
_COLUMNS = "bucket_id, key, version_id, ref_id, size, etag, modified_ms, owner, storage_class, part_count"
_VALUES = "?, ?, ?, ?, ?, ?, ?, ?, 'STANDARD', 0"


def bucket_name(number: int) -> str:
    return f"filled-{number:05}"


def body_of(key: str, object_bytes: int = 4096) -> bytes:
    """The incompressible contents of a filled object."""
    return blake3(key.encode()).digest(object_bytes)


def fill_database(data_dir: Path, size: int, buckets: int = 1, object_bytes: int = 4096) -> int:
    """Add objects with random keys until the database has `size` bytes; returns their number. The buckets belong to
    root. Page checksums and standbys are updated, as if the server had stored the objects. Can be repeated."""
    database, owner = DataDir(data_dir).database, root_account(read_state(data_dir)).canonical_id
    ids = [make_id(_WRITTEN_MS, number.to_bytes(10, "big")) for number in range(buckets)]
    counts = Counter[bytes]()
    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        db.executescript("PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; PRAGMA cache_size=-400000; BEGIN")
        db.executemany(
            "INSERT OR IGNORE INTO bucket (bucket_id, name, owner, created_ms, region, versioning) "
            "VALUES (?, ?, ?, ?, '', 'Off')",
            [(each, bucket_name(number), owner, _WRITTEN_MS) for number, each in enumerate(ids)],
        )
        while (pages := db.execute("PRAGMA page_count").fetchone()[0]) * PAGE_BYTES < size:
            counts.update(chosen := random.choices(ids, k=_BATCH))
            _insert(db, chosen, owner, _WRITTEN_MS + pages, object_bytes)
        db.executemany(
            "INSERT INTO bucket_usage (bucket_id, slot, objects, bytes, part_bytes) VALUES (?, 0, ?, ?, 0) "
            "ON CONFLICT DO UPDATE SET objects = objects + excluded.objects, bytes = bytes + excluded.bytes",
            [(each, count, count * object_bytes) for each, count in counts.items()],
        )
        db.execute("COMMIT")
        db.execute("PRAGMA journal_mode=WAL").fetchall()
    sync_file(database)
    _update_copies(database)
    return counts.total()


def _insert(db: sqlite3.Connection, buckets: list[bytes], owner: str, then_ms: int, object_bytes: int) -> None:
    versions, contents = [], []
    for bucket_id in buckets:
        key, ref_id = os.urandom(16).hex(), make_id(then_ms, os.urandom(10))
        body = body_of(key, object_bytes)
        etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
        versions.append((bucket_id, key.encode(), NULL_VERSION, ref_id, len(body), etag, then_ms, owner))
        contents.append((ref_id, body))
    db.executemany(f"INSERT INTO obj_head ({_COLUMNS}, seq) VALUES ({_VALUES}, 1)", versions)
    db.executemany(
        f"INSERT INTO obj_version ({_COLUMNS}, seq_down, delete_marker) VALUES ({_VALUES}, {2**63 - 2}, 0)", versions
    )
    db.executemany("INSERT INTO content (ref_id, page, shard, start, more, inline) VALUES (?, 0, 0, 0, 0, ?)", contents)


def _update_copies(database: Path) -> None:
    pages = database.stat().st_size // PAGE_BYTES
    with closing(PageSums(database)) as sums, closing(PageScrub(database)) as scrub:
        sums.clear(head := sums.head()._replace(pages=pages))
        scrub.learn(scrub.pages())
        sums.write_head(head)
    for standby in read_link(database).standbys:
        copy = DataDir(Path(standby.target)).database
        with closing(LogFiles(copy.parent)) as logs:
            logs.settle()
        fold_log(copy)
        for suffix in ("", SUFFIX):
            shutil.copyfile(f"{database}{suffix}", f"{copy}{suffix}")
        sync_file(copy)
        with closing(PageSums(copy)) as sums:
            sums.write_head(SumsHead(pages=pages))
