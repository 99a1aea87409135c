"""Group commit on a real MySQL or MariaDB server: same rows as single transactions, fewer statements, and failures."""

import random
from contextlib import closing
from functools import partial

import gevent
import pytest

from app.adapters.metadata import mysql, objects, references, uploads
from app.adapters.metadata.database import FOR_UPDATE
from app.adapters.metadata.mysql import MysqlStore, Pipeline
from app.adapters.metadata.mysql_batch import run_in_step
from app.core import limits
from app.core.errors import Conflict, Missing, S3Error, StoreError
from app.core.model import NULL_VERSION_REF, Task, Versioning, VersionRef
from app.core.partitions import partition_of
from app.ports.metadata import DeleteCurrent
from tests.support import sql_server
from tests.support.metadata_values import (
    BUCKET,
    bucket,
    chunked,
    drain,
    entry,
    inline,
    marker,
    new_id,
    part,
    snapshot,
    upload,
)
from tests.support.version_stacks import switch

pytestmark = pytest.mark.system

TABLES = (
    "obj_head obj_version obj_stack obj_past obj_held content chunk chunk_ref blob_gc release_outbox part upload task"
)
KEYS = [b"%d" % number for number in range(32)]


def new_store():
    sql_server.shared().wipe()
    store = MysqlStore(sql_server.shared().url(), 16)
    store.bucket_create(bucket())
    assert not store.totals_count_step(100)
    return store


@pytest.fixture
def store():
    with closing(new_store()) as opened:
        yield opened


@pytest.fixture
def sessions(store):
    """Two sessions outside the store's pool."""
    opened = [Pipeline(sql_server.shared().connect(), partition=partition_of(BUCKET)) for _ in range(2)]
    yield opened
    for session in opened:
        mysql.drop_connection(session.connection)


@pytest.fixture
def sent(monkeypatch):
    """The statements of each round trip."""
    trips, run = [], mysql.run_statements

    def recording(connection, text, statements):
        trips.append(text.split(";"))
        return run(connection, text, statements)

    monkeypatch.setattr(mysql, "run_statements", recording)
    return trips


def count(sent, statement):
    return sum(trip.count(statement) for trip in sent)


def if_absent(head):
    if head is not None:
        raise S3Error("PreconditionFailed")


def attempt(call, *args):
    try:
        return call(*args)
    except (S3Error, StoreError) as error:
        return type(error)


def together(call, arguments):
    return [job.get() for job in [gevent.spawn(attempt, call, each) for each in arguments]]


def announce(version):
    return {"events": [Task(version.key + b"/%d" % version.seq, 0, version.ref_id)]}


def random_wave(chance, wave, chunks, versions, upload_id):
    """Writes of different keys and parts, as (method, arguments), so that their order does not matter."""
    calls, known = [], list(chunks)
    for key in chance.sample(KEYS, 14):
        kind, check = chance.random(), chance.choice([None, None, None, if_absent])
        if kind < 0.2:
            calls.append(("delete_current", (BUCKET, key, marker(key), check, None, announce)))
        elif kind < 0.3:
            calls.append(("delete_version", (BUCKET, key, chance.choice([NULL_VERSION_REF, *versions[key]]), check)))
        else:
            chunks.append(entry(f"{wave}-{key}", chance.randrange(1, 999)))
            put = inline(key, key) if kind < 0.6 else chunked(key, chunks[-1])
            if kind < 0.6 or check:
                chunks.pop()
            elif known and kind > 0.9:
                chunks.pop()
                put = chunked(key, chance.choice(known)._replace(blob_id=new_id()), uploaded=kind > 0.98)
            versions[key].append(VersionRef(0, new_id()))
            version = put.version._replace(version_id=versions[key][-1].version_id)
            calls.append(("commit", (put._replace(version=version, check=check, announce=announce),)))
    parts = [part(upload_id, number, entry(f"part-{wave}-{number}")) for number in chance.sample(range(1, 9), 3)]
    return calls + [("part_commit", (each,)) for each in parts]


