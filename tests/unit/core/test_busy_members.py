"""A member whose link is full is not sick. The traffic is measured as a supervisor does, in simulated time."""

import random

import pytest

from app.adapters.galera.traffic_meter import TrafficMeter
from app.core import sick_members
from app.core.link_traffic import NEVER, Period, TrafficHistory
from app.core.sick_members import HOLD_SECONDS, LASTING_LOSS, LASTING_LOSS_SECONDS, Link, LinkSample, Reach, Symptom

FULL = 12_000_000  # bytes per second
HEALTHY = LinkSample(0, 0.01, Reach.TRANSFER, 0.001, 0.001)
LOSSY = LinkSample(0, 0.7, Reach.TRANSFER, 0.04, 0.001, 0.15)
QUEUED = LinkSample(0, 1.1, Reach.TRANSFER, 0.4, 0.001)
SILENT = LinkSample(0, 1.5, Reach.NOTHING)
MTU = LinkSample(0, 1.51, Reach.RESPONSE, 0.001, 0.001, 0.5)
STARVED = LinkSample(0, 1.4, Reach.TRANSFER, 0.001, 0.001)


class Watcher:
    """A member with a healthy peer b. It treats its own accusation of c as an exclusion."""

    def __init__(self):
        self.links = {"b": Link(), "c": Link()}
        self.now_s = 0.0
        self.do_commits_wait = True
        self.reports_traffic = True
        self.is_own_traffic = False
        self.accusations = []
        self.reported = set()
        self._traffic = TrafficHistory()
        self._is_excluded = False
        self.run(12, HEALTHY)

    def run(self, count, sample, rate=0):
        """Probe c `count` times, while its link carries `rate`."""
        for _ in range(count):
            busy = self._traffic.possibly_busy
            probe = sample._replace(ended_s=self.now_s + sample.seconds)
            if self.is_own_traffic:
                probe = probe._replace(own_busy=busy)
            elif not probe.is_silent:
                probe = probe._replace(peer_busy=busy if self.reports_traffic else None)
            while self.now_s < max(probe.ended_s, probe.period.began_s + 0.9):
                self.now_s += 0.5
                count = self._traffic.counters.get("eth0", 0) + rate // 2
                self._traffic = self._traffic.with_reading({"eth0": count}, self.now_s)
            self.links["b"] = sick_members.record(self.links["b"], HEALTHY._replace(ended_s=self.now_s))
            self.links["c"] = sick_members.record(self.links["c"], probe)
            self._review()

    def probes_until(self, is_excluded, sample, rate=0):
        for count in range(100):
            if self._is_excluded == is_excluded:
                return count
            self.run(1, sample, rate)
        return None

    def _review(self):
        self.links, vote = sick_members.review(self.links, "bc", self.now_s, do_commits_wait=self.do_commits_wait)
        self.reported |= {sick_members.network_symptom(self.links["c"])} - {""}
        if "c" in vote.accused:
            self.accusations += [] if self._is_excluded else [vote.accused["c"]]
            self.links["c"] = sick_members.note_exclusion(self.links["c"], self.now_s, is_new=not self._is_excluded)
        self._is_excluded = "c" in vote.accused


@pytest.mark.parametrize("rate", [1_200_000, FULL, 100 * FULL])
@pytest.mark.parametrize("seed", range(5))
def test_bursts_that_fill_a_link_are_neither_a_sickness_nor_a_bad_link(rate, seed):
    dice = random.Random(seed)
    watcher = Watcher()
    for _ in range(8):
        watcher.run(1, LOSSY, rate)
        for _ in range(dice.choice((1, 3, 20))):
            watcher.run(1, dice.choice((HEALTHY, LOSSY, LOSSY, QUEUED, SILENT, MTU)), rate)
            watcher.run(1, LOSSY, rate)
        watcher.run(dice.choice((1, 3, 12)), HEALTHY)
    assert (watcher.accusations, watcher.reported) == ([], set())


def test_a_busy_link_is_logged_as_congested():
    watcher = Watcher()
    watcher.run(8, HEALTHY, FULL)
    assert not sick_members.is_congested(watcher.links["c"])
    watcher.run(8, LOSSY, FULL)
    assert sick_members.is_congested(watcher.links["c"])


