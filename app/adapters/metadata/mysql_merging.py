"""Runs one statement for several operations of a batch as a single MySQL statement, and divides its result.

The operations change different rows, so their order does not matter. A statement of a form that is not listed here is
run once for each operation, in the same round trip. Manual: docs/internals/metadata.md, section "Group commit".
"""

import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from operator import itemgetter
from typing import Any, Final

from app.adapters.metadata import buckets, references, site_marks, totals, version_stacks
from app.adapters.metadata.database import FOR_SHARE, VALUE_COLUMNS, Row, SqlSession
from app.adapters.metadata.mysql_dialect import Repeated, with_shard_column
from app.core.limits import SQL_STATEMENTS_MAX

Share = tuple[list[Row], int | None]
"""One operation's rows and row count. The count is None if it cannot be derived from the total."""
Shares = Callable[[], Sequence[Share]]
"""Waits for the server, and returns the shares in the order of the values."""
Merge = Callable[[SqlSession, Sequence[Any]], Shares]

COUNTERS: Final = (totals.ADD, buckets.ADD_USAGE)
"""Statements that only add to counters that no operation reads, in the order in which transactions lock them."""

_KEY_CONDITIONS: Final = {  # a condition that begins like this selects at most one row, or the uploads of one key
    **dict.fromkeys(("obj_head", "obj_stack", "upload"), "bucket_id = ? AND key = ?"),
    "obj_version": "bucket_id = ? AND key = ? AND seq_down = ?",
    "content": "ref_id = ? AND page = 0",
    "part": "upload_id = ? AND number = ?",
    "chunk": "chunk_id = ?",
    "chunk_ref": "chunk_id = ? AND ref_id = ?",
    "blob_gc": "blob_id = ?",
    **dict.fromkeys(("intent", "release_outbox"), "ref_id = ?"),
}
_WHERE: Final = r" WHERE (?P<condition>\w+ = \?(?: AND \w+ (?:= \?|= 0|IS NOT NULL))*)"
_INSERT: Final = re.compile(r"((?:INSERT|REPLACE) INTO [^?:]* VALUES )(\([^():]*\))( ON CONFLICT DO NOTHING|)")
_SELECT: Final = re.compile(rf"SELECT (?P<columns>[\w, ]+) FROM (?P<table>\w+){_WHERE}(?P<lock> /\*![A-Z ]+\*/|)")
_DELETE: Final = re.compile(rf"DELETE FROM (?!upload )(?P<table>\w+){_WHERE}")
_UPDATE: Final = re.compile(rf"UPDATE (?P<table>\w+) (?P<assignment>SET \w+ = \d){_WHERE}")
_COPY: Final = re.compile(rf"(?P<head>INSERT INTO [^?:]* FROM) (?P<table>\w+){_WHERE} ON CONFLICT DO NOTHING")
_BUCKET: Final = (
    f"SELECT b.versioning, b.epoch, b.newest_snapshot, m.document FROM bucket b {site_marks.JOIN} "
    f"WHERE b.bucket_id = ?{FOR_SHARE}"
)
_HEAD: Final = f"SELECT born, seq, {VALUE_COLUMNS} FROM obj_head WHERE bucket_id = ? AND key = ?{FOR_SHARE}"
_TERM: Final = "? * (document >= ?)"
_ADD_TERMS: Final = totals.ADD.replace(_TERM, "?")


class NotBatchable(Exception):
    """The batch must be rolled back, and each of its operations run in a transaction of its own."""


def execute_merged(db: SqlSession, statement: str, values: Sequence[Any]) -> Shares:
    """Issue `statement` for each of `values`."""
    merge = _merge_of(statement, bool(db.partition)) if len(values) > 1 else None
    if merge is not None:
        return merge(db, values)
    if statement.startswith("SELECT") and all(each == values[0] for each in values):
        shared = db.execute(statement, values[0])
        return lambda: [(shared.fetchall(), None)] * len(values)
    results = [db.execute(statement, each) for each in values]
    return lambda: [(result.fetchall(), result.rowcount) for result in results]


