"""SQL of a primary and its follower: marks, the queue of changes, and the writes of the copier.

The port, app/ports/sites.py, says what each operation promises.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import chain
from operator import attrgetter
from typing import Any, Final, TypeVar

from app.adapters.metadata import bucket_names, buckets, references, site_marks, version_stacks
from app.adapters.metadata.database import SEQ_MAX, VALUE_COLUMNS, Database, Row, SqlSession, version_of
from app.adapters.metadata.version_reads import first_page, version_numbered
from app.core.errors import Conflict, Missing
from app.core.model import NULL_VERSION, Bucket, BucketId, Task, Usage, Version
from app.core.partitions import partition_of
from app.core.site_changes import (
    MARK_CONFIG,
    QUEUE_PREFIX,
    RETIRED_MARK,
    UNKNOWN_MS,
    BucketMark,
    QueuedChange,
    parse_mark,
)
from app.core.snapshot_model import ORIGIN_FOLLOWER, BucketHasSnapshots
from app.ports.metadata import VersionCheck
from app.ports.sites import KeyState, KeyWrite, MarkedBucket, NamedConfig, Place, VersionWithPage

T = TypeVar("T")

_RETIRED: Final = RETIRED_MARK.encode()
_BUCKETS_PAGE: Final = 5_000  # below the rows that Vitess returns
_VALUES: Final = ", ".join(f"v.{name}" for name in VALUE_COLUMNS.split(", "))
_VERSIONS: Final = {
    True: f"SELECT v.seq_down, v.delete_marker, c.start, c.more, c.inline, c.entries, {_VALUES} FROM obj_version v "
    "LEFT JOIN content c ON c.ref_id = v.ref_id AND c.page = 0 WHERE v.bucket_id = ? AND v.key = ?",
    False: f"SELECT v.seq_down, v.delete_marker, NULL, NULL, NULL, NULL, {_VALUES} FROM obj_version v "
    "WHERE v.bucket_id = ? AND v.key = ?",
}

ReadAll = Callable[..., list[Any]]
"""(query, *arguments) -> its result on each shard."""


class SqlSites:
    """See SiteStore. `register(bucket)`: gives a bucket's name its partition. `invalidate`: empties bucket caches."""

    def __init__(
        self,
        database_of: Callable[[BucketId], Database],
        read_all: ReadAll,
        register: Callable[[Bucket], object],
        invalidate: Callable[[], object],
    ) -> None:
        self._of = database_of
        self._read_all = read_all
        self._register = register
        self._invalidate = invalidate

    def marks_other_than(self, mark: BucketMark | None) -> list[MarkedBucket]:
        return list(chain(*self._read_all(_marks_other_than, b"" if mark is None else mark.encode())))

    def mark_replace(self, seen: MarkedBucket, mark: BucketMark | None, *, is_source: bool) -> bool:
        return self._change_bucket(seen.bucket_id, _replace_mark, seen, mark, is_source)

    def queues(self) -> set[str]:
        return set(chain(*self._read_all(_queues)))

    def newest_change_ms(self, queue: str) -> int:
        return int(max(self._read_all(_newest_change_ms, QUEUE_PREFIX + queue)))

    def changes(self, queue: str, after: tuple[int, bytes], until_ms: int, limit: int) -> list[QueuedChange]:
        pages = self._read_all(_changes, QUEUE_PREFIX + queue, after, until_ms, limit)
        return [QueuedChange.of(task) for task in sorted(chain(*pages), key=attrgetter("due_ms", "task_id"))[:limit]]

    def changes_add(self, queue: str, changes: Sequence[QueuedChange]) -> None:
        self._of(changes[0].bucket_id).change(_add_changes, queue, changes)

    def changes_skip(self, queue: str, after: tuple[int, bytes], count: int) -> tuple[int, bytes] | None:
        ends = self._read_all(_skip_changes, QUEUE_PREFIX + queue, after, count)
        return min(filter(None, ends), default=None)

    def key_states(self, wanted: dict[Place, set[int]], *, with_data: bool) -> list[KeyState]:
        by_partition = defaultdict[int, dict[Place, set[int]]](dict)
        for place, seqs in wanted.items():
            by_partition[partition_of(place[0])][place] = seqs
        return [
            state
            for own in by_partition.values()
            for state in self._of(next(iter(own))[0]).read(_key_states, own, _VERSIONS[with_data])
        ]

    def bucket(self, bucket_id: BucketId) -> Bucket | None:
        return self._of(bucket_id).read(_bucket_or_none, bucket_id)

    def named_configs(self, bucket_id: BucketId) -> list[NamedConfig]:
        return self._of(bucket_id).read(_named_configs, bucket_id)

    def usage(self) -> Usage:
        found = self._read_all(_usage)
        return Usage(sum(each.objects for each in found), sum(each.bytes for each in found))

    def protected_bytes(self, bucket_id: BucketId, owner: str) -> int:
        if bucket_id:
            return self._of(bucket_id).read(_protected_bytes, "b.bucket_id", bucket_id)
        return sum(self._read_all(_protected_bytes, "b.owner", owner))

    def bucket_retire(self, retired: Bucket) -> None:
        self._register(retired)
        self._change_bucket(retired.bucket_id, _retire, retired)

    def bucket_put(self, bucket: Bucket, named: Sequence[NamedConfig] | None, mark: BucketMark) -> None:
        self._register(bucket)
        self._change_bucket(bucket.bucket_id, _put_bucket, bucket, named, mark.encode())

    def retired_delete(self, bucket_id: BucketId) -> None:
        self._change_bucket(bucket_id, _delete_retired, bucket_id)

    def write(self, bucket_id: BucketId, mark: BucketMark, writes: Sequence[KeyWrite], check: VersionCheck) -> None:
        self._of(bucket_id).change(_write, bucket_id, mark.encode(), writes, check)

    def _change_bucket(self, bucket_id: BucketId, operation: Callable[..., T], *args: object) -> T:
        try:
            return self._of(bucket_id).change(operation, *args)
        finally:
            self._invalidate()


