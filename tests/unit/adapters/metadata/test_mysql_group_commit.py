"""When a batch closes. tests/contract/test_mysql_batches.py runs batches on a real server."""

import socket
import time
from types import SimpleNamespace

import gevent
import pytest
from gevent.socket import wait_write

from app.adapters.metadata.mysql_group_commit import BatchFormer, Footprint
from app.core import limits
from app.core.partitions import UNSHARDED


@pytest.mark.parametrize(
    ("earlier_writes", "busy_seconds_max", "expected"),
    [(2, 60, 1), (1, 60, 2), (2, 0, 2)],
    ids=["overlapping writes", "lone writes", "time limit"],
)
def test_a_busy_process_keeps_a_batch_open_only_while_writes_overlap(
    monkeypatch, earlier_writes, busy_seconds_max, expected
):
    monkeypatch.setattr(limits, "SQL_BATCH_BUSY_SECONDS_MAX", busy_seconds_max)
    former, transactions = BatchFormer(), []

    def run(work):
        transactions.append(work(SimpleNamespace(usage_slot=0, partition=0, shard=UNSHARDED)))

    def write_after(events):
        with socket.socket(type=socket.SOCK_DGRAM) as always_ready:
            for _ in range(events):
                wait_write(always_ready.fileno())
        former.submit(run, lambda db: None, Footprint(b"bucket"))

    gevent.joinall([gevent.spawn(write_after, 0) for _ in range(earlier_writes)], raise_error=True)
    transactions.clear()
    gevent.joinall([gevent.spawn(write_after, events) for events in (20, 0)], raise_error=True)
    assert len(transactions) == expected


def test_all_ready_writes_share_a_batch_even_if_the_event_loop_interrupts_them():
    former, transactions = BatchFormer(), []

    def write():
        until = time.monotonic() + gevent.getswitchinterval() / 10
        while time.monotonic() < until:
            pass
        former.submit(
            lambda work: transactions.append(work(SimpleNamespace(usage_slot=0, partition=0, shard=UNSHARDED))),
            id,
            Footprint(b"bucket"),
        )

    for count in (2, limits.SQL_BATCH_MAX):
        gevent.joinall([gevent.spawn(write) for _ in range(count)], raise_error=True)
    assert transactions == [2, limits.SQL_BATCH_MAX]
