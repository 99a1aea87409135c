"""The readiness check of a node whose workers or whose SQLite database are busy."""

import itertools
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from gevent.event import Event

from app.config.settings import Settings
from app.core import limits
from app.core.partitions import UNSHARDED
from app.operations.node.data_dir import DataDir
from app.runtime import progress_timer
from app.runtime.transfer_activity import on_activity
from roles.admin import readiness
from roles.admin.readiness import Readiness


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(progress_timer, "_POLL_SECONDS", 0.001)
    monkeypatch.setattr(limits, "PROBE_SECONDS_MAX", 0.15)
    connection = Mock(getresponse=lambda: SimpleNamespace(status=204))
    monkeypatch.setattr(readiness, "connect_locally", lambda *_, **__: connection)
    store = Mock(by_shard=lambda: {UNSHARDED: store})
    config = SimpleNamespace(settings=Settings(data_dir=tmp_path, disk_reserve_bytes=0), s3_port=0)
    return SimpleNamespace(config=config, store=store, connection=connection)


@pytest.mark.parametrize(("activity", "is_ready"), [(itertools.count().__next__, True), (int, False)])
def test_workers_that_respond_late_are_available_only_if_they_are_busy(node, activity, is_ready):
    node.connection.request = lambda *_, **__: Event().wait(0.5 if is_ready else 60)
    found = Readiness(node.config, node.store, list, activity).conditions()
    assert ("workers_unavailable" not in [condition.code for condition in found]) == is_ready


def test_a_write_that_waits_for_the_commits_of_other_processes_advances(node, tmp_path):
    log = DataDir(tmp_path).database.with_name(f"{DataDir(tmp_path).database.name}-wal")
    log.parent.mkdir(parents=True, exist_ok=True)
    log.touch()
    advanced = Event()

    def lease_take(*_):
        for second in range(1000):
            os.utime(log, (second, second))
            if advanced.wait(0.01):
                return

    node.store.lease_take = lease_take
    with on_activity(advanced.set):
        Readiness(node.config, node.store, list).conditions()
    assert advanced.is_set()
