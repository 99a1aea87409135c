"""SQL of buckets, their configurations and their usage; and a cache of buckets by name.

- The caller begins and commits the transaction.
- A bucket is its row and the configurations of which it has one each. One statement reads both, so that a reader
  without a transaction never sees half a change.

Manual: docs/internals/metadata.md.
"""

import mmap
import os
from collections.abc import Callable, Mapping
from itertools import groupby
from operator import itemgetter
from time import monotonic

from app.adapters.metadata import site_marks
from app.adapters.metadata.database import BUCKET_COLUMNS, FOR_UPDATE, Row, SqlSession, bucket_of, bucket_row
from app.core.errors import Conflict, Missing
from app.core.limits import BUCKETS_REMEMBERED_MAX, BUCKETS_REMEMBERED_SECONDS
from app.core.model import Bucket, BucketId, RefId, Usage, Versioning
from app.core.s3.versions import MIGRATION_CONFIG
from app.core.site_changes import MARK_CONFIG
from app.core.snapshot_model import BucketHasSnapshots
from app.runtime import disk_space

_COLUMNS = ", ".join(f"b.{name}" for name in BUCKET_COLUMNS.split(", "))
_WIDTH = BUCKET_COLUMNS.count(",") + 1
_READ = (  # the index is named because the planner would choose the primary key and scan every named document
    f"SELECT {_COLUMNS}, c.kind, c.document FROM {{rows}} b "
    "LEFT JOIN bucket_config c INDEXED BY bucket_config_single ON c.bucket_id = b.bucket_id AND c.name = ''"
)


def create(db: SqlSession, bucket: Bucket) -> None:
    """Insert a bucket. Raises Conflict when the name is taken."""
    taken = db.execute("SELECT 1 FROM bucket WHERE name = ?", (bucket.name,)).fetchone()
    if taken is not None:
        raise Conflict(f"the bucket name {bucket.name} is taken")
    db.execute(f"INSERT INTO bucket ({BUCKET_COLUMNS}) VALUES (?{', ?' * (_WIDTH - 1)})", bucket_row(bucket))
    write_configs(db, bucket.bucket_id, {}, bucket.configs)


def count_buckets(db: SqlSession, owner: str) -> int:
    """The number of buckets of an account, counted in the index of owners without reading the buckets."""
    return int(db.execute("SELECT count(*) FROM bucket WHERE owner = ?", (owner,)).fetchone()[0])


def get(db: SqlSession, name: str) -> Bucket:
    """The bucket with this name. Raises Missing."""
    return _read_one(db, "b.name = ?", name)


def by_id(db: SqlSession, bucket_id: BucketId) -> Bucket:
    """Raises Missing."""
    return _read_one(db, "b.bucket_id = ?", bucket_id)


def require(db: SqlSession, bucket_id: BucketId, lock: str = FOR_UPDATE) -> None:
    """Lock the bucket's row until the transaction ends. Raises Missing. `lock`: FOR_UPDATE or FOR_SHARE."""
    if db.execute(f"SELECT 1 FROM bucket WHERE bucket_id = ?{lock}", (bucket_id,)).fetchone() is None:
        raise Missing("the bucket does not exist")


def lock_mark(db: SqlSession, bucket_id: BucketId) -> bytes | None:
    """As `require`. Returns the bucket's mark for a second site."""
    require(db, bucket_id)
    try:
        return get_config(db, bucket_id, MARK_CONFIG, "")
    except Missing:
        return None


def begin_change(db: SqlSession, bucket_id: BucketId) -> None:
    """Lock a bucket whose settings are about to change, and tell its follower. Raises Missing, ReadOnlySite."""
    mark = lock_mark(db, bucket_id)
    site_marks.require_writable(mark)
    site_marks.record(db, mark, bucket_id)


