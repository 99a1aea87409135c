"""Scheduled deletions of KMS keys, with a clock set by hand and the control state in real files."""

import base64
import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.adapters.cluster.state_file import encode_command
from app.adapters.cluster.state_machine import ControlStateMachine
from app.adapters.raft import RaftConfig, RaftNode, RaftRole, StartMode
from app.core.cluster import CreateKmsKey, KmsKey, SetKmsKeyState
from app.core.cluster.commands import DestroyKmsKey, ScheduleKmsKeyDestruction
from app.core.cluster.key_deletion import (
    key_deletion_conditions,
    waiting_deletion_conditions,
    with_unconfirmed_deletions,
)
from app.core.cluster.state import CHECKED_KEY_DELETION, KEY_DESTRUCTION
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.core.health.verdict import joined
from app.core.trusted_date import GapCauses
from app.services.background.key_deletion import KeyDestroyer
from app.services.context import CommandSubmitter, CredentialGenerator
from app.services.iam.iam import DryRunCluster
from app.services.kms import Keyring, KmsKeys
from tests.raft.process import addresses
from tests.support.in_process_server import InProcessServer
from tests.support.job_server import SSE_KMS, JobServer
from tests.support.restarts import restarting_after
from tests.support.waiting import eventually

DAY_S = 86_400


class KeyServer:
    """A server with the key "invoices", which has two versions."""

    def __init__(self, zapfs: InProcessServer, directory) -> None:
        self.zapfs, self.directory = zapfs, directory
        self.cluster = StateFileWriter(directory, create=True)
        self.keys = self.keys_of(self.cluster)
        self.keys.create("invoices", "alias/invoices")
        self.keys.rotate("invoices")
        self.keyring = Keyring(self.cluster.state, zapfs.accounts.sealer.open_material)
        self.restart()

    def keys_of(self, cluster) -> KmsKeys:
        commands = CommandSubmitter(cluster, self.zapfs.sources, CredentialGenerator(str, str, os.urandom))
        return KmsKeys(commands, self.zapfs.accounts.sealer.seal_material, "local")

    def restart(self) -> None:
        self.guard = self.zapfs.new_clock_guard()
        self.destroyer = KeyDestroyer(self.zapfs.store, self.cluster, self.guard, self.zapfs.sources.new_id, str)

    def state_after(self, days: float = 0, jump_days: float = 0) -> str:
        """Return the key's state after `days` have passed and the date has jumped by `jump_days`."""
        self.destroyer.run()
        self.zapfs.later(int((days + jump_days) * DAY_S))
        self.zapfs.clock_error_ms += int(jump_days * DAY_S) * 1000
        self.destroyer.run()
        return self.keys.find("invoices").state

    def warning(self) -> str:
        return joined(waiting_deletion_conditions(self.cluster.state(), self.zapfs.now_ms))


@pytest.fixture
def server(tmp_path) -> Iterator[KeyServer]:
    zapfs = InProcessServer(tmp_path)
    server = KeyServer(zapfs, tmp_path / "cluster")
    yield server
    server.cluster.close()
    zapfs.close()


def files_with(directory, materials) -> list[str]:
    texts = [base64.b64encode(material) for material in materials]
    return [file.name for file in directory.iterdir() if any(text in file.read_bytes() for text in texts)]


def test_material_is_destroyed_in_every_file_after_the_waiting_period(server):
    materials, follower = server.keys.find("invoices").versions, StateFileFollower(server.directory)
    server.keys.schedule_deletion("alias/invoices", 10)
    assert server.state_after(9.9) == "PendingDestruction"
    assert files_with(server.directory, materials)
    assert server.state_after(0.2) == "Deleted"
    assert files_with(server.directory, materials) == []
    follower.refresh()
    assert follower.state() == server.cluster.state() == StateFileFollower(server.directory).state()
    assert server.warning() == ""


def test_no_confirmation_ends_a_wait_that_a_wrong_clock_dated(server):
    server.guard.confirm()
    server.zapfs.later(-1_100 * DAY_S)  # the manager's clock
    server.keys.schedule_deletion("invoices", 7)
    server.zapfs.later(1_100 * DAY_S)
    assert server.state_after(1) == "PendingDestruction"
    server.restart()
    server.guard.confirm(GapCauses(downtime=True, vm_paused=True))
    assert server.state_after(5.9) == "PendingDestruction"
    assert server.state_after(0.2) == "Deleted"


