"""The watch of a database member, without its threads."""

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.adapters.galera.eviction import GaleraMembership
from app.adapters.galera.peers import parse_report, report_as_json
from app.cli.serve import database_member
from app.core.database_members import Phase, Report
from app.core.errors import Unavailable
from app.core.limits import GIB
from app.core.sick_members import LASTING_LOSS, LinkSample, Reach, Symptom, Vote, record
from app.operations.database import member_watch
from app.operations.database.member_watch import MemberWatch
from app.runtime.telemetry import tolerated
from roles.node.gateway_heartbeat import GatewayHeartbeat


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


class FullPeer:
    """The watch of `a`. The disk of `c` is full, and `b` accuses it."""

    def __init__(self, monkeypatch, **of_c):
        self.now_s = 0.0
        monkeypatch.setattr(member_watch, "time", Mock(monotonic=lambda: self.now_s))
        self.own = Report("a", ("a", "b", "c"), Phase.SYNCED, is_operational=True, bytes_free=GIB, bytes_total=GIB)
        self.reports = {
            "b": replace(self.own, name="b", vote=Vote({"c": Symptom.DISK_FULL}, ("a",))),
            "c": replace(self.own, name="c", vote=Vote({}, ("a", "b")), bytes_free=0, **of_c),
        }
        self.evictor = Mock()
        self.set_cluster("abc")
        self.probes = {name: Mock(address=name, local_address="a") for name in "bc"}
        self.watch = MemberWatch(self.probes, self.evictor, Mock())

    def set_cluster(self, names):
        uuids = {name: f"uuid of {name}" for name in names}
        self.evictor.membership.return_value = GaleraMembership(uuids, frozenset(), True, len(names))

    def run(self, seconds):
        """Returns the exclusions."""
        for _ in range(seconds):
            self.now_s += 1
            for name, report in self.reports.items():
                received = parse_report(json.dumps(report_as_json(report)).encode(), name)
                self.probes[name].run.return_value = LinkSample(self.now_s, 0.01, Reach.TRANSFER), received
                self.watch._probe(name, Mock(is_set=Mock(side_effect=[False, True])))
            self.watch._act(lambda: self.watch.annotate(self.own), Mock(wait=Mock(side_effect=[False, True])))
        return self.watch.annotate(self.own).excluded


@pytest.mark.parametrize(("remaining", "is_evicted"), [("ab", False), ("abc", True)])
def test_a_full_member_is_evicted_only_if_it_does_not_leave_and_its_gateway_keeps_serving(
    monkeypatch, remaining, is_evicted
):
    peer = FullPeer(monkeypatch)
    assert peer.run(8) == {"c": Symptom.DISK_FULL}
    peer.evictor.evict.assert_not_called()
    peer.set_cluster(remaining)
    assert peer.run(12) == {"c": Symptom.DISK_FULL}
    assert peer.evictor.evict.called == is_evicted
    rows = peer.evictor.publish.call_args.args[0]
    assert [(row.name, row.machine) for row in rows if row.symptom] == [("c", "")]
    peer.evictor.end_transactions.assert_not_called()


def test_a_member_that_reports_no_size_of_its_disk_is_not_excluded(monkeypatch):
    assert not FullPeer(monkeypatch, bytes_total=None).run(20)


@pytest.mark.parametrize(
    ("returning", "detail"),
    [({}, "its disk is full: 0 B free, and it needs 2.5 GiB"), ({"c": 4}, "its disk has space again")],
)
def test_the_list_of_members_shows_the_space_that_a_full_one_needs(returning, detail):
    running = Report("a", ("a", "c"), Phase.SYNCED, excluded={"c": Symptom.DISK_FULL}, returning=returning)
    full = Report("c", ("a", "c"), Phase.WAITING, bytes_free=0, bytes_total=100 * GIB)
    assert database_member._exclusion_detail("c", {"a": running, "c": full}).startswith(detail)


@pytest.mark.parametrize(("symptom", "step"), [(LASTING_LOSS, "if the link is at its capacity"), ("mtu", "repair")])
def test_gateway_reports_a_bad_link_with_the_step_for_its_symptom(symptom, step):
    gateway = Mock(space=Mock(conditions=tuple), _bad_links={"a": {"c": symptom}}, _alone={})
    (condition,) = GatewayHeartbeat.database_conditions(gateway)
    assert (condition.code, condition.subject, symptom in condition.message) == ("database_link_bad", "a", True)
    assert condition.remedy.startswith(step)