def register_name(db: SqlSession, bucket: Bucket) -> None:
    """On MySQL. Nothing else creates buckets at a follower, and the name of a retired bucket is new."""
    if bucket_names.find(db, bucket.name) != partition_of(bucket.bucket_id):
        bucket_names.restore(db, [(bucket.bucket_id, bucket.name)])


# Marks.


def _marks_other_than(db: SqlSession, mark: bytes) -> list[MarkedBucket]:
    statement = (
        f"SELECT b.bucket_id, b.created_ms, m.document FROM bucket b {site_marks.JOIN} "
        "WHERE b.bucket_id > ? AND coalesce(m.document, ?) NOT IN (?, ?) ORDER BY b.bucket_id LIMIT ?"
    )
    found: list[MarkedBucket] = []
    while True:
        after = found[-1].bucket_id if found else b""
        rows = db.execute(statement, (after, b"", mark, _RETIRED, _BUCKETS_PAGE)).fetchall()
        found += map(MarkedBucket._make, rows)
        if len(rows) < _BUCKETS_PAGE:
            return found


def _replace_mark(db: SqlSession, seen: MarkedBucket, mark: BucketMark | None, is_source: bool) -> bool:
    try:
        found = buckets.lock_mark(db, seen.bucket_id)
    except Missing:
        return True
    if found != seen.mark:
        return found == (mark and mark.encode())
    old = {} if seen.mark is None else {MARK_CONFIG: seen.mark}
    buckets.write_configs(db, seen.bucket_id, old, {} if mark is None else {MARK_CONFIG: mark.encode()})
    recorded_in = "" if seen.mark is None else parse_mark(seen.mark).queue
    if is_source and mark is not None and mark.queue not in ("", recorded_in):
        site_marks.enqueue(db, mark.queue, QueuedChange(b"", UNKNOWN_MS, seen.bucket_id, b"", ()))
    return True


# The queue.


def _queues(db: SqlSession) -> list[str]:
    found = [QUEUE_PREFIX]
    while True:
        ((name,),) = db.execute("SELECT min(queue) FROM task WHERE queue > ?", (found[-1],)).fetchall()
        if name is None or not name.startswith(QUEUE_PREFIX):
            return [each.removeprefix(QUEUE_PREFIX) for each in found[1:]]
        found.append(name)


