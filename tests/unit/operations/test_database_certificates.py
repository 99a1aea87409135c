"""The database of `zapfs node` requires a client certificate once every gateway presents one."""

import socket
import ssl
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import gevent
import gevent.socket
import gevent.ssl
import pytest

from app.adapters.galera.configuration import LocalAccess, MemberOptions, accounts_script
from app.adapters.galera.server import MemberServer, ServerStatus
from app.adapters.metadata import mysql_connection
from app.adapters.node_tls import create_identity, socket_context
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.core.cluster.machines import Machine, MachineReport, Roster
from app.core.database_members import Action, MemberDecision, MemberLineage, Phase, Report
from app.core.errors import Unavailable
from app.operations.database.member_supervisor import MemberSupervisor
from app.operations.node.data_dir import DataDir
from app.operations.node.node_directory import NodeDirectory, NodeRecord
from app.operations.storage import stores
from roles.control.machine_link import MachineLink

SECRET = b"d" * 32
ROSTER = Roster(1, (*(Machine(name, name, "", name) for name in "ab"), Machine("s", "s", "", "s", is_full=False)))
OPTIONS = MemberOptions("a:1", ("a:1",), "a", 1 << 25, "password", "")
LOCAL = LocalAccess(Path("root"), Path("data"), Path("socket"), Path("provider"), "password")


@pytest.mark.parametrize(
    ("releases", "is_current", "expected"),
    [
        ({"a": "0.6.0", "b": "0.6.0", "s": "0.5.0"}, True, [True, True]),
        ({"a": "0.10.0", "b": "1.0.5"}, True, [True, True]),
        ({"a": "0.6.0", "b": "0.5.0"}, True, [False, False]),
        ({"a": "0.6.0"}, True, [False, True]),  # b is joining
        ({"a": "0.6.0", "b": "0.5.0"}, False, [False, True]),
        ({"a": "0.6.0", "b": "0.6.0"}, False, [False, True]),
    ],
)
def test_the_requirement_changes_only_on_the_current_reports_of_all_gateways(tmp_path, releases, is_current, expected):
    directory = NodeDirectory(tmp_path)
    directory.write_record(NodeRecord("a", (), "secret"))
    directory.write_report(MachineReport())
    DataDir(tmp_path).run.mkdir()
    reports = {name: MachineReport(release=release) for name, release in releases.items()}
    cluster = Mock(state=lambda: ClusterState(roster=ROSTER, machine_reports=reports), is_current=lambda: is_current)
    link = MachineLink(Settings(data_dir=tmp_path, node_dir=tmp_path), cluster)
    found = []
    for _ in "without the requirement", "with it":
        link.step()
        found.append(directory.certificate_required_file.exists())
        directory.certificate_required_file.touch()
    assert found == expected


def test_accounts_require_a_certificate_only_on_request():
    assert "REQUIRE" not in accounts_script(OPTIONS, LOCAL)
    script = accounts_script(replace(OPTIONS, requires_certificate=True), LOCAL)
    assert [line for line in script.splitlines() if "REQUIRE" in line] == [
        "CREATE OR REPLACE USER zapfs@'%' IDENTIFIED BY 'password' REQUIRE X509;"
    ]


def test_a_running_server_is_changed_once_and_a_failure_is_repeated():
    server = MemberServer(OPTIONS, LOCAL, Mock())
    server._process = Mock()
    server._session = Mock(**{"query.side_effect": [OSError("timed out"), (), ()]})
    with pytest.raises(Unavailable):
        server.require_certificate(is_required=True)
    changes = [server.require_certificate(is_required=is_required) for is_required in (True, True, False)]
    assert changes == [True, False, True]
    statements = [call.args[0] for call in server._session.query.call_args_list]
    assert statements == [f"ALTER USER zapfs@'%' REQUIRE {kind}" for kind in ("X509", "X509", "NONE")]


def test_the_supervisor_applies_the_requirement_before_a_start_and_while_it_is_synced(tmp_path):
    server = Mock(**{"status.return_value": ServerStatus(True, True, 1, 1), "fence.return_value": (False, False)})
    directory = Mock(root=tmp_path, table_bytes=int)
    supervisor = MemberSupervisor(Report("a:1", ("a:1",), Phase.WAITING), directory, server, Mock(collect=dict), Mock())
    supervisor.requires_certificate = lambda: True
    supervisor._start(MemberDecision(Action.JOIN, ""))
    assert [call[0] for call in server.method_calls] == ["require_certificate", "configure", "start"]
    server.require_certificate.side_effect = Unavailable("timed out")
    assert supervisor._observe(MemberLineage(), {}, is_admitted=True)
    assert [call.kwargs for call in server.require_certificate.call_args_list] == [{"is_required": True}] * 2


def test_a_client_with_the_database_secret_presents_a_certificate_that_members_accept():
    settings = Settings(metadata_url="mysql://zapfs:p@a/zapfs", metadata_verify_members=True, cluster_secret=b"c" * 32)
    assert not stores.database_address(settings).identity
    address = stores.database_address(replace(settings, database_secret=SECRET)).servers[0]
    assert "PRIVATE" not in repr(address)
    driver = Mock()
    mysql_connection._encrypt(driver, address)
    member = socket_context(create_identity(SECRET, "database"), server=True, kind=gevent.ssl.SSLContext)
    assert member.verify_mode is ssl.CERT_REQUIRED
    near, far = gevent.socket.socketpair(socket.AF_UNIX)
    with near, far:
        accepted = gevent.spawn(member.wrap_socket, far, server_side=True)
        with closing(driver.ctx.wrap_socket(near)), closing(accepted.get()) as connection:
            assert connection.getpeercert()["subject"] == ((("commonName", "gateway"),),)
