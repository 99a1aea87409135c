"""Background work notices the clients of other processes, and shares its time with other background work."""

import os
from contextlib import ExitStack, closing

import gevent
import pytest

from app.adapters.storage import disk_budget
from app.adapters.storage.disk_budget import DiskBudget
from app.core import limits
from app.ports.storage import DiskPosition
from tests.support.storage.chunk_stores import name_of
from tests.support.storage.file_host import guarded_at
from tests.support.waiting import until


@pytest.fixture
def other_process(tmp_path):
    """Makes budgets with descriptors of their own, which is all that distinguishes processes."""

    def make(clock=float):
        directory = os.open(tmp_path, os.O_RDONLY)
        stack.callback(os.close, directory)
        return stack.enter_context(closing(DiskBudget(directory, clock)))

    with ExitStack() as stack:
        yield make


def test_only_requests_of_clients_reduce_the_budget_and_only_for_a_while(tmp_path, other_process, monkeypatch):
    monkeypatch.setattr(disk_budget, "_ACTIVE_SECONDS", 0.2)
    budget, blob_id = other_process(), name_of(1).blob_id
    with closing(guarded_at(tmp_path)) as device:
        device.put_bulk([(name_of(1), memoryview(b"x"))])
        device.scrub(DiskPosition(), 1)
        device.read_bulk([blob_id])
        device.verify(blob_id)
        assert budget.request_bytes() == limits.BULK_BYTES_MAX
        device.open(blob_id).close()
        assert budget.request_bytes() == limits.MIB
        until(lambda: budget.request_bytes() == limits.BULK_BYTES_MAX)


@pytest.mark.parametrize("processes", [1, 2])
def test_all_background_work_together_takes_a_share_of_the_time(other_process, monkeypatch, processes):
    elapsed = []
    monkeypatch.setattr(gevent, "sleep", elapsed.append)
    other_process().clients.note()
    if processes > 1:
        other_process().run(bool)
    budget = other_process(lambda: sum(elapsed))
    for _ in range(100):
        budget.run(lambda: elapsed.append(0.01))
    assert 1 / sum(elapsed) == pytest.approx(0.4 / processes, rel=0.02)