def amend(db: SqlSession, bucket_id: BucketId, change: Callable[[Bucket], Bucket]) -> Bucket:
    """Write versioning, object lock and configurations as `change` returns them; the changed bucket.

    Raises Missing, and Conflict when versioning would be turned off again: old versions remain. Only a bucket that has
    moved in from a store without versioning can turn it off, once no key has a delete marker.
    """
    begin_change(db, bucket_id)
    before = by_id(db, bucket_id)
    after = change(before)
    if after.versioning is Versioning.OFF is not before.versioning and not _has_moved_in(db, before, after):
        raise Conflict("versioning cannot be disabled, only suspended")
    if MIGRATION_CONFIG in after.configs and MIGRATION_CONFIG not in before.configs:
        _require_no_snapshots(db, bucket_id)
    locked = before.object_lock or after.object_lock
    if (after.versioning, locked) != (before.versioning, before.object_lock):
        db.execute(
            "UPDATE bucket SET versioning = ?, object_lock = ? WHERE bucket_id = ?",
            (after.versioning.value, locked, bucket_id),
        )
    write_configs(db, bucket_id, _without_mark(before.configs), _without_mark(after.configs))
    return by_id(db, bucket_id)


def _without_mark(configs: Mapping[str, bytes]) -> dict[str, bytes]:
    return {kind: document for kind, document in configs.items() if kind != MARK_CONFIG}


def _has_moved_in(db: SqlSession, before: Bucket, after: Bucket) -> bool:
    if MIGRATION_CONFIG not in before.configs or MIGRATION_CONFIG in after.configs:
        return False
    stacks = db.execute("SELECT 1 FROM obj_stack WHERE bucket_id = ? LIMIT 1", (before.bucket_id,))
    return stacks.fetchone() is None


def delete(db: SqlSession, bucket_id: BucketId) -> None:
    """Delete an empty bucket. Raises Missing, BucketHasSnapshots, and Conflict while it has a version or an upload."""
    begin_change(db, bucket_id)
    delete_rows(db, bucket_id)


def delete_rows(db: SqlSession, bucket_id: BucketId) -> None:
    """As `delete`, for a bucket that is locked."""
    _require_no_snapshots(db, bucket_id)
    require_empty(db, bucket_id)
    for table in ("bucket_usage", "bucket_config", "bucket"):
        db.execute(f"DELETE FROM {table} WHERE bucket_id = ?", (bucket_id,))


def require_empty(db: SqlSession, bucket_id: BucketId) -> None:
    """Raises Conflict while the bucket has a version or an upload."""
    for table in ("obj_version", "upload"):
        if db.execute(f"SELECT 1 FROM {table} WHERE bucket_id = ? LIMIT 1", (bucket_id,)).fetchone() is not None:
            raise Conflict(f"the bucket is not empty: {table}")


def _require_no_snapshots(db: SqlSession, bucket_id: BucketId) -> None:
    if db.execute("SELECT 1 FROM snapshot WHERE bucket_id = ? LIMIT 1", (bucket_id,)).fetchone() is not None:
        raise BucketHasSnapshots("the bucket has snapshots; delete them first")


def scan(db: SqlSession, owner: str, prefix: str, after: str, limit: int) -> list[Bucket]:
    """Buckets by name: names greater than `after` that start with `prefix`. `owner`: "" for every account's."""
    selection = "SELECT * FROM bucket WHERE name > ? AND name >= ? AND name < ?"
    values: list[object] = [after, prefix, prefix + "\U0010ffff"]
    if owner:
        selection += " AND owner = ?"
        values.append(owner)
    rows = f"({selection} ORDER BY name LIMIT ?)"
    joined = db.execute(_READ.format(rows=rows) + " ORDER BY b.name", (*values, limit)).fetchall()
    return [_bucket(list(bucket_rows)) for _, bucket_rows in groupby(joined, key=itemgetter(0))]


def scan_configured(db: SqlSession, kind: str, after: str, limit: int) -> list[Bucket]:
    """Buckets that have a configuration of this kind, by name: names greater than `after`."""
    rows = (
        "(SELECT * FROM bucket o WHERE o.name > ? AND EXISTS "
        "(SELECT 1 FROM bucket_config k WHERE k.bucket_id = o.bucket_id AND k.kind = ?) ORDER BY o.name LIMIT ?)"
    )
    joined = db.execute(_READ.format(rows=rows) + " ORDER BY b.name", (after, kind, limit)).fetchall()
    return [_bucket(list(bucket_rows)) for _, bucket_rows in groupby(joined, key=itemgetter(0))]


def _read_one(db: SqlSession, where: str, value: object) -> Bucket:
    rows = db.execute(f"{_READ.format(rows='bucket')} WHERE {where}", (value,)).fetchall()
    if not rows:
        raise Missing("the bucket does not exist")
    return _bucket(rows)