@pytest.mark.parametrize("is_own_traffic", [False, True])
def test_lasting_loss_on_a_busy_link_is_reported_until_it_ends_without_an_exclusion(is_own_traffic):
    watcher = Watcher()
    watcher.is_own_traffic, watcher.do_commits_wait = is_own_traffic, not is_own_traffic
    for _ in range(int(LASTING_LOSS_SECONDS) // 20):
        assert not watcher.reported
        watcher.run(10, HEALTHY, 1_200_000)
        watcher.run(10, LOSSY, 1_200_000)
    watcher.run(20, LOSSY, 1_200_000)
    assert (watcher.accusations, watcher.reported) == ([], {LASTING_LOSS})
    watcher.run(40, HEALTHY, 1_200_000)
    assert sick_members.network_symptom(watcher.links["c"]) == ""


@pytest.mark.parametrize("samples", [[LOSSY] * 400 + [HEALTHY] * 45, [QUEUED] * 400], ids=["with pauses", "lossless"])
def test_link_that_is_often_full_has_no_lasting_loss(samples):
    watcher = Watcher()
    for sample in samples * 2:
        watcher.run(1, sample, FULL)
    assert not watcher.reported


def test_a_queue_that_is_too_long_for_any_probe_is_no_outage():
    watcher = Watcher()
    watcher.run(2, QUEUED, FULL)
    watcher.run(15, SILENT, FULL)
    watcher.run(2, QUEUED, FULL)
    assert not watcher.accusations


@pytest.mark.parametrize("fault", [LOSSY, QUEUED, SILENT, MTU, STARVED])
def test_a_fault_that_stops_the_traffic_of_a_busy_machine_is_detected_at_most_one_probe_later(fault):
    idle, busy = Watcher(), Watcher()
    busy.run(10, HEALTHY, FULL)
    assert busy.probes_until(True, fault, 250_000) <= idle.probes_until(True, fault) + 1
    assert busy.accusations == idle.accusations


def test_traffic_does_not_explain_an_mtu_mismatch():
    watcher = Watcher()
    assert watcher.probes_until(True, MTU, FULL) == 4
    assert watcher.accusations == [Symptom.MTU]


def test_traffic_between_outages_does_not_explain_them():
    watcher = Watcher()
    for _ in range(2):
        watcher.run(3, HEALTHY, FULL)
        watcher.run(2, SILENT)
    assert watcher.accusations == [Symptom.FLAPPING]


def test_a_member_does_not_report_its_own_full_link_as_bad():
    watcher = Watcher()
    watcher.is_own_traffic = True
    watcher.run(20, LOSSY, FULL)
    assert not watcher.reported


@pytest.mark.parametrize("doubt", ["do_commits_wait", "reports_traffic"])
def test_a_lossy_member_is_only_reported_while_commits_are_prompt_or_its_traffic_is_unknown(doubt):
    watcher = Watcher()
    setattr(watcher, doubt, False)
    watcher.run(20, LOSSY)
    assert (watcher.accusations, watcher.reported) == ([], {Symptom.PACKET_LOSS})


@pytest.mark.parametrize("fault", [MTU, STARVED, SILENT])
def test_a_member_that_reports_no_traffic_is_excluded_for_faults_that_traffic_cannot_cause(fault):
    watcher = Watcher()
    watcher.reports_traffic = False
    assert watcher.probes_until(True, fault) <= Watcher().probes_until(True, fault) + 1


def test_an_exclusion_lasts_although_commits_no_longer_wait():
    watcher = Watcher()
    watcher.probes_until(True, LOSSY)
    watcher.do_commits_wait = False
    assert watcher.probes_until(False, LOSSY) is None


@pytest.mark.parametrize(
    ("fault", "outlasting", "working", "factor"),
    [(LOSSY, 2, 30, 1), (STARVED, 2, 30, 1), (LOSSY, 20, 30, 4), (STARVED, 2, 1, 4), (MTU, 2, 30, 4)],
)
def test_an_exclusion_that_ends_with_the_load_does_not_lengthen_the_next(fault, outlasting, working, factor):
    watcher = Watcher()
    for _ in range(3):
        watcher.run(working, HEALTHY)
        watcher.probes_until(True, fault)
        hold_s = watcher.links["c"].hold_s
        watcher.run(outlasting, fault)
        watcher.probes_until(False, HEALTHY)
    assert (len(watcher.accusations), hold_s) == (3, factor * HOLD_SECONDS)


@pytest.mark.parametrize(("name", "column", "is_busy"), [("eth0", 0, True), ("bond0.7", 8, True), ("lo", 0, False)])
def test_the_meter_counts_both_directions_of_every_interface_but_loopback(tmp_path, name, column, is_busy):
    path = tmp_path / "dev"
    meter = TrafficMeter(path)
    assert meter.busy(0) is None
    for second in range(1, 4):
        numbers = " ".join(str(second * FULL * (each == column)) for each in range(16))
        path.write_text(f"Inter-|   Receive |  Transmit\n face |bytes    packets|bytes\n{name:>6}:{numbers}\n")
        busy = meter.busy(second)
    assert busy.contains(Period(1, 3)) if is_busy else busy.began_s == NEVER.began_s
