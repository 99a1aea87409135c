"""A machine of a cluster has synced its keys, its membership and the state of its database member."""

import errno
import os
import runpy
from argparse import Namespace
from contextlib import closing
from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from app.adapters.galera.configuration import LocalAccess, MemberOptions
from app.adapters.galera.directory import MemberDirectory
from app.adapters.galera.server import MemberServer
from app.adapters.node_tls import TlsIdentity
from app.adapters.raft import log
from app.adapters.raft import node as raft_node
from app.adapters.raft.log import StartMode
from app.cli.node import enrolment, setup, shared, sole_voter, startup, survivor
from app.cli.node.plan import read_plan
from app.cli.serve.database_member import mark_first_start
from app.config.settings import Settings, resolve_settings
from app.core.callbacks import do_nothing
from app.core.cluster.database import DatabaseMark
from app.core.cluster.machines import Move
from app.core.cluster.shared_settings import SettingValues
from app.core.database_ballots import Ballot
from app.core.database_members import MemberLineage
from app.core.errors import Unavailable
from app.operations.database.gateway_database import RememberedMark
from app.operations.database.member_copies import SetAsideCopies
from app.operations.node import shared_files
from app.operations.node.data_dir import DataDir
from app.operations.node.node_directory import NodeDirectory
from app.operations.storage import last_check, replaced_disks
from app.services.census.suspects import Suspect
from deploy.docker import start_database
from roles.control import machine_link, manager_bootstrap
from roles.control.manager_agreement import ManagerAgreement
from roles.storage.node_devices import ProgressFile
from tests.support.server import ROOT

LINEAGE = MemberLineage("id", "branch")


@pytest.fixture
def settings(tmp_path):
    return resolve_settings({"data_dir": str(tmp_path / "new/node"), "devices": str(tmp_path / "disk")}, {})


@pytest.fixture
def plan(settings):
    enrolment.found_cluster(settings, "a", "127.0.0.1", None)
    return read_plan(settings)


@pytest.fixture
def member(tmp_path):
    made = MemberDirectory(tmp_path / "member", tmp_path / "disk/mysql")
    made.root.mkdir()
    return made


def receive_tables(directory):
    (directory / "zapfs").mkdir(parents=True)
    for name in ("ibdata1", "zapfs/chunk.ibd"):
        (directory / name).write_text(name)


def test_new_cluster_is_durable(durable, settings):
    with durable("enrolment._create_directory", apart=[("master.key", "node.json"), ("roster.json", "node.json")]):
        enrolment.found_cluster(settings, "a", "127.0.0.1", None)


def test_join_is_durable(durable, plan, tmp_path, monkeypatch):
    secrets = enrolment.JoinSecrets("c2VjcmV0", ("a2V5",), "password", "c2VjcmV0")
    client = Mock(probe_ports=Mock(return_value=()), join=Mock(return_value=Mock(secrets=secrets, roster=plan.roster)))
    monkeypatch.setattr(enrolment, "JoinClient", Mock(return_value=client))
    monkeypatch.setattr(enrolment, "port_check", MagicMock(s3_port=lambda *_: 0, connection_problems=lambda *_: ()))
    settings = resolve_settings({"data_dir": str(tmp_path / "second"), "devices": str(tmp_path / "disk")}, {})
    with durable():
        enrolment.join_cluster(settings, Mock(is_full=False), "b", "127.0.0.2", 0)


def test_tokens_and_settings_files_are_durable(durable, plan, tmp_path, monkeypatch):
    monkeypatch.setattr(setup, "_require", do_nothing)
    with durable():
        setup.enrol(Namespace(verb="init", address="", tokens_to=tmp_path / "new/tokens"), plan.settings)
    with durable():
        for role in plan.roles().values():
            role.write()


def test_request_to_continue_alone_is_confirmed_begun_or_cancelled(durable, plan, monkeypatch):
    for name in ("_require_last_voter", "_require_confirmation", "running_node"):
        monkeypatch.setattr(survivor, name, Mock())
    monkeypatch.setattr(startup, "_run_module", do_nothing)
    monkeypatch.setattr(startup, "responding_voters", Mock(side_effect=[[plan.machine], []]))
    for is_begun in (False, True):
        with durable():
            survivor.run(Namespace(never_restart=None), plan)
        with durable():
            startup._continue_alone(plan)
        assert plan.directory.alone_file.exists() == is_begun


def test_rotated_master_key_is_durable(durable, plan):
    with durable(apart=[("retired-master.key", "master.key")]):
        shared._replace_master_keys(plan.directory, ("new",))


def test_finished_move_is_durable(durable, plan):
    with durable():
        plan.directory.write_moves((Move(plan.machine.public_key, "127.0.0.9", "127.0.0.1"),))
    with durable("NodeDirectory.write_roster"):
        plan.directory.write_roster(plan.roster)


def test_shared_settings_are_durable(durable, tmp_path):
    values = SettingValues({"region": '"eu-1"'}, {"tls_cert-0": b"certificate"})
    with durable():
        shared_files.write_files(values, tmp_path / "shared")
    with durable():
        shared_files.export(SettingValues(), tmp_path / "exported")


def test_change_to_a_single_voter_is_durable(durable, plan):
    for role in plan.roles().values():
        role.write()
    member = sole_voter.member_directory(plan.directory.root)
    receive_tables(member.data)
    member.complete(LINEAGE)
    with closing(log.DirectoryDisk(plan.directory.root / "manager/raft")) as disk:
        log.open_log(disk, pytest.fail, StartMode.BOOTSTRAP, {plan.machine.manager: plan.machine.at(8051)})
    plan.directory.alone_file.touch()
    with durable("sole_voter.main"):
        assert sole_voter.main(plan.directory.root) == 0


