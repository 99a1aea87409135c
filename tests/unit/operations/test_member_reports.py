"""The reports that the supervisor of a database member collects and gives."""

import errno
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.adapters.galera.server import ServerStatus
from app.core.database_members import Data, MemberLineage, Phase, Report
from app.core.health.database_space import member_space
from app.core.limits import GIB
from app.operations.database import member_supervisor
from app.operations.database.member_supervisor import MemberSupervisor

MEMBERS = ("a:1", "b:1", "c:1")
LINEAGE = MemberLineage()._replace(is_alone=False)
A, B, C = (Report(name, MEMBERS, Phase.SYNCED, Data.INTACT, LINEAGE, is_operational=True) for name in MEMBERS)


@pytest.mark.parametrize(
    ("probed", "members", "collections"),
    [
        ((B, C), MEMBERS, 0),
        ((B,), MEMBERS, 1),
        ((B, replace(C, phase=Phase.JOINING)), MEMBERS, 1),
        ((B, C), (*MEMBERS, "d:1"), 1),
    ],
)
def test_new_connections_are_opened_only_if_a_member_is_not_known_to_be_synced(probed, members, collections, tmp_path):
    server = Mock(**{"exit_code.side_effect": [None, 0], "status.return_value": ServerStatus(True, True, 1, 3)})
    server.fence.return_value = False, False
    peers = Mock(**{"collect.return_value": {report.name: report for report in probed}})
    supervisor = MemberSupervisor(A, Mock(root=tmp_path), server, peers, Mock())
    supervisor.stopping = Mock(**{"wait.return_value": False})
    supervisor.probed = lambda: {report.name: report for report in probed}
    supervisor.members = lambda: members
    supervisor._supervise(LINEAGE, Mock(**{"blocked_seconds.return_value": 0.0}))
    assert peers.collect.call_count == collections
    assert supervisor.respond(()).members == members


@pytest.fixture
def stopped(monkeypatch, tmp_path):
    """A supervisor whose server is stopped, and its directory."""
    monkeypatch.setattr(member_supervisor.programs, "installed_version", lambda: "")
    directory = Mock(root=tmp_path, **{"examine.return_value": (Data.INTACT, LINEAGE)})
    server = Mock(**{"configure.side_effect": OSError(errno.ENOSPC, "No space left on device")})
    waiting = replace(A, phase=Phase.WAITING)
    return MemberSupervisor(waiting, directory, server, Mock(failures={}, collect=dict), Mock()), directory


def test_a_waiting_member_reports_the_current_space_of_its_disk(stopped):
    supervisor, directory = stopped
    directory.space.side_effect = [member_space(0, GIB), member_space(GIB, GIB)]
    supervisor.stopping = Mock(is_set=Mock(side_effect=[False, False, True]))
    supervisor._wait_for_decision()
    assert supervisor.respond(()).disk == member_space(GIB, GIB)


@pytest.mark.parametrize(("free", "failed_starts"), [(0, 0), (GIB, 1)])
def test_a_failure_on_a_full_disk_is_repeated_after_a_pause_and_leads_to_no_full_copy(stopped, free, failed_starts):
    supervisor, directory = stopped
    directory.space.return_value = member_space(free, GIB)
    supervisor.stopping = Mock(is_set=Mock(side_effect=[False, False, True]))
    supervisor.run()
    assert supervisor._failed_starts == failed_starts
    supervisor.stopping.wait.assert_called_once()
