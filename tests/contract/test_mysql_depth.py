"""Work that must not grow with the depth of a stack, measured by the rows MariaDB's storage engine was asked for."""

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from app.adapters.metadata import background, buckets, mysql
from app.adapters.metadata.database import SEQ_MAX, VALUE_COLUMNS
from app.adapters.metadata.mysql import Pipeline
from app.core.model import NULL_VERSION, Versioning
from tests.contract import deep_stacks as depth
from tests.contract.deep_stacks import K, seq_id
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, chunk, new_id

pytestmark = pytest.mark.system

DEPTH = depth.DEPTH // 10
ROWS_MAX = 200  # of one operation
COUNTERS = "SHOW SESSION STATUS WHERE Variable_name LIKE 'Handler_read%'"


@pytest.fixture(scope="module")
def trips() -> Iterator[Pipeline]:
    """A stack of DEPTH versions over the null version, and as many chunks and references; never committed."""
    sql_server.shared().wipe()
    connection = sql_server.shared().connect()
    db = Pipeline(connection)
    db.begin()
    buckets.create(db, replace(bucket(), versioning=Versioning.ENABLED))
    row = (b"r" * 16, 4, "e" * 32, 5, "o" * 64, "STANDARD", None, 0, None)
    marks = ", ".join("?" * (len(row) + 4))
    db.executemany(
        f"INSERT INTO obj_version (bucket_id, key, seq_down, {VALUE_COLUMNS}, delete_marker) VALUES ({marks}, 0)",
        [(BUCKET, K, SEQ_MAX - seq, seq_id(seq) if seq > 1 else NULL_VERSION, *row) for seq in range(1, DEPTH + 1)],
    )
    db.execute(
        f"INSERT INTO obj_head (bucket_id, key, seq, {VALUE_COLUMNS}) VALUES ({marks})",
        (BUCKET, K, DEPTH, seq_id(DEPTH), *row),
    )
    db.execute("INSERT INTO obj_stack (bucket_id, key, null_seq, top_seq) VALUES (?, ?, 1, 0)", (BUCKET, K))
    db.executemany(
        "INSERT INTO chunk_ref (chunk_id, ref_id) VALUES (?, ?)", [(chunk("c"), new_id()) for _ in range(DEPTH)]
    )
    db.send()
    yield db
    mysql.drop_connection(connection)


def asked(db: Pipeline) -> int:
    return sum(int(count) for _, count in db.execute(COUNTERS))


@pytest.mark.parametrize("operation", depth.OPERATIONS.values(), ids=depth.OPERATIONS)
def test_the_rows_asked_for_on_a_deep_stack_are_bounded(
    trips: Pipeline, operation: Callable[[Pipeline], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(depth, "DEPTH", DEPTH)
    trips.execute("SAVEPOINT whole").fetchall()
    before = asked(trips)
    operation(trips)
    after = asked(trips)
    trips.execute("ROLLBACK TO whole").fetchall()
    assert after - before < ROWS_MAX


def test_scrub_resumes_within_chunk_with_many_references(trips: Pipeline) -> None:
    before = asked(trips)
    background.references_scrub_step(trips, (chunk("c"), b"\x80" * 16), 10)
    assert asked(trips) - before < ROWS_MAX