def test_a_deletion_before_the_date_arrives_after_a_boot_gets_its_whole_wait(server):
    server.zapfs.clock_error_ms = server.zapfs.now_ms  # the uptime is 0
    server.keys.schedule_deletion("invoices", 7)
    server.state_after(0.1)
    server.state_after(jump_days=10)
    server.guard.confirm(GapCauses(downtime=True))
    assert server.state_after(6.8) == "PendingDestruction"
    assert server.state_after(0.2) == "Deleted"


def test_the_wait_that_an_earlier_release_has_measured_counts(server):
    server.keys.schedule_deletion("invoices", 7)
    server.zapfs.later(5 * DAY_S)
    note = f"kms/deletion/invoices/{server.keys.find('invoices').deletion_ms}"
    server.zapfs.store.note_put(note, b"%d" % server.zapfs.now_ms)
    assert server.state_after(1.9) == "PendingDestruction"
    assert server.state_after(0.2) == "Deleted"


def test_no_deletion_is_scheduled_while_the_date_is_in_doubt(server):
    server.zapfs.clock = server.guard
    server.guard.jump_ms()
    server.state_after(jump_days=-1_100)
    with pytest.raises(CommandRefused, match="1100 days back"):
        server.keys.schedule_deletion("invoices", 30)


def test_a_key_that_awaits_destruction_is_a_warning_until_that_is_cancelled(server):
    server.keys.schedule_deletion("invoices", 10)
    (condition,) = key_deletion_conditions(server.cluster.state(), server.zapfs.now_ms)
    assert (condition.code, condition.subject) == ("key_destruction_pending", "invoices")
    server.keys.set_enabled("invoices", True)
    assert list(key_deletion_conditions(server.cluster.state(), server.zapfs.now_ms)) == []


def test_a_deleted_key_cannot_be_used_restored_or_replaced(server):
    server.keys.schedule_deletion("invoices", 7)
    assert server.state_after(8) == "Deleted"
    for change in (
        lambda: server.keys.set_enabled("invoices", True),
        lambda: server.keys.set_enabled("invoices", False),
        lambda: server.keys.schedule_deletion("invoices", 7),
        lambda: server.keys.rotate("invoices"),
        lambda: server.keys.create("invoices"),
    ):
        with pytest.raises(CommandRefused, match=r"was deleted|exists"):
            change()
    with pytest.raises(S3Error, match="was deleted"):
        server.keyring.kms_key_version("invoices", 0)
    server.keys.create("successor", "alias/invoices")
    server.cluster.close()
    server.cluster = StateFileWriter(server.directory)
    assert server.cluster.state().kms_key("alias/invoices").key_id == "successor"


def test_a_cancelled_deletion_destroys_nothing(server):
    server.keys.schedule_deletion("invoices", 7)
    due_ms = server.keys.find("invoices").deletion_ms
    server.state_after(6)
    server.keys.set_enabled("invoices", True)
    assert server.cluster.submit(DestroyKmsKey("late", "invoices", due_ms)).error
    assert server.state_after(40) == "Enabled"
    assert server.zapfs.store.notes_scan("kms/", "", 9) == []


@pytest.mark.parametrize(("days", "jump_days", "reboots"), [(0, 400, False), (5, 2.5, False), (1, 30, True)])
def test_a_jump_of_the_clock_destroys_nothing_until_the_date_is_confirmed(server, days, jump_days, reboots):
    """The clock guard notices only the first of these."""
    server.keys.schedule_deletion("invoices", 7)
    server.state_after(days)
    if reboots:
        server.zapfs.boot_id = "second"
        server.restart()
    assert server.state_after(jump_days=jump_days) == "PendingDestruction"
    assert "gc resume --clock" in server.warning()
    server.zapfs.gc.resume(clock=True)
    assert server.state_after() == "PendingDestruction"
    server.zapfs.gc.resume(causes=GapCauses(downtime=True, vm_paused=True))
    assert server.state_after() == "Deleted"


def test_the_waiting_period_continues_after_a_restart(server):
    server.keys.schedule_deletion("invoices", 7)
    server.state_after(4)
    server.restart()
    assert server.state_after(3.1) == "Deleted"


def test_a_deletion_of_an_earlier_release_needs_a_confirmation(server):
    server.cluster.submit(SetKmsKeyState("old", "invoices", "PendingDeletion", server.zapfs.now_ms - 1))
    assert server.state_after(50) == "PendingDeletion"
    assert "awaits confirmation (invoices)" in server.warning()
    server.keys.schedule_deletion("invoices", 7)
    assert (server.state_after(6), server.warning()) == ("PendingDestruction", "")
    assert server.state_after(2) == "Deleted"


