"""The control state and the Raft log have synced every change that they acknowledge."""

import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from app.adapters.cluster.local import StateFileMirror, StateFileWriter
from app.adapters.cluster.state_journal import HEADER_BYTES, StateJournal, read_recovered_state
from app.adapters.kms.local import Sealer
from app.adapters.raft import log
from app.adapters.raft.log import StartMode
from app.backup.procedures import offline
from app.config.settings import Settings
from app.core.callbacks import do_nothing
from app.core.cluster import Account, Limits, PutRoot, Scope, SetLimits
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.credentials import RootCredentials
from app.operations.node.root_history import RootKeyHistory
from roles.control import control_plane

JOURNAL = "state.journal"  # its header, which tells followers what is acknowledged, is written after the sync
ROOT = PutRoot("root", Account("0" * 12, "0" * 64, "root", "", 0, root=True))


@pytest.fixture
def writer(tmp_path):
    with closing(StateFileWriter(tmp_path / "cluster", create=True)) as made:
        made.submit(ROOT)
        yield made


def test_new_control_state_is_durable(durable, tmp_path):
    with durable("state_file.replace_file"):
        StateFileWriter(tmp_path / "data/cluster", create=True).close()


def test_change_of_the_control_state_is_durable(durable, writer, tmp_path):
    journal = tmp_path / "cluster" / JOURNAL
    with durable("StateJournal.append", volatile=[JOURNAL]) as disk:
        assert not writer.submit(SetLimits("id", Scope("all"), Limits(objects=7))).error
    journal.write_bytes(disk.versions(journal)[-1])
    assert read_recovered_state(journal.parent) == writer.state()


def test_compaction_of_the_control_state_is_durable(durable, writer):
    with durable(apart=[("cluster/state", JOURNAL)]) as disk:
        writer.close()
    assert "state_file.replace_file" in disk.syncing_functions


def test_unacknowledged_end_of_the_journal_is_cut(durable, writer, tmp_path):
    journal = tmp_path / "cluster" / JOURNAL
    with durable("StateJournal.__init__", volatile=[JOURNAL]) as disk:
        StateJournal(journal, HEADER_BYTES).close()
    assert len(disk.versions(journal)[-1]) == HEADER_BYTES


def test_copy_of_the_managers_state_is_durable(durable, writer, tmp_path):
    with durable(), closing(StateFileMirror(tmp_path / "gateway/cluster")) as mirror:
        mirror.start(pytest.fail)
        mirror.save(writer.state())
    assert read_recovered_state(tmp_path / "gateway/cluster") == writer.state()


@pytest.mark.parametrize(
    "keys", ["", 'access_key = "FIRSTKEY"\nsecret_key = "first-secret"'], ids=["generated", "given"]
)
def test_seed_is_applied_only_once(durable, writer, tmp_path, keys):
    (seed := tmp_path / "iam.toml").write_text(f'[[account]]\nname = "first"\n{keys}')
    settings = Settings(data_dir=tmp_path, iam_seed=seed)

    def submit(command):
        assert not disk.unsynced(["secrets"]), "an interrupted seed would not be resumed"
        return writer.submit(command)

    cluster = SimpleNamespace(state=writer.state, submit=submit)
    with durable("control_plane.apply_seed", volatile=[JOURNAL]) as disk:
        control_plane.apply_seed(cluster, Sealer(bytes(32), os.urandom), CLOCK_AND_IDS, settings, do_nothing)


def test_restored_control_state_is_durable(durable, writer, tmp_path):
    with durable():
        offline.write_control_state(tmp_path / "restored/cluster", writer.state())


def test_history_of_root_keys_is_durable(durable, writer, tmp_path):
    history = RootKeyHistory(tmp_path / "secrets/history")
    history.record_removed(RootCredentials("access", "secret"))
    with durable():
        history.save(writer.state())


def test_raft_log_is_durable(durable, tmp_path):
    with durable():
        disk = log.DirectoryDisk(tmp_path / "manager/raft")
    with closing(disk):
        with durable("durable_files.write_durably"):
            journal, _ = log.open_log(disk, pytest.fail, StartMode.BOOTSTRAP, {"a": "127.0.0.1:1"})
        with durable():
            journal.setCurrentTerm(2, "a")
        with durable("DirectoryDisk.append", "Journal.sync"):
            journal.add(log.COMMAND_ENTRY + b"command", 2, 2)
            journal.sync()
        with (tmp_path / "manager/raft/journal").open("ab") as file:
            file.write(b"torn")
        with durable("DirectoryDisk.truncate"):
            log.open_log(disk, pytest.fail, StartMode.RESUME, {})
