"""The periodic checks of a device read nothing while it is unchanged, and still notice every change."""

import itertools
import os
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.storage import device_state
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.journal import locked_journal
from app.adapters.storage.recovery import MARKER
from app.runtime.unchanged import WhileUnchanged
from tests.support.storage.file_host import guarded_at


@pytest.fixture
def device(tmp_path):
    """One that has been idle for some checks."""
    with closing(guarded_at(tmp_path, clock=itertools.count().__next__)) as device:
        for _ in range(6):
            device.check_health()
            device.maintain()
        yield device


def test_idle_device_reads_no_file_and_no_directory(device, monkeypatch):
    reads = Mock(side_effect=AssertionError("the disk was read"))
    with monkeypatch.context() as patched:
        for owner, name in ((os, "pread"), (os, "listdir"), (os, "scandir"), (Path, "read_text"), (Path, "read_bytes")):
            patched.setattr(owner, name, reads)
        device.check_health()
        device.maintain()
    assert (device.health().status, reads.call_count) == ("up", 0)


@pytest.mark.parametrize("change", ["marker", "state"])
def test_idle_device_notices_a_change_at_the_next_check(device, tmp_path, change):
    if change == "marker":
        (tmp_path / MARKER).write_text("{}")
    else:
        device_state.mark_damaged(DeviceFiles(tmp_path), "by the test")
    device.check_health()
    assert device.health().status == "down"


def test_idle_device_finishes_the_deletion_of_a_process_that_has_died(device, tmp_path):
    with locked_journal(DeviceFiles(tmp_path)) as journal:
        journal.is_unfinished = True
        journal.write()
    device.maintain()
    with locked_journal(DeviceFiles(tmp_path)) as journal:
        assert not journal.is_unfinished


def test_result_is_reused_only_once_another_change_would_have_another_timestamp(tmp_path):
    clock = Mock(return_value=0)
    cached, read = WhileUnchanged(clock), itertools.count().__next__
    assert [cached.get(tmp_path, read) for _ in range(3)] == [0, 1, 2]
    clock.return_value = 3
    assert [cached.get(tmp_path, read) for _ in range(3)] == [3, 3, 3]
