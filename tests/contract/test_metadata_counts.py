"""Counting rows: a part at a time, and never a whole table because somebody asks."""

from pathlib import Path
from random import Random

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.model import GcCounts, Task
from app.core.placement.savings import ChunkTotals
from app.core.space.measurements import QueuedBlobs, ReleaseSample
from app.ports.metadata import EVENT_QUEUE, MetadataStore
from app.services.background.counting import RowCounter, TotalsBuilder, are_totals_provisional
from app.services.leases import Lease
from migrations.run import migrate_sqlite
from tests.support.metadata_values import BUCKET, chunked, drain, entry, new_id, part, upload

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


def test_queues_are_measured_by_range_and_by_sample(filled: MetadataStore) -> None:
    assert filled.outbox_sample(10) == ReleaseSample(objects=2, chunk_bytes=100)
    drain(filled, now_ms=1_000, grace_ms=10)
    filled.commit(chunked(b"all", entry("new")))
    drain(filled, now_ms=2_000, grace_ms=10)
    queued = filled.blobs_measure(-(2**61), 2**61, 100)
    assert (queued.blobs, queued.first_ms, queued.last_ms) == (1 + CHUNKS - SHARED, 1_010, 2_010)
    assert sorted(queued.sample) == sorted(filled.blobs_due(3_000, 100))
    assert filled.blobs_measure(1_011, 2**61, 2)[:3] == (2, 2_010, 2_010)
    assert filled.blobs_measure(0, 1_010, 100) == QueuedBlobs()
    assert filled.quarantine_oldest_ms() == 0


def test_parts_of_an_aborted_upload_are_in_the_sample_of_unreleased_objects(store: MetadataStore) -> None:
    opened = upload()
    store.upload_create(opened)
    for number in (1, 2):
        store.part_commit(part(opened.upload_id, number, entry(f"p{number}")))
    store.upload_abort(opened.upload_id)
    assert store.outbox_sample(10) == ReleaseSample(objects=1, chunk_bytes=200)


def recount(store: MetadataStore, limit: int = 1_000) -> ChunkTotals:
    store.totals_reset()
    while store.totals_count_step(limit):
        assert not store.chunk_totals().is_complete
    return store.chunk_totals()


@pytest.mark.parametrize("limit", [1, 2, 3, 1_000])
def test_content_bytes_count_every_page_and_repetition(store: MetadataStore, limit: int) -> None:
    assert recount(store) == ChunkTotals(is_complete=True)
    repeated = [entry("repeated", 10)] * (limits.MANIFEST_PAGE_ENTRIES + 1)
    store.commit(chunked(b"two pages", *repeated))
    store.commit(chunked(b"one page", entry("other", 7)))
    assert store.chunk_totals() == ChunkTotals(2, 17, 2, 10 * len(repeated) + 7, True) == recount(store, limit)


def test_totals_are_exact_with_writes_and_collection_between_counting_steps(filled: MetadataStore) -> None:
    random = Random(1)
    for _ in range(40):
        chunks = [entry(f"n{number}", 10 + number) for number in random.sample(range(20), 3)]
        filled.commit(chunked(b"%d" % random.randrange(4), *chunks[:2]))
        filled.intent_open(attempt := new_id(), 10)
        filled.pin(attempt, [each.chunk_id for each in chunks])
        filled.publish(attempt, chunks[2:])
        filled.intent_abort(attempt)
        filled.outbox_step(0, 0, random.randrange(1, 14))
        filled.totals_count_step(3)
    assert filled.chunk_totals() == recount(filled)
    assert filled.chunk_totals().references == filled.gc_counts().chunk_references


def test_totals_are_counted_again_after_a_rolling_upgrade(filled: SqliteStore) -> None:
    builder = TotalsBuilder(filled, Lease(filled, "totals", "new", int, 1_000))
    filled.note_put("reads/old", b"0 0")
    builder.run()
    filled._database.change(
        lambda db: db.execute(
            "INSERT INTO chunk (chunk_id, state, blob_id, length) VALUES (?, 'L', ?, 1)", (bytes(32), new_id())
        )
    )
    assert (filled.chunk_totals().chunks, are_totals_provisional(filled)) == (CHUNKS + 2, True)
    filled.note_put("totals/gateway/old", b"0")
    builder.run()
    assert (filled.chunk_totals().chunks, are_totals_provisional(filled)) == (CHUNKS + 3, False)


def test_buckets_and_tasks_are_found_by_kind_and_prefix(filled: MetadataStore) -> None:
    filled.config_put(BUCKET, "inventory", "daily", b"", 1)
    (found,) = filled.buckets_configured("inventory", "", 9)
    assert filled.buckets_configured("inventory", found.name, 9) == filled.buckets_configured("lifecycle", "", 9) == []
    assert [filled.has_tasks(prefix) for prefix in ("oth", "f", "z")] == [True, False, False]
    filled.note_put("zone/a", b"")
    assert filled.prefixes_in_use(["oth", "f", "z"], ["oth", "zone/", "zz"]) == ({"oth"}, {"zone/"})


def test_count_stops_at_given_bound(filled: MetadataStore) -> None:
    assert filled.gc_counts(3) == GcCounts(3, 2, 0, 3, 3)
    assert (filled.tasks_count(EVENT_QUEUE, 3), filled.tasks_count(EVENT_QUEUE), filled.tasks_count("others")) == (
        3,
        6,
        1,
    )


def test_small_counts_are_exact_and_large_ones_come_from_counters_or_the_last_count(
    filled: MetadataStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "COUNT_EXACT_ROWS", 5)
    monkeypatch.setattr(limits, "COUNT_STEP_ROWS", 2)
    counting = RowCounter(filled, lambda _: None)
    assert counting.rows() == GcCounts(4, 2, 0, 5, 5)
    counting.run()
    recount(filled)
    assert counting.rows() == GcCounts(4, 2, 0, CHUNKS + 2, CHUNKS + SHARED + 2)
    assert counting.events() == 6
    filled.commit(chunked(b"new", entry("new")))
    filled.intent_abort(new_id())
    assert counting.rows().chunks == CHUNKS + 3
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
