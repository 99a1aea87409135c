"""The readiness check of a node whose workers or whose SQLite database are busy."""

import itertools
import os
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from gevent.event import Event

from app.config.settings import Settings
from app.core import limits
from app.core.partitions import UNSHARDED
from app.operations.node.data_dir import DataDir
from app.runtime import progress_timer
from app.runtime.stalls import BlockCounters, Completions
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


@pytest.mark.parametrize("cause", ["commits", "data", "standby", "device", "nothing"])
def test_a_write_advances_only_with_other_commits_or_the_writes_of_its_disks(node, tmp_path, monkeypatch, cause):
    places = {name: tmp_path / name for name in ("data", "standby", "device")}
    node.config.settings = Settings(
        data_dir=places["data"], standby_dirs=(str(places["standby"]),), devices=(str(places["device"]),)
    )
    log = Path(f"{DataDir(places['data']).database}-wal")
    log.parent.mkdir(parents=True)
    log.touch()
    steps, advanced = Counter(), Event()
    monkeypatch.setattr(BlockCounters, "of", lambda place: Mock(read=lambda: Completions(writes=steps[place.name])))

    def lease_take(*_):
        while not advanced.wait(0.01) and steps["nothing"] < 10:
            steps[cause] += 1
            if cause == "commits":
                os.utime(log, (steps[cause], steps[cause]))

    node.store.lease_take = lease_take
    with on_activity(advanced.set):
        Readiness(node.config, node.store, list).conditions()
    assert advanced.is_set() == (cause != "nothing")
