"""Finds rows that a Reshard would separate from the rows that they belong to, or that are on the wrong shard."""

from collections.abc import Callable, Iterator

from pymysql.cursors import Cursor

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_dump import query
from app.adapters.metadata.task_partitions import QueueKind, queue_kind, task_partition
from app.core.partitions import Shard, partition_of

_BY_BUCKET = ("bucket", "bucket_config", "bucket_usage", "obj_stack", "obj_past", "obj_held")
_IDS = {
    **dict.fromkeys(_BY_BUCKET, ("bucket_id",)),
    **dict.fromkeys(("obj_head", "obj_version"), ("bucket_id", "ref_id")),
    **dict.fromkeys(("content", "intent", "release_outbox", "chunk_ref"), ("ref_id",)),
    "snapshot": ("bucket_id", "snapshot_id"),
    "upload": ("bucket_id", "upload_id"),
    "part": ("upload_id", "ref_id"),
}
_ANYWHERE = ("chunk", "blob_gc", "task", "key_lock", "note", "lease", "partition_identity", "partition_position")
_FIRST = ("blob_quarantine", "bucket_name", "write_position")
_JOINS = {
    "a reference without its chunk": "chunk_ref r LEFT JOIN chunk c ON c.chunk_id = r.chunk_id AND c.shard = r.shard "
    "WHERE c.chunk_id IS NULL",
    "a queued blob apart from its chunk": "blob_gc g JOIN chunk c ON c.blob_id = g.blob_id WHERE c.shard <> g.shard",
}
_ID_BYTES = 16
_TOTALS = b"chunk totals"


def misplaced_rows(url: str) -> list[str]:
    """A description of each such row of a database."""
    address = mysql.parse_mysql_url(url)
    found = []
    for shard in mysql.list_shards(address):
        with mysql.cursor(address.of_shard(shard)) as cursor:
            if cursor.connection.is_vitess:
                cursor.execute("SET workload = OLAP")
            found += [f"shard {shard.name}: {problem}" for problem in _problems(cursor, shard)]
    return found


def _problems(cursor: Cursor, shard: Shard) -> Iterator[str]:
    def check(table: str, columns: str, is_right: Callable[..., bool]) -> Iterator[str]:
        for value, *row in query(cursor, f"SELECT DISTINCT shard, {columns} FROM {table}"):
            partition, rest = divmod(value, 2**56)
            if rest or partition not in shard.partitions or not is_right(partition, *row):
                yield f"{table} has {row} in partition {partition}"

    for table, columns in _IDS.items():
        yield from check(table, ", ".join(columns), _has_ids)
    for table in _ANYWHERE:
        yield from check(table, "1", lambda *_: True)
    for table in _FIRST:
        yield from check(table, "1", lambda partition, _: not partition)
    for table in ("partition_identity", "partition_position"):
        yield from check(table, "number", int.__eq__)
    yield from check("task", "queue, task_id", _has_task)
    for what, rows in _JOINS.items():
        if query(cursor, f"SELECT 1 FROM {rows} LIMIT 1"):
            yield what


def _has_ids(partition: int, *ids: bytes) -> bool:
    """Delete markers have no content. The chunk totals are in the first partition of the shard that they count."""
    if ids[0].startswith(_TOTALS):
        return partition == next(iter(ids[0].removeprefix(_TOTALS)), 0)
    return all(partition_of(some_id) == partition for some_id in ids if len(some_id) == _ID_BYTES)


def _has_task(partition: int, queue: str, task_id: bytes) -> bool:
    return queue_kind(queue) is QueueKind.EVENTS or task_partition(queue, task_id) == partition
