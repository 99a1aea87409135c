"""An upload that is faster than the disks stores several chunks at once, and ends as one that stores them in turn."""

from contextlib import contextmanager

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.errors import DataUnavailable, S3Error
from app.core.limits import MIB
from app.core.machine_budget import MachineBudget
from app.services.placement import store
from app.services.storage.writer import PendingContent
from tests.support.in_process_server import BytesBody, noise
from tests.support.storage.spread_objects import spread_server, upload, upload_parts
from tests.support.storage.upload_races import let_others_run
from tests.support.waiting import until

CHUNK = limits.CHUNK_BYTES_MAX
DATA = noise(5 * CHUNK + 5)


class HeldPuts:
    """Each put of a chunk waits for its own event, until `release_all`. That of number `failing` then fails."""

    def __init__(self, zapfs, monkeypatch):
        self.events, self.failing, self._is_holding, self._put = [], None, True, zapfs.chunks.put
        monkeypatch.setattr(zapfs.chunks, "put", self._held_put)

    def _held_put(self, name, data):
        number = len(self.events)
        self.events.append(Event())
        if self._is_holding:
            self.events[number].wait()
        if number == self.failing:
            raise DataUnavailable("too few devices")
        self._put(name, data)

    def release_all(self):
        """The newest first."""
        self._is_holding = False
        for event in self.events[::-1]:
            event.set()
            let_others_run(5)


@pytest.fixture
def zapfs(tmp_path):
    with spread_server(tmp_path, "copies") as (server, _):
        yield server
        assert server.pool.lent_bytes == 0


@pytest.fixture
def puts(zapfs, monkeypatch):
    return HeldPuts(zapfs, monkeypatch)


@contextmanager
def uploading(zapfs, puts, body, at_once, **options):
    """Yields when the upload waits with so many puts, and then lets them end."""
    running = gevent.spawn(result_of, upload, zapfs, body, **options)
    until(lambda: len(puts.events) >= at_once)
    running.join(0.2)
    assert len(puts.events) == at_once
    yield running
    puts.release_all()
    running.join()


def result_of(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except (S3Error, DataUnavailable) as error:
        return error


def left_over(zapfs):
    zapfs.chunks.close()
    counts = zapfs.store.gc_counts()
    return counts.intents, counts.chunks, zapfs.blob_count()


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_four_chunks_are_stored_at_once_and_keep_their_order(zapfs, puts, is_encrypted):
    with uploading(zapfs, puts, BytesBody(DATA), 4, is_encrypted=is_encrypted):
        assert zapfs.pool.lent_bytes == 4 * CHUNK
    assert zapfs.get(b"k") == DATA
    zapfs.check()


def test_four_chunks_of_a_part_are_stored_at_once(zapfs, puts):
    running = gevent.spawn(upload_parts, zapfs, DATA)
    until(lambda: len(puts.events) == 4)
    puts.release_all()
    running.get()
    assert zapfs.get(b"k") == DATA


def test_memory_that_other_uploads_use_reduces_the_chunks(zapfs, puts):
    with zapfs.pool.take(CHUNK), uploading(zapfs, puts, BytesBody(DATA), 2):
        assert zapfs.pool.lent_bytes == limits.BUFFERS_AHEAD_BYTES


@pytest.mark.parametrize("reason", ["small machine", "background work"])
def test_one_chunk_is_stored_at_a_time_without_the_memory_or_a_client(zapfs, puts, monkeypatch, reason):
    if reason == "small machine":
        monkeypatch.setattr(store, "machine_budget", lambda: MachineBudget(1, 256 * MIB))
    else:
        zapfs.blobs.serves_clients = False
    with uploading(zapfs, puts, BytesBody(DATA), 1):
        assert zapfs.pool.lent_bytes == 2 * CHUNK


def test_chunk_that_repeats_one_in_progress_is_stored_once(zapfs, puts):
    data = DATA[:CHUNK] * 3
    with uploading(zapfs, puts, BytesBody(data), 1):
        pass
    assert (left_over(zapfs), zapfs.get(b"k") == data) == ((0, 1, 1), True)


def test_chunks_in_progress_are_pinned_with_the_others(zapfs, puts, monkeypatch):
    monkeypatch.setattr(limits, "UNPINNED_CHUNKS_MAX", 2)
    with uploading(zapfs, puts, BytesBody(DATA), 2):
        assert zapfs.store.gc_counts().intents == 0
    assert (left_over(zapfs), zapfs.get(b"k") == DATA) == ((0, 6, 6), True)
    zapfs.check()


@pytest.mark.parametrize("failing", [0, 2])
def test_failed_chunk_leaves_none_of_the_others(zapfs, puts, failing):
    with uploading(zapfs, puts, BytesBody(DATA), 4) as running:
        puts.failing = failing
        puts.events[failing].set()
        running.join(0.1)
    assert (type(running.value), left_over(zapfs)) == (DataUnavailable, (0, 0, 0))


@pytest.mark.parametrize(("ending", "sent", "at_once"), [("killed", None, 4), ("incomplete", 3 * CHUNK + 9, 3)])
def test_upload_that_ends_early_deletes_the_chunks_that_were_in_progress(zapfs, puts, ending, sent, at_once):
    with uploading(zapfs, puts, BytesBody(DATA, sent), at_once) as running:
        if ending == "killed":
            running.kill(block=False)
        running.join(0.1)
        assert not running.ready()
    assert left_over(zapfs) == (0, 0, 0)


def test_upload_whose_last_chunks_take_long_is_pinned(zapfs, puts, monkeypatch):
    with uploading(zapfs, puts, BytesBody(DATA[: CHUNK + 5]), 2) as running:
        monkeypatch.setattr(PendingContent, "_age_s", lambda _: limits.ATTEMPT_SECONDS_MAX + 1)
    assert (running.value, zapfs.get(b"k") == DATA[: CHUNK + 5]) == (None, True)


def test_upload_that_is_killed_while_it_is_pinned_leaves_no_intent(zapfs, monkeypatch):
    monkeypatch.setattr(limits, "UNPINNED_CHUNKS_MAX", 2)
    intent_open = zapfs.store.intent_open

    def open_and_kill(*arguments):
        intent_open(*arguments)
        running.kill(block=False)
        running.join(0.3)

    monkeypatch.setattr(zapfs.store, "intent_open", open_and_kill)
    running = gevent.spawn(upload, zapfs, BytesBody(DATA))
    running.join()
    assert (type(running.value), left_over(zapfs)[0]) == (gevent.GreenletExit, 0)
