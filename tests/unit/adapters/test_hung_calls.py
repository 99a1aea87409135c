"""How the workers of a file host publish calls that have not returned."""

from pathlib import Path

import pytest

from app.adapters.storage.hung_calls import HungCalls


def test_another_process_sees_a_device_until_it_is_withdrawn(tmp_path):
    worker = HungCalls(tmp_path)
    agent = HungCalls(tmp_path)
    worker.publish({"first", "second"})
    assert agent.device_ids() == {"first", "second"}
    worker.publish({"second"})
    assert agent.device_ids() == {"second"}


def test_entry_of_a_process_that_has_exited_is_removed(tmp_path):
    unused_pid = int(Path("/proc/sys/kernel/pid_max").read_text())
    (tmp_path / f"first.{unused_pid}").touch()
    assert HungCalls(tmp_path).device_ids() == set()
    assert not any(tmp_path.iterdir())


def test_device_recovers_although_the_report_of_another_one_failed(tmp_path):
    calls = HungCalls(tmp_path)
    with pytest.raises(FileNotFoundError):
        calls.publish({"first", "missing-folder/second"})
    assert calls.device_ids() == {"first"}
    calls.publish(set())
    assert calls.device_ids() == set()