def test_directory_of_a_new_manager_is_durable(durable, tmp_path):
    with durable():
        config = manager_bootstrap.raft_config(Settings(raft_dir=tmp_path / "a/raft", bootstrap=True), Mock())
    with durable():
        os.close(raft_node._lock_directory(replace(config, directory=tmp_path / "b/raft")))


def test_mark_of_a_joining_manager_is_durable(durable, tmp_path, monkeypatch):
    for name in ("_check_listed_managers", "_raft_addresses"):
        monkeypatch.setattr(manager_bootstrap, name, Mock())
    settings = Settings(raft_dir=tmp_path / "raft", join_manager="127.0.0.1:1")
    with durable("durable_files.write_durably"):
        manager_bootstrap.raft_config(settings, Mock())
    monkeypatch.setattr(manager_bootstrap.ManagerBootstrap, "_join", do_nothing)
    config, authority = Mock(settings=settings, master_keys=[bytes(32)]), Mock(addresses=dict)
    with durable("durable_files.delete_durably"), pytest.raises(Unavailable, match="not bootstrapped"):
        manager_bootstrap.ManagerBootstrap(config, Mock(), authority, do_nothing).step()


def test_marks_and_positions_of_a_node_are_durable(durable, tmp_path, monkeypatch):
    (tmp_path / "cluster").mkdir()
    monkeypatch.setattr(ManagerAgreement, "_is_confirmed", lambda *_: False)
    for operation in (
        lambda: RememberedMark(Settings(data_dir=tmp_path)).write(DatabaseMark("id", 7)),
        lambda: ManagerAgreement(DataDir(tmp_path), 3, Mock(), do_nothing).admit("cluster"),
        lambda: ProgressFile(tmp_path / "scrub").store(b"position"),
        lambda: last_check.record(tmp_path, 1, [Suspect(bytes(16))], 0),
        lambda: last_check.acknowledge(tmp_path),
    ):
        with durable("durable_files.sync_directory"):
            operation()


def test_database_member_remembers_that_clients_need_a_certificate(durable, plan, monkeypatch):
    monkeypatch.setattr(machine_link, "requires_certificate", lambda *_: True)
    with durable("durable_files.write_shared"):
        machine_link.MachineLink(Settings(node_dir=plan.directory.root), Mock())._pass_requirement(Mock())


def test_configuration_of_a_database_member_is_durable(durable, member, tmp_path):
    options = MemberOptions("127.0.0.1:8306", ("127.0.0.1:8306",), "127.0.0.1", 1 << 30, "password", "password")
    local = LocalAccess(member.root, member.data, tmp_path / "socket", tmp_path / "provider", "password")
    with durable("MemberServer.configure"):
        MemberServer(options, local, TlsIdentity(b"key", b"certificate", b"authority")).configure(LINEAGE)


def test_first_start_of_a_database_member_is_durable(durable, member, tmp_path):
    with durable(apart=[("joining.json", "database-created")]):
        mark_first_start(NodeDirectory(tmp_path), member, 3)


def test_state_transfer_to_a_database_member_is_durable(durable, member):
    member.begin_copy()
    with durable("MemberDirectory.complete", apart=[("*.ibd", "zapfs-member.json")]):
        receive_tables(member.data)
        member.complete(LINEAGE)
    with durable():
        member.allow_bootstrap("history", 7)


def test_ballot_of_a_database_member_is_durable(durable, member):
    for ballot in (Ballot.first("db", 0, "first"), None):
        with durable("MemberDirectory.write_ballot"):
            member.write_ballot(ballot)
        assert member.read_ballot() == ballot


@pytest.mark.parametrize("is_other_disk", [False, True])
def test_data_of_a_database_member_is_set_aside(durable, member, monkeypatch, is_other_disk):
    receive_tables(member.data)
    if is_other_disk:
        monkeypatch.setattr(os, "rename", Mock(side_effect=OSError(errno.EXDEV, "Invalid cross-device link")))
    with durable("MemberDirectory.set_aside", apart=[("set-aside", "mysql")] if is_other_disk else []):
        target = member.set_aside("old")
    assert ((target / "zapfs/chunk.ibd").read_text(), os.listdir(member.data)) == ("zapfs/chunk.ibd", [])


def test_a_spare_copy_becomes_one_to_keep(durable, member):
    receive_tables(member.data)
    member.set_aside("old-spare")
    with durable("SetAsideCopies.keep_spares"):
        SetAsideCopies(member, Mock()).keep_spares()
    assert os.listdir(member.root / "set-aside") == ["old"]


def test_volume_of_a_database_container_is_converted(durable, tmp_path, monkeypatch):
    monkeypatch.setattr(start_database, "_check_conversion", Mock())
    receive_tables(tmp_path)
    with durable(
        "start_database.prepare", "start_database._sync", apart=[("member$", "ibdata1"), ("converting$", "ibdata1")]
    ):
        start_database.prepare(tmp_path, may_convert=True)


def test_name_of_a_manager_pod_is_durable(durable, tmp_path):
    script = runpy.run_path(str(ROOT / "deploy/helm/zapfs/files/start_manager.py"))
    with durable("start_manager.write"):
        script["node_id"](tmp_path, "pod-0")


def test_directory_of_a_replaced_disk_is_durable(durable, tmp_path):
    with durable("replaced_disks.create_directory"):
        replaced_disks.create_directory(tmp_path / "mount/device", tmp_path)
