"""Work that must not grow with the depth of a stack, measured by the steps SQLite's machine takes."""

import sqlite3
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from app.adapters.metadata import buckets
from app.adapters.metadata.database import SEQ_MAX, VALUE_COLUMNS
from app.adapters.metadata.sqlite import connect
from app.core.model import NULL_VERSION, Versioning
from migrations.run import migrate_sqlite
from tests.contract.deep_stacks import (
    DEPTH,
    OPERATIONS,
    K,
    seq_id,
)
from tests.support.metadata_values import BUCKET, OWNER, bucket, new_id

STEPS = 100  # the machine's steps are counted by so many
STEPS_MAX = 4_000  # of one operation; a walk over the stack would take a million


def deep(path: Path, depth: int) -> sqlite3.Connection:
    """A stack of `depth` versions over the null version; straight into the tables, as commits would leave it."""
    migrate_sqlite(path)
    db = connect(path)
    db.execute("BEGIN")
    buckets.create(db, replace(bucket(), versioning=Versioning.ENABLED))
    row = (b"r" * 16, 4, "e" * 32, 5, "o" * 64, "STANDARD", None, 0, None)
    marks = ", ".join("?" * (len(row) + 4))
    db.executemany(
        f"INSERT INTO obj_version (bucket_id, key, seq_down, {VALUE_COLUMNS}, delete_marker) VALUES ({marks}, 0)",
        ((BUCKET, K, SEQ_MAX - seq, seq_id(seq) if seq > 1 else NULL_VERSION, *row) for seq in range(1, depth + 1)),
    )
    db.execute(
        f"INSERT INTO obj_head (bucket_id, key, seq, {VALUE_COLUMNS}) VALUES ({marks})",
        (BUCKET, K, depth, seq_id(depth), *row),
    )
    db.execute("INSERT INTO obj_stack (bucket_id, key, null_seq, top_seq) VALUES (?, ?, 1, 0)", (BUCKET, K))
    db.execute("COMMIT")
    return db


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[sqlite3.Connection]:
    connection = deep(tmp_path_factory.mktemp("deep") / "zapfs.db", DEPTH)
    yield connection
    connection.close()


@pytest.mark.system
@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
def test_the_work_on_a_stack_of_a_hundred_thousand_is_bounded(
    db: sqlite3.Connection, operation: Callable[[sqlite3.Connection], object]
) -> None:
    steps = 0

    def count() -> int:
        nonlocal steps
        steps += STEPS
        return 0

    db.execute("BEGIN IMMEDIATE")
    try:
        db.set_progress_handler(count, STEPS)
        operation(db)
    finally:
        db.set_progress_handler(None, 0)
        db.execute("ROLLBACK")
    assert steps < STEPS_MAX


def test_one_more_bucket_reads_none_of_the_others(tmp_path: Path) -> None:
    """By the machine's steps: what an account's limit is asked with, and the bucket itself."""

    def steps(there: int) -> int:
        path = tmp_path / str(there)
        migrate_sqlite(path)
        db, found = connect(path), 0

        def count() -> int:
            nonlocal found
            found += 1
            return 0

        db.execute("BEGIN")
        for number in range(there):
            buckets.create(db, bucket(f"b{number}", new_id()))
        db.set_progress_handler(count, 1)
        assert buckets.count_buckets(db, OWNER) == there
        buckets.create(db, bucket("one-more", new_id()))
        db.set_progress_handler(None, 0)
        db.close()
        return found

    assert steps(2_000) - steps(10) < 3 * 2_000  # an entry of an index each: the next one, and one more
