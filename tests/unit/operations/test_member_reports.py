"""A synced database member takes the reports of the others from its link probes."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.adapters.galera.server import ServerStatus
from app.core.database_members import Data, MemberLineage, Phase, Report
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
def test_new_connections_are_opened_only_if_a_member_is_not_known_to_be_synced(probed, members, collections):
    server = Mock(**{"exit_code.side_effect": [None, 0], "status.return_value": ServerStatus(True, True, 1)})
    peers = Mock(**{"collect.return_value": {report.name: report for report in probed}})
    supervisor = MemberSupervisor(A, Mock(), server, peers, Mock())
    supervisor.stopping = Mock(**{"wait.return_value": False})
    supervisor.probed = lambda: {report.name: report for report in probed}
    supervisor.members = lambda: members
    supervisor._supervise(LINEAGE, Mock(**{"blocked_seconds.return_value": 0.0}))
    assert peers.collect.call_count == collections
    assert supervisor.respond(()).members == members
