"""Requests that read one bucket at a time share reads, and each sees what was acknowledged before it."""

from dataclasses import replace

import gevent
import pytest
from gevent.event import Event

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import FreshBucketResolver
from app.core.errors import Missing, Unavailable
from app.core.model import Bucket
from tests.support.metadata_values import bucket


class Table:
    """A bucket's row, read when `gate` opens; `reads` that began."""

    def __init__(self) -> None:
        self.row: Bucket | None = bucket()
        self.reads = 0
        self.gate = Event()

    def read(self, name: str) -> Bucket:
        self.reads += 1
        row = self.row
        assert self.gate.wait(10)
        if row is None:
            raise Missing(name)
        return row


@pytest.fixture
def table() -> Table:
    return Table()


def readers(resolver: FreshBucketResolver, table: Table, count: int) -> list["gevent.Greenlet[..., Bucket]"]:
    begun = [gevent.spawn(resolver.get, "bucket", table.read) for _ in range(count)]
    gevent.sleep(0)
    return begun


def test_callers_arriving_during_read_share_next_read_and_see_changes(table: Table) -> None:
    resolver = FreshBucketResolver()
    [first] = readers(resolver, table, 1)
    table.row = replace(bucket(), region="changed")
    later = readers(resolver, table, 20)
    assert table.reads == 1
    table.gate.set()
    assert first.get(timeout=10).region == bucket().region
    assert {one.get(timeout=10).region for one in later} == {"changed"}
    assert table.reads == 2


def test_failed_read_is_not_shared(table: Table) -> None:
    resolver = FreshBucketResolver()
    [first] = readers(resolver, table, 1)
    table.row = None
    later = readers(resolver, table, 3)
    table.gate.set()
    assert first.get(timeout=10) == bucket()
    gevent.joinall(later, timeout=10)
    errors = [one.exception for one in later]
    assert [type(error) for error in errors] == [Missing] * 3
    assert len({id(error) for error in errors}) == 3


def test_a_request_that_ends_while_others_wait_for_its_read_takes_none_with_it(table: Table) -> None:
    resolver = FreshBucketResolver()
    readers(resolver, table, 1)
    leader, *others = readers(resolver, table, 3)
    leader.kill()
    table.gate.set()
    assert [one.get(timeout=10) for one in others] == [bucket()] * 2
    assert readers(resolver, table, 1)[0].get(timeout=10) == bucket()


def test_a_read_that_takes_long_holds_up_no_other(table: Table, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mysql, "BUCKET_TURN_SECONDS_MAX", 0.01)
    resolver = FreshBucketResolver()

    def hang(name: str) -> Bucket:
        table.gate.wait()
        raise Unavailable(name)

    slow = gevent.spawn(resolver.get, "bucket", hang)
    gevent.sleep(0)
    assert resolver.get("bucket", lambda name: bucket()) == bucket()
    table.gate.set()
    with pytest.raises(Unavailable):
        slow.get(timeout=10)
