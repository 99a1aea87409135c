"""What `zapfs node` checks, records and plans, without starting a role."""

import argparse
import os
import socket
import sys
from base64 import b64encode
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.adapters.galera import programs
from app.adapters.galera.directory import MemberDirectory
from app.adapters.galera.peers import Peers
from app.cli import main
from app.cli.backup import recovery
from app.cli.node import arguments, checks, enrolment, setup
from app.cli.node.plan import read_plan
from app.cli.node.restart import Restart
from app.cli.node.supervision import NodeSupervisor
from app.cli.serve.database_member import mark_first_start
from app.cli.serve.role_plan import DATABASE, FILE_HOST, GATEWAY, MANAGER
from app.config.settings import resolve_settings
from app.core.cluster.machines import ANNOUNCED, VOTING, Machine
from app.core.database_members import Action, Data, MemberLineage, Phase, Report, decide
from app.core.machine_budget import MachineBudget
from app.operations.node.data_dir import CannotStart
from app.operations.node.node_directory import NodeDirectory
from app.runtime import mounts


@pytest.fixture(autouse=True)
def _no_settings_in_the_environment(monkeypatch):
    for name in [name for name in os.environ if name.startswith("ZAPFS_")]:
        monkeypatch.delenv(name)


def settings_in(root, **flags):
    return resolve_settings({"data_dir": str(root / "node"), "devices": str(root / "disk"), **flags}, {})


@pytest.fixture
def plan(tmp_path):
    settings = settings_in(tmp_path, region="eu-1", workers="3")
    enrolment.found_cluster(settings, "a", "127.0.0.1", None)
    return read_plan(settings)


def written(plan):
    roles = plan.roles()
    for member in roles.values():
        member.write()
    return {kind: resolve_settings({}, {}, member.config) for kind, member in roles.items()}


@pytest.mark.parametrize(("is_ready", "is_listed"), [(False, False), (False, True), (True, False)])
def test_a_gateway_that_waits_for_former_members_is_restarted(plan, is_ready, is_listed):
    node = NodeSupervisor(plan, None, -1, Mock())
    gateway = node._children[GATEWAY]
    gateway.process, gateway.is_ready = Mock(), is_ready
    node._gateway_members = plan.roster.members if is_listed else ("former:3306",)
    node._apply(plan)
    for descriptor in node._wake_r, node._wake_w:
        os.close(descriptor)
    assert gateway.process.signal.called == (not is_ready and not is_listed)


def test_roles_get_valid_settings_with_tls_and_the_file_host_gets_no_other_secret(plan):
    roles = written(plan)
    assert (roles[GATEWAY].region, roles[MANAGER].region, roles[FILE_HOST].workers) == ("eu-1", "eu-1", 3)
    assert roles[GATEWAY].node_tls == roles[FILE_HOST].node_tls == "require"
    assert roles[GATEWAY].database_secret == roles[DATABASE].database_secret != roles[FILE_HOST].cluster_secret
    host = roles[FILE_HOST]
    assert not any((host.iam_master_key_file, host.iam_master_key, host.metadata_url, host.database_secret))
    assert plan.setting_digests().keys() == {"region"}


def test_metrics_token_is_compared_by_a_digest(plan):
    digests = [
        replace(plan, settings=replace(plan.settings, metrics_token=token)).setting_digests()["metrics_token"]
        for token in ("first-token", "other-token", "first-token")
    ]
    assert digests[0] == digests[2] != digests[1]
    assert "token" not in "".join(digests)


def test_continue_without_accepts_and_lists_the_names_of_voting_nodes(plan, monkeypatch, capsys):
    others = (Machine(name, f"127.0.0.{number}", "", name, vote=VOTING) for number, name in enumerate("bc", 2))
    plan.directory.write_roster(plan.roster.with_machines(*others))
    plan = read_plan(plan.settings)
    written(plan)
    members, lineage = plan.roster.members, MemberLineage("db", "first")
    waiting = {name: Report(name, members, Phase.WAITING, Data.INTACT, lineage, 5, "token") for name in members[:2]}

    def collect(self, without=()):
        self.failures = {members[2]: "refused"}
        return waiting

    monkeypatch.setattr(Peers, "collect", collect)
    command = ["database", "continue-without", "--data-dir", str(plan.directory.root)]
    for word in ("c", " C", "127.0.0.3"):
        assert main([*command, word]) == 1
        assert f"Writes that only {members[2]} had will be lost" in capsys.readouterr().out
    assert main([*command, "d"]) == 2
    assert f"voting nodes: a ({members[0]}), b ({members[1]}), c ({members[2]})" in capsys.readouterr().err


