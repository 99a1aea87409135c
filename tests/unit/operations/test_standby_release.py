"""No process keeps the disk of a failed standby from being unmounted."""

import errno
import os
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.standby.link import read_link
from app.operations.database import standbys
from app.operations.database.scrub_schedule import ACTIVE_STEPS, ScrubSchedule
from app.operations.database.standby_upkeep import StandbyUpkeep
from tests.support.stopped_server import Machine
from tests.support.storage.disk_faults import files_in_use
from tests.support.waiting import until


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    made = Machine(tmp_path, monkeypatch, "abcd")
    made.start()
    assert made.standbys() == ["a", "b"]
    yield made
    made.stop()


def test_idle_process_releases_a_standby_that_another_one_has_ended(machine):
    with machine.store() as store:
        store.note_put("test/two", b"")
        assert files_in_use(machine.root / "a")
        standbys.end_standby(machine.directory, read_link(machine.directory.database).standbys[0].attempt)
        until(lambda: not files_in_use(machine.root / "a"), 30)
        assert files_in_use(machine.root / "b")


def test_resting_standby_on_a_file_system_that_has_shut_down_is_ended(machine, monkeypatch):
    def failing(path, *arguments, **options):
        if Path(path).is_relative_to(machine.root / "a"):
            raise OSError(errno.EIO, "Input/output error")
        return open_file(path, *arguments, **options)

    open_file = os.open
    monkeypatch.setattr(ScrubSchedule, "is_due", lambda _: False)
    with closing(StandbyUpkeep(machine.in_use, Mock())) as resting:
        for _ in range(2 * ACTIVE_STEPS):
            resting.step(Mock())
        monkeypatch.setattr(os, "open", failing)
        resting.step(Mock())
    assert machine.standbys() == ["b"]
