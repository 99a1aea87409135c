"""The distribution of system tests limits clusters and loses no test."""

import random
from types import SimpleNamespace
from unittest import mock

import pytest

from tests.support.scheduling import BySharing


class Worker:
    """Like a process of xdist, it starts a test only when it knows the next one or is shutting down."""

    def __init__(self):
        self.gateway, self.pending, self.shutting_down = SimpleNamespace(id="worker"), [], False

    def send_runtest_some(self, indexes):
        assert not self.shutting_down
        self.pending += indexes

    def shutdown(self):
        self.shutting_down = True


@pytest.mark.parametrize(("clusters", "others"), [(1, 0), (3, 0), (9, 0), (9, 1), (20, 9), (5, 60), (0, 9)])
def test_every_test_runs_once_and_at_most_two_processes_run_clusters(clusters, others):
    tests = [f"tests/chaos/test_database.py::{number}" for number in range(clusters)]
    tests += [f"tests/chaos/test_disks.py::{number}" for number in range(others)]
    options = {"suite": "system", "clusters": 1, "tx": ["4*popen"]}
    scheduler = BySharing(mock.Mock(getoption=options.get, getvalue=options.get), mock.Mock())
    workers, chance, finished = [Worker() for _ in range(4)], random.Random(1), []
    for worker in workers:
        scheduler.add_node(worker)
        scheduler.add_node_collection(worker, tests)
    scheduler.schedule()
    while ready := [each for each in workers if len(each.pending) > (not each.shutting_down)]:
        limit = 1 if any("test_disks" in scope for scope in scheduler.workqueue) else 2
        assert sum(each.pending[0] < clusters for each in ready) <= limit
        worker = chance.choice(ready)
        finished.append(worker.pending.pop(0))
        scheduler.mark_test_complete(worker, finished[-1])
    assert sorted(finished) == list(range(len(tests)))