def _newest_change_ms(db: SqlSession, queue: str) -> int:
    ((newest_ms,),) = db.execute("SELECT max(due_ms) FROM task WHERE queue = ?", (queue,)).fetchall()
    return -1 if newest_ms is None else int(newest_ms)


def _changes(db: SqlSession, queue: str, after: tuple[int, bytes], until_ms: int, limit: int) -> list[Task]:
    rows = db.execute(
        "SELECT task_id, due_ms, body FROM task INDEXED BY task_by_time "
        "WHERE queue = ? AND (due_ms, task_id) > (?, ?) AND due_ms <= ? ORDER BY due_ms, task_id LIMIT ?",
        (queue, *after, until_ms, limit),
    ).fetchall()
    return [Task(*row) for row in rows]


def _add_changes(db: SqlSession, queue: str, changes: Sequence[QueuedChange]) -> None:
    for change in changes:
        site_marks.enqueue(db, queue, change)


def _skip_changes(db: SqlSession, queue: str, after: tuple[int, bytes], count: int) -> tuple[int, bytes] | None:
    row = db.execute(
        "SELECT due_ms, task_id FROM task INDEXED BY task_by_time WHERE queue = ? AND (due_ms, task_id) > (?, ?) "
        "ORDER BY due_ms, task_id LIMIT 1 OFFSET ?",
        (queue, *after, count - 1),
    ).fetchone()
    return None if row is None else (row[0], row[1])


# Reads.


def _key_states(db: SqlSession, wanted: dict[Place, set[int]], query: str) -> list[KeyState]:
    """The newest version is read first. A number above it did not exist then, and a key has one null version."""
    results = {place: db.execute(f"{query} ORDER BY v.seq_down LIMIT 1", place) for place in wanted}
    newest = {place: [_stored(place, row) for row in result.fetchall()] for place, result in results.items()}
    older = {
        place: [
            db.execute(f"{query} AND v.seq_down = ?", (*place, SEQ_MAX - seq))
            for seq in sorted(wanted[place], reverse=True)
            if seq < found[0].version.seq
        ]
        for place, found in newest.items()
        if found
    }
    states = []
    for place, found in newest.items():
        for stored in (_stored(place, row) for result in older.get(place, ()) for row in result.fetchall()):
            if not (_is_null(stored) and any(map(_is_null, found))):
                found.append(stored)
        absent = wanted[place].difference(each.version.seq for each in found)
        states.append(KeyState(*place, tuple(found), tuple(sorted(absent))))
    return states


def _is_null(stored: VersionWithPage) -> bool:
    return stored.version.version_id == NULL_VERSION


def _stored(place: Place, row: Row) -> VersionWithPage:
    version = version_of(*place, SEQ_MAX - row[0], row[6:], bool(row[1]))
    return VersionWithPage(version, first_page(version.ref_id, row[2:6]))


def _bucket_or_none(db: SqlSession, bucket_id: BucketId) -> Bucket | None:
    try:
        return buckets.by_id(db, bucket_id)
    except Missing:
        return None


def _named_configs(db: SqlSession, bucket_id: BucketId) -> list[NamedConfig]:
    statement = "SELECT kind, name, document FROM bucket_config WHERE bucket_id = ? AND name <> '' ORDER BY kind, name"
    return [(kind, name, bytes(document)) for kind, name, document in db.execute(statement, (bucket_id,)).fetchall()]


def _usage(db: SqlSession) -> Usage:
    ((objects, size),) = db.execute(
        "SELECT coalesce(sum(u.objects), 0), coalesce(sum(u.bytes), 0) "
        f"FROM bucket b JOIN bucket_usage u ON u.bucket_id = b.bucket_id {site_marks.JOIN} "
        "WHERE m.document IS NULL OR m.document <> ?",
        (_RETIRED,),
    ).fetchall()
    return Usage(int(objects), int(size))