def _bucket(rows: list[Row]) -> Bucket:
    """From the joined rows of one bucket. Without a configuration there is one row, whose kind is NULL."""
    configs = {row[-2]: row[-1] for row in rows if row[-2] is not None}
    return bucket_of(rows[0][:_WIDTH], configs)


def write_configs(db: SqlSession, bucket_id: BucketId, before: Mapping[str, bytes], after: Mapping[str, bytes]) -> None:
    """Write only the configurations that differ."""
    for kind in before.keys() - after.keys():
        db.execute("DELETE FROM bucket_config WHERE bucket_id = ? AND kind = ? AND name = ''", (bucket_id, kind))
    db.executemany(
        "REPLACE INTO bucket_config (bucket_id, kind, name, document) VALUES (?, ?, '', ?)",
        [(bucket_id, kind, after[kind]) for kind in after if before.get(kind) != after[kind]],
    )


# Configurations of which a bucket may have several, each with a name.


def scan_configs(db: SqlSession, bucket_id: BucketId, kind: str, after: str, limit: int) -> list[tuple[str, bytes]]:
    """Names and documents, by name: names greater than `after`."""
    return db.execute(
        "SELECT name, document FROM bucket_config WHERE bucket_id = ? AND kind = ? AND name > ? ORDER BY name LIMIT ?",
        (bucket_id, kind, after, limit),
    ).fetchall()


def get_config(db: SqlSession, bucket_id: BucketId, kind: str, name: str) -> bytes:
    """The document. Raises Missing."""
    row = db.execute(
        "SELECT document FROM bucket_config WHERE bucket_id = ? AND kind = ? AND name = ?", (bucket_id, kind, name)
    ).fetchone()
    if row is None:
        raise Missing(f"no {kind} configuration {name}")
    return bytes(row[0])


def put_config(db: SqlSession, bucket_id: BucketId, kind: str, name: str, document: bytes, limit: int) -> None:
    """Write a configuration. Raises Missing without the bucket, Conflict when it has `limit` others of this kind."""
    begin_change(db, bucket_id)
    ((others,),) = db.execute(
        "SELECT count(*) FROM bucket_config WHERE bucket_id = ? AND kind = ? AND name <> ? AND name <> ''",
        (bucket_id, kind, name),
    ).fetchall()
    if others >= limit:
        raise Conflict(f"the bucket already has {others} {kind} configurations")
    db.execute(
        "REPLACE INTO bucket_config (bucket_id, kind, name, document) VALUES (?, ?, ?, ?)",
        (bucket_id, kind, name, document),
    )


def delete_config(db: SqlSession, bucket_id: BucketId, kind: str, name: str) -> None:
    """Delete a configuration. Raises Missing."""
    begin_change(db, bucket_id)
    deleted = db.execute(
        "DELETE FROM bucket_config WHERE bucket_id = ? AND kind = ? AND name = ?", (bucket_id, kind, name)
    )
    if deleted.rowcount != 1:
        raise Missing(f"no {kind} configuration {name}")


# Usage: the objects and bytes of each bucket, counted in the transactions that change versions and parts.


ADD_USAGE = (
    "INSERT INTO bucket_usage (bucket_id, slot, objects, bytes, part_bytes) VALUES (?, ?, ?, ?, ?) "
    "ON CONFLICT (bucket_id, slot) DO UPDATE SET objects = objects + excluded.objects, bytes = bytes + excluded.bytes, "
    "part_bytes = part_bytes + excluded.part_bytes"
)
_COUNT_HELD = (
    "INSERT INTO bucket_usage (bucket_id, slot, objects, bytes, part_bytes, snapshot_bytes) VALUES (?, ?, 0, 0, 0, ?) "
    "ON CONFLICT (bucket_id, slot) DO UPDATE SET snapshot_bytes = snapshot_bytes + excluded.snapshot_bytes"
)
_SUMS = f"SELECT {', '.join(f'coalesce(sum(u.{name}), 0)' for name in Usage._fields)} FROM "
_OF_BUCKET = f"{_SUMS}bucket_usage u WHERE u.bucket_id = ?"
_OF_OWNER = f"{_SUMS}bucket b JOIN bucket_usage u ON u.bucket_id = b.bucket_id WHERE b.owner = ?"
_PARTS_OF_ONE = "SELECT coalesce(sum(size), 0) FROM part WHERE upload_id = ?"


