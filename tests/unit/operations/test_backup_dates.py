"""A backup or checkpoint is dated when its snapshot opens, however long the preparations took."""

from contextlib import closing

import pytest

from app.backup.procedures import checkpoints, server_backups
from app.backup.procedures.checkpoint_copies import CheckpointCopies
from app.backup.procedures.checkpoints import Checkpoints
from app.backup.procedures.source import MetadataSource
from app.backup.rules.manifests import copy_name
from app.backup.stores.checkpoints import read_folder
from app.backup.stores.repository import Repository
from app.operations.clock import now_ms
from app.services.background.holds import read_holds
from tests.scale.checkpoints import finish, machine_at, source_of
from tests.support.backup.backed_up_server import BackedUpServer

MINUTE_MS = 60_000


@pytest.fixture
def slow(monkeypatch):
    """Makes each call of a method take a minute on the clock of a module. Returns the times at which they ended."""

    def slow_down(module, owner, name):
        def call(*arguments):
            ended_ms.append(module.now_ms() + MINUTE_MS)
            return method(*arguments)

        method, ended_ms = getattr(owner, name), []
        monkeypatch.setattr(module, "now_ms", lambda: now_ms() + len(ended_ms) * MINUTE_MS)
        monkeypatch.setattr(owner, name, call)
        return ended_ms

    return slow_down


def test_backup_and_the_hold_in_its_snapshot_are_dated_after_a_wait_for_the_destination(tmp_path, monkeypatch, slow):
    def live(*arguments):
        opened.append((ended_ms[-1], read_holds(server.store)[-1].created_ms))
        return open_live(*arguments)

    open_live, opened = MetadataSource._live, []
    monkeypatch.setattr(MetadataSource, "_live", live)
    with closing(BackedUpServer(tmp_path, server_backup_metadata_only=True)) as server:
        ended_ms = slow(server_backups, Repository, "list_backups")
        job = server.writer.start_backup(server.writer.destination(""))
        started_ms = job.started_ms
        assert server.wait(job).error == ""
        ((waited_until_ms, hold_ms),) = opened
        assert job.started_ms == started_ms < waited_until_ms <= job.created_ms == hold_ms
        assert job.result["name"] == copy_name(hold_ms, 1)
        assert [hold.created_ms for hold in read_holds(server.store)] == [hold_ms]


def test_checkpoint_is_dated_after_the_verification_of_the_previous_one(tmp_path, slow):
    with machine_at(tmp_path) as machine:
        machine.start()
        with source_of(machine) as source:
            ended_ms = slow(checkpoints, CheckpointCopies, "prepare")
            schedule = Checkpoints(source, None)
            for sequence in (1, 2):
                finish(job := schedule.start())
                name = copy_name(job.created_ms, sequence)
                manifest = read_folder(machine.directory.root).manifests[machine.directory.root / "checkpoints" / name]
                assert job.started_ms < ended_ms[-1] <= manifest.created_ms == job.created_ms
                assert (job.result["name"], manifest.name, len(manifest.layers)) == (name, name, sequence)
