"""The watch of a database member, without its threads."""

import json
from unittest.mock import Mock

import pytest

from app.cli.serve import database_member
from app.core.database_members import Phase, Report
from app.core.errors import Unavailable
from app.core.sick_members import LinkSample, Reach, record
from app.operations.database import member_watch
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


@pytest.mark.parametrize(("paused_s", "is_accused"), [(0.0, False), (0.5, True), (None, True)])
def test_a_lossy_member_is_accused_only_after_a_commit_has_waited(monkeypatch, paused_s, is_accused):
    monkeypatch.setattr(member_watch, "time", Mock(monotonic=lambda: 10.0))
    watch = MemberWatch(dict.fromkeys("bc"), Mock(), Mock())
    for second in range(10):
        for name, seconds, loss in (("b", 0.01, 0), ("c", 0.7, 0.2)):
            watch._links[name] = record(watch._links[name], LinkSample(second, seconds, Reach.TRANSFER, loss=loss))
    watch._probe_commits(Mock(wait_for_members=lambda: paused_s), Mock(wait=Mock(side_effect=[False, True])))

    report = watch.annotate(Report("a", ("a", "b", "c"), Phase.SYNCED))

    assert ("c" in report.vote.accused, report.bad_links) == (is_accused, {"c": "packet_loss"})
    assert report.busy is not None