def add_usage(db: SqlSession, bucket_id: BucketId, objects: int, size: int) -> None:
    """Add to a bucket's objects and bytes. Both may be negative."""
    if objects or size:
        db.execute(ADD_USAGE, (bucket_id, db.usage_slot, objects, size, 0))


def add_part_usage(db: SqlSession, bucket_id: BucketId, size: int) -> None:
    """Add to the bytes of a bucket's parts in uploads. May be negative."""
    if size:
        db.execute(ADD_USAGE, (bucket_id, db.usage_slot, 0, 0, size))


def add_snapshot_usage(db: SqlSession, bucket_id: BucketId, size: int) -> None:
    """Add to the bytes that only a bucket's snapshots hold. May be negative."""
    if size:
        db.execute(_COUNT_HELD, (bucket_id, db.usage_slot, size))


def remove_upload_usage(db: SqlSession, bucket_id: BucketId, upload_id: RefId) -> None:
    """Subtract the parts of an upload, at most 10,000, that was completed or aborted."""
    ((size,),) = db.execute(_PARTS_OF_ONE, (upload_id,)).fetchall()
    add_part_usage(db, bucket_id, -int(size))


def bucket_usage(db: SqlSession, bucket_id: BucketId) -> Usage:
    """The usage of a bucket; zeros when it does not exist."""
    return _usage(db, _OF_BUCKET, bucket_id)


def owner_usage(db: SqlSession, owner: str) -> Usage:
    """The usage of all buckets of an account."""
    return _usage(db, _OF_OWNER, owner)


def walk_objects(db: SqlSession, after: BucketId, limit: int) -> list[tuple[BucketId, str, int]]:
    """See MetadataStore.buckets_objects."""
    rows = db.execute(
        "SELECT b.bucket_id, b.name, (SELECT sum(u.objects) FROM bucket_usage u WHERE u.bucket_id = b.bucket_id) "
        "FROM bucket b WHERE b.bucket_id > ? ORDER BY b.bucket_id LIMIT ?",
        (after, limit),
    ).fetchall()
    return [(bucket_id, name, int(objects or 0)) for bucket_id, name, objects in rows]


def _usage(db: SqlSession, statement: str, value: object) -> Usage:
    return Usage(*map(int, db.execute(statement, (value,)).fetchall()[0]))


class BucketCache:
    """A BucketResolver for processes of one machine: each caches buckets until any of them changes one.

    A counter in shared memory changes before a change is acknowledged, which empties every process's cache. If a
    process dies between its commit and that, it has acknowledged nothing, and the caches expire after
    BUCKETS_REMEMBERED_SECONDS.
    """

    def __init__(self, path: str) -> None:
        """Open the cache. `path`: the shared file, created when missing. Its content need not survive a reboot."""
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            if os.fstat(fd).st_blocks * 512 < mmap.PAGESIZE:  # a write to a hole raises SIGBUS on a full disk
                disk_space.reserve(fd, 0, mmap.PAGESIZE)
            os.ftruncate(fd, mmap.PAGESIZE)
            self._shared_generation = memoryview(mmap.mmap(fd, mmap.PAGESIZE)).cast("Q")
        finally:
            os.close(fd)
        self._generation = self._shared_generation[0]
        self._since = monotonic()
        self._buckets: dict[str, Bucket] = {}

    def get(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """The bucket, cached or read. That a bucket is missing is not cached. Raises what `read_bucket` raises."""
        now = monotonic()
        generation = self._shared_generation[0]
        if generation != self._generation or now - self._since > BUCKETS_REMEMBERED_SECONDS:
            self._buckets.clear()
            # Taken before the bucket is read, so that a change meanwhile empties the cache at the next call.
            self._generation, self._since = generation, now
        bucket = self._buckets.get(name)
        if bucket is None:
            bucket = read_bucket(name)
            if len(self._buckets) < BUCKETS_REMEMBERED_MAX:
                self._buckets[name] = bucket
        return bucket

    get_cached = get  # exact and just as fast

    def close(self) -> None:
        """Drop the mapping, which has a descriptor of its own. Called after the database is closed."""
        self._shared_generation = memoryview(bytearray(8)).cast("Q")
        self._buckets.clear()

    def invalidate(self) -> None:
        """Empty the caches of all processes. The value is random: two processes that count up could write the same."""
        self._shared_generation[0] = int.from_bytes(os.urandom(8), "big")