@pytest.mark.parametrize("seed", [1, 2])
def test_batches_leave_the_same_rows_as_single_transactions(seed, sent):
    chance, chunks, versions, started = random.Random(seed), [], {key: [] for key in KEYS}, upload(b"1")
    waves = [random_wave(chance, wave, chunks, versions, started.upload_id) for wave in range(24)]
    found, commits = [], []
    for run in (lambda call, arguments: [attempt(call, each) for each in arguments], together):
        with closing(new_store()) as store:
            store.upload_create(started)
            outcomes = []
            sent.clear()
            for wave, calls in enumerate(waves):
                if wave in (10, 17):
                    switch(store, Versioning.ENABLED if wave == 10 else Versioning.SUSPENDED)
                if wave in (5, 13):
                    store.snapshot_take(snapshot(f"s{wave}"))
                outcomes += run(lambda call, store=store: getattr(store, call[0])(*call[1]), calls)
            rows = store._database.read(lambda db: {t: set(db.execute(f"SELECT * FROM {t}")) for t in TABLES.split()})
            found.append((outcomes, rows, store.bucket_usage(BUCKET), store.chunk_totals()))
            commits.append(count(sent, "COMMIT"))
    assert found[0] == found[1]
    assert S3Error in found[0][0]
    assert [table for table, rows in found[0][1].items() if not rows] == []
    assert commits[1] < commits[0] / 2


def test_the_statements_of_a_batch_do_not_grow_with_its_size(store, sent):
    started = upload()
    store.upload_create(started)
    costs = {}
    for keys in (KEYS[:3], KEYS[3:]):
        writes = {
            "new key": lambda key: store.commit(inline(key)),
            "overwrite": lambda key: store.commit(chunked(key, entry(str(key)))),
            "duplicate": lambda key: store.commit(chunked(key, entry(str(key)), uploaded=False)),
            "deletion": lambda key: store.delete_current(BUCKET, key, marker(key)),
            "part": lambda key: store.part_commit(part(started.upload_id, int(key) + 1, entry(f"part {key}"))),
            "look-up": lambda key: store.chunks_live([entry(str(key)).chunk_id], BUCKET),
        }
        for name, write in writes.items():
            sent.clear()
            gevent.joinall([gevent.spawn(write, key) for key in keys], raise_error=True)
            assert count(sent, "START TRANSACTION") == (name != "look-up"), name
            assert costs.setdefault(name, list(map(len, sent))) == list(map(len, sent)), name
    assert len(costs["new key"]) == len(costs["deletion"]) == 2


def test_32_writers_use_at_most_a_quarter_of_a_transaction_for_each_write(store, sent):
    def write(key):
        for turn in range(10):
            store.bucket_get("bucket")
            store.commit(inline(b"%s/%d" % (key, turn)))

    together(write, KEYS)
    assert store.bucket_usage(BUCKET).objects == 320
    assert count(sent, "START TRANSACTION") <= 80


def test_a_lone_write_waits_for_no_batch(store, sent, monkeypatch):
    monkeypatch.setattr(limits, "SQL_BATCH_TURN_SECONDS_MAX", None)
    store.commit(inline(b"key"))
    assert len(sent) == 2


def test_a_refused_write_fails_alone_within_the_transaction(store, sent):
    old = store.commit(inline(b"0"))
    sent.clear()
    outcomes = together(store.commit, [chunked(key, entry(str(key)))._replace(check=if_absent) for key in KEYS[:4]])
    assert (count(sent, "COMMIT"), count(sent, "ROLLBACK")) == (1, 0)
    assert outcomes == [S3Error, *(store.current(BUCKET, key) for key in KEYS[1:4])]
    assert store.current(BUCKET, b"0") == old
    assert store.gc_counts().chunks == 3


def test_a_write_that_fails_after_changing_rows_fails_alone(store):
    lost = chunked(b"lost", entry("collected"), uploaded=False)
    outcomes = together(store.commit, [inline(b"a"), lost, chunked(b"b", entry("new"))])
    assert outcomes == [store.current(BUCKET, b"a"), Conflict, store.current(BUCKET, b"b")]
    assert [outcomes[0].seq, outcomes[2].seq, store.chunk_totals().references] == [1, 1, 1]


def test_writes_to_a_deleted_bucket_commit_nothing(store, sent):
    assert together(store.commit, [inline(key, bucket_id=bytes(16)) for key in KEYS]) == [Missing] * 32
    assert count(sent, "COMMIT") == 0


