"""A database member whose server rejects an eviction."""

import json
from unittest.mock import Mock

from app.cli.serve import database_member
from app.core.database_members import Phase, Report
from app.core.errors import Unavailable
from app.operations.database.member_watch import MemberWatch
from app.runtime.telemetry import tolerated


def test_failed_eviction_is_logged_at_once_and_the_gateways_are_still_informed(capfd):
    tolerated.send_warnings_to(database_member.unbuffered_log("info"))
    evictor = Mock()
    probes = {name: Mock(address=name, local_address="a") for name in "bc"}
    watch = MemberWatch(probes, evictor, Mock())

    def exclude(_own):
        watch._set_excluded({"c": "packet loss"})
        raise Unavailable("wsrep_provider_options cannot be changed")

    watch._follow_cluster = exclude
    report = Report("a", ("a", "b", "c"), Phase.SYNCED, is_operational=True)
    watch._act(lambda: report, Mock(wait=Mock(side_effect=[False, True])))

    assert json.loads(capfd.readouterr().err)["event"] == "sick members cannot be excluded"
    assert [row.name for row in evictor.publish.call_args.args[0] if row.symptom] == ["c"]
    evictor.end_transactions.assert_called_once_with({"c"})