@lru_cache(maxsize=SQL_STATEMENTS_MAX)
def _merge_of(statement: str, is_spread: bool) -> Merge | None:
    special: dict[str, Merge] = {version_stacks.STACK_QUERY: _stacks, buckets.ADD_USAGE: _usage, totals.ADD: _totals}
    if statement in special:
        return special[statement]
    if statement == references.PUBLISH:  # its total would be ambiguous. A chunk that has a row now fails the batch
        statement = statement.partition(" ON CONFLICT")[0]
    if found := _INSERT.fullmatch(with_shard_column(statement) if is_spread else statement):
        return partial(_insert, f"{found[1]}?{found[3]}", found[2])
    found = next(filter(None, (form.fullmatch(statement) for form in (_SELECT, _DELETE, _UPDATE, _COPY))), None)
    if found is None or not found["condition"].startswith(_KEY_CONDITIONS.get(found["table"], "no condition")):
        return None
    # A scan, which the planner prefers for a small table, would wait for the rows of other transactions.
    table, condition = f"{found['table']} FORCE INDEX (PRIMARY)", found["condition"]
    if found.re is _SELECT:
        compared = ", ".join(re.findall(r"(\w+) = \?", condition))
        return partial(_select, f"SELECT {compared}, {found['columns']} FROM {table} WHERE ?{found['lock']}", condition)
    if found.re is _DELETE:  # accepts no hint, but a limit has the same effect
        return partial(_change, f"DELETE FROM {found['table']} WHERE ? LIMIT ?", condition)
    if found.re is _UPDATE:
        return partial(_change, f"UPDATE {table} {found['assignment']} WHERE ?", condition)
    return partial(_change, f"{found['head']} {table} WHERE ? ON CONFLICT DO NOTHING", condition)


def _insert(statement: str, row: str, db: SqlSession, values: Sequence[Any]) -> Shares:
    """Rows are sorted because all transactions lock chunks in the order of their ids."""
    result = db.execute(statement, (Repeated(row, ",", sorted(values, key=itemgetter(0))),))
    return lambda: [([], {0: 0, len(values): 1}.get(result.rowcount))] * len(values)


def _any_of(condition: str, values: Sequence[Any]) -> Repeated:
    """If all alternatives had the same first column, the planner might use only that, and lock every row of a bucket.
    So one is added with an empty id, which no row has."""
    return Repeated(condition, " OR ", [*values, (b"", *values[0][1:])])


def _change(statement: str, condition: str, db: SqlSession, values: Sequence[Any]) -> Shares:
    db.execute(statement, (_any_of(condition, values), len(values)))
    return partial(_uncounted, values)


def _select(statement: str, condition: str, db: SqlSession, values: Sequence[Any]) -> Shares:
    """Each row begins with the compared columns, which identify the operations that asked for it."""
    found: dict[tuple[Any, ...], list[Row]] = {tuple(each): [] for each in values}
    result, width = db.execute(statement, (_any_of(condition, list(found)),)), len(values[0])

    def shares() -> list[Share]:
        for row in result.fetchall():
            if row[:width] not in found:
                raise NotBatchable("the database returned a row that matches no operation")
            found[row[:width]].append(row[width:])
        return [(found[tuple(each)], None) for each in values]

    return shares


def _stacks(db: SqlSession, values: Sequence[Any]) -> Shares:
    """Two statements: in a join, the planner may read every head of the bucket."""
    (bucket_id,) = {bucket_id for _, bucket_id in values}
    bucket = db.execute(_BUCKET, (bucket_id,))
    heads = execute_merged(db, _HEAD, [(bucket_id, key) for key, _ in values])

    def shares() -> list[Share]:
        states = bucket.fetchall()
        return [([state + (rows[0] if rows else (None, None)) for state in states], None) for rows, _ in heads()]

    return shares


def _usage(db: SqlSession, values: Sequence[Any]) -> Shares:
    (row,) = {each[:2] for each in values}
    db.execute(buckets.ADD_USAGE, (*row, *map(sum, zip(*(each[2:] for each in values), strict=True))))
    return partial(_uncounted, values)


def _totals(db: SqlSession, values: Sequence[Any]) -> Shares:
    (row,) = {each[:2] for each in values}
    sums = [Repeated(_TERM, " + ", [each[at : at + 2] for each in values]) for at in range(2, len(values[0]) - 1, 2)]
    db.execute(_ADD_TERMS, (*row, *sums, values[0][-1]))
    return partial(_uncounted, values)


def _uncounted(values: Sequence[Any]) -> list[Share]:
    return [([], None)] * len(values)