def test_one_conditional_write_of_two_gateways_wins(store):
    with closing(MysqlStore(sql_server.shared().url(), 16)) as other:
        puts = [
            partial(gateway.commit, chunked(key, entry(f"{key}{at % 3}"))._replace(check=if_absent))
            for key in KEYS
            for at, gateway in enumerate([store, other] * 2)
        ]
        winners = [each for each in together(lambda put: put(), puts) if each is not S3Error]
    assert winners == [store.current(BUCKET, key) for key in KEYS]
    assert store.gc_counts().chunks == 32


def test_a_key_that_stays_locked_blocks_neither_later_batches_nor_its_own(store, sessions):
    holder = sessions[0]
    holder.begin()
    holder.lock_keys(BUCKET, b"locked")
    holder.send()
    locked, sibling = (gevent.spawn(store.commit, inline(key)) for key in (b"locked", b"sibling"))
    gevent.idle()
    assert together(store.commit, map(inline, KEYS)) == [store.current(BUCKET, key) for key in KEYS]
    assert sibling.get().seq == 1
    assert not locked.ready()
    holder.rollback()
    assert locked.get().seq == 1


@pytest.mark.parametrize("neighbours", [2, 1000])
def test_a_batch_neither_reads_nor_waits_for_the_rows_of_other_keys(store, sessions, neighbours):
    together(store.commit, [chunked(key, entry(str(key))) for key in KEYS[:8]])
    other, db = sessions
    other.lock_keys = lambda *_: None  # so many keys would share lock rows with those of the batch
    other.begin()
    for key in (b"%d+" % number for number in range(neighbours)):
        objects.commit(other, chunked(key, entry(str(key))))
        uploads.create_upload(other, upload(key))
        references.queue_blob(other, entry(str(key)).chunk_id, new_id(), 0)
    other.send()

    def rows_read():
        return sum(int(value) for _, value in db.execute("SHOW SESSION STATUS LIKE 'Handler_read%'"))

    db.begin()
    before = rows_read()
    puts = [partial(objects.commit, commit=chunked(key, entry(f"new {key}"))) for key in KEYS[:4]]
    deletes = [
        partial(objects.delete_current, delete=DeleteCurrent(marker(key), None, None, None)) for key in KEYS[4:8]
    ]
    assert [member.refusal for member in run_in_step(db, puts + deletes)] == [None] * 8
    assert rows_read() - before < 200


def test_the_writes_of_a_batch_succeed_after_a_deadlock_on_shared_chunks(store, sessions, sent):
    """Garbage collection releases several contents in one transaction, so it locks chunks in any order."""
    low, high = sorted([entry("a"), entry("b")], key=lambda each: each.chunk_id)
    store.commit(chunked(b"original", low, high))
    collector, lock = sessions[0], f"SELECT 1 FROM chunk WHERE chunk_id = ?{FOR_UPDATE}"
    collector.begin()
    for _ in range(100):  # InnoDB rolls back the smaller transaction
        references.queue_blob(collector, low.chunk_id, new_id(), 0)
    collector.execute(lock, (high.chunk_id,)).fetchall()
    puts = [chunked(b"0", low, uploaded=False), chunked(b"1", high, uploaded=False)]
    writes = gevent.spawn(together, store.commit, puts)
    while sessions[1].execute(f"{lock} SKIP LOCKED", (low.chunk_id,)).fetchall():
        assert not writes.ready()
    collector.execute(lock, (low.chunk_id,)).fetchall()
    collector.commit()
    assert writes.get() == [store.current(BUCKET, key) for key in KEYS[:2]]
    assert (count(sent, "ROLLBACK"), store.chunk_totals().references, store.bucket_usage(BUCKET).objects) == (1, 4, 3)


def test_release_takes_far_less_than_one_round_trip_and_one_statement_for_each_object(store, sent):
    count = 1_000
    for number in range(count + 1):
        store.commit(chunked(b"k", entry(str(number))))
    sent.clear()
    drain(store)
    assert len(sent) < count * 0.1
    assert sum(map(len, sent)) < count * 0.2
    totals = store.chunk_totals()
    assert (store.gc_counts().blobs_waiting, totals.chunks, totals.references) == (count, 1, 1)