def test_only_an_unfinished_init_may_create_a_cluster_or_its_database(plan):
    assert written(plan)[MANAGER].bootstrap
    roles = written(replace(plan, record=replace(plan.record, is_founding=False, migrated_by="0.5.0")))
    assert not any((roles[MANAGER].bootstrap, roles[MANAGER].join_manager, roles[DATABASE].initialize))


@pytest.mark.parametrize(
    ("fields", "kinds"),
    [
        ({"vote": VOTING}, {DATABASE, MANAGER, FILE_HOST, GATEWAY}),
        ({"vote": ANNOUNCED}, {FILE_HOST, GATEWAY}),
        ({"is_full": False}, {FILE_HOST}),
    ],
)
def test_roles_follow_the_vote_and_the_kind(plan, fields, kinds):
    machine = Machine("b", "fd00::2", "default", "key", 2, file_host="file-b", **fields)
    record = replace(plan.record, is_founding=False)
    roles = written(replace(plan, record=record, machine=machine, roster=plan.roster.with_machines(machine)))
    assert roles.keys() == kinds
    assert MANAGER not in roles or roles[MANAGER].join_manager == "127.0.0.1:8050"


def test_other_commands_use_the_settings_of_their_role(plan):
    written(plan)

    def data_dir(command, verb=""):
        given = argparse.Namespace(command=command, verb=verb, config=None)
        environment = {"ZAPFS_DATA_DIR": str(plan.directory.root), "ZAPFS_BACKUP_ACCESS_KEY": "kept"}
        settings = arguments.settings_of_role(given, plan.settings, {}, environment)
        assert settings.backup_access_key == "kept"
        return settings.data_dir.name

    assert [data_dir("admin"), data_dir("fsck"), data_dir("database", "members")] == ["manager", "gateway", "database"]


def test_run_creates_nothing_on_a_machine_without_a_cluster(tmp_path, capsys):
    assert main(["node", "run", "--data-dir", str(tmp_path / "node")]) == 2
    assert "belongs to no cluster" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_removed_machine_does_not_start(plan, capsys):
    plan.directory.write_roster(plan.roster.without(plan.machine))
    assert main(["node", "run", "--data-dir", str(plan.directory.root)]) == 2
    assert "was removed from its cluster" in capsys.readouterr().err


def test_init_names_the_fix_for_every_problem_and_changes_nothing(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(programs, "find_provider", lambda: None)
    (tmp_path / "fstab").write_text(f"/dev/sdz {tmp_path}/disk ext4 defaults\n")
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "fstab")
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens/token-1").touch()
    before = set(tmp_path.rglob("*"))
    words = ["node", "init", "--foreground", "--name", "a", "--address", "127.0.0.77"]
    paths = ["--data-dir", f"{tmp_path}/node", "--devices", f"{tmp_path}/disk/zapfs,{tmp_path}/tokens"]
    with socket.create_server(("127.0.0.77", 8309)):
        assert main([*words, *paths, "--tokens-to", f"{tmp_path}/tokens"]) == 1
    errors = capsys.readouterr().err
    for fix in ("galera-4", "sport = :8309", f"mount {tmp_path}/disk first", "tokens is not empty", "existing cluster"):
        assert fix in errors
    assert set(tmp_path.rglob("*")) == before


def test_address_of_another_machine_is_rejected(tmp_path):
    (problem,) = checks.machine_problems(settings_in(tmp_path), "192.0.2.1", is_full=False, may_have_data=False)
    assert "not an address of this machine" in problem


@pytest.mark.parametrize(("free_mib", "is_refused"), [(1087, True), (1088, False)])
def test_system_disk_must_have_room_for_an_empty_database(tmp_path, monkeypatch, free_mib, is_refused):
    monkeypatch.setattr(checks.shutil, "disk_usage", lambda _: SimpleNamespace(total=2 << 30, free=free_mib << 20))
    settings = replace(settings_in(tmp_path), database_memory=1 << 30)
    problems = checks.machine_problems(settings, "127.0.0.77", is_full=True, may_have_data=False)
    assert any("an empty database needs 1.1 GiB" in problem for problem in problems) == is_refused


def test_mistyped_token_and_settings_of_separate_roles_are_rejected(tmp_path, monkeypatch, capsys):
    words = ["node", "join", "zapfs1-abc", "--data-dir", str(tmp_path / "node")]
    assert main(words) == 2
    assert "mistyped or incomplete" in capsys.readouterr().err
    monkeypatch.setenv("ZAPFS_BOOTSTRAP", "true")
    assert main(words) == 2
    assert "determines itself: bootstrap" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_token_file_may_have_a_byte_order_mark(plan, tmp_path, encoding):
    word = plan.directory.tokens_file.read_text().split()[0]
    (tmp_path / "token").write_bytes(f" {word}\r\n".encode(encoding))
    given = argparse.Namespace(token=None, token_file=tmp_path / "token", foreground=False)
    assert setup._read_token(given).encode() == word