def test_a_restored_deletion_needs_a_confirmation(server):
    server.keys.schedule_deletion("invoices", 7)
    assert "awaits confirmation" in joined(
        key_deletion_conditions(with_unconfirmed_deletions(server.cluster.state()), 0)
    )


def test_an_unused_key_is_destroyed_without_consent(server):
    server.keys.schedule_deletion("invoices", 7, only_if_unused=True, is_checked=False)
    assert (server.state_after(6.9), server.warning()) == ("PendingDestruction", "")
    assert server.state_after(0.2) == "Deleted"


@pytest.mark.parametrize("is_late", [False, True])
def test_a_key_in_use_is_not_destroyed_without_consent(tmp_path, monkeypatch, is_late):
    monkeypatch.setattr("app.core.limits.SWEEP_ROWS", 1)
    monkeypatch.setattr("app.services.background.key_deletion._SCAN_PAGES", 1)
    objects = JobServer(tmp_path)
    server = KeyServer(objects.zapfs, tmp_path / "cluster")
    with closing(objects.zapfs), closing(server.cluster):
        key = objects.zapfs.accounts.key("named")
        server.cluster.submit(CreateKmsKey("create", key))
        server.keys.schedule_deletion(key.key_id, 7, only_if_unused=True, is_checked=False)
        if is_late:  # the upload commits after the first scan
            server.state_after(6)
        objects.fill("a", "b")
        objects.put("c", headers=SSE_KMS)
        server.state_after(2 if is_late else 0)
        for _ in range(2):
            server.restart()
            server.destroyer.run()
        assert "suspended, because objects are encrypted" in server.warning()
        server.state_after(8)
        assert server.keys.find(key.key_id).versions == key.versions
        server.keys.schedule_deletion(key.key_id, 7)
        server.state_after(7.1)
        assert (server.keys.find(key.key_id).state, server.warning()) == ("Deleted", "")


@pytest.mark.parametrize(("is_checked", "state"), [(True, "PendingDestruction"), (False, "PendingDeletion")])
def test_an_unchecked_deletion_awaits_confirmation_during_an_upgrade(server, is_checked, state):
    cluster = DryRunCluster(replace(server.cluster.state(), cluster_id="c" * 32, formats=CHECKED_KEY_DELETION - 1))
    server.keys_of(cluster).schedule_deletion("invoices", 7, only_if_unused=True, is_checked=is_checked)
    assert cluster.state().kms_keys["invoices"].state == state
    assert b"only_if_unused" not in encode_command(cluster.commands[0])


def test_a_cluster_with_older_nodes_gets_only_commands_that_they_know(server):
    cluster = DryRunCluster(replace(server.cluster.state(), cluster_id="c" * 32, formats=KEY_DESTRUCTION - 1))
    server.keys_of(cluster).schedule_deletion("invoices", 7)
    assert [(type(command), command.state) for command in cluster.commands] == [(SetKmsKeyState, "PendingDeletion")]


def test_the_log_of_a_manager_forgets_destroyed_material(tmp_path):
    def start() -> tuple[ControlStateMachine, RaftNode]:
        machine = ControlStateMachine(pytest.fail)
        node = RaftNode(config, machine, os.urandom, machine.destroyed_keys)
        assert eventually(lambda: node.status().role is RaftRole.LEADER)
        return machine, node

    config = RaftConfig("m0", addresses(1)["m0"], tmp_path, None, start=StartMode.BOOTSTRAP, election_ms=100)
    material, (machine, node) = os.urandom(48), start()
    try:
        node.propose(encode_command(CreateKmsKey("1", KmsKey("k", "arn", 1, (material,)))), 5)
        node.propose(encode_command(ScheduleKmsKeyDestruction("2", "k", 9)), 5)
        assert files_with(tmp_path, [material])
        node.propose(encode_command(DestroyKmsKey("3", "k", 9)), 5)
        node.propose(encode_command(CreateKmsKey("4", KmsKey("next", "arn", 1, (b"m",)))), 5)
    finally:
        node.close()
    assert files_with(tmp_path, [material]) == []
    before, (machine, node) = machine.state(), start()
    try:
        assert eventually(lambda: machine.state() == before)
    finally:
        node.close()


def test_an_unconfirmed_scan_does_not_prove_that_a_key_is_unused(server):
    server.keys.schedule_deletion("invoices", 7, only_if_unused=True, is_checked=False)
    server.state_after(6.9)
    with restarting_after(server.zapfs.store, "holders_walk"), pytest.raises(Unavailable, match="restarted"):
        server.state_after(0.2)
    assert server.keys.find("invoices").state == "PendingDestruction"
    assert server.state_after() == "Deleted"
