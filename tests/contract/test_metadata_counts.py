"""Counting rows: a part at a time, and never a whole table because somebody asks."""

from pathlib import Path

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.model import GcCounts, Task
from app.ports.metadata import EVENT_QUEUE, MetadataStore
from app.services.background.counting import RowCounter
from migrations.run import migrate_sqlite
from tests.support.metadata_values import chunked, entry, new_id

CHUNKS, SHARED = 7, 3


@pytest.fixture
def filled(store: MetadataStore) -> MetadataStore:
    """Rows of every kind."""
    chunks = [entry(f"c{number}") for number in range(CHUNKS)]
    store.commit(chunked(b"all", *chunks))
    store.commit(chunked(b"some", *chunks[:SHARED], uploaded=False))
    store.commit(chunked(b"gone", entry("gone")))
    store.commit(chunked(b"gone", entry("kept")))
    attempts = [new_id() for _ in range(5)]
    for ref_id in attempts:
        store.intent_open(ref_id, 10)
    store.intent_abort(attempts[0])
    store.tasks_put(EVENT_QUEUE, [Task(new_id(), 0, b"") for _ in range(6)])
    store.tasks_put("others", [Task(new_id(), 0, b"")])
    return store


def test_counting_steps_of_any_size_give_correct_total(filled: MetadataStore) -> None:
    exact = filled.gc_counts()
    assert exact == GcCounts(4, 2, 0, CHUNKS + 2, CHUNKS + SHARED + 2)
    wanted = {name: getattr(exact, name) for name in GcCounts.__slots__} | {EVENT_QUEUE: 6}
    for kind, rows in wanted.items():
        for limit in (1, 2, rows or 1, rows + 1, 1_000):
            counted, after = filled.count_step(kind, (), limit)
            while after is not None:
                found, after = filled.count_step(kind, after, limit)
                counted += found
            assert counted == rows, (kind, limit)


@pytest.mark.parametrize("limit", [1, 2, 3, 1_000])
def test_content_bytes_count_every_page_and_repetition(store: MetadataStore, limit: int) -> None:
    repeated = [entry("repeated")] * (limits.MANIFEST_PAGE_ENTRIES + 1)
    store.commit(chunked(b"two pages", *repeated))
    store.commit(chunked(b"one page", entry("other")))
    total, after = store.content_bytes_step((), limit)
    while after is not None:
        found, after = store.content_bytes_step(after, limit)
        total += found
    assert total == sum(each.length for each in (*repeated, entry("other")))


def test_count_stops_at_given_bound(filled: MetadataStore) -> None:
    assert filled.gc_counts(3) == GcCounts(3, 2, 0, 3, 3)
    assert (filled.tasks_count(EVENT_QUEUE, 3), filled.tasks_count(EVENT_QUEUE), filled.tasks_count("others")) == (
        3,
        6,
        1,
    )


def test_small_counts_are_exact_and_large_counts_are_cached(
    filled: MetadataStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "COUNT_EXACT_ROWS", 5)
    monkeypatch.setattr(limits, "COUNT_STEP_ROWS", 2)
    counting = RowCounter(filled, lambda _: None)
    assert counting.rows() == GcCounts(4, 2, 0, 5, 5)
    counting.run()
    assert counting.rows() == GcCounts(4, 2, 0, CHUNKS + 2, CHUNKS + SHARED + 2)
    assert counting.events() == 6
    filled.commit(chunked(b"new", entry("new")))
    filled.intent_abort(new_id())
    assert counting.rows().chunks == CHUNKS + 2
    while filled.tasks_due(EVENT_QUEUE, 0, 3):
        filled.tasks_done(EVENT_QUEUE, [task.task_id for task in filled.tasks_due(EVENT_QUEUE, 0, 3)])
    assert counting.events() == 0


def test_asking_costs_the_same_with_many_rows_as_with_few(tmp_path: Path) -> None:
    migrate_sqlite(tmp_path / "zapfs.db")
    store = SqliteStore(tmp_path / "zapfs.db")
    counting = RowCounter(store)
    steps = [0]

    def stepped() -> None:
        steps[0] += 1

    costs = []
    reader, writer = store._database._reader, store._database._writer._db
    assert reader is not None
    for rows in (2_000, 100_000):
        writer.execute(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
            "INSERT OR IGNORE INTO chunk SELECT CAST(printf('%032d', i) AS BLOB), 'L', x'00', 1 FROM n",
            (rows,),
        )
        writer.execute("INSERT OR IGNORE INTO chunk_ref SELECT chunk_id, x'01' FROM chunk")
        steps[0] = 0
        reader.set_progress_handler(stepped, 100)
        counting.rows()
        counting.events()
        reader.set_progress_handler(None, 0)
        costs.append(steps[0])
    assert costs[1] <= costs[0] * 1.1
    store.close()