@pytest.mark.parametrize(("flag", "is_ignored"), [("/disks/a", True), ("/disks/b/,/disks/a", False)])
@pytest.mark.parametrize("listed", ['["/disks/a", "/disks/b"]', '["/disks/b"]'])
def test_device_that_only_the_settings_file_lists_causes_a_warning(tmp_path, capsys, listed, flag, is_ignored):
    (tmp_path / "node.toml").write_text(f"devices = {listed}")
    files = ["--data-dir", str(tmp_path / "node"), "--config", str(tmp_path / "node.toml")]
    assert main(["node", "join", "zapfs1-abc", *files, "--devices", flag]) == 2
    assert ("start with `--devices /disks/a,/disks/b`" in capsys.readouterr().err) is is_ignored


def test_device_that_is_named_twice_is_rejected(tmp_path, capsys):
    assert main(["node", "init", "--data-dir", str(tmp_path / "node"), "--devices", f"{tmp_path},{tmp_path}/"]) == 2
    assert "names a directory twice" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('region = "eu-1"', ""),
        ('regio = "eu-1"', "regio"),
        ('tls_certificates = ["/absent.pem"]', "/absent.pem"),
        ('devices = ["/proc/disk"]', "/proc/disk"),
    ],
)
def test_restart_waits_while_a_role_could_not_start(plan, tmp_path, monkeypatch, text, cause):
    monkeypatch.setattr(sys, "argv", ["__main__.py"])
    (tmp_path / "node.toml").write_text(text)
    voter = Machine("b", "10.0.0.2", "", "b", vote=VOTING)  # the check of a voting node needs MariaDB
    plan.directory.write_roster(plan.roster.with_machines(replace(plan.machine, vote=""), voter))
    restart = Restart(plan.directory.root, tmp_path / "node.toml")
    assert restart.is_possible() == (not cause)
    assert cause in restart.obstacle


def test_only_the_first_member_of_a_machine_counts_as_having_no_writes(tmp_path):
    first, later = (MemberDirectory(tmp_path / name, tmp_path / name / "mysql") for name in ("first", "later"))
    for directory in (first, later):
        mark_first_start(NodeDirectory(tmp_path), directory, 3)
    assert (first.examine()[0], later.examine()[0]) == (Data.INCOMPLETE, Data.EMPTY)


def test_replaced_member_does_not_rejoin_the_database():
    lineage = MemberLineage("id", "branch")
    own = Report("b", ("a", "b", "c"), Phase.WAITING, Data.INTACT, lineage)
    for members, action in ((("a", "b", "c"), Action.JOIN), (("a", "d", "c"), Action.WAIT)):
        reports = {"b": own, "a": Report("a", members, Phase.SYNCED, Data.INTACT, lineage)}
        assert decide(own, reports, reports).action is action


def test_repeated_init_writes_the_same_tokens_and_keeps_the_cluster(plan, tmp_path):
    given = argparse.Namespace(verb="init", address=None, foreground=True, config=None, tokens_to=tmp_path / "tokens")
    setup.enrol(given, plan.settings)
    tokens = [(given.tokens_to / f"token-{number}").read_text().strip() for number in (1, 2)]
    assert tokens == plan.directory.tokens_file.read_text().split()
    assert read_plan(plan.settings) == plan


def test_recovery_file_gets_the_retired_master_keys_of_a_node(tmp_path):
    settings = replace(settings_in(tmp_path), node_dir=tmp_path)
    file = NodeDirectory(tmp_path).retired_keys_file
    retired, in_use = bytes(32), b"k" * 32
    assert recovery._retired_keys(settings, (in_use,)) == []
    file.write_bytes(b64encode(retired) + b"\n" + b64encode(in_use) + b"\n")
    assert recovery._retired_keys(settings, (in_use,)) == [retired]
    file.write_text("damaged\n")
    with pytest.raises(CannotStart, match="must contain a master key"):
        recovery._retired_keys(settings, (in_use,))


@pytest.mark.parametrize(("cores", "workers"), [(1, 1), (2, 1), (5, 2)])
def test_file_host_has_one_worker_for_two_cores(tmp_path, monkeypatch, cores, workers):
    monkeypatch.setattr("app.cli.node.plan.machine_budget", lambda: MachineBudget(cores=cores, memory=2**35))
    settings = settings_in(tmp_path)
    enrolment.found_cluster(settings, "a", "127.0.0.1", None)
    assert written(read_plan(settings))[FILE_HOST].workers == workers
