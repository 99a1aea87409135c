"""Checkpoints, backups and standbys write what has changed, and the schedule skips a server without changes."""

import os
import shutil
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.backup.procedures import checkpoints
from app.backup.procedures.checkpoints import Checkpoints
from app.operations.clock import now_ms
from tests.scale.checkpoints import MB, costs_at, finish, machine_at, measure, missed_counts, source_of
from tests.support.backup.backups import flip_bit
from tests.support.backup.scheduling import step

pytestmark = pytest.mark.system


@pytest.mark.parametrize("size", [MB, 10 * MB])
def test_bytes_written_do_not_depend_on_the_size_of_the_database(tmp_path, size):
    assert list(missed_counts(costs_at(tmp_path / "server", size, 5, measure), size, 5)) == []


@pytest.fixture
def schedule(tmp_path, monkeypatch):
    """Two hours after its first checkpoint."""
    with machine_at(tmp_path) as machine:
        machine.start()
        with source_of(machine) as source:
            finish((made := Checkpoints(source, None)).start())
            monkeypatch.setattr(checkpoints, "now_ms", Mock(return_value=now_ms() + 7_200_000))
            yield made


def test_unchanged_server_gets_no_checkpoint_and_is_not_overdue(schedule, monkeypatch):
    with monkeypatch.context() as patch:
        for access in ("open", "iterdir"):
            patch.setattr(f"pathlib.Path.{access}", Mock(side_effect=AssertionError))
        step(schedule, checkpoints.now_ms)
        assert (len(schedule.jobs.recent), schedule.gauges()["zapfs_checkpoint_age_seconds"][1]) == (1, 0)
    schedule._source.store.note_put("changed", b"")
    step(schedule, checkpoints.now_ms)
    finish(schedule.jobs.running)


def test_long_checkpoints_extend_the_interval(schedule):
    schedule._known = [one._replace(manifest=replace(one.manifest, duration_ms=600_000)) for one in schedule._known]
    schedule._source.store.note_put("changed", b"")
    step(schedule, checkpoints.now_ms)
    assert (schedule.jobs.running, schedule.gauges()["zapfs_checkpoint_interval_seconds"][1]) == (None, 30_000)


def test_damage_to_shared_files_is_a_condition(schedule, tmp_path):
    flip_bit(next(tmp_path.glob("data/checkpoints/*/*.blocks")), 30)
    with pytest.raises(AssertionError, match="1 of 1 copies were written: earlier checkpoints are damaged"):
        finish(schedule.start())
    assert list(schedule.conditions())
    finish(schedule.start())


def test_unchanged_server_replaces_a_deleted_checkpoint(schedule, tmp_path):
    shutil.rmtree(tmp_path / "data/checkpoints")
    step(schedule, checkpoints.now_ms)
    finish(schedule.jobs.running)
    assert list(tmp_path.glob("data/checkpoints/*/checkpoint.json"))


@pytest.mark.parametrize("is_silent", [False, True])
def test_unchanged_server_replaces_a_damaged_checkpoint(schedule, tmp_path, is_silent):
    before = (layer := next(tmp_path.glob("data/checkpoints/*/*.blocks"))).stat()
    flip_bit(layer, 30)
    os.utime(layer, ns=(0, before.st_mtime_ns if is_silent else 0))
    checkpoints.now_ms.return_value += 86_400_000 if is_silent else 0
    step(schedule, checkpoints.now_ms)
    with pytest.raises(AssertionError, match="1 of 1 copies were written: earlier checkpoints are damaged"):
        finish(schedule.jobs.running)
