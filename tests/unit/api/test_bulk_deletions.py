"""Concurrent bulk deletions wait for their part of the commit queue, and a 200 means that every key was deleted."""

import gevent
import pytest

from app.adapters.metadata import sqlite
from app.core.errors import Overloaded, result_or_error
from app.services.context import ObjectRef
from app.services.s3 import objects
from app.services.s3.bulk_deletions import BulkDeletions
from app.services.s3.objects import DeleteRequest
from tests.support.in_process_s3 import InProcessS3
from tests.support.in_process_server import OWNER
from tests.support.job_server import JobServer
from tests.support.waiting import until

KEYS = [f"k{number}" for number in range(65)]


@pytest.fixture
def budget(monkeypatch):
    budget = BulkDeletions()
    monkeypatch.setattr(objects, "BULK_DELETIONS", budget)
    return budget


@pytest.fixture
def server(tmp_path, budget):
    server = JobServer(tmp_path)
    server.enable_versioning()
    yield server
    server.zapfs.close()


def delete(server, keys):
    entries = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
    document = f"<Delete>{entries}</Delete>".encode()
    return InProcessS3(server).send(OWNER.access_key_id, "POST", "/bucket?delete", None, document)


def waiting_in(budget):
    return budget.large.waiting + budget.small.waiting


def test_burst_deletes_every_key_and_leaves_room_for_puts(server, budget, monkeypatch):
    monkeypatch.setattr(sqlite, "COMMIT_QUEUE_MAX", 300)
    monkeypatch.setattr(objects, "_OVERLOAD_SECONDS_MAX", 0)
    requests = [gevent.spawn(delete, server, [f"{number}/{key}" for key in KEYS]) for number in range(20)]
    most_waiting = puts = 0
    while not all(request.ready() for request in requests):
        server.put("small")
        puts += 1
        most_waiting = max(most_waiting, waiting_in(budget))
    replies = [request.get() for request in requests]
    assert {(reply.status, reply.body.count(b"<Deleted>")) for reply in replies} == {(200, len(KEYS))}
    assert sum(version.delete_marker for version in server.versions()) == 20 * len(KEYS)
    assert min(puts, most_waiting) > 1
    assert (waiting_in(budget), budget.large.used) == (0, 0)


def test_an_access_key_that_holds_all_places_does_not_shut_out_another(server, budget):
    budget.large.wait_seconds_max = 0.01
    with budget.large.taken(budget.large.size, "other"):
        assert delete(server, KEYS).body.count(b"<Deleted>") == len(KEYS)
        with pytest.raises(Overloaded), budget.large.taken(1, "other"):
            pass
    assert budget.large.used == 0


def test_refused_request_deletes_nothing_and_small_ones_continue(server, budget):
    budget.large.wait_seconds_max = 0.01
    with budget.large.taken(budget.large.size), budget.large.taken(budget.large.reserve, "other"):
        reply = delete(server, KEYS)
        assert (reply.status, b"<Code>SlowDown</Code>" in reply.body) == (503, True)
        assert server.versions() == []
        assert delete(server, KEYS[:2]).body.count(b"<Deleted>") == 2


def test_request_whose_client_has_left_while_it_waited_deletes_nothing(server, budget):
    call = server.call()._replace(has_client_left=lambda: True)
    with budget.small.taken(budget.small.size):
        request = gevent.spawn(
            result_or_error, lambda: server.zapfs.deleting.delete_many(call, [DeleteRequest(ObjectRef("bucket", b"k"))])
        )
        until(lambda: waiting_in(budget))
    assert isinstance(request.get(), Overloaded)
    assert server.versions() == []


def refuse(server, monkeypatch, times):
    """The database refuses the key "k1" this many times."""
    delete_current, refusals = server.store.delete_current, iter(range(times))

    def delete_or_refuse(bucket_id, key, *rest):
        if key == b"k1" and next(refusals, None) is not None:
            raise Overloaded("too many changes are waiting for the database")
        return delete_current(bucket_id, key, *rest)

    monkeypatch.setattr(server.store, "delete_current", delete_or_refuse)


def test_key_waits_for_a_queue_that_other_writes_have_filled(server, monkeypatch):
    refuse(server, monkeypatch, 2)
    assert delete(server, KEYS).body.count(b"<Deleted>") == len(server.versions()) == len(KEYS)


def test_key_that_is_refused_for_too_long_fails_the_whole_request(server, monkeypatch):
    monkeypatch.setattr(objects, "_OVERLOAD_SECONDS_MAX", 0)
    refuse(server, monkeypatch, 1)
    assert delete(server, KEYS).status == 503


def test_job_waits_with_the_other_bulk_deletions(server, budget):
    server.fill("a", "b")
    with budget.small.taken(budget.small.size):
        job = gevent.spawn(server.run, "delete")
        until(lambda: waiting_in(budget) == 2)
        assert len(server.contents()) == 2
    assert job.get().state == "succeeded"
    assert server.contents() == {}