def _protected_bytes(db: SqlSession, column: str, value: object) -> int:
    ((size,),) = db.execute(
        "SELECT coalesce(sum(u.snapshot_bytes), 0) FROM bucket b JOIN bucket_usage u ON u.bucket_id = b.bucket_id "
        f"WHERE {column} = ? AND u.snapshot_bytes <> 0 AND (b.newest_snapshot = 0 "
        "OR EXISTS (SELECT 1 FROM snapshot s WHERE s.bucket_id = b.bucket_id AND s.origin = ?))",
        (value, ORIGIN_FOLLOWER),
    ).fetchall()
    return int(size)


# The deletion of a bucket at a former follower.


def _retire(db: SqlSession, retired: Bucket) -> None:
    buckets.begin_change(db, retired.bucket_id)
    statement = "SELECT 1 FROM snapshot WHERE bucket_id = ? AND origin <> ? LIMIT 1"
    if db.execute(statement, (retired.bucket_id, ORIGIN_FOLLOWER)).fetchone() is not None:
        raise BucketHasSnapshots("the bucket has snapshots; delete them first")
    buckets.require_empty(db, retired.bucket_id)
    _update_bucket(db, retired)
    _put_named(db, retired.bucket_id, ())


# The writes of a follower.


def _put_bucket(db: SqlSession, bucket: Bucket, named: Sequence[NamedConfig] | None, mark: bytes) -> None:
    bucket_id = bucket.bucket_id
    try:
        found = buckets.lock_mark(db, bucket_id)
    except Missing:
        buckets.create(db, bucket)
    else:
        if found != _RETIRED:
            site_marks.require_mark(found, mark)
        _update_bucket(db, bucket)
    if named is not None:
        _put_named(db, bucket_id, named)


def _update_bucket(db: SqlSession, bucket: Bucket) -> None:
    bucket_id = bucket.bucket_id
    rival = db.execute("SELECT 1 FROM bucket WHERE name = ? AND bucket_id <> ?", (bucket.name, bucket_id))
    if rival.fetchone() is not None:
        raise Conflict(f"the bucket name {bucket.name} is taken")
    before = buckets.by_id(db, bucket_id)
    db.execute(
        "UPDATE bucket SET name = ?, owner = ?, versioning = ?, object_lock = ? WHERE bucket_id = ?",
        (bucket.name, bucket.owner, bucket.versioning.value, bucket.object_lock, bucket_id),
    )
    buckets.write_configs(db, bucket_id, before.configs, bucket.configs)


def _put_named(db: SqlSession, bucket_id: BucketId, named: Sequence[NamedConfig]) -> None:
    db.execute("DELETE FROM bucket_config WHERE bucket_id = ? AND name <> ''", (bucket_id,))
    rows = [(bucket_id, *config) for config in named]
    db.executemany("INSERT INTO bucket_config (bucket_id, kind, name, document) VALUES (?, ?, ?, ?)", rows)


def _delete_retired(db: SqlSession, bucket_id: BucketId) -> None:
    site_marks.require_mark(buckets.lock_mark(db, bucket_id), _RETIRED)
    buckets.delete_rows(db, bucket_id)


def _write(db: SqlSession, bucket_id: BucketId, mark: bytes, writes: Sequence[KeyWrite], check: VersionCheck) -> None:
    db.lock_keys(bucket_id, *(write.key for write in writes))
    for key, added, amended, removed in writes:
        for version, content in added:
            insert = version_stacks.plan_copy(db, version, mark, check)
            if content is not None:
                references.commit_content(db, content, frozenset(), pinned=False)
            version_stacks.insert_version(db, insert)
        for version in amended:
            _amend(db, version, mark)
        for seq in removed:
            stack = version_stacks.read_copied_stack(db, bucket_id, key, mark)
            if (found := version_numbered(db, bucket_id, key, seq)) is not None:
                check(found)
                version_stacks.remove_version(db, stack, found)


def _amend(db: SqlSession, version: Version, mark: bytes) -> None:
    stack = version_stacks.read_copied_stack(db, version.bucket_id, version.key, mark)
    found = version_numbered(db, version.bucket_id, version.key, version.seq)
    if found is None or (found.ref_id, found.attributes.tier) != (version.ref_id, version.attributes.tier):
        raise Conflict("the version was changed concurrently")
    version_stacks.update_version(db, stack, found, version)
