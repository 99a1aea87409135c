"""A server never serves an outdated database or control state silently."""

import os
import shutil
from unittest.mock import Mock

import pytest

from app.operations.node.data_dir import CannotStart
from tests.model import start_mutants
from tests.model.start_world import World, start_until
from tests.support.stopped_server import Machine

STEPS = 25
SEEDS = (*range(12), 32, 36, 38, 48)  # the last ones have rare orders of failovers and interrupted starts


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.system) for seed in SEEDS[1:])])
def test_a_server_that_lacks_an_acknowledged_change_says_so(tmp_path, monkeypatch, seed):
    World(tmp_path, monkeypatch, seed).run(STEPS)


def kill_at_each_sync(tmp_path, monkeypatch, *, is_failover):
    machine = Machine(tmp_path / "server", monkeypatch, "abcd")
    machine.start()
    with machine.killed():
        machine.put("one")
    machine.set_limit(1, 2, 3)
    if is_failover:
        machine.lose("data")
    shutil.copytree(machine.root, tmp_path / "before", symlinks=True)
    failed, sync = machine.root / "data" if is_failover else None, Mock()
    with monkeypatch.context() as patch:
        for name in ("fsync", "fdatasync"):
            patch.setattr(os, name, sync)
        machine.start(failed)
    assert sync.call_count > 20
    for syncs in range(sync.call_count, 0, -1):
        shutil.rmtree(machine.root)
        shutil.copytree(tmp_path / "before", machine.root, symlinks=True)
        assert start_until(machine, syncs, failed)
        machine.lose(*(["a"] if is_failover else ["data", "b"]))
        machine.start()
        assert (machine.names(), machine.limit(), machine.pause()) == (["one"], 3, None), (
            f"changes were lost at {syncs}"
        )


@pytest.mark.system
@pytest.mark.parametrize("is_failover", [False, True], ids=["start", "failover"])
def test_a_start_may_be_killed_at_each_sync_before_further_disks_are_lost(tmp_path, monkeypatch, is_failover):
    kill_at_each_sync(tmp_path, monkeypatch, is_failover=is_failover)


@pytest.mark.system
@pytest.mark.parametrize(
    ("mutant", "finding"),
    [
        (start_mutants.half_is_silent, "an outdated start was silent"),
        (start_mutants.directories_are_counted, "refused although these disks may fail"),
        (start_mutants.any_return_ends_the_doubt, "} lost"),
        (start_mutants.accept_keeps_the_state_of_the_data_directory, "accept took another control state"),
        (start_mutants.first_directory_gets_the_id, "a start with all disks was refused"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_the_model_notices(tmp_path, monkeypatch, mutant, finding):
    def run_all():
        for seed in SEEDS:
            World(tmp_path / str(seed), monkeypatch, seed).run(STEPS)

    mutant(monkeypatch)
    with pytest.raises(AssertionError, match=finding):
        run_all()


@pytest.mark.system
@pytest.mark.parametrize("mutant", [start_mutants.witnesses_come_first, start_mutants.journal_is_replaced_first])
def test_the_kills_notice(tmp_path, monkeypatch, mutant):
    mutant(monkeypatch)
    with pytest.raises((CannotStart, AssertionError), match=r"but the server had reached|changes were lost"):
        kill_at_each_sync(tmp_path, monkeypatch, is_failover=False)
